//! Status transitions: applies rumours and direct evidence to members. No other module changes a status.
//!
//! Claims of a higher generation win; within one generation dead goes before suspect and suspect before alive.

use super::{Belief, Liveness};
use crate::liveness::{
    Output, Status,
    message::{Claim, Generation, Rumour},
    suspicion::Suspicion,
};
use rondel_proto::id::NodeId;
use std::time::Instant;

impl Liveness {
    pub(super) fn learn(&mut self, rumour: Rumour, now: Instant) {
        if rumour.node == self.me {
            return self.hear_of_myself(rumour);
        }
        let Some(member) = self.members.get_mut(&rumour.node) else { return };
        match rumour.claim {
            Claim::Alive if rumour.generation > member.generation => {
                member.generation = rumour.generation;
                self.rumours.spread(rumour);
                if member.status() != Status::Dead {
                    // The member has refuted a suspicion: it was only late, and would soon be suspected again.
                    self.allow_for_delay(rumour.node, 2 * self.config.probe_timeout);
                }
                self.revive(rumour.node);
            }
            Claim::Alive => {}
            // Only accusations by other members count: this node knows its own first-hand.
            _ if rumour.by == self.me || rumour.by == rumour.node => {}
            _ if !self.members.contains_key(&rumour.by) => {}
            Claim::Suspect => self.suspect(rumour, now),
            Claim::Dead => {
                self.suspect(Rumour { claim: Claim::Suspect, ..rumour }, now);
                self.condemn(rumour.node, rumour.generation, now);
            }
        }
    }

    /// Refutes accusations against this node. An accusation also suggests that it was slow to respond, so its health
    /// score rises.
    fn hear_of_myself(&mut self, rumour: Rumour) {
        if rumour.is_accusation() && rumour.generation >= self.generation {
            self.generation = rumour.generation.next();
            self.health.worsen(1);
            let node = self.me;
            self.rumours.spread(Rumour { node, by: node, generation: self.generation, claim: Claim::Alive });
        } else if !rumour.is_accusation() {
            // The rumour may be from an earlier run of this node. Continue from its generation.
            self.generation = self.generation.max(rumour.generation);
        }
    }

    pub(super) fn suspect(&mut self, rumour: Rumour, now: Instant) {
        let Some(member) = self.members.get_mut(&rumour.node) else { return };
        let newer = rumour.generation > member.generation;
        if rumour.generation < member.generation {
            return;
        }
        match &mut member.belief {
            Belief::Dead if !newer => {}
            Belief::Suspect(suspicion) if !newer => {
                if suspicion.accuse(rumour.by, &self.config) {
                    self.rumours.spread(rumour);
                }
            }
            Belief::Alive | Belief::Suspect(_) | Belief::Dead => {
                member.generation = rumour.generation;
                self.rumours.spread(rumour);
                // If every member probed the suspect, its load would grow with the cluster.
                let others = self.members.len();
                let is_witness =
                    others <= self.config.confirmations || self.rng.index(others) < self.config.confirmations;
                self.enter(rumour.node, Belief::Suspect(Suspicion::new(rumour.by, is_witness, now)));
                // A suspect gets no time for handshakes.
                let timeout =
                    self.health.stretch(self.config.probe_timeout).max(self.probe_timeout(rumour.node));
                if let Some(probe) = self.probes.get_mut(&rumour.node) {
                    probe.deadline = probe.deadline.min(now + timeout);
                }
                self.attend_suspects(now);
            }
        }
    }

    fn condemn(&mut self, node: NodeId, generation: Generation, now: Instant) {
        let Some(member) = self.members.get_mut(&node) else { return };
        if member.generation == generation
            && let Belief::Suspect(suspicion) = &mut member.belief
        {
            suspicion.condemn();
            self.attend_suspects(now);
        }
    }

    pub(super) fn revive(&mut self, node: NodeId) {
        self.probes.remove(&node);
        self.enter(node, Belief::Alive);
    }

    pub(super) fn enter(&mut self, node: NodeId, belief: Belief) {
        let Some(member) = self.members.get_mut(&node) else { return };
        let before = member.status();
        member.belief = belief;
        let status = member.status();
        if status == Status::Suspect {
            self.suspects.insert(node);
        } else {
            self.suspects.remove(&node);
        }
        if status != before {
            self.outputs.push_back(Output::Changed { node, status });
        }
    }
}
