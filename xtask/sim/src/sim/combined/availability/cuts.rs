//! The script `cuts`: a period of lasting network faults.
//!
//! A seed draws one cut that leaves all nodes near each other, and one event that coincides with it. Simulated time is
//! costly, so most cuts last only until the requests have been judged.

use super::{oracle::AvailabilityOracle, requests::JudgedClients};
use crate::sim::{
    combined::{
        client::Contract,
        driver::Driver,
        site::{CheckResult, Site, eventually, failed},
        workloads::{CONSISTENT, KEYS, PLAIN},
    },
    plan::small,
};
use futures_util::future::{try_join, try_join_all};
use rondel_core::consensus::Wish;
use std::time::Duration;

/// Outlasts every backoff and idle timeout.
const LONG_CUT: Duration = Duration::from_secs(120);
const LONG_CUT_CHANCE: f64 = 0.04;
/// The longest delay before a restart or a pause, and the longest pause: enough to be marked down.
const INTERRUPTION_MAX: Duration = Duration::from_secs(6);
/// About the duration of a round of requests, so that a graceful stop begins among them.
const ROUND_TIME: Duration = Duration::from_millis(50);
/// Spreads the rounds of requests over the phases of the slot moves.
const ROUND_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The rounds of requests during a graceful stop, and at most during slot moves.
const ROUNDS: usize = 3;

/// A lasting fault between the two ends of a link.
#[derive(Debug, Clone, Copy)]
enum Cut {
    Link,
    Direction,
    RequestPort,
    BulkPort,
    /// All flows of the first end have stale NAT entries, so no relay can help.
    StaleFlows,
}

/// What happens besides the cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Nothing,
    Restart,
    Pause,
    /// A node stops gracefully before the cut, and starts during it.
    GracefulStop,
    MovingSlots,
    /// A node stays down while requests are judged.
    Death,
    /// A node stays cut off from all others while requests are judged.
    Isolation,
}

#[derive(Debug, Clone, Copy)]
struct CutPlan {
    cut: Cut,
    ends: [u32; 2],
    event: Event,
    /// The node to which the event happens.
    victim: u32,
}

impl Driver {
    /// Cuts the network of a settled cluster, judges requests, and lets the cluster settle again.
    pub(in crate::sim::combined) async fn check_availability(&mut self) -> CheckResult {
        enable_transactions(&self.site).await?;
        let plan = self.draw_cut().await?;
        self.control.note(&format!("{plan:?}"));

        let site = self.site.clone();
        let oracle = AvailabilityOracle::new(&site);
        let outcome = self.play_cut(plan, &oracle).await;
        self.judged = oracle.counts();
        outcome.map_err(|violation| format!("in {plan:?}: {violation}"))?;

        if let Some(kind) = self.judged.unjudged() {
            return Err(format!("in {plan:?}, no request of the kind {kind:?} was judged"));
        }
        site.cluster.heal();
        site.settle().await.map_err(|violation| format!("after {plan:?}: {violation}"))
    }

    async fn draw_cut(&mut self) -> CheckResult<CutPlan> {
        use Event::*;

        let events = [
            Nothing,
            Restart,
            Restart,
            Pause,
            GracefulStop,
            GracefulStop,
            MovingSlots,
            MovingSlots,
            Death,
            Isolation,
        ];
        let event = self.pick(&events);

        // Each of three nodes owns every partition, so slots move only to a fourth.
        if event == MovingSlots && self.site.cluster.nodes().len() == 3 {
            self.join().await?;
        }

        let nodes = self.shuffled_nodes();
        let cuts = [Cut::Link, Cut::Link, Cut::Direction, Cut::RequestPort, Cut::BulkPort, Cut::StaleFlows];
        Ok(CutPlan {
            cut: self.pick(&cuts),
            ends: [nodes[0], nodes[1]],
            event,
            victim: self.pick(&nodes[..3]),
        })
    }

    async fn play_cut(&mut self, plan: CutPlan, oracle: &AvailabilityOracle<'_>) -> CheckResult {
        let site = self.site.clone();
        if plan.event == Event::GracefulStop {
            self.stop_gracefully(plan.victim, oracle).await?;
        }

        oracle.observe();
        plan.cut.apply(&site, plan.ends);
        let writes = plan.ends.map(|end| write_unjudged(&site, end, small(&mut self.rng, KEYS - 2)));
        try_join(try_join_all(writes), self.interrupt(plan, oracle)).await?;

        oracle.until_steady().await;
        self.judge_round(&plan.ends, oracle).await?;
        if self.rng.chance(LONG_CUT_CHANCE) {
            self.control.sleep(LONG_CUT).await;
            self.judge_round(&plan.ends, oracle).await?;
        }

        match plan.event {
            Event::MovingSlots => self.move_slots(plan, oracle).await,
            Event::Death | Event::Isolation => self.lose_node(plan, oracle).await,
            _ => Ok(()),
        }
    }

    async fn stop_gracefully(&mut self, victim: u32, oracle: &AvailabilityOracle<'_>) -> CheckResult {
        let site = self.site.clone();
        let others = site.all_but(&[victim]);
        let delay = self.rng.between(Duration::ZERO, ROUND_TIME);
        oracle.until_steady().await;
        oracle.begin_graceful_stop(victim);

        let stop = async {
            site.run.control.sleep(delay).await;
            site.stop(&[victim]).await;
            CheckResult::Ok(())
        };
        let rounds = async {
            for _ in 0..ROUNDS {
                self.judge_round(&others, oracle).await?;
            }
            Ok(())
        };
        try_join(stop, rounds).await?;

        oracle.end_graceful_stop();
        Ok(())
    }

    /// Performs the events from which the cluster must recover while the cut lasts.
    async fn interrupt(&mut self, plan: CutPlan, oracle: &AvailabilityOracle<'_>) -> CheckResult {
        match plan.event {
            Event::GracefulStop => self.site.cluster.start(plan.victim),
            Event::Restart => {
                self.pause(INTERRUPTION_MAX).await;
                self.site.cluster.restart(plan.victim);
            }
            Event::Pause => {
                self.pause(INTERRUPTION_MAX).await;
                self.site.cluster.pause(plan.victim);
                oracle.observe();
                self.pause(INTERRUPTION_MAX).await;
                self.site.cluster.resume(plan.victim);
            }
            _ => {}
        }

        self.site.node(plan.victim).await?;
        oracle.observe();
        Ok(())
    }

    async fn move_slots(&mut self, plan: CutPlan, oracle: &AvailabilityOracle<'_>) -> CheckResult {
        let victim = self.site.node(plan.victim).await?;
        // The version makes the capacity differ from any earlier one.
        let wish = Wish::SetCapacity { node: victim.cluster.node(), capacity: 300 + self.run.next_version() };
        self.site.cluster.stage(wish).await.map_err(failed("staging a capacity"))?;
        self.commit().await?;

        let is_moving = || plan.ends.iter().any(|end| oracle.has_moving_slots(*end));
        for _ in 0..ROUNDS {
            self.judge_round(&plan.ends, oracle).await?;
            self.pause(ROUND_PAUSE_MAX).await;
            if !is_moving() {
                break;
            }
        }
        eventually(&self.control, async || if is_moving() { Err("slots do not move".into()) } else { Ok(()) })
            .await
    }

    async fn lose_node(&mut self, plan: CutPlan, oracle: &AvailabilityOracle<'_>) -> CheckResult {
        let mut entries = self.site.cluster.nodes();
        oracle.observe();
        if plan.event == Event::Death {
            self.site.cluster.kill(plan.victim);
            entries.retain(|node| *node != plan.victim);
        } else {
            self.site.cluster.isolate(plan.victim);
        }

        oracle.until_steady().await;
        self.judge_round(&entries, oracle).await?;

        if plan.event == Event::Death {
            self.site.cluster.start(plan.victim);
        }
        Ok(())
    }

    /// Judges requests of all kinds through one of `entries`, and requests for single keys through the others.
    async fn judge_round(&mut self, entries: &[u32], oracle: &AvailabilityOracle<'_>) -> CheckResult {
        let busiest = self.pick(entries);
        let site = &*self.site;
        let send = async |entry, rng| {
            let clients = JudgedClients { site, oracle, node: site.node(entry).await? };
            if entry == busiest { clients.use_everything(rng).await } else { clients.use_keys(rng).await }
        };
        try_join_all(entries.iter().map(|entry| Box::pin(send(*entry, self.rng.fork())))).await.map(drop)
    }
}

impl Cut {
    fn apply(self, site: &Site, [from, to]: [u32; 2]) {
        let net = site.run.control.net();
        let [request_port, bulk_port] = site.ports(to);
        match self {
            Self::Link => net.isolate(from, [to]),
            Self::Direction => net.cut(from, to),
            Self::RequestPort => net.cut_port(from, to, request_port),
            Self::BulkPort => net.cut_port(from, to, bulk_port),
            Self::StaleFlows => {
                for other in site.all_but(&[from]) {
                    net.make_flows_stale(from, other);
                }
            }
        }
    }
}

/// Sends a restored cluster's first transaction, which needs all members and so can't be judged during a fault.
pub(super) async fn enable_transactions(site: &Site) -> CheckResult {
    let Some(bank) = site.bank() else { return Ok(()) };
    let node = site.first_node().await?;
    if node.cluster.uses_transactions() {
        return Ok(());
    }

    let entry = [node.number];
    let bank = bank.through(&entry);
    let outcome = Box::pin(bank.transfer()).await?;
    outcome.map(drop).map_err(|failure| format!("the first transaction gives {failure:?}"))
}

/// Writes into a cut that no node has noticed yet, which leaves hints and unfinished rounds behind.
async fn write_unjudged(site: &Site, entry: u32, key: u32) -> CheckResult {
    let node = site.node(entry).await?;
    let clients = site.clients(&node, Contract::SLOPPY);
    let clients = clients.filter(|client| [PLAIN, CONSISTENT].contains(&client.workload.profile().name));
    try_join_all(clients.map(async |client| client.overwrite(key).await)).await.map(drop)
}
