//! What an owner's answer is worth, and whom to ask where it may lack something (docs/protocols.md §2).
//!
//! An owner names the members that keep hints for it where the key stands. Other owners among them are asked as owners; what
//! they keep for others, they have. Any other member hands a copy over and deletes it, so it is asked before the owner: what
//! is delivered between the two answers is in the second one.

use super::{Incoming, Reading, ReplicaState, is_of_a_lost_node};
use crate::{
    dispatch::PeerStatus,
    reply::{Failure, FailureCode, ReplyTo},
    vnode::Lack,
};
use rondel_proto::id::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// How much an owner's answer says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trust {
    /// All that it could.
    Full,
    /// It may have missed writes, and does not know which.
    Unsure,
    /// It was away, and has not been compared with the other owners since.
    Uncompared,
    /// Somebody keeps writes for it, and can't be asked.
    Lacking,
    /// The same, but for it alone: other owners have them.
    LackingAlone,
    /// Others must answer first.
    NotYet,
}

/// The members without a slot of the key that keep hints for its owners, and what has come of asking them.
#[derive(Debug, Default)]
pub(super) struct Consulted(BTreeMap<NodeId, Option<Result<(), Failure>>>);

impl Consulted {
    /// A member has said what it holds of the key, which has gone into the answer; or it has failed.
    pub(super) fn said(&mut self, keeper: NodeId, said: Result<(), Failure>) {
        self.0.insert(keeper, Some(said));
    }

    /// Those whose connection was lost.
    pub(super) fn lost(&self) -> impl Iterator<Item = NodeId> {
        let is_lost = |said: &Option<Result<(), Failure>>| matches!(said, Some(Err(failure)) if is_of_a_lost_node(failure));
        self.0.iter().filter(move |(_, said)| is_lost(said)).map(|(keeper, _)| *keeper)
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = (NodeId, Failure)> {
        self.0.iter().filter_map(|(keeper, said)| Some((*keeper, said.as_ref()?.as_ref().err()?.clone())))
    }
}

impl Reading {
    /// How much the answer of one that was asked says by now. Asks whoever must be heard first.
    pub(super) fn trust(&mut self, index: usize) -> Trust {
        let (node, owned) = (self.asked[index].node, self.asked[index].owned);
        if owned == 0 {
            return Trust::Full;
        }
        let Lack { is_unsure, is_uncompared, mut keepers, is_alone } = self.asked[index].lack.clone();
        // The owner may not know that this node took it for down.
        if self.shared.handoff.hints.has_for(self.list.partition().index(), owned)
            && !keepers.contains(&self.shared.me)
        {
            keepers.push(self.shared.me);
        }
        let named = keepers.len();
        keepers.extend(self.heard_of(node, &keepers, self.asked[index].state == ReplicaState::Absent));
        let mut trust = match (is_unsure, is_uncompared) {
            (true, _) => Trust::Unsure,
            (false, true) => Trust::Uncompared,
            (false, false) => Trust::Full,
        };
        let (mut again, mut wait, mut gone) = (false, false, BTreeSet::new());
        for (at, keeper) in keepers.into_iter().enumerate().filter(|(_, keeper)| *keeper != node) {
            match self.hear(keeper) {
                Heard::NotYet => wait = true,
                // The owner knows better than what is said about it.
                Heard::Failed if at >= named => {}
                Heard::Failed => {
                    gone.insert(keeper);
                }
                Heard::AsOwner => {}
                Heard::AsKeeper => again |= !self.asked[index].heard_after.contains(&keeper),
            }
        }
        if wait {
            return Trust::NotYet;
        }
        if again {
            self.ask_again(index);
            return Trust::NotYet;
        }
        if !gone.is_empty() {
            // An acknowledged write is on two nodes: if one is gone, the other can still tell. If more are, it may have
            // been on just these, and on its way to the other owners.
            let seats = self.list.seats().iter().map(|seat| seat.member.node);
            gone.extend(seats.filter(|owner| !self.reach.up(*owner)));
            trust =
                if is_alone && !is_unsure && gone.len() == 1 { Trust::LackingAlone } else { Trust::Lacking };
        }
        trust
    }

    /// Who is up and may keep hints for an owner, but for those that are `known`. An owner that can't reach it yet does not
    /// name it. Whoever was asked counts on, though it may say by now that it keeps nothing.
    ///
    /// Where the owner has the key, only those count that are just back: any other one it would know of.
    fn heard_of(&self, owner: NodeId, known: &[NodeId], is_absent: bool) -> Vec<NodeId> {
        let (peers, now) = (self.shared.peers(), self.shared.env.now());
        let keeps = |peer: &PeerStatus| peer.may_keep_for(owner) && (is_absent || peer.is_just_back(now));
        let keepers = peers
            .iter()
            .filter(|(node, peer)| keeps(peer) || is_absent && self.consulted.0.contains_key(node));
        keepers.map(|(node, _)| *node).filter(|node| !known.contains(node)).collect()
    }

    /// Whether a member has said what it keeps of the key. It is asked if it was not yet.
    fn hear(&mut self, keeper: NodeId) -> Heard {
        let entry =
            self.list.entries().iter().find(|entry| entry.node == keeper && entry.owned != 0).copied();
        if let Some(entry) = entry {
            let asked = self.asked.iter().find(|asked| asked.node == keeper);
            return match asked.map(|asked| (asked.state, asked.counted)) {
                // It has said that it holds something else, and not yet what.
                Some((ReplicaState::Waiting, _) | (ReplicaState::Holds(_), false)) => Heard::NotYet,
                Some((ReplicaState::Absent | ReplicaState::Holds(_), _)) => Heard::AsOwner,
                Some((ReplicaState::Failed | ReplicaState::Lost, _)) => Heard::Failed,
                None => {
                    self.ask_besides(keeper, entry.owned);
                    Heard::NotYet
                }
            };
        }
        match self.consulted.0.get(&keeper) {
            Some(None) => Heard::NotYet,
            Some(Some(Ok(()))) => Heard::AsKeeper,
            Some(Some(Err(_))) => Heard::Failed,
            None if self.reach.up(keeper) => {
                self.consulted.0.insert(keeper, None);
                let sender = self.sender.clone();
                let reply =
                    ReplyTo::new(move |outcome| drop(sender.send(Incoming::Consulted(keeper, outcome))));
                self.send_fetch(keeper, 0, 0, reply);
                Heard::NotYet
            }
            None => {
                let why = "it keeps writes for an owner of the key, and is down";
                self.consulted.said(keeper, Err(Failure::because(FailureCode::Unreachable, why)));
                Heard::Failed
            }
        }
    }

    /// Asks an owner once more, now that those who keep something for it have said what.
    fn ask_again(&mut self, index: usize) {
        let heard = self.consulted.0.iter().filter(|(_, said)| matches!(said, Some(Ok(()))));
        let heard_after = heard.map(|(keeper, _)| *keeper).collect();
        let asked = &mut self.asked[index];
        (asked.heard_after, asked.state, asked.counted) = (heard_after, ReplicaState::Waiting, false);
        (asked.at, asked.hedged) = (self.shared.env.now(), false);
        self.fetch(index, false);
    }
}

enum Heard {
    /// It has a slot of the key, and has answered like any owner.
    AsOwner,
    AsKeeper,
    Failed,
    NotYet,
}
