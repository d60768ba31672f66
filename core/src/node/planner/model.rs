//! An exhaustive model of the automatic changes, on the production planner and transitions of the cluster state.
//!
//! Members die, nodes join, namesakes take places, handoff advances and an operator acts. Two nodes each believe that they
//! decide, and either may pause between its draft and its commit. Timers are absent, since a wrong clock can make any change due.

use super::{ClusterDescription, MemberChange, MemberDescription, PlanObstacle, UnsafeStopError, draft};
use crate::{
    caspaxos::Quorums,
    consensus::{
        AnyDelta, Change, ChangeId, DecidedState, Delta, FORMAT_OF_FINALIZE, Member, MemberStatus, Presence,
        Stage, Step, StepKind, TakePlace, Wish,
        fixtures::{genesis, member},
    },
    membership::planning,
    node::{ReplicaFault, availability::policy::StoredPolicy},
    ring::{Claimant, PartitionSlots, Phase, claim},
};
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

const STEPS_MAX: u32 = 4;

#[derive(Clone)]
struct World {
    state: DecidedState,
    dead: BTreeSet<NodeId>,
    /// The number of the next new node.
    next_node: u8,
    /// Each proposer's entry, and the policy under which it was drafted.
    proposals: [Option<(Vec<AnyDelta>, StoredPolicy)>; 2],
}

/// How a run ends once only the cluster itself acts.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    Whole,
    Waits(String),
}

impl World {
    fn new(zones: &[&str]) -> Self {
        let members =
            (1..).zip(zones).map(|(number, zone)| Member { zone: (*zone).into(), ..member(number) });
        let mut state = genesis(zones.len().try_into().unwrap());
        state.topology.members = members.collect();
        let claimants = state.topology.members.iter().map(|it| Claimant {
            node: it.node,
            store: it.store,
            capacity: 100,
            zone: it.zone.clone(),
        });
        let placement = claim(&claimants.collect::<Vec<_>>(), state.topology.bits, 3, None).unwrap();

        let policy = StoredPolicy { after_s: Some(60), ..StoredPolicy::default() };
        let formed = [
            Delta::Form(placement),
            Delta::RaiseFormat(FORMAT_OF_FINALIZE),
            Delta::PutProperties(policy.to_set()),
        ];
        let world = Self { state, dead: BTreeSet::new(), next_node: 10, proposals: [None, None] };
        world.after(&formed.map(AnyDelta::from)).unwrap()
    }

    fn next_id(&self) -> ChangeId {
        ChangeId(u128::from(self.state.epoch.0) << 16)
    }

    fn after(&self, deltas: &[AnyDelta]) -> Option<Self> {
        let (_, state) = self.state.next_of_any(self.next_id(), deltas).ok()?;
        Some(Self { state, ..self.clone() })
    }

    fn partitions(&self) -> &[PartitionSlots] {
        &self.state.topology.placement.as_ref().unwrap().partitions
    }

    fn dead_members(&self) -> Vec<NodeId> {
        self.dead.iter().copied().filter(|node| self.state.member(*node).is_some()).collect()
    }

    fn describe(&self) -> ClusterDescription {
        let describe = |member: &Member| {
            let is_dead = self.dead.contains(&member.node);
            let description = MemberDescription {
                fault: is_dead.then_some(ReplicaFault::Down),
                sees_down: (!is_dead).then(|| self.dead_members()),
                has_sole_replicas: Some(false),
                spare_bytes: Some(1 << 40),
                ..MemberDescription::default()
            };
            (member.node, description)
        };
        let members = self.state.topology.members.iter().map(describe).collect();
        ClusterDescription { state: Arc::new(self.state.clone()), members, replica_moves: Vec::new() }
    }

    fn killing(&self, node: NodeId) -> Self {
        Self { dead: self.dead.iter().copied().chain([node]).collect(), ..self.clone() }
    }

    fn joined(&self, zone: &str) -> Self {
        let newcomer = Member { zone: zone.into(), ..member(self.next_node) };
        Self { next_node: self.next_node + 1, ..self.after(&[Delta::AddMember(newcomer).into()]).unwrap() }
    }

    fn namesake_step(&self, old: NodeId) -> Option<Self> {
        let Member { name, zone, .. } = self.state.member(old)?.clone();
        let place = TakePlace { old, member: Member { name, zone, ..member(self.next_node) } };
        let deltas = [Change::Steps(self.state.moves_towards(old)).into(), Change::TakePlace(place).into()];

        let next = self.after(&deltas).filter(|_| self.describe().obstacle_to_namesake(old).is_none())?;
        assert!(next.state.formers().any(|former| former.node == old), "a displaced node is forgotten");
        next.assert_majorities();
        Some(Self { next_node: self.next_node + 1, ..next })
    }

    fn operator_steps(&self) -> impl Iterator<Item = Self> {
        let policy = StoredPolicy::of(&self.state);
        let toggled =
            StoredPolicy { is_maintenance: !policy.is_maintenance, nonce: policy.nonce + 1, ..policy };
        let wish = Wish::SetCapacity { node: member(1).node, capacity: 7 };
        let staging = match self.state.wishes().is_empty() {
            true => Change::Stage(Stage { id: self.next_id(), wish }),
            false => Change::Unstage(None),
        };

        [Delta::PutProperties(toggled.to_set()).into(), staging.into()]
            .into_iter()
            .filter_map(|delta| self.after(&[delta]))
    }

    /// Takes one step in each partition in which the living members can. A fill needs all other owners.
    fn handoff_step(&self) -> Option<Self> {
        let is_alive = |node: NodeId| !self.dead.contains(&node);
        let target = self.state.target();

        let mut steps = Vec::new();
        for (partition, slots) in (0u16..).zip(self.partitions()) {
            let sources_live =
                slots.slots.iter().all(|it| is_alive(it.read_node().unwrap_or(it.destined()).node));
            for (slot, entry) in (0u8..).zip(&slots.slots) {
                let planned = target.iter().find(|it| (it.partition, it.slot) == (partition, slot));
                let both_live = entry.write_set().all(|holder| is_alive(holder.node));
                let kind = match entry.phase {
                    Phase::Stable if both_live && planned.is_some_and(|it| is_alive(it.node)) => {
                        StepKind::Open
                    }
                    Phase::Dual if both_live => StepKind::Switch,
                    Phase::Dual => StepKind::Abort,
                    Phase::Switch if is_alive(entry.owner.node) => StepKind::Settle,
                    Phase::Fill if sources_live => StepKind::Settle,
                    _ => continue,
                };
                steps.push(Step { partition, slot, ver: slots.ver, kind });
            }
        }

        let steps = self.state.fitting(&steps);
        self.after(&[Change::Steps(steps.clone()).into()]).filter(|_| !steps.is_empty())
    }

    /// Returns the change that the planner approves, or the reason to wait.
    fn decide(&self, overdue: &[NodeId]) -> Result<Option<MemberChange>, String> {
        let change = match overdue {
            [] => draft::rebalancing(&self.state, &BTreeMap::new(), self.next_id()),
            _ => draft::removal(&self.state, overdue, self.next_id()).map(Some),
        };
        let change = change.map_err(|error| error.to_string())?;

        match change.iter().flat_map(|change| self.describe().obstacles(change)).next() {
            Some(obstacle) => Err(obstacle.to_string()),
            None => Ok(change),
        }
    }

    /// The first proposer takes all dead members for overdue, and the second only the last.
    fn proposer_step(&self, proposer: usize) -> Option<Self> {
        let mut next = self.clone();
        let Some((deltas, policy)) = next.proposals[proposer].take() else {
            let dead = self.dead_members();
            let overdue = &dead[dead.len().saturating_sub(1) * proposer..];
            next.proposals[proposer] =
                Some((self.decide(overdue).ok()??.deltas, StoredPolicy::of(&self.state)));
            return Some(next);
        };
        let Some(changed) = next.after(&deltas) else { return Some(next) };

        assert!(
            policy == StoredPolicy::of(&self.state) && !policy.is_maintenance,
            "a maintenance is ignored"
        );
        assert!(self.state.wishes().is_empty(), "an operator's change is committed");
        changed.assert_majorities();
        Some(changed)
    }

    /// A write is acknowledged by two of three replicas, so a fill finds it only if two are complete.
    fn assert_majorities(&self) {
        let has_majority = |partition| Quorums::new(partition, 3).can_accept(|_| true);
        assert!(self.partitions().iter().all(has_majority), "an acknowledged write is given up");
    }

    /// Lets the cluster act alone until nothing changes.
    fn ending(&self) -> Ending {
        let mut world = self.clone();
        loop {
            if let Some(next) = world.handoff_step() {
                world = next;
                continue;
            }
            match world.decide(&world.dead_members()) {
                Ok(Some(change)) => world = world.after(&change.deltas).unwrap(),
                Ok(None) => break,
                Err(reason) => return world.justified(reason),
            }
        }

        let placement = world.state.topology.placement.as_ref().unwrap();
        assert_eq!(world.state.destined().as_ref(), Some(placement), "handoff is stuck without a reason");
        assert_eq!(planning::under_replicated(placement, 3), 0);
        assert!(world.state.topology.members.iter().all(|member| member.status == MemberStatus::Valid));
        Ending::Whole
    }

    /// Checks a reason to wait against the facts, without the planner.
    fn justified(&self, reason: String) -> Ending {
        let members = &self.state.topology.members;
        let living = || members.iter().filter(|member| !self.dead.contains(&member.node));
        let dead_holders = self.dead_members().into_iter().filter(|node| self.state.is_involved(*node));
        let is_lost = |slot: &&crate::ring::SlotEntry| {
            slot.phase == Phase::Fill || self.dead.contains(&slot.owner.node)
        };

        let causes = [
            ("maintenance", StoredPolicy::of(&self.state).is_maintenance),
            ("staged", !self.state.wishes().is_empty()),
            ("too few nodes", living().count() < 3),
            ("another member is unhealthy", dead_holders.count() > 1),
            ("majority", self.partitions().iter().any(|it| it.slots.iter().filter(is_lost).count() > 1)),
            ("zone", members.iter().any(|dead| living().all(|member| member.zone != dead.zone))),
            ("can't leave", living().count() == 0),
        ];
        let cause = causes.into_iter().find(|(words, holds)| *holds && reason.contains(words));
        Ending::Waits(cause.unwrap_or_else(|| panic!("an untrue reason: {reason}")).0.into())
    }

    fn explore(&self, steps: u32, seen: &mut BTreeSet<String>, endings: &mut BTreeSet<Ending>) {
        let proposals = self.proposals.each_ref().map(Option::is_some);
        if seen.insert(format!("{} {:?} {proposals:?}", self.state.root(), self.dead)) {
            endings.insert(self.ending());
        }
        if steps == 0 {
            return;
        }

        // The first member is the only voter, which an operator would have to replace.
        let mortal = [member(2).node, member(3).node, member(10).node].into_iter();
        let mortal = mortal.filter(|node| self.state.member(*node).is_some() && !self.dead.contains(node));
        let successors = (self.operator_steps())
            .chain(mortal.map(|node| self.killing(node)))
            .chain((self.next_node == 10).then(|| self.joined(&self.state.topology.members[1].zone)))
            .chain(self.dead_members().into_iter().filter_map(|old| self.namesake_step(old)))
            .chain(self.handoff_step())
            .chain(self.proposer_step(0))
            .chain(self.proposer_step(1));
        successors.for_each(|next| next.explore(steps - 1, seen, endings));
    }
}

#[test]
fn no_interleaving_gives_up_a_write_and_each_ends_whole_or_with_a_true_reason() {
    let mut endings = BTreeSet::new();
    for zones in [&["a"; 3][..], &["a"; 4], &["a", "a", "b", "c"]] {
        let world = World::new(zones);
        let growing = world.joined("a").proposer_step(0).unwrap().proposer_step(0).unwrap();
        for start in [world.killing(member(2).node), growing.handoff_step().unwrap()] {
            start.explore(STEPS_MAX, &mut BTreeSet::new(), &mut endings);
        }
    }

    let waits = ["another member is unhealthy", "maintenance", "majority", "staged", "too few nodes", "zone"];
    let expected = waits.into_iter().map(|reason| Ending::Waits(reason.into())).chain([Ending::Whole]);
    assert_eq!(endings, expected.collect());
}

#[test]
fn a_node_that_has_joined_replaces_a_dead_member() {
    let world = World::new(&["a", "b", "c"]).killing(member(3).node);

    assert_eq!(world.ending(), Ending::Waits("too few nodes".into()));
    assert_eq!(world.joined("a").ending(), Ending::Waits("zone".into()));
    assert_eq!(world.joined("c").ending(), Ending::Whole);
}

#[test]
fn a_voter_that_is_needed_until_others_get_their_votes_is_told_to_wait() {
    let voter = member(1).node;
    let verdict = |world: &World| world.describe().may_stop(voter, true);
    assert_eq!(verdict(&World::new(&["a"; 2])), Err(UnsafeStopError::NoRedundancy));

    let world = World::new(&["a"; 3]);
    assert_eq!(world.state.voters.len(), 1);
    assert_eq!(verdict(&world), Err(UnsafeStopError::NotYet(vec!["the set of voters is changing".into()])));

    let added = world.state.better_voters(|_| Presence::Here);
    assert_eq!(
        verdict(&world.after(&Vec::from_iter(added.into_iter().map(AnyDelta::from))).unwrap()),
        Ok(())
    );
}

#[test]
fn the_only_relay_may_neither_stop_nor_leave() {
    let world = World::new(&["a"; 4]);
    let [one, two, three, four] = [1, 2, 3, 4].map(|number| member(number).node);
    let mut cluster = world.describe();
    cluster.members.get_mut(&one).unwrap().relayed = vec![two];
    assert_eq!(cluster.may_stop(three, true), Ok(()));

    cluster.members.get_mut(&four).unwrap().relayed = vec![two];
    let obstacle = PlanObstacle::OnlyRelay { relay: "n3".into(), ends: ["n1".into(), "n2".into()] };
    assert_eq!(cluster.may_stop(three, true).unwrap_err().to_string(), obstacle.to_string());

    let leave = Stage { id: ChangeId(7), wish: Wish::Leave { node: three, forced: false } };
    let staged = world.after(&[Change::Stage(leave).into()]).unwrap().state;
    let change = MemberChange::of_plan(&staged, planning::plan(&staged, ChangeId(8)).unwrap()).unwrap();
    assert_eq!(cluster.obstacles(&change), [obstacle]);
}
