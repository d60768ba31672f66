//! The episode of random faults during a membership change. Its [`rounds`] stay inside the fault model of registers,
//! which is the narrowest of all services.

mod caretaker;
pub(super) mod rounds;
mod upgrade;

use crate::sim::{
    combined::{
        client::Contract,
        disturbances::Disturbance,
        driver::Driver,
        site::{CheckResult, DETECTION, LIVENESS_MAX, Site, within},
    },
    operator,
};
use caretaker::{Caretaker, change_members};
use futures_util::future::join;
use rondel_core::{
    env::TaskHandle,
    testing::{
        Link,
        nemesis::{FaultKind, Schedule},
    },
};
use rounds::{Members, Round, is_rollback};
use std::time::Duration;

const WORKER_CRASHES: u32 = 4;

impl Driver {
    pub(super) async fn inject_faults(&mut self, contract: Contract) -> CheckResult {
        let site = self.site.clone();
        let mut members = Members {
            current: site.cluster.nodes(),
            next: self.next_node,
            n: 3,
            has_short_grace: self.run.scenario.collects_tombstones,
        };
        let (faults, round) = members.draw_round(Duration::ZERO, &mut self.rng);
        self.next_node = members.next;
        self.expect_faults(&faults);
        let contract = if faults.0.iter().any(is_rollback) { Contract::SLOPPY } else { contract };

        let caretaker = site.spawn_caretaker(&round, &faults);
        let play = async |_: &mut Self| {
            let link = Link::default();
            join(site.play_round(&round, &faults, &link), site.crash_workers(round.duration())).await.0
        };
        let outcome = async {
            self.with_clients(contract, play).await?;
            operator::finish(&site.cluster, &round.changes).await?;
            self.checkpoint().await
        };
        let outcome = outcome.await;
        caretaker.abort();
        outcome.map_err(|violation| format!("{violation}\n{contract:?}, {:?}\n{faults}", round.changes))
    }

    /// Tells the checkers of the wrong clocks among `faults`, which begin now.
    fn expect_faults(&mut self, faults: &Schedule) {
        let now = self.control.elapsed();
        // Other faults can keep a node from learning that the clocks were corrected.
        let calm_after =
            faults.0.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or_default() + DETECTION;

        for fault in &faults.0 {
            if let FaultKind::Clock { skew_ms, .. } = fault.kind {
                self.run.note_disturbance(Disturbance::WrongClock, now + fault.at..=now + calm_after);
                self.probes.expect_skew(Duration::from_millis(skew_ms.unsigned_abs()));
            }
        }
    }
}

impl Site {
    /// Crashes the workers of random nodes at random times within `period`. They must resume all their work.
    pub(super) async fn crash_workers(&self, period: Duration) {
        let control = &self.run.control;
        let mut rng =
            control.rng(&format!("worker crashes of {:?} at {:?}", self.cluster.nodes(), control.elapsed()));
        for _ in 0..WORKER_CRASHES {
            control.sleep(rng.between(Duration::ZERO, period / WORKER_CRASHES)).await;
            if let Some(node) = rng.choose(&self.cluster.nodes()) {
                control.note(&format!("the workers of node {node} crash"));
                control.crash_workers(*node);
            }
        }
    }

    /// Starts the operator who repairs the nodes that a round takes out of service. Abort it once the cluster has settled.
    pub(super) fn spawn_caretaker(&self, round: &Round, faults: &Schedule) -> TaskHandle {
        self.run.control.spawn("caretaker", Caretaker::new(&self.cluster, faults, &round.changes).run())
    }

    /// Injects a round's faults and commits its membership changes. `link` is the network's quality without a fault.
    pub(super) async fn play_round(&self, round: &Round, faults: &Schedule, link: &Link) -> CheckResult {
        let changes = within(&self.run.control, LIVENESS_MAX, change_members(&self.cluster, &round.changes));
        let ((), committed) = join(faults.play(&self.cluster, link), changes).await;
        committed.ok_or_else(|| "the cluster does not commit the membership changes".into())
    }
}
