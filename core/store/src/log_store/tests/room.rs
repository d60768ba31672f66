//! Tests for reclaiming memory and disk space.

use super::*;

#[test]
fn a_store_at_rest_gives_back_what_it_has_in_memory_and_in_the_log() {
    let sim = Sim::new(12);
    let env = sim.node_env(0);
    sim.run_until(async {
        let mut config = with_values_in_files(1);
        // Raise the limits, so that no flush is due.
        (config.backlog_bytes_max, config.log.log_bytes_max) = (8 << 20, 64 << 20);
        let store = LogStore::open(&env, Path::new("/data"), config).await.unwrap();
        let value = |number| Bytes::from(noise(number, 1000));
        for number in 0..2000 {
            let put = Write { value: Some(value(number)), ..numbered(number, None) };
            settle(&store, store.apply(vec![put]).unwrap()).await;
        }
        let held = store.stats();
        assert!(held.backlog_bytes > 2_000_000 && held.log_bytes > 2_000_000, "{held:?}");
        sim.sleep(Duration::from_secs(60)).await;
        let left = store.stats();
        assert_eq!(left.backlog_bytes, 0);
        assert!(left.log_bytes < 100_000, "{left:?}");
        let files = env.disk().list(Path::new("/data/log")).unwrap();
        assert_eq!(files.len(), 2, "the one in use, and the next: {files:?}");
        store.close().await.unwrap();
    });
}

#[test]
fn a_store_at_rest_forgets_which_rows_are_absent() {
    let sim = Sim::new(13);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = open_btrees(&env, with_values_in_files(1)).await.unwrap();
        let value = Bytes::from(vec![7; 1000]);
        let come_and_go = async |numbers: std::ops::Range<u64>| {
            for value in [Some(value.clone()), None] {
                let write = |number| Write { value: value.clone(), ..numbered(number, None) };
                settle(&store, store.apply(numbers.clone().map(write).collect()).unwrap()).await;
                sim.sleep(Duration::from_secs(60)).await;
            }
        };
        come_and_go(0..2000).await;
        assert_eq!(store.stats().cache_bytes, 0, "what was removed takes no room");
        let rows = store.read((0..2000).map(|number| numbered(number, None).at).collect()).await.unwrap();
        assert!(rows.iter().all(Option::is_none));
        assert!(store.stats().cache_bytes > 0, "the filter can't deny them");
        come_and_go(2000..4000).await;
        assert_eq!(store.stats().cache_bytes, 0);
        store.close().await.unwrap();
    });
}

#[test]
fn the_room_of_removed_rows_is_given_back_while_writes_go_on() {
    for files in [1, 2] {
        let sim = Sim::new(11);
        let env = sim.node_env(0);
        sim.run_until(async {
            let mut config =
                StoreConfig { cache_bytes: 0, page_cache_bytes: 4 << 20, ..with_values_in_files(files) };
            config.log.compact_file_bytes_min = 256 << 10;
            let open = |config: &StoreConfig| open_btrees(&env, config.clone());
            let mut store = open(&config).await.unwrap();
            let value = Bytes::from(vec![7; 1000]);
            let put = |number| Write { value: Some(value.clone()), ..numbered(number, None) };
            for first in (0..4000).step_by(20) {
                settle(&store, store.apply((first..first + 20).map(put).collect()).unwrap()).await;
            }
            store.close().await.unwrap();
            store = open(&config).await.unwrap();
            let full = store.stats().file_bytes;
            let mut round = 0;
            while store.stats().compactions < u64::from(files) || round < 200 {
                // One row in twenty survives, and is overwritten repeatedly meanwhile.
                let at = round * 20 % 4000;
                let gone = (at + 1..at + 20).map(|number| numbered(number, None));
                settle(&store, store.apply(gone.chain([put(at)]).collect()).unwrap()).await;
                round += 1;
                assert!(round < 20_000, "the files are never compacted: {:?}", store.stats());
            }
            let stats = store.stats();
            // One of the two files may have been compacted twice.
            assert!(stats.file_bytes * 4 < full * 3 && stats.compacted_bytes > 0, "{full}, {stats:?}");
            let check = async |store: &LogStore| {
                let rows =
                    store.read((0..4000).map(|number| numbered(number, None).at).collect()).await.unwrap();
                for (number, row) in rows.iter().enumerate() {
                    assert_eq!(row.is_some(), number % 20 == 0, "row {number}");
                }
            };
            check(&store).await;
            store.close().await.unwrap();
            drop(store);
            // The output of an interrupted compaction has been deleted.
            config.log.compact_file_bytes_min = u64::MAX;
            let store = open(&config).await.unwrap();
            check(&store).await;
            let files = env.disk().list(Path::new("/data")).unwrap();
            assert!(files.iter().all(|path| path.extension().unwrap() == "redb"), "{files:?}");
            store.close().await.unwrap();
        });
    }
}

#[test]
fn a_file_that_was_compacted_is_compacted_again_once_fewer_rows_are_left() {
    let sim = Sim::new(17);
    let env = sim.node_env(0);
    sim.run_until(async {
        let mut config = StoreConfig { cache_bytes: 0, page_cache_bytes: 4 << 20, ..with_values_in_files(1) };
        // The first compaction must leave the file above this size.
        config.log.compact_file_bytes_min = 64 << 10;
        let store = open_btrees(&env, config).await.unwrap();
        let value = Bytes::from(vec![7; 1000]);
        let put = |number| Write { value: Some(value.clone()), ..numbered(number, None) };
        for first in (0..4000).step_by(20) {
            settle(&store, store.apply((first..first + 20).map(put).collect()).unwrap()).await;
        }
        for left in [400, 10] {
            let before = store.stats().compactions;
            for first in (left..4000).step_by(20) {
                let gone = (first..first + 20).map(|number| numbered(number, None));
                settle(&store, store.apply(gone.collect()).unwrap()).await;
            }
            let mut round = 0;
            while store.stats().compactions == before {
                settle(&store, store.apply(vec![put(0)]).unwrap()).await;
                round += 1;
                assert!(round < 20_000, "{left} rows take {} bytes", store.stats().file_bytes);
            }
        }
        store.close().await.unwrap();
    });
}

#[test]
fn a_bulk_load_is_compacted_once_and_only_after_the_store_has_become_idle() {
    const ROWS: u64 = 12_000;
    let sim = Sim::new(19);
    let env = sim.node_env(0);
    sim.run_until(async {
        // Values stay in the log, and each flush changes nearly every page of the data file.
        let mut config =
            StoreConfig { cache_bytes: 0, backlog_bytes_max: 512 << 10, ..StoreConfig::default() };
        config.filter_bytes = 16 << 10;
        config.log.store_files = 1;
        // The load fills four segments. A nearly empty fifth would be collected after the restart, and grow the file.
        config.log.segment_bytes = 1070 << 10;
        config.log.compact_file_bytes_min = 1100 << 10;
        let open = || open_btrees(&env, config.clone());
        let store = open().await.unwrap();
        for first in (0..ROWS).step_by(100) {
            settle(&store, store.apply((first..first + 100).map(sound).collect()).unwrap()).await;
            sim.sleep(Duration::from_millis(100)).await;
        }
        sim.sleep(Duration::from_secs(90)).await;
        let loaded = store.stats();
        assert_eq!(loaded.compactions, 0, "the next flush would have undone it");
        sim.sleep(Duration::from_secs(600)).await;
        let idle = store.stats();
        assert_eq!(idle.compactions, 1);
        assert!(idle.file_bytes * 2 <= loaded.file_bytes, "{loaded:?}, {idle:?}");

        // The log no longer replays these rows, so after a restart they can only come from the new file.
        store.close().await.unwrap();
        drop(store);
        let store = open().await.unwrap();
        let rows = store.read((0..ROWS).map(|number| sound(number).at).collect()).await.unwrap();
        assert!(rows.into_iter().eq((0..ROWS).map(|number| sound(number).value)));
        sim.sleep(Duration::from_secs(600)).await;
        assert_eq!(store.stats().compactions, 0, "a restart causes no compaction");
        store.close().await.unwrap();
    });
}

#[test]
fn a_compaction_that_closing_cuts_off_leaves_nothing_behind() {
    let sim = Sim::new(16);
    let env = sim.node_env(0);
    sim.run_until(async {
        let mut config = StoreConfig { cache_bytes: 0, page_cache_bytes: 4 << 20, ..with_values_in_files(1) };
        config.log.compact_file_bytes_min = 256 << 10;
        let store = open_btrees(&env, config).await.unwrap();
        let value = Bytes::from(vec![7; 1000]);
        let put = |number| Write { value: Some(value.clone()), ..numbered(number, None) };
        let mut batches = (0..4000).step_by(20).map(|first| (first..first + 20).map(put).collect::<Vec<_>>());
        let removed = |first: u64| (first..first + 20).map(|number| numbered(number % 4000, None)).collect();
        let mut removals = (0..).step_by(20).map(removed);
        let files = || env.disk().list(Path::new("/data")).unwrap();
        let is_under_way = || files().iter().any(|path| path.extension().unwrap() == "compact");
        while !is_under_way() {
            let batch = batches.next().or_else(|| removals.next()).unwrap();
            settle(&store, store.apply(batch).unwrap()).await;
            assert_eq!(store.stats().compactions, 0, "none has come to its end");
        }
        store.close().await.unwrap();
        assert!(!is_under_way(), "{:?}", files());
    });
}

#[test]
fn without_room_on_the_disk_a_compaction_is_put_off() {
    let sim = Sim::new(12);
    let env = sim.node_env(0);
    sim.run_until(async {
        let mut config = StoreConfig { cache_bytes: 0, ..tight(1) };
        config.disk_reserve_bytes = u64::MAX;
        let store = open_btrees(&env, config).await.unwrap();
        for number in 0..200 {
            settle(&store, store.apply(vec![numbered(number, Some("a value"))]).unwrap()).await;
        }
        assert_eq!(store.stats().compactions, 0);
        store.close().await.unwrap();
    });
}

#[test]
fn a_few_deletes_of_large_values_free_a_full_disk() {
    let sim = Sim::new(18);
    let env = sim.node_env(0);
    sim.control().disk(0).set_capacity(64 << 20);
    sim.run_until(async {
        let mut config = StoreConfig { disk_reserve_bytes: 48 << 20, ..with_values_in_files(1) };
        // No flush is due, and the tombstones are too few for the flush of an idle store.
        (config.backlog_bytes_max, config.log.log_bytes_max) = (8 << 20, 256 << 20);
        config.log.segment_bytes = 1 << 20;
        let store = LogStore::open(&env, Path::new("/data"), config).await.unwrap();
        let (value, mut rows) = (Bytes::from(noise(1, 200_000)), 0);
        while store.admission() != crate::Admission::DiskFull {
            let put = Write { value: Some(value.clone()), ..numbered(rows, None) };
            settle(&store, store.apply(vec![put]).unwrap()).await;
            sim.sleep(Duration::from_millis(100)).await;
            rows += 1;
        }
        // Giving up its spare log files must not be enough.
        sim.control().disk(0).set_capacity(56 << 20);
        settle(&store, store.apply((0..rows).map(|number| numbered(number, None)).collect()).unwrap()).await;
        sim.sleep(Duration::from_secs(20)).await;
        assert!(env.disk().free_bytes(Path::new("/data")).unwrap() > 50 << 20, "{:?}", store.stats());
        assert_eq!(store.admission(), crate::Admission::Open);
        store.close().await.unwrap();
    });
}
