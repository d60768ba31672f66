//! The time check: wrong clocks neither stamp nor destroy data.
//!
//! One clock is wrong throughout the script `cuts`. In `wrong-clocks`, after the final audit, any subset of the clocks
//! is wrong. That comes last because a fast majority rightly makes the values of other workloads read as expired. In
//! both periods, the [`oracle`] judges requests by the simulator's true time.

mod counts;
mod lifecycle;
mod oracle;

pub(crate) use counts::TimeCounts;

use super::{disturbances::Disturbance, driver::Driver, site::CheckResult};
use futures_util::future::try_join;
use oracle::TimeOracle;
use std::time::Duration;

/// The pause between rounds of requests during cuts.
const ROUND_PAUSE: Duration = Duration::from_millis(2_500);
/// Bounds the cost of a long cut.
const ROUNDS_MAX: usize = 12;
/// Long enough for a node to notice a jump of its own clock, and to poll the voters.
const NOTICED: Duration = Duration::from_secs(1);

impl Driver {
    /// Performs `cuts` while one clock is wrong. They must leave a settled cluster.
    pub(super) async fn with_wrong_clock(
        &mut self,
        cuts: impl AsyncFnOnce(&mut Self) -> CheckResult,
    ) -> CheckResult {
        let site = self.site.clone();
        let wrong = self.pick(&site.cluster.nodes());
        let began = self.control.elapsed();
        let mut oracle = TimeOracle::begin(&site, &[wrong], self.rng.fork()).await?;

        let rounds = async {
            for _ in 0..ROUNDS_MAX {
                oracle.judge_round().await?;
                site.run.control.sleep(ROUND_PAUSE).await;
            }
            std::future::pending::<CheckResult>().await
        };
        let outcome = tokio::select! {
            biased;
            violation = rounds => violation,
            outcome = cuts(self) => outcome,
        };
        outcome.map_err(|violation| oracle.explain(&violation))?;

        oracle.finish().await.map_err(|violation| oracle.explain(&violation))?;
        self.run.note_disturbance(Disturbance::WrongClock, began..=self.control.elapsed());
        self.time_counts.merge(oracle.counts());
        Ok(())
    }

    /// Judges requests and lifecycle passes of a settled cluster while any of its clocks are wrong.
    pub(super) async fn check_wrong_clocks(&mut self) -> CheckResult {
        let site = self.site.clone();
        let mut wrong = self.shuffled_nodes();
        wrong.truncate(1 + self.rng.index(wrong.len()));

        let node = site.node(wrong[0]).await?;
        let objects = lifecycle::FreshObjects::create(&site, &node).await?;
        let mut oracle = TimeOracle::begin(&site, &wrong, self.rng.fork()).await?;
        oracle.require_success();

        let play = async {
            oracle.judge_round().await?;
            site.run.control.sleep(NOTICED).await;
            try_join(oracle.judge_round(), objects.add_and_judge()).await?;
            oracle.finish().await?;
            objects.judge().await
        };
        let outcome = play.await;
        self.time_counts.merge(&outcome.map_err(|violation| oracle.explain(&violation))?);
        self.time_counts.merge(oracle.counts());
        Ok(())
    }
}
