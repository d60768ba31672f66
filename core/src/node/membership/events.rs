//! Membership events: members that join, leave, come up and go down.
//!
//! Events are not queued. Each one is the next difference between what the subscriber has seen and the current state,
//! so a slow subscriber needs no buffer and still converges.

use crate::{
    dispatch::{Presence, Shared},
    node::{Cluster, Members, NodeState},
};
use rondel_proto::id::{NodeId, StoreId};
use std::{collections::BTreeMap, fmt, sync::Arc};
use tokio::sync::watch;

/// A change of a member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// The node is a member of the cluster. An `Up` or `Down` event follows.
    Joined {
        /// The node.
        node: NodeId,
        /// The member's name.
        name: String,
    },
    /// The member is reachable and serves requests.
    Up {
        /// The node.
        node: NodeId,
        /// The member's name.
        name: String,
    },
    /// The member is unreachable or does not serve. If its process has exited, its in-memory data is lost.
    Down {
        /// The node.
        node: NodeId,
        /// The member's name.
        name: String,
    },
    /// The node is no longer a member. It may have been up or down.
    Left {
        /// The node.
        node: NodeId,
        /// The member's name.
        name: String,
    },
}

/// A stream of membership events: see [`Cluster::member_events`].
pub struct MemberEvents {
    shared: Arc<Shared>,
    members: watch::Receiver<Members>,
    peers: watch::Receiver<()>,
    state: watch::Receiver<NodeState>,
    told: ReportedMembers,
}

impl fmt::Debug for MemberEvents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("MemberEvents").field(&self.told.0).finish()
    }
}

impl Cluster {
    /// Subscribes to events about all members, including this node, in the order in which this node observes them.
    ///
    /// Existing members are reported first, as [`Joined`](MemberEvent::Joined), and then as `Up` or `Down` once that is
    /// known. A slow subscriber skips to the current state, but still gets `Down` and `Up` for a member that was down
    /// in between.
    #[must_use]
    pub fn member_events(&self) -> MemberEvents {
        let shared = self.0.shared.clone();
        MemberEvents {
            members: self.members(),
            peers: shared.peers.changed.subscribe(),
            state: self.state(),
            shared,
            told: ReportedMembers::default(),
        }
    }
}

impl MemberEvents {
    /// Waits for the next event. Returns `None` once this node has stopped.
    pub async fn next(&mut self) -> Option<MemberEvent> {
        loop {
            if *self.state.borrow_and_update() == NodeState::Stopped {
                return None;
            }
            self.peers.mark_unchanged();
            let now = self.seen_now();
            if let Some(event) = self.told.next(&now) {
                return Some(event);
            }
            let changed = tokio::select! { biased;
                changed = self.state.changed() => changed,
                changed = self.members.changed() => changed,
                changed = self.peers.changed() => changed,
            };
            changed.ok()?;
        }
    }

    fn seen_now(&mut self) -> BTreeMap<NodeId, MemberView> {
        let (peers, serves) = (self.shared.peers(), self.state.borrow().answers_members());
        let members = self.members.borrow_and_update();
        let seen = |member: &crate::consensus::Member| {
            let is = match peers.get(&member.node) {
                _ if member.node == self.shared.me && serves => Presence::Up(None),
                _ if member.node == self.shared.me => Presence::Down,
                Some(peer) => peer.presence(),
                None => Presence::Unknown,
            };
            (member.node, MemberView { name: member.name.clone(), store: member.store, is })
        };
        members.members.iter().map(seen).collect()
    }
}

/// A member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MemberView {
    name: String,
    store: StoreId,
    is: Presence,
}

/// The members as last reported to one subscriber.
#[derive(Debug, Default)]
struct ReportedMembers(BTreeMap<NodeId, MemberView>);

impl ReportedMembers {
    /// Returns the next event that brings the subscriber closer to `now`.
    fn next(&mut self, now: &BTreeMap<NodeId, MemberView>) -> Option<MemberEvent> {
        let is_there =
            |node: &NodeId, told: &MemberView| now.get(node).is_some_and(|seen| seen.store == told.store);
        if let Some(node) = self.0.iter().find(|(node, told)| !is_there(node, told)).map(|(node, _)| *node) {
            return self.0.remove(&node).map(|MemberView { name, .. }| MemberEvent::Left { node, name });
        }
        now.iter().find_map(|(node, seen)| {
            let (node, name) = (*node, seen.name.clone());
            let Some(told) = self.0.get_mut(&node) else {
                self.0.insert(node, MemberView { is: Presence::Unknown, ..seen.clone() });
                return Some(MemberEvent::Joined { node, name });
            };
            match (told.is, seen.is) {
                (told, now) if told == now => None,
                (_, Presence::Unknown) => None,
                (Presence::Unknown | Presence::Down, Presence::Up(_)) => {
                    told.is = seen.is;
                    Some(MemberEvent::Up { node, name })
                }
                // A member that is up again was down in between, which is reported first.
                (_, Presence::Up(_) | Presence::Down) => {
                    told.is = Presence::Down;
                    Some(MemberEvent::Down { node, name })
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Returns all pending events for a subscriber, given the current members.
    fn told(reader: &mut ReportedMembers, members: &[(u128, u128, Presence)]) -> Vec<String> {
        let seen = |(node, store, is): &(u128, u128, Presence)| {
            (NodeId(*node), MemberView { name: format!("n{node}"), store: StoreId(*store), is: *is })
        };
        let now = members.iter().map(seen).collect();
        let short = |event| match event {
            MemberEvent::Joined { name, .. } => format!("{name} joined"),
            MemberEvent::Up { name, .. } => format!("{name} up"),
            MemberEvent::Down { name, .. } => format!("{name} down"),
            MemberEvent::Left { name, .. } => format!("{name} left"),
        };
        std::iter::from_fn(|| reader.next(&now)).map(short).collect()
    }

    #[test]
    fn a_reader_is_told_what_is_so_and_then_what_has_changed() {
        let start = crate::testing::Sim::new(1).node_env(0).now();
        let (first, later) = (Presence::Up(None), Presence::Up(Some(start + Duration::from_secs(1))));
        let mut reader = ReportedMembers::default();
        let began = told(&mut reader, &[(1, 1, first), (2, 1, Presence::Down), (3, 1, Presence::Unknown)]);
        assert_eq!(began, ["n1 joined", "n1 up", "n2 joined", "n2 down", "n3 joined"]);
        let heard = told(&mut reader, &[(1, 1, first), (2, 1, later), (3, 1, first)]);
        assert_eq!(heard, ["n2 up", "n3 up"]);
        let was_away = told(&mut reader, &[(1, 1, later), (2, 1, later), (3, 1, Presence::Unknown)]);
        assert_eq!(was_away, ["n1 down", "n1 up"]);
        let replaced = told(&mut reader, &[(1, 2, later), (2, 1, later)]);
        assert_eq!(replaced, ["n1 left", "n3 left", "n1 joined", "n1 up"]);
    }
}
