//! Plans the automatic removal of a member as one entry of the consensus log. Pure.

use super::policy::StoredPolicy;
use crate::{
    consensus::{AnyDelta, Change, ChangeId, DecidedState, MemberStatus, Stage, Wish},
    membership::planning,
    node::{ChangeError, REPLICAS_DEFAULT},
    ring::Placement,
};
use rondel_proto::id::NodeId;

/// Why a member that is down is not removed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RemovalError {
    #[error("automatic replacement is off, or maintenance is declared")]
    Suspended,
    #[error("an operator's change of members is unfinished: commit or clear it")]
    PendingChange,
    #[error("slots are still moving")]
    SlotsMoving,
    #[error("a partition would not keep a majority of its replicas")]
    NoMajority,
    #[error("too few nodes or zones would remain to keep the replicas apart")]
    TooFewNodes,
    #[error(
        "it may hold keys that have no other replica, or was down before automatic replacement was enabled"
    )]
    SoleReplicas,
    #[error("{0} does not confirm that it is down")]
    Disputed(String),
    #[error("another member is unhealthy: {0}")]
    OtherFault(String),
    #[error("the disk of {0} has too little room")]
    NoRoom(String),
    #[error("the checks have taken too long, or most voters do not answer")]
    Outdated,
    #[error("no plan is possible: {0}")]
    NoPlan(String),
    #[error(transparent)]
    Change(#[from] ChangeError),
}

pub(super) struct Removal {
    /// The entry. The cluster refuses it once the policy, the members, the staged changes or any final owner differs.
    pub(super) deltas: Vec<AnyDelta>,
    pub(super) before: Placement,
    pub(super) after: Placement,
}

pub(super) fn plan(state: &DecidedState, node: NodeId, id: ChangeId) -> Result<Removal, RemovalError> {
    StoredPolicy::of(state).active_delay().ok_or(RemovalError::Suspended)?;

    // A commit would also apply whatever an operator has prepared.
    let are_settled = state.topology.members.iter().all(|member| member.status == MemberStatus::Valid);
    if !are_settled || !state.wishes().is_empty() || !state.ring_changes().is_empty() {
        return Err(RemovalError::PendingChange);
    }
    let before = state.destined().filter(|destined| Some(destined) == state.topology.placement.as_ref());
    let before = before.ok_or(RemovalError::SlotsMoving)?;
    if !keeps_majorities(state, &before, node) {
        return Err(RemovalError::NoMajority);
    }

    let stage = Stage { id, wish: Wish::Leave { node, forced: true } };
    let mut deltas = vec![AnyDelta::Seen(StoredPolicy::seen_in(state)), Change::Stage(stage).into()];
    let (_, staged) =
        state.next_of_any(id, &deltas).map_err(|refusal| RemovalError::NoPlan(refusal.to_string()))?;
    let plan = planning::plan(&staged, id).map_err(|error| RemovalError::NoPlan(error.to_string()))?;

    let after = planning::after(&staged, &before, &plan);
    let zones = planning::zones_after(state, &[]);
    if planning::under_replicated(&after) > 0
        || planning::sharing_zones(&after, &zones) > planning::sharing_zones(&before, &zones)
    {
        return Err(RemovalError::TooFewNodes);
    }

    deltas.extend([Change::PutPlan(plan).into(), Change::Commit(id).into()]);
    Ok(Removal { deltas, before, after })
}

fn keeps_majorities(state: &DecidedState, placement: &Placement, node: NodeId) -> bool {
    let replicas = state.topology.replicas;
    let registers = state.registers();
    let is_used =
        |n: &u8| *n == REPLICAS_DEFAULT.min(replicas) || registers.is_some_and(|settings| settings.has_n(*n));

    (1..=replicas).filter(is_used).all(|n| {
        placement
            .partitions
            .iter()
            .all(|slots| crate::caspaxos::Quorums::new(slots, n).can_accept(|owner| owner != node))
    })
}
