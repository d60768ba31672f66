//! Slot arrangement: orders each partition's new owners so that no node holds two of its replicas while slots move.
//!
//! The claim algorithm may move an owner to another slot, to balance the lower slots. The owner then hands its old slot
//! off first (`handoff::order`). That is impossible if owners trade slots in a cycle, and it delays a slot that needs its
//! owner at once. In those partitions the owners keep their slots instead. The set of owners, and so each member's total
//! share, stays as claimed.
//!
//! Earlier plans make progress until this one is committed, and their moves may be aborted. So an arrangement allows for
//! every node that holds a slot now, or is planned to.

use super::{lost_members, zones_after};
use crate::{
    consensus::DecidedState,
    ring::{Occupant, Phase, Placement, SlotEntry},
};
use rondel_proto::id::NodeId;
use std::collections::BTreeSet;

/// The slots of the default replication factor. Their owners never trade them, even to spread them over more zones.
pub(crate) const PROTECTED_SLOTS: usize = 3;

/// Returns how many of the first slots have distinct owners: all, unless the members are too few.
pub(crate) fn distinct_prefix<T: PartialEq>(owners: &[T]) -> usize {
    (0..owners.len()).find(|slot| owners[..*slot].contains(&owners[*slot])).unwrap_or(owners.len())
}

/// Rearranges the partitions of `after` that can't be reached safely. `destined` is the outcome of the earlier plans.
pub(super) fn keep_replicas_apart(state: &DecidedState, destined: &Placement, after: &mut Placement) {
    let lost = lost_members(state);
    let wishes: Vec<_> = state.wishes().into_iter().map(|stage| stage.wish).collect();
    let zones = zones_after(state, &wishes);
    let zone_count = |owners: &[Occupant]| {
        owners.iter().take(PROTECTED_SLOTS).map(|owner| zones.get(&owner.node)).collect::<BTreeSet<_>>().len()
    };

    let current = state.topology.placement.iter().flat_map(|placement| &placement.partitions);
    for ((current, destined), after) in current.zip(&destined.partitions).zip(&mut after.partitions) {
        let mut claimed: Vec<Occupant> = after.slots.iter().map(|slot| slot.owner).collect();
        claimed.truncate(distinct_prefix(&claimed));
        let existing = current.slots.iter().zip(&destined.slots);
        let mut slots: Vec<_> = existing.map(|(now, then)| SlotHolders::of(now, then.owner, &lost)).collect();
        slots.resize_with(claimed.len(), SlotHolders::of_added_slot);

        let mut owners = arrange(&slots, &claimed);
        if zone_count(&owners) < zone_count(&claimed) {
            // Trades with higher slots are needed to spread the protected slots over zones.
            owners = claimed;
        }
        if owners.len() > PROTECTED_SLOTS {
            let protected = arrange(&slots[..PROTECTED_SLOTS], &owners[..PROTECTED_SLOTS]);
            owners[..PROTECTED_SLOTS].copy_from_slice(&protected);
        }

        for (slot, owner) in after.slots.iter_mut().zip(owners) {
            *slot = SlotEntry::stable(owner);
        }
    }
}

/// The nodes that may hold a slot when the plan is committed.
struct SlotHolders {
    /// The destination of the earlier plans, followed by the current write set.
    nodes: Vec<Occupant>,
    /// The node that is filling the slot. A fill can't be aborted.
    filler: Option<Occupant>,
    /// The slot is new or its holder is lost, so it goes to its planned owner without a handoff.
    is_vacant: bool,
}

impl SlotHolders {
    fn of(entry: &SlotEntry, destined: Occupant, lost: &BTreeSet<NodeId>) -> Self {
        let nodes: Vec<Occupant> = [destined].into_iter().chain(entry.write_set()).collect();
        let is_vacant = nodes.iter().any(|holder| lost.contains(&holder.node));
        let filler = entry.next.filter(|_| entry.phase == Phase::Fill);
        Self { nodes, filler, is_vacant }
    }

    fn of_added_slot() -> Self {
        Self { nodes: Vec::new(), filler: None, is_vacant: true }
    }
}

/// Returns the `claimed` owners in an order that the slots can reach safely.
fn arrange(slots: &[SlotHolders], claimed: &[Occupant]) -> Vec<Occupant> {
    if is_reachable(slots, claimed) {
        return claimed.to_vec();
    }

    // Each round places an owner that holds at most one of the free slots, in that slot. The owner then waits only for
    // slots of earlier rounds, so no cycle arises. Such an owner exists unless the earlier plans have a cycle.
    let mut owners = claimed.to_vec();
    let mut free: Vec<usize> = (0..slots.len()).collect();
    loop {
        let pairs = free.iter().flat_map(|from| free.iter().map(move |to| (*from, *to)));
        let best = pairs.min_by_key(|&(from, to)| (fit(slots, &free, owners[from], to), from != to));
        let Some((from, to)) = best else { return owners };

        owners.swap(from, to);
        free.retain(|slot| *slot != to);
    }
}

/// How well an owner fits a free slot, best first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// The owner is filling the slot.
    Fills,
    /// The earlier plans give the slot to the owner, which holds no other free slot.
    Destined,
    /// The owner holds this free slot and no other.
    Holds,
    /// The owner must first hand off a slot of an earlier round, and this slot has a holder meanwhile.
    Follows,
    /// The owner holds no free slot.
    Enters,
    /// The owner holds this free slot and others.
    HoldsSeveral,
    /// The owner holds only other free slots.
    Trades,
}

fn fit(slots: &[SlotHolders], free: &[usize], owner: Occupant, slot: usize) -> Fit {
    let holds = |slot: &usize| slots[*slot].nodes.contains(&owner);
    let holds_other = free.iter().any(|other| *other != slot && holds(other));
    match (holds(&slot), holds_other) {
        _ if slots[slot].filler == Some(owner) => Fit::Fills,
        (true, false) if slots[slot].nodes[0] == owner => Fit::Destined,
        (true, false) => Fit::Holds,
        (false, false) if !slots[slot].is_vacant && (0..slots.len()).any(|other| holds(&other)) => {
            Fit::Follows
        }
        (false, false) => Fit::Enters,
        (true, true) => Fit::HoldsSeveral,
        (false, true) => Fit::Trades,
    }
}

/// Returns whether the slots can go to `owners` one by one, each after its owner has handed off its other slots, and
/// without a vacant slot or a fill having to wait.
fn is_reachable(slots: &[SlotHolders], owners: &[Occupant]) -> bool {
    let waits = |slot: usize, other: usize| slot != other && slots[other].nodes.contains(&owners[slot]);
    let is_delayed = |slot: usize, other: usize| {
        waits(slot, other) && (slots[slot].is_vacant || slots[other].filler == Some(owners[slot]))
    };

    let mut pending: Vec<usize> = (0..slots.len()).collect();
    if pending.iter().any(|slot| pending.iter().any(|other| is_delayed(*slot, *other))) {
        return false;
    }
    while let Some(next) = pending.iter().position(|slot| !pending.iter().any(|other| waits(*slot, *other))) {
        pending.remove(next);
    }
    pending.is_empty()
}
