//! What a request knows of the peers: whom it can go to, whom rather than others, and who may have missed writes.

use super::Shared;
use crate::topology::Topology;
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

/// For at most this long after a node came up its hints go first, and what it has missed is not looked for besides.
const HINTS_FIRST: Duration = Duration::from_secs(600);

/// How long it takes until all members have seen that one of them is up again.
const SEEN_BY_ALL_WITHIN: Duration = Duration::from_secs(10);

/// What liveness and gossip say of a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct PeerStatus {
    /// The peer answers.
    pub(crate) up: bool,
    /// It answers, but slowly: still written to, asked last.
    pub(crate) demoted: bool,
    /// It would rather not coordinate updates.
    pub(crate) reluctant: bool,
    /// Its store has lost rows that have not come back yet.
    pub(crate) lacking: bool,
    /// The codes of the services that it serves; none while it has not said. It is asked then, and may refuse.
    pub(crate) services: Option<Vec<u32>>,
    /// The hints that it last said it keeps, by the node that they are for.
    pub(crate) hints: BTreeMap<NodeId, u64>,
    /// Some member says that it keeps hints for it: it is asked last, and says itself what it lacks.
    pub(crate) behind: bool,
    /// When this node last saw that no member keeps hints for it.
    pub(crate) caught_up_at: Option<Instant>,
    /// Which run of it that is.
    pub(crate) run: (u64, u64),
    /// When this node last saw it come up, or heard of a new run.
    pub(crate) up_since: Option<Instant>,
    /// When this node last took it for up again, or heard of a new run in place of another.
    pub(crate) came_back: Option<Instant>,
    /// When this node last saw it go down, if it has not come up since.
    pub(crate) down_since: Option<Instant>,
    /// When this node last heard what it keeps, or that this is still so.
    pub(crate) heard: Option<Instant>,
}

/// Whether a member is there, as programs are told.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// It has not been heard of yet.
    Unknown,
    Down,
    /// Since it came back last, if it has ever been away.
    Up(Option<Instant>),
}

impl PeerStatus {
    /// Whether it is there. One that is back has to say first that it serves: until then only its last run is known to.
    pub(crate) fn presence(&self) -> Presence {
        match (self.up, self.heard) {
            (false, _) => Presence::Down,
            // It is taken for up until it is known to be down.
            (true, None) => Presence::Unknown,
            (true, Some(_)) if self.is_unheard() => Presence::Down,
            (true, Some(_)) => Presence::Up(self.came_back),
        }
    }

    /// Notes that the peer has just said what is known of it. One that serves nothing does not know yet what it keeps.
    pub(crate) fn hear(&mut self, now: Instant) {
        if self.services.as_ref().is_some_and(|services| !services.is_empty()) {
            self.heard = Some(now);
        }
    }

    /// For whom it last said that it keeps hints.
    pub(crate) fn keeps_for(&self) -> impl Iterator<Item = NodeId> {
        self.hints.iter().filter(|(_, hints)| **hints > 0).map(|(node, _)| *node)
    }

    /// Whether it is up again, and has not said since what it keeps.
    fn is_unheard(&self) -> bool {
        self.came_back.is_some_and(|back| self.heard.is_none_or(|heard| heard < back))
    }

    /// Whether an owner may lack what this one keeps for it. An owner that knows of it says so itself; one to which the
    /// keeper is still down does not.
    pub(crate) fn may_keep_for(&self, owner: NodeId) -> bool {
        self.up && (self.is_unheard() || self.keeps_for().any(|node| node == owner))
    }

    /// Whether others may still take it for down, though this node sees it up again.
    pub(crate) fn is_just_back(&self, now: Instant) -> bool {
        self.up && self.came_back.is_some_and(|back| now.saturating_duration_since(back) < SEEN_BY_ALL_WITHIN)
    }

    /// Whether hints from an outage wait for it. Hedged writes leave a few hints for healthy members too.
    pub(crate) fn is_catching_up(&self, now: Instant) -> bool {
        let has_caught_up =
            |back: Instant| self.caught_up_at.is_some_and(|at| at > back + SEEN_BY_ALL_WITHIN);
        self.behind
            && (!self.up
                || self.came_back.is_some_and(|back| now < back + HINTS_FIRST && !has_caught_up(back)))
    }

    fn serves(&self, service: u32) -> bool {
        self.services.as_ref().is_none_or(|services| services.contains(&service))
    }
}

impl Shared {
    /// Whom a request for a service can go to, as of now.
    pub(crate) fn reach(&self, service: u32) -> Reach {
        let (reluctant, lacking) =
            (self.routing.is_reluctant.load(Ordering::Relaxed), self.durable.has_gaps());
        let (alone, withdrawn) = (self.gc.progress.is_in_doubt(), self.has_withdrawn());
        let behind =
            self.handoff.has_hints_on_peers.load(Ordering::Relaxed) || self.handoff.missed_writes.is_behind();
        Reach { peers: self.peers(), me: self.me, reluctant, lacking, behind, alone, withdrawn, service }
    }

    /// The same for what this node keeps for others: it may bring that also when it was taken out by force.
    pub(crate) fn reach_to_hand_over(&self, service: u32) -> Reach {
        let reach = self.reach(service);
        Reach {
            withdrawn: reach.withdrawn && !self.lifecycle.is_handing_over.load(Ordering::Relaxed),
            ..reach
        }
    }

    /// Which peers have come up lately and have hints for this node, or it for them: these bring whatever either has
    /// missed.
    pub(crate) fn exchanging_hints(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let (now, own, peers) = (self.env.now(), self.handoff.hints.by_node(topology), self.peers());
        let is_any = |hints: Option<&u64>| hints.is_some_and(|hints| *hints > 0);
        let lately = |peer: &PeerStatus| peer.up_since.is_some_and(|since| now < since + HINTS_FIRST);
        let theirs = peers.iter().filter(|(node, peer)| {
            lately(peer) && (is_any(own.get(node)) || is_any(peer.hints.get(&self.me)))
        });
        theirs.map(|(node, _)| *node).collect()
    }
}

/// The peers as one request sees them: whom it can go to, and whom rather than others.
pub(crate) struct Reach {
    peers: Arc<BTreeMap<NodeId, PeerStatus>>,
    me: NodeId,
    reluctant: bool,
    lacking: bool,
    /// This node may lack writes that others took.
    behind: bool,
    /// This node keeps to itself.
    alone: bool,
    /// What it knows may be old, and the others do not answer it.
    withdrawn: bool,
    service: u32,
}

impl Reach {
    /// The service that the requests are for.
    pub(crate) fn service(&self) -> u32 {
        self.service
    }

    /// Whether the node is alive and serves the service.
    pub(crate) fn up(&self, node: NodeId) -> bool {
        let serves = |peer: &PeerStatus| peer.up && peer.serves(self.service);
        let other = || !self.alone && self.peers.get(&node).is_some_and(serves);
        !self.withdrawn && (node == self.me || other())
    }

    /// Whether the node runs a release without the service: it has nothing of it. One that does not serve yet names none.
    pub(crate) fn knows_nothing_of_it(&self, node: NodeId) -> bool {
        let services = self.peers.get(&node).filter(|peer| peer.up).and_then(|peer| peer.services.as_ref());
        services.is_some_and(|services| !services.is_empty() && !services.contains(&self.service))
    }

    /// Whether the node answers slowly.
    pub(crate) fn demoted(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.demoted)
    }

    /// Whether the node would rather not coordinate updates.
    pub(crate) fn reluctant(&self, node: NodeId) -> bool {
        if node == self.me {
            self.reluctant
        } else {
            self.peers.get(&node).is_some_and(|peer| peer.reluctant)
        }
    }

    /// Whether the node's store has lost rows that have not come back yet: it is asked last. What it answers says by
    /// itself what it does not know.
    pub(crate) fn lacking(&self, node: NodeId) -> bool {
        if node == self.me { self.lacking } else { self.peers.get(&node).is_some_and(|peer| peer.lacking) }
    }

    /// Whether others keep writes for the node: it is asked last, too.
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
        assert!(!keeper.may_keep_for(owner) && !keeper.is_just_back(at(1)));
        keeper.came_back = Some(at(60));
        assert!(keeper.may_keep_for(owner) && keeper.is_just_back(at(61)));
        keeper.hear(at(61));
        assert!(!keeper.may_keep_for(owner), "it has said that it keeps nothing");
        keeper.hints.insert(owner, 3);
        assert!(keeper.may_keep_for(owner) && !keeper.may_keep_for(NodeId(2)));
        assert!(!keeper.is_just_back(at(71)), "by now the owner has seen it, too");
        keeper.up = false;
        assert!(!keeper.may_keep_for(owner));
    }
}
