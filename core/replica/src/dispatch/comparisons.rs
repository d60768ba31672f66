//! Anti-entropy status: the result of the last comparison of each partition, and requests for an immediate one.

use crate::ring::Partition;
use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Instant,
};
use tokio::sync::Notify;

/// The result of comparing one partition with one other owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Comparison {
    /// When the two owners were last found equal, apart from writes in flight.
    pub alike_at: Option<Instant>,
    /// This node has every row that the other owner had at this time.
    pub complete_at: Option<Instant>,
    /// Number of hash tree leaves that differed in the last comparison.
    pub differing: u32,
}

/// The subject of a comparison: a service, a partition, and the other owner.
pub(crate) type Compared = (usize, Partition, NodeId);

#[derive(Debug, Default)]
pub struct Comparisons {
    known: Mutex<BTreeMap<Compared, Comparison>>,
    /// The pending request for a comparison: of one partition, or of all (`Some(None)`).
    wanted: Mutex<Option<Option<u16>>>,
    /// Wakes anti-entropy when a comparison is requested.
    pub(crate) asked: Notify,
    rows: AtomicU64,
    bytes: AtomicU64,
}

impl Comparisons {
    /// Sets the comparisons to track, and drops the results of all others.
    pub(crate) fn expect(&self, all: &BTreeSet<Compared>) {
        let mut known = self.known.lock();
        known.retain(|of, _| all.contains(of));
        for of in all {
            known.entry(*of).or_default();
        }
    }

    pub(crate) fn note(&self, of: Compared, now: Instant, differing: usize) {
        let mut known = self.known.lock();
        let comparison = known.entry(of).or_default();
        comparison.differing = u32::try_from(differing).unwrap_or(u32::MAX);
        if differing == 0 {
            comparison.alike_at = Some(now);
        }
    }

    /// Records the comparisons that a round has completed, with their transfers.
    pub(crate) fn note_complete(&self, completed: impl Iterator<Item = Compared>, round_began: Instant) {
        let mut known = self.known.lock();
        completed.for_each(|of| known.entry(of).or_default().complete_at = Some(round_began));
    }

    /// Counts rows that anti-entropy has fetched.
    pub(crate) fn fetched(&self, rows: u64, bytes: u64) {
        self.rows.fetch_add(rows, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the rows and bytes fetched since the node started.
    pub fn fetched_so_far(&self) -> (u64, u64) {
        (self.rows.load(Relaxed), self.bytes.load(Relaxed))
    }

    pub fn all(&self) -> BTreeMap<Compared, Comparison> {
        self.known.lock().clone()
    }

    /// Requests an immediate comparison of one partition, or of all.
    pub fn ask(&self, partition: Option<u16>) {
        let mut wanted = self.wanted.lock();
        let same = wanted.is_none_or(|before| before == partition);
        *wanted = Some(partition.filter(|_| same));
        self.asked.notify_one();
    }

    /// Clears and returns the pending request: for one partition, or for all (`Some(None)`).
    pub(crate) fn take_asked(&self) -> Option<Option<u16>> {
        self.wanted.lock().take()
    }
}
