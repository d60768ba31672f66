//! Bloom filter tests: which reads the filters avoid in an unconverted store.

use super::*;

fn with_filter(files: u32, filter_bytes: usize) -> StoreConfig {
    StoreConfig { filter_bytes, cache_bytes: 0, ..tight(files) }
}

#[test]
fn a_key_that_was_never_written_costs_no_read() {
    for files in [1, 4] {
        let sim = Sim::new(8);
        let env = sim.node_env(0);
        sim.run_until(async {
            let open = || open_btrees(&env, with_filter(files, 16 << 10));
            let store = open().await.unwrap();
            for first in (0..3000).step_by(50) {
                let batch = (first..first + 50).map(|number| numbered(number, Some("a value"))).collect();
                settle(&store, store.apply(batch).unwrap()).await;
                assert_eq!(not_denied(&store, 0..first + 50), usize::try_from(first).unwrap() + 50);
                assert!(not_denied(&store, 1_000_000..1_001_000) < 20);
            }
            assert!(store.stats().denied > 900, "{:?}", store.stats());
            store.close().await.unwrap();
            let store = open().await.unwrap();
            assert_eq!(not_denied(&store, 0..3000), 3000);
            assert!(not_denied(&store, 1_000_000..1_001_000) < 20, "what the filter knows is kept");
            store.close().await.unwrap();
        });
    }
}

#[test]
fn rows_that_were_written_without_the_filter_are_never_denied() {
    let sim = Sim::new(9);
    let env = sim.node_env(0);
    sim.run_until(async {
        let open = |bytes| open_btrees(&env, with_filter(2, bytes));
        // With a filter, without one, with the first again, and with one of another size.
        for (round, bytes) in [(0, 8 << 10), (1, 0), (2, 8 << 10), (3, 16 << 10)] {
            let store = open(bytes).await.unwrap();
            for first in (0..500).step_by(50) {
                let batch = (first..first + 50).map(|number| numbered(round * 500 + number, Some("a value")));
                settle(&store, store.apply(batch.collect()).unwrap()).await;
            }
            let all = usize::try_from((round + 1) * 500).unwrap();
            assert_eq!(not_denied(&store, 0..all as u64), all);
            store.close().await.unwrap();
        }
    });
}
