//! Gossip: spreads each node's facts about itself to all other members.
//!
//! [`Gossip`] is a pure state machine for the three-message exchange of \[Scuttlebutt\]. The initiator sends a
//! [`Digest`] of the versions that it has. The responder sends an [`Answer`] with what the initiator lacks and a list
//! of what it wants, which the initiator returns in a [`Delta`]. Two nodes that agree exchange only a [`Summary`] of
//! the digest. One round per second with a random member ([`Gossip::partners`]) spreads a change to n members in about
//! log n seconds.
//!
//! Only a node itself changes and versions its facts, and a higher boot number wins over any version of a lower one. What a
//! node knows of another therefore never regresses. Two clones of one node appear as one boot number with two nonces. Neither
//! replaces the other: each node that notices reports an [`Event::Clash`], and both clones learn of each other.
//!
//! A version also encodes the batch count of the node's store ([`Gossip::set_own_at`]), for rollback detection. This
//! machine forgets a run as soon as it hears of a later one, so a restarted node listens first, and the driver keeps
//! the highest count of each store.
//!
//! Only members' facts are kept, each at most [`FACTS_BYTES_MAX`]. A message carries what fits in [`GOSSIP_BYTES_MAX`],
//! and the next one continues from there.

mod facts;
mod summary;
#[cfg(test)]
mod tests;

pub use facts::{Address, Answer, Delta, Digest, Entry, Facts, Load, Stamp};
pub use summary::{BatchCount, PartialDigest, Summary, SummaryReply};

use crate::env::Rng;
use rondel_proto::{Wire as _, frame::FRAME_INLINE_BYTES_MAX, id::NodeId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most members whose stamps fit in one digest on a shared stream. A cluster admits no more.
pub const MEMBERS_MAX: usize = 1024;
/// The maximum archived size of one node's facts.
pub const FACTS_BYTES_MAX: usize = 16 << 10;
/// The maximum size of a message. It fits in one frame of a shared stream.
pub const GOSSIP_BYTES_MAX: usize = FRAME_INLINE_BYTES_MAX - (4 << 10);
/// The size of an entry without its facts.
const ENTRY_BYTES: usize = 32;
/// The size of one requested node id.
const WANT_BYTES: usize = 16;
/// The low bits of a version count changes, and the high bits count the store's batches. Exhausting the low bits takes
/// half a year of changes without a batch.
const CHANGE_BITS: u32 = 24;
/// The largest batch count that a version can hold. The previous release reports it after a disk error.
#[doc(hidden)]
pub const BATCHES_UNKNOWN: u64 = u64::MAX >> CHANGE_BITS;

/// The error for facts that exceed the size limit. Nothing has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("facts of {bytes} bytes, where {FACTS_BYTES_MAX} are allowed: name fewer addresses or services")]
pub struct FactsTooLong {
    /// Their archived length.
    pub bytes: usize,
}

/// An event that gossip reports to its driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// Newer facts of a member have arrived.
    Learnt {
        /// The member that the facts describe.
        node: NodeId,
    },
    /// Two runs of one node have the same boot number, or peers know a run of this node that it does not. If `node` is
    /// this node, peers ignore its facts until it takes a new store id and a boot number above `boot`.
    Clash {
        /// The node whose identity is used twice.
        node: NodeId,
        /// The boot number of the other run.
        boot: u64,
        /// The start nonce of the other run.
        nonce: u64,
    },
}

/// One node's gossip state: the facts that it knows, and its side of each exchange.
#[derive(Debug)]
pub struct Gossip {
    me: NodeId,
    members: BTreeSet<NodeId>,
    /// The facts of the members, always including this node's.
    known: BTreeMap<NodeId, NodeRecord>,
    /// For each member with two runs of one boot number, the run that was seen second.
    rivals: BTreeMap<NodeId, NodeRecord>,
    /// The last clash reported of each node, so that each is reported once.
    clashes: BTreeMap<NodeId, (u64, u64)>,
    /// The last node whose entry was sent. A truncated message continues after it.
    cursor: NodeId,
    /// Listen-only mode: this node's own facts are not sent.
    listens: bool,
    /// The highest batch count of an earlier run of this node, according to its peers.
    batches_before: u64,
    /// The batch count of this node's store.
    batches: u64,
    /// The batch counts of other stores that this node passes on, the latest news first.
    relayed: VecDeque<BatchCount>,
    /// The rounds since [`Gossip::update_own`] has published new facts.
    rounds_unchanged: usize,
    events: VecDeque<Event>,
}

#[derive(Debug)]
struct NodeRecord {
    stamp: Stamp,
    facts: Facts,
    bytes: usize,
}

impl Gossip {
    /// Returns a state machine that knows only this node's facts.
    ///
    /// # Errors
    /// [`FactsTooLong`].
    pub fn new(me: NodeId, facts: Facts) -> Result<Self, FactsTooLong> {
        let own = NodeRecord::new(1, facts)?;
        Ok(Self {
            me,
            members: BTreeSet::new(),
            known: BTreeMap::from([(me, own)]),
            rivals: BTreeMap::new(),
            clashes: BTreeMap::new(),
            cursor: NodeId::default(),
            listens: false,
            batches_before: 0,
            batches: 0,
            relayed: VecDeque::new(),
            rounds_unchanged: 0,
            events: VecDeque::new(),
        })
    }

    /// Sets the members. Facts of other nodes are dropped and then ignored, so that removed nodes do not linger in
    /// gossip.
    pub fn set_members(&mut self, members: impl IntoIterator<Item = NodeId>) {
        self.members = members.into_iter().filter(|node| *node != self.me).collect();
        let (me, members) = (self.me, &self.members);
        self.known.retain(|node, _| *node == me || members.contains(node));
        self.rivals.retain(|node, _| members.contains(node));
        self.clashes.retain(|node, _| *node == me || members.contains(node));
    }

    /// Updates this node's facts.
    ///
    /// # Errors
    /// [`FactsTooLong`]; the old facts remain.
    pub fn set_own(&mut self, facts: Facts) -> Result<(), FactsTooLong> {
        self.set_own_at(facts, 0)
    }

    /// Updates this node's facts and its store's count of durable batches, including those of earlier runs.
    ///
    /// # Errors
    /// [`FactsTooLong`]; the old facts remain.
    pub fn set_own_at(&mut self, facts: Facts, batches: u64) -> Result<(), FactsTooLong> {
        let (own, reached) = (self.own(), batches.min(BATCHES_UNKNOWN) << CHANGE_BITS);
        if own.facts != facts || own.stamp.version < reached {
            let new = NodeRecord::new(own.stamp.version.saturating_add(1).max(reached), facts)?;
            self.known.insert(self.me, new);
        }
        Ok(())
    }

    /// Sets listen-only mode, which is off initially. This node's facts are then withheld, so that peers report what
    /// they know of its earlier runs.
    pub fn listen(&mut self, listens: bool) {
        self.listens = listens;
    }

    /// Whether listen-only mode is on.
    #[must_use]
    pub fn listens(&self) -> bool {
        self.listens
    }

    /// Returns the highest batch count that peers have reported for an earlier run of this node. A store that was
    /// opened with fewer batches has lost data.
    #[must_use]
    pub fn batches_before(&self) -> u64 {
        self.batches_before
    }

    /// Returns the latest known facts of a node.
    #[must_use]
    pub fn facts(&self, node: NodeId) -> Option<&Facts> {
        self.known.get(&node).map(|known| &known.facts)
    }

    /// Iterates over all known facts, including this node's, in order of node id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Facts)> {
        self.known.iter().map(|(node, known)| (*node, &known.facts))
    }

    /// Returns the next pending event.
    pub fn poll(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Chooses the partners for one round: a random member that is up, and sometimes one that is down, so that the
    /// sides of a healed network partition find each other. The latter is more likely the more members are down.
    #[must_use]
    pub fn partners(&self, is_up: impl Fn(NodeId) -> bool, rng: &mut Rng) -> Vec<NodeId> {
        let (up, down): (Vec<NodeId>, Vec<NodeId>) = self.members.iter().partition(|node| is_up(**node));
        let mut partners: Vec<NodeId> = rng.choose(&up).copied().into_iter().collect();
        if rng.below(up.len() as u64 + 1) < down.len() as u64 {
            partners.extend(rng.choose(&down));
        }
        partners
    }

    /// Whether this node has the current facts of the digest's sender.
    #[must_use]
    pub fn is_up_to_date(&self, from: NodeId, digest: &Digest) -> bool {
        let own = digest.stamps.iter().find(|(node, _)| *node == from).map(|(_, stamp)| *stamp);
        self.has_version(from, own)
    }

    /// Answers a digest. `clock_ms` is this node's wall clock, in Unix milliseconds.
    pub fn handle_digest(&mut self, digest: &Digest, clock_ms: u64) -> Answer {
        self.answer(&digest.stamps, |_| true, clock_ms)
    }

    /// Answers the initiator's stamps of the nodes that its digest `covers`.
    fn answer(
        &mut self,
        stamps: &[(NodeId, Stamp)],
        covers: impl Fn(NodeId) -> bool,
        clock_ms: u64,
    ) -> Answer {
        let is_member = |(node, _): &(NodeId, Stamp)| *node == self.me || self.members.contains(node);
        let theirs: BTreeMap<NodeId, Stamp> = stamps.iter().copied().filter(is_member).collect();
        for (node, stamp) in &theirs {
            self.look_for_clash(*node, *stamp);
        }
        let lacks = |(node, known): (&NodeId, &NodeRecord)| {
            let has = theirs.get(node).copied().unwrap_or_default();
            (known.stamp > has || known.stamp.clashes_with(has)).then_some(*node)
        };
        let lacking: BTreeSet<NodeId> =
            self.known.iter().filter(|(node, _)| covers(**node)).filter_map(lacks).collect();
        let wanted = |(node, stamp): (&NodeId, &Stamp)| {
            (self.is_news(*node, *stamp) && self.members.contains(node)).then_some(*node)
        };
        // The rest are requested in a later exchange.
        let want: Vec<NodeId> = theirs.iter().filter_map(wanted).take(MEMBERS_MAX).collect();
        let mut room = GOSSIP_BYTES_MAX - want.len() * WANT_BYTES;
        // A peer that knows one of two clashing runs is sent the other.
        let mut delta = Vec::new();
        for (node, rival) in self.rivals.iter().filter(|(node, _)| covers(**node)) {
            let has = theirs.get(node).copied().unwrap_or_default();
            let lacks = rival.stamp.boot > has.boot || rival.stamp.clashes_with(has);
            if lacks && rival.bytes + ENTRY_BYTES <= room {
                room -= rival.bytes + ENTRY_BYTES;
                delta.push(rival.entry(*node));
            }
        }
        delta.extend(self.entries(lacking, room));
        Answer { delta, want, clock_ms }
    }

    /// Merges an answer, and returns the third message if the responder wants anything.
    pub fn handle_answer(&mut self, answer: Answer) -> Option<Delta> {
        let wanted = answer.want.iter().take(MEMBERS_MAX).filter(|node| self.known.contains_key(node));
        let wanted = wanted.copied().collect();
        let entries = self.entries(wanted, GOSSIP_BYTES_MAX);
        self.absorb(answer.delta);
        (!entries.is_empty()).then_some(Delta { entries })
    }

    /// Merges the third message.
    pub fn handle_delta(&mut self, delta: Delta) {
        self.absorb(delta.entries);
    }

    /// Returns a third message with only this node's facts, which a peer merges without an exchange.
    #[doc(hidden)]
    pub fn own_delta(&mut self) -> Delta {
        Delta { entries: self.entries(BTreeSet::from([self.me]), GOSSIP_BYTES_MAX) }
    }

    fn own(&self) -> &NodeRecord {
        self.known.get(&self.me).expect("a node knows itself from the start")
    }

    fn tells_of(&self, node: NodeId) -> bool {
        node != self.me || !self.listens
    }

    /// Returns as many of these nodes' entries as fit, starting after the last one sent.
    fn entries(&mut self, nodes: BTreeSet<NodeId>, bytes_max: usize) -> Vec<Entry> {
        let nodes: BTreeSet<NodeId> = nodes.into_iter().filter(|node| self.tells_of(*node)).collect();
        let behind = nodes.iter().filter(|node| **node > self.cursor);
        let turns: Vec<NodeId> =
            behind.chain(nodes.iter().filter(|node| **node <= self.cursor)).copied().collect();
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for node in turns {
            let Some(known) = self.known.get(&node) else { continue };
            bytes += known.bytes + ENTRY_BYTES;
            if bytes > bytes_max {
                break;
            }
            entries.push(known.entry(node));
            self.cursor = node;
        }
        entries
    }

    fn absorb(&mut self, entries: Vec<Entry>) {
        for entry in entries.into_iter().take(MEMBERS_MAX) {
            let (node, stamp) = (entry.node, entry.stamp());
            self.look_for_clash(node, stamp);
            if !self.is_news(node, stamp) || !self.members.contains(&node) {
                continue;
            }
            let Ok(news) = NodeRecord::new(entry.version, entry.facts) else { continue };
            if self.known.get(&node).is_some_and(|known| known.stamp.clashes_with(stamp)) {
                self.rivals.insert(node, news);
            } else {
                if self.rivals.get(&node).is_some_and(|rival| rival.stamp.boot < stamp.boot) {
                    self.rivals.remove(&node);
                }
                self.known.insert(node, news);
                self.events.push_back(Event::Learnt { node });
            }
        }
    }

    /// Whether a stamp is newer than what is known. Of clashing runs, the first is kept, with one other beside it.
    fn is_news(&self, node: NodeId, stamp: Stamp) -> bool {
        let newer = |known: Option<&NodeRecord>| known.is_none_or(|known| stamp > known.stamp);
        match self.known.get(&node) {
            Some(known) if known.stamp.clashes_with(stamp) => {
                let rival = self.rivals.get(&node);
                newer(rival) && !rival.is_some_and(|rival| rival.stamp.clashes_with(stamp))
            }
            known => newer(known),
        }
    }

    fn look_for_clash(&mut self, node: NodeId, seen: Stamp) {
        let Some(known) = self.known.get_mut(&node) else { return };
        let clashes = if node == self.me {
            if seen.boot < known.stamp.boot {
                self.batches_before = self.batches_before.max(seen.version >> CHANGE_BITS);
            }
            seen.boot >= known.stamp.boot && seen.nonce != known.stamp.nonce
        } else {
            seen.clashes_with(known.stamp)
        };
        if clashes {
            if self.clashes.insert(node, (seen.boot, seen.nonce)) != Some((seen.boot, seen.nonce)) {
                self.events.push_back(Event::Clash { node, boot: seen.boot, nonce: seen.nonce });
            }
        } else if node == self.me && seen.boot == known.stamp.boot && seen.version > known.stamp.version {
            // This run published that version before this machine was created, so the current facts must supersede it.
            known.stamp.version = seen.version.saturating_add(1);
        }
    }
}

impl NodeRecord {
    fn new(version: u64, facts: Facts) -> Result<Self, FactsTooLong> {
        let bytes = facts.encode().len();
        if bytes > FACTS_BYTES_MAX {
            return Err(FactsTooLong { bytes });
        }
        let stamp = Stamp { boot: facts.boot, nonce: facts.nonce, version };
        Ok(Self { stamp, facts, bytes })
    }

    fn entry(&self, node: NodeId) -> Entry {
        Entry { node, version: self.stamp.version, facts: self.facts.clone() }
    }
}
