//! The episode in which two nodes are lost with the only replicas of recent writes, and the operator accepts the loss.
//!
//! Nothing may then delete what could be a last copy. So if the removed nodes return and are salvaged, every acknowledged
//! write is back. Otherwise a restore repairs the S3 objects whose old data had been collected.

use crate::sim::combined::{
    client::Contract,
    driver::Driver,
    ledger::Freshness,
    loss::Loss,
    node::Node,
    site::{CheckResult, DETECTION, LIVENESS_MAX, eventually, failed, within},
    workloads::{KEYS, s3::damaged_keys},
};
use rondel_core::{consensus::Wish, proto::id::NodeId};
use std::{sync::Arc, time::Duration};

const AFTER_LOSS: Contract =
    Contract { freshness: Freshness::Checkpoint, allows_damage: true, ..Contract::DEFAULT };
/// Long enough for anti-entropy to bring the checkpoint's registers to the owners that were outside their majorities.
const ANTI_ENTROPY: Duration = Duration::from_secs(30);

impl Driver {
    pub(super) async fn lose_majority(&mut self) -> CheckResult {
        self.back_up().await?;
        self.control.sleep(ANTI_ENTROPY).await;
        let nodes = self.shuffled_nodes();
        let stale = nodes[0];
        let lost = [nodes[1], nodes[2]];
        let lost_ids =
            [self.site.node(lost[0]).await?.cluster.node(), self.site.node(lost[1]).await?.cluster.node()];
        let keeps_majority = |position| {
            let owners = self.site.cluster.owners_of(position);
            !lost.iter().all(|node| owners.contains(node))
        };
        let spared = self.site.spared_rows(keeps_majority).await?;

        self.site.kill_during_transfer(&[stale]).await?;
        self.control.sleep(DETECTION).await;
        self.expect_availability(&lost).await?;
        Box::pin(self.site.write_resting_item()).await?;
        let collected = self.node_among(&lost).await?.s3().collect_garbage(true).await;
        collected.map_err(failed("garbage collection"))?;

        lost.iter().for_each(|node| self.site.cluster.give_up(*node));
        self.site.ledger().loss =
            Some(Loss { at: self.control.elapsed(), spared, leaves_replica: true, salvaged_at: None });
        self.site.start(&[stale]);
        self.control.sleep(DETECTION).await;
        let operator = self.site.node(stale).await?;
        self.site.ledger().bank.has_accepted_loss = true;
        self.remove_by_force(&operator, &lost_ids).await?;
        self.read_everything(&[stale], AFTER_LOSS).await?;
        eventually(&self.control, async || operator.s3().sweep(false).await.map_err(failed("a sweep")))
            .await?;

        if self.rng.chance(0.7) {
            self.salvage(&operator, lost).await?;
        } else {
            self.restore_after_loss(&operator, lost_ids).await?;
        }
        self.checkpoint().await?;

        while self.site.cluster.nodes().len() < 3 {
            self.join().await?;
        }
        if nodes.len() < 5 { self.commit().await } else { Ok(()) }
    }

    pub(in crate::sim::combined) async fn remove_by_force(
        &mut self,
        operator: &Node,
        lost: &[NodeId],
    ) -> CheckResult {
        let cluster = &operator.cluster;
        let voters = cluster.members().borrow().voters.clone();
        if lost.iter().filter(|node| voters.contains(node)).count() * 2 > voters.len() {
            cluster.operator().recover().await.map_err(failed("the recovery"))?;
        } else {
            cluster.operator().confirm_voters().await.map_err(failed("confirming the voters"))?;
        }

        for &node in lost {
            let stage = async || {
                cluster
                    .operator()
                    .stage(Wish::Leave { node, forced: true })
                    .await
                    .map_err(failed("a removal"))
            };
            eventually(&self.control, stage).await?;
        }
        let plan = cluster.operator().plan().await.map_err(failed("planning the removal"))?;
        match cluster.operator().commit_accepting_loss(Some(plan.id)).await {
            Err(error) if error.to_string().contains("cluster accept-loss") => {
                self.accept_lost_registers().await?
            }
            committed => _ = committed.map_err(failed("committing the removal"))?,
        }
        self.site.settle().await
    }

    /// Lets the removed nodes hand over their data, and then salvages their registers.
    async fn salvage(&mut self, operator: &Node, removed: [u32; 2]) -> CheckResult {
        let cluster = self.site.cluster.clone();
        let damaged_before = eventually(&self.control, async || damaged_keys(operator).await).await?;
        for number in removed {
            cluster.start(number);
            let withdrawn = async || {
                let node = cluster.running(number).filter(|_| cluster.refusal(number).is_some());
                node.ok_or_else(|| format!("node {number} does not learn of its removal"))
            };
            let node = eventually(&self.control, withdrawn).await?;
            let handed_over = within(&self.control, LIVENESS_MAX, node.handed_over()).await;
            handed_over.ok_or_else(|| format!("node {number} does not hand over its data"))?;
            self.control.sleep(DETECTION).await;
            cluster.kill(number);
        }
        self.site.settle().await?;
        self.read_everything(&cluster.nodes(), AFTER_LOSS).await?;
        let damaged = eventually(&self.control, async || damaged_keys(operator).await).await?;
        if let Some(key) = damaged.iter().find(|key| !damaged_before.contains(key)) {
            return Err(format!("the return of removed nodes has damaged the S3 object {key}"));
        }

        // The chunks that were handed over have no heads yet.
        operator.s3().sweep(false).await.map_err(failed("a sweep"))?;
        for number in removed {
            let directory = cluster.copy_data_dir(number, operator.number);
            operator.cluster.operator().salvage(vec![directory]).await.map_err(failed("a salvage"))?;
        }

        if let Some(loss) = &mut self.site.ledger().loss {
            loss.salvaged_at = Some(self.control.elapsed());
        }
        Ok(())
    }

    /// Gives up the removed nodes' data, and continues with what the survivors and the last backup have.
    async fn restore_after_loss(&self, operator: &Arc<Node>, removed: [NodeId; 2]) -> CheckResult {
        for node in removed {
            operator
                .cluster
                .operator()
                .forget_removed(node)
                .await
                .map_err(failed("forgetting a removed node"))?;
        }
        // Lost hints leave the owners different until anti-entropy has run.
        self.control.sleep(ANTI_ENTROPY).await;
        self.last_backup().restore(&self.site, operator, true).await?;

        let contract = Contract { freshness: Freshness::Checkpoint, ..Contract::ALL_OWNERS };
        for client in self.site.clients(operator, contract) {
            for key in 0..KEYS {
                let read = client.retry(async || client.read(key).await).await?;
                self.site.record(client.workload, key, |record| record.set_checkpoint(read.versions));
            }
        }
        Ok(())
    }
}
