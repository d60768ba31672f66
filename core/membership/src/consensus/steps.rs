//! Ownership handoff steps, as changes of the cluster state.
//!
//! ```text
//! Stable ─Open→ Dual ─Switch→ Switch ─Settle→ Stable      Dual ─Abort→ Stable
//! a store is gone: Fill ─Settle→ Stable
//! ```
//!
//! Each step raises the partition's `ver`, and applies only at the `ver` at which its evidence was gathered, so any
//! other change of the partition invalidates the evidence. The node with the evidence proposes the step, and the state
//! checks the other preconditions.

use super::{
    change::{FORMAT_OF_FINALIZE, PlannedMove, Step, StepKind, refuse},
    entry::Refusal,
    state::{DecidedState, Member, MemberStatus},
};
use crate::ring::{Occupant, Phase, SlotEntry};
use rondel_proto::id::{NodeId, Ver};

impl DecidedState {
    /// Applies the steps in order, and ignores those that are out of date.
    pub(super) fn take_steps(&mut self, steps: &[Step]) {
        let mut target = self.target();
        for step in steps {
            if let Some(after) = self.after_step(step, &target) {
                let at =
                    |planned: &PlannedMove| (planned.partition, planned.slot) == (step.partition, step.slot);
                match step.kind {
                    StepKind::Open => target.retain(|planned| !at(planned)),
                    StepKind::Abort if !target.iter().any(at) => {
                        let given_up = self.entry(step.partition, step.slot).and_then(|entry| entry.next);
                        target.extend(given_up.map(|next| PlannedMove {
                            partition: step.partition,
                            slot: step.slot,
                            node: next.node,
                        }));
                    }
                    _ => {}
                }
                self.set_entry(step.partition, step.slot, after);
            }
        }
        self.set_target(target);
    }

    /// Returns the steps that apply now. There is at most one per partition, since it raises the `ver`.
    #[doc(hidden)]
    pub fn fitting(&self, steps: &[Step]) -> Vec<Step> {
        let target = self.target();
        let mut fitting: Vec<Step> = Vec::new();
        for step in steps {
            let alone = !fitting.iter().any(|other| other.partition == step.partition);
            if alone && self.after_step(step, &target).is_some() {
                fitting.push(*step);
            }
        }
        fitting
    }

    fn after_step(&self, step: &Step, target: &[PlannedMove]) -> Option<SlotEntry> {
        let partition = self.topology.placement.as_ref()?.partitions.get(usize::from(step.partition))?;
        let entry = *partition.slots.get(usize::from(step.slot))?;
        if partition.ver != step.ver {
            return None;
        }
        match (step.kind, entry.phase) {
            (StepKind::Open, Phase::Stable) => {
                let at =
                    |planned: &&PlannedMove| (planned.partition, planned.slot) == (step.partition, step.slot);
                let to = self.member(target.iter().find(at)?.node)?;
                // Move one slot of a partition at a time, so that there is only one pair of old and new owners.
                let busy =
                    partition.slots.iter().any(|slot| matches!(slot.phase, Phase::Dual | Phase::Switch));
                let open = !busy && to.status == MemberStatus::Valid && to.occupant() != entry.owner;
                open.then_some(SlotEntry { next: Some(to.occupant()), phase: Phase::Dual, ..entry })
            }
            (StepKind::Switch, Phase::Dual) => Some(SlotEntry { phase: Phase::Switch, ..entry }),
            (StepKind::Settle, Phase::Switch | Phase::Fill) => entry.next.map(SlotEntry::stable),
            (StepKind::Abort, Phase::Dual) => Some(SlotEntry::stable(entry.owner)),
            _ => None,
        }
    }

    /// Updates the placement for a permanently lost store. Each of its slots is rebuilt on the owner that `heir` names.
    pub(super) fn bury(&mut self, gone: Occupant, heir: impl Fn(u16, u8) -> Option<Occupant>) {
        for (partition, slot, entry) in self.entries() {
            let buried =
                match (entry.phase, entry.next) {
                    (Phase::Stable, _) if entry.owner == gone => heir(partition, slot)
                        .map(|heir| SlotEntry { next: Some(heir), phase: Phase::Fill, ..entry }),
                    // The next owner has part of the data, and fetches the rest from the other replicas.
                    (Phase::Dual | Phase::Back, Some(_)) if entry.owner == gone => {
                        Some(SlotEntry { phase: Phase::Fill, ..entry })
                    }
                    (Phase::Switch, Some(next)) if entry.owner == gone => Some(SlotEntry::stable(next)),
                    (Phase::Dual | Phase::Switch | Phase::Back, Some(next)) if next == gone => {
                        Some(SlotEntry::stable(entry.owner))
                    }
                    (Phase::Fill, Some(next)) if next == gone => {
                        heir(partition, slot).map(|heir| SlotEntry { next: Some(heir), ..entry })
                    }
                    _ => None,
                };
            if let Some(buried) = buried {
                self.set_entry(partition, slot, buried);
            }
        }
    }

    /// Replaces a member that has lost its store by a node with the same name, whose slots are then rebuilt.
    pub(super) fn take_place(&mut self, old: NodeId, member: &Member) -> Result<(), Refusal> {
        let before = self.member_mut(old)?.clone();
        if before.name != member.name {
            return refuse(format!("`{}` can't take the place of `{}`", member.name, before.name));
        }
        self.drop_vote(before.occupant())?;
        self.topology.members.retain(|known| known.node != old);
        self.add_member(&Member { status: before.status, ..member.clone() })?;
        let target = self.target().into_iter().map(|planned| PlannedMove {
            node: if planned.node == old { member.node } else { planned.node },
            ..planned
        });
        self.set_target(target.collect());
        self.bury(before.occupant(), |_, _| Some(member.occupant()));
        self.choose_fallbacks(self.fallback_count());
        // The old node may only be cut off, with writes that no other has.
        if self.format >= FORMAT_OF_FINALIZE {
            self.add_former(&before);
        }
        // Revoke the token: it stays in the node's configuration, and must not replace the member again.
        self.topology.join_secret = None;
        Ok(())
    }

    /// Returns the steps that end the handoffs to a member whose store is lost.
    ///
    /// A slot that has switched normally returns to its old owner. It settles instead, and is then filled, if the old
    /// owner is to take another slot of the partition.
    #[doc(hidden)]
    pub fn moves_towards(&self, node: NodeId) -> Vec<Step> {
        let (Some(placement), Some(destined)) = (&self.topology.placement, self.destined()) else {
            return Vec::new();
        };

        let mut steps = Vec::new();
        for (partition, (slots, destined)) in
            (0u16..).zip(placement.partitions.iter().zip(&destined.partitions))
        {
            for (slot, entry) in (0u8..).zip(&slots.slots).filter(|(_, entry)| entry.destined().node == node)
            {
                let owner_fills = slots.slots.iter().any(|other| other.next == Some(entry.owner));
                let kind = match entry.phase {
                    Phase::Dual => StepKind::Abort,
                    Phase::Switch if owner_fills || destined.involves(entry.owner) => StepKind::Settle,
                    _ => continue,
                };
                // Each raises the partition's `ver`, and only one slot of a partition is moved at a time.
                steps.push(Step { partition, slot, ver: slots.ver, kind });
            }
        }
        steps
    }

    /// Removes a voter whose store is lost.
    pub(super) fn drop_vote(&mut self, gone: Occupant) -> Result<(), Refusal> {
        if self.voters == [gone] {
            return refuse("the lost store was the only voter: use `rondel cluster recover`");
        }
        self.voters.retain(|voter| *voter != gone);
        Ok(())
    }

    fn entry(&self, partition: u16, slot: u8) -> Option<SlotEntry> {
        let partition = self.topology.placement.as_ref()?.partitions.get(usize::from(partition))?;
        partition.slots.get(usize::from(slot)).copied()
    }

    fn entries(&self) -> Vec<(u16, u8, SlotEntry)> {
        let partitions = self.topology.placement.iter().flat_map(|placement| &placement.partitions);
        (0u16..)
            .zip(partitions)
            .flat_map(|(partition, slots)| {
                (0u8..).zip(&slots.slots).map(move |(slot, entry)| (partition, slot, *entry))
            })
            .collect()
    }

    fn set_entry(&mut self, partition: u16, slot: u8, entry: SlotEntry) {
        let placement = self.topology.placement.as_mut();
        let Some(partition) = placement.and_then(|it| it.partitions.get_mut(usize::from(partition))) else {
            return;
        };
        if let Some(known) = partition.slots.get_mut(usize::from(slot)) {
            *known = entry;
            partition.ver = Ver(partition.ver.0 + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        consensus::{
            Delta,
            fixtures::{genesis, member},
            state::ChangeId,
        },
        ring::{PartitionSlots, Placement},
    };

    /// Returns a state of two members, in which the first owns all slots.
    fn all_with_the_first() -> DecidedState {
        let slots = vec![SlotEntry::stable(member(1).occupant()); 3];
        let placement = Placement {
            bits: genesis(1).topology.bits,
            partitions: vec![PartitionSlots { ver: Ver(1), slots }; 8],
        };
        let deltas = [Delta::AddMember(member(2)), Delta::Form(placement)];
        genesis(2).next(ChangeId(7), &deltas).unwrap().1
    }

    #[test]
    fn a_plan_that_names_a_slot_which_is_on_its_way_there_is_fulfilled_when_it_arrives() {
        let mut state = all_with_the_first();
        let target = vec![PlannedMove { partition: 3, slot: 1, node: member(2).node }];
        state.set_target(target.clone());
        let mut step = |kind| {
            let ver = state.topology.placement.as_ref().unwrap().partitions[3].ver;
            state.take_steps(&[Step { partition: 3, slot: 1, ver, kind }]);
            if kind == StepKind::Open {
                state.set_target(target.clone());
                assert_eq!(state.target(), target);
            }
        };
        [StepKind::Open, StepKind::Switch, StepKind::Settle].into_iter().for_each(&mut step);
        assert_eq!(state.entry(3, 1), Some(SlotEntry::stable(member(2).occupant())));
        assert_eq!(state.target(), []);
    }

    /// Otherwise the leaving member would keep the slot, and never finish leaving.
    #[test]
    fn what_was_on_its_way_to_a_store_that_is_gone_sets_out_again_for_the_new_one() {
        let mut state = all_with_the_first();
        state.set_target(vec![PlannedMove { partition: 3, slot: 1, node: member(2).node }]);
        state.take_steps(&[Step { partition: 3, slot: 1, ver: Ver(1), kind: StepKind::Open }]);
        assert_eq!(state.moves_towards(member(1).node), []);
        let steps = state.moves_towards(member(2).node);
        let comes = Member { name: member(2).name, ..member(5) };
        state.take_steps(&steps);
        state.take_place(member(2).node, &comes).unwrap();
        assert_eq!(state.entry(3, 1), Some(SlotEntry::stable(member(1).occupant())));
        assert_eq!(state.target(), [PlannedMove { partition: 3, slot: 1, node: comes.node }]);
    }
}
