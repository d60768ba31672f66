//! The episode in which a restored cluster is linked to the surviving one, which must not change by that.

use super::backups::{SECOND_CLUSTER, erase};
use crate::sim::{
    combined::{
        driver::{Driver, check, ttl_at},
        ledger::Semantics,
        site::{CheckResult, Site, eventually, failed},
    },
    run::REAP_AFTER,
};
use rondel_core::node::LinkOffer;
use std::{mem, time::Duration};

/// Long enough for tombstones to be collected: the grace period, and two passes that are four minutes apart.
const COLLECTION: Duration = Duration::from_secs(600);
/// How long linked clusters that have become equal are watched for a late change.
const LINK_WATCH: Duration = Duration::from_secs(20);

impl Driver {
    pub(super) async fn restore_and_link(&mut self) -> CheckResult {
        // After a failover, the last backup is of the survivor's predecessor. Half of such runs keep it.
        if self.last_backup().is_foreign && self.rng.chance(0.5) {
            self.back_up().await?;
            self.write(&self.site.cluster.nodes(), 1).await?;
        }
        if self.run.scenario.collects_tombstones && self.rng.chance(0.7) {
            // Once the tombstones are collected, a link would resurrect the keys of the backup.
            erase(&self.site).await?;
            self.control.sleep(COLLECTION).await;
        }
        let nodes = self.pick(&[3, 4]);
        let mut restored = self.restore_into_new(nodes, SECOND_CLUSTER).await?;
        if self.link(&restored).await? {
            self.converge(&restored).await?;

            // A reset must hold although the other cluster still has the property.
            self.change_ttl().await?;
            self.write(&self.site.cluster.nodes(), 1).await?;
            self.converge(&restored).await?;

            mem::swap(&mut self.site, &mut restored);
            self.write(&self.site.cluster.nodes(), 1).await?;
            self.converge(&restored).await?;
        }
        restored.kill(&restored.cluster.nodes());
        Ok(())
    }

    /// Links the running cluster and `restored`. Returns false if the link is refused for a valid reason.
    async fn link(&mut self, restored: &Site) -> CheckResult<bool> {
        let mut ends = [self.any_node().await?, restored.first_node().await?];
        ends.rotate_left(self.rng.index(2));
        let [offers, accepts] = &ends;
        let offer = offers.cluster.operator().offer_link_of("peer", &LinkOffer::default()).await;
        let Err(refusal) =
            accepts.cluster.operator().accept_link("peer", &offer.map_err(failed("a link offer"))?).await
        else {
            return Ok(true);
        };

        let collected_until_ms =
            offers.cluster.collected_until_ms().max(accepts.cluster.collected_until_ms());
        // The check allows for clock skew of up to one grace period.
        let has_collected = self.run.scenario.collects_tombstones
            && collected_until_ms + REAP_AFTER.as_secs() * 1_000 > self.last_backup().settings.now_ms;
        match has_collected && refusal.to_string().contains("tombstones have been collected") {
            true => Ok(false),
            false => Err(format!("a safe link is refused: {refusal}")),
        }
    }

    /// Waits until `peer` has the contents of the running cluster, which must not change meanwhile. A link carries neither
    /// consistent keys nor S3 objects, so the peer keeps its own.
    async fn converge(&mut self, peer: &Site) -> CheckResult {
        let here = self.any_node().await?;
        let there = peer.first_node().await?;
        let check_source = async || {
            check(&self.site, &here).await.map_err(|it| format!("the link has changed its source: {it}"))
        };
        let check_peer = async || {
            // A link copies only the property sets that are missing, so the peer's TTL may differ.
            peer.ledger().ttl = ttl_at(&there)?;
            check(peer, &there).await.map_err(|violation| format!("in the linked cluster, {violation}"))
        };

        check_source().await?;
        for (workload, key) in
            self.run.keys().filter(|(it, _)| it.profile().semantics != Semantics::Linearizable)
        {
            let versions = self.site.record(workload, key, |record| record.checkpoint.clone());
            peer.record(workload, key, |record| record.set_checkpoint(versions));
        }
        let caught_up = eventually(&self.control, check_peer).await;

        self.control.sleep(LINK_WATCH).await;
        check_source().await?;
        caught_up?;
        check_peer().await
    }
}
