//! Bloom filter tests: which reads the filters avoid, and when they are rebuilt.

use super::*;

/// Waits until the Bloom filters are ready.
async fn until_filters_answer(sim: &Sim, store: &LogStore) {
    for _ in 0..1000 {
        if not_denied(store, 1_000_000..1_000_100) < 20 {
            return;
        }
        sim.sleep(Duration::from_millis(10)).await;
    }
    panic!("the filters are never filled");
}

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
            if bytes > 0 {
                until_filters_answer(&sim, &store).await;
                assert_eq!(not_denied(&store, 0..all as u64), all);
            }
            store.close().await.unwrap();
        }
    });
}

#[test]
fn a_filter_that_is_dense_with_removed_rows_is_made_anew() {
    let sim = Sim::new(10);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = open_btrees(&env, with_filter(1, 1 << 10)).await.unwrap();
        // Write enough keys to saturate a filter that kept them all. It becomes dense repeatedly.
        let answers = || not_denied(&store, 1_000_000..1_000_100) < 20;
        let mut first = 0;
        while first < 20_000 || (first < 60_000 && !answers()) {
            let came = (first..first + 50).map(|number| numbered(number, Some("a value")));
            let went =
                (first.saturating_sub(100)..first.saturating_sub(50)).map(|number| numbered(number, None));
            settle(&store, store.apply(came.chain(went).collect()).unwrap()).await;
            // Filters are rebuilt while no flush is due.
            sim.sleep(Duration::from_millis(5)).await;
            first += 50;
        }
        assert!(answers(), "it has never been made anew");
        assert_eq!(not_denied(&store, first - 100..first), 100);
        store.close().await.unwrap();
    });
}
