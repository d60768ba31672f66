//! Tests of staging, planning and committing a split.

use super::*;
use crate::{
    consensus::{
        AnyDelta, Change, ChangeId, Delta, Member, PlannedMove, Stage, Step, StepKind, Wish,
        fixtures::{genesis, member},
    },
    membership::planning,
    ring::{Claimant, Phase, claim},
};

pub(in crate::consensus) fn after(
    state: &DecidedState,
    deltas: &[AnyDelta],
) -> Result<DecidedState, Refusal> {
    let (entry, after) = state.next_of_any(ChangeId(u128::from(state.epoch.0) + 100), deltas)?;
    assert_eq!(state.apply(&entry).as_ref(), Ok(&after), "every member derives the same state");
    Ok(after)
}

/// Returns a formed cluster of format 7 with 8 partitions, whose members are spread over three zones.
pub(in crate::consensus) fn formed(members: u8) -> DecidedState {
    let mut state = genesis(members.into());
    let zoned = |number: u8| Member { zone: format!("z{}", number % 3), ..member(number) };
    state.topology.members = (1..=members).map(zoned).collect();
    let claimant =
        |it: &Member| Claimant { node: it.node, store: it.store, capacity: 100, zone: it.zone.clone() };
    let claimants: Vec<Claimant> = state.topology.members.iter().map(claimant).collect();
    let placement = claim(&claimants, state.topology.bits, 3, None).unwrap();
    after(&state, &[Delta::Form(placement).into(), Delta::RaiseFormat(FORMAT_OF_SCALE).into()]).unwrap()
}

pub(in crate::consensus) fn staged(state: &DecidedState, change: RingChange) -> DecidedState {
    after(state, &[Change::StageRing(change.into()).into()]).unwrap()
}

pub(in crate::consensus) fn committed(state: &DecidedState) -> DecidedState {
    let plan = planning::plan(state, ChangeId(7)).unwrap();
    after(state, &[Change::PutPlan(plan).into(), Change::Commit(ChangeId(7)).into()]).unwrap()
}

pub(in crate::consensus) fn placement(state: &DecidedState) -> &Placement {
    state.topology.placement.as_ref().unwrap()
}

#[test]
fn children_have_their_parents_owners_and_the_highest_version_plus_one() {
    let mut before = formed(5);
    before.topology.placement.as_mut().unwrap().partitions[6].ver = Ver(41);
    let split = committed(&staged(&before, RingChange::Partitions(64)));
    assert_eq!((split.topology.bits.count(), placement(&split).check()), (64, Ok(())));
    for (child, slots) in placement(&split).iter() {
        assert_eq!((slots.ver, &slots.slots), (Ver(42), &placement(&before).at(child.first()).1.slots));
    }
    assert!(split.target().iter().any(|planned| planned.partition >= 8), "the moves refer to the children");
    assert_eq!(split.ring_changes(), []);
}

/// Delays the `Switch` step of partition 1 at `ver` 2 until after a split. Index 1 then is a child of partition 0, and
/// a new move has just opened there.
#[test]
fn a_step_that_is_delayed_past_a_split_does_not_switch_another_range() {
    let mut state = formed(4);
    let open = |state: &mut DecidedState| {
        let slots = &placement(state).partitions[1];
        let node = state.topology.members.iter().find(|it| !slots.involves(it.occupant())).unwrap().node;
        let step = Step { partition: 1, slot: 0, ver: slots.ver, kind: StepKind::Open };
        state.set_target(vec![PlannedMove { partition: 1, slot: 0, node }]);
        state.take_steps(&[step]);
    };
    let step = |ver, kind| Step { partition: 1, slot: 0, ver: Ver(ver), kind };
    state.topology.placement.as_mut().unwrap().partitions[1].ver = Ver(1);
    open(&mut state);
    let delayed = step(2, StepKind::Switch);
    state.take_steps(&[delayed, step(3, StepKind::Settle)]);
    assert!(placement(&state).partitions[1].is_stable());
    state.topology.bits = Bits::of_count(16).unwrap();
    state.topology.placement = Some(split(placement(&state), state.topology.bits));
    open(&mut state);
    state.take_steps(&[delayed]);
    assert_eq!(placement(&state).partitions[1].slots[0].phase, Phase::Dual);
}

#[test]
fn staging_a_split_makes_a_plan_stale_and_survives_an_increase_of_replicas() {
    let bounded = staged(&formed(4), RingChange::Fallbacks(Some(2)));
    let plan = planning::plan(&bounded, ChangeId(7)).unwrap();
    let both = staged(&after(&bounded, &[Change::PutPlan(plan).into()]).unwrap(), RingChange::Partitions(16));
    assert!(after(&both, &[Change::Commit(ChangeId(7)).into()]).unwrap_err().to_string().contains("stale"));
    let raised = after(&both, &planning::with_replicas(&both, 4, ChangeId(9)).unwrap()).unwrap();
    assert_eq!((raised.topology.replicas, raised.topology.bits.count()), (4, 8));
    assert_eq!((raised.ring_changes(), raised.fallback_count()), (both.ring_changes(), None));
}

#[test]
fn a_split_is_not_combined_with_a_forced_removal() {
    let wish = Wish::Leave { node: member(4).node, forced: true };
    let state = after(&formed(4), &[Change::Stage(Stage { id: ChangeId(3), wish }).into()]).unwrap();
    let refusal = planning::plan(&staged(&state, RingChange::Partitions(16)), ChangeId(7)).unwrap_err();
    assert!(refusal.to_string().contains("`rondel cluster partitions 8`"), "{refusal}");
}

#[test]
fn versions_listed_before_a_split_are_raised_in_all_children() {
    let before = formed(3);
    let split = committed(&staged(&before, RingChange::Partitions(32)));
    let raise = RaiseVersions { partitions: vec![2], by: 256 };
    assert!(after(&split, &[Change::RaiseVersions(raise.clone()).into()]).is_err());
    let raised =
        after(&split, &[Change::raising(raise, before.topology.bits, before.format).into()]).unwrap();
    let high = placement(&raised).iter().filter(|(_, slots)| slots.ver.0 > 256).map(|(at, _)| at.index());
    assert_eq!(high.collect::<Vec<_>>(), [8, 9, 10, 11]);
}

#[test]
fn member_1025_is_refused() {
    let mut state = formed(3);
    let numbered = |number: u128| Member { node: rondel_proto::id::NodeId(number), ..member(9) };
    state.topology.members.extend((1_000..2_020).map(numbered));
    let full = after(&state, &[Delta::AddMember(member(4)).into()]).unwrap();
    assert_eq!(full.topology.members.len(), 1_024);
    let refusal = after(&full, &[Delta::AddMember(member(5)).into()]).unwrap_err();
    assert_eq!(refusal.to_string(), "the cluster has 1024 members, and at most 1024 are possible");
}
