//! Full merges (major compaction): remove from the disk all values that were deleted or overwritten before they began.
//!
//! A full merge starts a log segment in a new file, and flushes all earlier writes. It then merges all runs of each data
//! file, and collects all older segments. Their files are deleted, since a reused file keeps old records beyond its tail.
//!
//! This module tracks what remains. The work is done by [`merging`](super::merging), [`upkeep`](super::upkeep) and the
//! [`collector`](super::collector), oldest data first, so that a full merge that restarts makes progress all the same.
//!
//! The new segment has an empty dictionary, because a dictionary is a sample of earlier records. A scheduled merge
//! leaves the log alone while a rewrite would cause writes to be refused. A requested one may use the disk's reserve.

use super::{Log, upkeep::Upkeep};
use crate::{
    FullMergeStats, RowKey, StoreError, TableId, Write, files::StoreFiles, log::io_error, totals::Counts,
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::id::Position;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

/// The metadata entry for the Unix time in milliseconds from which the next full merge is scheduled.
pub(super) const FULL_MERGE_MARK: &str = "full merge";
/// The time between scheduled full merges. It leaves a large store a week to remove a value within a month.
const EVERY_MS: u64 = 21 * 24 * 60 * 60 * 1000;
/// A row that never exists. Removing it gives the log something to write. No service has this table.
const MARKER_ROW: RowKey =
    RowKey { table: TableId(8), position: Position(0), key: Bytes::from_static(b"full merge") };

/// Who wants a full merge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Initiator {
    /// The store itself. The log then waits for room, rather than cause writes to be refused.
    Store,
    Operator,
}

/// The schedule and progress of a store's full merges.
pub(super) struct FullMerges {
    state: Mutex<FullMergeState>,
    /// Whether a value may have died since the last full merge began.
    pub(super) has_new_writes: AtomicBool,
}

#[derive(Default)]
struct FullMergeState {
    /// When the last complete full merge began, or else when the store first had a schedule. While one runs, it is at
    /// least [`EVERY_MS`] ago.
    scheduled_from_ms: u64,
    requested: Option<Initiator>,
    running: Option<Pass>,
    /// The number of passes begun.
    passes: u64,
    stats: FullMergeStats,
}

/// A full merge in progress.
struct Pass {
    number: u64,
    initiator: Initiator,
    began_ms: u64,
    /// The oldest segment that may remain. `None` until the log has started it.
    first_clean_segment: Option<u64>,
    /// The data files that remain, each with whether its rewrite has begun. `None` until the flush.
    files: Option<BTreeMap<usize, bool>>,
    failed_files: u64,
}

impl FullMerges {
    pub(super) fn new(scheduled_from_ms: u64) -> Self {
        let state = FullMergeState { scheduled_from_ms, ..FullMergeState::default() };
        Self { state: Mutex::new(state), has_new_writes: AtomicBool::new(true) }
    }

    pub(super) fn scheduled_from_ms(&self) -> u64 {
        self.state.lock().scheduled_from_ms
    }

    pub(super) fn stats(&self) -> FullMergeStats {
        let state = self.state.lock();
        FullMergeStats { is_running: state.requested.is_some() || state.running.is_some(), ..state.stats }
    }

    /// Returns the segment below which all are to be collected, and for whom.
    pub(super) fn log_goal(&self) -> Option<(u64, Initiator)> {
        let state = self.state.lock();
        let pass = state.running.as_ref()?;
        Some((pass.first_clean_segment?, pass.initiator))
    }

    /// Returns whether a data file has yet to be rewritten.
    pub(super) fn awaits(&self, number: usize) -> bool {
        self.with_files(|files| files.contains_key(&number)).unwrap_or(false)
    }

    /// Records that a merge of all runs, or a conversion, has begun. One that began earlier may keep a deleted value.
    pub(super) fn note_rewrite_begun(&self, number: usize) {
        self.with_files(|files| files.get_mut(&number).map(|has_begun| *has_begun = true));
    }

    pub(super) fn note_rewrite_done(&self, number: usize) {
        self.with_files(|files| files.retain(|file, has_begun| *file != number || !*has_begun));
    }

    pub(super) fn note_rewrite_failed(&self, number: usize) {
        if let Some(pass) = &mut self.state.lock().running
            && pass.files.as_mut().is_some_and(|files| files.remove(&number).is_some())
        {
            pass.failed_files += 1;
        }
    }

    /// Begins a pass if one is requested or due, and returns whether it has. It replaces a running one.
    fn begin(&self, now_ms: u64) -> bool {
        let mut state = self.state.lock();
        // A clock that was ahead must not postpone the schedule.
        state.scheduled_from_ms = state.scheduled_from_ms.min(now_ms);
        let is_due = state.running.is_none()
            && now_ms - state.scheduled_from_ms >= EVERY_MS
            && self.has_new_writes.load(Relaxed);
        let Some(initiator) = state.requested.take().or(is_due.then_some(Initiator::Store)) else {
            return false;
        };

        // The next flush records that a full merge is due, so a restart begins it again.
        state.scheduled_from_ms = state.scheduled_from_ms.min(now_ms.saturating_sub(EVERY_MS));
        state.stats.left_bytes = 0;
        self.has_new_writes.store(false, Relaxed);
        state.passes += 1;
        state.running = Some(Pass {
            number: state.passes,
            initiator: state.running.as_ref().map_or(initiator, |pass| pass.initiator.max(initiator)),
            began_ms: now_ms,
            first_clean_segment: None,
            files: None,
            failed_files: 0,
        });
        true
    }

    fn with_files<T>(&self, change: impl FnOnce(&mut BTreeMap<usize, bool>) -> T) -> Option<T> {
        self.state.lock().running.as_mut()?.files.as_mut().map(change)
    }
}

impl Log {
    pub(super) fn request_full_merge(&self, initiator: Initiator) {
        let mut state = self.full_merges.state.lock();
        state.requested = state.requested.max(Some(initiator));
        drop(state);
        self.collect.notify_one();
    }

    /// Begins a full merge if one is requested or due. Only the collector calls this.
    pub(super) async fn begin_full_merge(&self) -> Result<(), StoreError> {
        if !self.full_merges.begin(self.serving.env.wall_ms()) {
            return Ok(());
        }
        tracing::info!("began a full merge");

        self.segments.lock().reuse_only_from(u64::MAX);
        self.remove_surplus(0).await?;
        // After the first marker, no earlier batch is queued, and no used file is about to become a segment.
        self.write_marker().await?;
        self.segments.lock().request_clean_segment();
        self.write_marker().await?;

        let first_clean = self.segments.lock().newest_durable();
        self.segments.lock().reuse_only_from(first_clean);
        self.collector.retry_all();
        if let Some(pass) = &mut self.full_merges.state.lock().running {
            pass.first_clean_segment = Some(first_clean);
        }
        self.request_flush();
        Ok(())
    }

    async fn write_marker(&self) -> Result<(), StoreError> {
        let batch = vec![Write { at: MARKER_ROW, value: None }];
        let enqueue = |lsn, changes: &[_]| self.queue.lock().push(self.batch(lsn, changes));
        let lsn = self.serving.view.apply(batch, Counts::default(), enqueue)?;

        self.write.notify_one();
        self.until_durable(lsn).await
    }

    /// Updates what remains of a full merge, and completes it if that is nothing. Only the flush task calls this.
    pub(super) async fn tend_full_merge(
        &self,
        files: &Arc<StoreFiles>,
        upkeep: &mut Upkeep,
    ) -> Result<(), StoreError> {
        let Some((first_clean, _)) = self.full_merges.log_goal() else { return Ok(()) };
        if self.segments.lock().oldest_needed() < first_clean {
            return Ok(());
        }
        let segments = self.segments_before(first_clean);

        let (number, began_ms, retained_files) = {
            let mut state = self.full_merges.state.lock();
            let is_same = |pass: &&mut Pass| pass.first_clean_segment == Some(first_clean);
            let Some(pass) = state.running.as_mut().filter(is_same) else { return Ok(()) };
            let left = pass.files.get_or_insert_with(|| {
                upkeep.retry_conversions();
                (0..files.all().len()).map(|number| (number, false)).collect()
            });
            // A single run hides no rows.
            left.retain(|number, _| files.all()[*number].runs().is_none_or(|runs| runs.count() > 1));

            let file_bytes: u64 = left.keys().map(|number| files.all()[*number].file_bytes()).sum();
            let outcome = (pass.number, pass.began_ms, pass.failed_files + segments.abandoned);
            state.stats.left_bytes = file_bytes + segments.pending_bytes;
            if state.stats.left_bytes > 0 {
                return Ok(());
            }
            outcome
        };

        self.record_full_merge(files, began_ms).await?;
        let mut state = self.full_merges.state.lock();
        if state.running.take_if(|pass| pass.number == number).is_some() {
            state.scheduled_from_ms = began_ms;
            state.stats.completed += 1;
            state.stats.retained_files = retained_files;
            match retained_files {
                0 => tracing::info!("completed a full merge"),
                _ => tracing::warn!(retained_files, "a full merge could not rewrite all files"),
            }
        }
        Ok(())
    }

    async fn record_full_merge(&self, files: &Arc<StoreFiles>, began_ms: u64) -> Result<(), StoreError> {
        let disk = self.serving.env.disk();
        let files = Arc::clone(files);
        let record = move || {
            // Otherwise a power cut could bring deleted files back.
            disk.sync_dir(files.directory()).map_err(io_error)?;
            disk.sync_dir(&files.directory().join("log")).map_err(io_error)?;

            for file in files.all() {
                let transaction = file.begin()?;
                transaction.mark(FULL_MERGE_MARK, began_ms.into())?;
                transaction.commit()?;
            }
            Ok(())
        };
        self.serving.block(record).await
    }
}

/// Returns the time from which the data files schedule the next full merge, if they have one. Blocks.
pub(super) fn read_schedule(files: &StoreFiles) -> Result<Option<u64>, StoreError> {
    let latest = files.marks(FULL_MERGE_MARK)?.into_iter().max();
    Ok(latest.and_then(|ms| u64::try_from(ms).ok()))
}
