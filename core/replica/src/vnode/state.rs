//! Replicated vnode state: one mergeable item per key, stored in rows that core manages.
//!
//! Replica writes, hinted handoff, ownership handoff, read repair and anti-entropy all end by merging the incoming item
//! with the local one. Convergence therefore rests on one law, which one property test can check: [`State::merge`] is
//! commutative, associative and idempotent.

use super::{entries::Index, schema::layouts::Layouts};
use rondel_proto::{
    Msg, Wire,
    hasher::BufferedHasher,
    id::{Actor, Dot, RequestId},
};

/// A 64-bit hash of an item's logical content. Equal items have equal digests; unequal ones collide with probability
/// 2^-64.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u64);

impl Digest {
    /// Returns the first 8 bytes of the BLAKE3 hash of the length-prefixed `parts`.
    #[must_use]
    pub fn of(parts: &[&[u8]]) -> Self {
        let mut hasher = BufferedHasher::default();
        for part in parts {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        Self(u64::from_le_bytes(hasher.finish()))
    }
}

/// The result of merging two items.
#[derive(Debug)]
pub enum Merged<I> {
    /// The local item already contains the incoming one.
    Held,
    /// The incoming item contains the local one.
    Incoming,
    /// Neither contains the other. Holds the merged item.
    Both(I),
}

/// The result of garbage-collecting an item. See [`State::settled`].
#[doc(alias = "tombstone garbage collection")]
#[derive(Debug)]
pub enum Settled<I> {
    /// Keep the item unchanged.
    Same,
    /// Replace the item with this smaller one.
    Less(I),
    /// Remove the item without leaving a tombstone.
    Nothing,
}

/// What a replica holds for a key.
#[derive(Debug, Clone, PartialEq)]
pub enum StoredItem<I: Wire> {
    /// The replica has no row for the key.
    Absent,
    /// An item.
    Item(Msg<I>),
    /// The row is corrupt or lost. Treat this as a failure of the replica, never as "not found".
    Unreadable,
}

type OutlineFn<I> = fn(&Msg<I>) -> I;

/// The replicated state of a vnode. Core stores one item per key, and moves, compares and repairs the replicas. The
/// application defines how two items of a key merge.
///
/// A vnode without data declares `impl Stateless for Echo {}` instead.
#[diagnostic::on_unimplemented(
    message = "core does not know what becomes of the data of `{Self}` when a partition moves to another node",
    label = "neither `State` nor `Stateless`",
    note = "implement `State` for `{Self}`, or, if it keeps nothing worth moving, `impl Stateless for {Self} {{}}`"
)]
pub trait State: Send + 'static {
    /// The item stored for one key.
    type Item: Wire;

    /// Set only by [`WithoutItems`].
    #[doc(hidden)]
    const IS_STATELESS: bool = false;

    /// Returns an item without its large parts. Outlines **must** merge as their items do, and have their digests.
    #[doc(hidden)]
    const OUTLINE: Option<OutlineFn<Self::Item>> = None;

    /// Merges two items of one key.
    ///
    /// **Must** be a pure function that is
    /// * commutative: `merge(a, b)` and `merge(b, a)` are equivalent;
    /// * associative: the grouping of three or more items makes no difference;
    /// * idempotent: merging an item again changes nothing. Handoff and repair resend items.
    ///
    /// `testing::check_state_laws` checks these laws.
    fn merge(held: &Msg<Self::Item>, incoming: &Msg<Self::Item>) -> Merged<Self::Item>;

    /// As [`State::merge`], with an encoded result. An override can spare large items a decoded copy.
    #[doc(hidden)]
    fn merge_encoded(held: &Msg<Self::Item>, incoming: &Msg<Self::Item>) -> Merged<Msg<Self::Item>> {
        match Self::merge(held, incoming) {
            Merged::Held => Merged::Held,
            Merged::Incoming => Merged::Incoming,
            Merged::Both(item) => Merged::Both(Msg::new(&item)),
        }
    }

    /// Returns a hash of the item's logical content. Replicas compare digests instead of whole items.
    ///
    /// **Must** be equal for equivalent items, whatever their encoding. The default hashes the archive, which is
    /// correct if equivalent items encode identically (ordered maps, no caches).
    fn digest(key: &[u8], item: &Msg<Self::Item>) -> Digest {
        Digest::of(&[key, item.bytes()])
    }

    /// Returns the item's counter for `actor`: its version vector entry, or another per-actor number that only grows.
    ///
    /// If an incoming item is ahead of the local row for this replica's own actor, the row was rolled back, two stores
    /// share an identity, or a client forged a causal context. The replica then continues as a new actor. The default
    /// returns 0 and detects none of these.
    fn issued(item: &Msg<Self::Item>, actor: Actor) -> u64 {
        let _ = (item, actor);
        0
    }

    /// No longer called.
    #[deprecated(since = "0.1.6", note = "`ScanPlan::changed_since` finds changes without their times")]
    fn written_ms(item: &Msg<Self::Item>) -> Option<u64> {
        let _ = item;
        None
    }

    /// Returns whether the item already contains the write of `request`. On a retry, the coordinator then replicates the item
    /// again instead of running the message twice. The default returns `false`.
    fn has_request(item: &Msg<Self::Item>, request: RequestId) -> bool {
        let _ = (item, request);
        false
    }

    /// The index version. Increase it whenever [`State::entries`] changes its result for existing items, and core
    /// reindexes all rows. 0 means that the service has no index.
    #[doc(alias = "index version")]
    const ENTRIES: u32 = 0;

    /// Adds the item's secondary index terms to `out`. See [`Service::query`](crate::request::Service::query).
    ///
    /// **Must** be a pure function of the key and item, with the same result for equivalent items.
    #[doc(alias = "secondary index")]
    #[doc(alias = "2i")]
    fn entries(key: &[u8], item: &Msg<Self::Item>, out: &mut Index) {
        let _ = (key, item, out);
    }

    /// Returns the length in bytes of the key's prefix, such as its bucket, or 0 if it has none. Core counts items and
    /// bytes by prefix ([`Service::totals`](crate::request::Service::totals)).
    ///
    /// **Must** depend only on the key, and no prefix may start with another.
    #[doc(alias = "key prefix")]
    fn family(key: &[u8]) -> usize {
        let _ = key;
        0
    }

    /// Returns `true` if two items of a key are known to have the same [`State::entries`] without computing them, and
    /// `false` if unsure. This is an optimization, since most writes change no index term.
    fn has_same_entries(held: &Msg<Self::Item>, new: &Msg<Self::Item>) -> bool {
        let _ = (held, new);
        false
    }

    /// Garbage-collects an item: removes tombstones, expired values and history that only older replicas needed.
    ///
    /// Core calls it once all owners have held this exact item for long enough and no older replica remains, and only
    /// if the item's [`State::entries`] request it ([`Index::settles_after`]). `now_ms` is in Unix milliseconds.
    ///
    /// **Must** be pure, and the results must merge with each other as the original items did.
    #[doc(alias = "tombstone garbage collection")]
    #[doc(alias = "reap")]
    fn settled(item: &Msg<Self::Item>, now_ms: u64) -> Settled<Self::Item> {
        let _ = (item, now_ms);
        Settled::Same
    }

    /// Returns the dots up to which the item's version vector can be pruned, because none of those writes survives.
    /// Return none unless the history is long enough to need pruning.
    ///
    /// Core uses this for items that are written too often to be garbage-collected. It calls [`State::forget`] once no
    /// replica has an older item.
    #[doc(alias = "version vector pruning")]
    fn history(item: &Msg<Self::Item>) -> Vec<Dot> {
        let _ = item;
        Vec::new()
    }

    /// Whether the service folds the writes of many actors into one, as counters do. It then implements
    /// [`State::fold_proposals`] and [`State::is_folded_since`].
    const FOLDS: bool = false;

    /// Returns dots that all members must confirm for a step of folding. Unlike those of [`State::history`], they need
    /// no grace period.
    ///
    /// Core passes the confirmed ones to [`State::forget`]: at once if they alone change the item, and otherwise together
    /// with the history whose grace period has ended. It does neither in a cluster that is or recently was linked.
    fn fold_proposals(item: &Msg<Self::Item>) -> Vec<Dot> {
        let _ = item;
        Vec::new()
    }

    /// Returns whether a merge would count writes of `old` twice, because `current` has folded them. Core then neither
    /// restores `old` from quarantine nor salvages it.
    fn is_folded_since(current: &Msg<Self::Item>, old: &Msg<Self::Item>) -> bool {
        let _ = (current, old);
        false
    }

    /// Returns the item without its history and writes up to these dots, or `None` if there is nothing to prune.
    ///
    /// **Must** be pure, and the results must merge with each other as the original items did.
    #[doc(alias = "version vector pruning")]
    fn forget(item: &Msg<Self::Item>, history: &[Dot]) -> Option<Self::Item> {
        let _ = (item, history);
        None
    }

    /// Declares the item types of earlier releases, as in `on.was::<ItemV1>(Item::from);`. A node refuses to start on
    /// rows of an undeclared schema version.
    #[doc(alias = "schema version")]
    fn layouts(on: &mut Layouts<Self::Item>) {
        let _ = on;
    }
}

/// Marks a vnode that has no state to replicate or hand off.
pub trait Stateless: Send + 'static {}

/// Marks a vnode for which core stores no items. One that [owns its state](super::Handoff) implements this itself.
pub trait WithoutItems: Send + 'static {}

#[diagnostic::do_not_recommend]
impl<T: Stateless> WithoutItems for T {}

impl<T: WithoutItems> State for T {
    type Item = ();

    const IS_STATELESS: bool = true;

    fn merge(_: &Msg<()>, _: &Msg<()>) -> Merged<()> {
        Merged::Held
    }
}
