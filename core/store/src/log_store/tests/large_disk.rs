//! Tests of the maintenance of stores with large values: bounded reads, freed space, sizes and long scrubber passes.

use super::*;
use crate::RowReader;

const MIB: u64 = 1 << 20;

/// The default configuration with small segments. No flush or collection becomes due by volume.
fn config() -> StoreConfig {
    let log = LogConfig { segment_bytes: MIB, store_files: 2, ..LogConfig::default() };
    StoreConfig {
        cache_bytes: 0,
        filter_bytes: 4 << 10,
        disk_reserve_bytes: 0,
        log,
        ..StoreConfig::default()
    }
}

/// Kills the process, and opens its store again.
async fn restart(sim: &Sim, config: StoreConfig) -> LogStore {
    sim.kill(0);
    LogStore::open(&sim.node_env(0), Path::new("/data"), config).await.unwrap()
}

fn large(number: u64, bytes: usize) -> Write {
    let at = numbered(number, None).at;
    let item = Bytes::from(noise(number, 1000).repeat(bytes / 1000));
    let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body: Body::Item(item) };
    Write { value: Some(row.encode(&at)), at }
}

/// Writes `rows` values, and closes the store.
async fn load(sim: &Sim, rows: u64, bytes: usize) {
    let store = restart(sim, config()).await;
    for number in 0..rows {
        settle(&store, store.apply(vec![large(number, bytes)]).unwrap()).await;
    }
    store.close().await.unwrap();
}

#[test]
fn a_row_reader_returns_all_rows_in_slices_of_a_megabyte() {
    let sim = Sim::new(1);
    sim.run_until(async {
        load(&sim, 10, 300_000).await;
        let store = restart(&sim, config()).await;
        let keys: Vec<RowKey> = (0..11).map(|number| numbered(number, None).at).collect();

        let mut reader = RowReader::new(&store, &keys);
        let mut rows = vec![reader.next_row().await.unwrap()];
        assert_eq!(store.value_log_stats().pointer_cache_misses, 4, "rows read from disk");
        while let Some(slice) = reader.next_slice().await.unwrap() {
            assert!(slice.len() <= 4);
            rows.extend(slice);
        }

        assert!(rows.into_iter().eq((0..10).map(|number| large(number, 300_000).value).chain([None])));
    });
}

/// Removes every `step`th of 240 values of 50 kB, and returns the bytes of log after `wait`.
async fn log_bytes_after_removals(sim: &Sim, store: &LogStore, step: u64, wait: Duration) -> u64 {
    let removals = (0..240).filter(|number| number % step == 0).map(|number| numbered(number, None));
    settle(store, store.apply(removals.collect()).unwrap()).await;
    sim.sleep(wait).await;

    let rows = store.read((0..240).map(|number| numbered(number, None).at).collect()).await.unwrap();
    let expected = (0..240).map(|number| large(number, 50_000).value.filter(|_| number % step != 0));
    assert!(rows.into_iter().eq(expected));

    let stats = store.stats();
    sim.sleep(Duration::from_secs(600)).await;
    assert_eq!(store.stats().collected_segments, stats.collected_segments, "the collection has not ended");
    stats.kept_bytes + stats.log_bytes
}

#[test]
fn an_idle_store_frees_the_space_of_removed_values() {
    for (step, bytes_max) in [(1, 100_000), (3, 8_100_000 + MIB)] {
        let sim = Sim::new(2);
        sim.run_until(async {
            load(&sim, 240, 50_000).await;
            let store = restart(&sim, config()).await;

            let bytes = log_bytes_after_removals(&sim, &store, step, Duration::from_secs(60)).await;
            assert!(bytes < bytes_max, "{bytes} bytes after removing one value in {step}");
        });
    }
}

#[test]
fn a_full_disk_frees_garbage_that_is_spread_over_all_segments() {
    let sim = Sim::new(3);
    sim.control().disk(0).set_capacity(100 * MIB);
    sim.run_until(async {
        load(&sim, 240, 50_000).await;
        let store = restart(&sim, StoreConfig { disk_reserve_bytes: 100 * MIB, ..config() }).await;
        assert_eq!(store.admission(), Admission::DiskFull);

        let bytes = log_bytes_after_removals(&sim, &store, 6, Duration::from_secs(25)).await;
        assert!(bytes < 10_500_000, "{bytes}");
    });
}

#[test]
fn the_unused_end_of_a_segment_is_not_collected_after_a_restart() {
    let sim = Sim::new(4);
    sim.run_until(async {
        load(&sim, 12, 600_000).await;
        let store = restart(&sim, config()).await;
        sim.sleep(Duration::from_secs(120)).await;

        // Only the segment that was being written has kept its full length.
        assert!(store.stats().collected_segments <= 1, "{:?}", store.stats());
    });
}

#[test]
fn the_scrubber_completes_a_pass_that_is_longer_than_any_uptime() {
    let sim = Sim::new(5);
    sim.run_until(async {
        load(&sim, 100, 50_000).await;

        let mut rows = 0;
        let mut passes = Vec::new();
        for _ in 0..3 {
            // A pass takes 50 s, resumes with a whole segment of 10 s, and starts 10 s after the store has opened.
            let store = restart(&sim, StoreConfig { scrub_bytes_per_s: 100_000, ..config() }).await;
            sim.sleep(Duration::from_secs(33)).await;
            rows += store.stats().scrubbed_rows;
            passes.push(store.stats().scrub_rounds);
        }

        assert_eq!(passes, [0, 0, 1]);
        assert!(rows >= 100, "{rows}");
    });
}

#[test]
fn the_data_size_counts_flushed_and_unflushed_values() {
    let sim = Sim::new(6);
    sim.run_until(async {
        load(&sim, 20, 50_000).await;
        let store = restart(&sim, config()).await;
        assert_eq!(store.data_bytes() / 100_000, 10);

        // These values are enough for a fold, but not for a flush.
        for number in 20..260 {
            settle(&store, store.apply(vec![large(number, 50_000)]).unwrap()).await;
        }
        sim.sleep(Duration::from_secs(1)).await;
        assert_eq!(store.data_bytes() / 100_000, 130);
    });
}

#[test]
fn background_rates_grow_only_beyond_two_tebibytes() {
    assert_eq!([0, 2 << 40, 10 << 40].map(|bytes| crate::scaled_rate(4, bytes)), [4, 4, 20]);
}
