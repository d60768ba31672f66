//! Tests that full merges remove dead values from all files, on request and on schedule.

use super::{
    full_disk::{add_free, leave_free, load, sized},
    runs::{config, everything, flush, restart, restart_with},
    *,
};
use std::collections::BTreeSet;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// The length of the part of a value that the tests search for.
const TRACE_BYTES: usize = 16;

/// Returns a write whose value is in the log, in a run, or in a B-tree, depending on its number.
fn mixed(number: u64) -> Write {
    sized(number, [40, 300, 1500][usize::try_from(number % 3).unwrap()])
}

/// Returns those of `numbers` whose values are in some file.
fn on_disk(sim: &Sim, numbers: impl Iterator<Item = u64>) -> BTreeSet<u64> {
    let traces: BTreeMap<_, _> =
        numbers.map(|number| (noise(number, 32)[8..][..TRACE_BYTES].to_vec(), number)).collect();
    let files = sim.disk(0).read_files(|_| true);
    let windows = files.iter().flat_map(|(_, bytes)| bytes.windows(TRACE_BYTES));
    windows.filter(|window| window[..2] != [0, 0]).filter_map(|window| traces.get(window).copied()).collect()
}

async fn write_each(store: &LogStore, writes: impl Iterator<Item = Write>) {
    for write in writes {
        settle(store, store.apply(vec![write]).unwrap()).await;
    }
}

async fn until_merged(sim: &Sim, store: &LogStore) {
    for _ in 0..600 {
        if !store.full_merge_stats().unwrap().is_running {
            return;
        }
        sim.sleep(Duration::from_millis(100)).await;
    }
    panic!("{:?}, {:?}", store.full_merge_stats(), store.run_stats());
}

#[test]
fn a_full_merge_removes_deleted_values_from_all_files_while_writes_go_on() {
    for (seed, has_runs) in (0..8).zip([true, true, true, false].into_iter().cycle()) {
        let sim = Sim::new(seed);
        let mut rng = sim.rng("writes");
        let mut config = config();
        config.log.store_files = 2;
        sim.run_until(async {
            let store =
                restart_with(&sim, config.clone(), (!has_runs).then_some(EarlierFormat::Blocks)).await;
            let rows = 600 + rng.below(200);
            for first in (0..rows).step_by(100) {
                write_each(&store, (first..rows.min(first + 100)).map(mixed)).await;
                store.settle_sums();
            }
            // A full merge must also wait for the conversion of B-trees.
            let store = if has_runs { store } else { restart_with(&sim, config.clone(), None).await };
            // The newest rows are in the log's tail, and in the sample for its next dictionary.
            let deleted = || (0..rows).filter(|number| number % 50 == 1 || number + 4 > rows);
            write_each(&store, deleted().map(|number| numbered(number, None))).await;
            assert!(on_disk(&sim, deleted()).len() > 10);

            store.start_full_merge();
            let mut next = rows;
            while store.full_merge_stats().unwrap().is_running {
                write_each(&store, [mixed(next)].into_iter()).await;
                sim.sleep(Duration::from_millis(rng.below(20))).await;
                next += 1;
                assert!(next < 5_000, "{:?}", store.full_merge_stats());
            }
            let stats = store.full_merge_stats().unwrap();
            assert_eq!((stats.completed, stats.retained_files), (1, 0));

            let store = restart_with(&sim, config, None).await;
            assert_eq!(on_disk(&sim, deleted()), BTreeSet::new());
            let left = (0..next).filter(|number| !deleted().any(|gone| gone == *number)).map(mixed);
            let expected: BTreeMap<_, _> = left.map(|write| (write.at, write.value.unwrap())).collect();
            assert!(store.range(everything()).await.unwrap().rows.into_iter().eq(expected));
        });
    }
}

#[test]
fn a_merge_that_began_before_a_delete_does_not_count_for_the_full_merge() {
    let sim = Sim::new(1);
    sim.run_until(async {
        let background = rondel_env::Pace::new(20_000);
        let store = restart_with(&sim, StoreConfig { background, ..config() }, None).await;
        for run in 0..4 {
            flush(&sim, &store, (run * 300..(run + 1) * 300).map(|number| sized(number, 300)).collect())
                .await;
        }
        sim.sleep(Duration::from_secs(5)).await;
        assert_eq!(store.run_stats().merges, 0);

        write_each(&store, [numbered(7, None)].into_iter()).await;
        store.start_full_merge();
        until_merged(&sim, &store).await;
        assert_eq!((store.run_stats().merges, store.run_stats().runs_max), (2, 1));
    });
}

#[test]
fn a_power_cut_at_any_step_of_a_full_merge_loses_no_row() {
    let sim = Sim::new(2);
    sim.run_until(async {
        let store = restart(&sim).await;
        flush(&sim, &store, (0..90).map(mixed).collect()).await;
        write_each(&store, (90..120).map(mixed).chain((0..6).map(|number| numbered(number, None)))).await;
        let expected = store.range(everything()).await.unwrap().rows;
        let image = sim.disk(0).snapshot();

        for (operations, mode) in (1..).zip(CrashMode::ALL.into_iter().cycle()) {
            sim.kill(0);
            sim.disk(0).restore(&image);
            let store = restart(&sim).await;
            sim.cut_power_after(0, operations, mode);
            store.start_full_merge();
            sim.sleep(Duration::from_secs(2)).await;
            if sim.is_running(0) {
                assert_eq!(store.full_merge_stats().unwrap().completed, 1);
                break;
            }

            let store = restart(&sim).await;
            assert!(
                store.range(everything()).await.unwrap().rows == expected,
                "after {operations} operations"
            );
            assert!(!store.has_gaps() && store.recovery().lost_values == 0);
        }
    });
}

#[test]
fn a_requested_full_merge_begins_again_after_a_restart_until_it_has_ended() {
    let sim = Sim::new(6);
    sim.run_until(async {
        let background = rondel_env::Pace::new(20_000);
        let store = restart_with(&sim, StoreConfig { background, ..config() }, None).await;
        load(&sim, &store, 300, 1500).await;
        write_each(&store, [numbered(250, None)].into_iter()).await;
        store.start_full_merge();
        sim.sleep(Duration::from_secs(2)).await;
        assert_eq!(on_disk(&sim, 250..251).len(), 1);

        let store = restart(&sim).await;
        sim.sleep(Duration::from_secs(20)).await;
        assert_eq!(on_disk(&sim, 250..251).len(), 0);
        assert_eq!(store.full_merge_stats().unwrap().completed, 1);

        let store = restart(&sim).await;
        sim.sleep(Duration::from_secs(20)).await;
        assert_eq!(store.full_merge_stats(), Some(crate::FullMergeStats::default()));
    });
}

#[test]
fn a_full_merge_without_room_names_the_space_that_it_needs() {
    let sim = Sim::new(3);
    sim.run_until(async {
        let store = restart(&sim).await;
        load(&sim, &store, 500, 1500).await;
        store.start_full_merge();
        until_merged(&sim, &store).await;

        leave_free(&sim, 10 << 10).await;
        store.start_full_merge();
        sim.sleep(Duration::from_secs(20)).await;
        let stats = store.run_stats();
        assert!(stats.is_blocked && stats.merge_lacking_bytes > 0, "{stats:?}");

        // The flush makes the log's segments collectable, so their need is named after that of the runs.
        for _ in 0..2 {
            add_free(&sim, store.run_stats().merge_lacking_bytes).await;
            sim.sleep(Duration::from_secs(6)).await;
        }
        assert_eq!((store.full_merge_stats().unwrap().completed, store.run_stats().is_blocked), (2, false));
    });
}

#[test]
fn a_full_merge_begins_every_three_weeks_despite_restarts_unless_nothing_was_written() {
    let sim = Sim::new(4);
    let pass = async |time| {
        sim.skip_time(time);
        sim.sleep(Duration::from_secs(10)).await;
    };
    sim.run_until(async {
        let store = restart(&sim).await;
        flush(&sim, &store, (0..300).map(mixed).collect()).await;
        write_each(&store, [numbered(2, None)].into_iter()).await;
        pass(20 * DAY).await;

        let store = restart(&sim).await;
        pass(DAY / 2).await;
        assert_eq!(on_disk(&sim, 2..3).len(), 1);
        pass(DAY).await;
        assert_eq!(on_disk(&sim, 2..3).len(), 0);

        pass(30 * DAY).await;
        assert_eq!(store.full_merge_stats().unwrap().completed, 1);
        write_each(&store, [numbered(5, None)].into_iter()).await;
        pass(DAY).await;
        assert_eq!(on_disk(&sim, 5..6).len(), 0);
    });
}

#[test]
fn a_full_merge_reports_a_segment_that_it_cannot_read() {
    let sim = Sim::new(5);
    sim.run_until(async {
        let store = restart(&sim).await;
        load(&sim, &store, 200, 1500).await;
        let path = store.log.segments.lock().kept().values().next().unwrap().path.clone();
        (20_000..40_000).step_by(100).for_each(|at| sim.disk(0).flip_bit_at(&path, at));

        store.start_full_merge();
        until_merged(&sim, &store).await;
        assert_eq!(store.full_merge_stats().unwrap().retained_files, 1);
    });
}
