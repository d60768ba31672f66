//! The operator of a round: changes the membership, and brings back nodes that are out of service.
//!
//! The operator never accepts a loss of registers, since the faults leave every partition a majority.

use super::rounds::{is_rollback, victim};
use crate::sim::{
    combined::site::within,
    operator::{self, Change, Kind},
};
use rondel_core::testing::{
    TestCluster,
    nemesis::{FaultKind, Schedule},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const INSPECT_EVERY: Duration = Duration::from_secs(2);
/// How long the operator waits for a command, whose node may die meanwhile.
const COMMAND_MAX: Duration = Duration::from_secs(30);
/// How often a node with a destroyed store is restarted before it gets an empty disk.
const RESTARTS_MAX: u32 = 2;
/// How long the operator watches a node try to join. The node itself gives up only after five minutes.
const JOIN_MAX: Duration = Duration::from_secs(60);

/// Applies the changes in order, and retries each until it is committed. The caller bounds the wait.
pub(super) async fn change_members(cluster: &TestCluster, changes: &[Change]) {
    let control = cluster.control();
    let began = control.elapsed();
    for change in changes {
        control.sleep((began + change.at).saturating_sub(control.elapsed())).await;
        if let Some(node) = victim(change.kind) {
            cluster.give_up(node);
        }
        let now = [Change { at: Duration::ZERO, ..*change }];
        while within(control, COMMAND_MAX, operator::operate(cluster, &now, Duration::MAX)).await.is_none() {}
    }
}

/// The repairs that one round's faults may need.
pub(super) struct Caretaker {
    cluster: TestCluster,
    /// The nodes that may get an empty disk, with the number of restarts to try first.
    restarts_left: BTreeMap<u32, u32>,
    /// The nodes that are being decommissioned, and go out of service when they have left.
    leavers: BTreeSet<u32>,
    /// Whether a voter may be lost and no disk is rolled back. In other rounds voters must confirm themselves.
    confirms_voters: bool,
    /// When each node that is still starting was first seen so.
    starting_since: BTreeMap<u32, Duration>,
}

impl Caretaker {
    pub(super) fn new(cluster: &TestCluster, faults: &Schedule, changes: &[Change]) -> Self {
        let has_rollback = faults.0.iter().any(is_rollback);
        let restarts = |node| {
            let is_wiped = faults.0.iter().any(|fault| fault.kind == FaultKind::Wipe { node });
            (node, if is_wiped { 0 } else { RESTARTS_MAX })
        };
        let destroyed = if has_rollback { BTreeSet::new() } else { faults.destroys() };
        let has_death = changes.iter().any(|change| victim(change.kind).is_some());
        let leavers = changes.iter().filter_map(|change| match change.kind {
            Kind::Leave { node } => Some(node),
            _ => None,
        });
        Self {
            cluster: cluster.clone(),
            confirms_voters: !has_rollback && (has_death || !destroyed.is_empty()),
            restarts_left: destroyed.into_iter().map(restarts).collect(),
            leavers: leavers.collect(),
            starting_since: BTreeMap::new(),
        }
    }

    /// Repairs the cluster until the task is cancelled.
    pub(super) async fn run(mut self) {
        let control = self.cluster.control().clone();
        loop {
            control.sleep(INSPECT_EVERY).await;
            if self.confirms_voters {
                within(&control, COMMAND_MAX, self.confirm_voters()).await;
            }
            for node in self.cluster.nodes() {
                within(&control, COMMAND_MAX, self.repair(node)).await;
            }
        }
    }

    async fn confirm_voters(&self) {
        let cluster = &self.cluster;
        let is_unconfirmed =
            |node| cluster.running(node).is_some_and(|process| process.operator().is_unconfirmed());
        let is_needed = cluster.nodes().into_iter().any(is_unconfirmed);
        if let Some(operator) = cluster.operator().filter(|_| is_needed) {
            let confirmed = operator.operator().confirm_voters().await;
            cluster.control().note(&format!("the operator confirms the voters: {confirmed:?}"));
        }
    }

    fn is_stuck_joining(&mut self, node: u32) -> bool {
        let control = self.cluster.control();
        let since = self.starting_since.remove(&node).unwrap_or_else(|| control.elapsed());
        let is_starting = control.is_running(node) && self.cluster.running(node).is_none();

        let is_stuck = is_starting && control.elapsed() - since >= JOIN_MAX;
        if is_starting && !is_stuck {
            self.starting_since.insert(node, since);
        }
        is_stuck
    }

    async fn repair(&mut self, node: u32) {
        let is_stuck = self.is_stuck_joining(node);
        let cluster = &self.cluster;
        let Some(why) = cluster.refusal(node).or_else(|| is_stuck.then(|| "no member answered".to_owned()))
        else {
            return;
        };
        if self.leavers.contains(&node) && !is_member(cluster, node) {
            return;
        }
        cluster.control().note(&format!("the operator repairs node {node}: {why}"));
        let restarts_left = self.restarts_left.get_mut(&node);
        let needs_disk = restarts_left.as_deref() == Some(&0);
        if let Some(left) = restarts_left {
            *left = left.saturating_sub(1);
        }
        // A join token that was issued for another node invalidates this node's, and the member that it names may have left.
        if (needs_disk || why.contains("token") || why.contains("no member answered"))
            && (cluster.operator().is_none() || cluster.admit(node).await.is_err())
        {
            return;
        }
        if needs_disk {
            cluster.wipe(node);
        }
        // This also ends a process that a fault has started while the join token was being issued.
        cluster.restart(node);
    }
}

/// Whether no ready node has seen this one leave.
fn is_member(cluster: &TestCluster, node: u32) -> bool {
    operator::removed(cluster, &[Change { at: Duration::ZERO, kind: Kind::Leave { node } }]).is_empty()
}
