//! Probing: selects the next member to probe, and handles probe timeouts.

use super::{Belief, Liveness, Member, SMALL_CLUSTER};
use crate::liveness::{
    Status,
    message::{Claim, Message, PingFor, Rumour},
    probe::{Probe, Stage},
};
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

impl Liveness {
    pub(super) fn take_turn(&mut self, now: Instant) {
        let mut refilled = false;
        loop {
            match self.turns.pop() {
                Some(node) if self.wants_turn(node) => return self.probe(node, now),
                Some(_) => {}
                None if refilled => return,
                None => {
                    self.turns = self.members.keys().copied().collect();
                    self.rng.shuffle(&mut self.turns);
                    refilled = true;
                }
            }
        }
    }

    /// Whether a member gets a regular probe. Suspect and dead members have their own schedules.
    fn wants_turn(&self, node: NodeId) -> bool {
        self.status(node) == Some(Status::Alive) && !self.probes.contains_key(&node)
    }

    pub(super) fn probe(&mut self, node: NodeId, now: Instant) {
        let sequence = self.next_sequence();
        let deadline = now + self.probe_timeout(node).max(self.handshake_allowance(node));
        if let Some(member) = self.members.get_mut(&node) {
            member.is_unprobed = false;
        }
        self.probes.insert(node, Probe { sequence, stage: Stage::Direct, deadline });
        self.ping(node, sequence);
    }

    /// Returns how long the next probe of a member may wait for connections. See [`Liveness::allow_for_handshakes`].
    fn handshake_allowance(&self, node: NodeId) -> Duration {
        let is_new = |member: &Member| member.is_unprobed && member.status() == Status::Alive;
        let applies = self.members.len() >= SMALL_CLUSTER && self.members.get(&node).is_some_and(is_new);
        if applies { self.handshake_timeout } else { Duration::ZERO }
    }

    /// Starts the indirect stage of a probe: asks the helpers, and pings the member again.
    pub(super) fn ask_helpers(&mut self, node: NodeId, now: Instant) {
        let helpers = self.helpers(node);
        let timeout = self.probe_timeout(node);
        let Some(probe) = self.probes.get_mut(&node) else { return };
        probe.stage = Stage::Indirect { asked: helpers.iter().copied().collect(), silent: BTreeSet::new() };
        probe.deadline = now + timeout;
        let sequence = probe.sequence;
        self.ping(node, sequence);
        for helper in helpers {
            let rumours = self.rumours_for(helper, &[helper, node]);
            let request = PingFor { sequence, target: node, generation: self.generation, rumours };
            self.send(helper, Message::PingFor(request));
        }
    }

    /// Returns the probe timeout. Poor local health stretches it, except for suspects, which need frequent chances to
    /// refute.
    fn probe_timeout(&self, node: NodeId) -> Duration {
        match self.status(node) {
            Some(Status::Suspect) => self.config.probe_timeout,
            _ => self.health.stretch(self.config.probe_timeout),
        }
    }

    fn helpers(&mut self, target: NodeId) -> Vec<NodeId> {
        let alive = |(node, status)| (status == Status::Alive && node != target).then_some(node);
        let mut helpers: Vec<NodeId> = self.statuses().filter_map(alive).collect();
        self.rng.shuffle(&mut helpers);
        helpers.truncate(self.config.helpers);
        helpers
    }

    /// The member has answered a probe or a request.
    pub(super) fn answered(&mut self, node: NodeId, now: Instant) {
        let probed = self.probes.remove(&node).is_some();
        let Some(member) = self.members.get_mut(&node) else { return };
        match &mut member.belief {
            Belief::Alive if probed => self.health.improve(),
            Belief::Suspect(suspicion) => suspicion.doubt(now),
            Belief::Alive | Belief::Dead => {}
        }
    }

    /// Probes a suspect or dead member that has shown a sign of life. The ping carries the accusation, for the member
    /// to refute.
    pub(super) fn ask_if_doubted(&mut self, node: NodeId, now: Instant) {
        let doubted = self.members.get(&node).is_some_and(|member| member.status() != Status::Alive);
        if doubted {
            self.probe_out_of_turn(node, now);
        }
    }

    /// Starts an unscheduled probe, unless one is in flight or the last began less than a timeout ago. Returns whether
    /// it did.
    pub(super) fn probe_out_of_turn(&mut self, node: NodeId, now: Instant) -> bool {
        let Some(member) = self.members.get_mut(&node) else { return false };
        let too_soon = member.extra.is_some_and(|at| now < at + self.config.probe_timeout);
        if too_soon || self.probes.contains_key(&node) {
            return false;
        }
        member.extra = Some(now);
        self.probe(node, now);
        true
    }

    pub(super) fn verdict(&mut self, node: NodeId, probe: &Probe, now: Instant) {
        let Some(member) = self.members.get_mut(&node) else { return };
        let generation = member.generation;
        match member.belief {
            Belief::Alive => self.health.worsen(probe.blame()),
            Belief::Suspect(_) => {}
            Belief::Dead => return,
        }
        self.suspect(Rumour { node, by: self.me, generation, claim: Claim::Suspect }, now);
        if let Some(Member { belief: Belief::Suspect(suspicion), .. }) = self.members.get_mut(&node) {
            suspicion.see();
        }
        // A helper that sent no reply at all has in effect failed a direct probe, unless it may still be connecting.
        for helper in probe.mute() {
            let has_failed = self.handshake_allowance(helper).is_zero();
            if self.status(helper) == Some(Status::Alive) && self.probe_out_of_turn(helper, now) && has_failed
            {
                self.ask_helpers(helper, now);
            }
        }
    }

    pub(super) fn ask_a_dead_member(&mut self, now: Instant) {
        let dead = |(node, status)| (status == Status::Dead).then_some(node);
        let dead: Vec<NodeId> = self.statuses().filter_map(dead).collect();
        if let Some(node) = self.rng.choose(&dead).copied()
            && !self.probes.contains_key(&node)
        {
            self.probe(node, now);
        }
    }
}
