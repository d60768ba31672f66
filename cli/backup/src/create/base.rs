//! Decides whether a backup can be incremental, and on which backup it builds.
//!
//! The base is the newest backup that has no gaps and has skipped no object. The backup is full if the base is corrupt,
//! has no cursors, is of another cluster or has an older encryption key, after a bucket type was deleted, and once the
//! chain is a week old.
//!
//! Each run checks the sizes of the files that it would build on. It hashes a local file of rows or settings if that
//! was modified, and otherwise once a day, so backups can build on a corrupt base for that long.

use super::{CreateError, CreateEvent, SavedCursors};
use crate::directory::{Directory, DirectoryError, Manifest, SettingsFile};
use rondel_server::backup::{Settings, TableRecord};
use std::collections::BTreeSet;

/// The age at which a chain ends and a full backup begins, so that old backups can be removed.
const CHAIN_AGE_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// The backup whose state an incremental backup continues.
pub(super) struct Base {
    pub(super) name: String,
    /// It and the backups on which it builds, newest first.
    pub(super) chain: Vec<Manifest>,
    pub(super) cursors: SavedCursors,
    pub(super) tables: Vec<TableRecord>,
    /// Why the changes since its cursors would not suffice, if so.
    pub(super) recheck: Option<&'static str>,
}

/// Returns the newest backup that can be a base. If there is none although the directory has backups, an event says why.
pub(super) fn find(
    directory: &Directory,
    settings: &Settings,
    on_event: &mut impl FnMut(CreateEvent),
) -> Result<Option<Base>, CreateError> {
    let Some(name) = directory.newest_base()? else {
        if !directory.names()?.is_empty() {
            on_event(CreateEvent::Full("no earlier backup has read all objects".into()));
        }
        return Ok(None);
    };
    let (chain, earlier) = match load(directory, &name, settings.now_ms) {
        Ok(loaded) => loaded,
        Err(error) => {
            on_event(CreateEvent::CorruptBase { name, error });
            return Ok(None);
        }
    };
    // A chain is ordered by time.
    if chain[0].began_ms >= settings.now_ms {
        on_event(CreateEvent::FutureBase(name));
        return Ok(None);
    }

    let began_ms = chain.last().map_or(0, |full| full.began_ms);
    let obstacles = [
        (chain[0].lineage != settings.lineage, "the previous backup is of another cluster"),
        (
            earlier.cursors.is_none(),
            "the previous backup is of an earlier release, or precedes `rondel cluster finalize`",
        ),
        // A chain has one key, so that an old key is no longer needed once its backups have expired.
        (directory.has_older_key(&name)?, "the key file has a new key"),
        // The chain may have rows of that type, which a restore would refuse.
        (
            !bucket_types(&earlier.settings).is_subset(&bucket_types(settings)),
            "a bucket type has been deleted",
        ),
        (settings.now_ms - began_ms >= CHAIN_AGE_MS_MAX, "the last full backup is a week old"),
    ];
    if let Some((_, why)) = obstacles.into_iter().find(|(applies, _)| *applies) {
        on_event(CreateEvent::Full(why.into()));
        return Ok(None);
    }

    let doubts = [
        (!chain[0].skipped.is_empty(), "the previous backup has skipped damaged keys"),
        (earlier.has_stray_items, "a table was deleted during the previous backup"),
    ];
    let recheck = doubts.into_iter().find_map(|(applies, why)| applies.then_some(why));
    Ok(earlier.cursors.map(|cursors| Base { name, chain, cursors, tables: earlier.tables, recheck }))
}

fn bucket_types(settings: &Settings) -> BTreeSet<&str> {
    settings.sets.iter().map(|set| &*set.name).filter(|name| name.starts_with("type/")).collect()
}

/// Loads a backup's chain and its settings, after checking the files of the chain.
fn load(
    directory: &Directory,
    name: &str,
    now_ms: u64,
) -> Result<(Vec<Manifest>, SettingsFile), DirectoryError> {
    let chain = directory.chain(name)?;
    directory.check_base(name, &chain, now_ms)?;
    let settings = directory.settings_file(&chain[0])?;
    Ok((chain, settings))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::tests::copy;
    use bytes::Bytes;
    use rondel_server::backup::{Holds, Row};
    use std::time::Duration;

    const HOUR_MS: u64 = 3600 * 1000;

    /// After a corrupt backup, the next one is full instead of failing.
    #[test]
    fn nothing_builds_on_a_damaged_copy() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let row = |holds| Row { holds, row: Bytes::new(), item: Bytes::from_static(b"5") };
        copy(&directory, 1, None, vec![row(Holds::Object), row(Holds::Value)]);
        copy(&directory, 2, Some(1), Vec::new());

        for file in std::fs::read_dir(dir.path().join("files")).unwrap() {
            let file = file.unwrap().path();
            let intact = std::fs::read(&file).unwrap();
            std::fs::write(&file, [&[intact[0] ^ 1], &intact[1..]].concat()).unwrap();
            assert!(load(&directory, "2", 25 * HOUR_MS).unwrap_err().to_string().contains("corrupt"));
            std::fs::write(&file, intact).unwrap();
        }
        load(&directory, "2", 25 * HOUR_MS).unwrap();
    }

    #[test]
    fn a_file_of_the_base_is_hashed_once_a_day_unless_its_time_or_size_has_changed() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let row = Row { holds: Holds::Object, row: Bytes::new(), item: Bytes::new() };
        copy(&directory, 1, None, vec![row]);
        let manifest = directory.manifest("1").unwrap();

        let path = dir.path().join("files").join(&manifest.files[0].name);
        let written = path.metadata().unwrap().modified().unwrap();
        let zeros = vec![0; std::fs::read(&path).unwrap().len()];
        let hourly_failures = |content: &[u8], modified| {
            std::fs::write(&path, content).unwrap();
            std::fs::File::open(&path).unwrap().set_modified(modified).unwrap();
            let fails = |hour: &u64| {
                let chain = [Manifest { began_ms: hour * HOUR_MS, ..manifest.clone() }];
                directory.check_base("1", &chain, (hour + 1) * HOUR_MS).is_err()
            };
            (0..48).filter(fails).count()
        };

        assert_eq!(hourly_failures(&zeros, written), 2);
        assert_eq!(hourly_failures(&zeros[1..], written), 48);
        assert_eq!(hourly_failures(&zeros, written + Duration::from_millis(HOUR_MS)), 48);
    }
}
