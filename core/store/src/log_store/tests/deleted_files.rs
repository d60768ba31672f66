//! Tests for files that another program deletes or truncates under a running store.

use super::*;
use crate::until_durable;

const STORE: &str = "/data/store";
const LOG: &str = "/data/store/log";
const ROWS: u64 = 20;

async fn open(sim: &Sim) -> LogStore {
    let mut config = StoreConfig { cache_bytes: 0, backlog_bytes_max: 1 << 20, ..tight(2) };
    config.log.segment_bytes = 10 << 10;
    LogStore::open(&sim.node_env(0), Path::new(STORE), config).await.unwrap()
}

/// Returns a store with unflushed rows in several segments, beside another file of its node.
async fn filled(sim: &Sim) -> LogStore {
    let store = open(sim).await;
    store.log.serving.env.disk().open(Path::new("/data/identity"), true).unwrap();
    for number in 0..ROWS {
        settle(&store, store.apply(vec![sound(number)]).unwrap()).await;
    }
    // The background work of a new store ends meanwhile.
    sim.sleep(Duration::from_secs(1)).await;
    assert!(store.log.segments.lock().needed_files().count() > 1);
    store
}

async fn has_all_rows(store: &LogStore) -> bool {
    let read = store.read((0..ROWS).map(|number| sound(number).at).collect()).await.unwrap();
    read.into_iter().eq((0..ROWS).map(|number| sound(number).value))
}

async fn assert_stops_and_names(sim: &Sim, store: &LogStore, path: &str) {
    sim.sleep(2 * store.log.serving.config.disk_check_every).await;
    let failed = store.progress().borrow().failed.clone();
    assert!(matches!(&failed, Some(StoreError::Damaged(why)) if why.contains(path)), "{path}: {failed:?}");
}

async fn assert_survives_a_crash(sim: &Sim) {
    sim.crash(0, CrashMode::LoseAll);
    let store = open(sim).await;
    assert!(!store.has_gaps());
    assert!(has_all_rows(&store).await);
}

#[test]
fn a_write_into_a_deleted_log_fails_and_earlier_ones_survive() {
    // The larger batch needs a new segment.
    for rows in [1, ROWS] {
        let sim = Sim::new(1);
        sim.run_until(async {
            let store = filled(&sim).await;
            sim.disk(0).remove_directory(Path::new(LOG));

            let lsn = store.apply((ROWS..ROWS + rows).map(sound).collect()).unwrap();
            until_durable(&store, lsn).await.unwrap_err();
            assert_stops_and_names(&sim, &store, LOG).await;
            assert_survives_a_crash(&sim).await;
        });
    }
}

#[test]
fn an_idle_store_notices_a_deletion_and_restores_its_open_files() {
    for path in [LOG, "/data/store/log/log-000000", "/data/store/rows-001.redb", STORE] {
        for is_flushed in [false, true] {
            let sim = Sim::new(2);
            sim.run_until(async {
                let store = filled(&sim).await;
                if is_flushed {
                    store.log.request_flush();
                    sim.sleep(Duration::from_secs(1)).await;
                    assert!(!store.log.segments.lock().kept().is_empty());
                    assert!(has_all_rows(&store).await, "reading opens the retained segments");
                }

                sim.disk(0).remove_directory(Path::new(path));
                assert_stops_and_names(&sim, &store, path).await;
                assert_survives_a_crash(&sim).await;
            });
        }
    }
}

#[test]
fn a_deletion_just_before_a_shutdown_loses_nothing() {
    let sim = Sim::new(3);
    sim.run_until(async {
        let store = filled(&sim).await;
        sim.disk(0).remove_directory(Path::new(LOG));
        store.close().await.unwrap_err();
        assert_survives_a_crash(&sim).await;
    });
}

#[test]
fn a_deleted_data_directory_stops_the_store_and_stays_deleted() {
    let sim = Sim::new(4);
    sim.run_until(async {
        let store = filled(&sim).await;
        sim.disk(0).remove_directory(Path::new("/data"));
        assert_stops_and_names(&sim, &store, STORE).await;
        assert!(sim.disk(0).read_files(|_| true).is_empty());
    });
}

#[test]
fn a_power_cut_during_the_restore_never_hides_a_loss() {
    for (operations, mode) in (0..).step_by(2).zip(CrashMode::ALL.into_iter().cycle()) {
        assert!(operations < 200, "the restore never completes");
        let sim = Sim::new(5);
        let is_whole = sim.run_until(async {
            let store = filled(&sim).await;
            sim.disk(0).remove_directory(Path::new(LOG));
            sim.cut_power_after(0, operations, mode);
            sim.sleep(2 * store.log.serving.config.disk_check_every).await;
            sim.crash(0, mode);

            let store = open(&sim).await;
            assert!(store.has_gaps() || has_all_rows(&store).await, "{mode:?} after {operations}");
            !store.has_gaps()
        });
        if is_whole {
            return;
        }
    }
}

#[test]
fn a_truncated_segment_stops_the_store_and_the_next_start_knows_the_loss() {
    // A write extends the file again, so that its length shows nothing.
    for (age, len, writes) in [(0, 0, true), (0, 8200, true), (0, 0, false), (1, 0, false)] {
        let sim = Sim::new(6);
        sim.run_until(async {
            let store = filled(&sim).await;
            // The write below must not start a new segment.
            let segments = || store.log.segments.lock().needed_files().count();
            let before = segments();
            while segments() == before {
                settle(&store, store.apply(vec![sound(0)]).unwrap()).await;
            }
            let segment = store.log.segments.lock().needed_files().nth_back(age).unwrap();
            segment.file.set_len(len).unwrap();
            segment.file.sync().unwrap();

            if writes {
                let lsn = store.apply(vec![Write { value: None, ..sound(ROWS) }]).unwrap();
                until_durable(&store, lsn).await.unwrap_err();
            }
            assert_stops_and_names(&sim, &store, &format!("{} was truncated", segment.path.display())).await;

            sim.crash(0, CrashMode::LoseAll);
            assert_eq!(open(&sim).await.stats().gap_ppm, 1_000_000);
        });
    }
}

#[test]
fn the_first_write_into_a_truncated_segment_fails() {
    let sim = Sim::new(7);
    sim.run_until(async {
        let store = open(&sim).await;
        let segments = Vec::from_iter(store.log.segments.lock().needed_files());
        for segment in segments {
            segment.file.set_len(0).unwrap();
        }

        until_durable(&store, store.apply(vec![sound(0)]).unwrap()).await.unwrap_err();
    });
}
