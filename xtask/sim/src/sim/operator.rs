//! A simulated operator that changes the membership during client load and faults.

use super::plan::{FAULTS, Plan, small};
use futures_util::future::{Either, select};
use rondel_core::{
    Cluster,
    consensus::{MemberStatus, Wish},
    env::Rng,
    node::ChangeError,
    proto::id::NodeId,
    testing::TestCluster,
};
use std::{fmt, pin::pin, time::Duration};

/// The pause before a failed step is retried.
const RETRY: Duration = Duration::from_secs(1);
/// How long a change may take once everything is healed.
const DONE_MAX: Duration = Duration::from_secs(240);

/// A scheduled membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) at: Duration,
    pub(crate) kind: Kind,
}

/// The kind of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A new node joins.
    Join { node: u32 },
    /// A node leaves.
    Leave { node: u32 },
    /// A new node joins and replaces one that is presumed dead.
    Replace { old: u32, new: u32 },
    /// A node is presumed dead and removed by force.
    Remove { node: u32 },
    /// A node rejoins after losing its disk.
    Rejoin { node: u32 },
    /// The ring is split.
    Split { partitions: u32 },
    /// Each partition's fallback list is bounded.
    BoundFallbacks { count: u8 },
}

impl Kind {
    /// Whether the change affects this node.
    pub(super) fn is_about(self, node: u32) -> bool {
        match self {
            Self::Join { node: of } | Self::Rejoin { node: of } => of == node,
            _ => self.leaver() == Some(node),
        }
    }

    /// The node that the change removes.
    pub(super) fn leaver(self) -> Option<u32> {
        match self {
            Self::Leave { node } | Self::Remove { node } | Self::Replace { old: node, .. } => Some(node),
            Self::Join { .. } | Self::Rejoin { .. } | Self::Split { .. } | Self::BoundFallbacks { .. } => {
                None
            }
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at.as_millis();
        match self.kind {
            Kind::Join { node } => write!(out, "{at} ms: node {node} joins"),
            Kind::Leave { node } => write!(out, "{at} ms: node {node} leaves"),
            Kind::Replace { old, new } => write!(out, "{at} ms: node {new} replaces node {old} by force"),
            Kind::Remove { node } => write!(out, "{at} ms: node {node} is removed by force"),
            Kind::Rejoin { node } => write!(out, "{at} ms: node {node} takes its place on an empty disk"),
            Kind::Split { partitions } => {
                write!(out, "{at} ms: the ring is split into {partitions} partitions")
            }
            Kind::BoundFallbacks { count } => write!(out, "{at} ms: partitions get {count} fallbacks"),
        }
    }
}

/// Draws the changes for half of all clusters. Clusters that lose a disk permanently get none, since a plan would wait
/// for that node.
pub(super) fn draw(plan: &Plan, rng: &mut Rng) -> Vec<Change> {
    let nodes = plan.shape.nodes;
    if rng.below(2) == 0 || !plan.schedule.destroys().is_empty() {
        return Vec::new();
    }
    let mut at = Duration::from_millis(rng.below(15_000));
    let mut next = || {
        let now = at;
        at += Duration::from_millis(5_000 + rng.below(20_000));
        now
    };
    let (join, leave) = (|node| Kind::Join { node }, |node| Kind::Leave { node });
    let mut of_leaver = Rng::from_seed(plan.seed ^ 0x1EA7E);
    let leaver = small(&mut of_leaver, nodes);
    let enough = nodes > u32::from(plan.shape.replicas);
    let kinds = match of_leaver.below(4) {
        0 => vec![join(nodes)],
        1 if enough => vec![leave(leaver)],
        2 => vec![join(nodes), join(nodes + 1), leave(leaver)],
        _ => vec![join(nodes), leave(leaver)],
    };
    let enough_in_the_end = nodes >= u32::from(plan.shape.replicas);
    let kinds = kinds.into_iter().filter(|kind| enough_in_the_end || matches!(kind, Kind::Join { .. }));
    kinds.map(|kind| Change { at: next(), kind }).filter(|change| change.at < FAULTS).collect()
}

/// Applies each change as soon as the cluster allows it, until the time is up.
pub(super) async fn operate(cluster: &TestCluster, changes: &[Change], until: Duration) {
    let control = cluster.control().clone();
    let began = control.elapsed();
    for change in changes {
        control.sleep((began + change.at).saturating_sub(control.elapsed())).await;
        control.note(&change.to_string());
        if let Kind::Rejoin { node } = change.kind {
            cluster.wipe(node);
        }
        while let Err(error) = try_to(cluster, change.kind).await {
            control.note(&format!("the operator waits: {error}"));
            if control.elapsed() >= until {
                return;
            }
            control.sleep(RETRY).await;
        }
    }
}

async fn try_to(cluster: &TestCluster, kind: Kind) -> Result<(), ChangeError> {
    let Some(operator) = cluster.operator() else {
        return Err(ChangeError::Undecided("no node serves".into()));
    };

    // A call into a killed node never returns, because its timers stop. A real client would lose its connection.
    match select(pin!(apply(cluster, &operator, kind)), pin!(until_killed(cluster, &operator))).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => Err(ChangeError::Undecided("the operator's node was killed".into())),
    }
}

/// Waits until the process behind a handle has ended.
async fn until_killed(cluster: &TestCluster, handle: &Cluster) {
    let control = cluster.control();
    let node = cluster.nodes().into_iter().find(|node| TestCluster::name_of(*node) == handle.name());
    let node = node.expect("every member is named after its node");
    let run = control.starts(node);
    while control.is_running(node) && control.starts(node) == run {
        control.sleep(RETRY).await;
    }
}

async fn apply(cluster: &TestCluster, operator: &Cluster, kind: Kind) -> Result<(), ChangeError> {
    match kind {
        Kind::Join { node } => match joined(cluster, operator, node).await? {
            MemberStatus::Joining => commit(operator).await,
            _ => Ok(()),
        },
        Kind::Leave { node } => remove(operator, node, |node| Wish::Leave { node, forced: false }).await,
        Kind::Remove { node } => remove(operator, node, |node| Wish::Leave { node, forced: true }).await,
        Kind::Replace { old, new } => {
            joined(cluster, operator, new).await?;
            let Some((new, _)) = id_of(operator, new) else { return Ok(()) };
            remove(operator, old, |old| Wish::Replace { old, new, forced: true }).await
        }
        Kind::Rejoin { node } => cluster.admit(node).await,
        Kind::Split { partitions } => {
            if operator.ring().is_some_and(|ring| ring.partitions.len() >= partitions as usize) {
                return Ok(());
            }
            operator.operator().stage_partitions(partitions).await?;
            commit(operator).await
        }
        Kind::BoundFallbacks { count } => {
            if operator.operator().fallback_bound().is_some() {
                return Ok(());
            }
            operator.operator().stage_fallbacks(Some(count)).await?;
            commit(operator).await
        }
    }
}

/// Joins a new node unless it has joined, and returns its status.
async fn joined(cluster: &TestCluster, operator: &Cluster, node: u32) -> Result<MemberStatus, ChangeError> {
    if !cluster.nodes().contains(&node) {
        cluster.admit(node).await?;
    }
    let joined = id_of(operator, node).map(|(_, status)| status);
    joined.ok_or_else(|| ChangeError::Undecided("it has not joined yet".into()))
}

/// Applies a removal to a valid member. Does nothing if the node is no longer a member.
async fn remove(operator: &Cluster, node: u32, wish: impl FnOnce(NodeId) -> Wish) -> Result<(), ChangeError> {
    match id_of(operator, node) {
        Some((id, MemberStatus::Valid)) => {
            operator.operator().stage(wish(id)).await?;
            commit(operator).await
        }
        _ => Ok(()),
    }
}

async fn commit(operator: &Cluster) -> Result<(), ChangeError> {
    let plan = operator.operator().plan().await?;
    operator.operator().commit(Some(plan.id)).await
}

fn id_of(operator: &Cluster, node: u32) -> Option<(NodeId, MemberStatus)> {
    let members = operator.members().borrow().members.clone();
    let member = members.into_iter().find(|member| member.name == TestCluster::name_of(node))?;
    Some((member.node, member.status))
}

/// The nodes that the others no longer count as members.
pub(super) fn removed(cluster: &TestCluster, changes: &[Change]) -> Vec<u32> {
    let leavers = changes.iter().filter_map(|change| change.kind.leaver());
    let is_removed = |node: &u32| {
        let others = cluster.nodes().into_iter().filter(|other| other != node && cluster.is_serving(*other));
        let mut others = others.filter_map(|other| cluster.running(other));
        cluster.nodes().contains(node) && others.any(|operator| id_of(&operator, *node).is_none())
    };
    leavers.filter(is_removed).collect()
}

/// Abandons the removed nodes. They go out of service and do not return.
pub(super) fn see_off(cluster: &TestCluster, changes: &[Change]) {
    removed(cluster, changes).into_iter().for_each(|node| cluster.give_up(node));
}

/// Waits for the leaving nodes to leave while all nodes run, and reports those that have not.
pub(super) async fn finish(cluster: &TestCluster, changes: &[Change]) -> Result<(), String> {
    let control = cluster.control().clone();
    let until = control.elapsed() + DONE_MAX;
    for change in changes {
        let Some(node) = change.kind.leaver() else { continue };
        loop {
            if !cluster.nodes().contains(&node) {
                break;
            }
            let status = cluster.operator().map(|operator| id_of(&operator, node).map(|(_, status)| status));
            match status {
                Some(None) => break cluster.give_up(node),
                // The operator ran out of time before it staged this leave.
                Some(Some(MemberStatus::Valid)) => break,
                _ if control.elapsed() >= until => {
                    return Err(format!("node {node} does not leave: {status:?}"));
                }
                _ => control.sleep(RETRY).await,
            }
        }
    }
    Ok(())
}
