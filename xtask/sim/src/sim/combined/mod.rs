//! Runs of the whole product: all services on one cluster, under faults and operator procedures.
//!
//! A seed draws a [`swarm`] of actions, some kinds of data, and its limits. While the actions overlap, [`client`]s use the
//! [`workloads`] of those kinds, and check each response against one [`ledger`]. Then the cluster settles, and the [`driver`]
//! checks every key. A [`bank`] does the same for transactions, an [`archive`] for S3 versions, and [`tables`] for DynamoDB.
//! Consumers keep copies through [`feeds`] and a [`hook`]. Some seeds go on with scripts: one of the [`episodes`], and a check
//! of [`availability`], [`failover`], [`time`] or [`overload`]. The first violation that is not a known failure ends the run.
//!
//! A run with a narrower [`Focus`] plays one long episode, on nodes that have only the services that it needs.
//!
//! These runs do not cover users, the client protocols or long frames.

mod admin;
mod application;
mod archive;
mod attempts;
mod availability;
mod backup;
mod bank;
mod chains;
mod client;
mod convergence;
mod counters;
mod disturbances;
mod driver;
mod episodes;
mod failover;
mod feeds;
mod hook;
mod ledger;
mod load;
mod loss;
mod node;
mod overload;
mod recovery;
mod site;
mod sole_replicas;
mod swarm;
mod tables;
mod tasks;
mod time;
mod touches;
mod workloads;

pub(super) use attempts::AttemptCounts;
pub(super) use availability::{JudgedCounts, LatencyCounts};
pub(super) use driver::play;
use episodes::Episode;
pub(super) use episodes::{draw_automation, draw_links, draw_registers, draw_vnodes};
pub(super) use swarm::{SeedReach, Selection, SwarmPlan, SweepReach};
pub(super) use time::TimeCounts;

use super::plan::Plan;
use episodes::{AutomationPlan, RegisterPlan, ReplicationPlan, Round};
use ledger::Freshness;
use rondel_core::testing::{Shape, nemesis::Schedule};
use std::fmt;
use swarm::{DataKind, Knob};

/// What a seed draws for a combined run.
#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    focus: Focus,
    shape: Shape,
    /// The data, limits and actions of a run of the whole product. Other runs have none, and the default limits.
    swarm: SwarmPlan,
    /// Whether some kind of data needs registers. Restarted voters follow other rules without them.
    has_registers: bool,
    /// Whether the grace period is so short that tombstones are collected within the run.
    collects_tombstones: bool,
    episodes: Vec<Episode>,
}

/// What a run examines. It determines the services and settings of the nodes.
#[derive(Debug, Clone)]
enum Focus {
    /// The services and actions of the scenario's swarm.
    Product,
    /// Objects and CRDTs under the widest choice of faults and quorums, with checks of the stored rows.
    Objects,
    /// Objects and CRDTs in linked clusters.
    Replication(ReplicationPlan),
    /// The register API of core.
    Registers(RegisterPlan),
    /// Vnodes that own their state.
    Vnodes(Vec<Round>),
    /// Objects in a cluster that changes its members by itself.
    Automation(AutomationPlan),
}

/// Returns the combined run of a seed.
pub(super) fn draw(seed: u64, selection: &Selection) -> anyhow::Result<Plan> {
    Ok(SwarmPlan::draw(seed, selection)?.into_plan(seed))
}

impl SwarmPlan {
    pub(super) fn into_plan(self, seed: u64) -> Plan {
        let scenario = Scenario {
            focus: Focus::Product,
            shape: self.shape(),
            has_registers: self.data.iter().any(|data| data.needs_registers()),
            collects_tombstones: self.knobs.is_on(Knob::ShortGrace),
            episodes: [Episode::Swarm].into_iter().chain(self.episodes()).collect(),
            swarm: self,
        };
        scenario.into_plan(seed, Schedule::default())
    }
}

impl Scenario {
    /// Returns a scenario without optional parts.
    fn new(focus: Focus, shape: Shape) -> Self {
        Self {
            focus,
            shape,
            swarm: SwarmPlan::default(),
            has_registers: false,
            collects_tombstones: false,
            episodes: Vec::new(),
        }
    }

    /// Returns the swarm of a run of the whole product.
    pub(super) fn swarm(&self) -> Option<&SwarmPlan> {
        matches!(self.focus, Focus::Product).then_some(&self.swarm)
    }

    fn has(&self, data: DataKind) -> bool {
        self.swarm.data.contains(&data)
    }

    /// Whether the quorums of all reads and writes in the run overlap.
    fn has_current_reads(&self) -> bool {
        self.episodes == [Episode::Swarm] && self.swarm.contract().freshness == Freshness::Current
    }

    fn into_plan(self, seed: u64, schedule: Schedule) -> Plan {
        Plan { shape: self.shape, schedule, changes: Vec::new(), combined: Some(self), ..Plan::draw(seed) }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} nodes, {} partitions", self.shape.nodes, self.shape.bits.count())?;
        match &self.focus {
            Focus::Product | Focus::Objects => Ok(()),
            Focus::Replication(plan) => write!(out, ", {} replicas; {plan}", self.shape.replicas),
            Focus::Registers(plan) => write!(out, ", {} replicas, {plan}", self.shape.replicas),
            Focus::Automation(plan) => write!(out, ", {plan}"),
            Focus::Vnodes(rounds) => {
                let mut changes =
                    rounds.iter().flat_map(|round| round.changes.iter().map(|it| round.in_schedule(*it)));
                changes.try_for_each(|change| write!(out, "; {change}"))
            }
        }
    }
}
