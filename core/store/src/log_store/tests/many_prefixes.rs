//! Tests of the totals of a store with a key prefix for each user.

use super::{
    runs::{config, flush, restart_with},
    *,
};
use crate::Total;

const NAME_BYTES: usize = 16;

fn with_prefixes(prefix_of: FamilyOf) -> StoreConfig {
    let mut config = StoreConfig { families: Families::of([(TableId(0), prefix_of)]), ..config() };
    config.log.segment_bytes = 1 << 20;
    config
}

fn of_user(user: u64, value_bytes: Option<usize>) -> Write {
    let hash = user.wrapping_mul(0xD6E8_FEB8_6659_FD93);
    let at = RowKey { key: format!("{hash:016x}/cart").into(), ..numbered(user, None).at };
    let encode = |bytes| {
        let row =
            Row { tag: RowTag::ITEM, n_val: 3, mine: None, body: Body::Item(noise(user, bytes).into()) };
        row.encode_with(&at, row::Notes { digest: Some(user), since_ms: None })
    };
    Write { value: value_bytes.map(encode), at }
}

#[test]
fn a_prefix_for_each_row_adds_little_to_the_writes_of_flushes() {
    let written_bytes = |prefix_of: FamilyOf| {
        let sim = Sim::new(1);
        sim.run_until(async {
            let store = restart_with(&sim, with_prefixes(prefix_of), None).await;
            for first in (0..30_000).step_by(500) {
                flush(&sim, &store, (first..first + 500).map(|user| of_user(user, Some(100))).collect())
                    .await;
            }
            store.stats().table_written_bytes
        })
    };

    let with_few = written_bytes(|_| 1);
    let with_many = written_bytes(|_| NAME_BYTES);
    assert!(with_many < with_few * 5 / 4, "{with_many} against {with_few}");
}

/// Checks the totals of all rows, of some ranges of prefixes, and of single prefixes.
async fn check_totals(sim: &Sim, store: &LogStore, rows: &BTreeMap<Bytes, Bytes>) {
    let mut beginnings = vec![Bytes::new(), Bytes::from("7"), Bytes::from("c4")];
    beginnings.extend((0..40).map(|user| of_user(user, None).at.key.slice(..NAME_BYTES)));
    let totals = loop {
        match store.totals(TableId(0), beginnings.clone()).await.unwrap() {
            Some(totals) => break totals,
            None => sim.sleep(Duration::from_millis(5)).await,
        }
    };

    for (beginning, counted) in beginnings.iter().zip(totals) {
        let covered = rows.iter().filter(|(key, _)| key.starts_with(beginning));
        let weights = covered.map(|(key, row)| weigh(key.len(), row).unwrap().1);
        let expected = weights.fold(Total::default(), Total::plus);
        assert_eq!(counted.get(&3).copied().unwrap_or_default(), expected, "{beginning:?}");
    }
}

#[test]
fn totals_of_many_prefixes_follow_the_rows_through_a_conversion_power_cuts_and_other_programs() {
    let sim = Sim::new(2);
    let mut rng = sim.rng("writes");
    let counting = || with_prefixes(|_| NAME_BYTES);
    sim.run_until(async {
        let mut rows = BTreeMap::new();
        let mut store = restart_with(&sim, counting(), Some(EarlierFormat::Blocks)).await;
        for (round, mode) in (1..70_u64).zip(CrashMode::ALL.into_iter().cycle()) {
            let is_uncounted = round == 40;
            if is_uncounted {
                store = restart_with(&sim, StoreConfig { families: Families::default(), ..counting() }, None)
                    .await;
            }

            let write = |_| of_user(rng.below(20_000), (rng.below(4) > 0).then(|| rng.index(40)));
            let batch: Vec<_> = (0..1_000).map(write).collect();
            for Write { at, value } in batch.clone() {
                match value {
                    Some(row) => rows.insert(at.key, row),
                    None => rows.remove(&at.key),
                };
            }

            if round % 5 == 0 {
                settle(&store, store.apply(batch).unwrap()).await;
                sim.cut_power_after(0, 1 + rng.below(20), mode);
                store.settle_sums();
                sim.sleep(Duration::from_secs(1)).await;
                sim.cut_power_after(0, u64::MAX, mode);
                store = restart_with(&sim, counting(), None).await;
            } else {
                flush(&sim, &store, batch).await;
            }
            check_totals(&sim, &store, &rows).await;
        }
        assert_eq!(store.run_stats().btree_files, 0);
    });
}
