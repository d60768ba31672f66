//! Lists the backups of a directory from their manifests, without reading any data file.

use crate::directory::{Directory, DirectoryError, Manifest, Mark};
use rondel_server::backup::{Gap, Skipped};
use std::collections::BTreeMap;

/// What a manifest states about one backup, not counting the backups on which it builds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The name of the cluster.
    pub cluster: String,
    /// The backup on which this one builds; `None` for a full backup.
    pub base: Option<String>,
    /// The number of rows. Each S3 bucket and version counts as one, also if its data is in an earlier backup.
    pub rows: u64,
    /// The compressed size of the data files.
    pub bytes: u64,
    /// The buckets with a single replica that the backup has only in part.
    pub gaps: Vec<Gap>,
    /// The damaged keys that the backup could not read.
    pub skipped: Vec<Skipped>,
    /// Whether retention [spares it](Directory::set_pinned).
    pub is_pinned: bool,
}

impl Summary {
    pub(crate) fn of(manifest: &Manifest) -> Self {
        Self {
            cluster: manifest.cluster.clone(),
            base: manifest.after.clone(),
            rows: manifest.row_files().map(|file| file.rows).sum(),
            bytes: manifest.sized_files().map(|(_, bytes)| bytes).sum(),
            gaps: manifest.gaps.clone(),
            skipped: manifest.skipped.iter().cloned().collect(),
            is_pinned: false,
        }
    }
}

/// Returns the backups by name, and so oldest first. A backup whose manifest is unreadable is listed with that error.
///
/// # Errors
/// The directory cannot be listed, or lacks a key.
pub fn list(
    directory: &Directory,
) -> Result<BTreeMap<String, Result<Summary, DirectoryError>>, DirectoryError> {
    directory.check_keys()?;

    let pinned = directory.marked(Mark::Pinned)?;
    let entry = |name: String| match directory.manifest(&name) {
        // Another process has removed it since the listing.
        Err(_) if !directory.contains(&name) => None,
        manifest => {
            let is_pinned = pinned.contains(&name);
            Some((name, manifest.map(|manifest| Summary { is_pinned, ..Summary::of(&manifest) })))
        }
    };
    Ok(directory.names()?.into_iter().filter_map(entry).collect())
}
