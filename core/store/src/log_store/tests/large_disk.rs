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
