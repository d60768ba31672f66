//! The read path and lifecycle shared by both on-disk backends: view, reader pool, progress and fail-stop.

use super::{
    OpenError, Progress, RangeQuery, RowKey, ScanSlice, Slice, StoreConfig, StoreError, StoreStats, TableId,
    ValueFilter,
    files::Snapshots,
    log::values::Values,
    pointer_cache::PointerCache,
    readers::Readers,
    redb_file::Writing,
    scrub::{Findings, ScrubPlace, Scrubbed, VerifiedSegments},
    space::Space,
    stamp::Stamp,
    totals::ByClass,
    view::{Figures, View},
};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rondel_env::{BoxFuture, Env, WorkLost};
use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// The most readers among which one call divides its rows.
const READERS_PER_CALL_MAX: usize = 32;

/// The part of a store that serves requests. Background tasks make batches durable, and exit when the view stops
/// accepting them.
pub(super) struct Serving {
    pub(super) env: Env,
    pub(super) config: StoreConfig,
    pub(super) view: Arc<View>,
    pub(super) space: Space,
    pub(super) progress: watch::Sender<Progress>,
    pub(super) counts: Counts,
    pub(super) findings: Findings,
    pub(super) readers: Arc<Readers>,
    /// Counts writes to the data files.
    pub(super) writing: Writing,
    /// Corruption reported by reads. `None` if the store can't replace a file. See [`Serving::take_damage`].
    damage: Option<Mutex<Option<Damage>>>,
    /// One notifier per background task, signaled on new work and on shutdown.
    wakes: Vec<Arc<Notify>>,
    /// Becomes `true` once the files are closed.
    closed: watch::Sender<bool>,
    /// Whether a recount of the leaf hashes has been requested.
    pub(super) recount: AtomicBool,
}

/// Corruption encountered by a read.
pub(super) struct Damage {
    pub(super) error: StoreError,
    /// Whether a request needed the unreadable data.
    pub(super) is_needed: bool,
}

#[derive(Default)]
pub(super) struct Counts {
    pub(super) commits: AtomicU64,
    pub(super) batches: AtomicU64,
    pub(super) written_bytes: AtomicU64,
    pub(super) compression_saved_bytes: AtomicU64,
    pub(super) file_bytes: AtomicU64,
    /// The size of the live rows and their values, as of the last flush.
    pub(super) flushed_data_bytes: AtomicU64,
    pub(super) filter_bytes: AtomicU64,
    pub(super) compactions: AtomicU64,
    pub(super) compacted_bytes: AtomicU64,
    pub(super) collected_segments: AtomicU64,
    pub(super) scrub_rounds: AtomicU64,
    pub(super) scrubbed_rows: AtomicU64,
    pub(super) scrubbed_bytes: AtomicU64,
}

impl fmt::Debug for Serving {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Serving").field("progress", &*self.progress.borrow()).finish_non_exhaustive()
    }
}

impl Serving {
    pub(super) async fn new(
        env: &Env,
        path: &Path,
        config: StoreConfig,
        (snapshots, writing, values): (Snapshots, Writing, Option<(Values, PointerCache)>),
        wakes: Vec<Arc<Notify>>,
        mends: bool,
    ) -> Arc<Self> {
        let view = Arc::new(View::new(snapshots, config.cache_bytes, values));
        Arc::new(Self {
            env: env.clone(),
            readers: Readers::new(env.clone(), Arc::clone(&view), config.readers_max),
            space: Space::watch(env, path, &config, &view).await,
            view,
            config,
            progress: watch::Sender::new(Progress::default()),
            counts: Counts::default(),
            writing,
            findings: Findings::default(),
            damage: mends.then(Mutex::default),
            wakes,
            closed: watch::Sender::new(false),
            recount: AtomicBool::new(false),
        })
    }

    /// Runs blocking work for a background task.
    pub(super) async fn block<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        raise_panic(self.env.block(|| catch_unwind(AssertUnwindSafe(work))).await)
    }

    /// Runs blocking work for a task that has a dedicated thread.
    pub(super) async fn block_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        raise_panic(self.env.block_thread(|| catch_unwind(AssertUnwindSafe(work))).await)
    }

    pub(super) fn publish_durable(&self, durable: super::Lsn) {
        self.progress.send_if_modified(|progress| {
            let going = progress.failed.is_none();
            if going {
                progress.durable = durable;
            }
            going
        });
    }

    /// Spawns a [supervised](Self::supervise) task.
    pub(super) fn spawn_essential(
        self: &Arc<Self>,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.env.spawn(name, self.supervise(name, work));
    }

    /// Runs a task that the store can't do without. A panic stops the store, so that nobody waits for the task for ever.
    pub(super) fn supervise(
        self: &Arc<Self>,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture {
        let run = self.env.worker(name).run_essential(work);
        let serving = Arc::clone(self);
        Box::pin(async move {
            if run.await.is_err() {
                // An I/O error would make the next start distrust the disk, and rebuild all rows.
                serving.fail(StoreError::Stopped);
                // The task may have been the one that closes the files. They recover as after a crash.
                serving.close_files(()).await;
            }
        })
    }

    /// Stops the store permanently.
    pub(super) fn fail(&self, error: StoreError) {
        self.view.stop();
        self.progress.send_if_modified(|progress| {
            let first = progress.failed.is_none();
            if first {
                tracing::error!(%error, "the store has stopped: its node must be restarted");
                progress.failed = Some(error);
            }
            first
        });
        self.wake_all();
    }

    pub(super) fn read(
        self: &Arc<Self>,
        rows: Vec<RowKey>,
    ) -> BoxFuture<Result<Vec<Option<Bytes>>, StoreError>> {
        self.in_readers(rows, View::read)
    }

    /// Divides rows among the readers, and returns the results in order.
    pub(super) fn in_readers<T: Send + 'static>(
        self: &Arc<Self>,
        rows: Vec<RowKey>,
        read: impl Fn(&View, &[RowKey]) -> Result<Vec<T>, StoreError> + Copy + Send + Sync + 'static,
    ) -> BoxFuture<Result<Vec<T>, StoreError>> {
        let this = Arc::clone(self);
        Box::pin(async move {
            let share = rows.len().div_ceil(READERS_PER_CALL_MAX).max(1);
            let shares = rows.chunks(share).map(<[RowKey]>::to_vec);
            let reads: Vec<_> = shares.map(|rows| this.in_reader(move |view| read(view, &rows))).collect();

            let mut values = Vec::with_capacity(rows.len());
            for read in join_all(reads).await {
                values.extend(read?);
            }
            Ok(values)
        })
    }

    /// Runs a read in the reader pool.
    pub(super) async fn in_reader<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        self.judge(Arc::clone(&self.readers).run(read).await)
    }

    pub(super) fn read_within(
        self: &Arc<Self>,
        rows: Vec<RowKey>,
        bytes_max: usize,
    ) -> BoxFuture<Result<Vec<Option<Bytes>>, StoreError>> {
        let this = Arc::clone(self);
        let read = move |view: &View| view.read_within(&rows, bytes_max);
        Box::pin(async move { this.judge(Arc::clone(&this.readers).run(read).await) })
    }

    /// Looks up a row inline, or returns `None` if that may need disk I/O. Errors also yield `None`: the reader pool
    /// repeats the read and handles them.
    pub(super) fn look(&self, at: &RowKey) -> Option<Option<Bytes>> {
        self.view.look(at).ok()
    }

    pub(super) fn range(
        self: &Arc<Self>,
        query: RangeQuery,
        since: Stamp,
    ) -> BoxFuture<Result<Slice, StoreError>> {
        let this = Arc::clone(self);
        Box::pin(async move {
            this.judge(Arc::clone(&this.readers).run(move |view| view.range(&query, since)).await)
        })
    }

    pub(super) fn changed_keys(
        self: &Arc<Self>,
        query: RangeQuery,
        since: Stamp,
    ) -> BoxFuture<Result<Result<crate::ChangedKeys, crate::UntrackedError>, StoreError>> {
        let this = Arc::clone(self);
        let list = move |view: &View| view.changed_keys(&query, since);
        Box::pin(async move { this.judge(Arc::clone(&this.readers).run(list).await) })
    }

    pub(super) fn live_entries(
        self: &Arc<Self>,
        query: RangeQuery,
        before: Bytes,
        now_ms: u64,
    ) -> BoxFuture<Result<Slice, StoreError>> {
        let this = Arc::clone(self);
        let scan = move |view: &View| view.live_entries(&query, &before, now_ms);
        Box::pin(async move { this.judge(Arc::clone(&this.readers).run(scan).await) })
    }

    pub(super) fn last_entries(
        self: &Arc<Self>,
        query: RangeQuery,
        before: Bytes,
        now_ms: u64,
    ) -> BoxFuture<Result<Slice, StoreError>> {
        let this = Arc::clone(self);
        let scan = move |view: &View| view.last_entries(&query, &before, now_ms);
        Box::pin(async move { this.judge(Arc::clone(&this.readers).run(scan).await) })
    }

    pub(super) fn scan(
        self: &Arc<Self>,
        query: RangeQuery,
        needs_value: ValueFilter,
    ) -> BoxFuture<Result<ScanSlice, StoreError>> {
        let this = Arc::clone(self);
        let scan = move |view: &View| view.scan(&query, Stamp::OLDEST, &*needs_value);
        Box::pin(async move { this.judge(Arc::clone(&this.readers).run(scan).await) })
    }

    /// Verifies one slice of rows. Corruption does not stop the store: the scrubber reports it, and the file is
    /// replaced if possible.
    pub(super) async fn scrub(
        &self,
        place: ScrubPlace,
        verified: Option<Arc<VerifiedSegments>>,
    ) -> Result<Scrubbed, StoreError> {
        let scrubbed =
            Arc::clone(&self.readers).run(move |view| view.scrub(place, verified.as_deref())).await;
        match scrubbed {
            Err(StoreError::Io(error)) => self.judge(Err(StoreError::Io(error))),
            Err(error @ StoreError::Damaged(_)) => {
                self.report(&error, false);
                Err(error)
            }
            other => other,
        }
    }

    /// Handles a read error. An I/O error other than a bad sector stops the store, because the extent of the loss is
    /// unknown. Corruption goes to the flush task if that can replace the file, and otherwise stops the store too.
    fn judge<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        match (&result, &self.damage) {
            (Err(error @ StoreError::Damaged(_)), Some(_)) => self.report(error, true),
            (Err(error @ (StoreError::Io(_) | StoreError::Damaged(_))), _) => self.fail(error.clone()),
            _ => {}
        }
        result
    }

    /// Reports corruption to the flush task, if this store can replace files.
    pub(super) fn report(&self, error: &StoreError, is_needed: bool) {
        let Some(damage) = &self.damage else { return };
        let mut damage = damage.lock();
        let is_needed = is_needed || damage.as_ref().is_some_and(|before| before.is_needed);
        *damage = Some(Damage { error: error.clone(), is_needed });
        drop(damage);
        self.wake_all();
    }

    /// Takes the corruption reported since the last call.
    pub(super) fn take_damage(&self) -> Option<Damage> {
        self.damage.as_ref()?.lock().take()
    }

    /// Requests a recount of the leaf hashes, in case the persisted ones are corrupt.
    pub(super) fn recount(&self) {
        self.recount.store(true, Relaxed);
        self.wake_all();
    }

    /// Returns key prefix totals. See [`Store::totals`](super::Store::totals).
    pub(super) fn totals(
        self: &Arc<Self>,
        table: TableId,
        beginnings: Vec<Bytes>,
    ) -> BoxFuture<Result<Option<Vec<ByClass>>, StoreError>> {
        let this = Arc::clone(self);
        let totals = move |view: &View| view.totals(table, &beginnings);
        Box::pin(async move { this.judge(Arc::clone(&this.readers).run(totals).await) })
    }

    pub(super) fn end(&self) {
        self.view.close();
        self.wake_all();
    }

    /// Shuts the store down, and waits until its files are closed.
    pub(super) fn close(self: &Arc<Self>) -> BoxFuture<Result<(), StoreError>> {
        let this = Arc::clone(self);
        Box::pin(async move {
            this.end();
            let mut closed = this.closed.subscribe();
            // The sender is in `this`: it outlives the wait.
            let _ = closed.wait_for(|closed| *closed).await;
            this.progress.borrow().failed.clone().map_or(Ok(()), Err)
        })
    }

    /// Closes the files after the last reader finishes. Background tasks must have stopped using them.
    pub(super) async fn close_files(&self, files: impl Send + 'static) {
        self.readers.close().await;
        self.view.release_tables();
        // Closing redb writes to disk. If that work is lost, the node is shutting down, and the file recovers on the
        // next open.
        let _ = self.env.block(move || drop(files)).await;
        self.closed.send_replace(true);
    }

    pub(super) fn stats(&self) -> StoreStats {
        let Figures { cache_bytes, hits, cache_hits, denied, misses, vain_reads } = self.view.figures();
        StoreStats {
            backlog_bytes: self.view.memtable_bytes(),
            frozen_bytes: self.view.frozen_bytes(),
            log_bytes: 0,
            cache_bytes,
            filter_bytes: self.counts.filter_bytes.load(Relaxed),
            hits,
            cache_hits,
            denied,
            misses,
            vain_reads,
            commits: self.counts.commits.load(Relaxed),
            batches: self.counts.batches.load(Relaxed),
            applied_bytes: self.space.taken_bytes(),
            written_bytes: self.counts.written_bytes.load(Relaxed),
            table_written_bytes: self.writing.bytes(),
            file_bytes: self.counts.file_bytes.load(Relaxed),
            compactions: self.counts.compactions.load(Relaxed),
            compacted_bytes: self.counts.compacted_bytes.load(Relaxed),
            scrub_rounds: self.counts.scrub_rounds.load(Relaxed),
            scrubbed_rows: self.counts.scrubbed_rows.load(Relaxed),
            scrubbed_bytes: self.counts.scrubbed_bytes.load(Relaxed),
            damaged_rows: self.findings.damaged(),
            kept_bytes: 0,
            value_bytes: 0,
            collected_segments: self.counts.collected_segments.load(Relaxed),
            gap_ppm: 0,
            opening: Duration::ZERO,
            recovered_batches: 0,
        }
    }

    fn wake_all(&self) {
        self.wakes.iter().for_each(|wake| wake.notify_one());
    }

    #[cfg(test)]
    pub(super) fn closed(&self) -> watch::Receiver<bool> {
        self.closed.subscribe()
    }
}

impl OpenError {
    /// Returns the error for an open whose blocking work was lost.
    pub(super) fn lost(path: &Path, lost: rondel_env::WorkLost) -> Self {
        Self::Io { path: path.to_owned(), source: std::io::Error::other(lost) }
    }
}

/// Continues a panic of blocking work in the task that awaits the work, so that the task's worker reports it.
fn raise_panic<T>(outcome: Result<thread::Result<Result<T, StoreError>>, WorkLost>) -> Result<T, StoreError> {
    match outcome {
        Ok(Ok(result)) => result,
        Ok(Err(panic)) => resume_unwind(panic),
        Err(WorkLost) => Err(StoreError::Stopped),
    }
}
