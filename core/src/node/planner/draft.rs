//! Drafts a change of members as one entry of the consensus log, which stages, plans and commits it.
//!
//! The plan's basis makes the cluster refuse the entry after any other change of members. So a paused proposer neither
//! commits an operator's staged change nor removes a second member.

use crate::{
    consensus::{
        AnyDelta, Change, ChangeId, DecidedState, FORMAT_OF_CHANGES, MemberStatus, Plan, Refusal, Stage, Wish,
    },
    membership::planning::{self, PlanError},
    node::availability::policy::StoredPolicy,
    ring::Placement,
};
use rondel_proto::id::NodeId;
use std::collections::BTreeMap;

/// The zone of a member that was given none.
const NO_ZONE: &str = "default";

/// A change of members with its effects.
#[derive(Debug, Clone)]
pub(in crate::node) struct MemberChange {
    pub(in crate::node) deltas: Vec<AnyDelta>,
    /// The members that are removed by force.
    pub(super) forced: Vec<NodeId>,
    /// The members that hand off their slots and leave.
    pub(super) leaving: Vec<NodeId>,
    /// The old and the new node of each replacement.
    pub(super) replacements: Vec<(NodeId, NodeId)>,
    /// The owners once earlier plans are carried out.
    pub(super) before: Placement,
    /// The owners once this plan is carried out.
    pub(super) after: Placement,
    /// The state right after the entry.
    pub(super) committed: DecidedState,
}

/// Why an automatic change is due, but can't be drafted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::node) enum DraftError {
    #[error("automatic replacement is off")]
    ReplacementOff,
    #[error("maintenance is declared")]
    Maintenance,
    #[error("an operator has staged a change of members: commit or clear it")]
    PendingChange,
    #[error("{0} does not have cluster.auto_rebalance")]
    NotEnabled(String),
    #[error("no plan is possible: {0}")]
    NoPlan(#[from] PlanError),
    #[error("no plan is possible: {0}")]
    Refused(#[from] Refusal),
}

impl MemberChange {
    /// Returns the change that commits `plan` with the changes that are staged in `state`.
    pub(in crate::node) fn of_plan(state: &DecidedState, plan: Plan) -> Result<Self, DraftError> {
        let mut split = state.clone();
        split.split_as_staged()?;
        let before = split.destined().ok_or(PlanError::NotFormed)?;
        let after = planning::after(state, &before, &plan);

        let leavers = |is_forced: bool| {
            let all = state.wishes().into_iter().filter_map(|stage| stage.wish.leaver());
            all.filter(|(_, forced)| *forced == is_forced).map(|(node, _)| node).collect()
        };
        let replacement = |stage: Stage| match stage.wish {
            Wish::Replace { old, new, .. } => Some((old, new)),
            _ => None,
        };
        let replacements = state.wishes().into_iter().filter_map(replacement).collect();

        // The id of an operator's plan is that of the entry which has stored it.
        let id = ChangeId(!plan.id.0);
        let deltas = vec![Change::PutPlan(plan.clone()).into(), Change::Commit(plan.id).into()];
        let (_, committed) = state.next_of_any(id, &deltas)?;
        Ok(Self {
            deltas,
            forced: leavers(true),
            leaving: leavers(false),
            replacements,
            before,
            after,
            committed,
        })
    }

    /// Stages `wishes`, and plans them together with the members that have joined.
    fn of_wishes(state: &DecidedState, wishes: Vec<Wish>, id: ChangeId) -> Result<Self, DraftError> {
        if StoredPolicy::of(state).is_maintenance {
            return Err(DraftError::Maintenance);
        }
        // The commit would also apply whatever an operator has prepared.
        if !state.wishes().is_empty() || !state.ring_changes().is_empty() {
            return Err(DraftError::PendingChange);
        }

        let stages = (1..).zip(wishes).map(|(number, wish)| Stage { id: ChangeId(id.0 ^ number), wish });
        let mut deltas = vec![AnyDelta::Seen(StoredPolicy::seen_in(state))];
        deltas.extend(stages.map(|stage| Change::Stage(stage).into()));

        // The proposer raises the format first, if that is necessary.
        let ready = DecidedState { format: state.format.max(FORMAT_OF_CHANGES), ..state.clone() };
        let (_, staged) = ready.next_of_any(id, &deltas)?;
        let change = Self::of_plan(&staged, planning::plan(&staged, id)?)?;
        Ok(Self { deltas: [deltas, change.deltas].concat(), ..change })
    }
}

/// Drafts the removal of members that have been down for too long. Members that have joined get their share.
pub(in crate::node) fn removal(
    state: &DecidedState,
    overdue: &[NodeId],
    id: ChangeId,
) -> Result<MemberChange, DraftError> {
    StoredPolicy::of(state).after_s.ok_or(DraftError::ReplacementOff)?;

    let wishes = overdue.iter().map(|node| Wish::Leave { node: *node, forced: true });
    MemberChange::of_wishes(state, wishes.collect(), id)
}

/// Drafts a rebalancing, if members have joined or zones call for one. `zones` has the configured zone of each member that
/// has automatic rebalancing.
pub(in crate::node) fn rebalancing(
    state: &DecidedState,
    zones: &BTreeMap<NodeId, String>,
    id: ChangeId,
) -> Result<Option<MemberChange>, DraftError> {
    let Some(before) = state.destined() else { return Ok(None) };
    let members = &state.topology.members;

    // A zone that an operator has committed takes precedence over the configured one.
    let wishes = members.iter().filter(|member| member.zone == NO_ZONE).filter_map(|member| {
        let zone = zones.get(&member.node).filter(|zone| *zone != NO_ZONE)?;
        Some(Wish::SetZone { node: member.node, zone: zone.clone() })
    });
    let wishes: Vec<Wish> = wishes.collect();
    let zones_after = planning::zones_after(state, &wishes);
    let has_news = !wishes.is_empty() || members.iter().any(|member| member.status == MemberStatus::Joining);

    // A member that has lost its disk may have rejoined in another zone.
    let sharing_before = planning::sharing_zones(&before, &zones_after);
    if !has_news && sharing_before == 0 {
        return Ok(None);
    }

    let change = match MemberChange::of_wishes(state, wishes, id) {
        Err(DraftError::NoPlan(PlanError::Nothing)) => return Ok(None),
        change => change?,
    };
    let is_useful = has_news || planning::sharing_zones(&change.after, &zones_after) < sharing_before;
    Ok(is_useful.then_some(change))
}

/// Checks that all members have automatic rebalancing. During a rolling upgrade, the zones are known only in part.
pub(in crate::node) fn check_rebalancing_is_enabled(
    state: &DecidedState,
    zones: &BTreeMap<NodeId, String>,
) -> Result<(), DraftError> {
    match state.topology.members.iter().find(|member| !zones.contains_key(&member.node)) {
        Some(member) => Err(DraftError::NotEnabled(member.name.clone())),
        None => Ok(()),
    }
}
