//! An exhaustive model of automatic removals, on the production transitions of the cluster state.
//!
//! Two nodes each believe that they decide, and that another member is overdue: their clocks and failure detectors may be
//! arbitrarily wrong. Either may pause between its plan and its commit, while an operator acts and rebuilds finish.

use super::{policy::StoredPolicy, removal};
use crate::{
    consensus::{
        AnyDelta, Change, ChangeId, DecidedState, Delta, FORMAT_OF_FORMERS, Stage, Wish,
        state_tests::{genesis, member},
    },
    ring::{Claimant, Phase, claim},
};

const STEPS_MAX: u32 = 5;

#[derive(Clone)]
struct World {
    state: DecidedState,
    /// Each proposer's entry, and the policy under which it was planned.
    proposals: [Option<(Vec<AnyDelta>, StoredPolicy)>; 2],
}

impl World {
    fn new(members: u8) -> Self {
        let mut state = genesis(members.into());
        state.topology.members = (1..=members).map(member).collect();
        let claimants = (1..=members).map(member).map(|it| Claimant {
            node: it.node,
            store: it.store,
            capacity: 100,
            zone: it.zone,
        });
        let placement = claim(&claimants.collect::<Vec<_>>(), state.topology.bits, 3, None).unwrap();

        let policy = StoredPolicy { after_s: Some(60), ..StoredPolicy::default() };
        let formed = [
            Delta::Form(placement),
            Delta::RaiseFormat(FORMAT_OF_FORMERS),
            Delta::PutProperties(policy.to_set()),
        ];
        Self { state, proposals: [None, None] }.after(&formed.map(AnyDelta::from)).unwrap()
    }

    fn next_id(&self) -> ChangeId {
        ChangeId(1_000 + u128::from(self.state.epoch.0))
    }

    fn after(&self, deltas: &[AnyDelta]) -> Option<Self> {
        let (_, state) = self.state.next_of_any(self.next_id(), deltas).ok()?;
        Some(Self { state, proposals: self.proposals.clone() })
    }

    fn operator_steps(&self) -> impl Iterator<Item = Self> {
        let policy = StoredPolicy::of(&self.state);
        let toggled =
            StoredPolicy { is_maintenance: !policy.is_maintenance, nonce: policy.nonce + 1, ..policy };
        let wish = Wish::SetCapacity { node: member(1).node, capacity: 7 };
        let staging = if self.state.wishes().is_empty() {
            Change::Stage(Stage { id: self.next_id(), wish })
        } else {
            Change::Unstage(None)
        };

        [Delta::PutProperties(toggled.to_set()).into(), staging.into()]
            .into_iter()
            .filter_map(|delta| self.after(&[delta]))
    }

    fn finish_rebuild(&self) -> Option<Self> {
        let mut next = self.clone();
        next.state.topology.placement = self.state.destined();
        (next.state != self.state).then_some(next)
    }

    fn proposer_step(&self, proposer: u8) -> Option<Self> {
        let mut next = self.clone();
        let proposal = &mut next.proposals[usize::from(proposer)];
        let Some((deltas, policy)) = proposal.take() else {
            let planned = removal::plan(&self.state, member(2 + proposer).node, self.next_id()).ok()?;
            *proposal = Some((planned.deltas, StoredPolicy::of(&self.state)));
            return Some(next);
        };
        let Some(removed) = next.after(&deltas) else { return Some(next) };

        assert!(
            !policy.is_maintenance && policy == StoredPolicy::of(&self.state),
            "a removal has ignored a maintenance"
        );
        assert!(self.state.wishes().is_empty(), "a removal has committed an operator's change");
        assert!(self.finish_rebuild().is_none(), "two removals overlap");
        for partition in &removed.state.topology.placement.as_ref().unwrap().partitions {
            assert!(
                partition.slots.iter().filter(|slot| slot.phase != Phase::Fill).count() >= 2,
                "a majority is lost"
            );
        }
        Some(removed)
    }

    /// Returns the fewest members that any run leaves.
    fn explore(&self, steps: u32) -> usize {
        let members = self.state.topology.members.len();
        if steps == 0 {
            return members;
        }

        let successors = self
            .operator_steps()
            .chain(self.finish_rebuild())
            .chain(self.proposer_step(0))
            .chain(self.proposer_step(1));
        successors.map(|next| next.explore(steps - 1)).fold(members, usize::min)
    }
}

#[test]
fn no_interleaving_removes_two_members_at_once_or_one_during_maintenance() {
    for members in [3, 4, 5] {
        assert_eq!(World::new(members).explore(STEPS_MAX), 3, "of {members} members");
    }
}

#[test]
fn a_paused_rebalancing_commits_no_draft_and_is_not_applied_twice() {
    let newcomer = crate::consensus::Member { status: crate::consensus::MemberStatus::Joining, ..member(5) };
    let joined = World::new(4).after(&[Delta::AddMember(newcomer).into()]).unwrap();
    let plan = |id| crate::node::membership::rebalancing::plan(&joined.state, &[].into(), ChangeId(id));
    let paused = plan(7).unwrap().unwrap().deltas;

    for world in joined.operator_steps().flat_map(|world| world.operator_steps().collect::<Vec<_>>()) {
        assert_eq!(world.after(&paused).is_some(), world.state.wishes().is_empty());
    }
    let rival = plan(8).unwrap().unwrap().deltas;
    assert!(joined.after(&rival).unwrap().after(&paused).is_none());
}
