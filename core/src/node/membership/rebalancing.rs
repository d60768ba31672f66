//! Automatic rebalancing: gives new members their share, and spreads replicas over newly known zones.
//!
//! One entry stages, plans and commits. The plan's basis makes the cluster refuse it after any other change of members,
//! so a paused proposer never commits an operator's draft (docs/internals/discovery.md).

use crate::{
    consensus::{AnyDelta, Change, ChangeId, DecidedState, FORMAT_OF_CHANGES, MemberStatus, Stage, Wish},
    membership::planning::{self, PlanError},
    node::{ChangeError, Cluster},
    ring::Placement,
    worker_names,
};
use rondel_proto::id::NodeId;
use std::{collections::BTreeMap, time::Duration};

/// A member with automatic rebalancing gossips its configured zone as the address of this listener.
const LISTENER: &str = "rebalance-zone";
/// The zone of a member that was given none.
const NO_ZONE: &str = "default";
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Nodes that start within this time of each other get their shares from one plan, so that no data moves twice.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// Why a rebalancing is due, but does not begin.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum RebalanceError {
    #[error("maintenance is declared")]
    Maintenance,
    #[error("an operator has staged a change of members: commit or clear it")]
    PendingChange,
    #[error("{0} is down")]
    MemberDown(String),
    #[error("{0} does not have cluster.auto_rebalance")]
    NotEnabled(String),
    #[error("the disk of {0} has too little room")]
    NoRoom(String),
    #[error("no plan is possible: {0}")]
    NoPlan(String),
    #[error(transparent)]
    Change(#[from] ChangeError),
}

pub(in crate::node) struct Rebalance {
    pub(in crate::node) deltas: Vec<AnyDelta>,
    before: Placement,
    after: Placement,
}

impl Cluster {
    pub(in crate::node) fn start_rebalancing(&self, zone: &str) {
        self.advertise(LISTENER, zone);
        self.0.start_worker(worker_names::AUTO_REBALANCE, |node| Self(node).run_rebalancing());
    }

    async fn run_rebalancing(self) {
        let env = self.env();
        let worker = env.worker(worker_names::AUTO_REBALANCE);
        let mut seen = None;
        let mut due_at = None;

        loop {
            env.sleep(LOOK_EVERY).await;
            if self.0.shared.topology_for_requests().is_err() || !self.0.decides_for_others().await {
                seen = None;
                worker.report_success();
                continue;
            }

            // An operator who has just made a plan gets the time to commit it.
            let state = self.0.consensus.driver.state().await;
            let zones = self.configured_zones();
            let plan_id = state.plan().map(|plan| plan.id);
            let current = Some((state.topology.members.clone(), plan_id, zones.clone(), self.first_down()));
            if seen != current {
                seen = current;
                due_at = Some(env.now() + SETTLE_TIME);
            }

            if due_at.is_some_and(|due_at| env.now() >= due_at) {
                let outcome = self.rebalance(&state, zones).await;
                due_at = outcome.is_err().then(|| env.now() + SETTLE_TIME);
                worker.report(&outcome.map_err(|error| format!("the data is not rebalanced: {error}")));
            }
        }
    }

    fn configured_zones(&self) -> BTreeMap<NodeId, String> {
        let facts = self.0.health.facts().into_iter();
        facts
            .filter_map(|(node, facts)| {
                Some((node, facts.addrs.into_iter().find(|address| address.listener == LISTENER)?.addr))
            })
            .collect()
    }

    fn first_down(&self) -> Option<NodeId> {
        self.0.shared.peers().iter().find(|(_, peer)| !peer.up).map(|(node, _)| *node)
    }

    async fn rebalance(
        &self,
        state: &DecidedState,
        zones: BTreeMap<NodeId, String>,
    ) -> Result<(), RebalanceError> {
        let id = ChangeId(self.env().random_u128());
        let manual = state.topology.members.iter().find(|member| !zones.contains_key(&member.node));
        let basis = state.clone();
        let planned = self.env().block(move || plan(&basis, &zones, id)).await;
        let Some(rebalance) = planned.map_err(no_plan)?? else { return Ok(()) };

        let name_of = |node| state.member(node).map(|member| member.name.clone()).unwrap_or_default();
        if self.operator().replacement_policy().is_maintenance {
            return Err(RebalanceError::Maintenance);
        }
        if let Some(node) = self.first_down() {
            return Err(RebalanceError::MemberDown(name_of(node)));
        }
        // During a rolling upgrade, the zones are known only in part.
        if let Some(member) = manual {
            return Err(RebalanceError::NotEnabled(member.name.clone()));
        }
        if let Some(node) = self.0.receiver_without_room(state, &rebalance.before, &rebalance.after, 1).await
        {
            return Err(RebalanceError::NoRoom(name_of(node)));
        }

        self.0.propose(id, rebalance.deltas).await?;
        tracing::info!("rebalancing the data over new members and zones");
        Ok(())
    }
}

/// Plans the entry, if members have joined or zones call for one. Pure.
pub(in crate::node) fn plan(
    state: &DecidedState,
    configured_zones: &BTreeMap<NodeId, String>,
    id: ChangeId,
) -> Result<Option<Rebalance>, RebalanceError> {
    let Some(before) = state.destined() else { return Ok(None) };
    let members = &state.topology.members;

    // A zone that an operator has committed takes precedence over the configured one.
    let wishes = members.iter().filter(|member| member.zone == NO_ZONE).filter_map(|member| {
        let zone = configured_zones.get(&member.node).filter(|zone| *zone != NO_ZONE)?;
        Some(Wish::SetZone { node: member.node, zone: zone.clone() })
    });
    let wishes: Vec<Wish> = wishes.collect();
    let zones = planning::zones_after(state, &wishes);
    let has_news = !wishes.is_empty() || members.iter().any(|member| member.status == MemberStatus::Joining);
    // A member that has lost its disk may have rejoined in another zone.
    let sharing_before = planning::sharing_zones(&before, &zones);
    if !has_news && sharing_before == 0 {
        return Ok(None);
    }
    if !state.wishes().is_empty() || !state.ring_changes().is_empty() {
        return Err(RebalanceError::PendingChange);
    }

    let stages = (1..).zip(wishes).map(|(number, wish)| Stage { id: ChangeId(id.0 ^ number), wish });
    let mut deltas: Vec<AnyDelta> = stages.map(|stage| Change::Stage(stage).into()).collect();
    // The proposer raises the format first, if that is necessary.
    let mut staged = DecidedState { format: state.format.max(FORMAT_OF_CHANGES), ..state.clone() };
    if !deltas.is_empty() {
        staged = staged.next_of_any(id, &deltas).map_err(no_plan)?.1;
    }
    let plan = match planning::plan(&staged, id) {
        Err(PlanError::Nothing) => return Ok(None),
        plan => plan.map_err(no_plan)?,
    };

    let after = planning::after(&staged, &before, &plan);
    let is_useful = has_news || planning::sharing_zones(&after, &zones) < sharing_before;
    deltas.extend([Change::PutPlan(plan).into(), Change::Commit(id).into()]);
    Ok(is_useful.then_some(Rebalance { deltas, before, after }))
}

fn no_plan(cause: impl ToString) -> RebalanceError {
    RebalanceError::NoPlan(cause.to_string())
}
