//! Chooses the backup to restore.

use super::RestoreError;
use crate::directory::{Directory, Manifest, date_of};

/// Returns the name of the newest backup that began by `at`.
///
/// Without `at`, all backups must come from one cluster. After a cluster is lost, a scheduled backup job goes on with its
/// empty replacement, so the newest backup may be the wrong one.
pub(crate) fn backup(directory: &Directory, at: Option<&str>) -> Result<String, RestoreError> {
    let mut names = directory.names()?;
    if let Some(index) = names.iter().position(|name| Some(&**name) == at) {
        return Ok(names.swap_remove(index));
    }
    let newest = match at.map(date_of) {
        Some(at) => {
            let old_enough = (0..names.len()).filter(|index| date_of(&names[*index]) <= at);
            old_enough.max_by_key(|index| date_of(&names[*index]))
        }
        None => names.len().checked_sub(1),
    };
    let Some(newest) = newest else {
        let oldest = names.into_iter().next();
        return Err(oldest.map_or(RestoreError::NoBackup, |oldest| RestoreError::NoBackupThatOld { oldest }));
    };
    if at.is_none()
        && let Some(previous) = last_of_previous_cluster(directory, &names)
    {
        return Err(RestoreError::AmbiguousCluster {
            newest: names[newest].clone(),
            previous: previous.clone(),
        });
    }
    Ok(names.swap_remove(newest))
}

fn last_of_previous_cluster<'a>(directory: &Directory, names: &'a [String]) -> Option<&'a String> {
    let mut later: Option<Manifest> = None;
    for name in names.iter().rev() {
        // A corrupt manifest is reported only if the restore needs it.
        let Ok(manifest) = directory.manifest(name) else { continue };
        if later.is_some_and(|later| !manifest.is_of_same_cluster(&later)) {
            return Some(name);
        }
        later = Some(manifest);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A new cluster's first backups lack the data that is still being restored.
    #[test]
    fn which_of_two_clusters_is_to_come_back_has_to_be_said() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let add = |began_ms: u64, lineage: &str, members: &[&str]| {
            let copy = Manifest {
                format: crate::directory::FORMAT,
                cluster: "c".into(),
                lineage: lineage.into(),
                began_ms,
                synced_ms: None,
                after: None,
                members: members.iter().map(|id| (*id).to_owned()).collect(),
                away: None,
                settings: String::new(),
                files: Vec::new(),
                gaps: Vec::new(),
                highest_token: None,
                s3: None,
                skipped: <_>::default(),
            };
            directory.commit(&began_ms.to_string(), &copy).unwrap();
        };
        let wanted = |at: Option<&str>| backup(&directory, at);
        assert!(wanted(None).unwrap_err().to_string().contains("no backup yet"));
        add(1, "lost", &[]);
        add(2, "lost", &["a", "b"]);
        add(3, "recovered", &["b"]);
        assert_eq!(wanted(None).unwrap(), "3", "it is the same cluster");
        add(4, "new", &["d"]);
        add(5, "new", &["d"]);
        let refused = wanted(None).unwrap_err();
        let RestoreError::AmbiguousCluster { newest, previous } = refused else { panic!("{refused}") };
        assert_eq!((&*previous, &*newest), ("3", "5"));
        assert_eq!(wanted(Some("3")).unwrap(), "3");
        assert_eq!(wanted(Some("9")).unwrap(), "5");
        assert!(wanted(Some("0")).unwrap_err().to_string().contains("oldest backup is 1"));
    }
}
