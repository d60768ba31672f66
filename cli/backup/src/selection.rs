//! Which backup, and which of its keys, a command is about.

use crate::{
    RestoreError, RestoreOptions,
    directory::{Directory, date_of, name_at},
    restore::select,
};
use bytes::Bytes;
use std::collections::BTreeSet;

/// A backup, by its name or by a time.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    /// The backup with this name, or else the last one that began before the date in it.
    Backup(String),
    /// The last backup that has no write after this time, in milliseconds since 1970.
    Time(u64),
    /// The backup with exactly this name.
    Named(String),
}

/// The keys that a command is about. The default selects all.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Selection {
    /// See [`RestoreOptions::bucket_type`].
    pub bucket_type: Option<String>,
    /// See [`RestoreOptions::bucket`].
    pub bucket: Option<Bytes>,
    /// See [`RestoreOptions::key`].
    pub key: Option<Bytes>,
    /// Only these keys, unless it is empty.
    pub keys: BTreeSet<Bytes>,
    /// Only the keys that begin with these bytes.
    pub prefix: Option<Bytes>,
}

impl Selection {
    pub(crate) fn to_options(&self) -> RestoreOptions {
        let Self { bucket_type, bucket, key, .. } = self.clone();
        RestoreOptions { bucket_type, bucket, key, ..RestoreOptions::default() }
    }

    /// Whether it selects only some keys of its buckets.
    pub(crate) fn names_keys(&self) -> bool {
        self.key.is_some() || !self.keys.is_empty() || self.prefix.is_some()
    }

    /// Whether a key passes the list and the prefix.
    pub(crate) fn admits(&self, key: &[u8]) -> bool {
        (self.keys.is_empty() || self.keys.contains(key))
            && self.prefix.as_ref().is_none_or(|prefix| key.starts_with(prefix))
    }
}

/// The backup that a [`Moment`] stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChosenBackup {
    /// Its name.
    pub name: String,
    /// A warning if it may have later writes, or stands in for a name.
    pub warning: Option<String>,
}

/// Returns the backup for a moment, or the newest.
///
/// # Errors
/// [`RestoreError`] if there is no such backup.
pub fn choose(directory: &Directory, at: Option<&Moment>) -> Result<ChosenBackup, RestoreError> {
    directory.check_keys()?;
    let at_ms = match at {
        Some(Moment::Time(at_ms)) => *at_ms,
        Some(Moment::Backup(wanted)) => {
            let name = select::backup(directory, Some(wanted))?;
            let warning = format!("there is no backup {wanted}, so the earlier {name} stands in for it");
            return Ok(ChosenBackup {
                warning: (date_of(&name) != date_of(wanted)).then_some(warning),
                name,
            });
        }
        Some(Moment::Named(name)) => return choose_named(directory, name),
        None => return Ok(ChosenBackup { name: select::backup(directory, None)?, warning: None }),
    };

    let all = directory.names()?;
    let mut begun: Vec<&String> = all.iter().filter(|name| *date_of(name) <= *name_at(at_ms)).collect();
    begun.sort_by_key(|name| date_of(name));
    for name in begun.into_iter().rev() {
        let ended_ms = directory.settings_file(&directory.manifest(name)?)?.ended_ms;
        if ended_ms.is_none_or(|ended_ms| ended_ms <= at_ms) {
            let warning = format!(
                "{name} is of an earlier release and does not record its end, so it may have later writes"
            );
            return Ok(ChosenBackup { name: name.clone(), warning: ended_ms.is_none().then_some(warning) });
        }
    }
    Err(all
        .into_iter()
        .next()
        .map_or(RestoreError::NoBackup, |oldest| RestoreError::NoBackupThatOld { oldest }))
}

fn choose_named(directory: &Directory, name: &str) -> Result<ChosenBackup, RestoreError> {
    let all = directory.names()?;
    // After a clock was ahead, a name has a prefix that operators may leave out.
    match all.iter().find(|other| *other == name).or_else(|| all.iter().rfind(|other| date_of(other) == name))
    {
        Some(name) => Ok(ChosenBackup { name: name.clone(), warning: None }),
        None => {
            let earlier = all.into_iter().rfind(|other| date_of(other) < date_of(name));
            Err(RestoreError::NoSuchBackup { name: name.to_owned(), earlier })
        }
    }
}
