use super::*;
use crate::{
    SumChange, TableId,
    row::Share,
    stored::InFile,
    stored::{Place, Stored},
};
use rondel_proto::id::Position;
use rondel_sim::{CrashMode, Sim};
use std::ops::Bound;

fn setup(page_cache_bytes: usize) -> FileSetup {
    FileSetup { page_cache_bytes, filter_bytes: 1 << 10, ..FileSetup::default() }
}

/// Closing a file makes partial commits durable, so their live value counts must be durable too. Otherwise a segment
/// with live values could be reused. (Seed 127 of the long run: the disk fails during a flush, the store stops and
/// closes its files, and the next flush frees the segment.)
#[test]
fn what_a_part_says_of_the_log_is_as_durable_as_its_rows() {
    let sim = Sim::new(1);
    let mut env = sim.node_env(0);
    let open =
        |env: &rondel_env::Env| Tables::open(&*env.disk(), Path::new("/data/rows"), &setup(1 << 20)).unwrap();
    let key = |number: u8| Bytes::from(vec![0, 0, 0, 16, 0, 0, 0, 0, 0, 0, 0, number]);
    let put = |file: &Tables, rows: &[(u8, u64)], is_part: bool| {
        let stored: Vec<_> = rows
            .iter()
            .map(|(number, segment)| {
                (
                    key(*number),
                    Stored::There(
                        Place { segment: *segment, offset: 0, bytes: 10, saved: 0 },
                        Share::Undigested,
                    ),
                )
            })
            .collect();
        let transaction = if is_part { file.begin_part() } else { file.begin() }.unwrap();
        transaction.change(stored.iter().map(|(key, stored)| (key, Some(stored.encode(key))))).unwrap();
        transaction.commit().unwrap();
    };
    let live = |file: &Tables| {
        let mut live = BTreeMap::new();
        file.add_live_values(&mut live);
        live.into_iter().collect::<Vec<_>>()
    };
    let file = open(&env);
    put(&file, &[(1, 5), (2, 5), (3, 6)], false);
    put(&file, &[(1, 7)], true);
    put(&file, &[(3, 7)], true);
    drop(file);
    sim.crash(0, CrashMode::LoseAll);
    env = sim.node_env(0);
    let file = open(&env);
    assert!(get(&file.snapshot().unwrap(), &key(3)).unwrap().is_some());
    assert_eq!(live(&file), [(5, 10), (7, 20)]);
    // The next full commit merges the counts from partial commits.
    put(&file, &[(2, 7)], false);
    put(&file, &[(2, 8)], true);
    drop(file);
    assert_eq!(live(&open(&env)), [(7, 20), (8, 10)]);
}

/// A failed fsync may lose earlier writes. Closing must not then make partial commits durable that refer to them. (Seed
/// 491 of the long run.)
#[test]
fn after_a_sync_that_failed_closing_writes_nothing() {
    for seed in 0..20 {
        let sim = Sim::new(seed);
        let mut env = sim.node_env(0);
        let open = |env: &rondel_env::Env| {
            // No page cache, so that redb can't buffer its writes.
            Tables::open(&*env.disk(), Path::new("/data/rows"), &setup(0))
        };
        let key = |number: u64| Bytes::from([[0, 0, 0, 17].as_slice(), &number.to_be_bytes()].concat());
        let put = |file: &Tables, numbers: std::ops::Range<u64>, is_part: bool| {
            let rows: Vec<_> = numbers.map(|number| (key(number), vec![7; 300])).collect();
            let transaction = if is_part { file.begin_part() } else { file.begin() }.unwrap();
            transaction.change(rows.iter().map(|(key, row)| (key, Some(Encoded::Plain(row))))).unwrap();
            transaction.commit().unwrap();
        };
        let file = open(&env).unwrap();
        put(&file, 0..200, false);
        put(&file, 100..400, true);
        sim.disk(0).set_write_error_chance(1.0);
        file.file.as_ref().unwrap().sync().unwrap_err();
        sim.disk(0).set_write_error_chance(0.0);
        drop(file);
        sim.crash(0, CrashMode::LoseAll);
        env = sim.node_env(0);
        let file = open(&env).unwrap();
        let snapshot = file.snapshot().unwrap();
        assert!((0..200).all(|number| get(&snapshot, &key(number)).unwrap().is_some()), "seed {seed}");
    }
}

struct Poisoned;

impl Drop for Poisoned {
    fn drop(&mut self) {
        panic!("as redb does when it rolls back what it can't make sense of");
    }
}

#[test]
fn what_panics_when_it_is_let_go_harms_nobody() {
    drop(Closing::new(Poisoned));
}

#[test]
fn sums_that_have_rotted_are_found_from_the_rows() {
    let sim = Sim::new(3);
    let env = sim.node_env(0);
    let open = || Tables::open(&*env.disk(), Path::new("/data/rows"), &setup(1 << 20)).unwrap();
    let place = Place { segment: 1, offset: 0, bytes: 10, saved: 0 };
    let rows: Vec<_> = (0..20_u8)
        .map(|number| {
            let share = Share::Digest { n: 3, digest: u64::from(number) << 40 };
            (
                Bytes::copy_from_slice(&[0, 0, 0, 16, number, 0, 0, 0, 0, 0, 0, 0, 1]),
                Stored::There(place, share),
            )
        })
        .collect();
    let file = open();
    file.commit(rows.iter().map(|(key, stored)| (key, Some(stored.encode(key))))).unwrap();
    let whole = (Position(0), Position(u64::MAX));
    let sum = |file: &Tables| file.sums().sum(TableId(16), whole, 0).0;
    assert_eq!(sum(&file), (0..20).sum::<u64>() << 40);
    assert!(!file.recount().unwrap().were_wrong);
    for position in [5 << 56, 200 << 56] {
        let rot = SumChange { table: TableId(16), position: Position(position), n: 3, by: 1 };
        file.sums.lock().change([rot]);
    }
    assert!(file.recount().unwrap().were_wrong);
    assert!(!file.recount().unwrap().were_wrong);
    drop(file);
    assert_eq!(sum(&open()), (0..20).sum::<u64>() << 40);
}

#[test]
fn a_file_of_a_layout_before_is_read_as_it_is_and_never_again_by_the_release_that_wrote_it() {
    let sim = Sim::new(2);
    let env = sim.node_env(0);
    let open = || Tables::open(&*env.disk(), Path::new("/data/rows"), &setup(1 << 20)).unwrap();
    let (key, row) = (Bytes::from_static(&[0, 0, 0, 16, 0, 0, 0, 0, 0, 0, 0, 1]), b"\x01a row, as it stands");
    for before in EARLIER_FORMATS {
        let file = open();
        let transaction = file.begin().unwrap();
        transaction.change([(&key, Some(Encoded::Plain(row)))]).unwrap();
        transaction.mark(FORMAT_KEY, before).unwrap();
        transaction.commit().unwrap();
        drop(file);
        let file = open();
        let stored = get(&file.snapshot().unwrap(), &key).unwrap().unwrap();
        assert_eq!(InFile::decode(&key, &stored), InFile::Here(row));
        assert_eq!(file.mark(FORMAT_KEY).unwrap(), Some(FORMAT));
    }
    let file = open();
    let transaction = file.begin().unwrap();
    transaction.mark(FORMAT_KEY, FORMAT_MAX + 1).unwrap();
    transaction.commit().unwrap();
    drop(file);
    let newer = Tables::open(&*env.disk(), Path::new("/data/rows"), &setup(1 << 20));
    assert!(newer.err().unwrap().to_string().contains("run the release that wrote it"));
}

#[test]
fn both_layouts_behave_like_a_sorted_map() {
    for layout in [Layout::Plain, Layout::Blocks] {
        let sim = Sim::new(1);
        let (mut rng, setup) = (sim.rng("rows"), FileSetup { layout, ..setup(1 << 20) });
        let file = Tables::open(&*sim.node_env(0).disk(), Path::new("/data/rows"), &setup).unwrap();
        let key = |number: usize| {
            Bytes::from(format!("keys{number:04}").repeat(1 + 300 * usize::from(number % 97 == 1)))
        };
        let mut model = BTreeMap::new();
        for round in 0..60_u8 {
            let puts = if round % 30 < 15 { 0.9 } else { 0.02 };
            let mut changes: Vec<_> = (0..rng.index(400))
                .map(|_| {
                    let len = if rng.chance(0.1) { [0, 254, 255, 5_000][rng.index(4)] } else { 20 };
                    (key(rng.index(600)), rng.chance(puts).then(|| Bytes::from(vec![round; len])))
                })
                .collect();
            if round % 5 != 4 {
                changes.sort();
            }
            file.commit(changes.iter().map(|(key, value)| (key, value.as_deref().map(Encoded::Plain))))
                .unwrap();
            for (key, value) in changes {
                model.remove(&key);
                model.extend(value.map(|value| (key, value)));
            }
            let snapshot = file.snapshot().unwrap();
            assert!((0..600).map(key).all(|key| get(&snapshot, &key).unwrap().as_ref() == model.get(&key)));
            let scan = |lower: Bound<&[u8]>, upper: Bound<&[u8]>| {
                let (mut rows, mut bytes) = (Rows::new(&snapshot, lower, upper).unwrap(), 0);
                for expected in model.range::<[u8], _>((lower, upper)) {
                    let (key, value) = rows.next().unwrap().unwrap();
                    assert_eq!((&key, &value.copy()), expected);
                    bytes += value.entry_bytes(&key);
                }
                assert!(rows.next().unwrap().is_none());
                u64::try_from(bytes).ok()
            };
            let (low, high) = (key(rng.index(300)), key(300 + rng.index(300)));
            scan(Bound::Included(&low), Bound::Excluded(&high));
            scan(Bound::Excluded(&low), Bound::Included(&high));
            assert_eq!(file.live_bytes(), scan(Bound::Unbounded, Bound::Unbounded));
            assert_eq!(file.row_count().unwrap(), model.len() as u64);
        }
    }
}
