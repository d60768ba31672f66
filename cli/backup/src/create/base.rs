//! Decides whether a backup can be incremental, and how far back it must reach.
//!
//! An incremental backup has the objects whose timestamps are newer than a cutoff. Writes can arrive with old timestamps,
//! from a node that was unreachable or through cross-cluster replication, so the cutoff moves back to cover them. If the
//! tombstones since the cutoff may have been collected, only a full backup shows those deletes.

use super::{CreateError, CreateEvent, s3::S3Base};
use crate::{
    Cluster,
    directory::{Directory, DirectoryError, FORMAT, Manifest},
};
use bytes::Bytes;
use rondel_admin::api::backup::{Belated, Members};
use rondel_server::backup::{Holds, Row, Settings, Skipped};
use rustc_hash::FxHashMap;
use std::{collections::BTreeSet, time::Duration};

/// The overlap with the base. The clocks of two nodes may differ by 10 minutes, and a write that arrives within one minute
/// is not reported as late.
pub(super) const OVERLAP_MS: u64 = 11 * 60 * 1000;
/// The age at which a chain ends and a full backup begins, so that old backups can be removed.
const CHAIN_AGE_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// For each value of a data type: the hash of its row name, and the hash of its content.
type ValueHashes = FxHashMap<[u8; 16], [u8; 16]>;

/// The backup on which an incremental backup builds.
pub(super) struct Base {
    pub(super) name: String,
    /// The cutoff, in milliseconds since the Unix epoch.
    pub(super) since_ms: u64,
    /// The nodes that were unreachable when the cutoff was chosen. The cutoff does not cover their writes.
    pub(super) away: BTreeSet<String>,
    pub(super) s3: S3Base,
    values: ValueHashes,
}

impl Base {
    /// Replaces a value that is unchanged since the base with a reference to it.
    pub(super) fn deduplicate(&self, row: Row) -> Row {
        if row.holds != Holds::Value {
            return row;
        }
        let hash = Row::mark_of(&row.item);
        if self.values.get(&Row::mark_of(&row.row)) == Some(&hash) {
            return Row { holds: Holds::AsBefore, item: Bytes::copy_from_slice(&hash), ..row };
        }
        row
    }

    /// Returns a reference to the base's copy of a skipped value. Without one, the value would count as deleted.
    pub(super) fn last_good_copy(&self, skipped: &Skipped) -> Option<Row> {
        let row = skipped.value_row()?;
        let hash = self.values.get(&Row::mark_of(&row))?;
        Some(Row { holds: Holds::AsBefore, row, item: Bytes::copy_from_slice(hash) })
    }
}

/// Returns the newest backup that can be a base, or `None` if the new backup must be full.
pub(super) async fn find(
    directory: &Directory,
    cluster: &Cluster<'_>,
    settings: &Settings,
    on_event: &mut impl FnMut(CreateEvent),
) -> Result<Option<Base>, CreateError> {
    let Some(name) = directory.newest_base()? else { return Ok(None) };
    let (chain, values, s3) = match load(directory, &name, settings.now_ms) {
        Ok(loaded) => loaded,
        Err(error) => {
            on_event(CreateEvent::CorruptBase { name, error });
            return Ok(None);
        }
    };
    // Writes since that backup have earlier timestamps than the backup itself.
    if chain[0].began_ms >= settings.now_ms {
        on_event(CreateEvent::FutureBase(name));
        return Ok(None);
    }
    // A chain has one key, so that an old key is no longer needed once its backups have expired.
    if directory.has_older_key(&name)? {
        return Ok(None);
    }

    // The chain may have rows of a deleted bucket type, which a restore would refuse.
    let has_all_types = |earlier: Settings| bucket_types(&earlier).is_subset(&bucket_types(settings));
    if !directory.settings(&chain[0]).is_ok_and(has_all_types) {
        return Ok(None);
    }

    let Members { away, .. } = cluster.members(Duration::ZERO).await?;
    let Some(covered_ms) = last_covered(directory, settings, &away)? else { return Ok(None) };
    let path = format!("/v1/backup/belated?since_ms={}", covered_ms.saturating_sub(OVERLAP_MS));
    let Belated { written_ms } = cluster.get(&path).await?;
    let since_ms = cutoff(&chain, settings, covered_ms.min(written_ms.unwrap_or(u64::MAX)));
    Ok(since_ms.map(|since_ms| Base { name, since_ms, away, s3, values }))
}

fn bucket_types(settings: &Settings) -> BTreeSet<&str> {
    settings.sets.iter().map(|set| &*set.name).filter(|name| name.starts_with("type/")).collect()
}

/// Returns the start time of the newest backup that saw every node that is reachable now. A node that has returned since
/// then may bring writes with old timestamps.
fn last_covered(
    directory: &Directory,
    settings: &Settings,
    away: &BTreeSet<String>,
) -> Result<Option<u64>, DirectoryError> {
    let mut later_ms = settings.now_ms;
    for name in directory.names()?.iter().rev() {
        let Ok(manifest) = directory.manifest(name) else { continue };
        if manifest.lineage != settings.lineage || !has_tombstones_since(settings, manifest.began_ms) {
            break;
        }
        // Across a jump back of the clocks, the dates of backups say nothing of the timestamps of writes.
        if manifest.began_ms > later_ms {
            break;
        }
        later_ms = manifest.began_ms;

        if manifest.can_be_base() && manifest.away.is_some_and(|then| then.is_subset(away)) {
            return Ok(Some(manifest.began_ms));
        }
    }
    Ok(None)
}

/// Whether the cluster keeps all tombstones since then. Half of the retention period is a margin for the backup's duration.
fn has_tombstones_since(settings: &Settings, since_ms: u64) -> bool {
    settings.now_ms.saturating_sub(since_ms) < settings.remembers_ms / 2
}

/// Loads a backup's chain, the hashes of its values and its S3 versions, after checking the files of the chain.
fn load(
    directory: &Directory,
    name: &str,
    now_ms: u64,
) -> Result<(Vec<Manifest>, ValueHashes, S3Base), DirectoryError> {
    let chain = directory.chain(name)?;
    directory.check_base(name, &chain, now_ms)?;
    let values = value_hashes(directory, &chain[0])?;
    let s3 = S3Base::load(directory, &chain)?;
    Ok((chain, values, s3))
}

/// Returns the cutoff of a backup that builds on `chain` (newest first), or `None` if it must be full. `late_ms` is the
/// oldest timestamp among the writes that may have arrived late.
fn cutoff(chain: &[Manifest], settings: &Settings, late_ms: u64) -> Option<u64> {
    let (newest, full) = (chain.first()?, chain.last()?);
    let since_ms = late_ms.min(newest.began_ms).saturating_sub(OVERLAP_MS);
    let is_young = settings.now_ms.saturating_sub(full.began_ms) < CHAIN_AGE_MS_MAX;
    // The scan behind format 1 could omit writes, and an incremental backup would inherit that.
    let is_current = chain.iter().all(|manifest| manifest.format >= FORMAT);
    (is_current && newest.lineage == settings.lineage && has_tombstones_since(settings, since_ms) && is_young)
        .then_some(since_ms)
}

fn value_hashes(directory: &Directory, manifest: &Manifest) -> Result<ValueHashes, DirectoryError> {
    let mut hashes = ValueHashes::default();
    for file in manifest.files.iter().filter(|file| !file.has_objects) {
        for row in directory.rows(file)? {
            let Row { holds, row, item } = row?;
            let hash = match holds {
                Holds::AsBefore => item.first_chunk().copied().ok_or(DirectoryError::TruncatedReference)?,
                _ => Row::mark_of(&item),
            };
            hashes.insert(Row::mark_of(&row), hash);
        }
    }
    Ok(hashes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::{FORMAT_CONSISTENT, RowWriter};

    const HOUR_MS: u64 = 3600 * 1000;

    fn copy(began_ms: u64) -> Manifest {
        Manifest {
            format: FORMAT,
            cluster: "c".to_owned(),
            lineage: "l".to_owned(),
            began_ms,
            synced_ms: None,
            after: None,
            members: BTreeSet::new(),
            away: Some(BTreeSet::new()),
            settings: String::new(),
            files: Vec::new(),
            gaps: Vec::new(),
            highest_token: None,
            s3: None,
            skipped: BTreeSet::new(),
        }
    }

    fn settings(now_ms: u64) -> Settings {
        Settings {
            cluster: "c".to_owned(),
            lineage: "l".to_owned(),
            now_ms,
            remembers_ms: 24 * HOUR_MS,
            sets: Vec::new(),
        }
    }

    /// After a corrupt backup, the next one is full instead of failing.
    #[test]
    fn nothing_builds_on_a_damaged_copy() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let mut writer = RowWriter::new(&directory);
        for holds in [Holds::Object, Holds::Value] {
            writer.put(Row { holds, row: Bytes::new(), item: Bytes::from_static(b"5") }).unwrap();
        }
        let (files, settings) =
            (writer.finish().unwrap(), directory.put_settings(&settings(1).into()).unwrap());
        directory.commit("1", &Manifest { files, settings: settings.clone(), ..copy(1) }).unwrap();
        directory.commit("2", &Manifest { after: Some("1".into()), settings, ..copy(2) }).unwrap();
        assert_eq!(load(&directory, "1", 3).unwrap().1.len(), 1);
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
        crate::directory::tests::copy(&directory, 1, None, vec![row]);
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

    /// Cross-cluster replication preserves timestamps. Tombstones that old may be collected before the next backup, and
    /// only a full backup then reflects those deletes.
    #[test]
    fn a_copy_goes_back_to_what_has_come_late() {
        let now_ms = 1_000 * HOUR_MS;
        let chain = [copy(now_ms - HOUR_MS), copy(now_ms - 2 * HOUR_MS)];
        let since = |back_to_ms| cutoff(&chain, &settings(now_ms), back_to_ms);
        assert_eq!(since(u64::MAX), Some(now_ms - HOUR_MS - OVERLAP_MS));
        assert_eq!(since(now_ms - 5 * HOUR_MS), Some(now_ms - 5 * HOUR_MS - OVERLAP_MS));
        assert_eq!(since(now_ms - 12 * HOUR_MS), None, "everything is copied");
        let with_consistent_types =
            [Manifest { format: FORMAT_CONSISTENT, ..chain[0].clone() }, chain[1].clone()];
        assert_eq!(cutoff(&with_consistent_types, &settings(now_ms), u64::MAX), since(u64::MAX));
        let on_format_1 = [chain[0].clone(), Manifest { format: 1, ..chain[1].clone() }];
        assert_eq!(cutoff(&on_format_1, &settings(now_ms), u64::MAX), None);
    }

    /// A partitioned node accepts writes alone, and later delivers them with their old timestamps. A cutoff at the
    /// previous backup would miss them.
    #[test]
    fn a_copy_goes_back_to_when_everybody_was_there_who_is_there_now() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let ids = |ids: &[&str]| ids.iter().map(|id| (*id).to_owned()).collect::<BTreeSet<_>>();
        let now_ms = 1_000 * HOUR_MS;
        let had = |away: &[&str]| last_covered(&directory, &settings(now_ms), &ids(away)).unwrap();
        let add = |hours_ago: u64, away: Option<BTreeSet<String>>| {
            let copy = Manifest { away, ..copy(now_ms - hours_ago * HOUR_MS) };
            directory.commit(&format!("{}", 100 - hours_ago), &copy).unwrap();
        };
        add(20, Some(ids(&[])));
        add(9, Some(ids(&["b"])));
        assert_eq!(had(&[]), None, "deletes since then may be forgotten: everything is copied");
        add(8, Some(ids(&[])));
        add(7, Some(ids(&["c"])));
        add(6, Some(ids(&["b", "c"])));
        add(5, None);
        assert_eq!(had(&["b", "c"]), Some(now_ms - 6 * HOUR_MS), "they are still away");
        assert_eq!(had(&["c"]), Some(now_ms - 7 * HOUR_MS), "b is back");
        assert_eq!(had(&[]), Some(now_ms - 8 * HOUR_MS), "all are back, or were taken out meanwhile");
        add(4, Some(ids(&[])));
        assert_eq!(had(&[]), Some(now_ms - 4 * HOUR_MS));
    }
}
