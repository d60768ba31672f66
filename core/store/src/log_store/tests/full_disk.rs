//! Tests of deletes, merges and conversions on a disk with little free space.

use super::{
    runs::{config, everything, flush, restart, restart_with},
    *,
};

/// Returns a write of a row with `value_bytes` incompressible bytes.
pub(super) fn sized(number: u64, value_bytes: usize) -> Write {
    let at = numbered(number, None).at;
    let body = Body::Item(noise(number, value_bytes).into());
    let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body };
    Write { value: Some(row.encode_with(&at, row::Notes { digest: Some(number), since_ms: None })), at }
}

/// Writes rows in batches that are smaller than a segment, and flushes them.
pub(super) async fn load(sim: &Sim, store: &LogStore, rows: u64, value_bytes: usize) {
    for first in (0..rows).step_by(10) {
        let batch = (first..first + 10).map(|number| sized(number, value_bytes)).collect();
        settle(store, store.apply(batch).unwrap()).await;
    }
    flush(sim, store, Vec::new()).await;
    sim.sleep(Duration::from_secs(60)).await;
}

fn used_bytes(sim: &Sim) -> u64 {
    sim.disk(0).read_files(|_| true).iter().map(|(_, bytes)| bytes.len() as u64).sum()
}

/// Makes the disk larger by `bytes`.
pub(super) async fn add_free(sim: &Sim, bytes: u64) {
    let free_bytes = sim.node_env(0).disk().free_bytes(Path::new("/data")).unwrap();
    leave_free(sim, free_bytes + bytes).await;
}

pub(super) async fn leave_free(sim: &Sim, bytes: u64) {
    sim.disk(0).set_capacity(used_bytes(sim) + bytes);
    sim.sleep(Duration::from_secs(6)).await;
}

#[test]
fn a_small_share_of_garbage_leaves_the_runs_once_deletes_are_refused() {
    const ROWS: u64 = 10_000;
    let sim = Sim::new(5);
    sim.run_until(async {
        let store = restart(&sim).await;
        load(&sim, &store, ROWS, 400).await;
        let tombstones = (0..ROWS / 100).map(|number| sized(number, 100));
        settle(&store, store.apply(tombstones.collect()).unwrap()).await;
        let merges = store.run_stats().merges;

        leave_free(&sim, config().disk_reserve_bytes / 2 - (8 << 10)).await;
        sim.sleep(Duration::from_secs(15)).await;
        assert_eq!((store.stats().backlog_bytes, store.run_stats().garbage_bytes), (0, 0));
        assert!(store.has_last_room() && store.run_stats().merges > merges);
    });
}

#[test]
fn deletes_free_a_full_disk_that_has_room_for_few_tombstones() {
    const ROWS: u64 = 20_000;
    let sim = Sim::new(1);
    sim.run_until(async {
        let store = restart(&sim).await;
        load(&sim, &store, ROWS, 400).await;
        leave_free(&sim, config().disk_reserve_bytes / 2 + (16 << 10)).await;

        let mut deleted = 0;
        let mut refusals = 0;
        while store.admission() == Admission::DiskFull {
            if store.has_last_room() {
                let tombstones = (deleted..deleted + 20).map(|number| sized(number, 100));
                settle(&store, store.apply(tombstones.collect()).unwrap()).await;
                deleted += 20;
                refusals = 0;
            }
            refusals += 1;
            assert!(refusals < 30, "deletes are refused after {deleted}");
            sim.sleep(Duration::from_secs(1)).await;
        }
        assert!(deleted < ROWS / 5, "{deleted}");
    });
}

#[test]
fn a_small_share_of_dead_values_leaves_the_log_of_a_full_disk_and_collection_then_ends() {
    const ROWS: u64 = 3_000;
    for restarts in [false, true] {
        let sim = Sim::new(2);
        sim.run_until(async {
            let mut store = restart(&sim).await;
            load(&sim, &store, ROWS, 1500).await;
            flush(&sim, &store, (0..ROWS).step_by(25).map(|number| numbered(number, None)).collect()).await;
            if restarts {
                store = restart(&sim).await;
            }

            let before = store.stats().kept_bytes;
            leave_free(&sim, config().disk_reserve_bytes / 2 - (8 << 10)).await;
            sim.sleep(Duration::from_secs(60)).await;
            assert!(store.has_last_room() && store.stats().kept_bytes < before, "{:?}", store.stats());

            leave_free(&sim, config().disk_reserve_bytes / 3).await;
            sim.sleep(Duration::from_secs(60)).await;
            let collected = store.stats().collected_segments;
            sim.sleep(Duration::from_secs(60)).await;
            assert_eq!(store.stats().collected_segments, collected);
            assert_eq!(store.range(everything()).await.unwrap().rows.len() as u64, ROWS - ROWS / 25);
        });
    }
}

fn with_many_files() -> StoreConfig {
    let mut config = config();
    config.log.store_files = 8;
    config.log.garbage_bytes_min = 256 << 10;
    config
}

#[test]
fn a_conversion_refuses_no_write_on_a_disk_without_room_for_a_second_copy_of_the_values() {
    const ROWS: u64 = 12_000;
    let sim = Sim::new(3);
    sim.run_until(async {
        let store = restart_with(&sim, with_many_files(), Some(EarlierFormat::Blocks)).await;
        load(&sim, &store, ROWS, 700).await;
        leave_free(&sim, config().disk_reserve_bytes + ROWS * 700 / 4).await;

        let store = restart_with(&sim, with_many_files(), None).await;
        for _ in 0..12_000 {
            assert_ne!(store.admission(), Admission::DiskFull, "{:?}", store.run_stats());
            sim.sleep(Duration::from_millis(5)).await;
        }

        assert_eq!((store.run_stats().btree_files, store.stats().value_bytes), (0, 0));
        let rows = store.read((0..ROWS).map(|number| sized(number, 0).at).collect()).await.unwrap();
        assert!(rows.into_iter().eq((0..ROWS).map(|number| sized(number, 700).value)));
    });
}

#[test]
fn a_blocked_conversion_and_refused_writes_name_the_space_that_they_need() {
    let sim = Sim::new(6);
    sim.run_until(async {
        let store = restart_with(&sim, config(), Some(EarlierFormat::Blocks)).await;
        load(&sim, &store, 8_000, 40).await;
        let reserving = StoreConfig { disk_reserve_bytes: 16 << 20, ..config() };
        leave_free(&sim, 2 << 20).await;

        let store = restart_with(&sim, reserving, None).await;
        sim.sleep(Duration::from_secs(60)).await;
        let stats = store.run_stats();
        assert!(stats.is_blocked && stats.btree_files == 1, "{stats:?}");

        add_free(&sim, stats.merge_lacking_bytes - 1).await;
        assert_eq!(store.run_stats().merge_lacking_bytes, 1);
        add_free(&sim, 1).await;
        sim.sleep(Duration::from_secs(60)).await;
        let stats = store.run_stats();
        assert!(!stats.is_blocked && stats.btree_files == 0, "{stats:?}");

        add_free(&sim, stats.write_lacking_bytes - 1).await;
        assert_eq!(store.admission(), Admission::DiskFull);
        add_free(&sim, 2).await;
        assert_eq!((store.admission(), store.run_stats().write_lacking_bytes), (Admission::Open, 0));
    });
}

#[test]
fn small_values_stay_out_of_the_btrees_that_wait_for_their_conversion() {
    let sim = Sim::new(4);
    sim.run_until(async {
        restart_with(&sim, config(), Some(EarlierFormat::Blocks)).await;
        let without_room = StoreConfig { disk_reserve_bytes: u64::MAX, ..config() };
        let store = restart_with(&sim, without_room.clone(), None).await;
        load(&sim, &store, 100, 700).await;
        settle(&store, store.apply((100..200).map(|number| sized(number, 700)).collect()).unwrap()).await;

        let store = restart_with(&sim, without_room, None).await;
        sim.sleep(Duration::from_secs(6)).await;
        assert_eq!(store.run_stats().btree_files, 1);
        assert!(store.stats().value_bytes > 200 * 700, "{:?}", store.stats());
    });
}
