//! Crash and corruption tests of the snapshot and its log.

use super::*;
use crate::{
    consensus::{ChangeId, Delta, fixtures::genesis},
    testing::test_disk::TestDisk,
};
use rondel_proto::id::NodeId;

const SNAPSHOT: &str = "/data/decided";
const LOG: &str = "/data/decided.log";
/// The offset of the log's second half.
const SECOND: usize = 512 << 10;

/// A voter's file, and its last durable record.
struct Voter {
    disk: TestDisk,
    file: DecidedFile,
    record: Record,
}

/// A record, and the entries that lead to it.
type Write = (Vec<Entry>, Record);

impl Voter {
    fn new(format: u32) -> Self {
        let (disk, mut state) = (TestDisk::new(), genesis(1));
        state.format = format;
        let record = Record::new(state.voters[0], state);
        Self { file: DecidedFile::create(disk.arc(), Path::new(SNAPSHOT), &record).unwrap(), disk, record }
    }

    fn learning(&self, deltas: &[Delta]) -> Write {
        let state = &self.record.state;
        let (entry, state) = state.next(ChangeId(u128::from(state.epoch.0) + 100), deltas).unwrap();
        (vec![entry], Record::new(self.record.owner, state))
    }

    fn accepting(&self, round: u64) -> Write {
        let ballot = Ballot { round, node: NodeId(1), nonce: 5 };
        let accepted = Accepted { ballot, entry: self.learning(&[]).0.remove(0) };
        (Vec::new(), Record { promised: Some(ballot), accepted: Some(accepted), ..self.record.clone() })
    }

    fn write(&mut self, (entries, record): &Write) -> bool {
        let is_written = self.file.write_after(entries, record).is_ok();
        if is_written {
            self.record = record.clone();
        }
        is_written
    }

    fn learn(&mut self, entries: u64) {
        (0..entries).for_each(|_| assert!(self.write(&self.learning(&[]))));
    }

    fn reopen(&mut self) -> Result<Record, DataDirError> {
        (self.file, self.record) =
            DecidedFile::open(self.disk.arc(), Path::new(SNAPSHOT), self.record.owner)?.unwrap();
        Ok(self.record.clone())
    }

    fn flip(&self, offsets: &[usize]) {
        let mut bytes = self.disk.content(Path::new(LOG));
        offsets.iter().for_each(|at| bytes[*at] ^= 1);
        self.disk.set_content(Path::new(LOG), bytes);
    }
}

#[test]
fn the_snapshot_is_rewritten_every_256_entries_and_the_log_has_the_rest() {
    let mut voter = Voter::new(FORMAT_OF_SCALE);
    let snapshot = |voter: &Voter| voter.disk.content(Path::new(SNAPSHOT));
    let first = snapshot(&voter);
    voter.learn(255);
    assert!(voter.write(&voter.accepting(3)) && snapshot(&voter) == first);
    assert_eq!(voter.record.clone(), voter.reopen().unwrap());
    voter.learn(1);
    assert!(snapshot(&voter) != first);
    voter.learn(2);
    assert_eq!(
        voter.record.clone(),
        voter.reopen().unwrap(),
        "the records of the first snapshot are ignored"
    );
}

#[test]
fn a_reader_sees_the_entries_of_the_log() {
    let mut voter = Voter::new(FORMAT_OF_SCALE);
    voter.learn(3);
    assert_eq!(read_latest(&*voter.disk.arc(), Path::new(SNAPSHOT)).unwrap().root, voter.record.root);
}

#[test]
fn a_full_log_and_a_state_without_its_entries_get_a_snapshot() {
    let mut voter = Voter::new(FORMAT_OF_SCALE);
    (1..1_100).for_each(|round| assert!(voter.write(&voter.accepting(round))));
    assert_eq!(voter.record.clone(), voter.reopen().unwrap());
    assert!(voter.write(&(Vec::new(), voter.learning(&[]).1)));
    assert_eq!(voter.record.clone(), voter.reopen().unwrap());
}

#[test]
fn earlier_formats_have_no_log() {
    let mut voter = Voter::new(FORMAT_OF_SCALE - 1);
    voter.learn(3);
    assert_eq!(voter.disk.arc().list(Path::new("/data")).unwrap(), [PathBuf::from(SNAPSHOT)]);
    let (_, stored) = Durable::<Record>::open(voter.disk.arc(), Path::new(SNAPSHOT)).unwrap().unwrap();
    assert_eq!(stored, voter.record);
}

#[test]
fn a_crash_or_a_full_disk_at_any_point_leaves_the_old_record_or_the_new() {
    type Case = (u32, fn(&Voter) -> Write);
    let cases: [Case; 4] = [
        (FORMAT_OF_SCALE, |voter| voter.accepting(4)),
        (FORMAT_OF_SCALE, |voter| voter.learning(&[])),
        (FORMAT_OF_SCALE, |voter| (Vec::new(), voter.learning(&[]).1)),
        (FORMAT_OF_SCALE - 1, |voter| voter.learning(&[Delta::RaiseFormat(FORMAT_OF_SCALE)])),
    ];
    for ((format, next), is_full) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        for budget in (0..).step_by(53) {
            let mut voter = Voter::new(format);
            voter.learn(2);
            let (old, write) = (voter.record.clone(), next(&voter));
            if is_full {
                voter.disk.full_after_bytes(budget)
            } else {
                voter.disk.crash_after_bytes(budget)
            }
            let is_done = voter.write(&write);
            if is_full && !is_done {
                voter.disk.crash_after_bytes(u64::MAX);
                assert!(voter.write(&write), "there is room again");
            }
            voter.disk.restart();
            let found = voter.reopen().unwrap();
            assert!(found == write.1 || (!is_done && !is_full && found == old), "budget {budget}");
            voter.learn(1);
            assert_eq!(voter.record.clone(), voter.reopen().unwrap(), "budget {budget}");
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn one_corrupt_copy_is_repaired_and_two_are_reported() {
    for at in [3, 10, 20, 60, 512 + 60] {
        let mut voter = Voter::new(FORMAT_OF_SCALE);
        voter.learn(2);
        let last = voter.record.clone();
        for copy in [at, SECOND + at] {
            voter.flip(&[copy]);
            assert_eq!(voter.reopen().unwrap(), last, "byte {copy}");
        }
        voter.flip(&[at, SECOND + at]);
        assert!(matches!(voter.reopen(), Err(DataDirError::Damaged { .. })), "byte {at}");
    }
}

#[test]
fn a_truncated_or_missing_log_is_reported() {
    let mut voter = Voter::new(FORMAT_OF_SCALE);
    voter.learn(1);
    voter.disk.set_content(Path::new(LOG), vec![0; SECOND]);
    assert!(voter.reopen().unwrap_err().to_string().contains("truncated"));
    voter.disk.erase(Path::new(LOG));
    assert!(voter.reopen().unwrap_err().to_string().contains("missing"));
}
