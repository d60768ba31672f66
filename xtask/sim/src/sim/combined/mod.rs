//! Runs of the whole product: all services on one cluster, under faults and operator procedures.
//!
//! A seed draws a cluster and a sequence of [`episodes`]. During them, [`client`]s use the [`workloads`] of all services,
//! and check each response against one [`ledger`]. After each episode the cluster settles, and the [`driver`] checks
//! every key. A [`bank`] does the same for transactions, an [`archive`] for S3 versions, and [`tables`] for DynamoDB. Consumers keep
//! copies through [`feeds`] and a [`hook`]. Checks of [`availability`], [`failover`], [`time`] and [`overload`] follow the
//! last episode. After each fault, the cluster must [recover](recovery) in time. The first violation ends the run.
//!
//! A run with a narrower [`Focus`] plays one long episode, on nodes that have only the services that it needs.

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
mod loss;
mod node;
mod overload;
mod recovery;
mod site;
mod tables;
mod tasks;
mod time;
mod workloads;

pub(super) use attempts::AttemptCounts;
pub(super) use availability::JudgedCounts;
pub(super) use driver::play;
pub(super) use episodes::{Episode, draw_automation, draw_links, draw_registers, draw_vnodes};
pub(super) use time::TimeCounts;

use super::plan::Plan;
use clap::ValueEnum as _;
use episodes::{AutomationPlan, RegisterPlan, ReplicationPlan, Round};
use rondel_core::{
    env::Rng,
    ring::Bits,
    testing::{Shape, nemesis::Schedule},
};
use std::fmt;

/// The number of episodes that a seed draws.
const EPISODES: usize = 3;
/// One seed in this many has an archive, which doubles its cost. The others keep the S3 heads in their first format.
const ARCHIVE_EVERY: u64 = 6;
/// As many other seeds have a failover.
const FAILOVER_REMAINDER: u64 = 3;
/// One seed in this many has vnodes that own their state, which keep real files.
const VNODES_EVERY: u64 = 4;

/// What a seed draws for a combined run.
#[derive(Debug, Clone)]
pub(crate) struct Scenario {
    focus: Focus,
    shape: Shape,
    /// Whether the cluster has consistent keys, S3 and a table. Restarted voters follow other rules without registers, so some
    /// runs have buckets with one and two replicas instead.
    has_registers: bool,
    /// Whether the cluster has a versioned S3 bucket, which needs registers.
    has_archive: bool,
    /// Whether an S3 bucket fails over to a second cluster and back, which needs registers.
    has_failover: bool,
    /// Whether the nodes push a feed to a copy. Its call logs need registers.
    has_hook: bool,
    /// Whether the nodes have the examples whose vnodes own their state.
    has_vnodes: bool,
    /// Whether the grace period is so short that tombstones are collected within the run.
    collects_tombstones: bool,
    episodes: Vec<Episode>,
}

/// What a run examines. It determines the services and settings of the nodes.
#[derive(Debug, Clone)]
enum Focus {
    /// All services, in the scenario's episodes.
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

/// Returns the combined run of a seed. Any `chosen` episodes replace those that the seed draws.
pub(super) fn draw(seed: u64, chosen: &[Episode], needs_archive: bool) -> Plan {
    let mut rng = Rng::from_seed(seed ^ 0x4E_C0_7E_47);
    let mut scenario = loop {
        let scenario = Scenario::without_episodes(&mut rng);
        if chosen.iter().all(|episode| scenario.allows(*episode))
            && (scenario.has_registers || !needs_archive)
        {
            break scenario;
        }
    };
    scenario.has_archive = needs_archive || scenario.has_registers && seed.is_multiple_of(ARCHIVE_EVERY);
    scenario.has_failover =
        scenario.has_registers && !scenario.has_archive && seed % ARCHIVE_EVERY == FAILOVER_REMAINDER;
    scenario.has_hook = scenario.has_registers && !seed.is_multiple_of(2);
    scenario.has_vnodes = seed % VNODES_EVERY == 2;

    scenario.episodes = chosen.to_vec();
    while chosen.is_empty() && scenario.episodes.len() < EPISODES {
        // Random faults are the most varied episode, so they get a greater share.
        let mut all = Episode::value_variants().to_vec();
        all.retain(|episode| !matches!(episode, Episode::UpgradeApplication | Episode::ReplaceMember));
        let episode = if rng.chance(0.15) { Episode::Faults } else { all[rng.index(all.len())] };
        if episode != Episode::RestoreAndLink && scenario.allows(episode) {
            scenario.episodes.push(episode);
        }
    }
    if chosen.is_empty() && (scenario.collects_tombstones || rng.chance(0.15)) {
        scenario.episodes.push(Episode::RestoreAndLink);
    } else if chosen.is_empty() && scenario.allows(Episode::UpgradeApplication) && rng.chance(0.2) {
        scenario.episodes.push(Episode::UpgradeApplication);
    } else if chosen.is_empty() && scenario.allows(Episode::ReplaceMember) && rng.chance(0.2) {
        scenario.episodes.push(Episode::ReplaceMember);
    }

    scenario.into_plan(seed, Schedule::default())
}

impl Scenario {
    /// Returns a scenario without optional parts.
    fn new(focus: Focus, shape: Shape) -> Self {
        Self {
            focus,
            shape,
            has_registers: false,
            has_archive: false,
            has_failover: false,
            has_hook: false,
            has_vnodes: false,
            collects_tombstones: false,
            episodes: Vec::new(),
        }
    }

    fn into_plan(self, seed: u64, schedule: Schedule) -> Plan {
        Plan { shape: self.shape, schedule, changes: Vec::new(), combined: Some(self), ..Plan::draw(seed) }
    }

    fn without_episodes(rng: &mut Rng) -> Self {
        let nodes = [3, 3, 3, 3, 3, 3, 4, 4, 4, 4, 5, 6][rng.index(12)];
        let bits = Bits::of_count(if rng.chance(0.8) { 8 } else { 16 }).unwrap_or(Bits::DEFAULT);
        Self {
            has_registers: rng.chance(0.8),
            collects_tombstones: rng.chance(0.1),
            ..Self::new(Focus::Product, Shape { nodes, bits, replicas: 3 })
        }
    }

    /// Whether `episode` stays inside the fault model if it follows the episodes so far.
    fn allows(&self, episode: Episode) -> bool {
        use Episode::*;
        let changes_members = |episode: &Episode| matches!(episode, Faults | JoinWithNodeDown | LoseMajority);
        match episode {
            Backup | RestoreInPlace | RestoreIntoNew | RefreshStaging | RestoreAndLink | Recover => true,
            ChangeAddresses | ChangeRing => true,
            // Each rack needs a replica of every key, and two nodes.
            RacksFailInTurn => self.shape.nodes >= 4 && !self.episodes.iter().any(changes_members),
            // A disk from before a collection has keys set aside for the operator.
            WitnessedRollback => !self.collects_tombstones,
            // With registers, restarted voters can't fork the state unless an operator wrongly confirms them.
            UnwitnessedRollback => !self.collects_tombstones && !self.has_registers,
            // Runs without registers have a bucket with one replica, which these would destroy or make unavailable.
            Faults | Rebuild | JoinWithNodeDown | CorruptBlocks | LoseChunk | HangDisk
            | UpgradeApplication => self.has_registers,
            // These remove a node by force or accept a loss, and the cluster waits for such data only for a grace period.
            LoseRange | LoseMajority | ReplaceMember => self.has_registers && !self.collects_tombstones,
        }
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} nodes, {} partitions", self.shape.nodes, self.shape.bits.count())?;
        match &self.focus {
            Focus::Product | Focus::Objects => {}
            Focus::Replication(plan) => return write!(out, ", {} replicas; {plan}", self.shape.replicas),
            Focus::Registers(plan) => return write!(out, ", {} replicas, {plan}", self.shape.replicas),
            Focus::Automation(plan) => return write!(out, ", {plan}"),
            Focus::Vnodes(rounds) => {
                let mut changes =
                    rounds.iter().flat_map(|round| round.changes.iter().map(|it| round.in_schedule(*it)));
                return changes.try_for_each(|change| write!(out, "; {change}"));
            }
        }

        if !self.has_registers {
            write!(out, ", no registers")?;
        }
        if self.has_archive {
            write!(out, ", a versioned S3 bucket")?;
        }
        if self.has_failover {
            write!(out, ", a failover")?;
        }
        if self.has_hook {
            write!(out, ", a hook")?;
        }
        if self.has_vnodes {
            write!(out, ", vnodes with their own state")?;
        }
        if self.collects_tombstones {
            write!(out, ", tombstones are collected")?;
        }
        self.episodes.iter().try_for_each(|episode| write!(out, "; {episode:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hundred_seeds_draw_every_episode() {
        let drawn: Vec<_> =
            (0..100).flat_map(|seed| draw(seed, &[], false).combined.unwrap().episodes).collect();
        for episode in Episode::value_variants() {
            assert!(drawn.contains(episode), "{episode:?}");
        }
    }
}
