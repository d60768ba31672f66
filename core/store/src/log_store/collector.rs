//! Log garbage collection: frees value log segments that hold few live values.
//!
//! The collector rewrites a segment's live rows as ordinary writes, skipping any row that changed after it was checked.
//! The segment becomes free when a flush has stored the new value pointers and its live byte count is zero. That count
//! alone decides, and it commits in the same transaction as the rows.
//!
//! The segment with the lowest live share goes first, since it frees the most for the least work [LFS §3.5]. The
//! collector normally waits for enough garbage and for the next regular flush. When space is short or the store is
//! idle, it waits for neither. Keys are hashed, so handoff and deletes leave about the same share of garbage in every
//! segment: a threshold frees either most of the garbage or almost none.

mod outlook;

use super::{Log, Taking, flush::FREE_MAX_WHEN_FULL, idle::QuietPeriod};
use crate::{
    Lsn, StoreError,
    log::{segment::LiveValues, values::Content},
    patch::patched,
    space::bytes_of_rows,
    view::LiveRows,
};
use outlook::Outlook;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// Rows checked and rewritten per step. Bounds how long the view's lock is held.
const ROWS_AT_ONCE: usize = 64;
/// Rows looked up between two pauses.
const ROWS_LOOKED_UP: usize = 512;
/// Bytes that the collector may queue per group commit, however little other writers queue.
const QUEUED_BYTES_MIN: u64 = 64 << 10;
/// Maximum passes over a segment, to retry rows that may have changed concurrently.
const PASSES_MAX: usize = 8;
/// Polling interval while the memtables are full.
const FULL_PAUSE: Duration = Duration::from_millis(2);
/// The pause between the flushes on a full disk. Only a flush shows which values later writes have replaced.
const FLUSH_WHEN_FULL_EVERY: Duration = Duration::from_secs(5);
/// The pause between the flushes that look for replaced values on an idle store.
const FLUSH_WHEN_IDLE_EVERY: Duration = Duration::from_secs(30);
/// Maximum attempts on a segment that keeps live rows because they are unreadable or change constantly.
const TRIES_MAX: u32 = 3;

/// The state of log garbage collection.
pub(super) struct Collector(Mutex<CollectorState>);

struct CollectorState {
    /// Live value bytes as of the last flush, which covered all batches up to `flushed`.
    live: LiveValues,
    flushed: Lsn,
    /// For each collected segment, the last batch that rewrote its rows and the number of attempts.
    collected: BTreeMap<u64, (Lsn, u32)>,
    /// The segments whose live bytes have fallen, or may have before the store was opened.
    shrunk: BTreeSet<u64>,
    /// The further free space that the collector waits for.
    lacking_bytes: u64,
}

impl CollectorState {
    fn set_live(&mut self, live: LiveValues) {
        let has_shrunk = |(segment, bytes): &(&u64, &u64)| self.live.get(segment) > Some(bytes);
        self.shrunk.extend(live.iter().filter(has_shrunk).map(|(segment, _)| *segment));
        self.shrunk.retain(|segment| live.contains_key(segment));
        self.live = live;
    }
}

impl Collector {
    pub(super) fn new(live: LiveValues) -> Self {
        let shrunk = live.keys().copied().collect();
        let collected = BTreeMap::new();
        Self(Mutex::new(CollectorState { live, flushed: Lsn(0), collected, shrunk, lacking_bytes: 0 }))
    }

    /// Records a flush of all batches up to `last`, and the resulting live value bytes.
    pub(super) fn flushed(&self, last: Lsn, live: LiveValues) {
        let mut state = self.lock();
        state.collected.retain(|segment, _| live.contains_key(segment));
        state.set_live(live);
        state.flushed = last;
    }

    /// Records the live value bytes after values have moved into sorted runs.
    pub(super) fn converted(&self, live: LiveValues) {
        self.lock().set_live(live);
    }

    /// Gives the abandoned segments further attempts.
    pub(super) fn retry_all(&self) {
        self.lock().collected.values_mut().for_each(|(_, tries)| *tries = 0);
    }

    /// Returns the further free space that the collector waits for.
    pub(super) fn lacking_bytes(&self) -> u64 {
        self.lock().lacking_bytes
    }

    /// Returns the bytes of live values in the log, as of the last flush.
    pub(super) fn live_bytes(&self) -> u64 {
        self.lock().live.values().sum()
    }

    fn lock(&self) -> MutexGuard<'_, CollectorState> {
        self.0.lock()
    }
}

impl Log {
    /// Runs log garbage collection until the store closes.
    pub(super) async fn collect(self: Arc<Self>) {
        let mut quiet = QuietPeriod::new(0, self.serving.env.now());
        let mut flush_requested_at = self.serving.env.now();
        while self.serving.view.taking() == Taking::Yes {
            match self.prepare_round().await {
                Ok(()) => {}
                Err(StoreError::Closed | StoreError::Stopped) => return,
                Err(error) => return self.serving.fail(error),
            }

            let now = self.serving.env.now();
            let is_idle = quiet.update(self.serving.space.taken_bytes(), now);
            let Outlook { victim, waiting_bytes, is_short, is_paced, lacking_bytes } = self.outlook(is_idle);
            self.collector.lock().lacking_bytes = lacking_bytes;
            // Rewriting uses space before the next flush frees any. A full disk thus collects one segment at a time.
            let has_room = waiting_bytes <= self.serving.space.headroom_bytes() / 4;
            let Some(victim) = victim.filter(|_| has_room) else {
                let is_eager = is_short || is_idle || !has_room || self.full_merges.log_goal().is_some();
                let worth = if is_eager { 1 } else { self.serving.config.log.garbage_bytes_min };
                if waiting_bytes >= worth || self.may_flush_reveal_garbage(is_idle, now - flush_requested_at)
                {
                    flush_requested_at = now;
                    self.request_flush();
                }
                if is_idle && let Err(error) = self.release_when_idle(&mut quiet).await {
                    return self.serving.fail(error);
                }

                // Poll as well, because the disk can fill up without a flush.
                let every = self.serving.config.disk_check_every;
                let _ = self.serving.env.timeout(every, self.collect.notified()).await;
                continue;
            };

            if is_paced {
                self.serving.config.background.take(&self.serving.env, victim.bytes).await;
            }
            let number = victim.number;
            let collecting = self.collecting.lock().await;
            let collected = self.collect_segment(number).await;
            drop(collecting);
            match collected {
                Ok(rewritten_bytes) => {
                    quiet.ignore(rewritten_bytes);
                    self.serving.counts.collected_segments.fetch_add(1, Relaxed);
                }
                // A data file is corrupt and will be replaced. The segment is retried later.
                Err(error @ StoreError::Damaged(_)) => self.serving.report(&error, false),
                Err(StoreError::TooManyFiles(_)) => {
                    self.serving.env.sleep(self.serving.config.disk_check_every).await;
                    continue;
                }
                Err(error @ StoreError::Io(_)) => return self.serving.fail(error),
                // The store is closed or has stopped.
                Err(_) => return,
            }
            let last = self.serving.view.last();
            let mut state = self.collector.lock();
            // Recovered rows may be flushed before any new batch is written.
            let last = last.max(Lsn(state.flushed.0 + 1));
            let (collected, tries) = state.collected.entry(number).or_default();
            (*collected, *tries) = (last, *tries + 1);
        }
    }

    /// Begins a full merge if one is due, and frees what a full disk can spare.
    async fn prepare_round(&self) -> Result<(), StoreError> {
        self.begin_full_merge().await?;

        let is_full = self.serving.space.is_full();
        if is_full {
            self.remove_surplus(FREE_MAX_WHEN_FULL).await?;
        }
        // The last flush may have freed the room for the next segment.
        if is_full || self.full_merges.log_goal().is_some() {
            self.serving.space.refresh().await;
        }
        Ok(())
    }

    /// Returns whether to flush in order to learn which values the unflushed writes have replaced. The tombstones of a
    /// gigabyte of large values are far too small to make a flush due.
    fn may_flush_reveal_garbage(&self, is_idle: bool, since_last: Duration) -> bool {
        if self.serving.space.is_full() {
            let memtable_bytes = self.serving.view.memtable_bytes();
            // The last deletes that were admitted may free the room for further ones.
            let fits = self.serving.space.has_last_room()
                || self.has_unflushed_rows.load(Relaxed)
                    && self.serving.space.work_room().bytes() > memtable_bytes;
            return since_last >= FLUSH_WHEN_FULL_EVERY && fits && memtable_bytes > 0;
        }
        is_idle
            && since_last >= FLUSH_WHEN_IDLE_EVERY
            && self.has_unflushed_rows.load(Relaxed)
            && self.segments.lock().has_completed()
    }

    /// Rewrites the live rows of a segment, and returns their size.
    async fn collect_segment(self: &Arc<Self>, number: u64) -> Result<u64, StoreError> {
        // The store may have closed, or a flush freed the segment, while the collector waited for the rate limit.
        if self.serving.view.taking() != Taking::Yes {
            return Err(StoreError::Closed);
        }
        let Some(path) = self.segments.lock().kept().get(&number).map(|kept| kept.path.clone()) else {
            return Ok(0);
        };
        if let Some(bases) = &self.bases {
            bases.forget_segment(number);
        }

        let disk = self.serving.env.disk();
        let read = move || Content::read(&*disk, &path, number);
        let content = self.serving.block(read).await?;
        let content = Arc::new(content);
        let mut left: Vec<usize> = (0..content.len()).collect();
        let mut room = self.room_in_queue();
        let mut rewritten_bytes = 0;
        for _ in 0..PASSES_MAX {
            if left.is_empty() {
                break;
            }
            let mut changing = Vec::new();
            for some in left.chunks(ROWS_LOOKED_UP) {
                self.until_room().await?;
                let began = self.serving.env.now();
                let (log, of, some) = (Arc::clone(self), Arc::clone(&content), some.to_vec());
                let look = move || log.still_there(&of, &some);
                for live in self.serving.block(look).await? {
                    let mut there = &live.rows[..];
                    while !there.is_empty() {
                        let (some, rest) = content.split_at_bytes(there, room);
                        let (skipped, bytes) = self.rewrite(&content, some, &live)?;
                        changing.extend(skipped);
                        rewritten_bytes += bytes;
                        (there, room) = (rest, room.saturating_sub(content.bytes_of(some)));
                        if room == 0 {
                            self.hurry();
                            self.until_durable(self.serving.view.last()).await?;
                            room = self.room_in_queue();
                        }
                    }
                }
                // Pace by memory only: rewrites grow the log, so a nearly full log must not speed them up.
                self.pause(self.serving.env.now() - began, self.room_in_memory()).await;
            }
            left = changing;
        }
        Ok(rewritten_bytes)
    }

    /// Returns the bytes to queue per group commit: about as many as other writers had in the last group. That keeps up
    /// with their garbage, and more would delay their batches.
    fn room_in_queue(&self) -> u64 {
        (self.group_bytes.load(Relaxed) / 2).max(QUEUED_BYTES_MIN)
    }

    /// Returns those of the rows `some` that are still live, in chunks, each with the LSN at which it was checked.
    /// Blocks.
    fn still_there(&self, content: &Content, some: &[usize]) -> Result<Vec<LiveRows>, StoreError> {
        let look = |some: &[usize]| {
            let rows: Vec<_> = some.iter().map(|index| content.place(*index)).collect();
            let live = self.serving.view.still_there(&rows)?;
            Ok(LiveRows { rows: live.rows.iter().map(|index| some[*index]).collect(), ..live })
        };
        some.chunks(ROWS_AT_ONCE).map(look).collect()
    }

    /// Rewrites live rows. Returns those skipped because they may have changed after their check, and the size of all.
    fn rewrite(
        &self,
        content: &Content,
        there: &[usize],
        live: &LiveRows,
    ) -> Result<(Vec<usize>, u64), StoreError> {
        let current = |index: &usize| {
            let (key, value) = content.copy(*index);
            let value = value.map(|value| patched(value, live.patches.get(&key)));
            (key, value)
        };
        let rows: Vec<_> = there.iter().map(current).collect();
        let bytes = bytes_of_rows(&rows);
        self.serving.space.took(bytes);
        let (now, mut look) = (self.serving.env.now(), false);
        // Skip the rows that were written since the lookup. Rewriting them would bring their old values back.
        let changing = self.serving.view.apply_unchanged(rows, live.since, |lsn, changes| {
            look = self.queue.lock().push_lazily(self.batch(lsn, changes), now);
        })?;
        if look {
            self.write.notify_one();
        }
        if self.is_fold_due() {
            self.fold.notify_one();
        }
        let is_changing = |index: &usize| changing.iter().any(|(key, _)| *key == content.place(*index).0);
        Ok((there.iter().copied().filter(is_changing).collect(), bytes))
    }

    /// Waits until the memtables are below their limit.
    async fn until_room(&self) -> Result<(), StoreError> {
        while self.serving.view.memtable_bytes() >= self.serving.config.backlog_bytes_max {
            if self.serving.view.taking() != Taking::Yes {
                return Err(StoreError::Closed);
            }
            self.serving.env.sleep(FULL_PAUSE).await;
        }
        Ok(())
    }
}
