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
fn a_conversion_that_closing_cuts_off_leaves_nothing_behind() {
    let sim = Sim::new(16);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = open_btrees(&env, with_values_in_files(1)).await.unwrap();
        settle(&store, store.apply((0..4000).map(sound).collect()).unwrap()).await;
        store.close().await.unwrap();

        let store = LogStore::open(&env, Path::new("/data"), with_values_in_files(1)).await.unwrap();
        let files = || env.disk().list(Path::new("/data")).unwrap();
        let is_under_way = || files().iter().any(|path| path.extension().unwrap() == "compact");
        while !is_under_way() {
            sim.sleep(Duration::from_micros(100)).await;
            assert_eq!(store.stats().compactions, 0, "none has come to its end");
        }
        store.close().await.unwrap();
        assert!(!is_under_way(), "{:?}", files());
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
