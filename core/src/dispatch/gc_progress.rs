//! What a node knows of items that are over and are removed for good: how many wait, and who has taken part.
//!
//! Nothing is removed before every store has said that it has nothing older. Each counts how often it has said so, durably
//! before it does, and tells the others. A store that has counted less than others have heard from it is an old copy: it may
//! hold what was removed since.
//!
//! Beside that it is kept how many batches each store has had ([`Reached`]): one that has fewer lacks writes that it had
//! acknowledged.

use super::Reached;
use crate::{
    ring::Partition,
    store::{Lsn, StoreError},
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::id::{NodeId, StoreId, Ver};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

#[derive(Debug, Default)]
pub(crate) struct GcProgress {
    removed: AtomicU64,
    waiting: AtomicU64,
    held_up_by: Mutex<Vec<NodeId>>,
    /// Those that wait for linked clusters, by the name of the link.
    kept: Mutex<BTreeMap<String, u64>>,
    counts: Mutex<Counts>,
    /// How far this store's own count is on its disk.
    durable: AtomicU64,
    /// The node has looked whether its store is an old copy.
    passed: AtomicBool,
    /// Nobody has answered: the store may be an old copy, and keeps to itself.
    in_doubt: AtomicBool,
    /// It is one, as was heard after that.
    old_copy: AtomicBool,
    /// The counts were lost with a file of rows.
    lost: AtomicBool,
    /// How many batches each store has had, as far as anybody has said.
    reached: Mutex<Reached>,
    /// Since when the slots of partitions have been whose they are at this `ver`.
    slots: Mutex<BTreeMap<Partition, (Ver, u64)>>,
    /// The store is an old copy, and is being compared with those of others.
    at_gate: AtomicBool,
    /// Other members whose stores are.
    others_at_gate: Mutex<BTreeSet<NodeId>>,
}

/// How often stores have said that they have nothing older than what was to be removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Counts(BTreeMap<StoreId, u64>);

const COUNT_BYTES: usize = 16 + 8;

impl Counts {
    pub(crate) fn of(&self, store: StoreId) -> u64 {
        self.0.get(&store).copied().unwrap_or(0)
    }

    /// Whether any store has ever taken part.
    pub(crate) fn is_any(&self) -> bool {
        self.0.values().any(|count| *count > 0)
    }

    pub(crate) fn raise(&mut self, store: StoreId, to: u64) {
        let count = self.0.entry(store).or_default();
        *count = to.max(*count);
    }

    /// Takes over what another node knows, and forgets stores that are no member's any more.
    pub(crate) fn learn(&mut self, others: &Self, is_member: impl Fn(StoreId) -> bool) {
        others.0.iter().for_each(|(store, count)| self.raise(*store, *count));
        self.0.retain(|store, _| is_member(*store));
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.0.len() * COUNT_BYTES);
        for (store, count) in &self.0 {
            bytes.put_u128_le(store.0);
            bytes.put_u64_le(*count);
        }
        bytes.freeze()
    }

    /// What [`Counts::to_bytes`] gave; what is left of broken bytes is left out.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        let count = |mut bytes: &[u8]| (StoreId(bytes.get_u128_le()), bytes.get_u64_le());
        Self(bytes.chunks_exact(COUNT_BYTES).map(count).collect())
    }
}

impl GcProgress {
    /// What is known of the counts.
    pub(crate) fn counts(&self) -> Counts {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// What others may hear of them. Of this store they hear what is on its disk: after a power cut it would count
    /// less than they know, and be taken for an old copy.
    pub(crate) fn counts_to_tell(&self, me: StoreId) -> Counts {
        let mut counts = self.counts();
        counts.0.insert(me, self.durable.load(Relaxed));
        counts
    }

    /// This store's own count is on its disk up to here.
    pub(crate) fn is_durable(&self, count: u64) {
        self.durable.fetch_max(count, Relaxed);
    }

    /// Changes them, and hands them on to be kept: in the order of the changes.
    pub(crate) fn count(
        &self,
        change: impl FnOnce(&mut Counts),
        keep: impl FnOnce(&Counts) -> Result<Lsn, StoreError>,
    ) -> Result<Option<Lsn>, StoreError> {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let before = counts.clone();
        change(&mut counts);
        (*counts != before).then(|| keep(&counts)).transpose()
    }

    pub(crate) fn note_lost(&self) {
        self.lost.store(true, Relaxed);
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.lost.load(Relaxed)
    }

    pub(crate) fn set_in_doubt(&self, in_doubt: bool) {
        self.in_doubt.store(in_doubt, Relaxed);
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.in_doubt.load(Relaxed)
    }

    pub(crate) fn pass(&self) {
        self.passed.store(true, Relaxed);
    }

    pub(crate) fn note_old_copy(&self) {
        self.old_copy.store(self.passed.load(Relaxed), Relaxed);
    }

    pub(crate) fn is_old_copy(&self) -> bool {
        self.old_copy.load(Relaxed)
    }

    /// What is known of how many batches stores have had.
    pub(crate) fn reached(&self) -> MutexGuard<'_, Reached> {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Since when the slots of a partition have been as they are at this `ver`, and whether that is news: then since now.
    /// Who asks about a `ver` that has passed hears now as well.
    pub(crate) fn slots_since(&self, partition: Partition, ver: Ver, now_ms: u64) -> (u64, bool) {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        match slots.get(&partition) {
            Some((known, since_ms)) if *known == ver => (*since_ms, false),
            Some((known, _)) if *known > ver => (now_ms, false),
            _ => {
                slots.insert(partition, (ver, now_ms));
                (now_ms, true)
            }
        }
    }

    pub(crate) fn set_at_gate(&self, at_gate: bool) {
        self.at_gate.store(at_gate, Relaxed);
    }

    pub(crate) fn is_at_gate(&self) -> bool {
        self.at_gate.load(Relaxed)
    }

    pub(crate) fn set_others_at_gate(&self, others: BTreeSet<NodeId>) {
        *self.others_at_gate.lock().unwrap_or_else(PoisonError::into_inner) = others;
    }

    pub(crate) fn others_at_gate(&self) -> BTreeSet<NodeId> {
        self.others_at_gate.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn removed(&self, items: u64) {
        self.removed.fetch_add(items, Relaxed);
    }

    /// What a pass has left: items that are due, and members without which they can't go.
    pub(crate) fn pass_ends(&self, waiting: u64, held_up_by: Vec<NodeId>) {
        self.waiting.store(waiting, Relaxed);
        *self.held_up_by.lock().unwrap_or_else(PoisonError::into_inner) = held_up_by;
    }

    pub(crate) fn set_kept(&self, kept: BTreeMap<String, u64>) {
        *self.kept.lock().unwrap_or_else(PoisonError::into_inner) = kept;
    }

    /// Items that stay because of a linked cluster, by the name of the link, as far as this node asks about them.
    pub(crate) fn kept(&self) -> BTreeMap<String, u64> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Items removed since the start, those that are due, and who holds them up.
    pub(crate) fn figures(&self) -> (u64, u64, Vec<NodeId>) {
        let held_up_by = self.held_up_by.lock().unwrap_or_else(PoisonError::into_inner).clone();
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
        let told = || [here, there].map(|store| reaping.counts_to_tell(here).of(store));
        assert_eq!(told(), [0, 5]);
        reaping.is_durable(5);
        assert_eq!(told(), [5, 5]);
    }
}
