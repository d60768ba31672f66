//! Random plans, carried out step by step on the cluster state, with aborted moves and plans that overlap.

use super::*;
use crate::{
    consensus::{
        FORMAT_OF_SCALE, Step, StepKind, TakePlace,
        fixtures::{genesis, member},
    },
    env::Rng,
    ring::Phase,
};

struct Schedule {
    seed: u64,
    rng: Rng,
    state: DecidedState,
    /// The number of the node that joined last.
    newest: u8,
}

impl Schedule {
    fn new(seed: u64, members: u8) -> Self {
        let mut state = genesis(members.into());
        state.topology.members = (1..=members).map(member).collect();
        let claimants: Vec<Claimant> = state.topology.members.iter().map(claimant).collect();
        let placement = claim(&claimants, state.topology.bits, 3, None).unwrap();

        let mut schedule = Self { seed, rng: Rng::from_seed(seed), state, newest: members };
        schedule.apply(&[Delta::Form(placement).into(), Delta::RaiseFormat(FORMAT_OF_SCALE).into()]);
        schedule
    }

    fn new_id(&mut self) -> ChangeId {
        ChangeId(self.rng.u64().into())
    }

    /// Commits an entry, and checks that no node then serves two of the first three slots of a partition.
    fn apply(&mut self, deltas: &[AnyDelta]) {
        let id = self.new_id();
        let seed = self.seed;
        self.state = self.state.next_of_any(id, deltas).unwrap_or_else(|why| panic!("seed {seed}: {why}")).1;

        for partition in &self.state.topology.placement.as_ref().unwrap().partitions {
            // A slot that is being filled has no vote, and a moving slot needs both of its sides.
            let voting = partition.slots[..3].iter().filter(|slot| slot.phase != Phase::Fill);
            let holders: Vec<Occupant> = voting.flat_map(SlotEntry::write_set).collect();
            assert_eq!(distinct_prefix(&holders), holders.len(), "seed {seed}: {partition:?}");
        }
    }

    fn stage(&mut self, wish: Wish) {
        let id = self.new_id();
        self.apply(&[Change::Stage(Stage { id, wish }).into()]);
    }

    fn join(&mut self) -> NodeId {
        self.newest += 1;
        self.apply(&[Delta::AddMember(member(self.newest)).into()]);
        member(self.newest).node
    }

    /// Stages or makes a random change. The first member is the voter, and stays.
    fn change(&mut self) {
        let lost = lost_members(&self.state);
        let is_valid =
            |member: &&Member| member.status == MemberStatus::Valid && !lost.contains(&member.node);
        let valid: Vec<Member> = self.state.topology.members.iter().filter(is_valid).cloned().collect();
        let chosen = self.rng.choose(&valid[1..]).unwrap().clone();
        let node = chosen.node;
        let has_spare = valid.iter().filter(|member| member.capacity > 0).count() > 3;
        let forced = self.rng.chance(0.5) && has_spare;

        let wish = match self.rng.below(12) {
            0 | 1 => {
                self.join();
                return;
            }
            2..=4 => Wish::Leave { node, forced },
            5 => Wish::Replace { old: node, new: self.join(), forced },
            6 => Wish::Replace { old: node, new: valid[0].node, forced },
            7 | 8 => Wish::SetCapacity { node, capacity: *self.rng.choose(&[0, 30, 200, 500]).unwrap() },
            9 | 10 => Wish::SetZone { node, zone: format!("z{}", self.rng.below(3)) },
            _ if self.state.wishes().is_empty() => return self.rejoin(&chosen),
            _ => Wish::SetReplicas { replicas: 5.min(self.state.topology.replicas + 1) },
        };
        self.stage(wish);
    }

    /// Lets a member return with an empty disk.
    fn rejoin(&mut self, old: &Member) {
        self.newest += 1;
        let member = Member { name: old.name.clone(), ..member(self.newest) };
        let ended = Change::Steps(self.state.moves_towards(old.node));
        self.apply(&[ended.into(), Change::TakePlace(TakePlace { old: old.node, member }).into()]);
    }

    /// Plans and commits the staged changes, while earlier plans make progress in between.
    fn commit(&mut self) {
        let id = self.new_id();
        match plan(&self.state, id) {
            Ok(plan) => {
                self.apply(&[Change::PutPlan(plan).into()]);
                self.advance_a_little();
                self.apply(&[Change::Commit(id).into()]);
            }
            Err(PlanError::Nothing | PlanError::TooFewMembers { .. }) => {
                self.apply(&[Change::Unstage(None).into()])
            }
            Err(error) => panic!("seed {}: {error}", self.seed),
        }
    }

    fn advance_a_little(&mut self) {
        for _ in 0..self.rng.below(5) {
            self.advance();
        }
    }

    /// Takes a random permitted step in most partitions. Returns false if no step is permitted.
    fn advance(&mut self) -> bool {
        let targets: BTreeMap<_, _> =
            self.state.target().iter().map(|it| ((it.partition, it.slot), it.node)).collect();
        let mut steps = Vec::new();
        for (partition, slots) in (0u16..).zip(&self.state.topology.placement.as_ref().unwrap().partitions) {
            let target = |slot| targets.get(&(partition, slot)).copied();
            let order = MoveOrder::new(slots, target);
            for (slot, entry) in (0u8..).zip(&slots.slots) {
                let kind = match entry.phase {
                    Phase::Stable if target(slot).is_some() && order.may_open(slot.into()) => StepKind::Open,
                    Phase::Dual if self.rng.chance(0.3) => StepKind::Abort,
                    Phase::Dual => StepKind::Switch,
                    Phase::Switch | Phase::Fill if order.may_take(slot.into()) => StepKind::Settle,
                    _ => continue,
                };
                steps.push(Step { partition, slot, ver: slots.ver, kind });
            }
        }

        self.rng.shuffle(&mut steps);
        let mut steps = self.state.fitting(&steps);
        let can_advance = !steps.is_empty();
        steps.retain(|_| self.rng.chance(0.7));
        self.apply(&[Change::Steps(steps).into()]);
        can_advance
    }

    fn finish(&mut self) {
        while self.advance() {}
        assert_eq!(
            self.state.topology.placement,
            self.state.destined(),
            "seed {}: moves are stuck",
            self.seed
        );
    }
}

#[test]
fn no_step_of_any_plan_puts_two_of_three_replicas_on_one_node() {
    for seed in 0..300 {
        let mut schedule = Schedule::new(seed, 3 + u8::try_from(seed % 4).unwrap());
        for _ in 0..8 {
            for _ in 0..=schedule.rng.below(2) {
                schedule.change();
            }
            schedule.commit();
            schedule.advance_a_little();
        }
        schedule.finish();
    }
}

#[test]
fn a_capacity_change_moves_nothing_while_every_member_has_every_partition() {
    let mut schedule = Schedule::new(0, 3);
    schedule.stage(Wish::SetCapacity { node: member(1).node, capacity: 200 });
    assert_eq!(plan(&schedule.state, ChangeId(7)).unwrap().moves, []);
}

#[test]
fn a_plan_that_would_leave_two_owners_for_three_replicas_is_refused() {
    let [old, new] = [2, 3].map(|number| member(number).node);
    for wish in [Wish::SetCapacity { node: old, capacity: 0 }, Wish::Replace { old, new, forced: false }] {
        let mut schedule = Schedule::new(0, 3);
        schedule.stage(wish);
        assert_eq!(
            plan(&schedule.state, ChangeId(7)),
            Err(PlanError::TooFewMembers { members: 2, replicas: 3 })
        );
    }
}

#[test]
fn a_slot_that_is_added_for_a_higher_n_val_goes_to_another_node() {
    for seed in 0..50 {
        let mut schedule = Schedule::new(seed, 5);
        schedule.change();
        schedule.commit();
        schedule.advance_a_little();

        let id = schedule.new_id();
        schedule.apply(&with_replicas(&schedule.state, 4, id).unwrap());
        schedule.finish();
        assert_eq!(under_replicated(&schedule.state.destined().unwrap(), 4), 0, "seed {seed}");
    }
}
