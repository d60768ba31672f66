//! Removes the backups that an operator names.

use crate::directory::{Directory, DirectoryError, Mark};
use std::collections::BTreeSet;

/// No backup was removed, unless the directory has failed midway.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RemoveError {
    /// The directory cannot be read or written.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The named backup is pinned.
    #[error("the backup {0} is pinned")]
    Pinned(String),
    /// A backup that would stay builds on one that would be removed.
    #[error("the backup {dependent} builds on {base}")]
    Needed {
        /// The backup that would be removed.
        base: String,
        /// The backup that would stay.
        dependent: String,
    },
    /// No intact and complete backup would be left.
    #[error("{0} is the last intact and complete backup")]
    LastBackup(String),
    /// Another process is reading the directory.
    #[error("another command is reading the backups")]
    InUse,
}

/// Removes backups from `directory`, which must come from [`Directory::open_or_create`], and returns their names. With
/// `dependents`, it also removes the backups that build on them.
///
/// # Errors
/// [`RemoveError`].
pub fn remove(directory: &Directory, names: &[String], dependents: bool) -> Result<Vec<String>, RemoveError> {
    directory.check_keys()?;

    // A base sorts before the backups that build on it.
    let mut doomed = BTreeSet::from_iter(names.iter().cloned());
    for name in directory.names()? {
        let base = directory.manifest(&name).ok().and_then(|manifest| manifest.after);
        let Some(base) = base.filter(|base| doomed.contains(base) && !doomed.contains(&name)) else {
            continue;
        };
        if !dependents {
            return Err(RemoveError::Needed { base, dependent: name });
        }
        doomed.insert(name);
    }

    let pinned = directory.marked(Mark::Pinned).map_err(DirectoryError::Io)?;
    if let Some(name) = doomed.intersection(&pinned).next() {
        return Err(RemoveError::Pinned(name.clone()));
    }
    if directory.newest_intact(|name| !doomed.contains(name))?.is_none()
        && let Some(name) = directory.newest_intact(|name| doomed.contains(name))?
    {
        return Err(RemoveError::LastBackup(name));
    }

    let removed = directory.without_readers(|| {
        // An interruption must leave no backup without its base.
        doomed.iter().rev().try_for_each(|name| directory.remove_backup(name))?;
        directory.collect_garbage()
    });
    removed?.ok_or(RemoveError::InUse)?;
    Ok(doomed.into_iter().collect())
}
