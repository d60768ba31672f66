//! The opening of a gossip exchange, whose size does not depend on the number of members.
//!
//! The initiator sends a [`Summary`] with one hash of its digest. If the responder's is equal, the exchange ends.
//! Otherwise the responder returns a hash for each shard of the members, and the initiator sends a [`PartialDigest`] of
//! the shards that differ.
//!
//! A store's batch count changes with every write, so it travels beside the facts: each summary and each reply carries
//! the sender's count and the latest that it has heard, [`BATCH_COUNTS_MAX`] in all.

use super::{Answer, BATCHES_UNKNOWN, Digest, Facts, FactsTooLong, Gossip, Stamp};
use crate::consensus::FORMAT_OF_SCALE;
use rondel_proto::{
    id::{NodeId, StoreId},
    message, wire,
};

/// The batch counts in one message. In a cluster of up to this size, every count reaches every member.
const BATCH_COUNTS_MAX: usize = 16;
/// The number of members in a shard, while there are fewer than [`SHARDS_MAX`].
const SHARD_MEMBERS: usize = 16;
/// One bit each in [`PartialDigest::shards`].
const SHARDS_MAX: usize = 64;
/// Up to this many members, changed hint counts are published in every round. The pause grows with the square of the
/// number of members, because each change by any member is sent to all.
const HINT_COUNTS_MEMBERS: usize = 8;

/// The number of batches that a store has made durable, for rollback detection.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchCount {
    /// The store.
    pub store: StoreId,
    /// The boot number of the run that has reported the count.
    pub boot: u64,
    /// The durable batches of that run and all earlier ones.
    pub batches: u64,
}

/// Opens an exchange.
#[message(id = 26, reply = SummaryReply, crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The hash of the initiator's digest.
    pub hash: u64,
    /// The version of the initiator's own facts, unless it only listens.
    pub own: Option<Stamp>,
    /// Recent batch counts, the initiator's first.
    pub batches: Vec<BatchCount>,
}

/// The reply to a [`Summary`].
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
#[non_exhaustive]
pub struct SummaryReply {
    /// The hash of each shard of the responder's digest. Empty if the digests are equal.
    pub shards: Vec<u64>,
    /// The version of the responder's own facts, unless it only listens.
    pub own: Option<Stamp>,
    /// Recent batch counts, the responder's first.
    pub batches: Vec<BatchCount>,
    /// The responder's wall clock, in Unix milliseconds.
    pub clock_ms: u64,
}

/// A [`Digest`] of some shards of the members. A member's shard is its id modulo the number of shards.
#[message(id = 27, reply = Answer, crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
#[non_exhaustive]
pub struct PartialDigest {
    /// The number of shards.
    pub shard_count: u8,
    /// The shards that the digest covers, as a bit mask.
    pub shards: u64,
    /// The initiator's stamps in those shards.
    pub stamps: Vec<(NodeId, Stamp)>,
}

impl Gossip {
    /// Updates this node's facts and batch count. Call it once per round.
    ///
    /// Unlike [`Gossip::set_own_at`], a higher batch count alone does not make a new version, and new hint counts for
    /// the same owners do so the more rarely the larger the cluster is. That needs all members to read summaries.
    ///
    /// # Errors
    /// [`FactsTooLong`]; the old facts remain.
    pub fn update_own(&mut self, facts: Facts, batches: u64) -> Result<(), FactsTooLong> {
        self.batches = batches;
        self.rounds_unchanged += 1;
        let all_read_summaries = self.known.values().all(|known| known.facts.format >= FORMAT_OF_SCALE);
        let own = &self.own().facts;
        let counts_are_due = self.rounds_unchanged >= (self.known.len() / HINT_COUNTS_MEMBERS).pow(2);
        if all_read_summaries && (*own == facts || !counts_are_due && same_but_for_hint_counts(own, &facts)) {
            return Ok(());
        }
        self.rounds_unchanged = 0;
        self.set_own_at(facts, batches)
    }

    /// Begins an exchange with a member whose release reads summaries.
    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary { hash: self.shard_hashes(1)[0], own: self.own_stamp(), batches: self.batch_counts() }
    }

    /// Answers a summary. `clock_ms` is this node's wall clock, in Unix milliseconds.
    pub fn handle_summary(&mut self, summary: &Summary, clock_ms: u64) -> SummaryReply {
        let count = self.known.len().div_ceil(SHARD_MEMBERS).min(SHARDS_MAX);
        let mut shards = self.shard_hashes(count);
        // A digest does not show whether its sender knows both of two clashing runs, so their shard never matches.
        for (node, rival) in &self.rivals {
            let shard = &mut shards[shard_of(*node, count)];
            *shard = shard.wrapping_add(hash_of(*node, rival.stamp));
        }
        if shards.iter().fold(0, |all: u64, shard| all.wrapping_add(*shard)) == summary.hash {
            shards.clear();
        }
        let reply = SummaryReply { shards, own: self.own_stamp(), batches: self.batch_counts(), clock_ms };
        self.relay(&summary.batches);
        reply
    }

    /// Handles the reply to a summary, and returns the next message if the digests differ.
    pub fn handle_summary_reply(&mut self, reply: &SummaryReply) -> Option<PartialDigest> {
        self.relay(&reply.batches);
        let count = reply.shards.len();
        let shard_count = u8::try_from(count).ok().filter(|_| (1..=SHARDS_MAX).contains(&count))?;
        let pairs = self.shard_hashes(count).into_iter().zip(&reply.shards).enumerate();
        let shards = pairs.fold(0, |mask, (shard, (own, theirs))| mask | u64::from(own != *theirs) << shard);
        let mut digest = PartialDigest { shard_count, shards, stamps: Vec::new() };
        digest.stamps = self.stamps().filter(|(node, _)| digest.covers(*node)).collect();
        (shards != 0).then_some(digest)
    }

    /// Answers a partial digest, as [`Gossip::handle_digest`] does for all members.
    pub fn handle_partial_digest(&mut self, digest: &PartialDigest, clock_ms: u64) -> Answer {
        self.answer(&digest.stamps, |node| digest.covers(node), clock_ms)
    }

    /// Whether `stamp` is the version of the facts that this node has of `node`.
    #[must_use]
    pub fn has_version(&self, node: NodeId, stamp: Option<Stamp>) -> bool {
        stamp.is_some() && stamp == self.known.get(&node).map(|known| known.stamp)
    }

    /// Begins an exchange without a summary.
    #[must_use]
    pub fn begin(&self) -> Digest {
        Digest { stamps: self.stamps().collect() }
    }

    fn stamps(&self) -> impl Iterator<Item = (NodeId, Stamp)> {
        self.known.iter().filter(|(node, _)| self.tells_of(**node)).map(|(node, known)| (*node, known.stamp))
    }

    fn own_stamp(&self) -> Option<Stamp> {
        (!self.listens).then(|| self.own().stamp)
    }

    /// Returns the hashes of `count` shards. Their sum does not depend on `count`.
    fn shard_hashes(&self, count: usize) -> Vec<u64> {
        let mut hashes = vec![0_u64; count];
        for (node, stamp) in self.stamps() {
            let hash = &mut hashes[shard_of(node, count)];
            *hash = hash.wrapping_add(hash_of(node, stamp));
        }
        hashes
    }

    fn batch_counts(&self) -> Vec<BatchCount> {
        let Facts { store, boot, .. } = self.own().facts;
        let is_known = !self.listens && self.batches < BATCHES_UNKNOWN;
        let own = is_known.then_some(BatchCount { store, boot, batches: self.batches });
        own.into_iter().chain(self.relayed.iter().copied()).collect()
    }

    /// Keeps the counts that are news, to pass them on. They displace those that were news longest ago.
    fn relay(&mut self, counts: &[BatchCount]) {
        let own = self.own().facts.store;
        for count in counts.iter().take(BATCH_COUNTS_MAX).rev().filter(|count| count.store != own) {
            let known = self.relayed.iter().find(|known| known.store == count.store);
            if known.is_none_or(|known| (count.boot, count.batches) > (known.boot, known.batches)) {
                self.relayed.retain(|known| known.store != count.store);
                self.relayed.push_front(*count);
            }
        }
        self.relayed.truncate(BATCH_COUNTS_MAX - 1);
    }
}

impl PartialDigest {
    fn covers(&self, node: NodeId) -> bool {
        let count = usize::from(self.shard_count).clamp(1, SHARDS_MAX);
        (self.shards >> shard_of(node, count)) & 1 == 1
    }
}

fn same_but_for_hint_counts(one: &Facts, other: &Facts) -> bool {
    let without_counts = |facts: &Facts| {
        let hints = facts.hints.iter().map(|(owner, count)| (*owner, (*count).min(1))).collect();
        Facts { hints, ..facts.clone() }
    };
    without_counts(one) == without_counts(other)
}

fn shard_of(node: NodeId, count: usize) -> usize {
    usize::try_from(node.0 % count as u128).unwrap_or(0)
}

/// Hashes one stamp with the finalizer of SplitMix64. All releases must agree on the result.
fn hash_of(node: NodeId, stamp: Stamp) -> u64 {
    let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).unwrap_or(0);
    let words = [half(node.0), half(node.0 >> 64), stamp.boot, stamp.nonce, stamp.version];
    words.into_iter().fold(0, |hash, word| {
        let hash = (hash ^ word).wrapping_add(0x9E37_79B9_7F4A_7C15);
        let hash = (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        hash ^ (hash >> 31)
    })
}
