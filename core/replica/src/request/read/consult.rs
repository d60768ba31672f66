//! Reading from owners that may have missed writes: consulting their hint holders.
//!
//! An owner's response names the members that hold hints for it in the key's range. Those that are also owners are read
//! as owners, since they keep their rows. Any other holder deletes its row after delivery, so it must be read before
//! the owner. A hint delivered between the two reads then appears in the second.
//!
//! An owner can't name a holder that it does not reach, as when it has restarted behind a network partition. So the
//! coordinator also consults the live members that have gossiped hints for that owner, or have just returned.
//!
//! A holder that is down hides a write only if it had that write for two owners, or if a second node is down too. Otherwise
//! another owner has the write, since an acknowledged write is on two nodes. `xtask/scenarios/tests/kv/schedules.rs` replays
//! both cases.

use super::{Incoming, Reading, ReplicaState, is_of_a_lost_node};
use crate::{
    dispatch::PeerStatus,
    reply::{Failure, FailureCode, ReplyTo},
    vnode::StalenessReport,
};
use rondel_proto::id::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// How far an owner's response can be trusted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trust {
    /// The response is complete.
    Full,
    /// The owner is possibly stale: it does not know which writes it has missed.
    Unsure,
    /// Anti-entropy has not compared the owner since its last absence.
    Uncompared,
    /// A node that holds hints for the owner is unavailable.
    Lacking,
    /// As `Lacking`, but the hints are only for this owner, so the other owners have the writes.
    LackingAlone,
    /// Other nodes must respond first.
    NotYet,
}

/// The hint holders that own no slot of the key, and the outcome of reading from each.
#[derive(Debug, Default)]
pub(super) struct Consulted(BTreeMap<NodeId, Option<Result<(), Failure>>>);

impl Consulted {
    /// Records that a holder's item has been merged, or that the holder has failed.
    pub(super) fn said(&mut self, keeper: NodeId, said: Result<(), Failure>) {
        self.0.insert(keeper, Some(said));
    }

    /// Returns the holders that have not responded yet.
    pub(super) fn due(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, said)| said.is_none()).map(|(keeper, _)| *keeper)
    }

    /// Returns the holders whose connection was lost.
    pub(super) fn lost(&self) -> impl Iterator<Item = NodeId> {
        let is_lost = |said: &Option<Result<(), Failure>>| matches!(said, Some(Err(failure)) if is_of_a_lost_node(failure));
        self.0.iter().filter(move |(_, said)| is_lost(said)).map(|(keeper, _)| *keeper)
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = (NodeId, Failure)> {
        self.0.iter().filter_map(|(keeper, said)| Some((*keeper, said.as_ref()?.as_ref().err()?.clone())))
    }
}

impl Reading {
    /// Returns the current trust in a replica's response, and asks any hint holder that must respond first. The read does not
    /// wait for `silent`.
    pub(super) fn trust(&mut self, index: usize, silent: Option<NodeId>) -> Trust {
        let (node, owned) = (self.asked[index].node, self.asked[index].owned);
        if owned == 0 {
            return Trust::Full;
        }
        let StalenessReport { is_unsure, is_uncompared, mut keepers, .. } = self.asked[index].lack.clone();
        // The owner may not know that this node considered it down.
        if self.shared.handoff.hints.has_for(self.list.partition(), owned)
            && !keepers.contains(&self.shared.me)
        {
            keepers.push(self.shared.me);
        }
        let named = keepers.len();
        let is_absent = self.asked[index].state == ReplicaState::Absent;
        keepers.extend(self.heard_of(node, &keepers, is_absent));
        let mut trust = match (is_unsure, is_uncompared) {
            (true, _) => Trust::Unsure,
            (false, true) => Trust::Uncompared,
            (false, false) => Trust::Full,
        };
        let (mut again, mut wait, mut gone) = (false, false, BTreeSet::new());
        for (at, keeper) in keepers.into_iter().enumerate().filter(|(_, keeper)| *keeper != node) {
            let is_silent = Some(keeper) == silent;
            match if is_silent { ConsultStatus::Failed } else { self.hear(keeper) } {
                // A member that has only just appeared may have been cut off with a write that the owner can't know of.
                ConsultStatus::Failed if is_silent && at >= named => {
                    if trust == Trust::Full && self.may_hide_writes(keeper) {
                        trust = Trust::Uncompared;
                    }
                }
                ConsultStatus::NotYet => wait = true,
                // Only gossip named this holder, and the owner's own report takes precedence.
                ConsultStatus::Failed
                    if at >= named && !(is_absent && self.is_reconnecting(keeper, node)) => {}
                ConsultStatus::Failed => {
                    gone.insert(keeper);
                }
                ConsultStatus::AsOwner => {}
                ConsultStatus::AsKeeper => again |= !self.asked[index].heard_after.contains(&keeper),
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
            // An acknowledged write is on two nodes, so it survives the absence of one. If more are absent, it may have
            // reached only those.
            let seats = self.list.seats().iter().map(|seat| seat.member.node);
            gone.extend(seats.filter(|owner| !self.reach.up(*owner)));
            let is_alone = gone.len() == 1 && gone.iter().all(|it| self.asked[index].lack.is_alone_on(*it));
            trust = if is_alone && !is_unsure { Trust::LackingAlone } else { Trust::Lacking };
        }
        trust
    }

    /// Whether a member may have been cut off lately. A first contact says nothing if this node is an owner, and has since
    /// asked that member for its hints: a write that it took alone has a hint for each owner.
    fn may_hide_writes(&self, member: NodeId) -> bool {
        let now = self.shared.env.now();
        let own = self.asked.iter().find(|asked| asked.node == self.shared.me && asked.is_owners_response());
        let has_asked = own.is_some_and(|own| !own.lack.is_unsure);

        let is_new = |peer: &PeerStatus| peer.is_just_back(now) || !has_asked && peer.is_newly_up(now);
        self.shared.peers().get(&member).is_some_and(is_new)
    }

    /// Returns the members, apart from `known`, that are up and may hold hints for `owner`. An owner does not name a
    /// holder that it can't reach yet. A holder that was already asked stays included, even if it now reports no hints.
    ///
    /// If the owner has the key, only members that have just returned count: it would know of any other.
    fn heard_of(&self, owner: NodeId, known: &[NodeId], is_absent: bool) -> Vec<NodeId> {
        let (peers, now) = (self.shared.peers(), self.shared.env.now());
        let keeps =
            |peer: &PeerStatus| peer.may_keep_for(owner, now) && (is_absent || peer.is_just_back(now));
        let holders = self.shared.hint_holders();
        let holders = holders.of(owner).filter(|node| peers.get(node).is_some_and(keeps));
        let asked = self.consulted.0.keys().copied().filter(|node| is_absent && peers.contains_key(node));
        let keepers: BTreeSet<NodeId> = holders.chain(asked).filter(|node| !known.contains(node)).collect();
        keepers.into_iter().collect()
    }

    /// Returns whether only the connection failed to a member that is up and may hold hints for `owner`. The read then
    /// retries until the member responds or is marked down.
    fn is_reconnecting(&self, keeper: NodeId, owner: NodeId) -> bool {
        let Some(Some(Err(failure))) = self.consulted.0.get(&keeper) else { return false };
        let has_hints = |peer: &PeerStatus| peer.may_keep_for(owner, self.shared.env.now());

        matches!(failure.code, FailureCode::Disconnected | FailureCode::Unreachable)
            && self.reach.up(keeper)
            && self.shared.peers().get(&keeper).is_some_and(has_hints)
    }

    /// Returns the state of the read from a hint holder, and starts that read if needed.
    fn hear(&mut self, keeper: NodeId) -> ConsultStatus {
        let entry =
            self.list.entries().iter().find(|entry| entry.node == keeper && entry.owned != 0).copied();
        if let Some(entry) = entry {
            let asked = self.asked.iter().find(|asked| asked.node == keeper);
            return match asked.map(|asked| (asked.state, asked.counted)) {
                // A holder that has sent only a differing digest still owes its item.
                Some((ReplicaState::Waiting, _) | (ReplicaState::Holds(_), false)) => ConsultStatus::NotYet,
                Some((ReplicaState::Absent | ReplicaState::Holds(_), _)) => ConsultStatus::AsOwner,
                Some((ReplicaState::Failed | ReplicaState::Lost, _)) => ConsultStatus::Failed,
                None => {
                    self.ask_besides(keeper, entry.owned);
                    ConsultStatus::NotYet
                }
            };
        }
        match self.consulted.0.get(&keeper) {
            Some(None) => ConsultStatus::NotYet,
            Some(Some(Ok(()))) => ConsultStatus::AsKeeper,
            Some(Some(Err(_))) => ConsultStatus::Failed,
            None if self.reach.up(keeper) => {
                self.consulted.0.insert(keeper, None);
                let answers = self.answers.clone();
                let reply = ReplyTo::new(move |outcome| answers.push(Incoming::Consulted(keeper, outcome)));
                self.last_sent_at = Some(self.shared.env.now());
                self.send_fetch(keeper, 0, 0, reply);
                ConsultStatus::NotYet
            }
            None => {
                let why = "it keeps writes for an owner of the key, and is down";
                self.consulted.said(keeper, Err(Failure::because(FailureCode::Unreachable, why)));
                ConsultStatus::Failed
            }
        }
    }

    /// Rereads an owner after its hint holders have responded.
    fn ask_again(&mut self, index: usize) {
        let heard = self.consulted.0.iter().filter(|(_, said)| matches!(said, Some(Ok(()))));
        let heard_after = heard.map(|(keeper, _)| *keeper).collect();
        let asked = &mut self.asked[index];
        (asked.heard_after, asked.state, asked.counted) = (heard_after, ReplicaState::Waiting, false);
        (asked.at, asked.hedged) = (self.shared.env.now(), false);
        self.fetch(index, false);
    }
}

enum ConsultStatus {
    /// The holder owns a slot of the key, and has responded as an owner.
    AsOwner,
    AsKeeper,
    Failed,
    NotYet,
}
