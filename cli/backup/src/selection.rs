//! Which backup, and which of its keys, a command is about.

use crate::{
    RestoreError, RestoreOptions,
    directory::{Directory, date_of, name_at},
    restore::select,
};
use bytes::Bytes;

/// A backup, by its name or by a time.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Moment {
    /// The backup with this name, or else the last one that began before the date in it.
    Backup(String),
    /// The last backup that has no write after this time, in milliseconds since 1970.
    Time(u64),
}

/// The keys that a command is about. The fields are those of [`RestoreOptions`], and the default selects all.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Selection {
    /// See [`RestoreOptions::bucket_type`].
    pub bucket_type: Option<String>,
    /// See [`RestoreOptions::bucket`].
    pub bucket: Option<Bytes>,
    /// See [`RestoreOptions::key`].
    pub key: Option<Bytes>,
}

impl Selection {
    pub(crate) fn to_options(&self) -> RestoreOptions {
        let Self { bucket_type, bucket, key } = self.clone();
        RestoreOptions { bucket_type, bucket, key, ..RestoreOptions::default() }
    }
}

/// The backup that a [`Moment`] stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChosenBackup {
    /// Its name.
    pub name: String,
    /// A warning if it may have later writes.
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
        Some(Moment::Backup(name)) => {
            return Ok(ChosenBackup { name: select::backup(directory, Some(name))?, warning: None });
        }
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
