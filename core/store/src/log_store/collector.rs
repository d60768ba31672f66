//! Log garbage collection: frees value log segments that hold few live values.
//!
//! The collector rewrites a segment's live rows as ordinary writes, skipping any row that changed after it was checked.
//! The segment becomes free when a flush has stored the new value pointers and its live byte count is zero. That count
//! alone decides, and it commits in the same transaction as the rows.
//!
//! The segment with the lowest live share goes first, since it frees the most for the least work [LFS §3.5]. The
//! collector normally waits for enough garbage and for the next regular flush. On a full disk or an idle store, it
//! waits for neither.

use super::{Log, Taking, flush::FREE_MAX_WHEN_FULL};
use crate::{
    Lsn, StoreError,
    compaction::policy::Load,
    log::{mutant::Mutant, segment::LiveValues, values::Content},
    space::bytes_of_rows,
};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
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
/// On a full disk, a segment is collected if at most `1 / NEEDED_WHEN_FULL` of it is live, regardless of total garbage.
const NEEDED_WHEN_FULL: u64 = 2;
/// The pause between the flushes on a full disk. Only a flush shows which values later writes have replaced.
const FLUSH_WHEN_FULL_EVERY: Duration = Duration::from_secs(5);
/// On an idle store, a segment is collected if at most `1 / NEEDED_AT_REST` of it is live, which keeps the work small.
const NEEDED_AT_REST: u64 = 16;
/// Maximum attempts on a segment that keeps live rows because they are unreadable or change constantly.
const TRIES_MAX: u32 = 3;

/// A store is idle if it receives at most this many bytes in `REST_AFTER`. It then flushes its memtables, which frees
/// memory and log space.
const REST_BYTES_MAX: u64 = 1 << 20;
const REST_AFTER: Duration = Duration::from_secs(30);
/// A store compacts its grown data files after it has been idle for this long. That leaves time for the flush, which
/// would undo a compaction, and for the next part of a bulk load.
const COMPACT_AFTER: Duration = Duration::from_secs(120);
/// An idle store skips the flush if its memtables hold at most `1 / REST_SHARE` of their limit.
const REST_SHARE: u64 = 128;
/// Free log files that an idle store keeps: just the next one it will need.
const FREE_MAX_AT_REST: usize = 1;

/// Tracks how long a store has been idle.
struct Rest {
    taken_bytes: u64,
    since: Instant,
    /// Whether the memtables have been flushed and the cache trimmed.
    is_tidy: bool,
}

/// The state of log garbage collection.
pub(super) struct Collector(Mutex<CollectorState>);

struct CollectorState {
    /// Live value bytes as of the last flush, which covered all batches up to `flushed`.
    live: LiveValues,
    flushed: Lsn,
    /// For each collected segment, the last batch that rewrote its rows and the number of attempts.
    collected: BTreeMap<u64, (Lsn, u32)>,
}

/// The collector's pending work.
#[derive(Default)]
struct Outlook {
    victim: Option<Victim>,
    /// Bytes of collected segments that the next flush will free.
    waiting_bytes: u64,
}

/// A segment to collect.
struct Victim {
    number: u64,
    path: PathBuf,
    live_bytes: u64,
    bytes: u64,
}

impl Victim {
    fn has_less_left(&self, other: &Self) -> bool {
        let share = |one: &Self, other: &Self| u128::from(one.live_bytes) * u128::from(other.bytes);
        share(self, other) < share(other, self)
    }
}

impl Collector {
    pub(super) fn new(live: LiveValues) -> Self {
        Self(Mutex::new(CollectorState { live, flushed: Lsn(0), collected: BTreeMap::new() }))
    }

    /// Records a flush of all batches up to `last`, and the resulting live value bytes.
    pub(super) fn flushed(&self, last: Lsn, live: LiveValues) {
        let mut state = self.lock();
        state.collected.retain(|segment, _| live.contains_key(segment));
        (state.live, state.flushed) = (live, last);
    }

    /// Returns the bytes of live values in the log, as of the last flush.
    pub(super) fn live_bytes(&self) -> u64 {
        self.lock().live.values().sum()
    }

    fn lock(&self) -> MutexGuard<'_, CollectorState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log {
    /// Runs log garbage collection until the store closes.
    pub(super) async fn collect(self: Arc<Self>) {
        let mut rest = Rest { taken_bytes: 0, since: self.serving.env.now(), is_tidy: false };
        let mut next_flush_when_full = self.serving.env.now();
        while self.serving.view.taking() == Taking::Yes {
            let is_full = self.serving.space.is_full();
            if is_full && let Err(error) = self.remove_surplus(FREE_MAX_WHEN_FULL).await {
                return self.serving.fail(error);
            }
            let needed =
                if is_full { Some(NEEDED_WHEN_FULL) } else { rest.is_tidy.then_some(NEEDED_AT_REST) };
            let Outlook { victim, waiting_bytes } = self.outlook(needed);
            // On a full disk, collect one segment at a time: rewriting uses space before it frees any.
            let Some(victim) = victim.filter(|_| !is_full || waiting_bytes == 0) else {
                let worth = if needed.is_some() { 1 } else { self.serving.config.log.garbage_bytes_min };
                let (now, has_room) = (self.serving.env.now(), self.serving.space.has_last_room());
                let may_free_space = is_full
                    && has_room
                    && now >= next_flush_when_full
                    && self.serving.view.memtable_bytes() > 0;
                if waiting_bytes >= worth || may_free_space {
                    next_flush_when_full = now + FLUSH_WHEN_FULL_EVERY;
                    self.flush_asked.store(true, Relaxed);
                    self.flush.notify_one();
                }
                // Poll as well, because the disk can fill up without a flush.
                let every = self.serving.config.disk_check_every;
                let _ = self.serving.env.timeout(every, self.collect.notified()).await;
                if let Err(error) = self.tidy_up_at_rest(&mut rest).await {
                    return self.serving.fail(error);
                }
                continue;
            };
            let (number, collecting) = (victim.number, self.collecting.lock().await);
            let collected = self.collect_segment(victim).await;
            drop(collecting);
            match collected {
                Ok(()) => {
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

    async fn tidy_up_at_rest(&self, rest: &mut Rest) -> Result<(), StoreError> {
        let (taken_bytes, now) = (self.serving.space.taken_bytes(), self.serving.env.now());
        if taken_bytes - rest.taken_bytes > REST_BYTES_MAX {
            *rest = Rest { taken_bytes, since: now, is_tidy: false };
        } else if now.saturating_duration_since(rest.since) >= REST_AFTER {
            if self.serving.view.memtable_bytes() <= self.serving.config.backlog_bytes_max / REST_SHARE {
                // Trim only once, so that a read-only workload keeps its cache.
                if !std::mem::replace(&mut rest.is_tidy, true) {
                    self.serving.view.tidy_up();
                }
                let until = rest.taken_bytes + REST_BYTES_MAX + 1;
                if now.saturating_duration_since(rest.since) >= COMPACT_AFTER
                    && self.idle_until_bytes.swap(until, Relaxed) != until
                {
                    self.flush.notify_one();
                }
                return self.remove_surplus(FREE_MAX_AT_REST).await;
            }
            self.flush_asked.store(true, Relaxed);
            self.flush.notify_one();
        }
        Ok(())
    }

    /// Returns whether the store has been idle for `COMPACT_AFTER`, and still is.
    pub(super) fn load(&self) -> Load {
        let is_idle = self.serving.space.taken_bytes() < self.idle_until_bytes.load(Relaxed);
        if is_idle { Load::Idle } else { Load::Busy }
    }

    /// Picks the segment with the lowest live share, if there is too much garbage or at most `1 / needed` of it is
    /// live.
    fn outlook(&self, needed: Option<u64>) -> Outlook {
        let state = self.collector.lock();
        let segments = self.segments();
        let (mut live_bytes, mut garbage_bytes, mut waiting_bytes) = (0, 0, 0);
        let mut best = None::<Victim>;
        // An unreadable segment has no rows to rewrite, so there may be nothing to flush.
        let flush_comes = self.serving.view.memtable_bytes() > 0;
        for (number, kept) in segments.kept() {
            // A segment without live values needs no collection.
            let Some(&live) = state.live.get(number) else { continue };
            live_bytes += live;
            match state.collected.get(number) {
                Some((last, _)) if flush_comes && *last > state.flushed => {
                    waiting_bytes += kept.bytes;
                    continue;
                }
                Some((_, tries)) if *tries >= TRIES_MAX => continue,
                _ => {}
            }
            let (path, bytes) = (kept.path.clone(), kept.bytes.max(1));
            garbage_bytes += bytes.saturating_sub(live);
            let victim = Victim { number: *number, path, live_bytes: live, bytes };
            if best.as_ref().is_none_or(|best| victim.has_less_left(best)) {
                best = Some(victim);
            }
        }
        let is_much = garbage_bytes > live_bytes.max(self.serving.config.log.garbage_bytes_min);
        let is_worth = |victim: &Victim| {
            is_much || needed.is_some_and(|needed| victim.live_bytes <= victim.bytes / needed)
        };
        Outlook { victim: best.filter(is_worth), waiting_bytes }
    }

    async fn collect_segment(self: &Arc<Self>, victim: Victim) -> Result<(), StoreError> {
        let (disk, config) = (self.serving.env.disk(), self.serving.config.log.clone());
        let read = move || Content::read(&*disk, &victim.path, victim.number, &config);
        let content = self.serving.block(read).await?;
        let content = Arc::new(content);
        let mut left: Vec<usize> = (0..content.len()).collect();
        let mut room = self.room_in_queue();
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
                for (there, since) in self.serving.block(look).await? {
                    let mut there = &there[..];
                    while !there.is_empty() {
                        let (some, rest) = content.split_at_bytes(there, room);
                        changing.extend(self.rewrite(&content, some, since)?);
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
        Ok(())
    }

    /// Returns the bytes to queue per group commit: about as many as other writers had in the last group. That keeps up
    /// with their garbage, and more would delay their batches.
    fn room_in_queue(&self) -> u64 {
        (self.group_bytes.load(Relaxed) / 2).max(QUEUED_BYTES_MIN)
    }

    /// Returns those of the rows `some` that are still live, in chunks, each with the LSN at which it was checked.
    /// Blocks.
    fn still_there(&self, content: &Content, some: &[usize]) -> Result<Vec<(Vec<usize>, Lsn)>, StoreError> {
        let look = |some: &[usize]| {
            let rows: Vec<_> = some.iter().map(|index| content.place(*index)).collect();
            let (there, since) = self.serving.view.still_there(&rows)?;
            Ok((there.into_iter().map(|index| some[index]).collect(), since))
        };
        some.chunks(ROWS_AT_ONCE).map(look).collect()
    }

    /// Rewrites live rows, and returns those skipped because they may have changed after `since`.
    fn rewrite(&self, content: &Content, there: &[usize], since: Lsn) -> Result<Vec<usize>, StoreError> {
        let rows: Vec<_> = there.iter().map(|index| content.copy(*index)).collect();
        let blind = self.serving.config.log.breaks(Mutant::BlindCollector);
        let since = if blind { Lsn(u64::MAX) } else { since };
        self.serving.space.took(bytes_of_rows(&rows));
        let (now, mut look) = (self.serving.env.now(), false);
        let changing = self.serving.view.apply_unchanged(rows, since, |lsn, changes| {
            look = self.queue().push_lazily(self.batch(lsn, changes), now);
        })?;
        if look {
            self.write.notify_one();
        }
        if self.is_fold_due() {
            self.fold.notify_one();
        }
        let is_changing = |index: &usize| changing.iter().any(|(key, _)| *key == content.place(*index).0);
        Ok(there.iter().copied().filter(is_changing).collect())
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
