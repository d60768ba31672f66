//! The episode in which two racks fail in turn.
//!
//! The rack that returns has missed writes whose replicas and hints are all on the rack that is down now. A read may fail, or
//! give the value that this rack has, but must not say "not found" for a key that has a value.

use crate::sim::combined::{
    client::Contract,
    driver::Driver,
    ledger::Freshness,
    site::{CheckResult, DETECTION},
};
use std::time::Duration;

/// The guarantee does not cover hints that gossip has not yet spread when their holder fails.
const GOSSIP: Duration = Duration::from_secs(4);

impl Driver {
    pub(super) async fn fail_racks_in_turn(&mut self) -> CheckResult {
        let parity = self.pick(&[0, 1]);
        let (first, second): (Vec<u32>, Vec<u32>) =
            self.site.cluster.nodes().into_iter().partition(|node| node % 2 == parity);
        self.site.kill_during_transfer(&first).await?;
        self.control.sleep(DETECTION).await;
        self.write(&second, 2).await?;
        self.control.sleep(GOSSIP).await;

        self.site.kill(&second);
        self.site.start(&first);
        for _ in 0..2 {
            self.pause(DETECTION).await;
            self.read_everything(&first, Contract { freshness: Freshness::Present, ..Contract::DEFAULT })
                .await?;
        }
        self.site.start(&second);
        Ok(())
    }
}
