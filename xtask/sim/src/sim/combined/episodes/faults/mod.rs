//! Random faults during membership changes. The [`rounds`] stay inside the fault model of registers, which is the narrowest
//! of all services.

mod caretaker;
pub(super) mod rounds;
mod upgrade;

use crate::sim::{
    combined::{
        disturbances::Disturbance,
        driver::Driver,
        site::{CheckResult, DETECTION, LIVENESS_MAX, Site, within},
    },
    operator::Change,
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
use rounds::Round;
use std::time::Duration;

const WORKER_CRASHES: u32 = 4;

impl Driver {
    /// Tells the checkers of the wrong clocks among `faults`, which begin now.
    pub(in crate::sim::combined) fn expect_faults(&mut self, faults: &Schedule) {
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
    pub(in crate::sim::combined) async fn crash_workers(&self, period: Duration) {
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
    pub(in crate::sim::combined) fn spawn_caretaker(
        &self,
        changes: &[Change],
        faults: &Schedule,
    ) -> TaskHandle {
        self.run.control.spawn("caretaker", Caretaker::new(&self.cluster, faults, changes).run())
    }

    /// Injects a round's faults and commits its membership changes. `link` is the network's quality without a fault.
    pub(super) async fn play_round(&self, round: &Round, faults: &Schedule, link: &Link) -> CheckResult {
        let changes = within(&self.run.control, LIVENESS_MAX, change_members(&self.cluster, &round.changes));
        let ((), committed) = join(faults.play(&self.cluster, link), changes).await;
        committed.ok_or_else(|| "the cluster does not commit the membership changes".into())
    }
}
