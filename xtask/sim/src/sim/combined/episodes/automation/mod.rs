//! A cluster with discovery, rebalancing and replacement all on, under deaths, namesakes and power cuts.
//!
//! Clients write new keys through all nodes, including those that are cut off. No acknowledged key may be lost, and the cluster
//! must become whole by itself, or name the node that it needs. Some runs end with a [`copy`] of the cluster.

mod copy;
mod ledger;
mod peers;

use crate::sim::{
    combined::{
        Focus, Scenario,
        driver::Driver,
        node::Node,
        site::{CheckResult, DETECTION, Site, eventually, failed, poll_until_ok},
    },
    plan::Plan,
};
use futures_util::future::join;
use ledger::KeyLedger;
use peers::SitePeers;
use rondel_core::{
    consensus::MemberStatus,
    env::Rng,
    proto::id::NodeId,
    ring::Bits,
    testing::{CrashMode, Shape, nemesis::Schedule},
};
use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

const EVENTS: usize = 4;
const REPLACE_AFTER: Duration = Duration::from_secs(30);
/// The longest time for which a node is cut off: enough for its replacement, or for a rebalancing.
const CUT_MAX: Duration = Duration::from_secs(60);
/// The longest pause between two events, so that many fall into the automatic steps that follow the earlier one.
const PAUSE_MAX: Duration = Duration::from_secs(45);
/// Enough for a replacement and a rebalancing in turn, with all retries.
const HEALING_MAX: Duration = Duration::from_secs(400);
/// A worker that still waits repeats its reason within this time.
const REASON_AGE_MAX: Duration = Duration::from_secs(4);
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// What a seed draws.
#[derive(Debug, Clone)]
pub(in crate::sim::combined) struct AutomationPlan {
    /// The number of zones over which the nodes are spread: 1 or 3.
    pub(in crate::sim::combined) zones: u32,
    events: Vec<ClusterEvent>,
    ends_with_copy: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClusterEvent {
    /// A new node starts, and finds the cluster.
    Growth,
    /// A node is lost with its disk.
    Death,
    /// A node restarts with an empty disk.
    LostVolume,
    /// A node is cut off for a while, and keeps accepting writes.
    Cut,
    /// As `Cut`, and an empty node with the same name starts meanwhile.
    Namesake,
    /// All nodes lose power at once, and return one by one.
    PowerCut,
}

/// The machines of a run.
struct Fleet<'a> {
    driver: &'a mut Driver,
    site: Arc<Site>,
    zones: u32,
    /// The identity with which each machine was last seen running.
    ids: BTreeMap<u32, NodeId>,
    /// The namesakes that may still wait for their turn.
    namesakes: BTreeSet<u32>,
}

/// Returns the run of a seed.
pub(crate) fn draw(seed: u64) -> Plan {
    use ClusterEvent::*;
    let mut rng = Rng::from_seed(seed ^ 0x61_75_74_6F);
    let nodes = [3, 3, 4, 4, 5][rng.index(5)];
    let zones = if rng.chance(0.5) { 3 } else { 1 };
    let all = [Growth, Growth, Death, Death, LostVolume, Cut, Namesake, Namesake, PowerCut, PowerCut];
    let events = (0..EVENTS).map(|_| all[rng.index(all.len())]).collect();

    let plan = AutomationPlan { zones, events, ends_with_copy: seed.is_multiple_of(3) };
    let shape = Shape { nodes, bits: Bits::of_count(8).unwrap_or(Bits::DEFAULT), replicas: 3 };
    Scenario::new(Focus::Automation(plan), shape).into_plan(seed, Schedule::default())
}

impl Driver {
    pub(in crate::sim::combined) async fn leave_to_automation(
        &mut self,
        plan: &AutomationPlan,
    ) -> CheckResult {
        let site = self.site.clone();
        let first = site.first_node().await?;
        first
            .cluster
            .operator()
            .replace_members_after(Some(REPLACE_AFTER))
            .await
            .map_err(failed("a policy"))?;
        self.control.sleep(DETECTION).await;

        let ledger = KeyLedger::new(&site);
        let is_over = Cell::new(false);
        let mut fleet = Fleet {
            driver: self,
            site: site.clone(),
            zones: plan.zones,
            ids: BTreeMap::new(),
            namesakes: BTreeSet::new(),
        };
        let events = async {
            let outcome = fleet.undergo(&plan.events).await;
            is_over.set(true);
            outcome
        };
        let (outcome, ()) = join(events, ledger.keep_writing(&is_over)).await;
        outcome?;

        site.settle().await?;
        ledger.audit(&site).await?;
        if plan.ends_with_copy { Box::pin(self.start_copy(&ledger)).await } else { Ok(()) }
    }
}

impl Fleet<'_> {
    async fn undergo(&mut self, events: &[ClusterEvent]) -> CheckResult {
        for (index, event) in events.iter().enumerate() {
            self.driver.control.note(&format!("event {index}: {event:?}"));
            self.perform(*event)
                .await
                .map_err(|violation| format!("at event {index}, {event:?}: {violation}"))?;
            self.driver.pause(PAUSE_MAX).await;
        }
        self.until_whole().await.map_err(|violation| format!("at the end: {violation}"))
    }

    async fn perform(&mut self, event: ClusterEvent) -> CheckResult {
        let cluster = self.site.cluster.clone();
        // No design survives the loss of a second disk before the first is rebuilt.
        if matches!(event, ClusterEvent::Death | ClusterEvent::LostVolume) {
            self.until_whole().await?;
        }
        self.retire_removed().await;
        let mut candidates = self.driver.shuffled_nodes();
        candidates.retain(|node| cluster.is_serving(*node));
        let Some(&node) = candidates.first() else { return Err("no node serves".into()) };

        match event {
            ClusterEvent::Growth => _ = self.start_new(None),
            ClusterEvent::Death => cluster.give_up(node),
            ClusterEvent::LostVolume => {
                cluster.wipe(node);
                self.ids.remove(&node);
                self.prepare_discovery(node);
                cluster.start(node);
            }
            ClusterEvent::Cut | ClusterEvent::Namesake => {
                cluster.isolate(node);
                if event == ClusterEvent::Namesake {
                    let namesake = self.start_new(Some(node));
                    self.namesakes.insert(namesake);
                    cluster.isolate(node);
                }
                self.driver.control.sleep(DETECTION).await;
                self.driver.pause(CUT_MAX).await;
                cluster.heal();
            }
            ClusterEvent::PowerCut => {
                let nodes = self.driver.shuffled_nodes();
                nodes.iter().for_each(|node| cluster.crash(*node, CrashMode::LoseAll));
                for node in nodes {
                    self.driver.pause(DETECTION).await;
                    cluster.start(node);
                }
                self.driver.control.sleep(DETECTION).await;
            }
        }
        Ok(())
    }

    /// Starts an empty machine, optionally with the name and zone of another, and returns its number.
    fn start_new(&mut self, namesake_of: Option<u32>) -> u32 {
        let node = self.driver.new_node();
        let name = namesake_of.map(|old| self.site.run.name_number(old));
        self.site.run.overrides.lock().entry(node).or_default().name = name;

        self.prepare_discovery(node);
        self.site.cluster.add(node);
        node
    }

    fn prepare_discovery(&self, node: u32) {
        self.site.run.overrides.lock().entry(node).or_default().discovers = true;
        let site = Arc::downgrade(&self.site);
        let run = self.site.run.clone();
        self.site.cluster.install(node, move |builder| {
            let peers = SitePeers::new(site.clone(), node, &builder);
            Node::add_vnodes(builder, &run).discover(Arc::new(peers))
        });
    }

    /// Waits until the cluster is whole. If it asks for a node, and really needs one, starts that node.
    async fn until_whole(&mut self) -> CheckResult {
        let control = self.driver.control.clone();
        poll_until_ok(&control, LOOK_EVERY, HEALING_MAX, async || {
            self.retire_removed().await;
            let reasons = self.reasons_to_wait();
            if let Some(zone) = self.needed_zone(&reasons) {
                // A node's number determines its zone.
                while self.driver.next_node % self.zones != zone {
                    self.driver.next_node += 1;
                }
                self.start_new(None);
            }
            self.check_whole().map_err(|violation| format!("{violation}, and the nodes say {reasons:?}"))
        })
        .await?;

        eventually(&control, async || self.site.settle().await).await
    }

    /// Returns the zone of a node that the cluster both lacks and asks for.
    fn needed_zone(&self, reasons: &[String]) -> Option<u32> {
        let names: BTreeSet<u32> =
            self.site.cluster.nodes().into_iter().map(|node| self.site.run.name_number(node)).collect();
        let empty_zone = (0..self.zones).find(|zone| names.iter().all(|name| name % self.zones != *zone));

        let asks_for = |words: &str| reasons.iter().any(|reason| reason.contains(words));
        match empty_zone {
            _ if names.len() < 3 && asks_for("too few nodes") => Some(empty_zone.unwrap_or(0)),
            Some(zone) if asks_for(&format!("the zone zone-{zone} would have no node")) => Some(zone),
            _ => None,
        }
    }

    fn reasons_to_wait(&self) -> Vec<String> {
        let nodes = self.site.cluster.nodes().into_iter().filter_map(|node| self.site.cluster.running(node));
        let workers = nodes.flat_map(|node| node.env().workers());
        let failures =
            workers.filter(|worker| worker.name.starts_with("auto-")).filter_map(|worker| worker.failure);
        failures.filter(|failure| failure.age < REASON_AGE_MAX).map(|failure| failure.message).collect()
    }

    fn check_whole(&self) -> CheckResult {
        let nodes = self.site.cluster.nodes();
        for number in &nodes {
            let node = self.site.cluster.running(*number).filter(|_| self.site.cluster.is_serving(*number));
            let node = node.ok_or_else(|| {
                format!("node {number} does not serve: {:?}", self.site.cluster.refusal(*number))
            })?;

            let members = node.members().borrow().members.clone();
            if members.len() != nodes.len()
                || members.iter().any(|member| member.status != MemberStatus::Valid)
            {
                let members = Vec::from_iter(members.iter().map(|member| (&member.name, member.status)));
                return Err(format!(
                    "the nodes {nodes:?} run, but node {number} has the members {members:?}"
                ));
            }
            let health = node.operator().replica_health();
            if health.degraded > 0 {
                return Err(format!("node {number} reports {health:?}"));
            }
        }
        Ok(())
    }

    /// Switches off the machines that the cluster has let go, and the namesakes whose originals are members again.
    async fn retire_removed(&mut self) {
        let cluster = self.site.cluster.clone();
        let running =
            cluster.nodes().into_iter().filter_map(|node| Some((node, cluster.running(node)?.node())));
        self.ids.extend(running);

        // An observer may be behind, so every member that serves must agree.
        let mut kept = BTreeSet::new();
        let observers = Vec::from_iter(cluster.nodes().into_iter().filter(|node| cluster.is_serving(*node)));
        for observer in observers.iter().filter_map(|node| cluster.running(*node)) {
            kept.extend(observer.members().borrow().members.iter().map(|member| member.node));
            kept.extend(observer.operator().removed().await.iter().map(|member| member.node));
        }

        let name_of = |node: u32| self.site.run.name_number(node);
        let is_seen_by_all = |node: &u32| observers.iter().all(|it| cluster.seen_up_by(*it).contains(node));
        for node in
            cluster.nodes().into_iter().filter(|node| observers.len() > 1 && !observers.contains(node))
        {
            let is_let_go = self.ids.get(&node).is_some_and(|id| !kept.contains(id));
            let is_superfluous = self.namesakes.contains(&node)
                && !self.ids.contains_key(&node)
                && observers.iter().any(|other| name_of(*other) == name_of(node) && is_seen_by_all(other));
            if is_let_go || is_superfluous {
                cluster.give_up(node);
            }
        }
    }
}

impl fmt::Display for AutomationPlan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} zones", self.zones)?;
        self.events.iter().try_for_each(|event| write!(out, "; {event:?}"))?;
        if self.ends_with_copy { write!(out, "; a copy") } else { Ok(()) }
    }
}
