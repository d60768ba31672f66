//! A seeded model of counter folding, on the real merge and updates.
//!
//! Three owners and a fallback take increments and removals, restart, lose unsynced writes, and exchange delayed replicas.
//! A coordinator runs the rounds of pruning, one reply at a time. Each replica has a *twin* that takes the same plans, but
//! never folds or prunes: both must always show the same counters. Each rule is then left out, and must be missed.

use super::*;
use crate::{
    facts::{Draft, forget, history, merge},
    kinds::count,
};
use rondel_core::{env::Rng, vnode::Merged};
use std::collections::BTreeMap;

const OWNERS: usize = 3;
const FALLBACK: usize = OWNERS;
const FIELDS: [&[u8]; 2] = [b"a", b"b"];
/// The steps for which a message is in flight at most, and the pause between the last two rounds.
const FLIGHT_STEPS: u64 = 4;
/// The steps for which a client keeps a context at most.
const GRACE_STEPS: u64 = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FoldRule {
    SealShares,
    ReserveDot,
    WaitForContexts,
    AskEveryMember,
    CompareInput,
    SkipOldReplicas,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct TwinReplica {
    real: Facts,
    twin: Facts,
}

#[derive(Debug)]
struct WrongSum;

struct FoldModel {
    rng: Rng,
    omitted: Option<FoldRule>,
    now: u64,
    replicas: [TwinReplica; OWNERS + 1],
    actors: [u64; OWNERS + 1],
    /// The time of arrival, the receiver and the replica.
    in_flight: Vec<(u64, usize, TwinReplica)>,
    /// What clients have read, and when.
    reads: Vec<(u64, TwinReplica)>,
    /// Old copies: backups, snapshots of disks, and the replicas of a cluster whose link was paused.
    copies: Vec<Facts>,
    folds: usize,
}

fn merged(held: &Facts, incoming: &Facts) -> Facts {
    match merge(&Msg::new(held), &Msg::new(incoming)) {
        Merged::Held => held.clone(),
        Merged::Incoming => incoming.clone(),
        Merged::Both(both) => both,
    }
}

fn sums(value: &Facts) -> BTreeMap<&[u8], u64> {
    let mut sums = BTreeMap::new();
    value.facts.iter().for_each(|fact| *sums.entry(&fact.place[..]).or_default() += fact.totals().unwrap().0);
    sums
}

impl TwinReplica {
    fn absorb(&mut self, other: &Self) {
        *self = Self { real: merged(&self.real, &other.real), twin: merged(&self.twin, &other.twin) };
    }
}

impl FoldModel {
    fn run(seed: u64, omitted: Option<FoldRule>) -> Result<usize, WrongSum> {
        let mut model = Self {
            rng: Rng::from_seed(seed),
            omitted,
            now: 0,
            replicas: Default::default(),
            actors: [0, 1, 2, 3],
            in_flight: Vec::new(),
            reads: Vec::new(),
            copies: Vec::new(),
            folds: 0,
        };
        for _ in 0..4 {
            model.wait(15)?;
            model.plan_fold()?;
            model.finish_fold()?;
        }
        model.merge_old_copies()?;
        Ok(model.folds)
    }

    fn obeys(&self, rule: FoldRule) -> bool {
        self.omitted != Some(rule)
    }

    fn wait(&mut self, steps: u64) -> Result<(), WrongSum> {
        for _ in 0..steps {
            self.step();
            if self.replicas.iter().any(|replica| sums(&replica.real) != sums(&replica.twin)) {
                return Err(WrongSum);
            }
        }
        Ok(())
    }

    fn step(&mut self) {
        self.now += 1;
        self.reads.retain(|(at, _)| self.now < at + GRACE_STEPS);
        for (_, node, replica) in self.in_flight.extract_if(.., |(at, ..)| *at <= self.now) {
            self.replicas[node].absorb(&replica);
        }

        let node = if self.rng.chance(0.05) { FALLBACK } else { self.rng.index(OWNERS) };
        match self.rng.below(20) {
            0..8 => self.update(node, false),
            8 => self.update(node, true),
            9..12 => self.actors[node] = self.rng.u64(),
            12..14 => self.reads.push((self.now, self.replicas[node % OWNERS].clone())),
            14 => self.copies.push(self.replicas[node].real.clone()),
            15..18 => self.replicate(node),
            _ => {
                let hinted = std::mem::take(&mut self.replicas[FALLBACK]);
                self.replicas[node % OWNERS].absorb(&hinted);
                self.actors[FALLBACK] = self.rng.u64();
            }
        }
    }

    fn update(&mut self, node: usize, removes: bool) {
        let field = FIELDS[self.rng.index(FIELDS.len())];
        let dot =
            Dot { actor: Actor { incarnation: Incarnation(self.actors[node]), birth: 1 }, counter: self.now };
        let read = self.rng.choose(&self.reads).map(|(_, read)| read.clone()).filter(|_| removes);
        let before = self.replicas[node].clone();

        let apply = |held: &Facts, read: Option<&Facts>| {
            let context = read.map(|read| match self.obeys(FoldRule::ReserveDot) {
                true => Msg::new(read).causal_context(),
                false => read.vector.clone(),
            });
            let mut visible = held.clone();
            visible.removed.retain(|_| removes || self.obeys(FoldRule::SealShares));

            let mut draft = Draft::new(visible, dot, context);
            if removes {
                draft.remove(field)
            } else {
                count(&mut draft, field.to_vec(), 1).unwrap()
            }
            merged(held, &draft.finish())
        };
        self.replicas[node] = TwinReplica {
            real: apply(&before.real, read.as_ref().map(|read| &read.real)),
            twin: apply(&before.twin, read.as_ref().map(|read| &read.twin)),
        };
        self.replicate(node);

        // The coordinator loses power before its own disk has the update.
        if self.rng.chance(0.1) {
            self.replicas[node] = before;
            self.actors[node] = self.rng.u64();
        }
    }

    fn replicate(&mut self, sender: usize) {
        for node in 0..=FALLBACK {
            if self.rng.chance(if node == FALLBACK { 0.05 } else { 0.4 }) {
                self.in_flight.push((
                    self.now + 1 + self.rng.below(FLIGHT_STEPS),
                    node,
                    self.replicas[sender].clone(),
                ));
            }
        }
    }

    /// Returns the dots that all members confirm. The first one proposes them.
    fn ask(&mut self, dots_of: fn(&ArchivedFacts) -> Vec<Dot>) -> Result<Vec<Dot>, WrongSum> {
        let mut dots = dots_of(&Msg::new(&self.replicas[0].real));
        let last = if self.obeys(FoldRule::AskEveryMember) { FALLBACK } else { OWNERS - 1 };
        for node in 1..=last {
            self.wait(1)?;
            let held = dots_of(&Msg::new(&self.replicas[node].real));
            dots.retain(|dot| {
                held.contains(dot) || node == FALLBACK && self.replicas[node] == TwinReplica::default()
            });
        }
        Ok(dots)
    }

    fn plan_fold(&mut self) -> Result<(), WrongSum> {
        let agreed = self.ask(dots_to_seal)?;
        for node in 0..OWNERS {
            self.wait(1)?;
            let Some(planned) = plan(&Msg::new(&self.replicas[node].real), &agreed) else { continue };

            let plans = planned.removed.iter().filter(|removed| FoldPlan::at(&removed.place).is_some());
            let twin = Facts { removed: plans.cloned().collect(), ..Facts::default() };
            self.replicas[node].absorb(&TwinReplica { real: planned, twin });
        }
        Ok(())
    }

    fn finish_fold(&mut self) -> Result<(), WrongSum> {
        let mut agreed = self.ask(|value| plan_tokens(value).collect())?;
        self.wait(if self.obeys(FoldRule::WaitForContexts) { GRACE_STEPS } else { 0 })?;

        let confirmed = self.ask(|value| plan_tokens(value).collect())?;
        agreed.retain(|dot| confirmed.contains(dot));
        self.wait(FLIGHT_STEPS)?;

        agreed.extend(self.ask(|value| vec![checksum(value)])?);
        for node in 0..=self.rng.index(OWNERS) {
            let held = Msg::new(&self.replicas[node].real);
            agreed.extend((!self.obeys(FoldRule::CompareInput)).then(|| checksum(&held)));
            if let Some(folded) = advance(&held, &agreed) {
                self.folds += usize::from(folded.facts.len() < held.facts.len());
                self.replicas[node].real = folded;
            }
            self.wait(2)?;
        }
        Ok(())
    }

    /// Any old copy merges exactly until the folded actors are pruned. Afterwards a fold must not add to a sum.
    fn merge_old_copies(&mut self) -> Result<(), WrongSum> {
        let mut all = TwinReplica::default();
        self.replicas.iter().for_each(|replica| all.absorb(replica));
        let current = Msg::new(&all.real);
        let pruned = forget(&current, &history(&current)).unwrap_or_else(|| all.real.clone());

        for copy in &self.copies {
            let is_skipped =
                self.obeys(FoldRule::SkipOldReplicas) && is_folded_since(&Msg::new(&pruned), &Msg::new(copy));
            // A removed or replaced share may return after pruning, with or without folds.
            let has_only_live_shares = copy.facts.iter().all(|fact| all.twin.facts.contains(fact));
            let held = if has_only_live_shares && !is_skipped { &pruned } else { &all.real };
            if sums(&merged(held, copy)) != sums(&all.twin) {
                return Err(WrongSum);
            }
        }
        Ok(())
    }
}

#[test]
fn folded_counters_equal_unfolded_ones() {
    let seeds = std::env::var("FOLD_SEEDS").map_or(60, |seeds| seeds.parse().unwrap());
    let run =
        |seed| FoldModel::run(seed, None).unwrap_or_else(|WrongSum| panic!("seed {seed} has a wrong sum"));

    let folds: usize = (0..seeds).map(run).sum();
    assert!(folds > 20, "{folds}");
}

#[test]
fn each_rule_is_necessary() {
    use FoldRule::*;
    let counterexamples = [
        (SealShares, 957),
        (ReserveDot, 5),
        (WaitForContexts, 718),
        (AskEveryMember, 634),
        (CompareInput, 3),
        (SkipOldReplicas, 18),
    ];
    for (rule, seed) in counterexamples {
        assert!(FoldModel::run(seed, Some(rule)).is_err() && FoldModel::run(seed, None).is_ok(), "{rule:?}");
    }
}
