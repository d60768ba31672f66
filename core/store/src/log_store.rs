//! The log-structured backend: a write-ahead log and memtables in front of the data files.
//!
//! A batch enters the active memtable and the log's queue in one step. Background tasks do the rest:
//!
//! * The log task writes everything queued as one group commit, without delay if a writer is waiting (`queue`).
//! * The fold task replaces durable values in the memtables with value pointers into the log.
//! * The flush task writes a full folded memtable to the data files in sorted slices. One transaction per file commits
//!   them with the last applied batch number, after which recovery no longer needs their segments. Flushes compete with
//!   requests for CPU, so they are paced by how full the memtables are.
//! * Merge tasks keep the number of sorted runs low (`merging`).
//! * The log garbage collector frees segments that hold few live values.
//! * A full merge makes those two remove all dead values (`full_merge`).
//!
//! [`Admission`] control bounds memory and log size. The log itself never waits for a flush.

use super::{
    Admission, BoundedRow, ChangedKeys, FullMergeStats, Lsn, OpenError, Peek, Progress, RangeQuery, RowKey,
    RunStats, ScanSlice, SequenceCursor, Slice, Store, StoreConfig, StoreError, StoreOptions, StoreStats,
    TableId, UntrackedError, ValueFilter, ValueLogStats, Write,
    files::StoreFiles,
    gaps::{Gap, Gaps},
    hash_tree::{CellSums, SumChange},
    log::{
        Recovery,
        bases::Bases,
        locations::Locations,
        recovery::{Recovered, io_error, recover},
        segment::Segments,
        values::Values,
        writer::{Batch, Writer},
    },
    memtable::Change,
    pointer_cache::PointerCache,
    runs::RunFolder,
    scrub,
    serving::Serving,
    space::bytes_of,
    stamp::Stamp,
    tables::Layout,
    totals::{ByClass, Counts},
    view::Taking,
};
use bytes::Bytes;
use collector::Collector;
use full_merge::{FullMerges, Initiator};
use parking_lot::Mutex;
use queue::Queue;
use rondel_env::{BoxFuture, Env, TaskHandle};
use rondel_proto::{boxed, id::Position};
use std::{
    fmt,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{Notify, oneshot, watch};

/// Delay before the log retries after running out of disk space or file descriptors.
const SHORTAGE_PAUSE: Duration = Duration::from_secs(1);

/// A store with a write-ahead log in front of redb data files.
#[derive(Debug)]
pub struct LogStore {
    log: Arc<Log>,
    recovery: Recovery,
    opening: Duration,
    scrubber: TaskHandle,
}

struct Log {
    serving: Arc<Serving>,
    segments: Arc<Mutex<Segments>>,
    queue: Mutex<Queue>,
    /// The log locations of rows that are not yet folded.
    locations: Arc<Mutex<Locations>>,
    /// The bases of patches, or `None` if the store writes none.
    bases: Option<Bases>,
    /// Size of the last group commit, in bytes.
    group_bytes: AtomicU64,
    /// Accumulated pacing delays that were each too short to sleep.
    pause_owed_us: AtomicU64,
    /// Whether the log is temporarily unwritable. Client writes are refused meanwhile.
    waits: AtomicBool,
    /// Whether `waits` is due to a full disk, as opposed to a lack of file descriptors.
    lacks_room: AtomicBool,
    /// Held while the log task runs.
    writing: tokio::sync::Mutex<()>,
    /// Serializes folds.
    folding: tokio::sync::Mutex<()>,
    collector: Collector,
    full_merges: FullMerges,
    /// The layout of each data file.
    layouts: Mutex<Vec<Layout>>,
    run_folder: Arc<RunFolder>,
    run_stats: Mutex<RunStats>,
    /// A copy of [`RunStats::runs_max`], which every write checks.
    runs_max: AtomicU64,
    /// Whether a flush was requested before the memtable is full.
    flush_asked: AtomicBool,
    /// Whether a row was written or removed since the last flush began, which may have left a dead value in the log.
    has_unflushed_rows: AtomicBool,
    /// The store is idle, for compaction, while it has accepted fewer bytes of writes than this since it was opened.
    idle_until_bytes: AtomicU64,
    /// Held during garbage collection of a segment.
    collecting: tokio::sync::Mutex<()>,
    gaps: Gaps,
    /// Rebuilt ranges that are yet to be cleared in the data files.
    filled: Mutex<Vec<Filled>>,
    /// Callers of `lose_all` that wait for it to become durable.
    losers: Mutex<Vec<oneshot::Sender<Result<(), StoreError>>>>,
    /// Paths of corrupt data files that have been replaced.
    aside: Mutex<Vec<PathBuf>>,
    /// The number of batches of earlier incarnations. A batch's log number is `base` plus its LSN.
    base: u64,
    /// Tells this incarnation's cursors from those of all others.
    incarnation: u64,
    /// Serializes the taking of cursors.
    taking_cursor: tokio::sync::Mutex<()>,
    /// Wakes the log task.
    write: Arc<Notify>,
    /// Wakes the fold task.
    fold: Arc<Notify>,
    /// Wakes the flush task.
    flush: Arc<Notify>,
    /// Wakes the log garbage collector.
    collect: Arc<Notify>,
    /// Notified after each group commit, and when the log stops.
    written: Notify,
    /// Wakes the preallocation task, normally when the newest segment is half full.
    prepare: Arc<Notify>,
}

/// Rebuilt ranges, and the caller that waits for them to be durably cleared.
struct Filled {
    gaps: Vec<Gap>,
    noted: oneshot::Sender<Result<(), StoreError>>,
}

impl fmt::Debug for Log {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Log")
            .field("serving", &self.serving)
            .field("base", &self.base)
            .finish_non_exhaustive()
    }
}

impl LogStore {
    /// Opens or creates the store in `directory`. Unflushed batches are replayed from the log into memory, and normally
    /// flushed in the background.
    ///
    /// # Errors
    /// [`OpenError`]. A failed open loses no further data and can be retried.
    pub async fn open(env: &Env, directory: &Path, config: StoreConfig) -> Result<Self, OpenError> {
        Self::open_with(env, directory, config, StoreOptions::default()).await
    }

    /// Like [`LogStore::open`], with further options.
    ///
    /// # Errors
    /// As for [`LogStore::open`].
    #[boxed]
    pub async fn open_with(
        env: &Env,
        directory: &Path,
        config: StoreConfig,
        options: StoreOptions,
    ) -> Result<Self, OpenError> {
        let began = env.now();
        let disk = env.disk();
        let at = directory.to_owned();
        let with = config;
        let new_log = env.random_u128();
        let opened = env.block(move || {
            let mut files = StoreFiles::open(&disk, &at, &with, options)?;
            loop {
                let opened = recover(Arc::clone(&disk), &at.join("log"), &files, &with, new_log).and_then(
                    |recovered| {
                        let schedule = full_merge::read_schedule(&files)?;
                        Ok((files.snapshots()?, Gaps::new(files.gaps()?), schedule, recovered))
                    },
                );
                match (opened, files.first_corrupt()) {
                    (Ok((snapshots, gaps, schedule, recovered)), _) => {
                        // Recovery has committed to every data file, so a power cut can't bring an older list of runs back.
                        files.clear_unlisted_runs(&*disk)?;
                        return Ok((Arc::new(files), snapshots, gaps, schedule, recovered, with));
                    }
                    (Err(error @ StoreError::Damaged(_)), Some(lost)) => {
                        let replaced = files.replace_corrupt(&*disk, lost, &error)?;
                        files = replaced.ok_or_else(|| OpenError::from_store(&at, error))?;
                    }
                    (Err(error), _) => return Err(OpenError::from_store(&at, error)),
                }
            }
        });
        let (files, snapshots, gaps, schedule, recovered, config) =
            opened.await.map_err(|lost| OpenError::lost(directory, lost))??;
        let Recovered { recovery, last, rows, segments, log, tail, sequence_number } = recovered;

        let [write, fold, flush, collect, prepare] = [(); 5].map(|()| Arc::new(Notify::new()));
        let wakes = [&write, &fold, &flush, &collect, &prepare].map(Arc::clone).to_vec();
        let segments = Arc::new(Mutex::new(segments));
        let values = Values::new(env.disk(), Arc::clone(&segments), log);
        let pointers = PointerCache::new(options.pointer_cache_bytes(config.cache_bytes));
        let tables = (snapshots, files.writing().clone(), Some((values, pointers)));
        let serving = Serving::new(env, &directory.join("log"), config.clone(), tables, wakes, true).await;
        serving.counts.file_bytes.store(files.bytes(), Relaxed);

        serving.view.resume_sequence(sequence_number);
        let left = (!rows.is_empty()).then(|| serving.view.take_back(rows));
        let compresses = files.layout() != Layout::Plain;
        let bases = compresses.then(Bases::default);
        let writer = Writer::new(env.clone(), Arc::clone(&segments), config.log, tail, last, compresses)
            .with_bases(bases.clone());
        let log = Arc::new(Log {
            serving,
            segments,
            queue: Mutex::default(),
            locations: Arc::default(),
            bases,
            group_bytes: AtomicU64::new(0),
            pause_owed_us: AtomicU64::new(0),
            waits: AtomicBool::new(false),
            lacks_room: AtomicBool::new(false),
            writing: tokio::sync::Mutex::default(),
            folding: tokio::sync::Mutex::default(),
            collector: Collector::new(files.live_values()),
            full_merges: FullMerges::new(schedule.unwrap_or_else(|| env.wall_ms())),
            layouts: Mutex::default(),
            run_folder: Arc::clone(files.run_folder()),
            run_stats: Mutex::default(),
            runs_max: AtomicU64::new(0),
            flush_asked: AtomicBool::new(false),
            has_unflushed_rows: AtomicBool::new(false),
            idle_until_bytes: AtomicU64::new(0),
            collecting: tokio::sync::Mutex::default(),
            aside: Mutex::new(files.aside().to_vec()),
            gaps,
            filled: Mutex::default(),
            losers: Mutex::default(),
            base: last,
            incarnation: (new_log >> 64) as u64,
            taking_cursor: tokio::sync::Mutex::default(),
            write,
            fold,
            flush,
            collect,
            written: Notify::new(),
            prepare,
        });
        log.count_data(&files);

        let serving = &log.serving;
        env.spawn_thread("store-log", serving.supervise("write-ahead-log", Arc::clone(&log).write(writer)));
        serving.spawn_essential("memtable-fold", Arc::clone(&log).fold());
        serving.spawn_essential("flush", Arc::clone(&log).flush(files, left));
        serving.spawn_essential("log-gc", Arc::clone(&log).collect());
        serving.spawn_essential("log-preallocation", Arc::clone(&log).prepare());

        let at_once = recovery.lost_values > 0;
        let scrub = move |(serving, directory)| scrub::run(serving, directory, at_once);
        let scrubber = env.worker(scrub::WORKER).spawn((Arc::clone(serving), directory.to_owned()), scrub);
        Ok(Self { log, recovery, opening: env.now() - began, scrubber })
    }

    /// Returns the outcome of log recovery.
    #[must_use]
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }
}

impl Log {
    fn batch(&self, lsn: Lsn, changes: &[Change]) -> Batch {
        Batch { number: self.base + lsn.0, changes: changes.to_vec() }
    }

    /// Requests an immediate commit of all queued batches, including lazy ones.
    fn hurry(&self) {
        if self.queue.lock().hurry() {
            self.write.notify_one();
        }
    }
}

/// The segment preallocation task.
impl Log {
    async fn prepare(self: Arc<Self>) {
        loop {
            self.prepare.notified().await;
            if self.serving.view.taking() != Taking::Yes {
                return;
            }
            let new = {
                let mut segments = self.segments.lock();
                segments.wants_spare().then(|| segments.reserve())
            };
            if let Some(new) = new {
                let filled_bytes = new.bytes;
                match self.serving.block(move || new.make().map_err(io_error)).await {
                    Ok(file) => {
                        self.serving.counts.written_bytes.fetch_add(filled_bytes, Relaxed);
                        self.segments.lock().give_back(vec![file]);
                    }
                    // The log creates a file on demand, and any disk fault surfaces there.
                    Err(error) => tracing::warn!(%error, "can't prepare a file for the log"),
                }
            }
        }
    }
}

impl LogStore {
    /// Makes a batch visible and enqueues it through `queue`, which returns whether to wake the log task.
    fn take(
        &self,
        batch: Vec<Write>,
        counts: Counts<'_>,
        queue: impl FnOnce(&mut Queue, Batch) -> bool,
    ) -> Result<Lsn, StoreError> {
        let (log, bytes, mut look) = (&self.log, bytes_of(&batch), false);
        let has_rows = batch.iter().any(|write| write.at.table.holds_rows());
        let may_leave_garbage = has_rows || batch.iter().any(|write| write.value.is_none());
        let replaced = log.serving.findings.replaced_by(&batch);
        let lsn = log.serving.view.apply(batch, counts, |lsn, changes| {
            look = queue(&mut log.queue.lock(), log.batch(lsn, changes));
        })?;
        log.serving.findings.forget(&replaced);
        log.serving.space.took(bytes);
        if has_rows {
            log.has_unflushed_rows.store(true, Relaxed);
        }
        if may_leave_garbage {
            log.full_merges.has_new_writes.store(true, Relaxed);
        }
        if look {
            log.write.notify_one();
        }
        if log.is_fold_due() {
            log.fold.notify_one();
        }
        Ok(lsn)
    }
}

impl Store for LogStore {
    fn apply(&self, batch: Vec<Write>) -> Result<Lsn, StoreError> {
        self.apply_summed(batch, &[], false)
    }

    fn apply_lazily(&self, batch: Vec<Write>) -> Result<Lsn, StoreError> {
        self.apply_summed(batch, &[], true)
    }

    fn apply_summed(&self, batch: Vec<Write>, sums: &[SumChange], lazily: bool) -> Result<Lsn, StoreError> {
        self.apply_counted(batch, Counts { sums, totals: &[] }, lazily)
    }

    fn apply_counted(&self, batch: Vec<Write>, counts: Counts<'_>, lazily: bool) -> Result<Lsn, StoreError> {
        if lazily {
            let now = self.log.serving.env.now();
            return self.take(batch, counts, |queue, batch| queue.push_lazily(batch, now));
        }
        let is_empty = batch.is_empty();
        let lsn = self.take(batch, counts, |queue, batch| {
            queue.push(batch);
            true
        })?;
        if is_empty {
            self.log.hurry();
        }
        Ok(lsn)
    }

    fn settle_sums(&self) {
        // Memtables hold the hash changes that writers reported. A flush derives them from the rows.
        self.log.request_flush();
    }

    fn sum(&self, table: TableId, range: (Position, Position), above: u8) -> Option<(u64, u64)> {
        self.log.serving.view.sum(table, range, above)
    }

    fn sums(&self, table: TableId, range: (Position, Position), above: u8) -> Option<CellSums> {
        self.log.serving.view.sums(table, range, above)
    }

    fn totals(
        &self,
        table: TableId,
        beginnings: Vec<Bytes>,
    ) -> BoxFuture<Result<Option<Vec<ByClass>>, StoreError>> {
        self.log.serving.totals(table, beginnings)
    }

    fn progress(&self) -> watch::Receiver<Progress> {
        self.log.serving.progress.subscribe()
    }

    fn peek(&self, at: &RowKey) -> Peek {
        self.log.serving.view.peek(at)
    }

    fn read_now(&self, at: &RowKey) -> Option<Bytes> {
        self.log.serving.view.read_now(at)
    }

    fn look(&self, at: &RowKey) -> Option<Option<Bytes>> {
        self.log.serving.look(at)
    }

    fn read(&self, rows: Vec<RowKey>) -> BoxFuture<Result<Vec<Option<Bytes>>, StoreError>> {
        let reads_items = rows.iter().any(|at| at.table.holds_rows());
        self.log.read_past_corruption(reads_items, move |log| log.serving.read(rows.clone()))
    }

    fn look_bounded(&self, at: &RowKey, bytes_max: usize) -> Option<BoundedRow> {
        // The reader pool repeats a read that has failed, and handles the error.
        self.log.serving.view.look_bounded(at, bytes_max).ok()
    }

    fn read_bounded(
        &self,
        rows: Vec<RowKey>,
        bytes_max: usize,
    ) -> BoxFuture<Result<Vec<BoundedRow>, StoreError>> {
        let reads_items = rows.iter().any(|at| at.table.holds_rows());
        self.log.read_past_corruption(reads_items, move |log| {
            log.serving.in_readers(rows.clone(), move |view, rows| view.read_bounded(rows, bytes_max))
        })
    }

    fn read_within(
        &self,
        rows: Vec<RowKey>,
        bytes_max: usize,
    ) -> BoxFuture<Result<Vec<Option<Bytes>>, StoreError>> {
        let reads_items = rows.iter().any(|at| at.table.holds_rows());
        self.log
            .read_past_corruption(reads_items, move |log| log.serving.read_within(rows.clone(), bytes_max))
    }

    fn range(&self, query: RangeQuery) -> BoxFuture<Result<Slice, StoreError>> {
        self.range_since(query, 0)
    }

    fn read_progress(&self) -> BoxFuture<()> {
        Box::pin(Arc::clone(&self.log.serving.readers).progress())
    }

    fn range_since(&self, query: RangeQuery, since_ms: u64) -> BoxFuture<Result<Slice, StoreError>> {
        let since = if query.table.holds_rows() { Stamp::OLDEST } else { Stamp::from_ms(since_ms) };
        self.log.read_past_corruption(query.table.holds_rows(), move |log| {
            log.serving.range(query.clone(), since)
        })
    }

    fn take_cursor(&self) -> BoxFuture<Result<Option<SequenceCursor>, StoreError>> {
        Box::pin(Arc::clone(&self.log).take_cursor())
    }

    fn changed_keys(
        &self,
        query: RangeQuery,
        since: SequenceCursor,
    ) -> BoxFuture<Result<Result<ChangedKeys, UntrackedError>, StoreError>> {
        Box::pin(Arc::clone(&self.log).changed_keys(query, since))
    }

    fn note_collected(&self, at: &RowKey) {
        self.log.serving.view.note_collected(at);
    }

    fn live_entries(
        &self,
        query: RangeQuery,
        before: Bytes,
        now_ms: u64,
    ) -> BoxFuture<Result<Slice, StoreError>> {
        if !query.table.holds_entries() {
            return self.range(query);
        }
        self.log.read_past_corruption(false, move |log| {
            log.serving.live_entries(query.clone(), before.clone(), now_ms)
        })
    }

    fn last_entries(
        &self,
        query: RangeQuery,
        before: Bytes,
        now_ms: u64,
    ) -> BoxFuture<Result<Slice, StoreError>> {
        self.log.read_past_corruption(false, move |log| {
            log.serving.last_entries(query.clone(), before.clone(), now_ms)
        })
    }

    fn scan(&self, query: RangeQuery, needs_value: ValueFilter) -> BoxFuture<Result<ScanSlice, StoreError>> {
        self.log.read_past_corruption(query.table.holds_rows(), move |log| {
            log.serving.scan(query.clone(), Arc::clone(&needs_value))
        })
    }

    fn admission(&self) -> Admission {
        let serving = &self.log.serving;
        let memory = serving.space.admission(serving.view.memtable_bytes(), serving.config.backlog_bytes_max);
        let log = match self.log.waits.load(Relaxed) {
            true if self.log.lacks_room.load(Relaxed) => Admission::DiskFull,
            true => Admission::Full,
            false => serving.space.admission(self.log.log_bytes(), self.log.log_bytes_max()),
        };
        let runs = match self.log.runs_max.load(Relaxed) {
            ..=RunStats::SLOW_RUNS => Admission::Open,
            RunStats::FULL_RUNS.. => Admission::Full,
            _ => Admission::Slow,
        };
        memory.max(log).max(runs)
    }

    fn write_delay(&self) -> Duration {
        self.log.write_delay()
    }

    fn run_stats(&self) -> RunStats {
        let folder = &self.log.run_folder;
        let write_lacking_bytes = self.log.serving.space.lacking_bytes();
        let mut stats = *self.log.run_stats();

        // A full merge also waits for the log and the flush, which don't know how much room they lack.
        let log_waits = self.log.waits.load(Relaxed) && self.log.lacks_room.load(Relaxed);
        let is_unexplained = (log_waits || stats.is_blocked) && stats.merge_lacking_bytes == 0;
        if is_unexplained && self.log.full_merges.stats().is_running {
            stats.is_blocked = true;
            stats.merge_lacking_bytes = write_lacking_bytes;
        }

        RunStats {
            index_cache_bytes: folder.cache_capacity(),
            index_reads: folder.index_reads.load(Relaxed),
            skipped_entries: self.log.serving.view.skipped_entries(),
            write_lacking_bytes,
            ..stats
        }
    }

    fn start_full_merge(&self) {
        self.log.request_full_merge(Initiator::Operator);
    }

    fn full_merge_stats(&self) -> Option<FullMergeStats> {
        let lacking_bytes = self.run_stats().merge_lacking_bytes;
        Some(FullMergeStats { lacking_bytes, ..self.log.full_merges.stats() })
    }

    fn writes_patches(&self) -> bool {
        self.log.bases.is_some()
    }

    fn has_last_room(&self) -> bool {
        self.log.serving.space.has_last_room() && !self.log.waits.load(Relaxed)
    }

    fn lacks(&self, at: Position) -> bool {
        self.log.gaps.has(at)
    }

    fn has_gaps(&self) -> bool {
        self.log.gaps.is_any()
    }

    fn gaps(&self) -> Vec<Gap> {
        self.log.gaps.list()
    }

    fn lost_keys(&self, table: TableId, first: Position, last: Position) -> Vec<Range<RowKey>> {
        self.log.gaps.lost_keys(table, first, last)
    }

    fn n_vals(&self, table: TableId) -> Option<Vec<u8>> {
        self.log.serving.view.n_vals(table)
    }

    fn fill(&self, gaps: Vec<Gap>) -> BoxFuture<Result<(), StoreError>> {
        let (noted, answer) = oneshot::channel();
        self.log.filled.lock().push(Filled { gaps, noted });
        self.log.flush.notify_one();
        // A closing store drops the sender without replying.
        Box::pin(async move { answer.await.unwrap_or(Err(StoreError::Closed)) })
    }

    fn lose_all(&self) -> BoxFuture<Result<(), StoreError>> {
        let (noted, answer) = oneshot::channel();
        (0..self.log.gaps.files()).for_each(|file| self.log.gaps.lose(file));
        self.log.losers.lock().push(noted);
        self.log.flush.notify_one();
        Box::pin(async move { answer.await.unwrap_or(Err(StoreError::Closed)) })
    }

    fn batches_before(&self) -> Option<u64> {
        Some(self.log.base)
    }

    fn found_damaged(&self) -> Vec<RowKey> {
        self.log.serving.findings.take()
    }

    fn note_damaged(&self, at: RowKey) -> bool {
        self.log.serving.findings.note(at);
        true
    }

    fn note_repaired(&self) {
        self.log.serving.findings.repaired();
    }

    fn files(&self) -> usize {
        self.log.gaps.files()
    }

    fn set_aside(&self) -> Vec<PathBuf> {
        self.log.aside.lock().clone()
    }

    fn stats(&self) -> StoreStats {
        // Release the segments lock before calling the collector, which takes its own lock first.
        let kept_bytes = self.log.segments.lock().kept().values().map(|kept| kept.bytes).sum();
        StoreStats {
            log_bytes: self.log.log_bytes(),
            kept_bytes,
            value_bytes: self.log.collector.live_bytes(),
            gap_ppm: self.log.gaps.share_ppm(),
            opening: self.opening,
            filter_bytes: self.log.serving.counts.filter_bytes.load(Relaxed)
                + self.log.run_folder.cached_bytes(),
            recovered_batches: self.recovery.batches,
            ..self.log.serving.stats()
        }
    }

    fn data_bytes(&self) -> u64 {
        let serving = &self.log.serving;
        serving.counts.flushed_data_bytes.load(Relaxed) + serving.view.unflushed_value_bytes()
    }

    fn value_log_stats(&self) -> ValueLogStats {
        let compression_saved_bytes = self.log.serving.counts.compression_saved_bytes.load(Relaxed);
        ValueLogStats { compression_saved_bytes, ..self.log.serving.view.pointer_stats() }
    }

    fn close(&self) -> BoxFuture<Result<(), StoreError>> {
        self.log.serving.close()
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        self.scrubber.abort();
        // The background tasks sync the applied batches and close the files, if the node is still running.
        self.log.serving.end();
    }
}

mod collector;
mod commit;
mod cursors;
mod flush;
mod fold;
mod full_merge;
mod idle;
mod mending;
mod merging;
mod presence;
mod queue;
mod upkeep;

#[cfg(test)]
mod tests;
