//! Tests of the store's sequence: which keys a cursor lists, when it is refused, and what a listing reads.

use super::{
    runs::{everything, flush, restart, version, versions},
    *,
};
use crate::{SequenceCursor, UntrackedError};
use std::collections::BTreeSet;

async fn cursor(store: &LogStore) -> SequenceCursor {
    store.take_cursor().await.unwrap().unwrap()
}

async fn changed(store: &LogStore, since: SequenceCursor) -> Result<BTreeSet<RowKey>, UntrackedError> {
    let mut query = RangeQuery { rows_max: 7, ..everything() };
    let mut keys = BTreeSet::new();
    loop {
        let page = store.changed_keys(query.clone(), since).await.unwrap()?;
        query.after = page.keys.last().map(|at| (at.position, at.key.clone()));
        keys.extend(page.keys);
        if page.end {
            return Ok(keys);
        }
    }
}

fn removal(number: u64) -> Write {
    Write { value: None, ..version(number, 0) }
}

#[test]
fn a_cursor_lists_every_later_put_and_collection_through_flushes_merges_and_crashes() {
    let mut refusals = 0;
    for seed in 0..6 {
        let sim = Sim::new(seed);
        let mut rng = sim.rng("steps");
        sim.run_until(async {
            let mut store = restart(&sim).await;
            flush(&sim, &store, versions(0..100, 1)).await;
            // Each cursor with the keys that were put since, and whether one of those was collected.
            let mut cursors: Vec<(SequenceCursor, BTreeSet<RowKey>, bool)> = Vec::new();
            let mut has_crashed = false;

            for step in 2..120 {
                let number = rng.below(100);
                let at = version(number, 0).at;
                match rng.below(12) {
                    0 | 1 => cursors.push((cursor(&store).await, BTreeSet::new(), false)),
                    2 | 3 => flush(&sim, &store, Vec::new()).await,
                    4 if seed % 2 == 0 => {
                        store = restart(&sim).await;
                        has_crashed = true;
                    }
                    5 => {
                        store.note_collected(&at);
                        settle(&store, store.apply(vec![removal(number)]).unwrap()).await;
                        cursors
                            .iter_mut()
                            .for_each(|(_, put, is_collected)| *is_collected |= put.contains(&at));
                    }
                    _ => {
                        settle(&store, store.apply(vec![version(number, step)]).unwrap()).await;
                        cursors.iter_mut().for_each(|(_, put, _)| _ = put.insert(at.clone()));
                    }
                }

                for (since, put, is_collected) in &cursors {
                    match changed(&store, *since).await {
                        Ok(listed) if has_crashed => {
                            assert!(listed.is_superset(put), "seed {seed}, step {step}")
                        }
                        Ok(listed) => assert_eq!(&listed, put, "seed {seed}, step {step}"),
                        Err(why) => {
                            assert_eq!(why, UntrackedError::Collected);
                            assert!(*is_collected || has_crashed, "seed {seed}, step {step}");
                            refusals += 1;
                        }
                    }
                }
            }
        });
    }
    assert!(refusals > 0);
}

#[test]
fn a_listing_reads_only_the_blocks_with_changes_and_a_handoff_does_not_spoil_it() {
    let sim = Sim::new(1);
    sim.run_until(async {
        let store = restart(&sim).await;
        flush(&sim, &store, versions(0..4_000, 1)).await;
        let since = cursor(&store).await;
        flush(&sim, &store, versions(15..18, 2)).await;
        flush(&sim, &store, vec![removal(17)]).await;
        let later = cursor(&store).await;
        flush(&sim, &store, Vec::new()).await;
        let store = restart(&sim).await;

        let before = sim.disk(0).read_bytes();
        assert!(
            changed(&store, since).await.unwrap().is_superset(&[15, 16].map(|it| version(it, 0).at).into())
        );
        assert_eq!(changed(&store, later).await, Ok(BTreeSet::new()));
        assert!(sim.disk(0).read_bytes() - before < 40 << 10);
    });
}

#[test]
fn a_store_refuses_a_cursor_that_it_has_not_issued_or_that_precedes_a_rebuild() {
    let sim = Sim::new(2);
    sim.run_until(async {
        let store = restart(&sim).await;
        let since = cursor(&store).await;
        let of_the_future = SequenceCursor { number: since.number + 1, ..since };
        let of_another_store = SequenceCursor { incarnation: !since.incarnation, ..since };

        // A store that was rolled back issues the numbers of its lost future again.
        let store = restart(&sim).await;
        assert_eq!(cursor(&store).await.number, of_the_future.number);
        for unknown in [of_the_future, of_another_store] {
            assert_eq!(changed(&store, unknown).await, Err(UntrackedError::UnknownCursor));
        }
        assert_eq!(changed(&store, since).await, Ok(BTreeSet::new()));

        store.lose_all().await.unwrap();
        store.fill(store.gaps()).await.unwrap();
        assert_eq!(changed(&store, since).await, Err(UntrackedError::Rebuilt));
        assert_eq!(changed(&store, cursor(&store).await).await, Ok(BTreeSet::new()));
    });
}
