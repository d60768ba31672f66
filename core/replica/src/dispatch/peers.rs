//! Peer status for request routing: which peers are up, which are preferred, and which may have missed writes.

use super::{Shared, StoreCondition};
use crate::topology::Topology;
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

/// For up to this long after a node comes up, hinted handoff has priority and anti-entropy does not fetch what it
/// missed.
const HINTS_FIRST: Duration = Duration::from_secs(600);

/// Time within which all members see that a node is up again.
const SEEN_BY_ALL_WITHIN: Duration = Duration::from_secs(10);

/// Time within which a member's gossip names a new hint.
const HINTS_GOSSIPED_WITHIN: Duration = Duration::from_secs(2);

/// A peer's status, from the failure detector and gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerStatus {
    /// The peer is not marked down.
    pub up: bool,
    /// The failure detector has marked the peer down. Unlike one that is starting, it does not answer.
    pub is_dead: bool,
    /// The peer is slow. It still receives writes, but is read last.
    pub demoted: bool,
    /// The peer is avoiding coordination.
    pub reluctant: bool,
    /// The peer's store has lost rows that are not rebuilt yet.
    pub lacking: bool,
    pub store: StoreCondition,
    /// The codes of the services that the peer runs. While this is `None`, it gets all requests and may refuse them.
    pub services: Option<Vec<u32>>,
    /// The hint counts that the peer last reported, by recipient.
    pub hints: BTreeMap<NodeId, u64>,
    /// The peer is catching up: a member holds hints for it. It is read last, and its replies say what it may lack.
    pub behind: bool,
    /// When this node last saw that no member holds hints for the peer.
    pub caught_up_at: Option<Instant>,
    /// The peer's process: its boot count and nonce.
    pub run: (u64, u64),
    /// When this node last saw the peer come up, or learned of a new process.
    pub up_since: Option<Instant>,
    /// When this node last saw the peer return from an outage or a restart.
    pub came_back: Option<Instant>,
    /// When this node saw the peer go down, if it is still down.
    pub down_since: Option<Instant>,
    /// When the peer last reported or confirmed its hint counts.
    pub heard: Option<Instant>,
}

/// A member's availability, as reported to applications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The member has not been heard from yet.
    Unknown,
    Down,
    /// The member is up. Holds the time at which it last came back, if it has ever been down.
    Up(Option<Instant>),
}

impl PeerStatus {
    /// Whether a request should not wait for the peer. It waits for one that may be starting, until that has been down for `wait`.
    pub fn is_gone(&self, wait: Duration, now: Instant) -> bool {
        self.is_dead && self.heard.is_some() || self.down_since.is_some_and(|since| since + wait < now)
    }

    /// Returns the peer's availability. A peer that has come back counts as down until it reports that it is serving.
    pub fn presence(&self) -> Presence {
        match (self.up, self.heard) {
            (false, _) => Presence::Down,
            // The failure detector assumes that a new member is up.
            (true, None) => Presence::Unknown,
            (true, Some(_)) if self.is_unheard() => Presence::Down,
            (true, Some(_)) => Presence::Up(self.came_back),
        }
    }

    /// Records that the peer has just confirmed its status. A peer without services has not counted its hints yet.
    pub fn hear(&mut self, now: Instant) {
        if self.services.as_ref().is_some_and(|services| !services.is_empty()) {
            self.heard = Some(now);
        }
    }

    /// Returns the nodes for which the peer last reported hints.
    pub fn hinted_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.hints.iter().filter(|(_, hints)| **hints > 0).map(|(node, _)| *node)
    }

    /// Whether the peer has come back and has not reported its hints since.
    pub fn is_unheard(&self) -> bool {
        self.came_back.is_some_and(|back| self.heard.is_none_or(|heard| heard < back))
    }

    /// Whether the peer has come back, and its gossip may not name all hints that it stored while it was away.
    pub(crate) fn may_have_unreported_hints(&self, now: Instant) -> bool {
        self.is_unheard() || self.came_back.is_some_and(|back| now < back + HINTS_GOSSIPED_WITHIN)
    }

    /// Whether this node has known the peer so briefly that it may have only outdated gossip of it.
    pub(crate) fn has_untried_gossip(&self, now: Instant) -> bool {
        self.heard.is_none() || self.up_since.is_some_and(|since| now < since + HINTS_GOSSIPED_WITHIN)
    }

    /// Whether this peer may hold hints for `owner`. The owner itself can't report them while it still sees this peer
    /// as down.
    pub(crate) fn may_keep_for(&self, owner: NodeId, now: Instant) -> bool {
        self.up && (self.may_have_unreported_hints(now) || self.hinted_nodes().any(|node| node == owner))
    }

    /// Whether the peer came back so recently that other members may still consider it down.
    pub(crate) fn is_just_back(&self, now: Instant) -> bool {
        self.up && self.came_back.is_some_and(|back| now.saturating_duration_since(back) < SEEN_BY_ALL_WITHIN)
    }

    /// As [`Self::is_just_back`], but also after the first contact, as when this node has restarted.
    pub(crate) fn is_newly_up(&self, now: Instant) -> bool {
        self.is_just_back(now) || self.up_since.is_some_and(|since| now < since + SEEN_BY_ALL_WITHIN)
    }

    /// Whether hints from an outage are waiting for the peer. Hedged writes leave a few hints for healthy members too.
    pub fn is_catching_up(&self, now: Instant) -> bool {
        let has_caught_up =
            |back: Instant| self.caught_up_at.is_some_and(|at| at > back + SEEN_BY_ALL_WITHIN);
        self.behind
            && (!self.up
                || self.came_back.is_some_and(|back| now < back + HINTS_FIRST && !has_caught_up(back)))
    }

    /// Whether the peer runs the service, or has not listed its services yet.
    pub(crate) fn may_serve(&self, service: u32) -> bool {
        self.serves(service) || self.services.as_ref().is_some_and(Vec::is_empty)
    }

    fn serves(&self, service: u32) -> bool {
        self.services.as_ref().is_none_or(|services| services.contains(&service))
    }
}

impl Shared {
    /// Returns a snapshot of the nodes that can serve a request for a service.
    pub fn reach(&self, service: u32) -> Reach {
        let (reluctant, lacking) = (
            self.routing.is_reluctant.load(Ordering::Relaxed),
            self.durable.has_gaps() || self.memory.has_gaps(),
        );
        let (alone, withdrawn) = (self.gc.progress.is_in_doubt(), self.has_withdrawn());
        let behind =
            self.handoff.has_hints_on_peers.load(Ordering::Relaxed) || self.handoff.missed_writes.is_behind();
        Reach { peers: self.peers(), me: self.me, reluctant, lacking, behind, alone, withdrawn, service }
    }

    /// Like `reach`, for hinted handoff, which continues after this node has been removed by force.
    pub(crate) fn reach_to_hand_over(&self, service: u32) -> Reach {
        let reach = self.reach(service);
        Reach {
            withdrawn: reach.withdrawn && !self.lifecycle.is_handing_over.load(Ordering::Relaxed),
            ..reach
        }
    }

    /// Wakes hinted handoff if this node holds hints for a peer that is up, and returns whether it does. Hedged writes
    /// leave such hints, which otherwise wait for the next periodic walk.
    pub fn expedite_hints(&self, topology: &Topology) -> bool {
        let peers = self.peers();
        let hints = self.handoff.hints.by_node(topology);
        let has_any =
            hints.iter().any(|(node, count)| *count > 0 && peers.get(node).is_some_and(|peer| peer.up));

        if has_any {
            self.handoff.hints_due.notify_one();
        }
        has_any
    }

    /// Returns the peers that came up recently and hold hints for this node, or for which this node holds hints. Hinted
    /// handoff delivers what either side has missed.
    pub fn exchanging_hints(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let (now, own, peers) = (self.env.now(), self.handoff.hints.by_node(topology), self.peers());
        let is_any = |hints: Option<&u64>| hints.is_some_and(|hints| *hints > 0);
        let lately = |peer: &PeerStatus| peer.up_since.is_some_and(|since| now < since + HINTS_FIRST);
        let theirs = peers.iter().filter(|(node, peer)| {
            lately(peer) && (is_any(own.get(node)) || is_any(peer.hints.get(&self.me)))
        });
        theirs.map(|(node, _)| *node).collect()
    }
}

/// One request's view of the nodes: which are up, and which are preferred.
pub struct Reach {
    peers: Arc<BTreeMap<NodeId, PeerStatus>>,
    me: NodeId,
    reluctant: bool,
    lacking: bool,
    /// This node may lack writes that other nodes accepted.
    behind: bool,
    /// This node may have been rolled back, and contacts no peers.
    alone: bool,
    /// This node is out of service: its state may be stale, and peers refuse its requests.
    withdrawn: bool,
    service: u32,
}

impl Reach {
    /// The code of the requests' service.
    pub(crate) fn service(&self) -> u32 {
        self.service
    }

    /// Whether the node is alive and serves the service.
    pub fn up(&self, node: NodeId) -> bool {
        let serves = |peer: &PeerStatus| peer.up && peer.serves(self.service);
        let other = || !self.alone && self.peers.get(&node).is_some_and(serves);
        !self.withdrawn && (node == self.me || other())
    }

    /// Counts the peers that are up and whose disks do not hang, up to `limit`.
    pub(crate) fn peers_without_hung_disks(&self, limit: u8) -> u8 {
        let peers = self.peers.iter().filter(|(_, peer)| peer.up && peer.serves(self.service));
        let able = peers.filter(|(_, peer)| !peer.store.is_hung);
        able.take(limit.into()).map(|_| 1).sum()
    }

    pub(super) fn peer_has_hung_disk(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.store.is_hung)
    }

    /// Whether the node runs a release without the service, and so has none of its data. A node that is not ready yet
    /// lists no services.
    pub fn lacks_service(&self, node: NodeId) -> bool {
        let services = self.peers.get(&node).filter(|peer| peer.up).and_then(|peer| peer.services.as_ref());
        services.is_some_and(|services| !services.is_empty() && !services.contains(&self.service))
    }

    /// Whether the node is slow.
    pub(crate) fn demoted(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.demoted)
    }

    /// Whether the node is avoiding coordination.
    pub fn reluctant(&self, node: NodeId) -> bool {
        if node == self.me {
            self.reluctant
        } else {
            self.peers.get(&node).is_some_and(|peer| peer.reluctant)
        }
    }

    /// Whether the node's store has lost rows that are not rebuilt yet. It is read last, and its replies say what it
    /// may lack.
    pub(crate) fn lacking(&self, node: NodeId) -> bool {
        if node == self.me { self.lacking } else { self.peers.get(&node).is_some_and(|peer| peer.lacking) }
    }

    /// Whether the node is catching up, because others hold hints for it. It is read last.
    pub(crate) fn behind(&self, node: NodeId) -> bool {
        if node == self.me { self.behind } else { self.peers.get(&node).is_some_and(|peer| peer.behind) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_of_hedged_writes_do_not_make_a_member_catch_up() {
        let began = crate::testing::Sim::new(1).now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut peer =
            PeerStatus { up: true, behind: true, caught_up_at: Some(at(0)), ..PeerStatus::default() };
        assert!(!peer.is_catching_up(at(1)));
        peer.came_back = Some(at(60));
        assert!(peer.is_catching_up(at(61)) && peer.is_catching_up(at(300)) && !peer.is_catching_up(at(700)));
        peer.caught_up_at = Some(at(80));
        assert!(!peer.is_catching_up(at(81)));
    }

    #[test]
    fn who_is_up_again_may_keep_anything_until_it_has_said_what() {
        let owner = NodeId(1);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let began = runtime.block_on(async { crate::env::Env::production().now() });
        let at = |seconds| began + Duration::from_secs(seconds);
        let mut keeper = PeerStatus { up: true, services: Some(vec![7]), ..PeerStatus::default() };
        keeper.hear(at(1));
        assert!(!keeper.may_keep_for(owner, at(1)) && !keeper.is_just_back(at(1)));
        keeper.came_back = Some(at(60));
        assert!(keeper.may_keep_for(owner, at(65)) && keeper.is_just_back(at(65)));
        keeper.hear(at(61));
        assert!(keeper.may_keep_for(owner, at(61)), "its gossip may be older than its last hint");
        assert!(!keeper.may_keep_for(owner, at(65)), "it has said that it keeps nothing");
        keeper.hints.insert(owner, 3);
        assert!(keeper.may_keep_for(owner, at(65)) && !keeper.may_keep_for(NodeId(2), at(65)));
        assert!(!keeper.is_just_back(at(71)), "by now the owner has seen it, too");
        keeper.up = false;
        assert!(!keeper.may_keep_for(owner, at(65)));
    }
}
