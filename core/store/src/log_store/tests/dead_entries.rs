//! Tests of scans of live index entries.

use super::*;
use std::collections::BTreeMap;

const ENTRIES: TableId = TableId(19);

fn entry(number: u64, until_ms: Option<u64>) -> Write {
    let key = Bytes::copy_from_slice(&number.to_be_bytes());
    let value = until_ms.map(|until_ms| {
        let fields = [&[3; 9][..], &until_ms.to_le_bytes()].concat();
        [&fields[..], &row::entry_checksum(&key, &fields).to_le_bytes()].concat().into()
    });
    Write { at: RowKey { table: ENTRIES, position: Position(0), key }, value }
}

fn query(after: u64, rows_max: usize) -> RangeQuery {
    let after = Some((Position(0), entry(after, None).at.key));
    RangeQuery {
        table: ENTRIES,
        first: Position(0),
        last: Position(0),
        after,
        rows_max,
        bytes_max: usize::MAX,
    }
}

fn numbers(slice: &crate::Slice) -> (Vec<u64>, bool) {
    (slice.rows.iter().map(|(at, _)| u64::from_be_bytes(*at.key.first_chunk().unwrap())).collect(), slice.end)
}

/// Returns the numbers of a slice of the entries between `after` and `before`, and whether it is the last.
async fn live(store: &LogStore, [after, before]: [u64; 2], rows_max: usize, now_ms: u64) -> (Vec<u64>, bool) {
    numbers(&store.live_entries(query(after, rows_max), entry(before, None).at.key, now_ms).await.unwrap())
}

/// As [`live`], in descending order.
async fn last(
    store: &dyn Store,
    [after, before]: [u64; 2],
    rows_max: usize,
    now_ms: u64,
) -> (Vec<u64>, bool) {
    numbers(&store.last_entries(query(after, rows_max), entry(before, None).at.key, now_ms).await.unwrap())
}

#[test]
fn a_descending_scan_passes_dead_entries_once_and_none_far_below_its_slice() {
    let sim = Sim::new(1);
    sim.run_until(async {
        let store = runs::restart(&sim).await;
        runs::flush(&sim, &store, (1..20_000).map(|number| entry(number, Some(u64::MAX))).collect()).await;
        runs::flush(
            &sim,
            &store,
            (100..600).chain(18_999..19_999).map(|number| entry(number, None)).collect(),
        )
        .await;

        let mut skipped = 0;
        for expected in [1_000..1_020, 0..20, 0..20] {
            assert_eq!(last(&store, [0, 30_000], 2, 0).await, (vec![19_999, 18_998], false));
            let more = store.run_stats().skipped_entries - skipped;
            assert!(expected.contains(&more), "{more}");
            skipped += more;
        }
    });
}

#[test]
fn other_stores_scan_in_descending_order_too() {
    Sim::new(1).run_until(async {
        let store = crate::MemoryStore::new(u64::MAX);
        store.apply((1..3_000).map(|number| entry(number, Some(1))).collect()).unwrap();

        for (bounds, expected) in
            [([0, 2_500], (vec![2_499, 2_498], false)), ([5, 7], (vec![6], true)), ([7, 5], (vec![], true))]
        {
            assert_eq!(last(&store, bounds, 2, 0).await, expected);
            let forward = crate::descending::by_forward_scan(
                &store,
                query(bounds[0], 2),
                entry(bounds[1], None).at.key,
            );
            assert_eq!(numbers(&forward.await.unwrap()), expected);
        }
    });
}

#[test]
fn dead_entries_are_passed_once_and_never_by_a_neighbour() {
    for (until_ms, is_flushed) in [(None, false), (None, true), (Some(1_000), false)] {
        let sim = Sim::new(1);
        sim.run_until(async {
            let store = runs::restart(&sim).await;
            runs::flush(&sim, &store, (1..20_000).map(|number| entry(number, Some(u64::MAX))).collect())
                .await;
            let dead = (2..1_002).map(|number| entry(number, until_ms)).collect();
            if is_flushed {
                runs::flush(&sim, &store, dead).await
            } else {
                store.apply(dead).map(drop).unwrap()
            }

            assert_eq!(live(&store, [0, 2], 2, 9_000).await, (vec![1], true));
            assert_eq!(store.run_stats().skipped_entries, 0);
            for _ in 0..3 {
                assert_eq!(live(&store, [0, 5_000], 2, 9_000).await, (vec![1, 1_002], false));
                assert_eq!(store.run_stats().skipped_entries, 1_000);
            }
        });
    }
}

#[test]
fn scans_miss_no_live_entry_whatever_is_written_and_wherever_the_clock_goes() {
    let sim = Sim::new(2);
    sim.run_until(async {
        let store = runs::restart(&sim).await;
        let mut rng = sim.rng("entries");
        let mut model = BTreeMap::new();
        for _ in 0..1_000 {
            let until_ms = rng.chance(0.6).then(|| rng.below(20_000));
            let first = 1 + rng.below(400);
            let numbers = first..first + [1, 1, 60][rng.index(3)];
            model.extend(numbers.clone().map(|number| (number, until_ms)));
            let writes = numbers.map(|number| entry(number, until_ms)).collect();
            if rng.chance(0.03) {
                runs::flush(&sim, &store, writes).await
            } else {
                store.apply(writes).map(drop).unwrap()
            }

            let now_ms = rng.below(25_000);
            let after = rng.below(200);
            let before = after + 1 + rng.below(400);
            let (mut found, is_last) = live(&store, [after, before], 1 + rng.index(60), now_ms).await;
            assert!(found.iter().all(|number| model[number].is_some()));

            let reached = if is_last { before } else { found.last().unwrap() + 1 };
            let is_live = |number: &u64| model.get(number).copied().flatten() > Some(now_ms);
            found.retain(is_live);
            assert_eq!(found, (after + 1..reached).filter(is_live).collect::<Vec<_>>());

            let (mut found, is_last) = last(&store, [after, before], 1 + rng.index(60), now_ms).await;
            assert!(found.iter().all(|number| model[number].is_some()));
            let reached = if is_last { after + 1 } else { *found.last().unwrap() };
            found.retain(is_live);
            assert_eq!(found, (reached..before).rev().filter(is_live).collect::<Vec<_>>());
        }
    });
}
