//! Tests of a store of sorted runs: power cuts, conversion, space, and the cost of reads.

use super::*;
use crate::{RedbStore, conformance::dump, inspect::locate_block};

const ROWS: u64 = 400;
const RING: (Position, Position) = (Position(0), Position(u64::MAX));

pub(super) fn config() -> StoreConfig {
    let families = Families::of([(TableId(0), (|_| 3) as FamilyOf)]);
    let log = LogConfig {
        store_files: 1,
        segment_bytes: 64 << 10,
        flush_slice_bytes: 16 << 10,
        ..LogConfig::default()
    };
    StoreConfig {
        cache_bytes: 0,
        filter_bytes: 8 << 10,
        scrub_bytes_per_s: 0,
        disk_reserve_bytes: 1 << 20,
        families,
        log,
        ..StoreConfig::default()
    }
}

/// Every 16th value stays in the log.
pub(super) fn version(number: u64, second: u64) -> Write {
    let at = numbered(number, None).at;
    let value = noise(number << 32 | second, if number.is_multiple_of(16) { 1500 } else { 200 });
    let body = Body::Item([&(second * 1000).to_le_bytes()[..], &value].concat().into());
    let notes = row::Notes { digest: Some(number << 32 | second), since_ms: None };
    Write { value: Some(Row { tag: RowTag::ITEM, n_val: 3, mine: None, body }.encode_with(&at, notes)), at }
}

pub(super) fn versions(numbers: impl Iterator<Item = u64>, second: u64) -> Vec<Write> {
    numbers.map(|number| version(number, second)).collect()
}

pub(super) fn everything() -> RangeQuery {
    RangeQuery {
        table: TableId(0),
        first: RING.0,
        last: RING.1,
        after: None,
        rows_max: usize::MAX,
        bytes_max: usize::MAX,
    }
}

pub(super) async fn restart_with(
    sim: &Sim,
    config: StoreConfig,
    earlier_format: Option<EarlierFormat>,
) -> LogStore {
    sim.kill(0);
    LogStore::open_with(
        &sim.node_env(0),
        Path::new("/data"),
        config,
        StoreOptions { earlier_format, ..StoreOptions::default() },
    )
    .await
    .unwrap()
}

pub(super) async fn restart(sim: &Sim) -> LogStore {
    restart_with(sim, config(), None).await
}

pub(super) async fn flush(sim: &Sim, store: &LogStore, batch: Vec<Write>) {
    settle(store, store.apply(batch).unwrap()).await;
    store.settle_sums();
    while store.stats().backlog_bytes > 0 {
        sim.sleep(Duration::from_millis(5)).await;
    }
}

fn run_files(sim: &Sim) -> Vec<(PathBuf, Vec<u8>)> {
    sim.disk(0).read_files(|path| path.extension().is_some_and(|it| it == "run"))
}

#[test]
fn rows_hashes_and_totals_equal_those_of_plain_redb_through_a_conversion() {
    let sim = Sim::new(1);
    let mut rng = sim.rng("writes");
    sim.run_until(async {
        let reference =
            RedbStore::open(&sim.node_env(1), Path::new("/data/store.redb"), config()).await.unwrap();
        let mut store = restart_with(&sim, config(), Some(EarlierFormat::Blocks)).await;
        for round in 1..40 {
            let mut batch = versions((0..80).map(|_| rng.below(ROWS)), round);
            batch.iter_mut().step_by(4).for_each(|write| write.value = None);
            settle(&reference, reference.apply(batch.clone()).unwrap()).await;
            flush(&sim, &store, batch).await;

            assert_eq!(store.sum(TableId(0), RING, 0), reference.sum(TableId(0), RING, 0));
            let totals = async |store: &dyn Store| {
                store.totals(TableId(0), vec![Bytes::new()]).await.unwrap().unwrap()
            };
            assert_eq!(totals(&store).await, totals(&reference).await);
            assert_eq!(
                store.range(everything()).await.unwrap().rows,
                reference.range(everything()).await.unwrap().rows
            );
            if round % 14 == 0 {
                store = restart_with(&sim, config(), None).await;
            }
        }
        assert!(
            store.run_stats().btree_files == 0 && store.run_stats().merges > 0,
            "{:?}",
            store.run_stats()
        );
    });
}

#[test]
fn a_power_cut_at_any_step_of_a_flush_merge_or_conversion_loses_no_row_and_leaks_no_file() {
    for has_runs in [true, false] {
        let sim = Sim::new(2);
        sim.run_until(async {
            let store = restart_with(&sim, config(), (!has_runs).then_some(EarlierFormat::Blocks)).await;
            flush(&sim, &store, versions(0..200, 1)).await;
            let removals = (0..40).map(|number| numbered(number, None));
            settle(&store, store.apply(removals.chain(versions(100..240, 2)).collect()).unwrap()).await;
            let expected = store.range(everything()).await.unwrap().rows;
            let image = sim.disk(0).snapshot();

            for (operations, mode) in (1..).zip(CrashMode::ALL.into_iter().cycle()) {
                sim.kill(0);
                sim.disk(0).restore(&image);
                let store = restart_with(&sim, config(), None).await;
                sim.cut_power_after(0, operations, mode);
                sim.sleep(Duration::from_secs(2)).await;
                if sim.is_running(0) {
                    assert_eq!(store.stats().compactions, 1);
                    break;
                }

                let store = restart(&sim).await;
                sim.sleep(Duration::from_secs(2)).await;
                assert!(
                    store.range(everything()).await.unwrap().rows == expected,
                    "after {operations} operations"
                );
                assert_eq!((store.has_gaps(), store.set_aside().len()), (false, 0));
                let stats = store.run_stats();
                assert_eq!(
                    (stats.btree_files, stats.runs_max, stats.run_files),
                    (0, 1, run_files(&sim).len() as u64)
                );
            }
        });
    }
}

#[test]
fn a_corrupt_block_of_a_new_run_costs_neither_other_rows_nor_a_removal() {
    let sim = Sim::new(3);
    sim.run_until(async {
        let store = restart(&sim).await;
        flush(&sim, &store, versions(0..ROWS, 1)).await;
        flush(&sim, &store, [versions(0..5, 2), vec![numbered(5, None)]].concat()).await;
        store.close().await.unwrap();
        let (path, bytes) = run_files(&sim).pop().unwrap();
        locate_block(&bytes, &version(1, 2).at)
            .unwrap()
            .take(2)
            .for_each(|at| sim.disk(0).flip_bit_at(&path, at));

        let store = restart(&sim).await;
        store.read(vec![version(1, 2).at]).await.unwrap_err();
        assert_eq!(
            dump(&store).await,
            versions(6..ROWS, 1).into_iter().map(|write| (write.at, write.value.unwrap())).collect()
        );
        assert!((0..6).all(|number| store.lacks(numbered(number, None).at.position)));
        assert_eq!(store.sum(TableId(0), RING, 0), Some(((6..ROWS).map(|number| number << 32 | 1).sum(), 0)));
        assert_eq!(store.set_aside(), [path.with_added_extension("damaged")]);
    });
}

#[test]
fn a_missing_run_file_destroys_no_other_file_nor_itself_when_it_returns() {
    let sim = Sim::new(13);
    let away = Path::new("/data/away");
    sim.run_until(async {
        let store = restart(&sim).await;
        flush(&sim, &store, versions(0..ROWS, 1)).await;
        flush(&sim, &store, versions(0..5, 2)).await;
        store.close().await.unwrap();
        let originals = run_files(&sim);
        let (newest, _) = originals.last().unwrap();

        for (from, to) in [(&**newest, away), (away, newest)] {
            sim.node_env(0).disk().rename(from, to).unwrap();
            let store = restart(&sim).await;
            sim.sleep(Duration::from_secs(10)).await;
            assert!(store.has_gaps() && store.set_aside().contains(&"/data/rows-000.redb.damaged".into()));
            store.close().await.unwrap();
        }

        let files = sim.disk(0).read_files(|_| true);
        for (path, bytes) in originals {
            assert!(files.contains(&(path.with_added_extension("damaged"), bytes)), "{}", path.display());
        }
    });
}

#[test]
fn one_flipped_bit_anywhere_in_a_run_file_costs_no_row_even_if_the_power_fails_during_the_repair() {
    let sim = Sim::new(12);
    sim.run_until(async {
        let store = restart(&sim).await;
        flush(&sim, &store, versions(0..10, 1)).await;
        store.close().await.unwrap();
        let (path, bytes) = run_files(&sim).remove(0);
        let image = sim.disk(0).snapshot();

        let mut repairs = 0;
        for (operations, mode) in (1..120).zip(CrashMode::ALL.into_iter().cycle()) {
            sim.kill(0);
            sim.disk(0).restore(&image);
            sim.disk(0).flip_bit_at(&path, operations * 541 % bytes.len() as u64);
            let scan = restart(&sim).await;
            let rows = scan.range(everything());
            sim.node_env(0).spawn("scan", async { drop(rows.await) });
            sim.cut_power_after(0, operations, mode);
            sim.sleep(Duration::from_secs(2)).await;
            sim.cut_power_after(0, u64::MAX, mode);

            let store = restart(&sim).await;
            assert_eq!(
                (dump(&store).await.len(), store.has_gaps()),
                (10, false),
                "after {operations} operations"
            );
            repairs += store.set_aside().len().min(1);
        }
        assert!(repairs > 40, "{repairs}");
    });
}

#[test]
fn a_destroyed_page_of_the_manifest_costs_no_row_unless_it_locates_all_tables() {
    let sim = Sim::new(4);
    let path = Path::new("/data/rows-000.redb");
    let mut config = config();
    config.log.store_files = 2;
    sim.run_until(async {
        let store = restart_with(&sim, config.clone(), None).await;
        flush(&sim, &store, versions(0..50, 1)).await;
        let sum = store.sum(TableId(0), RING, 0);
        store.close().await.unwrap();
        let image = sim.disk(0).snapshot();
        let (_, bytes) = sim.disk(0).read_files(|file| file == path).remove(0);

        let mut fatal_pages = 0;
        for (page, _) in (0..).zip(bytes.chunks(4096)).filter(|(_, page)| page[0] != 0) {
            sim.kill(0);
            sim.disk(0).restore(&image);
            (0..4096).for_each(|at| sim.disk(0).flip_bit_at(path, page * 4096 + at));

            let store = restart_with(&sim, config.clone(), None).await;
            if dump(&store).await.len() == 50 {
                flush(&sim, &store, Vec::new()).await;
                assert_eq!(store.sum(TableId(0), RING, 0), sum, "page {page}");
            } else {
                assert!(store.has_gaps());
            }
            fatal_pages += usize::from(store.set_aside().len() > 1);
        }
        assert_eq!(fatal_pages, 2, "the header and the list of tables");
    });
}

#[test]
fn removed_rows_free_their_space_on_a_disk_too_full_for_a_copy_of_the_rest() {
    let sim = Sim::new(5);
    let small = || (0..8_000).filter(|number| number % 16 != 0);
    sim.run_until(async {
        let store = restart(&sim).await;
        flush(&sim, &store, versions(small(), 1)).await;
        flush(&sim, &store, versions(1..2, 2)).await;
        flush(&sim, &store, small().step_by(5).map(|number| numbered(number, None)).collect()).await;
        sim.sleep(Duration::from_secs(60)).await;
        let run_bytes = || run_files(&sim).iter().map(|(_, bytes)| bytes.len()).sum::<usize>();
        let before = run_bytes();
        let used: u64 = sim.disk(0).read_files(|_| true).iter().map(|(_, bytes)| bytes.len() as u64).sum();

        sim.disk(0).set_capacity(used);
        sim.sleep(Duration::from_secs(15)).await;
        assert!(store.run_stats().is_blocked && store.progress().borrow().failed.is_none());

        sim.disk(0).set_capacity(used + (400 << 10));
        sim.sleep(Duration::from_secs(15)).await;
        assert!(
            !store.run_stats().is_blocked && run_bytes() < before * 82 / 100,
            "{} of {before}",
            run_bytes()
        );
        assert_eq!(store.range(everything()).await.unwrap().rows.len(), 6_000);
    });
}

#[test]
fn a_conversion_moves_small_values_out_of_the_log() {
    let sim = Sim::new(6);
    sim.run_until(async {
        let store = restart_with(&sim, config(), Some(EarlierFormat::Blocks)).await;
        flush(&sim, &store, versions(0..2_000, 1)).await;
        flush(&sim, &store, versions(15..17, 9)).await;
        let store = restart_with(&sim, config(), None).await;
        sim.sleep(Duration::from_secs(7)).await;

        assert_eq!(store.range(everything()).await.unwrap().rows.len(), 2_000);
        assert!(store.stats().value_bytes < 2_000 / 16 * 1_600, "the small values have left the log");
    });
}

#[test]
fn filters_answer_for_absent_keys_in_all_runs() {
    let sim = Sim::new(7);
    sim.run_until(async {
        let store = restart(&sim).await;
        for run in 0..3 {
            flush(&sim, &store, versions(run * ROWS..(run + 1) * ROWS, 1)).await;
        }
        assert_eq!((store.run_stats().runs_max, not_denied(&store, 0..3 * ROWS)), (3, 1_200));
        assert!(not_denied(&store, 10_000..12_000) < 10);
    });
}

#[test]
fn scans_that_keep_skipping_removed_rows_cause_a_merge() {
    let sim = Sim::new(8);
    sim.run_until(async {
        let store = restart(&sim).await;
        flush(&sim, &store, versions(0..ROWS, 1)).await;
        flush(&sim, &store, (0..ROWS / 4).map(|number| numbered(number, None)).collect()).await;
        for (scans, runs) in [(1, 2), (10, 1)] {
            for _ in 0..scans {
                store.range(everything()).await.unwrap();
            }
            sim.sleep(Duration::from_secs(6)).await;
            assert_eq!(store.run_stats().runs_max, runs);
        }
    });
}

#[test]
fn merges_keep_to_the_background_budget_until_runs_pile_up() {
    let sim = Sim::new(9);
    sim.run_until(async {
        let background = rondel_env::Pace::new(1);
        let store =
            restart_with(&sim, StoreConfig { background: background.clone(), ..config() }, None).await;
        background.charge(&store.log.serving.env, 1 << 20);
        let mut runs_max = 0;
        for run in 0..40 {
            flush(&sim, &store, versions(run * 20..(run + 1) * 20, 1)).await;
            sim.sleep(Duration::from_millis(200)).await;
            runs_max = runs_max.max(store.run_stats().runs_max);
        }
        assert_eq!((runs_max, store.admission()), (20, Admission::Open));
    });
}

#[test]
fn writes_are_delayed_more_with_each_run_before_they_are_refused() {
    let sim = Sim::new(10);
    sim.run_until(async {
        let store = restart(&sim).await;
        let at = |runs| {
            store.log.runs_max.store(runs, Relaxed);
            (store.admission(), store.write_delay())
        };
        assert_eq!(at(RunStats::SLOW_RUNS), (Admission::Open, Duration::ZERO));
        for runs in RunStats::SLOW_RUNS + 1..RunStats::FULL_RUNS {
            assert!(at(runs).0 == Admission::Slow && at(runs).1 > at(runs - 1).1);
        }
        assert_eq!(at(RunStats::FULL_RUNS).0, Admission::Full);
    });
}

#[test]
fn a_flush_waits_for_file_descriptors() {
    let sim = Sim::new(11);
    sim.run_until(async {
        let store = restart(&sim).await;
        sim.disk(0).set_refuse_open(true);
        store.apply(versions(0..5, 1)).unwrap();
        store.settle_sums();
        sim.sleep(Duration::from_secs(3)).await;
        assert!(store.run_stats().is_blocked);

        sim.disk(0).set_refuse_open(false);
        sim.sleep(Duration::from_secs(3)).await;
        assert_eq!((store.run_stats().runs_max, store.run_stats().is_blocked), (1, false));
    });
}
