//! Tests of the choice of fallbacks, and of draining.

use super::*;
use crate::consensus::{
    Change, ChangeId, Recovery, RingChange, Stage, Step, StepKind, Wish,
    fixtures::member,
    ring::tests::{after, committed, formed, placement, staged},
};
use rondel_proto::id::Lineage;

fn bounded(state: &DecidedState, count: Option<u8>) -> DecidedState {
    committed(&staged(state, RingChange::Fallbacks(count)))
}

fn release(state: &DecidedState, node: NodeId, since: Epoch) -> Result<DecidedState, Refusal> {
    let member = state.member(node).unwrap().occupant();
    after(state, &[Change::Release(Release { member, since, count: 5 }).into()])
}

fn all_released(state: &DecidedState) -> DecidedState {
    let draining = state.draining().into_iter();
    draining.fold(state.clone(), |state, (node, since)| release(&state, node, since).unwrap())
}

/// Checks that each node that a partition lists in `before` and not in `now` is draining, and that each partition with
/// other fallbacks has another `ver`.
fn assert_tracked(before: &DecidedState, now: &DecidedState) {
    let listed = |state: &DecidedState, position| {
        let (partition, slots) = placement(state).at(position);
        let fallbacks = state.fallback_lists().unwrap().lists.swap_remove(partition.index().into());
        let owners = slots.slots.iter().flat_map(|slot| slot.write_set()).map(|owner| owner.node);
        (slots.ver, owners.chain(fallbacks).collect::<BTreeSet<NodeId>>())
    };
    for (partition, _) in placement(now).iter() {
        let ((earlier_ver, earlier), (ver, nodes)) =
            (listed(before, partition.first()), listed(now, partition.first()));
        assert!(earlier == nodes || earlier_ver < ver, "{partition}");
        assert!(earlier.difference(&nodes).all(|node| now.draining().contains_key(node)), "{partition}");
    }
}

#[test]
fn fallbacks_are_no_owners_and_span_the_zones() {
    let state = bounded(&formed(12), Some(3));
    for ((_, slots), list) in placement(&state).iter().zip(state.fallback_lists().unwrap().lists) {
        let members = || list.iter().map(|node| state.member(*node).unwrap());
        assert_eq!(members().map(|member| &member.zone).collect::<BTreeSet<_>>().len(), 3);
        assert!(list.len() == 3 && !members().any(|member| slots.involves(member.occupant())));
    }
    assert_eq!(state.draining().len(), 12);
    let lifted = bounded(&all_released(&state), None);
    assert_eq!((lifted.fallback_lists(), lifted.released().len()), (None, 12));
}

#[test]
fn the_scores_of_fallbacks_never_change_over_releases() {
    let partition = Partition::at(5, crate::ring::Bits::DEFAULT).unwrap();
    assert_eq!(score(partition, NodeId(7 << 64 | 3)), 0x4e81_ed27_2c1d_14e7);
}

#[test]
fn every_node_that_a_change_takes_off_a_list_drains() {
    let before = all_released(&bounded(&formed(9), Some(2)));
    let wish = Wish::Leave { node: member(9).node, forced: false };
    let leaving = after(&before, &[Change::Stage(Stage { id: ChangeId(3), wish }).into()]).unwrap();
    let mut state = committed(&staged(&leaving, RingChange::Partitions(32)));
    assert_tracked(&before, &state);
    let planned = state.target()[0];
    for kind in [StepKind::Open, StepKind::Switch, StepKind::Settle] {
        let before = all_released(&state);
        let ver = placement(&before).partitions[usize::from(planned.partition)].ver;
        let step = Step { partition: planned.partition, slot: planned.slot, ver, kind };
        state = after(&before, &[Change::Steps(vec![step]).into()]).unwrap();
        assert_tracked(&before, &state);
    }
    assert_eq!(state.draining().len(), 1, "the former owner");
}

#[test]
fn a_release_is_refused_after_a_later_removal_from_a_list() {
    let wide = bounded(&formed(6), Some(3));
    let narrow = bounded(&wide, Some(1));
    let (node, since) = narrow.draining().into_iter().find(|(_, since)| *since == narrow.epoch).unwrap();
    assert!(release(&narrow, node, wide.draining()[&node]).is_err());
    assert!(!release(&narrow, node, since).unwrap().draining().contains_key(&node));
}

#[test]
fn every_member_drains_after_a_recovery() {
    let state = all_released(&bounded(&formed(6), Some(1)));
    let (epoch, root, survivors) = (state.epoch, state.root(), vec![member(1).node]);
    let recovery = Recovery { lineage: Lineage(9), change: ChangeId(9), epoch, root, survivors };
    assert_eq!((state.draining().len(), state.recovered(&recovery).unwrap().draining().len()), (0, 6));
}
