//! Recovery tests for schedules that random crashes rarely produce, using deliberately corrupted files.

mod bad_blocks;
mod bad_sector;

use super::*;
use crate::{
    LogConfig, RowKey, StoreConfig, StoreOptions, TableId, key,
    log::{
        record_bytes,
        segment::PAGE_BYTES,
        writer::{Batch, Writer},
    },
};
use parking_lot::Mutex;
use rondel_env::Env;
use rondel_proto::id::Position;
use rondel_sim::{CrashMode, Sim};
use std::path::PathBuf;

/// Size of a seal. A row shorter by this much ends, with its seal, where a full-length row ended.
const SEAL: usize = 25;
const ROW: usize = 60;

struct Machine {
    sim: Sim,
    env: Env,
    config: LogConfig,
    /// Bytes of rows that recovery may defer to a flush.
    backlog_bytes_max: u64,
    /// Off by default, because most tests depend on the sizes of records.
    compresses: bool,
}

/// One incarnation of the log.
struct Life {
    files: StoreFiles,
    recovery: Recovery,
    left: Folded,
    writer: Writer,
    segments: Arc<Mutex<Segments>>,
    next: u64,
}

impl Machine {
    fn new() -> Self {
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        let config = LogConfig { segment_bytes: 16 << 10, ..LogConfig::default() };
        Self { sim, env, config, backlog_bytes_max: 1 << 20, compresses: false }
    }

    fn open(&self) -> Life {
        self.try_open().unwrap()
    }

    fn try_open(&self) -> Result<Life, StoreError> {
        self.open_on(self.env.disk())
    }

    fn open_on(&self, disk: Arc<dyn Disk>) -> Result<Life, StoreError> {
        let config = StoreConfig {
            log: self.config.clone(),
            filter_bytes: 1 << 10,
            backlog_bytes_max: self.backlog_bytes_max,
            ..StoreConfig::default()
        };
        let files = StoreFiles::open(&disk, Path::new("/data"), &config, StoreOptions::default())
            .map_err(|error| StoreError::Damaged(error.to_string()))?;
        let recovered = recover(disk, Path::new("/data/log"), &files, &config, 77)?;
        let Recovered { recovery, last, rows: left, segments, tail, .. } = recovered;
        let segments = Arc::new(Mutex::new(segments));
        let writer = Writer::new(
            self.env.clone(),
            Arc::clone(&segments),
            self.config.clone(),
            tail,
            last,
            self.compresses,
        );
        Ok(Life { files, recovery, left, writer, segments, next: last + 1 })
    }

    /// Ends the process and starts a new one.
    fn restart(&mut self, end: impl FnOnce(&Self)) {
        end(self);
        self.env = self.sim.node_env(0);
    }

    /// The log's files, in creation order.
    fn log_files(&self) -> Vec<PathBuf> {
        self.env.disk().list(Path::new("/data/log")).unwrap()
    }

    fn bytes(&self, file: usize) -> Vec<u8> {
        let file = self.env.disk().open(&self.log_files()[file], false).unwrap();
        let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        file.read_at(0, &mut bytes).unwrap();
        bytes
    }

    fn damage(&self, file: usize, offset: u64) {
        let file = self.env.disk().open(&self.log_files()[file], false).unwrap();
        let mut byte = [0];
        file.read_at(offset, &mut byte).unwrap();
        file.write_at(offset, &[!byte[0]]).unwrap();
    }
}

impl Life {
    /// Appends batches as one group.
    fn append(&mut self, group: &[(u8, usize)]) {
        let batches: Vec<_> =
            (self.next..).zip(group).map(|(number, (name, len))| batch(number, *name, *len)).collect();
        self.next += group.len() as u64;
        self.writer.append(&batches).unwrap();
    }

    /// Returns the names and lengths of the rows, both flushed and deferred.
    fn rows(&self) -> Vec<(char, usize)> {
        let tables = self.files.snapshots().unwrap();
        let row = |name: u8| match self.left.get(&key(name)) {
            Some(None) => None,
            Some(Some(Stored::Here(row))) => Some(row.clone()),
            Some(Some(Stored::There(place, ..) | Stored::Patched(place, _))) => {
                panic!("a value of a table without rows is at {place:?}")
            }
            None => tables.get::<StoreError>(&key(name)).unwrap(),
        };
        (b'a'..=b'z').filter_map(|name| Some((char::from(name), row(name)?.len()))).collect()
    }

    fn loss(&self) -> Option<Loss> {
        self.recovery.loss
    }
}

/// Runs a test twice: with recovery deferring rows to a flush, and with it writing them itself.
fn both_ways(test: impl Fn(Machine)) {
    for backlog_bytes_max in [1 << 20, 0] {
        test(Machine { backlog_bytes_max, ..Machine::new() });
    }
}

/// Returns a batch that sets the row `name` to `len` copies of that letter in upper case.
fn batch(number: u64, name: u8, len: usize) -> Batch {
    let value = vec![name.to_ascii_uppercase(); len];
    Batch { number, changes: vec![(key(name), Some(value.into()))] }
}

fn key(name: u8) -> Bytes {
    // Odd letters map to the upper half of the ring.
    let (position, key) = (Position(u64::from(name) << 63), Bytes::copy_from_slice(&[name]));
    key::encode(&RowKey { table: TableId(1), position, key })
}

#[test]
fn whole_groups_are_taken_once_and_in_order() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', 1), (b'b', 2)]);
    life.append(&[(b'a', 3)]);
    drop(life);
    let life = machine.open();
    assert_eq!(life.recovery, Recovery { batches: 3, segments: 1, ..Recovery::default() });
    assert_eq!(life.rows(), [('a', 3), ('b', 2)]);
    drop(life);
    // The crash came before the flush, so the next recovery writes the rows to the data files.
    let life = machine.open();
    assert_eq!(life.recovery, Recovery { batches: 3, segments: 2, ..Recovery::default() });
    assert!(life.left.is_empty());
    assert_eq!(life.rows(), [('a', 3), ('b', 2)]);
    drop(life);
    assert_eq!(machine.open().recovery, Recovery { batches: 0, segments: 1, ..Recovery::default() });
}

#[test]
fn the_log_goes_on_behind_what_an_opening_has_left() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', ROW)]);
    let torn = life.writer.position();
    life.append(&[(b'b', ROW)]);
    drop(life);
    machine.damage(0, torn);
    let mut life = machine.open();
    assert_eq!(life.left.iter().count(), 1);
    life.append(&[(b'c', 16 << 10)]);
    life.append(&[(b'd', ROW)]);
    drop(life);
    let life = machine.open();
    assert_eq!((life.rows(), life.loss()), (vec![('a', ROW), ('c', 16 << 10), ('d', ROW)], None));
    assert_eq!(life.recovery.segments, 3);
}

#[test]
fn a_segment_on_either_side_of_a_joint_that_is_gone_is_a_loss() {
    for (gone, from, rows) in [(0, 1, 0), (1, 2, 1)] {
        let machine = Machine::new();
        machine.open().append(&[(b'a', ROW)]);
        machine.open().append(&[(b'b', ROW)]);
        machine.env.disk().remove(&machine.log_files()[gone]).unwrap();
        let life = machine.open();
        assert_eq!(life.loss().map(|loss| loss.from), Some(from), "segment {gone}");
        assert_eq!(life.rows().len(), rows);
    }
}

#[test]
fn what_follows_segments_that_were_left_to_the_flush_is_found_behind_them() {
    let machine = Machine::new();
    machine.open().append(&[(b'a', ROW)]);
    machine.open().append(&[(b'b', ROW)]);
    assert_eq!(machine.open().rows(), [('a', ROW), ('b', ROW)]);
}

#[test]
fn a_batch_before_a_joint_that_rots_is_a_loss() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', ROW)]);
    let rots = life.writer.position();
    life.append(&[(b'b', ROW)]);
    drop(life);
    machine.open().append(&[(b'c', ROW)]);
    machine.damage(0, rots);
    let life = machine.open();
    assert_eq!((life.rows(), life.loss()), (vec![('a', ROW)], Some(Loss { from: 2, durable: 2 })));
}

#[test]
fn a_torn_tail_is_cut_without_a_loss() {
    both_ways(|machine| {
        let mut life = machine.open();
        life.append(&[(b'a', ROW)]);
        let tail = life.writer.position();
        life.append(&[(b'b', ROW), (b'c', ROW)]);
        drop(life);
        machine.damage(0, tail);
        let mut life = machine.open();
        assert_eq!((life.rows(), life.loss()), (vec![('a', ROW)], None));
        // The numbers of the discarded batches are reused.
        life.append(&[(b'd', ROW)]);
        drop(life);
        let life = machine.open();
        assert_eq!((life.rows(), life.loss()), (vec![('a', ROW), ('d', ROW)], None));
    });
}

#[test]
fn a_group_without_its_seal_never_happened() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', ROW), (b'b', ROW)]);
    let end = life.writer.position();
    drop(life);
    machine.damage(0, end - 1);
    assert_eq!(machine.open().rows(), []);
}

#[test]
fn a_damaged_group_that_a_later_seal_calls_durable_is_a_loss() {
    both_ways(|machine| {
        let mut life = machine.open();
        life.append(&[(b'a', ROW)]);
        let damaged = life.writer.position();
        life.append(&[(b'b', ROW), (b'c', ROW)]);
        life.append(&[(b'd', ROW)]);
        drop(life);
        machine.damage(0, damaged);
        let life = machine.open();
        assert_eq!(life.loss(), Some(Loss { from: 2, durable: 3 }));
        assert_eq!(life.rows(), [('a', ROW)], "what came after the gap is not shown without what was in it");
    });
}

#[test]
fn flipped_bits_in_durable_groups_are_corrected_on_disk_despite_a_power_cut() {
    for operations in 0.. {
        let mut machine = Machine::new();
        machine.config.store_files = 2;
        let mut life = machine.open();
        life.append(&[(b'a', ROW), (b'b', ROW)]);
        let second = life.writer.position();
        life.append(&[(b'c', ROW)]);
        life.append(&[(b'd', 16 << 10)]);
        drop(life);

        // A length, a seal, and a value of a group that only the next segment proves durable.
        let intact = machine.bytes(0);
        for offset in [RECORDS_AT + 5, second - 1, second + 50] {
            machine.sim.disk(0).flip_bit_at(&machine.log_files()[0], offset);
        }
        let is_done = machine.cut_opening(operations);

        let life = machine.open();
        assert_eq!((life.rows().len(), life.loss()), (4, None), "cut off after {operations} operations");
        assert_eq!(machine.bytes(0), intact);
        if is_done {
            return;
        }
    }
}

/// Recovery stopped at the damage. With one later group it saw no evidence of a loss, and dropped that group silently.
#[test]
fn damage_to_a_flushed_group_does_not_cost_the_later_ones() {
    for later in [&b"b"[..], b"bc"] {
        both_ways(|mut machine| {
            machine.config.store_files = 2;
            let mut life = machine.open();
            life.append(&[(b'a', ROW)]);
            for file in life.files.all() {
                let transaction = file.begin().unwrap();
                transaction.mark_applied(1).unwrap();
                transaction.commit().unwrap();
            }
            for name in later {
                life.append(&[(*name, ROW)]);
            }
            drop(life);

            machine.damage(0, RECORDS_AT + 4);
            for _ in 0..2 {
                let life = machine.open();
                assert_eq!((life.rows().len(), life.loss()), (later.len(), None));
            }
        });
    }
}

#[test]
fn after_a_loss_everything_is_a_gap_and_what_is_left_of_the_log_is_kept() {
    both_ways(|machine| {
        let mut life = machine.open();
        let damaged = life.writer.position();
        life.append(&[(b'a', ROW)]);
        life.append(&[(b'b', ROW)]);
        drop(life);
        machine.damage(0, damaged);
        let before = machine.bytes(0);
        for opening in 0..4_u8 {
            let mut life = machine.open();
            let found = (opening == 0).then_some(Loss { from: 1, durable: 1 });
            assert_eq!(life.loss(), found, "opening {opening}");
            assert!(life.files.gaps().unwrap().iter().all(|gaps| *gaps == FileLoss::ALL));
            life.append(&[(b'c' + opening, ROW)]);
            assert_eq!(life.rows().len(), usize::from(opening));
        }
        let kept: Vec<_> =
            machine.log_files().into_iter().filter(|path| path.ends_with("log-000000.lost")).collect();
        assert_eq!(kept.len(), 1, "{:?}", machine.log_files());
        let kept = machine.env.disk().open(&kept[0], false).unwrap();
        assert_eq!(kept.len().unwrap(), before.len() as u64);
        let mut bytes = vec![0; before.len()];
        kept.read_at(0, &mut bytes).unwrap();
        assert!(bytes == before);
    });
}

/// The first builds recorded a loss and refused to start.
#[test]
fn a_loss_that_one_of_the_first_builds_has_found_is_mended() {
    both_ways(|machine| {
        let mut life = machine.open();
        life.append(&[(b'a', ROW)]);
        for file in life.files.all() {
            let transaction = file.begin().unwrap();
            transaction.mark(LOST_FROM_MARK, 7).unwrap();
            transaction.commit().unwrap();
        }
        drop(life);
        for loss in [Some(Loss { from: 7, durable: 0 }), None] {
            let life = machine.open();
            assert_eq!((life.rows(), life.loss()), (vec![('a', ROW)], loss));
            assert!(life.files.gaps().unwrap().iter().all(|gaps| *gaps == FileLoss::ALL));
        }
    });
}

/// A flush writes the newest group to one file and is interrupted before the next. The group is then corrupted, and no
/// later seal shows that it was durable.
#[test]
fn a_group_that_a_store_file_has_and_the_log_has_not_is_a_loss() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', ROW)]);
    let rots = life.writer.position();
    life.append(&[(b'b', ROW), (b'c', ROW)]);
    let transaction = life.files.all()[1].begin().unwrap();
    transaction.mark_applied(3).unwrap();
    transaction.commit().unwrap();
    drop(life);
    machine.damage(0, rots);
    let mut life = machine.open();
    assert_eq!(life.loss(), Some(Loss { from: 2, durable: 3 }));
    life.append(&[(b'd', ROW), (b'e', ROW)]);
    drop(life);
    assert_eq!(machine.open().rows(), [('a', ROW), ('d', ROW), ('e', ROW)]);
}

#[test]
fn a_damaged_group_that_a_later_segment_calls_durable_is_a_loss() {
    both_ways(|machine| {
        let mut life = machine.open();
        life.append(&[(b'a', ROW)]);
        let damaged = life.writer.position();
        life.append(&[(b'b', ROW)]);
        life.append(&[(b'c', 16 << 10)]);
        drop(life);
        assert_eq!(machine.log_files().len(), 2);
        machine.damage(0, damaged);
        let life = machine.open();
        assert_eq!((life.rows(), life.loss()), (vec![('a', ROW)], Some(Loss { from: 2, durable: 2 })));
    });
}

#[test]
fn a_segment_that_is_gone_is_a_loss() {
    for (gone, from) in [(0, 1), (1, 2)] {
        let machine = Machine::new();
        let mut life = machine.open();
        for name in *b"abc" {
            life.append(&[(name, 16 << 10)]);
        }
        drop(life);
        machine.env.disk().remove(&machine.log_files()[gone]).unwrap();
        let life = machine.open();
        assert_eq!(life.loss().map(|loss| loss.from), Some(from), "segment {gone}");
        assert_eq!(life.rows().len(), gone);
    }
}

#[test]
fn what_is_written_after_a_disk_was_full_is_found() {
    both_ways(|machine| {
        let mut life = machine.open();
        life.append(&[(b'a', 12 << 10)]);
        machine.sim.disk(0).set_capacity(0);
        for _ in 0..3 {
            let error = life.writer.append(&[batch(2, b'b', 12 << 10)]).err().expect("no room");
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
        machine.sim.disk(0).set_capacity(1 << 40);
        life.append(&[(b'b', 12 << 10)]);
        life.append(&[(b'c', 12 << 10)]);
        drop(life);
        let mut machine = machine;
        machine.restart(|machine| machine.sim.crash(0, CrashMode::LoseAll));
        let life = machine.open();
        assert_eq!((life.rows().len(), life.loss()), (3, None));
    });
}

#[test]
fn a_number_that_no_segment_ever_had_is_no_loss() {
    both_ways(|machine| {
        let mut life = machine.open();
        life.append(&[(b'a', 12 << 10)]);
        segment::begin(&life.segments, 2, Dictionary::default()).unwrap();
        let unused = machine.log_files().pop().unwrap();
        life.append(&[(b'b', 12 << 10)]);
        drop(life);
        machine.env.disk().remove(&unused).unwrap();
        let life = machine.open();
        assert_eq!((life.rows().len(), life.loss()), (2, None));
    });
}

#[test]
fn one_damaged_copy_of_a_header_hides_nothing() {
    for copy in [0, 4096] {
        let machine = Machine::new();
        let mut life = machine.open();
        life.append(&[(b'a', ROW)]);
        drop(life);
        machine.damage(0, copy + 9);
        let life = machine.open();
        assert_eq!((life.rows(), life.loss()), (vec![('a', ROW)], None));
    }
}

#[test]
fn a_file_with_everything_does_not_take_older_versions_again() {
    both_ways(|mut machine| {
        machine.config.store_files = 2;
        let mut life = machine.open();
        life.append(&[(b'a', 1), (b'b', 1)]);
        // A flush reached only the second file, which is now ahead of the readable log.
        let ahead = life.files.of(&key(b'a'));
        assert_eq!(ahead, 1);
        let file = &life.files.all()[ahead];
        file.change_in_parts(
            [(&key(b'a'), &Some(Stored::Here("newer".into())))].into_iter(),
            &|_| crate::stamp::Stamp::OLDEST,
            1,
        )
        .unwrap();
        let transaction = file.begin().unwrap();
        transaction.mark(APPLIED_MARK, 2).unwrap();
        transaction.commit().unwrap();
        drop(life);
        assert_eq!(machine.open().rows(), [('a', 5), ('b', 1)]);
    });
}

/// A row whose record fills a page.
fn page_row() -> usize {
    PAGE_BYTES - usize::try_from(record_bytes(key(b'a').len(), 0)).unwrap()
}

/// Tears an incarnation's first group but leaves its second batch readable. A later incarnation then writes a batch and
/// seal that end exactly where that batch starts, on a page boundary.
fn older_tail(lives_between: usize) -> Vec<(char, usize)> {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', page_row()), (b'b', ROW)]);
    drop(life);
    // The parity is torn as well, or it would complete the group.
    machine.damage(0, RECORDS_AT);
    machine.damage(0, RECORDS_AT + 2 * PAGE_BYTES as u64);
    for _ in 0..lives_between {
        assert_eq!(machine.open().rows(), []);
    }
    machine.open().append(&[(b'c', page_row() - SEAL)]);
    let life = machine.open();
    assert_eq!(life.loss(), None);
    life.rows()
}

#[test]
fn a_segment_that_was_cut_is_not_appended_to() {
    assert_eq!(older_tail(0), [('c', page_row() - SEAL)]);
}

#[test]
fn records_of_a_segment_that_was_written_over_do_not_come_back() {
    // With one incarnation in between, the third reuses the first one's file.
    assert_eq!(older_tail(1), [('c', page_row() - SEAL)]);
}

/// Kills a process before its fsync, then cuts power at each step of the next recovery. Returns whether the batch
/// always stays atomic, with no loss reported.
fn is_whole_after_a_cut_opening(backlog_bytes_max: u64) -> bool {
    (0..80).all(|operations| {
        let mut machine = Machine { backlog_bytes_max, ..Machine::new() };
        machine.config.store_files = 2;
        let mut life = machine.open();
        let disk = machine.sim.disk(0);
        disk.set_ignore_sync(true);
        let changes = vec![(key(b'a'), Some(Bytes::new())), (key(b'b'), Some(Bytes::new()))];
        life.writer.append(&[Batch { number: 1, changes }]).unwrap();
        disk.set_ignore_sync(false);
        drop(life);
        machine.restart(|machine| machine.sim.kill(0));
        machine.sim.cut_power_after(0, operations, CrashMode::LoseAll);
        drop(machine.try_open());
        machine.restart(|machine| machine.sim.crash(0, CrashMode::LoseAll));
        machine.sim.cut_power_after(0, u64::MAX, CrashMode::LoseAll);
        let life = machine.open();
        life.loss().is_none() && [0, 2].contains(&life.rows().len())
    })
}

#[test]
fn an_opening_makes_durable_what_it_read_before_it_relies_on_it() {
    for backlog_bytes_max in [1 << 20, 0] {
        assert!(is_whole_after_a_cut_opening(backlog_bytes_max));
    }
}

/// A partial write to an uncached page of a reused file would first read the page's old contents.
#[test]
fn a_page_that_a_group_begins_is_written_whole() {
    let machine = Machine::new();
    let mut life = machine.open();
    let file = machine.env.disk().open(&machine.log_files()[0], false).unwrap();
    file.write_at(RECORDS_AT, &[0xff; 4 * PAGE_BYTES]).unwrap();
    for (row, pages) in [(ROW, 1), (ROW, 1), (PAGE_BYTES, 2)] {
        life.append(&[(b'a', row)]);
        let mut records = [0; 4 * PAGE_BYTES];
        file.read_at(RECORDS_AT, &mut records).unwrap();
        let end = usize::try_from(life.writer.position() - RECORDS_AT).unwrap();
        let (written, left) = records.split_at(pages * PAGE_BYTES);
        assert!(written[end..].iter().all(|byte| *byte == 0), "{end} in {pages} pages");
        let parity_bytes = if pages > 1 { PAGE_BYTES } else { 0 };
        assert!(left[parity_bytes..].iter().all(|byte| *byte == 0xff), "{end} in {pages} pages");
    }
    drop(life);
    assert_eq!(machine.open().rows(), [('a', PAGE_BYTES)]);
}

#[test]
fn a_file_that_grows_is_left_for_one_that_was_prepared() {
    let machine = Machine::new();
    let mut life = machine.open();
    let files = || machine.log_files().len();
    life.append(&[(b'a', 600)]);
    life.append(&[(b'b', 600)]);
    assert_eq!(files(), 1, "without another there is nothing to leave it for");
    let spare = life.segments.lock().reserve();
    let spare = spare.make().unwrap();
    life.segments.lock().give_back(vec![spare]);
    let first = life.writer.position();
    life.append(&[(b'c', 600)]);
    assert!(life.writer.position() < first, "it has gone to the one that was prepared");
    let second = life.writer.position();
    life.append(&[(b'd', 600)]);
    assert!(life.writer.position() > second, "and stays there");
    assert_eq!(files(), 2);
    drop(life);
    let life = machine.open();
    assert_eq!((life.rows().len(), life.loss()), (4, None));
}

/// Creates a store of two files, only the first of them flushed. Its checkpoint covers incarnation 2, and the other's
/// also covers incarnation 1. The first segment has `bytes` of records.
fn half_flushed(bytes: usize) -> Machine {
    let mut machine = Machine::new();
    machine.config.store_files = 2;
    machine.open().append(&[(b'a', bytes)]);
    let life = machine.open();
    let transaction = life.files.all()[0].begin().unwrap();
    transaction.mark_applied(1).unwrap();
    transaction.mark(FIRST_MARK, Needed::from(2 << 32).mark()).unwrap();
    transaction.commit().unwrap();
    { life }.append(&[(b'b', ROW)]);
    machine.restart(|machine| machine.sim.kill(0));
    machine
}

impl Machine {
    /// Cuts power after `operations` disk operations of a recovery. Returns whether the recovery completed.
    fn cut_opening(&mut self, operations: u64) -> bool {
        self.sim.cut_power_after(0, operations, CrashMode::LoseAll);
        let is_done = self.try_open().is_ok();
        self.restart(|machine| machine.sim.crash(0, CrashMode::LoseAll));
        self.sim.cut_power_after(0, u64::MAX, CrashMode::LoseAll);
        is_done
    }

    /// Returns the first segment in each data file's checkpoint.
    fn named(&self) -> Vec<u64> {
        let disk = self.env.disk();
        let config = StoreConfig { log: self.config.clone(), ..StoreConfig::default() };
        let files = StoreFiles::open(&disk, Path::new("/data"), &config, StoreOptions::default()).unwrap();
        let named = Needed::of_marks(files.marks(FIRST_MARK).unwrap()).unwrap();
        named.into_iter().map(Needed::first).collect()
    }

    fn lose_file(&self, number: usize) {
        self.env.disk().remove(Path::new(&format!("/data/rows-{number:03}.redb"))).unwrap();
    }
}

/// Incarnation 3 crashes while writing recovered rows, so one file's checkpoint has its segment and the other has those
/// of incarnation 2. Incarnation 4 defers its rows to a flush, and may pick another file for its segment. Reusing the
/// number 3 would give two segments the same number.
#[test]
fn the_number_of_an_opening_that_was_cut_off_is_not_used_again() {
    // The first segment's file either has the preallocated size, and is preferred, or does not.
    for (bytes, lost) in
        [ROW, 16 << 10].into_iter().flat_map(|bytes| [None, Some(0), Some(1)].map(|lost| (bytes, lost)))
    {
        for operations in 0.. {
            let mut machine = half_flushed(bytes);
            if machine.cut_opening(operations) {
                break;
            }
            lost.into_iter().for_each(|lost| machine.lose_file(lost));
            machine.open().append(&[(b'c', ROW)]);
            let life = machine.open();
            let case = format!("{bytes} bytes, file {lost:?} lost, cut off after {operations} operations");
            assert_eq!(life.loss(), None, "{case}");
            if lost.is_none() {
                assert_eq!(life.rows(), [('a', bytes), ('b', ROW), ('c', ROW)], "{case}");
            }
        }
    }
}

/// Each file's checkpoint must stay valid, in case the other file is lost.
#[test]
fn an_opening_that_is_cut_off_has_written_over_nothing_that_any_file_names() {
    let cut = |operations| {
        let mut machine = half_flushed(ROW);
        machine.cut_opening(operations);
        machine
    };
    let between = (0..200).find(|operations| cut(*operations).named() == [2 << 32, 3 << 32]).unwrap();
    for operations in 0.. {
        let mut machine = cut(between);
        if machine.cut_opening(operations) {
            break;
        }
        machine.lose_file(0);
        assert_eq!(machine.open().loss(), None, "cut off after {operations} operations");
    }
}

/// A recovery that finds the newest segment missing must not reuse its number.
#[test]
fn a_loss_is_found_again_after_an_opening_that_was_cut_off() {
    for operations in 0.. {
        let mut machine = half_flushed(ROW);
        machine.env.disk().remove(&machine.log_files()[1]).unwrap();
        machine.env.disk().sync_dir(Path::new("/data/log")).unwrap();
        if machine.cut_opening(operations) {
            break;
        }
        let gaps = machine.open().files.gaps().unwrap();
        assert!(gaps.iter().all(|gaps| *gaps == FileLoss::ALL), "cut off after {operations} operations");
    }
}

/// Process 1 is killed between creating a log file and syncing the directory. Process 2 finds the file.
#[test]
fn a_file_that_a_killed_process_has_made_does_not_go_with_the_power() {
    let mut machine = Machine::new();
    drop(machine.open());
    machine.env.disk().open(Path::new("/data/log/log-000001"), true).unwrap();
    machine.restart(|machine| machine.sim.kill(0));
    machine.open().append(&[(b'a', ROW)]);
    machine.restart(|machine| machine.sim.crash(0, CrashMode::LoseAll));
    let life = machine.open();
    assert_eq!((life.rows(), life.loss()), (vec![('a', ROW)], None));
}

#[test]
fn only_what_no_store_file_needs_is_written_over() {
    let machine = Machine::new();
    let mut life = machine.open();
    for name in *b"abc" {
        life.append(&[(name, 16 << 10)]);
    }
    let segments = life.segments.lock();
    let first = segments.first_needed(0);
    assert_eq!([0, 1, 2, 3].map(|applied| segments.first_needed(applied) - first), [0, 1, 2, 2]);
    assert!(segments.wants_spare());
    let needed = segments.first_needed(1);
    drop(segments);

    segment::trim(&life.segments, needed, &LiveValues::new(), 32);
    let segments = life.segments.lock();
    assert_eq!(segments.first_needed(0), first + 1);
    assert!(!segments.wants_spare());
}

/// A flush of all earlier batches completes while the first group of a new segment is being synced. A power loss could
/// then leave the segment without a header. (Seed 292 of the long run.)
#[test]
fn a_segment_is_not_named_before_it_is_certainly_there() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', ROW)]);
    let before = life.segments.lock().first_needed(1);
    let header = segment::begin(&life.segments, 2, Dictionary::default()).unwrap().header;
    let mut segments = life.segments.lock();
    assert_eq!(segments.first_needed(1), before);
    segments.note_written(10);
    assert_eq!(segments.first_needed(1), header.number);
}

#[test]
fn acknowledged_records_without_their_dictionary_are_a_loss() {
    for corrupt in [&[][..], &[100], &[4196], &[100, 4196]] {
        let machine = Machine { compresses: true, ..Machine::new() };
        let mut life = machine.open();
        // The ninth record starts the second segment, which has a dictionary.
        (b'a'..=b'l').for_each(|name| life.append(&[(name, 900)]));
        assert!(life.writer.position() < RECORDS_AT + 900);
        drop(life);
        corrupt.iter().for_each(|offset| machine.damage(1, *offset));
        let life = machine.open();
        let expected = if corrupt.len() == 2 { (8, true) } else { (12, false) };
        assert_eq!((life.rows().len(), life.loss().is_some()), expected);
    }
}

/// The length of a row whose group is too large for a zero fill.
const LARGE_ROW: usize = 140_000;

/// Returns a machine whose segments hold two large rows each.
fn with_large_segments() -> Machine {
    let mut machine = Machine::new();
    machine.config.segment_bytes = 300_000;
    machine.config.store_files = 1;
    machine
}

impl Life {
    /// Appends a large row, and prepares the next file as the store does.
    fn append_large(&mut self, name: u8) -> io::Result<()> {
        let written = self.writer.append(&[batch(self.next, name, LARGE_ROW)])?;
        self.next += 1;

        let mut segments = self.segments.lock();
        if written.next_wanted && segments.wants_spare() {
            let spare = segments.reserve();
            assert_eq!(spare.bytes, 0);
            segments.give_back(spare.make().into_iter().collect());
        }
        Ok(())
    }
}

#[test]
fn acknowledged_large_groups_survive_a_power_cut_at_every_operation() {
    for mode in CrashMode::ALL {
        for operations in 0..20 {
            let mut machine = with_large_segments();
            let mut life = machine.open();
            machine.sim.cut_power_after(0, operations, mode);
            let acknowledged = (b'a'..=b'z').take_while(|name| life.append_large(*name).is_ok()).count();
            drop(life);
            machine.restart(|machine| machine.sim.crash(0, mode));

            let life = machine.open();
            let first = |count| ('a'..).take(count).map(|name| (name, LARGE_ROW)).collect::<Vec<_>>();
            assert_eq!(life.loss(), None, "{mode:?} after {operations}");
            assert!(
                [first(acknowledged), first(acknowledged + 1)].contains(&life.rows()),
                "{mode:?} after {operations}"
            );
        }
    }
}

#[test]
fn a_large_group_that_finds_the_disk_full_is_written_once_there_is_room() {
    let mut machine = with_large_segments();
    let mut life = machine.open();
    life.append_large(b'a').unwrap();

    machine.sim.disk(0).set_capacity(0);
    for _ in 0..3 {
        assert!(rondel_env::is_shortage(&life.append_large(b'b').unwrap_err()));
    }
    machine.sim.disk(0).set_capacity(u64::MAX);
    life.append_large(b'b').unwrap();
    drop(life);
    machine.restart(|machine| machine.sim.crash(0, CrashMode::LoseAll));

    let life = machine.open();
    assert_eq!((life.rows(), life.loss()), (vec![('a', LARGE_ROW), ('b', LARGE_ROW)], None));
}
