//! A cluster of the pure state machines for failure detection and gossip, on a network without delay or loss.

use super::{Rate, Traffic};
use anyhow::ensure;
use rondel_core::{
    env::Rng,
    liveness::{Config, Liveness, Message, Output, Status},
    membership::{
        forming::FORMAT_READ,
        gossip::{Delta, Entry, Facts, Gossip},
    },
    testing::Sim,
};
use rondel_proto::{
    Wire,
    id::{NodeId, StoreId},
};
use std::time::{Duration, Instant};

/// The interval between ticks of a failure detector, as in a node.
const STEP: Duration = Duration::from_millis(50);
/// Steps per gossip round.
const ROUND_STEPS: usize = 20;
/// The number of members that keep hints for one that has crashed: one for each of its slots.
const HINT_HOLDERS: usize = 12;

struct Member {
    liveness: Liveness,
    gossip: Gossip,
    facts: Facts,
    batches: u64,
}

struct Cluster {
    /// A member's index is its id.
    members: Vec<Member>,
    crashed: Option<usize>,
    now: Instant,
    rng: Rng,
    messages: u64,
    bytes: u64,
}

/// Runs each phase for `time`.
///
/// # Errors
/// If a member has missed the crash or the join by the end of its phase.
pub(super) fn measure(size: u32, time: Duration) -> anyhow::Result<Traffic> {
    let mut cluster = Cluster::converged(size as usize)?;
    let phase = |cluster: &mut Cluster, each_round: &dyn Fn(usize, &mut Member)| {
        cluster.run(time, each_round)?;
        anyhow::Ok(Rate::of(cluster.messages, cluster.bytes, size, time))
    };
    // The first rounds fill the queues of relayed batch counts.
    phase(&mut cluster, &|_, _| ())?;
    let idle = phase(&mut cluster, &|_, _| ())?;
    let writes = phase(&mut cluster, &|_, member| member.batches += 100)?;

    cluster.crashed = Some(0);
    let crash = phase(&mut cluster, &|index, member| {
        member.batches += 100;
        if index <= HINT_HOLDERS {
            member.facts.hints = vec![(id(0), member.batches)];
        }
    })?;
    let sees_crash = |member: &Member| member.liveness.status(id(0)) == Some(Status::Dead);
    ensure!(cluster.members[1..].iter().all(sees_crash), "a member has not detected the crash");

    let joined = cluster.add_member()?;
    cluster.announce_members();
    cluster.members.iter_mut().for_each(|member| member.facts.epoch.0 += 1);
    let join = phase(&mut cluster, &|_, member| member.batches += 100)?;
    let sees_join = |member: &Member| member.gossip.facts(joined).is_some();
    ensure!(cluster.members[1..].iter().all(sees_join), "a member has not heard of the new one");
    Ok(Traffic { size, idle, writes, crash, join })
}

fn id(index: usize) -> NodeId {
    NodeId(index as u128)
}

fn index(node: NodeId) -> usize {
    usize::try_from(node.0).expect("ids are indexes")
}

impl Cluster {
    /// Returns a cluster whose members know each other's facts.
    fn converged(size: usize) -> anyhow::Result<Self> {
        let (now, rng) = (Sim::new(1).now(), Rng::from_seed(1));
        let mut cluster = Self { members: Vec::new(), crashed: None, now, rng, messages: 0, bytes: 0 };
        for _ in 0..size {
            cluster.add_member()?;
        }
        cluster.announce_members();
        let entry =
            |(at, member): (usize, &Member)| Entry { node: id(at), version: 1, facts: member.facts.clone() };
        let entries: Vec<Entry> = cluster.members.iter().enumerate().map(entry).collect();
        for member in &mut cluster.members {
            member.gossip.handle_delta(Delta { entries: entries.clone() });
            while member.gossip.poll().is_some() {}
        }
        Ok(cluster)
    }

    fn add_member(&mut self) -> anyhow::Result<NodeId> {
        let node = id(self.members.len());
        let (store, services) = (StoreId(node.0), (0..8).collect());
        let facts = Facts {
            boot: 1,
            nonce: self.rng.u64(),
            store,
            services,
            format: FORMAT_READ,
            ..Facts::default()
        };
        let liveness = Liveness::new(node, Config::default(), self.rng.fork(), self.now);
        self.members.push(Member { liveness, gossip: Gossip::new(node, facts.clone())?, facts, batches: 0 });
        Ok(node)
    }

    fn announce_members(&mut self) {
        let ids = (0..self.members.len()).map(id);
        for member in &mut self.members {
            member.liveness.set_members(ids.clone());
            member.gossip.set_members(ids.clone());
        }
    }

    /// Runs for `time`, and counts the traffic from zero. `each_round` updates a member before it gossips.
    fn run(&mut self, time: Duration, each_round: &dyn Fn(usize, &mut Member)) -> anyhow::Result<()> {
        (self.messages, self.bytes) = (0, 0);
        let (until, crashed) = (self.now + time, self.crashed);
        let mut step = 0;
        while self.now < until {
            (self.now, step) = (self.now + STEP, (step + 1) % ROUND_STEPS);
            for at in (0..self.members.len()).filter(|at| Some(*at) != crashed) {
                self.members[at].liveness.tick(self.now);
                self.deliver_probes(at);
                if at % ROUND_STEPS == step {
                    let member = &mut self.members[at];
                    each_round(at, member);
                    member.gossip.update_own(member.facts.clone(), member.batches)?;
                    let is_up = |node| member.liveness.status(node) != Some(Status::Dead);
                    for partner in member.gossip.partners(is_up, &mut self.rng) {
                        self.exchange(at, index(partner))?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Delivers what a failure detector sends, and all that follows from it.
    fn deliver_probes(&mut self, first: usize) {
        let mut senders = vec![first];
        while let Some(from) = senders.pop() {
            while let Some(output) = self.members[from].liveness.poll() {
                let Output::Send { to, message } = output else { continue };
                match &message {
                    Message::Ping(ping) => self.count(ping),
                    Message::Ack(ack) => self.count(ack),
                    Message::PingFor(ping) => self.count(ping),
                    Message::AckFor(ack) => self.count(ack),
                }
                if Some(index(to)) != self.crashed {
                    self.members[index(to)].liveness.handle(id(from), message, self.now);
                    senders.push(index(to));
                }
            }
        }
    }

    fn exchange(&mut self, from: usize, to: usize) -> anyhow::Result<()> {
        let summary = self.members[from].gossip.summary();
        self.count(&summary);
        if Some(to) == self.crashed {
            return Ok(());
        }
        let reply = self.members[to].gossip.handle_summary(&summary, 0);
        self.count(&reply);
        let Some(digest) = self.members[from].gossip.handle_summary_reply(&reply) else { return Ok(()) };
        self.count(&digest);
        let answer = self.members[to].gossip.handle_partial_digest(&digest, 0);
        self.count(&answer);
        if let Some(delta) = self.members[from].gossip.handle_answer(answer) {
            self.count(&delta);
            self.members[to].gossip.handle_delta(delta);
        }
        for member in self.members.get_disjoint_mut([from, to])? {
            while member.gossip.poll().is_some() {}
        }
        Ok(())
    }

    fn count(&mut self, message: &impl Wire) {
        self.messages += 1;
        self.bytes += message.encode().len() as u64;
    }
}
