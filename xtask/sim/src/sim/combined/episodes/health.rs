//! Episodes in which one node's replicas become unhealthy. Every node must report that, and the cluster must heal by itself.

use crate::sim::combined::{
    client::Contract,
    driver::Driver,
    site::{CheckResult, DETECTION, eventually, failed},
};
use rondel_core::{node::ReplicaFault, testing::TestCluster};
use std::{collections::BTreeMap, time::Duration};

const HANG: Duration = Duration::from_secs(30);
/// Within this time a node notices a hang, and gossip spreads it.
const HANG_DETECTION: Duration = Duration::from_secs(18);
const REPLACE_AFTER: Duration = Duration::from_secs(30);

impl Driver {
    pub(super) async fn hang_disk(&mut self) -> CheckResult {
        let nodes = self.shuffled_nodes();
        let disk = self.control.disk(nodes[0]);
        self.set_replacement(Some(REPLACE_AFTER)).await?;

        self.with_clients(Contract::DEFAULT, async |driver| {
            disk.set_sync_delay(HANG);
            driver.control.sleep(HANG_DETECTION).await;
            disk.set_sync_delay(Duration::ZERO);

            driver.check_health(&nodes, Some((nodes[0], ReplicaFault::DiskHung))).await?;
            driver.expect_availability(&nodes[..1]).await
        })
        .await?;

        self.control.sleep(HANG).await;
        eventually(&self.control, async || self.check_health(&nodes, None).await).await?;
        self.set_replacement(None).await
    }

    pub(super) async fn replace_member(&mut self) -> CheckResult {
        self.set_replacement(Some(REPLACE_AFTER)).await?;
        if self.site.cluster.nodes().len() <= 3 {
            self.join().await?;
            self.commit().await?;
        }
        self.control.sleep(DETECTION).await;
        self.site.settle().await?;

        let mut nodes = self.shuffled_nodes();
        // The cluster keeps the last member of a rack.
        let has_partner = |node: &u32| nodes.iter().any(|other| other != node && other % 2 == node % 2);
        let lost = nodes.remove(nodes.iter().position(has_partner).unwrap_or(0));
        self.with_clients(Contract::OWNERS, async |driver| {
            driver.site.cluster.give_up(lost);
            driver.control.sleep(DETECTION).await;
            driver.check_health(&nodes, Some((lost, ReplicaFault::Down))).await?;
            eventually(&driver.control, async || driver.check_health(&nodes, None).await).await
        })
        .await?;
        self.set_replacement(None).await
    }

    async fn set_replacement(&self, after: Option<Duration>) -> CheckResult {
        eventually(&self.control, async || {
            self.site
                .first_node()
                .await?
                .cluster
                .operator()
                .replace_members_after(after)
                .await
                .map_err(failed("a change of the policy"))
        })
        .await
    }

    /// Compares the health that each of `witnesses` reports with the fault that the episode has injected.
    async fn check_health(&self, witnesses: &[u32], fault: Option<(u32, ReplicaFault)>) -> CheckResult {
        let expected = Vec::from_iter(fault.map(|(number, fault)| (TestCluster::name_of(number), fault)));
        for number in witnesses {
            let cluster = self.site.node(*number).await?.cluster.clone();
            let members = cluster.members().borrow().members.clone();
            let sick = members
                .iter()
                .find(|member| expected.iter().any(|(name, _)| *name == member.name))
                .map(|member| member.node);

            let mut partitions = BTreeMap::new();
            for slots in cluster.ring().map(|ring| ring.partitions).unwrap_or_default() {
                *partitions
                    .entry(slots.iter().filter(|slot| Some(slot.owner) != sick).count())
                    .or_default() += 1;
            }

            let health = cluster.operator().replica_health();
            let reported: Vec<_> =
                health.impaired.iter().map(|member| (member.name.clone(), member.fault)).collect();
            if reported != expected || health.partitions != partitions {
                return Err(format!(
                    "node {number} reports {health:?}, and not {partitions:?} with {expected:?}"
                ));
            }
        }
        Ok(())
    }
}
