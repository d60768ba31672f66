//! Peer health: combines the failure detector and gossip into this node's view of which peers are up, what they serve
//! and which hints they hold.
//!
//! Both protocols are pure state machines. This module drives them and publishes changes to the rest of the node.

use crate::{
    consensus::{Member, Root},
    dispatch::{PeerStatus, Shared, StoreCondition},
    env::Rng,
    liveness::{Generation, Liveness, Message, Output, Status},
    membership::gossip::{
        Answer, BatchCount, Delta, Digest, Entry, Event, Facts, Gossip, PartialDigest, Summary, SummaryReply,
    },
    node::{membership::addresses::Location, reports::status::is_passed},
    ring::{Arcs, PartitionSlots, REPLICAS_MAX},
};
use parking_lot::Mutex;
use rondel_proto::id::{Epoch, Lineage, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// The longest time that a connection to an exited process can remain open.
const PASSED_MAX: Duration = Duration::from_secs(10);

/// How long the first probe of a member may wait for connections: the transport's connect timeout.
const HANDSHAKES_MAX: Duration = Duration::from_secs(2);
/// The most additional gossip partners per round among the members that have come back and not reported since.
const RETURNED_PARTNERS_MAX: usize = 2;

pub(crate) struct Health {
    machines: Mutex<Machines>,
    /// Notified if the failure detector needs a tick before the planned one.
    pub(super) due_earlier: Notify,
}

struct Machines {
    liveness: Liveness,
    gossip: Gossip,
    rng: Rng,
    peers: BTreeMap<NodeId, PeerStatus>,
    members: Vec<NodeId>,
    /// The members' names, for the log.
    names: BTreeMap<NodeId, String>,
    /// Each peer's count of answered writes when its latency was last sampled.
    answers: BTreeMap<NodeId, u32>,
    /// For each member, since when this node has been connected to a run of it other than the latest.
    passed: BTreeMap<NodeId, Instant>,
    /// The failure detector's generation at the last check. It rises when peers suspect this node or mark it down.
    accusations: Generation,
    planned_tick: Option<Instant>,
}

/// The effects of one step of the state machines.
#[derive(Default)]
pub(crate) struct HealthEffects {
    pub(crate) messages: Vec<(NodeId, Message)>,
    /// A member whose cluster state is newer than this node's.
    pub(crate) behind: Option<NodeId>,
    /// Nodes whose identity two processes use, each with the boot number of the other run.
    pub(crate) clashes: Vec<(NodeId, u64)>,
    /// Members of which gossip has brought a new run, whose addresses may differ.
    pub(crate) started: Vec<NodeId>,
}

impl Health {
    pub(crate) fn new(mut liveness: Liveness, gossip: Gossip, rng: Rng) -> Self {
        liveness.allow_for_handshakes(HANDSHAKES_MAX);
        let (peers, members, accusations) = (BTreeMap::new(), Vec::new(), liveness.generation());
        let (answers, passed) = (BTreeMap::new(), BTreeMap::new());
        let names = BTreeMap::new();
        let machines = Machines {
            liveness,
            gossip,
            rng,
            peers,
            members,
            names,
            answers,
            passed,
            accusations,
            planned_tick: None,
        };
        Self { machines: Mutex::new(machines), due_earlier: Notify::new() }
    }

    pub(crate) fn set_members(&self, shared: &Shared, members: &[Member]) {
        let names = members.iter().map(|member| (member.node, member.name.clone())).collect();
        let members: Vec<NodeId> = members.iter().map(|member| member.node).collect();

        let mut machines = self.machines.lock();
        machines.names = names;
        machines.members.clone_from(&members);
        machines.liveness.set_members(members.iter().copied());
        machines.gossip.set_members(members.iter().copied());
        machines.peers.retain(|node, _| members.contains(node));
        machines.answers.retain(|node, _| members.contains(node));
        machines.passed.retain(|node, _| members.contains(node));
        shared.handoff.missed_writes.set_members(&members);
        machines.publish(shared);
    }

    pub(crate) fn set_own(&self, facts: Facts, batches: u64) {
        if let Err(error) = self.machines.lock().gossip.update_own(facts, batches) {
            tracing::error!(%error, "cannot gossip this node's metadata");
        }
    }

    /// Returns the time of the next tick, which is no later than `latest`.
    pub(super) fn plan_tick(&self, latest: Instant) -> Instant {
        let mut machines = self.machines.lock();
        let at = machines.liveness.deadline().min(latest);
        *machines.planned_tick.insert(at)
    }

    /// Call this after a message or a failure has reached the failure detector.
    pub(super) fn wake_if_due_earlier(&self) {
        let mut machines = self.machines.lock();
        let deadline = machines.liveness.deadline();
        if machines.planned_tick.take_if(|planned| deadline < *planned).is_some() {
            self.due_earlier.notify_one();
        }
    }

    pub(crate) fn denied_probes(&self) -> u64 {
        self.machines.lock().liveness.denied_probes()
    }

    pub(crate) fn tick(&self, shared: &Shared) -> HealthEffects {
        self.with(shared, |machines, now| {
            machines.time_peers(shared, now);
            machines.leave_passed(shared, now);
            machines.liveness.set_slowdown(shared.env.lag().slowdown());
            machines.liveness.tick(now);
        })
    }

    pub(crate) fn heard(&self, shared: &Shared, from: NodeId, message: Message) -> HealthEffects {
        self.with(shared, |machines, now| machines.liveness.handle(from, message, now))
    }

    pub(crate) fn contact(&self, shared: &Shared, node: NodeId) -> HealthEffects {
        self.with(shared, |machines, now| machines.liveness.report_contact(node, now))
    }

    pub(crate) fn refused(&self, shared: &Shared, node: NodeId) -> HealthEffects {
        self.with(shared, |machines, now| machines.liveness.report_refusal(node, now))
    }

    pub(crate) fn unreachable(&self, shared: &Shared, node: NodeId) -> HealthEffects {
        self.with(shared, |machines, now| machines.liveness.report_unreachable(node, now))
    }

    /// Chooses the partners of a gossip round. Members that have come back are among them, since their facts may not
    /// change, and then only a direct exchange shows that those are current.
    pub(crate) fn gossip_partners(&self) -> Vec<NodeId> {
        let mut machines = self.machines.lock();
        let Machines { gossip, rng, peers, .. } = &mut *machines;
        let up = |node: NodeId| peers.get(&node).is_some_and(|peer| peer.up);
        let mut partners = gossip.partners(up, rng);
        let returned =
            peers.iter().filter(|(node, peer)| peer.up && peer.is_unheard() && !partners.contains(node));
        let mut returned: Vec<NodeId> = returned.map(|(node, _)| *node).collect();
        rng.shuffle(&mut returned);
        partners.extend(returned.into_iter().take(RETURNED_PARTNERS_MAX));
        partners
    }

    pub(crate) fn summary(&self) -> Summary {
        self.machines.lock().gossip.summary()
    }

    pub(crate) fn own_delta(&self) -> Delta {
        self.machines.lock().gossip.own_delta()
    }

    pub(crate) fn digest(&self) -> Digest {
        self.machines.lock().gossip.begin()
    }

    pub(crate) fn on_summary(&self, shared: &Shared, from: NodeId, summary: &Summary) -> SummaryReply {
        hear_batch_counts(shared, &summary.batches);
        let mut machines = self.machines.lock();
        if machines.gossip.has_version(from, summary.own) {
            machines.heard(shared, from, shared.env.now());
        }
        machines.gossip.handle_summary(summary, shared.env.wall_ms())
    }

    pub(crate) fn on_summary_reply(
        &self,
        shared: &Shared,
        from: NodeId,
        reply: &SummaryReply,
    ) -> Option<PartialDigest> {
        hear_batch_counts(shared, &reply.batches);
        let mut machines = self.machines.lock();
        if machines.gossip.has_version(from, reply.own) {
            machines.heard(shared, from, shared.env.now());
        }
        machines.gossip.handle_summary_reply(reply)
    }

    pub(crate) fn on_partial_digest(
        &self,
        shared: &Shared,
        digest: &PartialDigest,
    ) -> (Answer, HealthEffects) {
        let mut machines = self.machines.lock();
        let answer = machines.gossip.handle_partial_digest(digest, shared.env.wall_ms());
        (answer, machines.drain(shared, shared.env.now()))
    }

    /// Begins a gossip round with every member, in a random order.
    pub(crate) fn gossip_with_all(&self, me: NodeId) -> Vec<(NodeId, Digest)> {
        let mut machines = self.machines.lock();
        let mut others = Vec::from_iter(machines.members.iter().copied().filter(|node| *node != me));
        machines.rng.shuffle(&mut others);
        others.into_iter().map(|node| (node, machines.gossip.begin())).collect()
    }

    /// Sets listen-only mode, in which this node gossips nothing about itself.
    pub(crate) fn listen(&self, listens: bool) {
        self.machines.lock().gossip.listen(listens);
    }

    pub(crate) fn listens(&self) -> bool {
        self.machines.lock().gossip.listens()
    }

    /// Returns the batch count that this node's store reached in an earlier run, according to gossip.
    pub(crate) fn batches_before(&self) -> u64 {
        self.machines.lock().gossip.batches_before()
    }

    pub(crate) fn on_digest(
        &self,
        shared: &Shared,
        from: NodeId,
        digest: &Digest,
    ) -> (Answer, HealthEffects) {
        let (mut answer, clock_ms) = (None, shared.env.wall_ms());
        let wanted = self.with(shared, |machines, now| {
            answer = Some(machines.gossip.handle_digest(digest, clock_ms));
            if machines.gossip.is_up_to_date(from, digest) {
                machines.heard(shared, from, now);
            }
        });
        (answer.expect("set by the closure, which runs"), wanted)
    }

    pub(crate) fn on_answer(&self, shared: &Shared, answer: Answer) -> (Option<Delta>, HealthEffects) {
        let mut delta = None;
        hear_reached(shared, &answer.delta);
        let wanted = self.with(shared, |machines, _| delta = machines.gossip.handle_answer(answer));
        (delta, wanted)
    }

    pub(crate) fn on_delta(&self, shared: &Shared, delta: Delta) -> HealthEffects {
        hear_reached(shared, &delta.entries);
        self.with(shared, |machines, _| machines.gossip.handle_delta(delta))
    }

    /// Whether a member has, or may have, a newer cluster state than this node.
    pub(crate) fn is_ahead(&self, shared: &Shared, node: NodeId) -> bool {
        self.machines.lock().is_ahead(shared, node)
    }

    /// Returns the gossiped facts of all known members, including this node.
    pub(crate) fn facts(&self) -> BTreeMap<NodeId, Facts> {
        self.machines.lock().gossip.iter().map(|(node, facts)| (node, facts.clone())).collect()
    }

    /// Returns the addresses that a member's latest run gossips.
    pub(crate) fn location_of(&self, node: NodeId) -> Location {
        self.machines
            .lock()
            .gossip
            .facts(node)
            .map(|facts| Location::from_gossip(&facts.addrs))
            .unwrap_or_default()
    }

    /// Returns the lineage, epoch and state hash that each member last gossiped.
    pub(crate) fn decided_states(&self) -> Vec<(NodeId, Lineage, Epoch, Root)> {
        self.machines
            .lock()
            .gossip
            .iter()
            .map(|(node, facts)| (node, facts.lineage, facts.epoch, Root(facts.root)))
            .collect()
    }

    pub(crate) fn statuses(&self) -> BTreeMap<NodeId, Status> {
        self.machines.lock().liveness.statuses().collect()
    }

    fn with(&self, shared: &Shared, step: impl FnOnce(&mut Machines, Instant)) -> HealthEffects {
        let now = shared.env.now();
        let mut machines = self.machines.lock();
        step(&mut machines, now);
        machines.drain(shared, now)
    }
}

impl Machines {
    fn drain(&mut self, shared: &Shared, now: Instant) -> HealthEffects {
        let mut wanted = HealthEffects::default();
        let mut changed = false;
        while let Some(output) = self.liveness.poll() {
            match output {
                Output::Send { to, message } => wanted.messages.push((to, message)),
                Output::Changed { node, status } => {
                    tracing::info!(name = self.names.get(&node), %node, ?status, "a peer's status has changed");
                    changed = true;
                    shared.metrics.overload.suspicions.increment((status == Status::Suspect).into());
                    if status == Status::Dead {
                        // Fail the requests that wait for the peer. Spawned, since their callbacks may lock these
                        // machines.
                        let links = [shared.transport.clone(), shared.bulk.clone()];
                        shared.env.spawn("give-up", async move {
                            links.iter().for_each(|link| link.give_up(node));
                        });
                    }
                }
                Output::Slow { node, slow } => {
                    tracing::info!(name = self.names.get(&node), %node, slow, "a peer's speed has changed");
                    changed = true;
                }
            }
        }
        while let Some(event) = self.gossip.poll() {
            match event {
                Event::Learnt { node } => {
                    changed = true;
                    self.learnt(shared, node, now, &mut wanted);
                }
                Event::Clash { node, boot, .. } => {
                    // Both runs go out of service, and the one whose facts are known may have exited.
                    if let Some(peer) = self.peers.get_mut(&node) {
                        peer.services = Some(Vec::new());
                        changed = true;
                    }
                    wanted.clashes.push((node, boot));
                }
            }
        }
        if changed {
            self.publish(shared);
        }
        if std::mem::replace(&mut self.accusations, self.liveness.generation()) != self.liveness.generation()
        {
            // Peers that marked this node down have accepted writes without it.
            shared.handoff.missed_writes.doubt(now);
            shared.registers.forget_ballots();
        }
        wanted
    }

    /// Reports to the failure detector the write latency of each peer that has answered since the last call.
    fn time_peers(&mut self, shared: &Shared, now: Instant) {
        for node in &self.members {
            let (answers, mean) = shared.score(*node).writes();
            if answers != self.answers.insert(*node, answers).unwrap_or(0) {
                self.liveness.report_latency(*node, mean, now);
            }
        }
    }

    /// Marks a peer down once this node has been connected to a superseded run of it for `PASSED_MAX`.
    fn leave_passed(&mut self, shared: &Shared, now: Instant) {
        let is_up = |node| self.peers.get(node).is_some_and(|peer| peer.up);
        if self.passed.iter().any(|(node, since)| is_out(*since, now) && is_up(node)) {
            self.publish(shared);
        }
    }

    fn learnt(&mut self, shared: &Shared, node: NodeId, now: Instant, wanted: &mut HealthEffects) {
        let Some(facts) = self.gossip.facts(node) else { return };
        let peer = self.peers.entry(node).or_default();
        peer.services = Some(facts.services.clone());
        peer.reluctant = facts.reluctant;
        let store_before = std::mem::replace(&mut peer.store, StoreCondition::from_gossip(&facts.addrs));
        if !store_before.accepts_writes() && peer.store.accepts_writes() {
            // The peer has missed writes as in an outage.
            peer.came_back = Some(now);
            shared.handoff.hints_due.notify_one();
        }
        let lacked = std::mem::replace(&mut peer.lacking, facts.lacking_ppm > 0);
        if peer.lacking && !lacked {
            shared.handoff.missed_writes.note_lost_hint_holder();
            shared.anti_entropy.comparisons.ask(None);
        }
        peer.hints = facts.hints.iter().copied().collect();
        peer.hear(now);

        // A node that refuses writes stays up, so only gossip tells it of their hints. It must ask while their holder lives.
        let missed_writes = &shared.handoff.missed_writes;
        if !shared.lifecycle.store.borrow().accepts_writes()
            && peer.hinted_nodes().any(|owner| owner == shared.me)
            && !missed_writes.hint_holders().contains(&node)
        {
            missed_writes.doubt(now);
        }

        if peer.run != (facts.boot, facts.nonce) {
            // The peer restarted too quickly to be marked down, but may still have missed writes.
            if peer.run != (0, 0) {
                peer.came_back = Some(now);
                // Its in-flight writes may have reached only the replicas that acknowledged them.
                shared.handoff.missed_writes.has_ended(owned_by(shared, node));
                shared.anti_entropy.comparisons.ask(None);
                // An idle connection to the earlier run would fail the next request that is sent on it.
                shared.transport.verify(node);
                shared.bulk.verify(node);
            }
            wanted.started.push(node);
            peer.run = (facts.boot, facts.nonce);
            peer.up_since = Some(now);
        }
        if self.is_ahead(shared, node) {
            wanted.behind = Some(node);
        }
    }

    /// Whether a member has, or may have, a newer cluster state than this node.
    fn is_ahead(&self, shared: &Shared, node: NodeId) -> bool {
        let Some(facts) = self.gossip.facts(node) else { return false };
        let ours = shared.topology().map(|topology| (topology.lineage, topology.epoch));
        ours.is_none_or(|(lineage, epoch)| facts.lineage == lineage && facts.epoch > epoch)
    }

    /// Notes that the known facts of a peer are current.
    fn heard(&mut self, shared: &Shared, node: NodeId, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.hear(now);
            self.publish(shared);
        }
    }

    fn publish(&mut self, shared: &Shared) {
        let now = shared.env.now();
        let (topology, mut doubted) = (shared.topology(), Arcs::NONE);
        let Self { liveness, gossip, peers, members, passed, .. } = self;
        for node in members.iter().filter(|node| **node != shared.me) {
            let alive = liveness.status(*node) != Some(Status::Dead);
            let peer = peers.entry(*node).or_default();
            let run = shared.transport.run_of(*node).zip(gossip.facts(*node));
            if run.is_some_and(|(run, facts)| is_passed(run, facts)) {
                passed.entry(*node).or_insert(now);
            } else {
                passed.remove(node);
            }
            // If an earlier run keeps answering at the address, the latest run is an unreachable clone elsewhere.
            // The member then counts as down, or reads would wait for its hints forever.
            let is_out = passed.get(node).is_some_and(|since| is_out(*since, now));
            let up = alive && !is_out && peer.services.as_ref().is_none_or(|services| !services.is_empty());
            if up && !peer.up {
                shared.bulk.forget_failures(*node);
                shared.transport.note_return(*node);
                peer.up_since = Some(now);
                // First contact does not count as a return from an outage.
                peer.came_back = peer.heard.map_or(peer.came_back, |_| Some(now));
            }
            // A peer that has not begun to serve yet is not having an outage.
            if peer.up != up && (peer.up || peer.heard.is_some()) {
                doubted.add(topology.as_ref().map_or(Arcs::ALL, |it| it.ranges_shared_with(*node)));
            }
            peer.down_since = if up { None } else { peer.down_since.or(Some(now)) };
            peer.up = up;
            peer.is_dead = !alive;
            peer.demoted = liveness.is_slow(*node) || liveness.status(*node) == Some(Status::Suspect);
        }
        let owed: BTreeSet<NodeId> = peers.values().flat_map(PeerStatus::hinted_nodes).collect();
        for (node, peer) in peers.iter_mut() {
            peer.behind = owed.contains(node);
            peer.caught_up_at = if peer.behind { peer.caught_up_at } else { Some(now) };
        }
        shared.set_peers(peers.clone());
        // After `set_peers`, so that any write that saw the old state is in flight when peers are asked for hints.
        shared.handoff.missed_writes.doubt_in(doubted, now);
    }
}

/// Returns the ranges in which a member owns slots, and therefore coordinates most writes.
fn owned_by(shared: &Shared, node: NodeId) -> Arcs {
    let Some(topology) = shared.topology() else { return Arcs::ALL };
    let of_node = |slots: &PartitionSlots| slots.owners(REPLICAS_MAX).any(|owner| owner.node == node);
    let owned = topology.placement().iter().filter(|(_, slots)| of_node(slots));
    owned.fold(Arcs::NONE, |mut all, (partition, _)| {
        all.add(Arcs::of(partition));
        all
    })
}

fn is_out(since: Instant, now: Instant) -> bool {
    now.saturating_duration_since(since) > PASSED_MAX
}

/// Records the batch count of each store in the gossip entries, from any sender and any run.
fn hear_reached(shared: &Shared, entries: &[Entry]) {
    let mut reached = shared.gc.progress.reached();
    for entry in entries {
        reached.hear(entry.facts.store, entry.facts.boot, entry.batches().unwrap_or(0));
    }
}

/// Records the batch counts of a summary or its reply.
fn hear_batch_counts(shared: &Shared, counts: &[BatchCount]) {
    let mut reached = shared.gc.progress.reached();
    counts.iter().for_each(|count| reached.hear(count.store, count.boot, count.batches));
}

/// The interval between gossip rounds.
pub(crate) const GOSSIP_PERIOD: Duration = Duration::from_secs(1);
