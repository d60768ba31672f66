//! Tests for the value log and its garbage collection.

use super::*;
use std::collections::BTreeMap;

/// Repeatedly overwrites and sometimes removes a few hundred rows during log garbage collection. Returns the store's
/// statistics. Every read must return the row's last write.
fn churn(seed: u64) -> StoreStats {
    let sim = Sim::new(seed);
    let mut env = sim.node_env(0);
    sim.run_until(async {
        // Disable the caches, so that lookups take time.
        let config = StoreConfig { cache_bytes: 0, page_cache_bytes: 0, ..tight(2) };
        let open = async |env: &Env| LogStore::open(env, Path::new("/data"), config.clone()).await.unwrap();
        let store = open(&env).await;
        let (mut rng, mut model, mut at_once) = (sim.rng("churn"), BTreeMap::new(), 0);
        for round in 0..4000_u64 {
            // Mix hot and cold rows. The cold ones are still live when their segment is collected.
            let number = if rng.chance(0.5) { rng.below(20) } else { rng.below(300) };
            let value = sound_with(number, round).value.filter(|_| !rng.chance(0.1));
            model.insert(number, value.clone());
            store.apply(vec![Write { value, ..numbered(number, None) }]).unwrap();
            if rng.chance(0.3) {
                sim.sleep(Duration::from_micros(rng.below(400))).await;
            }
            while store.admission() == Admission::Full {
                sim.sleep(Duration::from_millis(1)).await;
            }
            if rng.chance(0.8) {
                continue;
            }
            let looked_at = rng.below(300);
            let (at, expected) = (numbered(looked_at, None).at, model.get(&looked_at).cloned().flatten());
            let now = store.look(&at);
            at_once += usize::from(now.as_ref().is_some_and(Option::is_some));
            let row = store.read(vec![at]).await.unwrap().pop().flatten();
            assert_eq!(row, expected, "row {looked_at} in round {round} of seed {seed}");
            assert!(now.is_none_or(|now| now == expected), "row {looked_at} in round {round} of seed {seed}");
        }
        assert!(at_once > 0, "nothing was found where it was asked for");
        let stats = store.stats();
        let differ = async |store: &LogStore| {
            let rows = model.keys().map(|number| numbered(*number, None).at).collect();
            let read = store.read(rows).await.unwrap();
            model.iter().zip(read).filter(|((_, value), read)| **value != *read).count()
        };
        let before = differ(&store).await;
        store.close().await.unwrap();
        sim.kill(0);
        env = sim.node_env(0);
        let store = open(&env).await;
        let after = differ(&store).await;
        assert_eq!(store.recovery().lost_values, 0);
        assert_eq!((before, after), (0, 0), "rows differ with seed {seed}");
        stats
    })
}

#[test]
fn garbage_is_cleared_away_while_the_same_rows_are_written() {
    for seed in 0..20 {
        let stats = churn(seed);
        // A megabyte of writes, for about 100 KiB of live rows.
        assert!(stats.applied_bytes > 1 << 20 && stats.collected_segments > 10, "{stats:?}");
        assert!(stats.kept_bytes < 400 << 10, "{stats:?}");
    }
}

#[test]
fn reads_through_cached_pointers_return_the_last_write_across_flushes_and_collection() {
    let sim = Sim::new(26);
    let env = sim.node_env(0);
    sim.run_until(async {
        let config = StoreConfig { cache_bytes: 32 << 10, ..tight(2) };
        let store = LogStore::open(&env, Path::new("/data"), config).await.unwrap();
        let (mut rng, mut model, mut hits) = (sim.rng("rows"), BTreeMap::new(), 0);
        for round in 0..5_000 {
            let number = rng.below(1_000);
            let value = sound_with(number, round).value.filter(|_| !rng.chance(0.1));
            model.insert(number, value.clone());
            settle(&store, store.apply(vec![Write { value, ..numbered(number, None) }]).unwrap()).await;
            let wanted = rng.below(1_000);
            let (at, expected) = (numbered(wanted, None).at, model.get(&wanted).cloned().flatten());
            if let Some(row) = store.read_now(&at) {
                assert_eq!(Some(row), expected, "row {wanted} in round {round}");
                hits += 1;
            }
            assert_eq!(store.read(vec![at]).await.unwrap(), [expected]);
        }
        // The simulated page cache misses half of the reads, and the memtables hold under a third of the rows.
        assert!(hits > 1_200, "{hits}");
        assert!(store.stats().collected_segments > 0);
    });
}

#[test]
fn a_pointer_counts_as_a_miss_until_it_is_cached_and_then_as_a_hit() {
    const ROWS: u64 = 1_000;
    let sim = Sim::new(27);
    let env = sim.node_env(0);
    sim.run_until(async {
        let open = async || {
            let config = StoreConfig { cache_bytes: 0, ..tight(2) };
            let options = StoreOptions { pointer_cache_bytes: Some(3 << 20), ..StoreOptions::default() };
            LogStore::open_with(&env, Path::new("/data"), config, options).await.unwrap()
        };
        let store = open().await;
        for number in 0..ROWS {
            settle(&store, store.apply(vec![sound(number)]).unwrap()).await;
        }
        store.close().await.unwrap();
        let store = open().await;
        assert_eq!(store.value_log_stats(), ValueLogStats::default());
        for hits in [0, ROWS] {
            store.read((0..ROWS).map(|number| sound(number).at).collect()).await.unwrap();
            let stats = store.value_log_stats();
            assert_eq!((stats.pointer_cache_hits, stats.pointer_cache_misses), (hits, ROWS));
            assert_eq!(stats.pointer_cache_bytes, 3 << 20);
        }
    });
}

#[test]
fn a_kept_segment_that_is_gone_takes_its_rows_and_no_others_and_they_are_found_at_once() {
    let sim = Sim::new(25);
    let mut env = sim.node_env(0);
    sim.run_until(async {
        let open = async |env: &Env| LogStore::open(env, Path::new("/data"), tight(2)).await.unwrap();
        let store = open(&env).await;
        for number in 0..200 {
            settle(&store, store.apply(vec![sound(number)]).unwrap()).await;
        }
        store.close().await.unwrap();
        sim.kill(0);
        env = sim.node_env(0);
        // Remove the second of many segments, which recovery does not read.
        env.disk().remove(Path::new("/data/log/log-000001")).unwrap();
        let store = open(&env).await;
        assert_eq!((store.recovery().loss, store.recovery().lost_values), (None, 1));
        let mut damaged = Vec::new();
        for number in 0..200 {
            let Write { at, value } = sound(number);
            let read = store.read(vec![at.clone()]).await.unwrap().pop().flatten();
            if read != value {
                assert!(Row::decode(&at, &read.unwrap()).is_err(), "it is there, and damaged");
                damaged.push(number);
            }
        }
        assert!((10..150).contains(&damaged.len()), "{damaged:?}");
        while store.stats().scrub_rounds == 0 {
            sim.sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(store.stats().damaged_rows, damaged.len() as u64);
        assert_eq!(store.found_damaged().len(), damaged.len());
        // Rewrite the rows, as a repair does.
        settle(&store, store.apply(damaged.into_iter().map(sound).collect()).unwrap()).await;
        store.close().await.unwrap();
        sim.kill(0);
        env = sim.node_env(0);
        let store = open(&env).await;
        assert_eq!(store.recovery().lost_values, 0);
        let read = store.read((0..200).map(|number| sound(number).at).collect()).await.unwrap();
        assert!(read.into_iter().zip(0..).all(|(read, number)| read == sound(number).value));
    });
}

/// Returns a restarted store whose values are in segments that recovery no longer needs.
async fn with_kept_segments(sim: &Sim) -> LogStore {
    let config = StoreConfig { cache_bytes: 0, ..tight(2) };
    for _ in 0..2 {
        sim.kill(0);
        let env = sim.node_env(0);
        let store = LogStore::open(&env, Path::new("/data"), config.clone()).await.unwrap();
        for number in 0..200 {
            settle(&store, store.apply(vec![sound(number)]).unwrap()).await;
        }
        store.close().await.unwrap();
    }
    sim.kill(0);
    LogStore::open(&sim.node_env(0), Path::new("/data"), config).await.unwrap()
}

#[test]
fn a_value_that_the_disk_can_not_read_is_damaged_and_no_other_is() {
    let sim = Sim::new(30);
    sim.run_until(async {
        let store = with_kept_segments(&sim).await;
        let damaged = async || {
            let mut damaged = 0;
            for number in 0..200 {
                let Write { at, value } = sound(number);
                let read = store.read(vec![at.clone()]).await.unwrap().pop().flatten();
                damaged += usize::from(read != value);
                assert!(
                    read == value || Row::decode(&at, &read.unwrap()).is_err(),
                    "it is there, and damaged"
                );
            }
            damaged
        };
        sim.disk(0).set_read_error_chance(0.05);
        assert_eq!(damaged().await, 0, "what fails now and then is tried again");
        sim.disk(0).set_read_error_chance(0.0);
        let is_odd = |path: &Path| path.to_string_lossy().ends_with(['1', '3', '5', '7', '9']);
        sim.disk(0).wear_out(|path| path.starts_with("/data/log") && is_odd(path));
        assert!((10..150).contains(&damaged().await));
        assert!(store.progress().borrow().failed.is_none());
        assert_eq!(store.set_aside(), [] as [PathBuf; 0]);
    });
}

#[test]
fn too_many_open_files_fail_a_read_and_not_the_store() {
    let sim = Sim::new(31);
    sim.run_until(async {
        let store = with_kept_segments(&sim).await;
        let read = async || store.read((0..200).map(|number| sound(number).at).collect()).await;
        sim.disk(0).set_refuse_open(true);
        assert!(matches!(read().await, Err(StoreError::TooManyFiles(_))));
        sim.disk(0).set_refuse_open(false);
        assert_eq!(read().await.unwrap()[7], sound(7).value);
        assert!(store.progress().borrow().failed.is_none());
    });
}

/// Waits until the store reaches this admission state.
async fn until_admission(sim: &Sim, store: &LogStore, admission: Admission) {
    for _ in 0..1000 {
        if store.admission() == admission {
            return;
        }
        sim.sleep(Duration::from_millis(100)).await;
    }
    panic!("it is never {admission:?}: {:?}", store.stats());
}

/// Sets the free disk space to `lacking_bytes` below the reserve.
fn fill_disk(sim: &Sim, env: &Env, config: &StoreConfig, lacking_bytes: u64) {
    sim.disk(0).set_capacity(1 << 40);
    let used = (1 << 40) - env.disk().free_bytes(Path::new("/data")).unwrap();
    sim.disk(0).set_capacity(used + config.disk_reserve_bytes - lacking_bytes);
}

/// Writes are refused, so nothing triggers a flush.
#[test]
fn on_a_full_disk_files_of_the_log_that_nothing_needs_are_removed() {
    let sim = Sim::new(28);
    let env = sim.node_env(0);
    sim.run_until(async {
        let config = StoreConfig { disk_reserve_bytes: 256 << 10, ..tight(2) };
        let store = LogStore::open(&env, Path::new("/data"), config.clone()).await.unwrap();
        for number in 0..1500 {
            settle(&store, store.apply(vec![sound(number)]).unwrap()).await;
        }
        let removed = (0..1500).map(|number| numbered(number, None)).collect();
        settle(&store, store.apply(removed).unwrap()).await;
        sim.sleep(config.disk_check_every * 4).await;
        assert_eq!(store.stats().kept_bytes, 0, "{:?}", store.stats());
        assert!(env.disk().list(Path::new("/data/log")).unwrap().len() > 20);
        fill_disk(&sim, &env, &config, 200 << 10);
        until_admission(&sim, &store, Admission::DiskFull).await;
        until_admission(&sim, &store, Admission::Open).await;
        store.close().await.unwrap();
    });
}

/// Writes are refused, so only garbage collection can free space.
#[test]
fn on_a_full_disk_garbage_is_cleared_away_however_little_it_is() {
    clear_full_disk(false);
}

#[test]
fn on_a_full_disk_segments_that_cannot_be_read_keep_no_others_from_being_cleared_away() {
    clear_full_disk(true);
}

fn clear_full_disk(some_are_unreadable: bool) {
    let sim = Sim::new(26);
    let env = sim.node_env(0);
    sim.run_until(async {
        let mut config = StoreConfig { cache_bytes: 0, disk_reserve_bytes: 256 << 10, ..tight(2) };
        config.log.garbage_bytes_min = u64::MAX;
        let store = LogStore::open(&env, Path::new("/data"), config.clone()).await.unwrap();
        let row = |number: u64, round: u64| Write {
            value: Some(Bytes::from(noise(number << 32 | round, 300))),
            ..numbered(number, None)
        };
        // Nine of ten rows are overwritten, which leaves a few live values in each segment.
        let number_in = |round: u64, nth: u64| if nth == 0 { 10 + round } else { nth };
        for round in 0..200 {
            for nth in 0..10 {
                settle(&store, store.apply(vec![row(number_in(round, nth), round)]).unwrap()).await;
            }
        }
        // A running flush still adds segments.
        sim.sleep(config.disk_check_every).await;
        let kept = store.stats().kept_bytes;
        sim.sleep(config.disk_check_every * 4).await;
        assert_eq!((store.stats().collected_segments, store.stats().kept_bytes), (0, kept), "it is not much");

        if some_are_unreadable {
            let is_even = |path: &Path| path.to_string_lossy().ends_with(['0', '2', '4', '6', '8']);
            let spoilt =
                sim.disk(0).spoil(Spoil::Garble, |path| path.starts_with("/data/log") && is_even(path));
            assert!(spoilt.len() > 5);
        }
        // The shortfall exceeds what a few segments free. The scrubber has read the segments, so their files are open.
        fill_disk(&sim, &env, &config, 200 << 10);
        for _ in 0..1000 {
            if store.stats().kept_bytes + (100 << 10) < kept {
                break;
            }
            sim.sleep(Duration::from_millis(100)).await;
        }
        assert!(store.stats().kept_bytes + (100 << 10) < kept, "{kept}: {:?}", store.stats());
        until_admission(&sim, &store, Admission::Open).await;
        for number in (1..210).filter(|_| !some_are_unreadable) {
            let round = if number < 10 { 199 } else { number - 10 };
            let read = store.read(vec![numbered(number, None).at]).await.unwrap().pop().flatten();
            assert_eq!(read, row(number, round).value, "row {number}");
        }
        store.close().await.unwrap();
    });
}

#[test]
fn a_store_at_rest_keeps_no_segment_for_a_few_rows() {
    let sim = Sim::new(27);
    let env = sim.node_env(0);
    sim.run_until(async {
        let mut config = tight(2);
        config.log.garbage_bytes_min = u64::MAX;
        let store = LogStore::open(&env, Path::new("/data"), config.clone()).await.unwrap();
        let stays = |number: &u64| number.is_multiple_of(200);
        for number in 0..2000 {
            settle(&store, store.apply(vec![sound(number)]).unwrap()).await;
        }
        for number in (0..2000).filter(|number| !stays(number)) {
            settle(&store, store.apply(vec![numbered(number, None)]).unwrap()).await;
        }
        let kept = store.stats().kept_bytes;
        assert!(kept > 5 * config.log.segment_bytes, "{kept}");
        sim.sleep(Duration::from_secs(120)).await;
        // Only the rewritten values remain, and perhaps those written just before them.
        let stats = store.stats();
        assert!(stats.kept_bytes < 16 * stats.value_bytes && stats.damaged_rows == 0, "{stats:?}");
        assert!(kept > 20 * stats.value_bytes, "{kept}");
        let (rows, values): (Vec<_>, Vec<_>) =
            (0..2000).filter(stays).map(sound).map(|row| (row.at, row.value)).unzip();
        assert_eq!(store.read(rows).await.unwrap(), values);
        store.close().await.unwrap();
    });
}
