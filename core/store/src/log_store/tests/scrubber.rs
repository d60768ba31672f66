//! Scrubber tests.

use super::*;

#[test]
fn the_scrubber_finds_a_row_that_has_rotted_and_the_store_goes_on() {
    for (files, in_log) in [(1, false), (4, false), (1, true), (4, true)] {
        let sim = Sim::new(13);
        let env = sim.node_env(0);
        sim.run_until(async {
            let base = if in_log { tight(files) } else { with_values_in_files(files) };
            let config = StoreConfig { scrub_pause: Duration::from_secs(1), cache_bytes: 0, ..base };
            // The test finds the row on disk by its text.
            let store = open_as(&env, config.clone(), EarlierFormat::Plain).await;
            let row = |number: u64| {
                let at = numbered(number, None).at;
                let item =
                    Bytes::from(format!("the item of row {number:06}, which is long enough to be found"));
                let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body: Body::Item(item) };
                Write { value: Some(row.encode(&at)), at }
            };
            settle(&store, store.apply((0..3000).map(row).collect()).unwrap()).await;
            store.close().await.unwrap();
            drop(store);
            let rounds = async |store: &LogStore, more: u64| {
                let until = store.stats().scrub_rounds + more;
                while store.stats().scrub_rounds < until {
                    sim.sleep(Duration::from_millis(100)).await;
                }
                store.stats()
            };
            let store = open_as(&env, config.clone(), EarlierFormat::Plain).await;
            let stats = rounds(&store, 1).await;
            assert_eq!((stats.scrubbed_rows, stats.damaged_rows), (3000, 0));
            store.close().await.unwrap();
            drop(store);
            assert!(
                sim.disk(0)
                    .flip_bits_of(b"the item of row 001234", |path| path.extension().is_some() != in_log)
                    > 0
            );
            let store = LogStore::open(&env, Path::new("/data"), config.clone()).await.unwrap();
            let stats = rounds(&store, 1).await;
            assert_eq!((stats.scrubbed_rows, stats.damaged_rows), (3000, 1));
            // Rewriting the row, as a repair does, makes it valid again.
            settle(&store, store.apply(vec![row(1234)]).unwrap()).await;
            store.close().await.unwrap();
            drop(store);
            let store = LogStore::open(&env, Path::new("/data"), config).await.unwrap();
            assert_eq!(rounds(&store, 2).await.damaged_rows, 0);
            store.close().await.unwrap();
        });
    }
}

/// One pass reports every corrupt row, however slowly they are repaired.
#[test]
fn the_scrubber_leaves_no_damaged_row_to_the_next_round() {
    const ROWS: u64 = 10_000;
    let sim = Sim::new(14);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = LogStore::open(&env, Path::new("/data"), with_values_in_files(1)).await.unwrap();
        for first in (0..ROWS).step_by(100) {
            // These values have no checksum.
            let rows = (first..first + 100).map(|number| numbered(number, Some("a value")));
            settle(&store, store.apply(rows.collect()).unwrap()).await;
        }
        let mut found = std::collections::BTreeSet::new();
        while store.stats().scrub_rounds == 0 {
            sim.sleep(Duration::from_secs(20)).await;
            found.extend(store.found_damaged().into_iter().map(|at| at.key));
        }
        // The last rows may still have been in a memtable during the pass.
        let scrubbed = store.stats().scrubbed_rows;
        assert!(scrubbed > ROWS - 200, "{scrubbed}");
        assert_eq!(found.len() as u64, scrubbed);
        store.close().await.unwrap();
    });
}

/// Every read of a corrupt register reported it again, and its one repair left the other reports counted.
#[test]
fn a_corrupt_row_counts_once_until_it_is_replaced_or_removed() {
    let sim = Sim::new(15);
    sim.run_until(async {
        let store = LogStore::open(&sim.node_env(0), Path::new("/data"), tight(1)).await.unwrap();
        for number in [1, 2, 1, 2, 1] {
            store.note_damaged(numbered(number, None).at);
            assert_eq!(store.found_damaged().len(), 1);
        }
        assert_eq!(store.stats().damaged_rows, 2);

        for (is_partial, damaged_rows) in [(true, 2), (false, 1)] {
            let at = numbered(1, None).at;
            let tag = RowTag::ITEM.with_partial(is_partial);
            let row = Row { tag, n_val: 3, mine: None, body: Body::Item("item".into()) };
            store.apply(vec![Write { value: Some(row.encode(&at)), at }]).unwrap();
            assert_eq!(store.stats().damaged_rows, damaged_rows);
        }
        store.note_repaired();
        assert_eq!(store.stats().damaged_rows, 1);

        store.apply(vec![numbered(2, None)]).unwrap();
        assert_eq!(store.stats().damaged_rows, 0);
    });
}
