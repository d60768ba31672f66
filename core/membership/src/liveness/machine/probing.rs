//! Probing: selects the next member to probe, and handles probe timeouts.

use super::{Belief, Liveness, Member, SMALL_CLUSTER};
use crate::{
    env::Priority,
    liveness::{
        Status,
        message::{Claim, Message, PingFor, Rumour},
        probe::{Probe, Stage},
    },
};
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

/// A slow member gets at most this many probe timeouts to answer.
const ALLOWANCE_MAX: u32 = 4;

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
        self.probes.insert(node, Probe { sequence, began: now, stage: Stage::Direct, deadline });
        self.ping(node, sequence);
    }

    /// Returns how long the next probe of a member may wait for connections. See [`Liveness::allow_for_handshakes`].
    fn handshake_allowance(&self, node: NodeId) -> Duration {
        let is_new = |member: &Member| member.is_unprobed && member.status() == Status::Alive;
        let applies = self.members.len() >= SMALL_CLUSTER && self.members.get(&node).is_some_and(is_new);
        if applies { self.handshake_timeout * self.health.slowdown } else { Duration::ZERO }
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

    /// Returns the probe timeout. Missed replies do not stretch that of a suspect, which needs frequent chances to refute.
    pub(super) fn probe_timeout(&self, node: NodeId) -> Duration {
        let timeout = match self.status(node) {
            Some(Status::Suspect) => self.extra_probe_interval(),
            _ => self.health.stretch(self.config.probe_timeout),
        };
        let of_member = self.members.get(&node).map_or(Duration::ZERO, |member| member.allowance);
        let of_all = self.allowance_for(self.last_delays[0].min(self.last_delays[1]));
        timeout.max(of_member).max(of_all)
    }

    /// Returns the least time between two unscheduled probes of one member.
    pub(super) fn extra_probe_interval(&self) -> Duration {
        self.config.probe_timeout * self.health.slowdown
    }

    /// Adapts a member's probe timeout to an answer that has taken `delay`.
    pub(super) fn allow_for_delay(&mut self, node: NodeId, delay: Duration) {
        let allowance = self.allowance_for(delay);
        if let Some(member) = self.members.get_mut(&node) {
            member.allowance = allowance;
        }
    }

    fn allowance_for(&self, delay: Duration) -> Duration {
        (2 * delay).min(ALLOWANCE_MAX * self.config.probe_timeout)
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
            self.probe_out_of_turn(node, Priority::High, now);
        }
    }

    /// Starts an unscheduled probe, unless one is in flight, the last was attempted less than a timeout ago, or the budget
    /// is used up. Returns whether it did.
    pub(super) fn probe_out_of_turn(&mut self, node: NodeId, priority: Priority, now: Instant) -> bool {
        let interval = self.extra_probe_interval();
        let Some(member) = self.members.get_mut(&node) else { return false };
        let too_soon = member.extra.is_some_and(|at| now < at + interval);
        if too_soon || self.probes.contains_key(&node) {
            return false;
        }

        member.extra = Some(now);
        if !self.extra_probes.spend(1, priority, now, self.health.slowdown) {
            return false;
        }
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

        // On a slow node, the helpers' replies are probably waiting to be read.
        if self.health.slowdown > 1 {
            return;
        }
        // A helper that sent no reply at all has in effect failed a direct probe, unless it may still be connecting.
        for helper in probe.mute() {
            let has_failed = self.handshake_allowance(helper).is_zero();
            if self.status(helper) == Some(Status::Alive)
                && self.probe_out_of_turn(helper, Priority::Low, now)
                && has_failed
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
