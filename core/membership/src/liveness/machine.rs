//! The failure detector's state machine: its state, public interface and timers.

mod hearsay;
mod messages;
mod probing;

use super::{
    Output, Status,
    config::Config,
    health::LocalHealth,
    message::{Claim, Generation, Message, Rumour},
    probe::{Probe, Relay, Stage},
    rumours::Rumours,
    slowness::Slowness,
    suspicion::Suspicion,
};
use crate::env::{BudgetLimits, Priority, RetryBudget, Rng};
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

/// Maximum concurrent indirect probes for other members. Further requests are dropped; their senders have other
/// helpers.
const RELAYS_MAX: usize = 1024;

/// In a cluster of up to this many members, all connections are made within a few seconds of a start.
const SMALL_CLUSTER: usize = 10;

/// The failure detector of one node. See the [module](super).
#[derive(Debug)]
pub struct Liveness {
    me: NodeId,
    config: Config,
    rng: Rng,
    generation: Generation,
    health: LocalHealth,
    /// All members except this node.
    members: BTreeMap<NodeId, Member>,
    /// The members that are suspected, so that timers need not visit the others.
    suspects: BTreeSet<NodeId>,
    /// See [`Liveness::allow_for_handshakes`].
    handshake_timeout: Duration,
    /// How long the last two answers to probes took. If both were late, the delay is probably this node's own.
    last_delays: [Duration; 2],
    /// The members still to probe in this round, in reverse order.
    turns: Vec<NodeId>,
    probes: BTreeMap<NodeId, Probe>,
    /// Bounds the probes outside the schedule.
    extra_probes: RetryBudget,
    relays: BTreeMap<u64, Relay>,
    rumours: Rumours,
    slowness: Slowness,
    sequence: u64,
    next_turn: Instant,
    next_dead_probe: Instant,
    outputs: VecDeque<Output>,
}

#[derive(Debug)]
struct Member {
    generation: Generation,
    belief: Belief,
    /// When the member's last unscheduled probe began.
    extra: Option<Instant>,
    /// This node has not probed the member yet.
    is_unprobed: bool,
    /// The least timeout of the member's probes. It is longer for a member that has proven to be alive but slow.
    allowance: Duration,
}

/// This node's view of a member.
#[derive(Debug)]
enum Belief {
    Alive,
    Suspect(Suspicion),
    Dead,
}

impl Member {
    fn status(&self) -> Status {
        match self.belief {
            Belief::Alive => Status::Alive,
            Belief::Suspect(_) => Status::Suspect,
            Belief::Dead => Status::Dead,
        }
    }

    fn suspicion(&self) -> Option<&Suspicion> {
        match &self.belief {
            Belief::Suspect(suspicion) => Some(suspicion),
            Belief::Alive | Belief::Dead => None,
        }
    }
}

impl Liveness {
    /// Creates a failure detector without members.
    #[must_use]
    pub fn new(me: NodeId, config: Config, mut rng: Rng, now: Instant) -> Self {
        Self {
            me,
            generation: Generation::default(),
            health: LocalHealth::new(config.health_max),
            members: BTreeMap::new(),
            suspects: BTreeSet::new(),
            handshake_timeout: Duration::ZERO,
            last_delays: [Duration::ZERO; 2],
            turns: Vec::new(),
            probes: BTreeMap::new(),
            extra_probes: RetryBudget::new(BudgetLimits::PROBES),
            relays: BTreeMap::new(),
            rumours: Rumours::default(),
            slowness: Slowness::default(),
            // A random start keeps replies to an earlier run of this node from matching this run's probes.
            sequence: rng.u64() >> 1,
            next_turn: now + rng.between(Duration::ZERO, config.probe_interval),
            next_dead_probe: now + rng.between(Duration::ZERO, config.dead_probe_interval),
            outputs: VecDeque::new(),
            config,
            rng,
        }
    }

    /// Gives a member at least `timeout` to answer its first probe, in a cluster of more than ten members.
    ///
    /// That probe and its reply each wait for a new connection. When many nodes start together, the handshakes outlast
    /// a probe, and every false suspicion makes all members connect to the suspect at once.
    pub fn allow_for_handshakes(&mut self, timeout: Duration) {
        self.handshake_timeout = timeout;
    }

    /// Sets the factor by which this node is slow itself. It then probes less often, and waits longer for answers.
    #[doc(hidden)]
    pub fn set_slowdown(&mut self, slowdown: u32) {
        self.health.slowdown = slowdown;
    }

    /// Returns how often the budget has postponed or prevented a probe.
    #[doc(hidden)]
    pub fn denied_probes(&self) -> u64 {
        self.extra_probes.denials()
    }

    /// Sets the members from the committed membership. New members count as alive until they fail to respond. The state
    /// of removed members is dropped without an output.
    pub fn set_members(&mut self, members: impl IntoIterator<Item = NodeId>) {
        let mut known = std::mem::take(&mut self.members);
        for node in members.into_iter().filter(|node| *node != self.me) {
            let member = known.remove(&node).unwrap_or_else(|| {
                let at = self.rng.index(self.turns.len() + 1);
                self.turns.insert(at, node);
                Member {
                    generation: Generation::default(),
                    belief: Belief::Alive,
                    extra: None,
                    is_unprobed: true,
                    allowance: Duration::ZERO,
                }
            });
            self.members.insert(node, member);
        }
        let members = &self.members;
        self.turns.retain(|node| members.contains_key(node));
        self.suspects.retain(|node| members.contains_key(node));
        self.probes.retain(|node, _| members.contains_key(node));
        self.relays.retain(|_, relay| members.contains_key(&relay.target));
        self.rumours.retain(|node| node == self.me || members.contains_key(&node));
        self.slowness.retain(|node| members.contains_key(&node));
    }

    /// Returns a member's status; `None` for a non-member. This node itself is always alive.
    #[must_use]
    pub fn status(&self, node: NodeId) -> Option<Status> {
        if node == self.me { Some(Status::Alive) } else { self.members.get(&node).map(Member::status) }
    }

    /// All members but this node, in order, with their statuses.
    pub fn statuses(&self) -> impl Iterator<Item = (NodeId, Status)> {
        self.members.iter().map(|(node, member)| (*node, member.status()))
    }

    /// Whether a member answers far more slowly than the others.
    #[must_use]
    pub fn is_slow(&self, node: NodeId) -> bool {
        self.slowness.is_slow(node)
    }

    /// Returns a member's smoothed latency, if there are recent samples.
    #[must_use]
    pub fn latency(&self, node: NodeId) -> Option<Duration> {
        self.slowness.latency(node)
    }

    /// Returns the local health score, from 0 (healthy) to [`Config::health_max`].
    #[must_use]
    pub fn health_score(&self) -> u32 {
        self.health.score()
    }

    /// Returns this node's generation, which grows each time it refutes an accusation.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the next pending output. Call it until it returns `None`.
    pub fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when [`Liveness::tick`] is next due. Any input can change it.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let probes = self.probes.values().map(|probe| probe.deadline);
        let relays = self.relays.values().map(|relay| relay.deadline);
        let suspects = self.suspects.iter().filter_map(|node| self.suspect_deadline(*node));
        let timers = [self.next_turn, self.next_dead_probe];
        probes.chain(relays).chain(suspects).fold(timers[0].min(timers[1]), Instant::min)
    }

    /// Handles a message from another node's failure detector.
    pub fn handle(&mut self, from: NodeId, message: Message, now: Instant) {
        self.notice_pause(now);
        let first_hand =
            Rumour { node: from, by: from, generation: message.generation(), claim: Claim::Alive };
        self.learn(first_hand, now);
        for rumour in message.rumours() {
            self.learn(*rumour, now);
        }
        match message {
            Message::Ping(ping) => self.answer(from, ping.sequence),
            Message::Ack(ack) => self.handle_ack(from, &ack, now),
            Message::PingFor(request) => self.relay(from, &request, now),
            Message::AckFor(answer) => self.handle_ack_for(from, &answer, now),
        }
        self.ask_if_doubted(from, now);
    }

    /// Reports that `node` has answered a request, which counts as a successful probe.
    pub fn report_contact(&mut self, node: NodeId, now: Instant) {
        self.answered(node, now);
        self.ask_if_doubted(node, now);
    }

    /// Reports that `node` has refused a request, which proves that it is alive.
    pub fn report_refusal(&mut self, node: NodeId, now: Instant) {
        self.answered(node, now);
        self.revive(node);
    }

    /// Reports that a connection to `node` was refused or lost. The node is probed at once, directly and indirectly.
    pub fn report_unreachable(&mut self, node: NodeId, now: Instant) {
        self.notice_pause(now);
        let asking = matches!(self.probes.get(&node), Some(Probe { stage: Stage::Direct, .. }));
        let dead = self.status(node) == Some(Status::Dead);
        if !dead && (asking || self.probe_out_of_turn(node, Priority::High, now)) {
            self.ask_helpers(node, now);
        }
    }

    /// Reports the latency of a request to a member. This costs one lookup; [`Liveness::tick`] decides which members
    /// are slow.
    pub fn report_latency(&mut self, node: NodeId, latency: Duration, now: Instant) {
        if self.members.contains_key(&node) {
            self.slowness.report(node, latency, now);
        }
    }

    /// Runs the timers that are due at `now`.
    pub fn tick(&mut self, now: Instant) {
        self.notice_pause(now);
        self.end_relays(now);
        self.end_probe_stages(now);
        self.attend_suspects(now);
        if now >= self.next_turn {
            self.next_turn = now + self.health.stretch(self.config.probe_interval);
            self.take_turn(now);
            self.judge_slowness(now);
        }
        if now >= self.next_dead_probe {
            self.next_dead_probe = now + self.config.dead_probe_interval * self.health.slowdown;
            self.ask_a_dead_member(now);
        }
    }
}

/// Timers and local pauses.
impl Liveness {
    /// Detects a stall of this process, and discards the timeouts that expired during it: they say nothing about other
    /// members.
    fn notice_pause(&mut self, now: Instant) {
        if now <= self.deadline() + self.config.probe_timeout {
            return;
        }
        self.health.worsen(1);
        self.probes.clear();
        self.relays.clear();
        for member in self.members.values_mut() {
            if let Belief::Suspect(suspicion) = &mut member.belief {
                suspicion.doubt(now);
                member.extra = None;
            }
        }
        self.next_turn = now;
        self.next_dead_probe = now;
    }

    fn end_relays(&mut self, now: Instant) {
        let due =
            self.relays.iter().filter(|(_, relay)| now >= relay.deadline).map(|(sequence, _)| *sequence);
        for sequence in due.collect::<Vec<_>>() {
            self.end_relay(sequence, None);
        }
    }

    fn end_probe_stages(&mut self, now: Instant) {
        let due = self.probes.iter().filter(|(_, probe)| now >= probe.deadline).map(|(node, _)| *node);
        for node in due.collect::<Vec<_>>() {
            let direct = self.probes.get(&node).is_some_and(|probe| matches!(probe.stage, Stage::Direct));
            if direct && self.status(node) != Some(Status::Dead) {
                self.ask_helpers(node, now);
            } else if let Some(probe) = self.probes.remove(&node) {
                self.verdict(node, &probe, now);
            }
        }
    }

    /// Declares suspects dead whose timeout has expired, and probes those that are due.
    fn attend_suspects(&mut self, now: Instant) {
        let is_due = |node: &NodeId| self.suspect_deadline(*node).is_some_and(|deadline| now >= deadline);
        let due = self.suspects.iter().copied().filter(is_due);
        for node in due.collect::<Vec<_>>() {
            if self.ripe(node, now) {
                self.declare_dead(node);
            } else {
                // Only the first probe is needed for a verdict. The others give the suspect more chances to refute.
                let is_repeated =
                    self.members.get(&node).and_then(Member::suspicion).is_some_and(Suspicion::is_seen);
                self.probe_out_of_turn(node, if is_repeated { Priority::Low } else { Priority::High }, now);
            }
        }
    }

    fn ripe(&self, node: NodeId, now: Instant) -> bool {
        let deadline = self.members.get(&node).and_then(|member| self.ripens(member));
        deadline.is_some_and(|deadline| now >= deadline)
    }

    fn declare_dead(&mut self, node: NodeId) {
        self.probes.remove(&node);
        self.enter(node, Belief::Dead);
        if let Some(rumour) = self.accusation(node) {
            self.rumours.spread(rumour);
        }
    }

    fn ripens(&self, member: &Member) -> Option<Instant> {
        let deadline =
            member.suspicion()?.deadline(self.members.len() + 1, self.confirmers(), &self.config)?;
        // A slow node reads the refutation late.
        Some(deadline + self.config.suspicion_min * (self.health.slowdown - 1) / 2)
    }

    /// Returns the number of members that could confirm a suspicion. More than are needed do not change its timeout.
    fn confirmers(&self) -> usize {
        let alive = self.members.values().filter(|member| member.status() == Status::Alive);
        alive.take(self.config.confirmations).count()
    }

    /// Returns when a suspect's timeout expires or its next probe is due, whichever is earlier.
    fn suspect_deadline(&self, node: NodeId) -> Option<Instant> {
        let member = self.members.get(&node)?;
        let first =
            member.suspicion()?.probing_begins(self.members.len() + 1, self.confirmers(), &self.config);
        let again = member.extra.map_or(first, |at| first.max(at + self.extra_probe_interval()));
        let probe = (!self.probes.contains_key(&node)).then_some(again);
        probe.into_iter().chain(self.ripens(member)).min()
    }

    fn judge_slowness(&mut self, now: Instant) {
        for (node, slow) in self.slowness.judge(&self.config, now) {
            self.outputs.push_back(Output::Slow { node, slow });
        }
    }
}
