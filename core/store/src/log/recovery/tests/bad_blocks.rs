//! Recovery from bursts of damage, bad blocks and unreadable sectors.

use super::{bad_sector::BadSector, *};
use rondel_env::Rng;
use std::ops::ControlFlow;

const PAGE: u64 = PAGE_BYTES as u64;

/// A stopped log with random groups in its first segment.
struct FilledLog {
    machine: Machine,
    rows: Vec<(char, usize)>,
    /// The offset of the page in which the records end.
    last_page: u64,
}

impl FilledLog {
    fn new(rng: &mut Rng) -> Self {
        let mut machine = with_large_segments();
        machine.config.segment_bytes = 1 << 20;
        let mut life = machine.open();

        let mut rows = Vec::new();
        for names in [&b"a"[..], b"bcd", b"e", b"fg", b"h", b"ijkl", b"m", b"n"] {
            let row = |name: &u8| (*name, [0, 0, 900, 5000, 17_000][rng.index(5)] + rng.index(200));
            let group: Vec<_> = names.iter().map(row).collect();
            life.append(&group);
            rows.extend(group.iter().map(|(name, len)| (char::from(*name), *len)));
        }

        let last_page = life.writer.position() / PAGE * PAGE;
        Self { machine, rows, last_page }
    }

    /// Writes one group of `bytes` and its tail copy, and then runs `then`.
    fn with_tail_copy(bytes: u64, then: impl FnOnce(&mut Life)) -> Self {
        let mut machine = Machine::new();
        machine.config.segment_bytes = 1 << 20;
        machine.config.store_files = 1;
        let mut life = machine.open();

        let len = usize::try_from(bytes - record_bytes(key(b'a').len(), SEAL)).unwrap();
        life.append(&[(b'a', len)]);
        life.writer.copy_tail().unwrap();
        then(&mut life);

        Self { machine, rows: vec![('a', len)], last_page: RECORDS_AT + bytes / PAGE * PAGE }
    }

    fn overwrite(&self, offset: u64, bytes: &[u8]) {
        let file = self.machine.env.disk().open(&self.machine.log_files()[0], false).unwrap();
        file.write_at(offset, bytes).unwrap();
        file.sync().unwrap();
    }

    fn with_bad_sector(&self, page_at: u64) -> Arc<BadSector<dyn Disk>> {
        Arc::new(BadSector::new(self.machine.env.disk(), self.machine.log_files().remove(0), page_at))
    }

    #[track_caller]
    fn assert_complete(&self, life: &Life, case: u64) {
        assert_eq!((&life.rows(), life.loss()), (&self.rows, None), "case {case}");
    }
}

#[test]
fn a_burst_or_a_bad_block_is_repaired_on_disk() {
    for seed in 0..120 {
        let mut rng = Rng::from_seed(seed);
        let log = FilledLog::new(&mut rng);
        let intact = log.machine.bytes(0);

        let (len, alignment) = [(4, 1), (2000, 1), (512, 512), (PAGE, PAGE)][rng.index(4)];
        let offset = RECORDS_AT + rng.below(log.last_page - RECORDS_AT - len + 1) / alignment * alignment;
        let mask = if rng.chance(0.5) { 0 } else { 0xff };
        let garbage: Vec<u8> = (0..len).map(|_| rng.u64().to_le_bytes()[0] & mask).collect();
        log.overwrite(offset, &garbage);

        log.assert_complete(&log.machine.open(), seed);
        assert!(log.machine.bytes(0) == intact, "seed {seed}");
    }
}

#[test]
fn a_damaged_length_is_repaired_despite_a_power_cut() {
    for operations in 0.. {
        let mut log = FilledLog::new(&mut Rng::from_seed(operations));
        log.overwrite(RECORDS_AT + 4, &[0x77; 4]);

        let is_done = log.machine.cut_opening(operations);
        log.assert_complete(&log.machine.open(), operations);
        if is_done {
            return;
        }
    }
}

#[test]
fn a_bad_block_is_repaired_in_each_segment_even_if_compressed() {
    let machine = Machine { compresses: true, ..Machine::new() };
    let mut life = machine.open();
    while machine.log_files().len() < 3 {
        life.append(&[(b'a', ROW), (b'b', ROW)]);
    }
    let batches = life.next - 1;
    drop(life);

    for file in [0, 1] {
        (500..700).for_each(|offset| machine.damage(file, RECORDS_AT + offset));
    }
    assert_eq!(machine.open().recovery, Recovery { batches, segments: 3, ..Recovery::default() });
}

#[test]
fn a_second_bad_block_or_a_missing_parity_page_loses_the_whole_store() {
    for lacks_parity in [false, true] {
        let log = FilledLog::new(&mut Rng::from_seed(1));
        log.overwrite(RECORDS_AT, &[0; PAGE_BYTES]);
        log.overwrite(if lacks_parity { log.last_page } else { RECORDS_AT } + PAGE, &[0; PAGE_BYTES]);

        let life = log.machine.open();
        assert_eq!((life.rows(), life.files.gaps().unwrap()), (vec![], vec![FileLoss::ALL]));
    }
}

/// The plain XOR of a single page is a copy of it. Any release would take the seals in that copy for real ones.
#[test]
fn a_parity_page_contains_no_seal() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', ROW)]);
    life.append(&[(b'b', PAGE_BYTES)]);

    assert_eq!(record::find_seals(&machine.bytes(0), 0, Seed::new(77, 1 << 32)).count(), 2);
}

#[test]
fn an_unreadable_sector_is_a_loss_only_in_the_last_page_of_records() {
    for page_at in (0..).step_by(PAGE_BYTES) {
        let log = FilledLog::new(&mut Rng::from_seed(2));
        let disk = log.with_bad_sector(page_at);
        let life = log.machine.open_on(disk.clone()).unwrap();

        if page_at == log.last_page {
            assert_eq!(life.files.gaps().unwrap(), [FileLoss::ALL]);
            continue;
        }
        log.assert_complete(&life, page_at);
        if page_at > log.last_page {
            return;
        }
        assert!(disk.is_remapped(), "values in the page at {page_at} must be readable");
    }
}

/// No checkpoint names the newest segment, so nothing else shows that it had records.
#[test]
fn a_wholly_unreadable_segment_is_a_loss_once() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', 16 << 10)]);
    life.append(&[(b'b', ROW)]);
    drop(life);

    machine.sim.disk(0).wear_out(|path| path.ends_with("log-000001"));
    assert_eq!(machine.open().loss(), Some(Loss { from: 2, durable: 0 }));
    assert_eq!(machine.open().loss(), None);
}

#[test]
fn a_torn_group_is_not_repaired_once_its_numbers_are_reused() {
    let machine = Machine::new();
    let mut life = machine.open();
    life.append(&[(b'a', ROW)]);
    life.append(&[(b'b', PAGE_BYTES)]);
    drop(life);

    let toggle_parity = || machine.damage(0, RECORDS_AT + 2 * PAGE + 1000);
    machine.damage(0, RECORDS_AT + 1000);
    toggle_parity();
    machine.open().append(&[(b'c', ROW)]);

    toggle_parity();
    assert_eq!(machine.open().rows(), [('a', ROW), ('c', ROW)]);
}

/// The ends include a copy of two pages, an empty one, and a seal across a page boundary.
#[test]
fn with_a_tail_copy_any_one_page_may_be_zeroed() {
    for end in [500, PAGE - 1, PAGE, PAGE + 10, 2 * PAGE + 500] {
        for page in 0..end / PAGE + 4 {
            let log = FilledLog::with_tail_copy(end, |_| {});
            assert_eq!(record::find_seals(&log.machine.bytes(0), 0, Seed::new(77, 1 << 32)).count(), 1);

            log.overwrite(RECORDS_AT + page * PAGE, &[0; PAGE_BYTES]);
            log.assert_complete(&log.machine.open(), end);
        }
    }
}

#[test]
fn a_tail_copy_proves_the_loss_of_what_it_cannot_restore() {
    let log = FilledLog::with_tail_copy(2 * PAGE + 500, |_| {});
    log.overwrite(RECORDS_AT, &[0; 3 * PAGE_BYTES]);

    let segments = crate::log::segments_of(&log.machine.env.disk(), Path::new("/data/log")).unwrap();
    assert_eq!(segments[0].walk(&mut |_| ControlFlow::Continue(())).unwrap().claim, Some(1));
    assert_eq!(log.machine.open().loss(), Some(Loss { from: 1, durable: 1 }));
}

#[test]
fn a_torn_group_or_a_torn_tail_copy_is_no_loss() {
    for is_copy_torn in [false, true] {
        let log = FilledLog::with_tail_copy(500, |life| life.append(&[(b'b', ROW)]));
        log.machine.damage(0, RECORDS_AT + 520);
        if is_copy_torn {
            log.machine.damage(0, RECORDS_AT + 3 * PAGE + 1);
        }

        log.assert_complete(&log.machine.open(), u64::from(is_copy_torn));
    }
}

#[test]
fn a_tail_copy_is_ignored_once_its_numbers_are_reused() {
    let log = FilledLog::with_tail_copy(500, |life| {
        life.append(&[(b'b', ROW)]);
        life.writer.copy_tail().unwrap();
    });
    let toggle_copy = || log.machine.damage(0, RECORDS_AT + 3 * PAGE + 100);
    log.machine.damage(0, RECORDS_AT + 520);
    toggle_copy();
    log.machine.open().append(&[(b'c', ROW)]);

    toggle_copy();
    assert_eq!(log.machine.open().rows(), [log.rows[0], ('c', ROW)]);
}

#[test]
fn an_unreadable_last_page_is_restored_only_if_a_segment_follows() {
    for (len, is_lost) in [(ROW, true), (1 << 20, false)] {
        let log = FilledLog::with_tail_copy(500, |life| {
            life.append(&[(b'b', ROW)]);
            life.append(&[(b'c', len)]);
        });

        let life = log.machine.open_on(log.with_bad_sector(log.last_page)).unwrap();
        assert_eq!(life.loss().is_some(), is_lost);
    }
}
