//! Automatic replacement: removes a member that has been down for long, so that the others rebuild its replicas.

mod downtime;
#[cfg(test)]
mod model;
mod policy;
mod removal;

pub use policy::ReplacementPolicy;

use crate::{consensus::ChangeId, node::Cluster, topology::Topology, worker_names};
use downtime::DowntimeRecord;
use policy::StoredPolicy;
use removal::RemovalError;
use rondel_proto::id::NodeId;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Of a longer delay, only this much must pass without a restart of this node. The member may have been up meanwhile.
const UNBROKEN_DELAY_MAX: Duration = Duration::from_mins(10);
/// A node that was paused after its survey must not act on it.
const SURVEY_AGE_MAX: Duration = Duration::from_secs(5);
/// Received rows are in the log and in the data files for a while, and their size is only an estimate.
const ROOM_FACTOR: u64 = 2;

impl Cluster {
    pub(in crate::node) async fn run_replacement(self) {
        let env = self.env();
        let worker = env.worker(worker_names::AUTO_REPLACE);
        let mut policy = self.stored_policy();
        let mut policy_since = env.now();
        let mut record = DowntimeRecord::load(&self.0.shared).await;

        loop {
            env.sleep(LOOK_EVERY).await;
            if std::mem::replace(&mut policy, self.stored_policy()) != policy {
                policy_since = env.now();
            }

            if policy.active_delay() > Some(UNBROKEN_DELAY_MAX)
                && self.0.shared.topology_for_requests().is_ok()
            {
                record.update(&self.0.shared, policy.nonce);
            }

            let overdue = policy
                .active_delay()
                .filter(|delay| env.now() - policy_since >= UNBROKEN_DELAY_MAX.min(*delay))
                .and_then(|delay| self.down_for(delay, &record));
            match overdue.zip(self.0.shared.topology_for_requests().ok()) {
                Some((node, topology)) if self.0.decides_for_others().await => {
                    let removed = self.remove(&topology, node, policy).await;
                    worker.report(
                        &removed
                            .map_err(|error| format!("{} is not replaced: {error}", topology.name_of(node))),
                    );
                }
                _ => worker.report_success(),
            }
        }
    }

    fn down_for(&self, delay: Duration, record: &DowntimeRecord) -> Option<NodeId> {
        let peers = self.0.shared.peers();
        let overdue = peers
            .iter()
            .filter(|(node, _)| {
                delay <= UNBROKEN_DELAY_MAX || record.downtime(&self.0.shared, **node) >= delay
            })
            .find(|(_, peer)| {
                peer.down_since.is_some_and(|since| self.env().now() - since >= delay.min(UNBROKEN_DELAY_MAX))
            });
        overdue.map(|(node, _)| *node)
    }

    async fn remove(
        &self,
        topology: &Topology,
        node: NodeId,
        policy: StoredPolicy,
    ) -> Result<(), RemovalError> {
        let is_current = self.catch_up().await;
        let state = self.0.consensus.driver.state().await;
        if !is_current || state.epoch != topology.epoch || StoredPolicy::of(&state) != policy {
            return Err(RemovalError::Outdated);
        }

        let id = ChangeId(self.env().random_u128());
        let basis = state.clone();
        let removal = self
            .env()
            .block(move || removal::plan(&basis, node, id))
            .await
            .map_err(|_| RemovalError::Outdated)??;

        // The survey must be fresh, so it comes last. But a member that is down explains why it seems to have no room.
        let too_full =
            self.0.receiver_without_room(&state, &removal.before, &removal.after, ROOM_FACTOR).await;
        let surveyed_at = self.env().now();
        self.check_members(topology, node).await?;
        if let Some(receiver) = too_full {
            return Err(RemovalError::NoRoom(topology.name_of(receiver)));
        }
        if self.env().now() - surveyed_at > SURVEY_AGE_MAX {
            return Err(RemovalError::Outdated);
        }

        self.0.propose(id, removal.deltas).await?;
        self.0.shared.metrics.members_replaced.increment(1);
        tracing::warn!(
            name = topology.name_of(node),
            "removed a member that was down for too long; rebuilding its replicas"
        );
        Ok(())
    }

    /// Checks that all other members are healthy, that all take `node` for down, and that they have all of its keys.
    async fn check_members(&self, topology: &Topology, node: NodeId) -> Result<(), RemovalError> {
        let survey = self.0.survey_conditions(topology).await;
        if let Some((other, fault)) = survey.faults.iter().find(|(other, _)| **other != node) {
            return Err(RemovalError::OtherFault(fault.describe(&topology.name_of(*other))));
        }

        let confirms = |member: &NodeId| match survey.conditions.get(member) {
            Some(own) if *member == node => own.is_out_of_service,
            Some(condition) => condition.down.contains(&node),
            None => *member == node,
        };
        if let Some(member) = topology.members.keys().find(|member| !confirms(member)) {
            return Err(RemovalError::Disputed(topology.name_of(*member)));
        }

        // If other members have sole replicas, the node may have got its first one since its last gossip.
        if !self.0.shared.peers().get(&node).is_some_and(|peer| peer.store.is_replaceable)
            || survey.conditions.values().any(|condition| !condition.store.is_replaceable)
        {
            return Err(RemovalError::SoleReplicas);
        }
        Ok(())
    }
}
