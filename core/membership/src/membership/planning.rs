//! Rebalancing plans: computes which slots change owners for the staged membership changes.
//!
//! A plan is a pure function of the cluster state, so every node computes the same one. The claim algorithm starts from
//! the placement after all committed moves, so moves in progress are neither undone nor repeated.

mod arrange;
mod move_order;
#[cfg(test)]
mod tests;

pub(crate) use arrange::{PROTECTED_SLOTS, distinct_prefix};
pub use move_order::MoveOrder;

use crate::{
    consensus::{
        AnyDelta, Change, ChangeId, DecidedState, Delta, FORMAT_OF_CHANGES, Member, MemberStatus, Plan,
        PlannedMove, Refusal, Stage, Wish,
    },
    ring::{ClaimError, Claimant, Occupant, PartitionSlots, Placement, REPLICAS_MAX, SlotEntry, claim},
};
use rondel_proto::id::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Why there is no plan.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("the cluster has not been formed yet")]
    NotFormed,
    #[error(
        "there is nothing to plan: let a node join (`rondel cluster token`), or stage a change (`rondel cluster leave`, \
         `replace`, `capacity`, `zone`, `replicas`, `partitions`, `fallbacks`)"
    )]
    Nothing,
    #[error("the last member can't leave; to end the cluster, stop it")]
    NobodyLeft,
    #[error(
        "{members} members would be left for {replicas} replicas: let another node join first, or force the member out \
         if it is permanently lost"
    )]
    TooFewMembers { members: usize, replicas: u8 },
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error(transparent)]
    Split(#[from] Refusal),
}

/// Computes the plan for the staged changes and the joining members. If a split is staged, the moves refer to the ring
/// after it.
pub fn plan(state: &DecidedState, id: ChangeId) -> Result<Plan, PlanError> {
    let (basis, mut state) = (state.basis(), state.clone());
    let bits = state.topology.bits;
    state.split_as_staged()?;
    let state = &state;
    let destined = state.destined().ok_or(PlanError::NotFormed)?;
    let mut after = placement_after(state, &destined)?;
    if state.topology.bits != bits {
        undo_swaps(&destined, &mut after);
    }
    arrange::keep_replicas_apart(state, &destined, &mut after);
    let mut moves = differences(&destined, &after);
    moves.extend(left_by_the_lost(state, &after, &moves));
    // A partition's moves must be in slot order.
    moves.sort_unstable_by_key(|planned| (planned.partition, planned.slot));
    let joining = state.topology.members.iter().any(|member| member.status == MemberStatus::Joining);
    if moves.is_empty() && state.wishes().is_empty() && state.ring_changes().is_empty() && !joining {
        return Err(PlanError::Nothing);
    }
    Ok(Plan { id, basis, moves })
}

/// Restores the partitions whose owners would only trade slots. That evens out no node's share.
fn undo_swaps(before: &Placement, after: &mut Placement) {
    let owners = |slots: &PartitionSlots| {
        let mut owners: Vec<Occupant> = slots.owners(REPLICAS_MAX).collect();
        owners.sort_unstable();
        owners
    };
    for (before, after) in before.partitions.iter().zip(&mut after.partitions) {
        if owners(before) == owners(after) {
            after.clone_from(before);
        }
    }
}

fn placement_after(state: &DecidedState, destined: &Placement) -> Result<Placement, PlanError> {
    let wishes: Vec<Wish> = state.wishes().into_iter().map(|stage| stage.wish).collect();
    let mut members = state.topology.members.clone();
    let mut replicas = state.topology.replicas;
    for wish in &wishes {
        match wish {
            Wish::SetCapacity { node, capacity } => {
                members
                    .iter_mut()
                    .filter(|member| member.node == *node)
                    .for_each(|it| it.capacity = *capacity);
            }
            Wish::SetZone { node, zone } => {
                members
                    .iter_mut()
                    .filter(|member| member.node == *node)
                    .for_each(|it| it.zone.clone_from(zone));
            }
            Wish::SetReplicas { replicas: wanted } => replicas = *wanted,
            Wish::Leave { .. } | Wish::Replace { .. } => {}
        }
    }
    let leavers: BTreeSet<NodeId> = wishes.iter().filter_map(Wish::leaver).map(|(node, _)| node).collect();
    let stays = |member: &Member| {
        matches!(member.status, MemberStatus::Valid | MemberStatus::Joining)
            && !leavers.contains(&member.node)
    };
    let staying: Vec<&Member> = members.iter().filter(|member| stays(member)).collect();
    // Slots that nothing uses need no owners of their own, unless an operator asks for them with this plan.
    let needed = if replicas == state.topology.replicas { state.replicas_in_use() } else { replicas };
    check_members(state, &wishes, &staying, needed)?;
    let mut previous = destined.clone();
    for wish in &wishes {
        if let Wish::Replace { old, new, .. } = wish
            && let Some(heir) = state.member(*new).map(Member::occupant)
        {
            inherit(&mut previous, *old, heir);
        }
    }
    let claimants: Vec<Claimant> = staying.into_iter().map(claimant).collect();
    Ok(claim(&claimants, state.topology.bits, usize::from(replicas), Some(&previous))?)
}

/// Returns the deltas that raise the slots per partition to `replicas` at once. Other staged changes remain staged.
/// With fewer members than slots, some members own two slots of a partition until more join.
///
/// # Errors
/// The reason why the number can't be raised, for example that a joining member is waiting for its first slots.
pub fn with_replicas(state: &DecidedState, replicas: u8, id: ChangeId) -> Result<Vec<AnyDelta>, String> {
    if state.topology.members.iter().any(|member| member.status == MemberStatus::Joining) {
        return Err(format!(
            "{replicas} replicas need more slots, and a joining node is waiting for its slots: `rondel \
             cluster plan` and `rondel cluster commit` first"
        ));
    }
    let wish = Wish::SetReplicas { replicas };
    let mut changes: Vec<AnyDelta> =
        vec![Change::Unstage(None).into(), Change::Stage(Stage { id, wish }).into()];
    // The proposer raises the format first, if that is necessary and possible.
    let ready = DecidedState { format: state.format.max(FORMAT_OF_CHANGES), ..state.clone() };
    let (_, staged) = ready.next_of_any(id, &changes).map_err(|refusal| refusal.to_string())?;
    let mut plan = plan(&staged, id).map_err(|error| error.to_string())?;
    plan.moves.retain(|planned| planned.slot >= state.topology.replicas);
    changes.extend([Change::PutPlan(plan).into(), Change::Commit(id).into()]);
    // A commit revokes the join token, so restore it.
    changes.push(Delta::SetJoinSecret(state.topology.join_secret).into());
    changes.extend(state.wishes().into_iter().map(|stage| Change::Stage(stage).into()));
    changes.extend(state.ring_changes().into_iter().map(|change| Change::StageRing(change.into()).into()));
    Ok(changes)
}

/// Refuses a plan that leaves no member, or that voluntarily leaves fewer owners than replicas: by a leave, a replacement
/// with an existing owner, or a capacity of 0. Otherwise a shortfall is accepted: it exists already, is unavoidable, or
/// ends when others join.
fn check_members(
    state: &DecidedState,
    wishes: &[Wish],
    staying: &[&Member],
    replicas: u8,
) -> Result<(), PlanError> {
    if staying.is_empty() {
        return Err(PlanError::NobodyLeft);
    }

    let lost = lost_members(state);
    let is_owner = |member: &&Member| {
        member.status == MemberStatus::Valid && member.capacity > 0 && !lost.contains(&member.node)
    };
    let owners_before = state.topology.members.iter().filter(is_owner).count();
    let owners = staying.iter().filter(|member| member.capacity > 0).count();

    let has_leave = wishes.iter().any(|wish| matches!(wish, Wish::Leave { forced: false, .. }));
    match (has_leave || owners < owners_before) && (1..usize::from(replicas)).contains(&owners) {
        true => Err(PlanError::TooFewMembers { members: owners, replicas }),
        false => Ok(()),
    }
}

/// Returns the members whose forced removal is staged.
fn lost_members(state: &DecidedState) -> BTreeSet<NodeId> {
    let leavers = state.wishes().into_iter().filter_map(|stage| stage.wish.leaver());
    leavers.filter_map(|(node, forced)| forced.then_some(node)).collect()
}

fn inherit(placement: &mut Placement, old: NodeId, heir: Occupant) {
    let slots = placement.partitions.iter_mut().flat_map(|partition| &mut partition.slots);
    slots.filter(|slot| slot.owner.node == old).for_each(|slot| slot.owner = heir);
}

pub(super) fn claimant(member: &Member) -> Claimant {
    Claimant { node: member.node, store: member.store, capacity: member.capacity, zone: member.zone.clone() }
}

/// The slots that the two placements give to different nodes.
fn differences(before: &Placement, after: &Placement) -> Vec<PlannedMove> {
    let moves = before.moves_to(after).into_iter();
    let moved = moves.filter_map(|change| {
        let node = change.to?.node;
        let stays = change.from.is_some_and(|from| from.node == node);
        (!stays).then_some(PlannedMove { partition: change.partition.index(), slot: change.slot, node })
    });
    moved.collect()
}

/// Returns moves for the remaining slots of forcibly removed members. Earlier plans assigned them to others, but they
/// can no longer be handed off.
fn left_by_the_lost(state: &DecidedState, after: &Placement, moves: &[PlannedMove]) -> Vec<PlannedMove> {
    let lost = lost_members(state);
    let moved: BTreeSet<(u16, u8)> = moves.iter().map(|planned| (planned.partition, planned.slot)).collect();
    let now = state.topology.placement.iter().flat_map(|placement| &placement.partitions);
    let mut left = Vec::new();
    for (partition, (slots, then)) in (0u16..).zip(now.zip(&after.partitions)) {
        for (slot, (entry, heir)) in (0u8..).zip(slots.slots.iter().zip(&then.slots)) {
            let is_lost = entry.write_set().any(|holder| lost.contains(&holder.node));
            if is_lost && !moved.contains(&(partition, slot)) {
                left.push(PlannedMove { partition, slot, node: heir.owner.node });
            }
        }
    }
    left
}

/// Returns the placement after a plan has been carried out.
pub fn after(state: &DecidedState, destined: &Placement, plan: &Plan) -> Placement {
    let mut placement = destined.clone();
    for planned in &plan.moves {
        let Some(partition) = placement.partitions.get_mut(usize::from(planned.partition)) else { continue };
        let Some(occupant) = state.member(planned.node).map(Member::occupant) else { continue };
        match partition.slots.get_mut(usize::from(planned.slot)) {
            Some(slot) => *slot = SlotEntry::stable(occupant),
            // The moves of a partition come in the order of its slots.
            None => partition.slots.push(SlotEntry::stable(occupant)),
        }
    }
    placement
}

/// Returns every member's zone after these staged changes.
pub fn zones_after(state: &DecidedState, wishes: &[Wish]) -> BTreeMap<NodeId, String> {
    let mut zones: BTreeMap<NodeId, String> =
        state.topology.members.iter().map(|member| (member.node, member.zone.clone())).collect();
    for wish in wishes {
        if let Wish::SetZone { node, zone } = wish {
            zones.insert(*node, zone.clone());
        }
    }
    zones
}

/// Counts the partitions whose first `n` slots do not have distinct owners.
pub fn under_replicated(placement: &Placement, n: usize) -> usize {
    placement.partitions.iter().filter(|slots| slots.distinct_owners(n) < n).count()
}

/// Counts the partitions that span fewer zones than they could.
pub fn sharing_zones(placement: &Placement, zones: &BTreeMap<NodeId, String>) -> usize {
    let zones_of = |partition: &PartitionSlots| -> BTreeSet<String> {
        partition.slots.iter().filter_map(|slot| zones.get(&slot.owner.node).cloned()).collect()
    };
    let all: BTreeSet<String> = placement.partitions.iter().flat_map(zones_of).collect();
    let possible = placement.replicas().min(all.len());
    placement.partitions.iter().filter(|partition| zones_of(partition).len() < possible).count()
}

/// Estimates the bytes that each node receives between two placements. A node stores a partition once, however many of
/// its slots it owns. Members without a size are assumed to store as much per partition as the others.
pub fn bytes_to_receive(
    stored_bytes: &BTreeMap<NodeId, u64>,
    before: &Placement,
    after: &Placement,
) -> BTreeMap<NodeId, u64> {
    let replicas = |placement: &Placement| -> BTreeSet<_> {
        let partitions = placement.partitions.iter().enumerate();
        partitions.flat_map(|(index, of)| of.slots.iter().map(move |slot| (index, slot.owner))).collect()
    };
    let held = replicas(before);

    let reported = held.iter().filter(|(_, owner)| stored_bytes.contains_key(&owner.node));
    let replica_bytes = stored_bytes.values().sum::<u64>() / reported.count().max(1) as u64;

    let mut bytes = BTreeMap::new();
    for (_, owner) in replicas(after).difference(&held) {
        *bytes.entry(owner.node).or_default() += replica_bytes;
    }
    bytes
}
