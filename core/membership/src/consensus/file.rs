//! Persistent consensus state: the file that holds a node's last cluster state and its votes.
//!
//! The file has two slots and is synced on each write. A crash during a write leaves the previous record, which is the
//! last one that a reply depended on, and never a torn one. The state is checked against its hash when it is read.
//!
//! From format 7 on, that record is a snapshot, and later votes and entries are appended to a log beside it. A change
//! then costs a few small writes, however large the state is.

mod log;
#[cfg(test)]
mod log_tests;

use super::{
    FORMAT_OF_SCALE,
    acceptor::{Accepted, Ballot, Record},
    entry::{Entry, read},
    state::Root,
};
use crate::{
    durable::{Durable, DurableError, is_missing_or_truncated},
    env::Disk,
    membership::DataDirError,
    ring::Occupant,
};
use log::{Log, SnapshotId};
use rondel_proto::{Wire, wire};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// A snapshot is written after this many entries, which bounds the replay at startup.
const SNAPSHOT_EVERY: u64 = 256;

/// The open file with a node's consensus state.
#[derive(Debug)]
pub struct DecidedFile {
    disk: Arc<dyn Disk>,
    snapshot: Durable<Record>,
    /// The format and the epoch of the snapshot's state.
    base: (u32, u64),
    log: Option<Log>,
    /// The state hash and the id of the last durable record; `None` after a failed write.
    last: Option<(Root, SnapshotId)>,
}

/// A record of the log: the entries that were learnt since the previous one, and the votes for the next entry.
#[wire(crate = rondel_proto, released = none)]
#[doc(hidden)]
pub struct DecidedUpdate {
    entries: Vec<Entry>,
    promised: Option<Ballot>,
    accepted: Option<Accepted>,
}

impl DecidedFile {
    /// Creates the file for a node that has just bootstrapped or joined a cluster.
    ///
    /// # Errors
    /// [`DataDirError`]; the file is then either absent or complete.
    pub fn create(disk: Arc<dyn Disk>, path: &Path, record: &Record) -> Result<Self, DataDirError> {
        let failed = |error| DataDirError::of_file(path, error);
        let log =
            has_log(record).then(|| Log::create(&*disk, &log_path(path))).transpose().map_err(failed)?;
        let snapshot = Durable::create(disk.clone(), path, record).map_err(failed)?;
        let mut file = Self { disk, snapshot, base: base_of(record), log, last: None };
        file.continue_from(record);
        Ok(file)
    }

    /// Opens the file of this node and store. Returns `None` if the node belongs to no cluster yet.
    ///
    /// # Errors
    /// [`DataDirError`] if the file is corrupt or belongs to another store. Nothing has changed.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        me: Occupant,
    ) -> Result<Option<(Self, Record)>, DataDirError> {
        let opened = Durable::<Record>::open(disk.clone(), path)
            .map_err(|error| DataDirError::of_file(path, error))?;
        let Some((snapshot, mut record)) = opened else { return Ok(None) };
        let path = path.to_owned();
        if record.owner != me {
            return Err(DataDirError::Mixed { path, found: record.owner.store, expected: me.store });
        }
        if record.state.root() != record.root {
            return Err(DataDirError::Damaged {
                path,
                what: "its state does not match its state hash".to_owned(),
            });
        }
        if let Some(Err(error)) = record.state.topology.placement.as_ref().map(crate::ring::Placement::check)
        {
            return Err(DataDirError::Damaged { path, what: error.to_string() });
        }
        let base = base_of(&record);
        let log = has_log(&record).then(|| replay(&*disk, &log_path(&path), &mut record)).transpose();
        let log = log.map_err(|error| DataDirError::of_file(&path, error))?;
        Ok(Some((Self { disk, snapshot, base, log, last: Some((record.root, id_of(&record))) }, record)))
    }

    /// Replaces the record, and blocks until it is durable.
    ///
    /// # Errors
    /// [`DataDirError`], which is fatal: the replica must not be used again.
    pub fn write(&mut self, record: &Record) -> Result<(), DataDirError> {
        self.write_snapshot(record).map_err(|error| DataDirError::of_file(self.snapshot.path(), error))
    }

    /// Like [`DecidedFile::write`], but appends to the log if `entries` lead from the last record's state to this one's.
    #[doc(hidden)]
    pub fn write_after(&mut self, entries: &[Entry], record: &Record) -> Result<(), DataDirError> {
        match self.append(entries, record) {
            Ok(true) => Ok(()),
            Ok(false) => self.write(record),
            Err(error) => Err(DataDirError::of_file(self.snapshot.path(), error)),
        }
    }

    /// Whether another program has deleted or truncated the snapshot or its log.
    #[doc(hidden)]
    pub fn is_lost(&self) -> bool {
        is_missing_or_truncated(&*self.disk, self.snapshot.path())
            || self.log.as_ref().is_some_and(Log::is_lost)
    }

    /// Writes both files anew, unless a later record than this one is durable.
    #[doc(hidden)]
    pub fn restore(&mut self, record: &Record) -> Result<(), DurableError> {
        if self.last.is_some_and(|last| last != (record.root, id_of(record))) {
            return Ok(());
        }

        // An empty log beside the earlier snapshot would forget votes, so the snapshot comes first.
        self.last = None;
        self.snapshot = Durable::create(self.disk.clone(), self.snapshot.path(), record)?;
        if self.log.as_ref().is_some_and(Log::is_lost) {
            self.log = Some(Log::create(&*self.disk, &log_path(self.snapshot.path()))?);
        }
        self.continue_from(record);
        Ok(())
    }

    /// Returns false if the record needs a snapshot.
    fn append(&mut self, entries: &[Entry], record: &Record) -> Result<bool, DurableError> {
        let (Some(log), Some((root, last))) = (&mut self.log, self.last.take()) else { return Ok(false) };
        let reached =
            entries.iter().try_fold(root, |root, entry| (entry.parent == root).then_some(entry.root));
        let ((format, epoch), id) = (base_of(record), id_of(record));
        // An earlier release must see a new format in the snapshot, and refuse it.
        let is_due = format != self.base.0 || !has_log(record) || epoch >= self.base.1 + SNAPSHOT_EVERY;
        if is_due || reached != Some(record.root) {
            return Ok(false);
        }
        let update = DecidedUpdate {
            entries: entries.to_vec(),
            promised: record.promised,
            accepted: record.accepted.clone(),
        };
        // A repeated record is not appended, so a snapshot never has the id of an earlier one with records in the log.
        let is_durable = id == last || log.append(&update.encode())?;
        self.last = is_durable.then_some((record.root, id));
        Ok(is_durable)
    }

    fn write_snapshot(&mut self, record: &Record) -> Result<(), DurableError> {
        self.last = None;
        if self.log.is_none() && has_log(record) {
            self.log = Some(Log::create(&*self.disk, &log_path(self.snapshot.path()))?);
        }
        self.snapshot.write(record)?;
        self.continue_from(record);
        Ok(())
    }

    fn continue_from(&mut self, snapshot: &Record) {
        let id = id_of(snapshot);
        (self.base, self.last) = (base_of(snapshot), Some((snapshot.root, id)));
        self.log.iter_mut().for_each(|log| log.follow(id));
    }
}

/// Verifies the log of the snapshot at `path` without changing it, and returns the number of its records and whether it
/// needs no repair. Returns `None` if the snapshot is unreadable or has no log.
pub(crate) fn verify_log(disk: &dyn Disk, path: &Path) -> Option<Result<(usize, bool), DurableError>> {
    let snapshot = Durable::<Record>::read(disk, path).ok().filter(has_log)?;
    let contents = log::Contents::read(disk, &log_path(path), id_of(&snapshot));
    Some(contents.map(|contents| (contents.records.len(), contents.is_intact())))
}

/// Reads the last record of the snapshot at `path` and its log, and changes neither.
pub(crate) fn read_latest(disk: &dyn Disk, path: &Path) -> Result<Record, DurableError> {
    let mut record = Durable::<Record>::read(disk, path)?;
    if has_log(&record) {
        let log_path = log_path(path);
        let contents = log::Contents::read(disk, &log_path, id_of(&record))?;
        apply_updates(contents.records, &log_path, &mut record)?;
    }
    Ok(record)
}

/// Opens the log, and applies its records to the snapshot.
fn replay(disk: &dyn Disk, path: &Path, record: &mut Record) -> Result<Log, DurableError> {
    let (log, updates) = Log::open(disk, path, id_of(record))?;
    apply_updates(updates, path, record)?;
    Ok(log)
}

fn apply_updates(updates: Vec<Vec<u8>>, path: &Path, record: &mut Record) -> Result<(), DurableError> {
    let damaged = |refusal| DurableError::Damaged { path: path.to_owned(), what: format!("{refusal}") };
    for update in updates {
        let DecidedUpdate { entries, promised, accepted } = read(&update).map_err(damaged)?;
        for entry in entries {
            (record.state, record.root) = (record.state.apply(&entry).map_err(damaged)?, entry.root);
        }
        (record.promised, record.accepted) = (promised, accepted);
    }
    Ok(())
}

fn has_log(record: &Record) -> bool {
    record.state.format >= FORMAT_OF_SCALE
}

fn log_path(snapshot: &Path) -> PathBuf {
    snapshot.with_extension("log")
}

fn base_of(record: &Record) -> (u32, u64) {
    (record.state.format, record.state.epoch.0)
}

/// Returns a hash of a record's state and votes.
fn id_of(record: &Record) -> SnapshotId {
    let mut hasher = blake3::Hasher::new_derive_key("rondel 7: consensus record");
    hasher.update(&record.root.0);
    for ballot in [record.promised, record.accepted.as_ref().map(|accepted| accepted.ballot)] {
        let Ballot { round, node, nonce } =
            ballot.unwrap_or(Ballot { round: 0, node: record.owner.node, nonce: 0 });
        hasher.update(&round.to_le_bytes()).update(&node.0.to_le_bytes()).update(&nonce.to_le_bytes());
    }
    hasher.update(&record.accepted.as_ref().map(|accepted| accepted.entry.root).unwrap_or_default().0);
    hasher.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        consensus::{ChangeId, Delta, fixtures::genesis},
        testing::test_disk::TestDisk,
    };
    use rondel_proto::id::{NodeId, StoreId};

    fn path() -> &'static Path {
        Path::new("/data/decided")
    }

    fn record(round: u64) -> Record {
        let state = genesis(1);
        let ballot = Ballot { round, node: NodeId(1), nonce: 5 };
        let (entry, _) = state.next(ChangeId(9), &[Delta::SetJoinSecret(None)]).unwrap();
        let accepted = round.is_multiple_of(2).then_some(Accepted { ballot, entry });
        Record { promised: Some(ballot), accepted, ..Record::new(state.voters[0], state) }
    }

    fn open(disk: &TestDisk) -> Result<Option<Record>, DataDirError> {
        let opened = DecidedFile::open(disk.arc(), path(), record(1).owner)?;
        Ok(opened.map(|(_, record)| record))
    }

    #[test]
    fn a_vote_survives_a_crash_in_the_middle_of_the_next_one() {
        for budget in (0..).step_by(61) {
            let disk = TestDisk::new();
            assert!(open(&disk).unwrap().is_none());
            let mut file = DecidedFile::create(disk.arc(), path(), &record(1)).unwrap();
            file.write(&record(2)).unwrap();
            disk.crash_after_bytes(budget);
            let done = file.write(&record(3)).is_ok();
            disk.restart();
            let found = open(&disk).unwrap().unwrap();
            assert!(found == record(3) || (!done && found == record(2)), "budget {budget}");
            if done {
                return;
            }
        }
    }

    #[test]
    fn the_record_of_another_store_is_refused() {
        let disk = TestDisk::new();
        let mut other = record(1);
        other.owner.store = StoreId(77);
        DecidedFile::create(disk.arc(), path(), &other).unwrap();
        assert!(matches!(open(&disk), Err(DataDirError::Mixed { found: StoreId(77), .. })));
    }

    #[test]
    fn a_state_that_is_not_what_its_root_says_is_refused() {
        let disk = TestDisk::new();
        let mut wrong = record(1);
        wrong.state.format += 1;
        DecidedFile::create(disk.arc(), path(), &wrong).unwrap();
        assert!(matches!(open(&disk), Err(DataDirError::Damaged { .. })));
    }

    #[test]
    fn the_bytes_of_a_record_never_change_over_releases() {
        let archive = record(2).encode();
        assert_eq!(
            (archive.len(), blake3::hash(&archive).to_hex().as_str()),
            (664, "a7b18056611fa182739d60dcbd9dfeeb0907f3429f8eadf459a31b4e9f2c47aa")
        );
    }
}
