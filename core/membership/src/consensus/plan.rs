//! Stage, plan and commit: the pending membership changes in the cluster state.
//!
//! The state holds the staged changes, their plan, and the target: the moves of committed plans that have not begun. It
//! also lists the forcibly removed members whose data is still expected.
//!
//! A plan is tied to its `basis`, a hash of the members, the staged changes and each slot's final owner. Handoff
//! progress does not change the basis, so a plan stays valid while an earlier one is carried out.

use super::{
    change::{FORMAT_OF_FORMERS, PlannedMove, Stage, Wish, refuse},
    entry::{Refusal, read},
    refusal_texts,
    state::{ChangeId, DecidedState, Member, MemberStatus, Staged},
};
use crate::ring::{Occupant, Placement, REPLICAS_MAX, SlotEntry};
use rondel_proto::{Wire, id::NodeId, wire};
use std::collections::{BTreeMap, BTreeSet};

/// The kind numbers of staged records. They are never reused.
const WISH: u16 = 1;
const PLAN: u16 = 2;
const TARGET: u16 = 3;
const FORMER: u16 = 4;
pub(super) const RING: u16 = 5;
pub(super) const FALLBACKS: u16 = 6;
pub(super) const DRAINING: u16 = 7;
pub(super) const RELEASED: u16 = 8;

/// The most changes that can be staged.
const WISHES_MAX: usize = 64;

/// The slot moves that were computed for one state.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
pub struct Plan {
    pub id: ChangeId,
    /// The [`DecidedState::basis`] of the state that the plan was computed for.
    pub basis: [u8; 32],
    pub moves: Vec<PlannedMove>,
}

impl DecidedState {
    /// Returns the staged changes, oldest first.
    #[doc(hidden)]
    pub fn wishes(&self) -> Vec<Stage> {
        self.staged_of(WISH).filter_map(|staged| read(&staged.body).ok()).collect()
    }

    /// Returns the stored plan.
    #[doc(hidden)]
    pub fn plan(&self) -> Option<Plan> {
        self.staged_of(PLAN).find_map(|staged| read(&staged.body).ok())
    }

    /// Returns the committed moves that have not begun.
    #[doc(hidden)]
    pub fn target(&self) -> Vec<PlannedMove> {
        self.staged_of(TARGET).find_map(|staged| read(&staged.body).ok()).unwrap_or_default()
    }

    /// Returns the forcibly removed members that may still hand off their data.
    #[doc(hidden)]
    pub fn formers(&self) -> impl Iterator<Item = Member> {
        self.staged_of(FORMER).filter_map(|staged| read(&staged.body).ok())
    }

    pub(super) fn add_former(&mut self, former: &Member) {
        self.staged.push(Staged { change: self.change, kind: FORMER, body: former.encode().to_vec() });
    }

    /// Forgets a former member.
    pub(super) fn strike_off(&mut self, node: NodeId) {
        let is_other =
            |staged: &Staged| !read::<Member>(&staged.body).is_ok_and(|former| former.node == node);
        self.staged.retain(|staged| staged.kind != FORMER || is_other(staged));
    }

    fn staged_of(&self, kind: u16) -> impl Iterator<Item = &Staged> {
        self.staged.iter().filter(move |staged| staged.kind == kind)
    }

    /// Returns the record of a kind that occurs at most once.
    pub(super) fn record<T: Wire>(&self, kind: u16) -> Option<T> {
        self.staged_of(kind).find_map(|staged| read(&staged.body).ok())
    }

    pub(super) fn has_record(&self, kind: u16) -> bool {
        self.staged_of(kind).next().is_some()
    }

    /// Replaces or removes the record of a kind that occurs at most once.
    pub(super) fn set_record<T: Wire>(&mut self, kind: u16, record: Option<&T>) {
        let at = self.staged.iter().position(|staged| staged.kind == kind);
        match (at, record.map(|record| record.encode().to_vec())) {
            (Some(at), Some(body)) => self.staged[at].body = body,
            (Some(at), None) => drop(self.staged.remove(at)),
            (None, Some(body)) => self.staged.push(Staged { change: ChangeId::default(), kind, body }),
            (None, None) => {}
        }
    }

    /// Sets the target. Drops moves that are already complete, which a plan computed during their handoff repeats.
    pub(super) fn set_target(&mut self, mut target: Vec<PlannedMove>) {
        let partitions = self.topology.placement.as_ref().map(|placement| &placement.partitions);
        target.retain(|planned| {
            let slots = partitions.and_then(|all| all.get(usize::from(planned.partition)));
            let entry = slots.and_then(|partition| partition.slots.get(usize::from(planned.slot)));
            !entry.is_some_and(|entry| entry.is_stable() && entry.owner.node == planned.node)
        });
        target.sort_unstable_by_key(|planned| (planned.partition, planned.slot));
        let change = self.staged_of(TARGET).next().map_or(self.change, |staged| staged.change);
        self.staged.retain(|staged| staged.kind != TARGET);
        if !target.is_empty() {
            self.staged.push(Staged { change, kind: TARGET, body: target.encode().to_vec() });
        }
    }

    /// Returns the placement after all committed moves. Every slot in it is stable.
    #[doc(hidden)]
    pub fn destined(&self) -> Option<Placement> {
        let mut placement = self.topology.placement.clone()?;
        for slot in placement.partitions.iter_mut().flat_map(|partition| &mut partition.slots) {
            *slot = SlotEntry::stable(slot.destined());
        }
        for planned in self.target() {
            let slot = placement.partitions.get_mut(usize::from(planned.partition));
            let slot = slot.and_then(|partition| partition.slots.get_mut(usize::from(planned.slot)));
            if let (Some(slot), Some(member)) = (slot, self.member(planned.node)) {
                *slot = SlotEntry::stable(member.occupant());
            }
        }
        Some(placement)
    }

    /// Returns the hash of a plan's inputs: members, staged changes and final owners. Handoff progress does not change
    /// it.
    #[doc(hidden)]
    pub fn basis(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("rondel 2: what a plan rests on");
        for member in &self.topology.members {
            hasher.update(&member.encode());
        }
        for wish in self.wishes() {
            hasher.update(&wish.encode());
        }
        if let Some(ring) = self.staged_ring() {
            hasher.update(&ring.encode());
        }
        for partition in self.destined().iter().flat_map(|placement| &placement.partitions) {
            for slot in &partition.slots {
                hasher.update(&slot.owner.node.0.to_le_bytes()).update(&slot.owner.store.0.to_le_bytes());
            }
        }
        hasher.finalize().into()
    }

    pub(super) fn stage(&mut self, stage: &Stage) -> Result<(), Refusal> {
        for node in stage.wish.nodes() {
            self.member_mut(node)?;
        }
        if self.wishes().len() >= WISHES_MAX {
            return refuse(format!(
                "{WISHES_MAX} changes wait for a plan already: commit or clear them first"
            ));
        }
        match &stage.wish {
            Wish::SetReplicas { replicas } => self.may_have_replicas(*replicas)?,
            Wish::Replace { old, new, .. } if old == new => return refuse("a member can't replace itself"),
            _ => {}
        }
        if let Some((leaver, _)) = stage.wish.leaver() {
            let member = self.member_mut(leaver)?;
            if matches!(member.status, MemberStatus::Leaving | MemberStatus::Exiting)
                && !stage.wish.is_forced()
            {
                return refuse(format!("`{}` is {} already", member.name, member.status));
            }
        }
        // A later change of the same thing replaces the earlier one.
        let same = |other: &Wish| {
            std::mem::discriminant(other) == std::mem::discriminant(&stage.wish)
                && other.nodes() == stage.wish.nodes()
                || other
                    .leaver()
                    .is_some_and(|(node, _)| stage.wish.leaver().is_some_and(|(new, _)| new == node))
        };
        let replaced: Vec<ChangeId> =
            self.wishes().into_iter().filter(|known| same(&known.wish)).map(|known| known.id).collect();
        self.staged.retain(|staged| !(staged.kind == WISH && replaced.contains(&staged.change)));
        self.staged.push(Staged { change: stage.id, kind: WISH, body: stage.encode().to_vec() });
        Ok(())
    }

    fn may_have_replicas(&self, replicas: u8) -> Result<(), Refusal> {
        let have = self.topology.replicas;
        if usize::from(replicas) > REPLICAS_MAX {
            return refuse(format!("a cluster keeps at most {REPLICAS_MAX} replicas"));
        }
        if replicas < have {
            return refuse(format!(
                "the cluster keeps {have} replicas, and can only get more: its rows may need them"
            ));
        }
        // Rows that were written with fewer slots than their `n_val` do not record that.
        if replicas > have && have < 3 {
            return refuse(format!(
                "a cluster that was bootstrapped with {have} replicas keeps them: its buckets were written \
                 with fewer replicas than they ask for"
            ));
        }
        Ok(())
    }

    pub(super) fn unstage(&mut self, id: Option<ChangeId>) -> Result<(), Refusal> {
        let before = self.staged.len();
        self.staged.retain(|staged| match (staged.kind, id) {
            (WISH | PLAN | RING, None) => false,
            (WISH, Some(id)) => staged.change != id,
            _ => true,
        });
        match id.is_some() && self.staged.len() == before {
            true => refuse("no such change is staged"),
            false => Ok(()),
        }
    }

    pub(super) fn put_plan(&mut self, plan: &Plan) -> Result<(), Refusal> {
        if plan.basis != self.basis() {
            return refuse(refusal_texts::PLAN_OUTDATED);
        }
        self.staged.retain(|staged| staged.kind != PLAN);
        self.staged.push(Staged { change: plan.id, kind: PLAN, body: plan.encode().to_vec() });
        Ok(())
    }

    /// Commits the plan: the ring is split and the membership changes at once, and the plan's moves are added to the target.
    pub(super) fn commit(&mut self, id: ChangeId) -> Result<(), Refusal> {
        let Some(plan) = self.plan().filter(|plan| plan.id == id) else {
            return refuse("there is no such plan: plan again, and commit what that shows");
        };
        if plan.basis != self.basis() {
            return refuse("the plan is stale: the cluster has changed since. Plan again");
        }
        self.split_as_staged()?;
        let wishes = self.wishes();
        for member in &mut self.topology.members {
            if member.status == MemberStatus::Joining {
                member.status = MemberStatus::Valid;
            }
        }
        for Stage { wish, .. } in &wishes {
            match wish {
                Wish::SetCapacity { node, capacity } => self.member_mut(*node)?.capacity = *capacity,
                Wish::SetZone { node, zone } => self.member_mut(*node)?.zone.clone_from(zone),
                Wish::Leave { node, .. } | Wish::Replace { old: node, .. } => {
                    self.member_mut(*node)?.status = MemberStatus::Leaving;
                }
                Wish::SetReplicas { replicas } => self.topology.replicas = *replicas,
            }
        }
        let planned = self.occupants_of(&plan.moves)?;
        self.add_slots(&planned);
        self.aim_at(&plan.moves);
        for (gone, _) in wishes.iter().filter_map(|stage| stage.wish.leaver()).filter(|(_, forced)| *forced) {
            self.force_out(gone, &planned)?;
        }
        self.choose_fallbacks(self.planned_fallback_count());
        self.topology.join_secret = None;
        self.staged.retain(|staged| !matches!(staged.kind, WISH | PLAN | RING));
        Ok(())
    }

    fn occupants_of(&self, moves: &[PlannedMove]) -> Result<BTreeMap<(u16, u8), Occupant>, Refusal> {
        let occupant = |planned: &PlannedMove| {
            let member = self.member(planned.node).ok_or(Refusal::NoSuchMember(planned.node))?;
            Ok(((planned.partition, planned.slot), member.occupant()))
        };
        moves.iter().map(occupant).collect()
    }

    /// Adds new slots, which are stable at once: no row has needed them yet, so there is nothing to hand off.
    fn add_slots(&mut self, planned: &BTreeMap<(u16, u8), Occupant>) {
        let replicas = self.topology.replicas;
        let partitions = self.topology.placement.iter_mut().flat_map(|placement| &mut placement.partitions);
        for (number, partition) in (0u16..).zip(partitions) {
            let have = u8::try_from(partition.slots.len()).unwrap_or(u8::MAX);
            for slot in have..replicas {
                if let Some(owner) = planned.get(&(number, slot)) {
                    partition.slots.push(SlotEntry::stable(*owner));
                    partition.ver.0 += 1;
                }
            }
        }
    }

    /// Adds these moves to the target. They replace earlier moves of the same slots.
    fn aim_at(&mut self, moves: &[PlannedMove]) {
        let moved: BTreeSet<(u16, u8)> =
            moves.iter().map(|planned| (planned.partition, planned.slot)).collect();
        let mut target = self.target();
        target.retain(|known| !moved.contains(&(known.partition, known.slot)));
        target.extend(moves);
        let owner = |planned: &PlannedMove| {
            let partition =
                self.topology.placement.as_ref()?.partitions.get(usize::from(planned.partition))?;
            Some(partition.slots.get(usize::from(planned.slot))?.destined().node)
        };
        target.retain(|planned| owner(planned).is_some_and(|owner| owner != planned.node));
        self.set_target(target);
    }

    /// Removes a permanently lost member. Its slots are rebuilt on their new owners.
    fn force_out(&mut self, gone: NodeId, planned: &BTreeMap<(u16, u8), Occupant>) -> Result<(), Refusal> {
        let former = self.member_mut(gone)?.clone();
        let store = former.occupant();
        self.drop_vote(store)?;
        self.bury(store, |partition, slot| planned.get(&(partition, slot)).copied());
        let taken = |planned: &PlannedMove| {
            let partition =
                self.topology.placement.as_ref()?.partitions.get(usize::from(planned.partition))?;
            let entry = partition.slots.get(usize::from(planned.slot))?;
            Some(entry.destined().node == planned.node)
        };
        let target: Vec<PlannedMove> =
            self.target().into_iter().filter(|planned| taken(planned) != Some(true)).collect();
        self.set_target(target);
        if self.is_involved(gone) {
            return refuse("the plan leaves slots with the lost member: plan again");
        }
        self.topology.members.retain(|member| member.node != gone);
        if self.format >= FORMAT_OF_FORMERS {
            self.add_former(&former);
        }
        Ok(())
    }

    pub(super) fn drop_wishes_of(&mut self, node: NodeId) {
        let named: Vec<ChangeId> = self
            .wishes()
            .into_iter()
            .filter(|stage| stage.wish.nodes().contains(&node))
            .map(|stage| stage.id)
            .collect();
        self.staged.retain(|staged| !(staged.kind == WISH && named.contains(&staged.change)));
    }
}

impl Wish {
    pub(super) fn is_forced(&self) -> bool {
        self.leaver().is_some_and(|(_, forced)| forced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        consensus::{
            AnyDelta, Change, Delta,
            fixtures::{genesis, member},
        },
        ring::PartitionSlots,
    };
    use rondel_proto::id::Ver;

    fn after(state: &DecidedState, deltas: &[AnyDelta]) -> DecidedState {
        state.next_of_any(ChangeId(u128::from(state.epoch.0) + 100), deltas).unwrap().1
    }

    /// Returns a state of two members, in which the first owns all slots and the second has been forcibly removed.
    fn taken_out(format: u32) -> DecidedState {
        let slots = vec![SlotEntry::stable(member(1).occupant()); 3];
        let bits = genesis(2).topology.bits;
        let placement = Placement { bits, partitions: vec![PartitionSlots { ver: Ver(1), slots }; 8] };
        let formed = [Delta::AddMember(member(2)), Delta::Form(placement), Delta::RaiseFormat(format)];
        let formed = after(&genesis(2), &formed.map(AnyDelta::Delta));
        let wish = Wish::Leave { node: member(2).node, forced: true };
        let staged = after(&formed, &[Change::Stage(Stage { id: ChangeId(7), wish }).into()]);
        let plan = Plan { id: ChangeId(8), basis: staged.basis(), moves: Vec::new() };
        let planned = after(&staged, &[Change::PutPlan(plan).into()]);
        after(&planned, &[Change::Commit(ChangeId(8)).into()])
    }

    #[test]
    fn who_is_taken_out_by_force_is_remembered_until_it_is_struck_off() {
        let state = taken_out(FORMAT_OF_FORMERS);
        assert_eq!(state.topology.members.len(), 1);
        let formers: Vec<Member> = state.formers().collect();
        assert_eq!(formers.iter().map(Member::occupant).collect::<Vec<_>>(), [member(2).occupant()]);
        let other = after(&state, &[Change::StrikeOff(member(1).node).into()]);
        assert_eq!(other.formers().count(), 1);
        let cleared = after(&other, &[Change::Unstage(None).into()]);
        assert_eq!(cleared.formers().count(), 1, "it is no wish");
        assert_eq!(after(&cleared, &[Change::StrikeOff(member(2).node).into()]).formers().count(), 0);
    }

    /// A node of the previous release must derive the same state from the same entry.
    #[test]
    fn the_format_before_remembers_nobody() {
        assert_eq!(taken_out(FORMAT_OF_FORMERS - 1).staged, []);
    }
}
