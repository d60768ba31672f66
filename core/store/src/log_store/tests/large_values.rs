//! Tests for the bytes that large values cost.

use super::*;

const SEGMENT_BYTES: u64 = 2 << 20;
const VALUE_BYTES: usize = 300_000;

fn config() -> StoreConfig {
    let log = LogConfig { segment_bytes: SEGMENT_BYTES, store_files: 1, ..LogConfig::default() };
    StoreConfig { filter_bytes: 1 << 10, log, ..StoreConfig::default() }
}

#[test]
fn segments_are_zero_filled_only_while_groups_are_small() {
    let sim = Sim::new(1);
    sim.run_until(async {
        let store = open_as(&sim.node_env(0), config(), EarlierFormat::Blocks).await;
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        for number in 0..20 {
            let large = Write { value: Some(value.clone()), ..numbered(number, None) };
            settle(&store, store.apply(vec![large]).unwrap()).await;
            settle(&store, store.apply(vec![sound(100)]).unwrap()).await;
        }
        let after_large = store.stats().written_bytes;
        assert!(after_large < 21 * VALUE_BYTES as u64, "{after_large}");
        assert_eq!(store.log.segments.lock().first_needed(40) & 0xFF, 3, "each segment takes six values");

        for _ in 0..300 {
            settle(&store, store.apply(vec![sound(100)]).unwrap()).await;
        }
        assert_eq!((store.stats().written_bytes - after_large) / SEGMENT_BYTES, 1);
        assert_eq!(store.log.segments.lock().first_needed(340) & 0xFF, 4, "the log moves to the filled file");
    });
}

#[test]
fn a_group_of_more_values_than_one_system_call_takes_is_written_whole() {
    block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let env = Env::production();
        let bytes = Bytes::from(noise(1, 20_000));
        let write =
            |start: usize| Write { value: Some(bytes.slice(start..)), ..numbered(start as u64, None) };

        let store = LogStore::open(&env, directory.path(), config()).await.unwrap();
        store.apply((0..600).map(write).collect()).unwrap();
        store.close().await.unwrap();
        drop(store);

        let store = LogStore::open(&env, directory.path(), config()).await.unwrap();
        let rows = store.read((0..600).map(|start| write(start).at).collect()).await.unwrap();
        assert!(rows.into_iter().eq((0..600).map(|start| write(start).value)));
    });
}
