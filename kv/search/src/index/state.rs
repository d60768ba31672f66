//! The state that lanes, the indexer and searches share: the queue of changed keys, and the segments that are current.
//!
//! A lane reports a key after the store has the batch, and before the write is acknowledged. Any earlier, and the
//! indexer could read the old row and never learn of the new one. Lanes never wait for an index: a full queue makes
//! cells unverified, and backpressure applies before a write begins.
//!
//! A node answers for a partition only once it has indexed all that was reported before the question, and no cell of it
//! is unverified. Otherwise a new owner would answer with all rows but half of the documents.

use super::{CELLS, cell_of};
use crate::{
    IndexStatus,
    responder::{BEHIND, BUILDING},
    spec::PartSpec,
};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rondel_core::{
    env::{Env, wake_in_order},
    local::{Answer, Follower, Scope},
    proto::id::Position,
};
use rondel_fulltext::LiveSegment;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::sync::{Notify, watch};

/// The memory limit of the queue. A key beyond it makes its cell unverified instead.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// The memory cost of a queued key, apart from its bytes.
const KEY_COST_BYTES: usize = 96;
/// Changes wait for this long, or for this many keys, unless a search needs them. Large segments cost less per row.
const BATCH_DELAY: Duration = Duration::from_secs(1);
const BATCH_KEYS: usize = 4_096;
/// How long a search waits for unverified cells or an impaired indexer, before another owner is asked.
const FAILOVER_WAIT: Duration = Duration::from_secs(1);
/// How long a search waits for queued changes. The question's own deadline, which grows with each retry, comes first.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);
/// Writers wait while the indexer has worked on one batch for this long, or is this late for the next.
const OVERLOAD_LAG: Duration = Duration::from_millis(500);
/// The longest delay of one write, which stays well below the timeouts of clients.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(2);

/// A node's copy of one part of an index.
pub(crate) struct LocalIndex {
    pub(crate) part: Arc<PartSpec>,
    env: Env,
    state: Mutex<State>,
    /// Set when a read of a segment file has failed, or has found a wrong checksum.
    pub(super) is_corrupt: Arc<AtomicBool>,
    /// Wakes the indexer.
    pub(super) wake: Notify,
    /// Wakes the searches that wait.
    progress: watch::Sender<()>,
}

pub(super) struct State {
    /// Whether an indexer follows the rows, and has loaded the segments.
    pub(super) is_open: bool,
    /// Whether all cells have been verified at some time.
    pub(super) is_built: bool,
    pub(super) segments: Arc<[LiveSegment]>,
    pub(super) documents: u64,
    queue: BTreeSet<Bytes>,
    queue_bytes: usize,
    /// When the oldest key in the queue arrived, and the oldest in the indexer's hands.
    queued_since: Option<Instant>,
    taken_since: Option<Instant>,
    /// When the indexer took the batch that it works on.
    busy_since: Option<Instant>,
    is_awaited: bool,
    /// The number of batches that lanes have reported, and the number that `segments` reflects.
    reported: u64,
    indexed: u64,
    /// For each cell, a sum of digests of rows that are not in the index. See [`super::verify`].
    pub(super) residues: Vec<u64>,
    pub(super) have_residues_changed: bool,
    /// The cells in which the index may differ from the rows, and those that the indexer is comparing.
    pub(super) unverified: BTreeSet<u16>,
    pub(super) verifying: BTreeSet<u16>,
    /// Since when some cells have been unverified.
    unverified_since: Option<Instant>,
    /// The keys, with their cells, whose rows await repair.
    pub(super) unreadable: BTreeMap<Bytes, u16>,
    pub(super) corrupt_segments: u64,
    pub(super) error: Option<String>,
}

/// Changed keys that the indexer has taken from the queue.
pub(super) struct Batch {
    pub(super) keys: BTreeSet<Bytes>,
    reported: u64,
}

impl Follower for LocalIndex {
    fn follows(&self, key: &[u8]) -> bool {
        self.part.selection.treatment(key).is_some()
    }

    fn changed(&self, followed: &[(Position, Bytes)], others: &[(Position, u64)]) {
        let mut state = self.lock();
        for (position, by) in others {
            let residue = &mut state.residues[usize::from(cell_of(position.0))];
            *residue = residue.wrapping_add(*by);
        }
        state.have_residues_changed |= !others.is_empty();
        if followed.is_empty() {
            return;
        }
        for (position, key) in followed {
            if state.queue.contains(key) {
                continue;
            }
            if state.queue_bytes < QUEUE_BYTES_MAX {
                state.queue_bytes += key.len() + KEY_COST_BYTES;
                // The key is a slice of a request, which it would keep alive.
                state.queue.insert(Bytes::copy_from_slice(key));
            } else {
                state.unverified.insert(cell_of(position.0));
                state.unverified_since.get_or_insert_with(|| self.env.now());
            }
        }
        state.reported += 1;
        if state.queued_since.is_none() || state.queue.len() >= BATCH_KEYS {
            state.queued_since.get_or_insert_with(|| self.env.now());
            self.wake.notify_one();
        }
    }
}

impl LocalIndex {
    pub(super) fn new(env: &Env, part: Arc<PartSpec>, is_corrupt: Arc<AtomicBool>) -> Self {
        let state = State {
            is_open: false,
            is_built: false,
            segments: Arc::new([]),
            documents: 0,
            queue: BTreeSet::new(),
            queue_bytes: 0,
            queued_since: None,
            taken_since: None,
            busy_since: None,
            is_awaited: false,
            reported: 0,
            indexed: 0,
            residues: vec![0; CELLS],
            have_residues_changed: false,
            unverified: BTreeSet::new(),
            verifying: BTreeSet::new(),
            unverified_since: Some(env.now()),
            unreadable: BTreeMap::new(),
            corrupt_segments: 0,
            error: None,
        };
        let (wake, progress) = (Notify::new(), watch::Sender::new(()));
        Self { part, env: env.clone(), state: Mutex::new(state), is_corrupt, wake, progress }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Changes the state, and wakes the searches that wait for it.
    pub(super) fn publish(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.lock();
        change(&mut state);
        if state.is_open && state.unverified.is_empty() && state.verifying.is_empty() {
            state.unverified_since = None;
            state.is_built = true;
        }
        drop(state);
        self.progress.send_replace(());
    }

    /// Returns when the queue should be indexed, or `None` if nothing waits.
    pub(super) fn due(&self) -> Option<Instant> {
        let state = self.lock();
        let is_urgent = state.is_awaited || state.queue.len() >= BATCH_KEYS;
        state.queued_since.map(|since| if is_urgent { since } else { since + BATCH_DELAY })
    }

    pub(super) fn take(&self) -> Batch {
        let mut state = self.lock();
        (state.taken_since, state.queue_bytes, state.is_awaited) = (state.queued_since.take(), 0, false);
        state.busy_since = Some(self.env.now());
        self.progress.send_replace(());
        Batch { keys: std::mem::take(&mut state.queue), reported: state.reported }
    }

    /// Records that the published segments reflect a batch.
    pub(super) fn finish(&self, batch: &Batch) {
        self.publish(|state| {
            state.indexed = batch.reported;
            state.taken_since = None;
            state.busy_since = None;
        });
    }

    /// Whether writes arrive faster than they are indexed. An indexer that can't work does not count.
    pub(super) fn is_overloaded(&self) -> bool {
        let state = self.lock();
        let due_since = state.busy_since.or(state.queued_since.map(|since| since + BATCH_DELAY));
        let is_late = due_since.is_some_and(|since| self.env.now() > since + OVERLOAD_LAG);
        let is_behind = is_late || state.queue.len() >= 2 * BATCH_KEYS;

        // During a build, only an overflow of the queue does harm.
        let may_overflow = state.queue_bytes >= QUEUE_BYTES_MAX / 2;
        state.is_open && state.error.is_none() && (may_overflow || (state.is_built && is_behind))
    }

    /// Delays a writer while the indexer is overloaded.
    pub(crate) async fn throttle(self: Arc<Self>) {
        let mut progress = self.progress.subscribe();
        let until = self.env.now() + WRITE_DELAY_MAX;
        while self.is_overloaded()
            && self.env.timeout_at(until, wake_in_order(progress.changed())).await.is_ok()
        {}
    }

    /// Returns the segments however far behind they are, or `None` before they are loaded.
    pub(crate) fn latest(&self) -> Option<Arc<[LiveSegment]>> {
        let state = self.lock();
        state.is_open.then(|| state.segments.clone())
    }

    /// Returns segments that reflect every change of the scope's rows so far, or the partitions for which there are none
    /// yet.
    pub(crate) async fn current(&self, scope: &Scope) -> Answer<Arc<[LiveSegment]>> {
        let (mut progress, started) = (self.progress.subscribe(), self.env.now());
        let reported = self.lock().reported;
        loop {
            let (answer, until) = self.try_current(scope, reported, started);
            if matches!(answer, Answer::Ready(_))
                || self.env.timeout_at(until, wake_in_order(progress.changed())).await.is_err()
            {
                return answer;
            }
        }
    }

    /// Returns the answer as of now, and until when a better one is worth waiting for.
    fn try_current(
        &self,
        scope: &Scope,
        reported: u64,
        started: Instant,
    ) -> (Answer<Arc<[LiveSegment]>>, Instant) {
        let mut state = self.lock();
        let lacking = |partitions: Vec<u16>, state: &State, what: &str| {
            let why =
                state.error.as_ref().map_or_else(|| what.to_owned(), |error| format!("{what} ({error})"));
            Answer::Lacking { partitions, why }
        };
        let having = |has: &dyn Fn(RangeInclusive<u16>) -> bool| -> Vec<u16> {
            scope.partitions.iter().copied().filter(|partition| has(cells_of(scope, *partition))).collect()
        };
        let unverified = having(&|cells| {
            !state.is_open
                || state.unverified.range(cells.clone()).chain(state.verifying.range(cells)).next().is_some()
        });
        if !unverified.is_empty() {
            // A build that has taken long already is unlikely to end soon.
            let until = state.unverified_since.unwrap_or(started).min(started) + FAILOVER_WAIT;
            return (lacking(unverified, &state, BUILDING), until);
        }
        if state.indexed < reported {
            state.is_awaited |= state.queued_since.is_some();
            self.wake.notify_one();
            let until = match state.error {
                Some(_) if state.queue.len() >= BATCH_KEYS => started,
                Some(_) => started + FAILOVER_WAIT,
                None => started + CATCH_UP_MAX,
            };
            return (lacking(scope.partitions.clone(), &state, BEHIND), until);
        }
        let unreadable = having(&|cells| state.unreadable.values().any(|cell| cells.contains(cell)));
        if !unreadable.is_empty() {
            return (
                lacking(unreadable, &state, "the search index lacks a corrupt row that awaits repair"),
                started,
            );
        }
        (Answer::Ready(state.segments.clone()), started)
    }

    /// Returns whether a segment file has turned out to be corrupt, and if so wakes the indexer to replace it.
    pub(crate) fn report_if_corrupt(&self) -> bool {
        let is_corrupt = self.is_corrupt.load(Relaxed);
        if is_corrupt {
            self.wake.notify_one();
        }
        is_corrupt
    }

    /// Adds this part to the status of its index.
    pub(super) fn add_to(&self, status: &mut IndexStatus, now: Instant) {
        let state = self.lock();
        let unverified = if state.is_open { state.unverified.union(&state.verifying).count() } else { CELLS };
        let lag = state.taken_since.or(state.queued_since).map(|since| now.saturating_duration_since(since));
        status.documents += state.documents;
        status.bytes += state.segments.iter().map(|live| live.segment.bytes()).sum::<u64>();
        status.segments += u32::try_from(state.segments.len()).unwrap_or(u32::MAX);
        status.unverified_cells = status.unverified_cells.max(u32::try_from(unverified).unwrap_or(u32::MAX));
        status.queued += state.queue.len() as u64;
        status.lag_ms =
            status.lag_ms.max(lag.map_or(0, |lag| u64::try_from(lag.as_millis()).unwrap_or(u64::MAX)));
        status.corrupt_segments += state.corrupt_segments;
        status.error = status.error.take().or_else(|| state.error.clone());
    }
}

fn cells_of(scope: &Scope, partition: u16) -> RangeInclusive<u16> {
    let first = partition << (16 - scope.bits.get());
    first..=first | u16::MAX >> scope.bits.get()
}
