//! Garbage collection progress: how many tombstones and expired items are waiting, and which stores have taken part.
//!
//! Nothing is collected before every store has confirmed that it has nothing older. Each store counts its
//! confirmations, durably before it replies, and the counts spread to the other nodes. A store whose count is lower
//! than its peers remember has been rolled back, and may hold items that were collected since.
//!
//! The number of batches that each store has written is tracked too ([`KnownBatchCounts`]): a store that has fewer has lost
//! acknowledged writes.

use super::KnownBatchCounts;
use crate::{
    ring::Partition,
    store::{Lsn, StoreError},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use rondel_proto::id::{NodeId, StoreId, Ver};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

#[derive(Debug, Default)]
pub struct GcProgress {
    removed: AtomicU64,
    waiting: AtomicU64,
    held_up_by: Mutex<Vec<NodeId>>,
    /// Number of items that each replication link blocks, by link name.
    kept: Mutex<BTreeMap<String, u64>>,
    longest_history: Mutex<Option<LongHistory>>,
    counts: Mutex<Counts>,
    /// The durable value of this store's own count.
    durable: AtomicU64,
    /// The node has completed its rollback check.
    passed: AtomicBool,
    /// No peer has answered the rollback check. The store may be stale, so the node sends no requests.
    in_doubt: AtomicBool,
    /// The store turned out to be stale after the check had passed.
    old_copy: AtomicBool,
    /// The counts were lost with a data file.
    lost: AtomicBool,
    /// The highest batch count reported for each store.
    reached: Mutex<KnownBatchCounts>,
    /// For each partition, its `ver` and the uptime at which this node first saw it.
    slots: Mutex<BTreeMap<Partition, (Ver, u64)>>,
    /// The store is stale, and the stale replica check is running.
    at_gate: AtomicBool,
    /// Other members that are in the stale replica check.
    others_at_gate: Mutex<BTreeSet<NodeId>>,
}

/// An item whose causal history waits to be pruned or folded.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LongHistory {
    /// The item's key.
    pub key: Bytes,
    /// The number of actors that could be pruned or folded.
    pub actors: usize,
}

impl LongHistory {
    #[doc(hidden)]
    #[must_use]
    pub fn new(key: Bytes, actors: usize) -> Self {
        Self { key, actors }
    }
}

/// For each store, how often it has confirmed that it has nothing older than the items to collect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Counts(BTreeMap<StoreId, u64>);

const COUNT_BYTES: usize = 16 + 8;

impl Counts {
    pub fn of(&self, store: StoreId) -> u64 {
        self.0.get(&store).copied().unwrap_or(0)
    }

    /// Whether any store has ever taken part.
    pub fn is_any(&self) -> bool {
        self.0.values().any(|count| *count > 0)
    }

    pub fn raise(&mut self, store: StoreId, to: u64) {
        let count = self.0.entry(store).or_default();
        *count = to.max(*count);
    }

    /// Merges another node's counts, and drops the stores of former members.
    pub fn learn(&mut self, others: &Self, is_member: impl Fn(StoreId) -> bool) {
        others.0.iter().for_each(|(store, count)| self.raise(*store, *count));
        self.0.retain(|store, _| is_member(*store));
    }

    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.0.len() * COUNT_BYTES);
        for (store, count) in &self.0 {
            bytes.put_u128_le(store.0);
            bytes.put_u64_le(*count);
        }
        bytes.freeze()
    }

    /// Decodes the output of [`Counts::to_bytes`]. A truncated last entry is ignored.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let count = |mut bytes: &[u8]| (StoreId(bytes.get_u128_le()), bytes.get_u64_le());
        Self(bytes.as_chunks::<COUNT_BYTES>().0.iter().map(|record| count(record)).collect())
    }
}

impl GcProgress {
    /// Returns the counts that this node knows.
    pub fn counts(&self) -> Counts {
        self.counts.lock().clone()
    }

    /// Returns the counts to send to peers. This store's own is the durable one: otherwise a power failure could leave
    /// it lower than peers remember, and the store would be mistaken for a stale one.
    pub fn counts_to_report(&self, me: StoreId) -> Counts {
        let mut counts = self.counts();
        counts.0.insert(me, self.durable.load(Relaxed));
        counts
    }

    /// Records that this store's own count is durable up to `count`.
    pub fn is_durable(&self, count: u64) {
        self.durable.fetch_max(count, Relaxed);
    }

    /// Applies `change` and, if the counts changed, calls `keep` under the lock, so that changes are persisted in
    /// order.
    pub fn count(
        &self,
        change: impl FnOnce(&mut Counts),
        keep: impl FnOnce(&Counts) -> Result<Lsn, StoreError>,
    ) -> Result<Option<Lsn>, StoreError> {
        let mut counts = self.counts.lock();
        let before = counts.clone();
        change(&mut counts);
        (*counts != before).then(|| keep(&counts)).transpose()
    }

    pub fn note_lost(&self) {
        self.lost.store(true, Relaxed);
    }

    pub fn is_lost(&self) -> bool {
        self.lost.load(Relaxed)
    }

    pub fn set_in_doubt(&self, in_doubt: bool) {
        self.in_doubt.store(in_doubt, Relaxed);
    }

    pub fn is_in_doubt(&self) -> bool {
        self.in_doubt.load(Relaxed)
    }

    pub fn pass(&self) {
        self.passed.store(true, Relaxed);
    }

    pub fn note_old_copy(&self) {
        self.old_copy.store(self.passed.load(Relaxed), Relaxed);
    }

    pub fn is_old_copy(&self) -> bool {
        self.old_copy.load(Relaxed)
    }

    /// Locks the batch counts of all stores.
    pub fn reached(&self) -> MutexGuard<'_, KnownBatchCounts> {
        self.reached.lock()
    }

    /// Returns since when a partition has been at `ver`, and whether this `ver` is new. For a new or an outdated `ver`,
    /// the time is `now_ms`.
    pub fn slots_since(&self, partition: Partition, ver: Ver, now_ms: u64) -> (u64, bool) {
        let mut slots = self.slots.lock();
        match slots.get(&partition) {
            Some((known, since_ms)) if *known == ver => (*since_ms, false),
            Some((known, _)) if *known > ver => (now_ms, false),
            _ => {
                slots.insert(partition, (ver, now_ms));
                (now_ms, true)
            }
        }
    }

    pub fn set_in_stale_check(&self, at_gate: bool) {
        self.at_gate.store(at_gate, Relaxed);
    }

    pub fn is_in_stale_check(&self) -> bool {
        self.at_gate.load(Relaxed)
    }

    pub fn set_others_in_stale_check(&self, others: BTreeSet<NodeId>) {
        *self.others_at_gate.lock() = others;
    }

    pub fn others_at_gate(&self) -> BTreeSet<NodeId> {
        self.others_at_gate.lock().clone()
    }

    pub fn removed(&self, items: u64) {
        self.removed.fetch_add(items, Relaxed);
    }

    /// Records the result of a pass: the items that are still due, and the members that block them.
    pub fn pass_ends(&self, waiting: u64, held_up_by: Vec<NodeId>) {
        self.waiting.store(waiting, Relaxed);
        *self.held_up_by.lock() = held_up_by;
    }

    pub fn longest_history(&self) -> MutexGuard<'_, Option<LongHistory>> {
        self.longest_history.lock()
    }

    pub fn set_kept(&self, kept: BTreeMap<String, u64>) {
        *self.kept.lock() = kept;
    }

    /// Returns, by link name, how many of the items that this node collects are blocked by a linked cluster.
    pub fn kept(&self) -> BTreeMap<String, u64> {
        self.kept.lock().clone()
    }

    /// Returns the items removed since the node started, the items due, and the members that block them.
    pub fn figures(&self) -> (u64, u64, Vec<NodeId>) {
        let held_up_by = self.held_up_by.lock().clone();
        (self.removed.load(Relaxed), self.waiting.load(Relaxed), held_up_by)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_only_grow_and_survive_their_bytes() {
        let (here, there, gone) = (StoreId(1), StoreId(2), StoreId(3));
        let (mut counts, mut others) = (Counts::default(), Counts::default());
        counts.raise(here, 7);
        counts.raise(gone, 9);
        others.raise(here, 5);
        others.raise(there, 1 << 40);
        counts.learn(&others, |store| store != gone);
        assert_eq!([here, there, gone].map(|store| counts.of(store)), [7, 1 << 40, 0]);
        let bytes = counts.to_bytes();
        assert_eq!(Counts::from_bytes(&bytes), counts);
        assert_eq!(Counts::from_bytes(&bytes[..COUNT_BYTES + 3]).of(here), 7);
    }

    #[test]
    fn nothing_has_been_held_for_longer_than_the_slots_are_whose_they_are() {
        let reaping = GcProgress::default();
        let partition = crate::ring::Bits::DEFAULT.partitions().next().unwrap();
        let since = |ver, now_ms| reaping.slots_since(partition, Ver(ver), now_ms);
        assert_eq!([since(4, 10), since(4, 50)], [(10, true), (10, false)]);
        assert_eq!([since(5, 60), since(5, 90)], [(60, true), (60, false)], "they have changed hands");
        assert_eq!([since(4, 95), since(5, 99)], [(95, false), (60, false)], "who is behind changes nothing");
    }

    #[test]
    fn others_hear_of_the_own_count_when_it_is_on_the_disk() {
        let (here, there) = (StoreId(1), StoreId(2));
        let reaping = GcProgress::default();
        let raise = |counts: &mut Counts| [here, there].iter().for_each(|store| counts.raise(*store, 5));
        reaping.count(raise, |_| Ok(Lsn::default())).unwrap();
        let told = || [here, there].map(|store| reaping.counts_to_report(here).of(store));
        assert_eq!(told(), [0, 5]);
        reaping.is_durable(5);
        assert_eq!(told(), [5, 5]);
    }
}
