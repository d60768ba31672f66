//! Memtable flush: writes folded memtables to the data files.
//!
//! A flush hurries when either memory or the log is nearly full, since rows of 1 KiB fill the log first. Otherwise it
//! yields the CPU every few rows and writes in small steps: a time slice of milliseconds, a megabyte of scattered pages
//! or a needless fsync would each raise the p99 of puts.

use super::{Log, SHORTAGE_PAUSE, Taking, full_merge::FULL_MERGE_MARK, upkeep::Upkeep};
use crate::{
    StoreError,
    files::StoreFiles,
    log::{
        recovery::{FIRST_MARK, io_error},
        segment::{self, FREE_MAX, LiveValues, remove},
    },
    memtable::{Entry as _, Folded},
    sequence::SEQUENCE_MARK,
    serving::Damage,
    space::slow_at,
    tables::{Layout, Tables, Transaction},
    view::View,
};
use bytes::Bytes;
use futures_util::StreamExt;
use rondel_env::Disk;
use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

/// A flush starts when the folded memtable reaches `1 / FOLDED_SHARE` of the memory limit. See `FRESH_SHARE`.
const FOLDED_SHARE: u64 = 3;
/// Free log files kept on a full disk, so that the log can continue without creating one.
pub(super) const FREE_MAX_WHEN_FULL: usize = 2;
/// Data files flushed concurrently: one updates pages while the disk writes the other's.
const FLUSHES_AT_ONCE: usize = 2;
/// The same, while the memtables fill faster than they are flushed.
const HURRIED_FLUSHES_AT_ONCE: usize = 8;
/// A flush hurries below this percentage of room.
const HURRY_BELOW_PERCENT: u32 = 25;
/// Shorter pauses are accumulated, because a timer takes at least a millisecond.
const PAUSE_MIN: Duration = Duration::from_millis(4);
/// The longest pause between two slices of a flush.
const PAUSE_MAX: Duration = Duration::from_millis(20);

impl Log {
    /// Runs the flush task. `left` holds the rows that recovery deferred.
    pub(super) async fn flush(self: Arc<Self>, files: Arc<StoreFiles>, mut left: Option<Arc<Folded>>) {
        let (mut files, mut upkeep) = (files, Upkeep::default());
        let env = &self.serving.env;
        let mut check_at = env.now() + self.serving.config.disk_check_every;
        loop {
            let taking = self.serving.view.taking();
            if taking == Taking::Stopped {
                break;
            }
            if env.now() >= check_at {
                if let Err(error) = self.check_presence(&files).await {
                    self.serving.fail(error);
                    break;
                }
                check_at = env.now() + self.serving.config.disk_check_every;
            }
            if let Some(Damage { error, is_needed }) = self.serving.take_damage() {
                // The error may come from a read of a file that has since been replaced.
                if files.is_damaged()
                    && let Err(error) = self.mend(&mut files, &mut upkeep, error).await
                    && is_needed
                {
                    self.serving.fail(error);
                    break;
                }
                continue;
            }
            if taking == Taking::Yes
                && let Err(error) = self.tend(&files, &mut upkeep).await
                && let Err(error) = self.mend(&mut files, &mut upkeep, error).await
            {
                self.serving.fail(error);
                break;
            }
            self.report_blocked(&upkeep);

            if taking == Taking::Yes && left.is_none() && !self.is_flush_due() {
                match self.keep_up(&mut files, &mut upkeep).await {
                    Ok(true) => {}
                    Ok(false) => self.wait_for_work(check_at).await,
                    Err(error) => {
                        if let Err(error) = self.mend(&mut files, &mut upkeep, error).await {
                            self.serving.fail(error);
                            break;
                        }
                    }
                }
                continue;
            }
            let moving = match left.take() {
                None => self.take_folded().await,
                left => Ok(left),
            };
            let flushed = match moving {
                Ok(Some(moving)) => self.flush_and_follow(&mut files, &mut upkeep, moving).await,
                Ok(None) if taking == Taking::Closed => break,
                Ok(None) => {
                    self.wait_for_work(check_at).await;
                    continue;
                }
                Err(error) => Err(error),
            };
            if let Err(error) = flushed {
                self.serving.fail(error);
                break;
            }
        }
        self.shut_down(files, upkeep).await;
    }

    async fn tend(self: &Arc<Self>, files: &Arc<StoreFiles>, upkeep: &mut Upkeep) -> Result<(), StoreError> {
        self.commit_steps(files, &mut upkeep.merges).await?;
        self.tend_full_merge(files, upkeep).await?;
        self.start_steps(files, &mut upkeep.merges).await
    }

    /// Publishes whether background work is blocked, and the free space that it lacks.
    fn report_blocked(&self, upkeep: &Upkeep) {
        let lacking_bytes = upkeep
            .merges
            .lacking_bytes
            .max(upkeep.conversion_lacking_bytes)
            .max(self.collector.lacking_bytes());

        let mut stats = self.run_stats();
        if lacking_bytes > 0 && stats.merge_lacking_bytes == 0 {
            tracing::warn!(lacking_bytes, "a merge or conversion waits for more free disk space");
        }
        stats.merge_lacking_bytes = lacking_bytes;
        stats.is_blocked = lacking_bytes > 0 || upkeep.merges.is_blocked || upkeep.has_conversion_failed;
    }

    async fn shut_down(self: &Arc<Self>, files: Arc<StoreFiles>, mut upkeep: Upkeep) {
        let mut merges = std::mem::take(&mut upkeep.merges);
        merges.join().await;
        // Wait for the collector, which reads the files. It exits once it sees that the store is closed.
        let _collecting = self.collecting.lock().await;
        // A failure means that the node is shutting down. The next start cleans up.
        let _ = self.put_down(&files, upkeep).await;
        if let Err(error) = self.record_truncation(&files).await {
            self.serving.fail(error);
        }
        if let Err(error) = self.restore_deleted(&files).await {
            self.serving.fail(error);
        }
        // A tail copy must not reach a file that the next incarnation has reused.
        drop(self.writing.lock().await);
        self.serving.close_files((merges, files)).await;
    }

    async fn wait_for_work(&self, until: Instant) {
        // The flush task's next iteration handles both a wakeup and a timeout.
        let _ = self.serving.env.timeout_at(until, self.flush.notified()).await;
    }

    async fn flush_and_follow(
        &self,
        files: &mut Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        moving: Arc<Folded>,
    ) -> Result<(), StoreError> {
        self.flush_whatever_breaks(files, upkeep, &moving).await?;
        self.follow(files, upkeep, &moving).await?;
        // Dropping this many rows is slow, so do it on a blocking thread.
        let let_go = move || {
            drop(moving);
            Ok(())
        };
        self.serving.block(let_go).await
    }

    /// Flushes a memtable, retrying after each corrupt data file that can be replaced.
    async fn flush_whatever_breaks(
        &self,
        files: &mut Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        moving: &Arc<Folded>,
    ) -> Result<(), StoreError> {
        while let Err(error) = self.flush_memtable(files, moving).await {
            self.mend(files, upkeep, error).await?;
        }
        Ok(())
    }

    /// Requests a flush before the memtable is full.
    pub(super) fn request_flush(&self) {
        self.flush_asked.store(true, Relaxed);
        self.flush.notify_one();
    }

    pub(super) fn is_flush_due(&self) -> bool {
        let folded_bytes_max = self.serving.config.backlog_bytes_max / FOLDED_SHARE;
        self.serving.view.folded_bytes() >= folded_bytes_max
            || self.log_bytes() >= self.log_bytes_max() / 2
            || self.flush_asked.load(Relaxed)
    }

    async fn flush_memtable(&self, files: &Arc<StoreFiles>, moving: &Arc<Folded>) -> Result<(), StoreError> {
        // Folded rows are durable in the log, so the data files are never ahead of it.
        let applied = self.base + moving.last.0;
        let first_needed = self.segments.lock().first_needed(applied);
        // Every file records the checkpoint. Recovery uses the oldest.
        let mark = self.segments.lock().mark_from(first_needed);
        let flush = |number| self.flush_file(files, number, moving, applied, mark);
        // Await all files even if one fails: a write that outlived the next flush would resurrect old rows.
        let numbers = futures_util::stream::iter(0..files.all().len());
        let at_once = if self.is_flush_hurried() { HURRIED_FLUSHES_AT_ONCE } else { FLUSHES_AT_ONCE };
        let flushed: Vec<_> = numbers.map(flush).buffer_unordered(at_once).collect().await;
        files.writing().set_hurried(false);
        flushed.into_iter().collect::<Result<(), _>>()?;
        let (view, of, moved) = (Arc::clone(&self.serving.view), Arc::clone(files), Arc::clone(moving));
        let retire = move || {
            view.retire_folded(&moved, of.snapshots()?);
            Ok(of.bytes())
        };
        let file_bytes = self.serving.block(retire).await?;
        self.serving.counts.file_bytes.store(file_bytes, Relaxed);
        let live = files.live_values();
        // Update the collector first, so that it does not mistake newly retained segments for garbage.
        self.collector.flushed(moving.last, live.clone());
        self.count_data(files);
        // Trimming closes segments, after which deleted ones can't be restored.
        self.check_needed_segments().await?;
        // Free segments only now that the flush is durable. Until then, recovery needs them.
        self.trim(first_needed, live).await?;
        self.collect.notify_one();
        Ok(())
    }

    /// Updates the size of the flushed rows and their values.
    pub(super) fn count_data(&self, files: &StoreFiles) {
        let rows: u64 =
            files.all().iter().map(|file| file.live_bytes().unwrap_or_else(|| file.file_bytes())).sum();
        self.serving.counts.flushed_data_bytes.store(rows + self.collector.live_bytes(), Relaxed);
        self.serving.counts.filter_bytes.store(files.filter_bytes(), Relaxed);
        self.count_runs(files);
    }

    /// Frees the segments that recovery does not need and that hold no live values.
    pub(super) async fn trim(&self, first_needed: u64, live: LiveValues) -> Result<(), StoreError> {
        let (segments, disk) = (Arc::clone(&self.segments), self.serving.env.disk());
        let view = Arc::clone(&self.serving.view);
        let free_max = if self.serving.space.is_full() { FREE_MAX_WHEN_FULL } else { FREE_MAX };
        let trim = move || {
            let oversized = segments.lock().oversized(first_needed, &live);
            let too_many = segment::trim(&segments, first_needed, &live, free_max);

            // Only a later trim can free these files for reuse, so truncating them needs no lock.
            for (file, used_bytes) in oversized {
                if let Err(error) = file.set_len(used_bytes) {
                    tracing::warn!(%error, "cannot release the unused end of a log segment");
                }
            }
            remove_all(&*disk, &view, &too_many)
        };
        self.serving.block(trim).await
    }

    /// Deletes the free log files beyond `free_max`. A flush would also do this, but without writes there may never be
    /// one.
    pub(super) async fn remove_surplus(&self, free_max: usize) -> Result<(), StoreError> {
        let surplus = self.segments.lock().take_surplus(free_max);
        if surplus.is_empty() {
            return Ok(());
        }
        let disk = self.serving.env.disk();
        let view = Arc::clone(&self.serving.view);
        self.serving.block(move || remove_all(&*disk, &view, &surplus)).await
    }

    /// Flushes one file's rows and metadata in a single transaction.
    async fn flush_file(
        &self,
        files: &Arc<StoreFiles>,
        number: usize,
        moving: &Arc<Folded>,
        applied: u64,
        needed: u128,
    ) -> Result<(), StoreError> {
        let sequence_number = self.serving.view.sequence_number();
        let scheduled_from_ms = self.full_merges.scheduled_from_ms();
        let begin = move |file: &Tables| {
            let transaction = file.begin()?;
            if sequence_number > 0 {
                transaction.mark(SEQUENCE_MARK, sequence_number.into())?;
            }
            // Record the last batch with the Bloom filter's additions, or a restart would not find the flushed rows.
            transaction.mark_applied(u128::from(applied))?;
            transaction.mark(FIRST_MARK, needed)?;
            transaction.mark(FULL_MERGE_MARK, scheduled_from_ms.into())?;
            Ok(transaction)
        };
        if files.all()[number].layout() == Layout::Runs {
            return self.flush_run(files, number, moving, begin).await;
        }

        let mut after = None;
        loop {
            files.writing().set_hurried(self.is_flush_hurried());
            let slice = FlushSlice {
                files: Arc::clone(files),
                number,
                rows: Arc::clone(moving),
                after,
                bytes_max: self.serving.config.log.flush_slice_bytes,
                rows_max: files.part_rows(),
            };
            let began = self.serving.env.now();
            after = self.serving.block(move || slice.change()).await?;
            if after.is_none() {
                break;
            }
            self.pause(self.serving.env.now() - began, self.room()).await;
        }
        let file = Arc::clone(&files.all()[number]);
        self.serving.block(move || begin(&file)?.commit()).await
    }

    /// Writes one file's rows as a new run, and commits it in the transaction from `begin`. Like the log, it waits while
    /// disk space or file descriptors are lacking.
    async fn flush_run(
        &self,
        files: &Arc<StoreFiles>,
        number: usize,
        moving: &Arc<Folded>,
        begin: impl Fn(&Tables) -> Result<Transaction, StoreError> + Copy + Send + 'static,
    ) -> Result<(), StoreError> {
        let mut has_waited = false;
        loop {
            files.writing().set_hurried(self.is_flush_hurried());
            let file = Arc::clone(&files.all()[number]);
            let file_count = files.all().len();
            let rows = Arc::clone(moving);
            let flush = move || match file
                .stage_run(rows.of_file(number, file_count, None), &|key| rows.stamp(key))
            {
                Err(error) if error.is_shortage() => Ok(Some(error)),
                staged => file.commit_run(begin(&file)?, staged?).map(|()| None),
            };

            let began = self.serving.env.now();
            let Some(error) = self.serving.block(flush).await? else {
                self.pause(self.serving.env.now() - began, self.room()).await;
                return Ok(());
            };
            if self.serving.view.taking() != Taking::Yes {
                return Err(error);
            }

            if !std::mem::replace(&mut has_waited, true) {
                tracing::warn!(%error, "cannot write a sorted run; the flush waits until it can");
            }
            self.run_stats().is_blocked = true;
            self.serving.env.sleep(SHORTAGE_PAUSE).await;
        }
    }

    fn is_flush_hurried(&self) -> bool {
        self.room() < HURRY_BELOW_PERCENT || self.serving.view.taking() != Taking::Yes
    }

    /// Yields the CPU to requests. Sleeps for twice `work` at 100% `room`, and proportionally less down to no pause at
    /// 0%. Does not sleep while the store is closing.
    pub(super) async fn pause(&self, work: Duration, room: u32) {
        if self.serving.view.taking() != Taking::Yes || room == 0 {
            return;
        }
        let pause = u64::try_from((work * room / 50).as_micros()).unwrap_or(u64::MAX);
        let owed = Duration::from_micros(self.pause_owed_us.fetch_add(pause, Relaxed).saturating_add(pause));
        if owed >= PAUSE_MIN {
            self.pause_owed_us.store(0, Relaxed);
            self.serving.env.sleep(owed.min(PAUSE_MAX)).await;
        }
    }

    /// Returns the headroom before writes are throttled, in percent: the lower of memory and log.
    pub(super) fn room(&self) -> u32 {
        self.room_in_memory().min(percent_left(self.log_bytes(), self.log_bytes_max()))
    }

    /// Returns the memory headroom before writes are throttled, in percent.
    pub(super) fn room_in_memory(&self) -> u32 {
        percent_left(self.serving.view.memtable_bytes(), self.serving.config.backlog_bytes_max)
    }

    pub(super) fn log_bytes(&self) -> u64 {
        self.segments.lock().live_bytes()
    }

    pub(super) fn log_bytes_max(&self) -> u64 {
        // The newest segment is always needed, so a limit below a few segments could never be met.
        self.serving.config.log.log_bytes_max.max(self.serving.config.log.segment_bytes * 4)
    }
}

fn percent_left(used: u64, bound: u64) -> u32 {
    let slow_at = slow_at(bound);
    u32::try_from(slow_at.saturating_sub(used) * 100 / slow_at.max(1)).unwrap_or(0)
}

fn remove_all(disk: &dyn Disk, view: &View, files: &[PathBuf]) -> Result<(), StoreError> {
    if files.is_empty() {
        return Ok(());
    }
    let removed = files.iter().try_for_each(|path| remove(disk, path)).map_err(io_error);
    view.close_removed_files();
    removed
}

/// One step of a flush.
struct FlushSlice {
    files: Arc<StoreFiles>,
    number: usize,
    rows: Arc<Folded>,
    after: Option<Bytes>,
    bytes_max: u64,
    rows_max: usize,
}

impl FlushSlice {
    /// Writes the slice to the file. Returns the key to resume after, or `None` at the end.
    fn change(self) -> Result<Option<Bytes>, StoreError> {
        let transaction = self.files.all()[self.number].begin_part()?;
        let (mut bytes, mut last) = (0, None);
        let rows = self.rows.of_file(self.number, self.files.all().len(), self.after.as_deref());
        let slice = rows.take(self.rows_max).take_while(|(key, entry)| {
            let room = bytes < self.bytes_max;
            bytes += key.len() as u64 + entry.bytes();
            if room {
                last = Some((*key).clone());
            }
            room
        });
        transaction.change(slice.map(|(key, entry)| (key, entry.encode(key))))?;
        transaction.commit()?;
        Ok(last)
    }
}
