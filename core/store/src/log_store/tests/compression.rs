//! Tests of compression, and of the conversion of stores that have B-trees.

use super::*;
use rondel_env::Rng;

const ROWS: u64 = 3_000;

fn config() -> StoreConfig {
    let family: FamilyOf = |_| 3;
    StoreConfig { cache_bytes: 0, families: Families::of([(TableId(0), family)]), ..tight(2) }
}

/// A row with 100 random bytes, and 200 that all rows share.
fn compressible(number: u64) -> Write {
    let at = numbered(number, None).at;
    let item = [noise(0, 200), noise(number + 1, 100)].concat().into();
    let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body: Body::Item(item) };
    Write { value: Some(row.encode(&at)), at }
}

/// Writes all rows, and returns the bytes that compression saved in the log.
async fn load(env: &Env, format: EarlierFormat) -> u64 {
    let store = open_as(env, config(), format).await;
    for first in (0..ROWS).step_by(10) {
        settle(&store, store.apply((first..first + 10).map(compressible).collect()).unwrap()).await;
    }
    store.close().await.unwrap();
    store.value_log_stats().compression_saved_bytes
}

async fn wrong_rows(store: &LogStore) -> usize {
    let rows = store.read((0..ROWS).map(|number| numbered(number, None).at).collect()).await.unwrap();
    (0..ROWS).zip(rows).filter(|(number, row)| *row != compressible(*number).value).count()
}

#[test]
fn compression_halves_the_log_and_leaves_rows_and_quota_totals_unchanged() {
    let [plain, compressed] = [EarlierFormat::Plain, EarlierFormat::Blocks].map(|format| {
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        sim.run_until(async {
            let saved_bytes = load(&env, format).await;
            let store = open_as(&env, config(), EarlierFormat::Plain).await;
            assert_eq!(wrong_rows(&store).await, 0);
            let totals = store.totals(TableId(0), vec![Bytes::new()]).await.unwrap().unwrap();
            assert_eq!(totals[0].values().map(|total| total.items).sum::<u64>(), ROWS);
            (store.stats().value_bytes, totals, saved_bytes)
        })
    });
    assert!(compressed.0 < plain.0 / 2, "{compressed:?} of {plain:?}");
    assert_eq!(compressed.1, plain.1);
    assert_eq!((plain.2, compressed.2), (0, plain.0 - compressed.0));
}

#[test]
fn an_uncompressed_store_converts_itself_through_power_cuts() {
    let sim = Sim::new(3);
    sim.run_until(load(&sim.node_env(0), EarlierFormat::Plain));
    let (uncompressed, mut interrupted) = (sim.disk(0).snapshot(), 0);
    for (step, mode) in (1..24).zip(CrashMode::ALL.iter().cycle()) {
        sim.kill(0);
        sim.disk(0).restore(&uncompressed);
        let env = sim.node_env(0);
        sim.cut_power_after(0, step * step, *mode);
        env.clone().spawn("convert", async move {
            let _store = LogStore::open(&env, Path::new("/data"), config()).await;
            std::future::pending::<()>().await;
        });
        sim.run_until(async { sim.sleep(Duration::from_secs(5)).await });
        sim.crash(0, *mode);
        sim.cut_power_after(0, u64::MAX, *mode);
        let env = sim.node_env(0);
        sim.run_until(async {
            let store = LogStore::open(&env, Path::new("/data"), config()).await.unwrap();
            assert_eq!((wrong_rows(&store).await, store.has_gaps()), (0, false));
            sim.sleep(Duration::from_secs(5)).await;
            assert_eq!((wrong_rows(&store).await, store.run_stats().btree_files), (0, 0));
            interrupted += u32::from(store.stats().compactions > 0);
            store.close().await.unwrap();
        });
    }
    assert!(interrupted > 5, "{interrupted}");
}

#[test]
fn a_corrupt_record_costs_one_row_and_a_corrupt_copy_of_a_dictionary_none() {
    for copy_at in [0, 4096] {
        let sim = Sim::new(4);
        let env = sim.node_env(0);
        sim.run_until(async {
            load(&env, EarlierFormat::Blocks).await;
            for path in env.disk().list(Path::new("/data/log")).unwrap() {
                env.disk().open(&path, false).unwrap().write_at(copy_at + 100, b"corrupt").unwrap();
            }
            assert_eq!(sim.disk(0).flip_bits_of(&noise(1_003, 100)[10..90], |_| true), 1);
            assert_eq!(wrong_rows(&open_as(&env, config(), EarlierFormat::Blocks).await).await, 1);
        });
    }
}

#[test]
fn a_corrupt_block_never_makes_a_row_look_absent() {
    let sim = Sim::new(5);
    sim.run_until(load(&sim.node_env(0), EarlierFormat::Blocks));
    let (intact, mut rng, mut replaced) = (sim.disk(0).snapshot(), Rng::from_seed(1), 0);
    for _ in 0..10 {
        sim.kill(0);
        sim.disk(0).restore(&intact);
        // Only the last key of each block is stored verbatim.
        let mut key = || key::encode(&numbered(rng.below(ROWS), None).at);
        while sim.disk(0).flip_bits_of(&key(), |path| path.extension().is_some()) == 0 {}
        sim.run_until(async {
            let store = open_as(&sim.node_env(0), config(), EarlierFormat::Blocks).await;
            for Write { at, value } in (0..ROWS).map(compressible) {
                let read = store.read(vec![at.clone()]).await;
                assert!(read.ok().is_none_or(|rows| rows == [value]) || store.lacks(at.position), "{at:?}");
            }
            sim.sleep(Duration::from_secs(1)).await;
            replaced += store.set_aside().len();
        });
    }
    assert!(replaced > 2, "{replaced}");
}

/// The simulated disk answers half of all non-blocking reads, so the values of a slice arrive out of order.
#[test]
fn a_scan_returns_each_value_with_its_key_and_counts_it_at_full_size() {
    let sim = Sim::new(1);
    let env = sim.node_env(0);
    sim.run_until(async {
        load(&env, EarlierFormat::Blocks).await;
        let store = open_as(&env, config(), EarlierFormat::Blocks).await;
        let rows = (0..ROWS).map(compressible).map(|row| (row.at, row.value.unwrap()));
        let mut expected: Vec<_> = rows.collect();
        expected.sort_by_key(|(at, _)| crate::key::encode(at));
        expected.truncate(100);
        let query = crate::RangeQuery {
            table: TableId(0),
            first: Position(0),
            last: Position(u64::MAX),
            after: None,
            rows_max: usize::MAX,
            bytes_max: expected.iter().map(|(at, value)| crate::key::encode(at).len() + value.len()).sum(),
        };
        assert_eq!(store.range(query).await.unwrap().rows, expected);
    });
}
