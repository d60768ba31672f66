//! Tests of rows with tails, which the log writes as patches.

use super::*;
use crate::row::Notes;

const ROWS: u64 = 12;
const BASE_BYTES: usize = 3_000;
/// Versions that share a base.
const VERSIONS_PER_BASE: u64 = 20;

fn config() -> StoreConfig {
    let family: FamilyOf = |_| 3;
    StoreConfig { cache_bytes: 0, families: Families::of([(TableId(0), family)]), ..tight(2) }
}

/// A version of a row. Version 0 and a few later ones are removals.
fn version(number: u64, version: u64) -> Write {
    let at = numbered(number, None).at;
    let base = noise(number << 32 | (version / VERSIONS_PER_BASE), BASE_BYTES);
    let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body: Body::Item(base.into()) };
    let notes = Notes { digest: Some(version), since_ms: version.is_multiple_of(3).then_some(7) };
    let value = row.encode_with_tail(&at, notes, &noise(version, usize::try_from(version % 50).unwrap()));
    Write { value: (!version.is_multiple_of(47)).then_some(value), at }
}

async fn open(env: &Env) -> LogStore {
    LogStore::open(env, Path::new("/data"), config()).await.unwrap()
}

async fn write(store: &LogStore, write: Write) {
    settle(store, store.apply(vec![write]).unwrap()).await;
}

#[test]
fn a_row_keeps_its_base_in_the_log_and_its_size_in_the_totals() {
    let sim = Sim::new(1);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = open(&env).await;
        for next in 1..=19 {
            write(&store, version(0, next)).await;
        }
        assert!(store.log.serving.counts.written_bytes.load(Relaxed) < 13 * BASE_BYTES as u64);
        store.close().await.unwrap();

        let store = open(&env).await;
        let Write { at, value } = version(0, 19);
        let totals = store.totals(TableId(0), vec![Bytes::new()]).await.unwrap().unwrap();
        assert_eq!(Some((3, totals[0][&3])), weigh(at.key.len(), value.as_ref().unwrap()));
        assert_eq!(store.read(vec![at]).await.unwrap(), [value]);
        assert_eq!(store.give_up_damaged().await.unwrap().rows, 0);
    });
}

#[test]
fn patched_rows_survive_garbage_collection_and_power_cuts() {
    for (seed, mode) in (0..12).zip(CrashMode::ALL.iter().cycle()) {
        let sim = Sim::new(seed);
        let mut rng = sim.rng("rows");
        // The versions that each row may have: from the last durable one to the last applied one.
        let mut possible: BTreeMap<u64, (u64, u64)> = (0..ROWS).map(|number| (number, (0, 0))).collect();
        let mut collected = 0;

        for _ in 0..6 {
            let env = sim.node_env(0);
            sim.run_until(async {
                let store = open(&env).await;
                assert_eq!((store.recovery().loss, store.recovery().lost_values), (None, 0));
                let rows = conformance::collect(&store).await.unwrap();
                for (number, (durable, applied)) in &mut possible {
                    let found = rows.get(&numbered(*number, None).at);
                    *durable = (*durable..=*applied)
                        .find(|it| version(*number, *it).value.as_ref() == found)
                        .unwrap();
                    *applied = *durable;
                }

                for _ in 0..200 + rng.below(200) {
                    // Cold rows still have their base in a segment when it is collected.
                    let number = if rng.chance(0.8) { rng.below(3) } else { rng.below(ROWS) };
                    let Write { at, value } = version(number, possible[&number].1);
                    assert_eq!(store.read(vec![at]).await.unwrap(), [value], "seed {seed}");

                    possible.get_mut(&number).unwrap().1 += 1;
                    let filler = sound_with(ROWS + rng.below(5), rng.u64());
                    let lsn = store.apply(vec![version(number, possible[&number].1), filler]).unwrap();
                    if rng.chance(0.4) {
                        settle(&store, lsn).await;
                        possible.values_mut().for_each(|(durable, applied)| *durable = *applied);
                    }
                }
                collected += store.stats().collected_segments;
                sim.sleep(Duration::from_micros(rng.below(1_000))).await;
                sim.crash(0, *mode);
            });
        }
        assert!(collected > 3, "seed {seed} collected {collected} segments");
    }
}

#[test]
fn a_patch_is_lost_with_the_file_that_kept_its_base_alive() {
    let sim = Sim::new(3);
    let fill = async |store: &LogStore| {
        // Live values in the same file keep the base's segment from being collected.
        for number in (1..800).filter(|number| numbered(*number, None).at.position.0 >> 63 == 0) {
            write(store, sound(number)).await;
        }
    };

    sim.run_until(async {
        let store = open(&sim.node_env(0)).await;
        write(&store, version(0, 1)).await;
        fill(&store).await;
        write(&store, version(0, 2)).await;
        sim.crash(0, CrashMode::LoseAll);
    });
    assert_eq!(sim.disk(0).spoil(Spoil::Remove, |path| path.ends_with("rows-000.redb")).len(), 1);

    // A row that came back at a later start would have no index entries.
    for _ in 0..2 {
        sim.run_until(async {
            let store = open(&sim.node_env(0)).await;
            assert!(store.has_gaps());
            assert_eq!(store.read(vec![version(0, 2).at]).await.unwrap(), [None]);
            store.close().await.unwrap();
        });
    }
}
