use super::*;
use crate::{
    ByClass, Counts, EarlierFormat, Families, FamilyOf, LogConfig, TableId, TotalChange,
    conformance::{self, CrashReport, OpenIn, Script, crash, settle},
    key,
    row::{self, Body, Row, RowTag},
    weigh,
};
use futures_util::future::join_all;
use proptest::prelude::*;
use rondel_proto::id::Position;
use rondel_sim::{CrashMode, Sim, Spoil};
use std::{collections::BTreeMap, ops::Range};

/// Small limits, so that a short history flushes memtables, and starts and reuses segments.
fn tight(store_files: u32) -> StoreConfig {
    let log = LogConfig {
        segment_bytes: 24 << 10,
        log_bytes_max: 96 << 10,
        store_files,
        flush_slice_bytes: 2 << 10,
        garbage_bytes_min: 12 << 10,
        value_bytes_min: 64,
        ..LogConfig::default()
    };
    StoreConfig {
        cache_bytes: 64 << 10,
        page_cache_bytes: 1 << 20,
        // A small filter is persisted in full after a few flushes.
        filter_bytes: 256 << (store_files - 1).min(2),
        backlog_bytes_max: 40 << 10,
        log,
        ..StoreConfig::default()
    }
}

/// Like `tight`, with all values inline in the data files.
fn with_values_in_files(store_files: u32) -> StoreConfig {
    let mut config = tight(store_files);
    config.log.value_bytes_min = usize::MAX;
    config
}

fn opener(
    env: Env,
    path: std::path::PathBuf,
    files: u32,
) -> impl Fn() -> BoxFuture<Arc<dyn Store>> + Send + Sync {
    move || {
        let (env, path) = (env.clone(), path.clone());
        Box::pin(async move {
            let store = LogStore::open(&env, &path, tight(files)).await.unwrap();
            assert_eq!(store.recovery().loss, None);
            Arc::new(store) as Arc<dyn Store>
        })
    }
}

fn block_on<T>(test: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(test)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn answers_as_the_model_does(seed: u64, steps in 0..200_usize, files in 0..3_u32) {
        block_on(async {
            let directory = tempfile::tempdir().unwrap();
            let open = opener(Env::production(), directory.path().join("store"), 1 << files);
            Script::random(seed, steps).run(&open, true).await;
        });
    }
}

#[test]
fn writers_and_walkers_at_once_see_whole_batches() {
    block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let env = Env::production();
        let open = opener(env.clone(), directory.path().join("store"), 2);
        conformance::race(&env, &open, 2, 4, 300).await;
    });
}

/// The simulator does not catch panics, so this store is a real one.
#[tokio::test]
async fn a_panic_of_an_essential_task_stops_the_store_and_lets_it_close() {
    let dir = tempfile::tempdir().unwrap();
    let env = Env::production();
    let store = LogStore::open(&env, dir.path(), StoreConfig::default()).await.unwrap();

    let serving = store.log.serving.clone();
    store
        .log
        .serving
        .spawn_essential("flush", async move { drop(serving.block::<()>(|| panic!("a bug")).await) });
    drop(store.progress().wait_for(|progress| progress.failed.is_some()).await.unwrap());

    let error = store.close().await.unwrap_err();
    assert!(matches!(error, StoreError::Stopped), "the disk must not be blamed: {error}");
    assert_eq!(env.essential_panic().await.worker, "flush");
}

#[test]
fn a_crash_leaves_whole_batches_and_all_that_were_durable() {
    let report = crash_in_every_mode(0..16);
    assert!(report.deaths > 200 && report.died_opening > 20, "{report:?}");
    assert!(report.found_more > 20 && report.found_less > 20 && report.failed > 20, "{report:?}");
    assert!(report.rolled_back > 5, "{report:?}");
}

#[test]
#[ignore = "a long run: minutes"]
fn many_crashes_leave_whole_batches_and_all_that_were_durable() {
    let report = crash_in_every_mode(100..700);
    assert!(report.crashes() >= 20_000 && report.rolled_back > 100, "{report:?}");
}

fn crash_in_every_mode(seeds: Range<u64>) -> CrashReport {
    let runs = seeds.flat_map(|seed| CrashMode::ALL.iter().map(move |mode| (seed, *mode)));
    runs.map(|(seed, mode)| {
        let open: &OpenIn = &move |env| {
            Box::pin(async move {
                let mut config = tight(1 << (seed % 3));
                config.log.segment_bytes = 12 << 10;
                config.backlog_bytes_max = 16 << 10;
                let earlier_format = [None, None, Some(EarlierFormat::Blocks), Some(EarlierFormat::Plain)]
                    [(seed % 4) as usize];
                let options = StoreOptions { earlier_format, ..StoreOptions::default() };
                let store = LogStore::open_with(&env, Path::new("/data"), config, options).await?;
                assert_eq!(store.recovery().loss, None);
                Ok(Arc::new(store) as Arc<dyn Store>)
            })
        };
        crash(seed, mode, open)
    })
    .fold(CrashReport::default(), CrashReport::and)
}

#[test]
fn a_killed_store_serves_before_its_rows_are_in_the_tables_again() {
    let sim = Sim::new(14);
    let config = || StoreConfig { backlog_bytes_max: 1 << 20, ..tight(4) };
    let rows = |numbers: Range<u64>| numbers.map(|number| numbered(number, Some("a value")).at).collect();
    let open = |sim: &Sim| {
        let env = sim.node_env(0);
        async move { LogStore::open(&env, Path::new("/data"), config()).await.unwrap() }
    };
    sim.run_until(async {
        let store = open(&sim).await;
        let batch = (0..300).map(|number| numbered(number, Some("a value"))).collect();
        settle(&store, store.apply(batch).unwrap()).await;
    });
    sim.kill(0);
    sim.run_until(async {
        let store = open(&sim).await;
        assert_eq!(store.recovery().batches, 1);
        assert!(store.stats().backlog_bytes > 0 && store.stats().log_bytes > 0, "{:?}", store.stats());
        assert_eq!(not_denied(&store, 0..300), 300);
        settle(&store, store.apply(vec![numbered(7, None)]).unwrap()).await;
        // Recovered rows are flushed however few they are. Later rows are not flushed yet.
        while store.stats().backlog_bytes > 1000 {
            sim.sleep(Duration::from_millis(1)).await;
        }
        assert!(store.stats().log_bytes < 1000, "the segments of the life before are not needed any more");
        let read = store.read(rows(0..300)).await.unwrap();
        assert_eq!(read.iter().flatten().count(), 299);
    });
    sim.kill(0);
    sim.run_until(async {
        let store = open(&sim).await;
        assert_eq!((store.recovery().batches, store.recovery().segments), (1, 1));
        let read = store.read(rows(0..300)).await.unwrap();
        assert_eq!(read.iter().flatten().count(), 299);
        store.close().await.unwrap();
    });
}

#[test]
fn rows_that_are_too_many_for_the_memory_of_a_start_are_in_the_tables_before_it() {
    let sim = Sim::new(15);
    let value = Bytes::from(vec![7; 2000]);
    let put = |number| Write { value: Some(value.clone()), ..numbered(number, None) };
    let mut wide = StoreConfig { backlog_bytes_max: 8 << 20, ..with_values_in_files(2) };
    wide.log.log_bytes_max = 8 << 20;
    sim.run_until(async {
        let store = LogStore::open(&sim.node_env(0), Path::new("/data"), wide.clone()).await.unwrap();
        for number in 0..40 {
            settle(&store, store.apply(vec![put(number)]).unwrap()).await;
        }
        assert!(store.stats().backlog_bytes > 80_000, "{:?}", store.stats());
    });
    sim.kill(0);
    sim.run_until(async {
        let store =
            LogStore::open(&sim.node_env(0), Path::new("/data"), with_values_in_files(2)).await.unwrap();
        assert_eq!((store.recovery().batches, store.stats().backlog_bytes), (40, 0));
        let rows = store.read((0..40).map(|number| put(number).at).collect()).await.unwrap();
        assert!(rows.iter().all(|row| row.as_ref() == Some(&value)));
        store.close().await.unwrap();
    });
}

#[test]
fn the_same_seed_takes_the_same_course() {
    let hash = || {
        let sim = Sim::new(5);
        let env = sim.node_env(0);
        let open = opener(env.clone(), "/data".into(), 2);
        sim.run_until(Script::random(9, 300).run(&open, true));
        sim.trace_hash()
    };
    assert_eq!(hash(), hash());
}

#[test]
fn a_full_disk_closes_admission_until_there_is_room() {
    let sim = Sim::new(6);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = LogStore::open(&env, Path::new("/data"), tight(1)).await.unwrap();
        assert_eq!(store.admission(), Admission::Open);
        sim.disk(0).set_capacity(tight(1).disk_reserve_bytes);
        sim.sleep(tight(1).disk_check_every * 2).await;
        assert_eq!(store.admission(), Admission::DiskFull);
        sim.disk(0).set_capacity(1 << 40);
        sim.sleep(tight(1).disk_check_every * 2).await;
        assert_eq!(store.admission(), Admission::Open);
    });
}

/// Another process has filled the disk completely, or used up all file descriptors.
#[test]
fn a_log_that_finds_no_room_goes_on_as_soon_as_there_is_some() {
    let sim = Sim::new(18);
    let env = sim.node_env(0);
    sim.run_until(async {
        // Use growing log files, so that every group needs new space.
        let mut config = tight(1);
        config.log.segment_bytes = 64 << 10;
        let store = LogStore::open(&env, Path::new("/data"), config.clone()).await.unwrap();
        settle(&store, store.apply(vec![numbered(0, Some("before"))]).unwrap()).await;
        for round in 1..4 {
            sim.disk(0).set_capacity(0);
            sim.disk(0).set_refuse_open(true);
            let large = Write { value: Some(vec![7; 50 << 10].into()), ..numbered(round, None) };
            let lsn = store.apply(vec![large]).unwrap();
            sim.sleep(Duration::from_secs(5)).await;
            assert!(store.progress().borrow().durable < lsn, "there is no room for it");
            assert!(store.admission() >= Admission::Full);
            sim.disk(0).set_capacity(1 << 40);
            sim.disk(0).set_refuse_open(false);
            settle(&store, lsn).await;
        }
        sim.sleep(config.disk_check_every * 2).await;
        assert_eq!(store.admission(), Admission::Open);
    });
    sim.kill(0);
    sim.run_until(async {
        let store = LogStore::open(&sim.node_env(0), Path::new("/data"), tight(1)).await.unwrap();
        let read = store.read((0..4).map(|number| numbered(number, None).at).collect()).await.unwrap();
        assert_eq!(read.iter().flatten().count(), 4, "nothing behind a torn end is lost");
        assert!(!store.has_gaps());
        store.close().await.unwrap();
    });
}

#[test]
fn a_lone_writer_has_each_sync_at_once_and_many_share_one() {
    let sim = Sim::new(17);
    let env = sim.node_env(0);
    sim.run_until(async {
        // Avoid a flush, whose disk time the simulator would charge to the next operation.
        let config = StoreConfig { backlog_bytes_max: 4 << 20, ..tight(1) };
        let store = LogStore::open(&env, Path::new("/data"), config).await.unwrap();
        let write = async |numbers: Range<u64>| {
            for number in numbers {
                settle(&store, store.apply(vec![numbered(number, Some("a value"))]).unwrap()).await;
            }
        };
        let began = sim.elapsed();
        write(0..50).await;
        let alone = sim.elapsed() - began;
        assert_eq!(store.stats().commits, 50);
        let began = sim.elapsed();
        join_all((1..65).map(|writer| write(writer * 100..writer * 100 + 20))).await;
        let together = sim.elapsed() - began;
        assert_eq!(store.stats().batches, 50 + 64 * 20);
        assert!(store.stats().commits < 50 + 2 * 20, "{:?}", store.stats());
        assert!(together < alone, "1280 writes together take {together:?}, 50 alone {alone:?}");
        store.close().await.unwrap();
    });
}

#[test]
fn what_nobody_waits_for_rests_until_somebody_does_or_its_time_is_up() {
    let sim = Sim::new(16);
    let env = sim.node_env(0);
    let rest = tight(1).lazy_sync_within;
    let soon = Duration::from_millis(100);
    sim.run_until(async {
        let store = LogStore::open(&env, Path::new("/data"), tight(1)).await.unwrap();
        let put = |number| vec![numbered(number, Some("a value"))];
        let lazily =
            |numbers: Range<u64>| numbers.fold(Lsn(0), |_, number| store.apply_lazily(put(number)).unwrap());
        let durable = async |lsn| {
            let began = sim.elapsed();
            store.progress().wait_for(|now| now.durable >= lsn).await.unwrap();
            sim.elapsed() - began
        };

        let last = lazily(0..20);
        assert_eq!(
            store.peek(&numbered(7, None).at),
            Peek::Known(Some("a value".into())),
            "it is seen at once"
        );
        sim.sleep(rest - Duration::from_millis(1)).await;
        assert_eq!((store.progress().borrow().durable, store.stats().commits), (Lsn(0), 0));
        assert!(durable(last).await < soon);
        assert_eq!((store.stats().commits, store.stats().batches), (1, 20), "all with one sync");

        let before = lazily(20..40);
        assert!(before < store.apply(put(40)).unwrap());
        assert!(durable(before).await < soon, "the next that somebody waits for takes them along");

        let before = lazily(41..60);
        assert_eq!(store.apply(Vec::new()).unwrap(), before);
        assert!(durable(before).await < soon, "an empty batch says that somebody waits");

        let last = lazily(60..80);
        let began = sim.elapsed();
        store.close().await.unwrap();
        assert!(sim.elapsed() - began < soon, "closing waits for no time to be up");
        assert_eq!(store.progress().borrow().durable, last);
    });
}

#[test]
fn the_log_stays_bounded_while_one_row_is_written_over_and_over() {
    let sim = Sim::new(7);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = LogStore::open(&env, Path::new("/data"), tight(1)).await.unwrap();
        let at = RowKey { table: TableId(0), position: Position(9), key: Bytes::new() };
        for round in 0..1200_u32 {
            let value = Bytes::from(vec![round.to_le_bytes()[0]; 4 << 10]);
            let lsn = store.apply(vec![Write { at: at.clone(), value: Some(value) }]).unwrap();
            settle(&store, lsn).await;
            while store.admission() == Admission::Full {
                sim.sleep(Duration::from_millis(1)).await;
            }
            assert!(store.stats().log_bytes <= 96 << 10, "round {round}: {:?}", store.stats());
        }
        // Over a megabyte was written without filling the memtable.
        assert!(store.stats().written_bytes > 1 << 20);
        let files = env.disk().list(Path::new("/data/log")).unwrap();
        assert!(files.len() <= 12, "{} files", files.len());
        store.close().await.unwrap();
    });
}

#[test]
fn a_flush_has_no_time_while_the_log_is_nearly_full_though_memory_is_empty() {
    let sim = Sim::new(8);
    let env = sim.node_env(0);
    sim.run_until(async {
        let store = LogStore::open(&env, Path::new("/data"), tight(1)).await.unwrap();
        assert_eq!(store.log.room(), 100);
        // This row gets its own segment, which a flush does not free because it is the newest.
        let at = numbered(1, None).at;
        let lsn = store.apply(vec![Write { at, value: Some(vec![1; 90 << 10].into()) }]).unwrap();
        settle(&store, lsn).await;
        sim.sleep(Duration::from_secs(1)).await;
        assert_eq!((store.log.room_in_memory(), store.log.room()), (100, 0));
        store.close().await.unwrap();
    });
}

fn numbered(number: u64, value: Option<&'static str>) -> Write {
    let position = Position(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let key = Bytes::from(format!("key {number:06}"));
    Write {
        at: RowKey { table: TableId(0), position, key },
        value: value.map(|value| Bytes::from_static(value.as_bytes())),
    }
}

/// A row with a checksum, whose value is long enough to stay in the log.
fn sound(number: u64) -> Write {
    sound_with(number, number)
}

/// Like `sound`, with a value derived from `text`.
fn sound_with(number: u64, text: u64) -> Write {
    let at = numbered(number, None).at;
    let item = Bytes::from(noise(text ^ number << 32, 300));
    let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body: Body::Item(item) };
    Write { value: Some(row.encode(&at)), at }
}

/// Returns incompressible bytes that depend only on `seed`.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = rondel_env::Rng::from_seed(seed);
    std::iter::repeat_with(|| rng.u64().to_le_bytes()).flatten().take(len).collect()
}

/// Opens a store that keeps its rows in B-trees, unless it already has runs.
async fn open_as(env: &Env, config: StoreConfig, format: EarlierFormat) -> LogStore {
    let options = StoreOptions { earlier_format: Some(format), ..StoreOptions::default() };
    LogStore::open_with(env, Path::new("/data"), config, options).await.unwrap()
}

async fn open_btrees(env: &Env, config: StoreConfig) -> Result<LogStore, OpenError> {
    let options = StoreOptions { earlier_format: Some(EarlierFormat::Blocks), ..StoreOptions::default() };
    LogStore::open_with(env, Path::new("/data"), config, options).await
}

/// Counts the rows that `peek` does not report as absent.
fn not_denied(store: &LogStore, numbers: Range<u64>) -> usize {
    numbers.filter(|number| store.peek(&numbered(*number, None).at) != Peek::Known(None)).count()
}

mod bad_blocks;
mod compression;
mod dead_entries;
mod deleted_files;
mod filters;
mod full_disk;
mod full_merge;
mod large_disk;
mod large_values;
mod lost_files;
mod many_prefixes;
mod patches;
mod room;
mod runs;
mod salvage;
mod scrubber;
mod sequence;
mod values;

/// Totals match the rows, whether those are in memtables, in data files or from an earlier incarnation.
#[test]
fn totals_are_those_of_what_is_there() {
    const TABLE: TableId = TableId(16);
    let families = Families::of([(TABLE, (|key: &[u8]| usize::from(key.len() > 1)) as FamilyOf)]);
    let put = |rows: &mut BTreeMap<u8, Bytes>, number: u8, value: Option<Bytes>| {
        let key = Bytes::from(vec![number % 3, number]);
        let at = RowKey { table: TABLE, position: Position(u64::from(number) << 56), key: key.clone() };
        let before = rows.get(&number).and_then(|row| weigh(2, row));
        let after = value.as_ref().and_then(|row| weigh(2, row));
        match value.clone() {
            Some(value) => drop(rows.insert(number, value)),
            None => drop(rows.remove(&number)),
        }
        (Write { at, value }, TotalChange::of(TABLE, &key.slice(..1), before, after).collect::<Vec<_>>())
    };
    block_on(async {
        let directory = tempfile::tempdir().unwrap();
        let (env, path) = (Env::production(), directory.path().join("store"));
        let config = || StoreConfig { families: families.clone(), ..tight(4) };
        let mut store = LogStore::open(&env, &path, config()).await.unwrap();
        let (mut rows, mut seen) = (BTreeMap::new(), 0_usize);
        for step in 0..1200_usize {
            let number = u8::try_from(step * 7 % 200).unwrap();
            let at = RowKey {
                table: TABLE,
                position: Position(u64::from(number) << 56),
                key: Bytes::from(vec![number % 3, number]),
            };
            let item = Bytes::from(vec![1; step * 31 % 400]);
            let row = Row { tag: RowTag::ITEM, n_val: 2 + number % 2, mine: None, body: Body::Item(item) };
            let since_ms = (step % 5 == 0).then_some(if step % 2 == 0 { row::GONE } else { 7 });
            let notes = row::Notes { digest: Some(step as u64), since_ms };
            let value = (step % 11 != 0).then(|| row.encode_with(&at, notes));
            let (write, totals) = put(&mut rows, number, value);
            store.apply_counted(vec![write], Counts { sums: &[], totals: &totals }, false).unwrap();
            if step % 100 != 99 {
                continue;
            }
            if step % 300 == 299 {
                store.close().await.unwrap();
                store = LogStore::open(&env, &path, config()).await.unwrap();
            }
            let mut expected = vec![ByClass::new(); 3];
            for (number, row) in &rows {
                if let Some((n, total)) = weigh(2, row) {
                    let sum = expected[usize::from(number % 3)].entry(n).or_default();
                    *sum = sum.plus(total);
                }
            }
            let beginnings: Vec<_> = (0..3_u8).map(|family| Bytes::from(vec![family])).collect();
            let totals = loop {
                match store.totals(TABLE, beginnings.clone()).await.unwrap() {
                    Some(totals) => break totals,
                    // The recovered rows are still being flushed.
                    None => env.sleep(Duration::from_millis(1)).await,
                }
            };
            let counted = totals.into_iter().map(|of| of.into_iter().filter(|(_, total)| total.items > 0));
            assert_eq!(
                counted.map(Iterator::collect::<ByClass>).collect::<Vec<_>>(),
                expected,
                "step {step}"
            );
            seen += 1;
        }
        assert_eq!(seen, 12);
    });
}
