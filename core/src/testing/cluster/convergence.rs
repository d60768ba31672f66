//! Waits until a test cluster has no work left.

use super::TestCluster;
use crate::{Cluster, node::MemberState, testing::rows::RowKind};
use std::time::Duration;

/// The polling interval of [`TestCluster::settle`].
const SETTLE_EVERY: Duration = Duration::from_millis(500);
/// How long the cluster must stay converged. An acknowledged write stores its last hint within a second or two.
const QUIET: Duration = Duration::from_secs(3);
/// The timeout for convergence: several times the longest retry interval.
const SETTLE_MAX: Duration = Duration::from_secs(300);

/// The error of a cluster that did not converge in time.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the cluster has not come to rest within {SETTLE_MAX:?}: {}", left.join("; "))]
pub struct Unsettled {
    /// The outstanding work, by node.
    pub left: Vec<String>,
}

impl TestCluster {
    /// Waits for convergence: all nodes are ready and see each other, all hints are delivered, no stray replica
    /// remains, and all lost ranges are rebuilt.
    ///
    /// # Errors
    /// [`Unsettled`] with the outstanding work, after a timeout that allows several retries of everything.
    #[doc(alias = "converge")]
    pub async fn settle(&self) -> Result<(), Unsettled> {
        self.settle_without(&[]).await
    }

    /// As [`TestCluster::settle`], without the `lost` nodes. Hints and rows held for them may remain.
    ///
    /// # Errors
    /// As [`TestCluster::settle`].
    pub async fn settle_without(&self, lost: &[u32]) -> Result<(), Unsettled> {
        let control = &self.0.control;
        let nodes: Vec<u32> = self.nodes().into_iter().filter(|node| !lost.contains(node)).collect();
        let until = control.elapsed() + SETTLE_MAX;
        let mut at_rest_since = None;
        loop {
            let left = match self.unrest(&nodes) {
                left if left.is_empty() => self.strays(&nodes, lost.is_empty()).await,
                left => left,
            };
            if left.is_empty() {
                let since = *at_rest_since.get_or_insert_with(|| control.elapsed());
                if control.elapsed() - since >= QUIET {
                    return Ok(());
                }
            } else {
                at_rest_since = None;
            }
            if control.elapsed() >= until {
                return Err(Unsettled { left });
            }
            control.sleep(SETTLE_EVERY).await;
        }
    }

    /// Describes everything in these nodes' status that has not converged.
    pub(super) fn unrest(&self, nodes: &[u32]) -> Vec<String> {
        // Lost ranges can't be fully rebuilt while an owner is missing.
        let all = nodes.len() == self.nodes().len();
        let clusters: Vec<_> = nodes.iter().map(|node| (*node, self.running(*node))).collect();
        let ids: Vec<_> = clusters.iter().flat_map(|(_, cluster)| cluster).map(Cluster::node).collect();
        let mut left = Vec::new();
        for (node, cluster) in clusters {
            let Some(cluster) = cluster.filter(|_| self.is_serving(node)) else {
                let why = self.refusal(node).unwrap_or_else(|| "it has not started yet".into());
                left.push(format!("node {node} does not serve: {why}"));
                continue;
            };
            let status = cluster.status();
            for member in status.members.iter().filter(|member| ids.contains(&member.node)) {
                if member.state != MemberState::Up {
                    left.push(format!("node {node} takes {} for {:?}", member.name, member.state));
                }
            }
            let moving = cluster.shared().topology().map(|topology| topology.moving()).unwrap_or_default();
            if let Some(first) = moving.first() {
                left.push(format!("node {node} knows of {} slots that are to move: {first}", moving.len()));
            }
            let rebuilding = cluster.operator().register_status().rebuilding;
            if !rebuilding.is_empty() && all {
                left.push(format!("node {node} must rebuild the registers of partitions {rebuilding:?}"));
            }
            for vnodes in cluster.operator().vnodes().iter().filter(|it| all && it.moving + it.refilling > 0)
            {
                left.push(format!("node {node} has vnodes that do not serve yet: {vnodes:?}"));
            }
            let lacking = status.store.stats.gap_ppm;
            if lacking > 0 && all {
                left.push(format!("node {node} lacks rows at {lacking} millionths of all positions"));
            }
            for (of, hints) in status.hints.iter().filter(|(of, hints)| *hints > 0 && ids.contains(of)) {
                left.push(format!("node {node} keeps {hints} hints for {of}"));
            }
        }
        left
    }

    /// Describes the stray replicas. They are ignored unless `all` nodes are present, since they may then remain.
    async fn strays(&self, nodes: &[u32], all: bool) -> Vec<String> {
        let mut left = Vec::new();
        for node in nodes {
            match self.rows(*node).await {
                Err(error) => left.push(format!("the rows of node {node} can't be read: {error}")),
                Ok(rows) => {
                    let foreign = |kind: &RowKind| matches!(kind, RowKind::Item { owned: false, .. }) && all;
                    let strays: Vec<_> = rows.iter().filter(|row| foreign(&row.kind)).collect();
                    if let Some(first) = strays.first() {
                        let strays = strays.len();
                        left.push(format!(
                            "node {node} keeps {strays} rows that it owns no slot of: {first:?}"
                        ));
                    }
                }
            }
        }
        left
    }
}
