//! Swarm testing [Groce et al., ISSTA 2012]: each seed draws a few [`actions`], a few kinds of [`data`], and its [`knobs`].
//!
//! Leaving most actions out makes rare pairs frequent, and seeds cheap. The [`budget`] keeps a [`plan`] inside the fault model.
//! Its faults and [`commands`] then overlap while clients work, and the [`oracles`] judge them beside the ledger. A sweep reports
//! its [`reach`], and counts the [`known`] failures.

mod actions;
mod budget;
mod commands;
mod data;
mod draw;
#[cfg(test)]
mod gaps;
mod knobs;
mod known;
mod operator;
mod oracles;
mod plan;
mod reach;

pub(super) use actions::Finale;
pub(super) use data::DataKind;
pub(crate) use draw::Selection;
pub(super) use knobs::{Knob, Knobs};
pub(super) use known::Evidence;
pub(crate) use plan::SwarmPlan;
pub(crate) use reach::{SeedReach, SweepReach};

use super::{
    driver::Driver,
    site::{CheckResult, Run, Site},
};
use crate::sim::run::STILL_IN_A_MILLION;
use futures_util::future::{join, try_join, try_join_all};
use operator::Operator;
use rondel_core::testing::Link;
use std::time::Duration;

/// All faults and commands begin within this time, and the faults also end in it.
const WINDOW: Duration = Duration::from_secs(20);
const DISTANT_NODE: u32 = 1;

impl Driver {
    /// Plays the faults and commands of the run's plan, and leaves a cluster in which nothing is pending.
    pub(super) async fn swarm(&mut self) -> CheckResult {
        let site = self.site.clone();
        let control = &site.run.control;
        let plan = &site.run.scenario.swarm;

        let link = site.set_up_machines();
        let operator = Operator::prepare(&site, self.next_node).await?;
        self.expect_faults(&plan.faults);
        let _caretaker = site.spawn_caretaker(&plan.removals(), &plan.faults).abort_on_drop();
        site.run.reach.lock().note_plan(plan, control.elapsed());

        site.run.pace.set(plan.knobs.get(Knob::Pace));
        let actions = async |_: &mut Self| {
            let faults = async {
                join(plan.faults.play(&site.cluster, &link), control.sleep(WINDOW)).await;
                // A command must end under load. One that does not would be costly at the full pace.
                site.run.pace.set(2);
                Ok(())
            };
            let commands = try_join_all(plan.steps.iter().map(|step| operator.perform(step)));
            let performed = try_join(faults, commands);

            tokio::select! {
                biased;
                violation = operator.keep_watching() => violation,
                performed = performed => performed.map(drop),
            }
        };
        self.with_clients(plan.contract(), actions).await?;
        site.run.pace.set(1);
        self.next_node = operator.next_node();

        operator.check_at_rest().await
    }
}

impl Site {
    /// Gives the network and the threads what the knobs ask for. Returns the quality of a link without a fault.
    fn set_up_machines(&self) -> Link {
        let control = &self.run.control;
        let knobs = &self.run.scenario.swarm.knobs;
        if knobs.is_on(Knob::Preemption) {
            control.let_threads_stand_still(STILL_IN_A_MILLION);
        }

        let link = if knobs.is_on(Knob::DrawnNetwork) { self.run.plan.link.clone() } else { Link::default() };
        control.net().set_links(link.clone());
        self.run.set_distance(&self.cluster.nodes(), &link);
        link
    }
}

impl Run {
    /// Moves the distant node away before the cluster forms, if the plan has no fault.
    ///
    /// A route that suddenly gets longer is a fault: a node takes its peer for silent, until two probes have measured the new
    /// round trip. So only a plan with faults moves the node under load.
    pub(super) fn place_nodes(&self) {
        if self.scenario.swarm().is_some_and(|plan| plan.contract().is_faultless) {
            let founders: Vec<u32> = (0..self.scenario.shape.nodes).collect();
            self.set_distance(&founders, &Link::default());
        }
    }

    /// Adds the knob's latency to the links between the distant node and the other `nodes`.
    fn set_distance(&self, nodes: &[u32], link: &Link) {
        let distance = Duration::from_millis(self.scenario.swarm.knobs.get(Knob::DistanceMs).into());
        if distance.is_zero() {
            return;
        }

        // QUIC takes reordering for loss. On a long path that would also limit the bandwidth, to about 100 kB/s.
        let far = Link { latency_min: distance, latency_max: distance, ..link.clone() };
        for other in nodes.iter().filter(|node| **node != DISTANT_NODE) {
            self.control.net().set_link(DISTANT_NODE, *other, far.clone());
            self.control.net().set_link(*other, DISTANT_NODE, far.clone());
        }
    }
}
