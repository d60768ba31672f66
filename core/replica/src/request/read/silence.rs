//! Reading from stale owners while one node is silent, and not yet marked down.
//!
//! A stale owner's response normally counts once the other owners and its hint holders have responded. If only one of these is
//! silent, the wait adds nothing: an acknowledged write is on a second node, unless the silent one took it alone. An owner that
//! has missed nothing shows that it did not.

use super::{Reading, ReplicaRequest, ReplicaState, Trust, hedge::PROBE_EVERY};
use crate::quorum::{Absence, Answer};
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// The least time that a node gets to respond before a read does without it.
const PATIENCE_MIN: Duration = Duration::from_millis(50);

impl Reading {
    /// Returns when the nodes that stale responses wait for are overdue, if there are such responses.
    pub(super) fn patience_ends(&self) -> Option<Instant> {
        let is_stale = |asked: &ReplicaRequest| asked.trust.is_some_and(|trust| trust != Trust::Full);
        if self.has_passed_over || !self.asked.iter().any(is_stale) {
            return None;
        }

        let delay = |node| match self.shared.is_silent(node, self.shared.env.now()) {
            true => Duration::ZERO,
            false => self.shared.read_score(node, self.spec.service).hedge_delay(),
        };
        let patience = self.due_nodes().map(delay).max().map_or(Duration::ZERO, |it| it.max(PATIENCE_MIN));
        self.last_sent_at.map(|sent_at| sent_at + patience)
    }

    fn due_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.asked.iter().filter(|asked| asked.is_due()).map(|asked| asked.node).chain(self.consulted.due())
    }

    /// Counts the responses of stale owners if one silent node is all that they wait for, and another owner is up to date.
    pub(super) fn pass_over_silent_node(&mut self) {
        let Some(end) = self.patience_ends() else { return };
        let now = self.shared.env.now();
        // A long hedge delay may stem from slowness that has ended. A probe shows sooner whether the node is silent.
        for node in self.due_nodes().filter(|_| end > now + PROBE_EVERY) {
            self.shared.probe_unless_fresh(node, self.spec.service);
        }
        if now < end || self.ask_remaining_owners() {
            return;
        }
        let Some(silent) = self.sole_silent_node() else { return };

        let responses =
            Vec::from_iter((0..self.asked.len()).filter(|at| self.asked[*at].is_owners_response()));
        let mut has_current_owner = false;
        for index in responses.iter().copied() {
            match self.trust(index, Some(silent)) {
                _ if self.asked[index].in_gap => return,
                Trust::Full => has_current_owner = true,
                Trust::Uncompared | Trust::LackingAlone => {}
                // An owner that was away may have hint holders that it does not know yet, and that have failed too.
                Trust::Unsure if !self.has_just_returned(self.asked[index].node) => {}
                Trust::Unsure | Trust::Lacking | Trust::NotYet => return,
            }
        }
        if !has_current_owner {
            return;
        }

        self.has_passed_over = true;
        for index in responses {
            let asked = &mut self.asked[index];
            let Some(ask) = asked.ask else { continue };
            let is_absent = asked.state == ReplicaState::Absent;
            asked.trust = Some(Trust::Full);
            asked.told = true;
            self.tally.confirm(ask, if is_absent { Answer::NotFound(Absence::Sure) } else { Answer::Found });
        }
    }

    /// Asks the owners that the quorum has not needed so far. Returns whether there were any.
    fn ask_remaining_owners(&mut self) -> bool {
        let asked_before = self.asked.len();
        while self.tally.tally().unsent().any(|(_, ask)| ask.owned != 0) {
            let Some(ask) = self.tally.choose_one(|ask| ask.owned == 0) else { break };
            self.ask(ask);
        }
        self.asked.len() > asked_before
    }

    /// Returns the only owner or hint holder that has not responded, if no member is down and no slot of the key moves.
    fn sole_silent_node(&self) -> Option<NodeId> {
        let topology = self.shared.topology()?;
        let partition = topology.partition(self.spec.at.position);
        let is_settled = topology.ver(partition) == self.list.ver() && topology.slots(partition).is_stable();
        if !is_settled || self.shared.peers().values().any(|peer| !peer.up) {
            return None;
        }

        let has_responded = |node| self.asked.iter().any(|it| it.node == node && it.is_owners_response());
        let owners = self.list.seats().iter().map(|seat| seat.member.node);
        let mut unheard = BTreeSet::from_iter(owners.filter(|owner| !has_responded(*owner)));
        unheard.extend(self.consulted.due().chain(self.consulted.failures().map(|(node, _)| node)));
        let node = unheard.pop_first().filter(|_| unheard.is_empty())?;

        // An owner that has sent a different digest is known to have another version.
        let mut states = self.asked.iter().filter(|asked| asked.node == node).map(|asked| asked.state);
        states.all(|state| matches!(state, ReplicaState::Waiting | ReplicaState::Lost)).then_some(node)
    }

    fn has_just_returned(&self, node: NodeId) -> bool {
        let now = self.shared.env.now();
        match self.shared.peers().get(&node) {
            Some(peer) => peer.is_newly_up(now),
            None => self.shared.handoff.missed_writes.is_catching_up(now),
        }
    }
}

impl ReplicaRequest {
    /// Whether an owner has responded on behalf of the quorum, and its item, if any, has been merged.
    pub(super) fn is_owners_response(&self) -> bool {
        let is_complete = match self.state {
            ReplicaState::Absent => true,
            ReplicaState::Holds(_) => self.counted,
            ReplicaState::Waiting | ReplicaState::Failed | ReplicaState::Lost => false,
        };
        is_complete && self.owned != 0 && self.ask.is_some()
    }
}
