//! Members that come and go, as events.
//!
//! A reader gets no list of what has happened, but the next difference between what it was told and what is so. So nothing
//! piles up for one that is slow, and it is right in the end.

use super::{Cluster, Members, NodeState};
use crate::dispatch::{Presence, Shared};
use rondel_proto::id::{NodeId, StoreId};
use std::{collections::BTreeMap, fmt, sync::Arc};
use tokio::sync::watch;

/// What has become of a member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// It belongs to the cluster. Whether it is up comes next.
    Joined {
        /// The node.
        node: NodeId,
        /// The member's name.
        name: String,
    },
    /// It answers and serves.
    Up {
        /// The node.
        node: NodeId,
        /// The member's name.
        name: String,
    },
    /// It does not answer, or does not serve. Its process may have ended: what it had only in memory is gone then.
    Down {
        /// The node.
        node: NodeId,
        /// The member's name.
        name: String,
    },
    /// It belongs to the cluster no more, whether it was up or down.
    Left {
        /// The node.
        node: NodeId,
        /// The member's name.
        name: String,
    },
}

/// The members that come and go: see [`Cluster::member_events`].
pub struct MemberEvents {
    shared: Arc<Shared>,
    members: watch::Receiver<Members>,
    peers: watch::Receiver<()>,
    state: watch::Receiver<NodeState>,
    told: Told,
}

impl fmt::Debug for MemberEvents {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("MemberEvents").field(&self.told.0).finish()
    }
}

impl Cluster {
    /// The members, this node included, and what becomes of them, in the order in which this node sees it. Those that are
    /// there already come first, as [`Joined`](MemberEvent::Joined), and then `Up` or `Down` as soon as that is known.
    ///
    /// Who reads late gets what is true by then. But a member that was away meanwhile is `Down` and `Up` again all the same.
    #[must_use]
    pub fn member_events(&self) -> MemberEvents {
        let shared = self.0.shared.clone();
        MemberEvents {
            members: self.members(),
            peers: shared.peers.changed.subscribe(),
            state: self.state(),
            shared,
            told: Told::default(),
        }
    }
}

impl MemberEvents {
    /// The next event; `None` once this node has ended.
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

    fn seen_now(&mut self) -> BTreeMap<NodeId, Seen> {
        let (peers, serves) = (self.shared.peers(), self.state.borrow().answers_members());
        let members = self.members.borrow_and_update();
        let seen = |member: &crate::sequence::Member| {
            let is = match peers.get(&member.node) {
                _ if member.node == self.shared.me && serves => Presence::Up(None),
                _ if member.node == self.shared.me => Presence::Down,
                Some(peer) => peer.presence(),
                None => Presence::Unknown,
            };
            (member.node, Seen { name: member.name.clone(), store: member.store, is })
        };
        members.members.iter().map(seen).collect()
    }
}

/// A member, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Seen {
    name: String,
    store: StoreId,
    is: Presence,
}

/// What a reader was told.
#[derive(Debug, Default)]
struct Told(BTreeMap<NodeId, Seen>);

impl Told {
    /// What it is told next.
    fn next(&mut self, now: &BTreeMap<NodeId, Seen>) -> Option<MemberEvent> {
        let is_there =
            |node: &NodeId, told: &Seen| now.get(node).is_some_and(|seen| seen.store == told.store);
        if let Some(node) = self.0.iter().find(|(node, told)| !is_there(node, told)).map(|(node, _)| *node) {
            return self.0.remove(&node).map(|Seen { name, .. }| MemberEvent::Left { node, name });
        }
        now.iter().find_map(|(node, seen)| {
            let (node, name) = (*node, seen.name.clone());
            let Some(told) = self.0.get_mut(&node) else {
                self.0.insert(node, Seen { is: Presence::Unknown, ..seen.clone() });
                return Some(MemberEvent::Joined { node, name });
            };
            match (told.is, seen.is) {
                (told, now) if told == now => None,
                (_, Presence::Unknown) => None,
                (Presence::Unknown | Presence::Down, Presence::Up(_)) => {
                    told.is = seen.is;
                    Some(MemberEvent::Up { node, name })
                }
                // It has been away, if it is up.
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

    /// What a reader is told that has been told everything before.
    fn told(reader: &mut Told, members: &[(u128, u128, Presence)]) -> Vec<String> {
        let seen = |(node, store, is): &(u128, u128, Presence)| {
            (NodeId(*node), Seen { name: format!("n{node}"), store: StoreId(*store), is: *is })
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
        let mut reader = Told::default();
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
