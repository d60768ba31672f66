//! The backups that follow the restored one. They show which access was withdrawn after it.

use crate::directory::{Directory, DirectoryError, Manifest, SettingsFile};
use rondel_server::backup::{Setting, TableRecord};

/// The newest backup of one cluster, taken after the restored backup.
pub(super) struct LaterBackup {
    pub(super) name: String,
    pub(super) manifest: Manifest,
    pub(super) sets: Vec<Setting>,
    pub(super) tables: Vec<TableRecord>,
    /// Whether it is of the same cluster as the restored backup, which therefore once had all that the latter has.
    pub(super) is_of_source: bool,
}

/// Returns the backups after `restored`, whose name is `name`: one for each cluster, newest first.
pub(super) fn backups_after(
    directory: &Directory,
    name: &str,
    restored: &Manifest,
) -> Result<Vec<LaterBackup>, DirectoryError> {
    let mut later: Vec<LaterBackup> = Vec::new();
    for (later_name, manifest) in
        directory.readable_manifests()?.take_while(|(other, _)| other.as_str() > name)
    {
        // The operator may have chosen an earlier backup because this one is corrupt.
        if later.iter().all(|newer| newer.manifest.lineage != manifest.lineage)
            && let Ok(SettingsFile { settings, tables, .. }) = directory.settings_file(&manifest)
        {
            let is_of_source = manifest.is_of_same_cluster(restored);
            later.push(LaterBackup { name: later_name, manifest, sets: settings.sets, tables, is_of_source });
        }
    }
    Ok(later)
}
