//! Replicas count, read, remove, restart, merge, fold and prune in any order. Each must show the sum of exactly the
//! increments that it has received and that no removal has seen.

use super::*;
use crate::{
    command::Update,
    facts::{folding, forget, history, merge},
    kinds::{Change, Field, MapChange, Value},
    vnode::{CounterRemovals, changed_in_place},
};
use rondel_core::{env::Rng, proto::Msg, vnode::Merged};
use std::collections::BTreeMap;

const REPLICAS: usize = 3;
/// The paths of the counters. Each letter but the last names a nested map.
const COUNTERS: [&str; 3] = ["a", "mb", "mnc"];
/// The paths that are removed. The empty one stands for the whole value.
const REMOVED: [&str; 6] = ["", "a", "m", "mb", "mn", "mnc"];
const SEEDS: u64 = 300;
const STEPS: usize = 60;

/// An increment's number, counter and amount.
type Increment = (usize, &'static str, i64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Resets,
    TotalsInContext,
}

#[derive(Clone)]
struct Replica {
    facts: Msg<Facts>,
    actor: Actor,
    received: BTreeSet<Increment>,
    removed: BTreeSet<Increment>,
}

/// What a client has read.
struct Reading {
    context: VersionVector,
    received: BTreeSet<Increment>,
    /// The context lacks the resets of earlier removals, so their amounts stay until those removals arrive themselves.
    lacks_resets: bool,
}

impl Replica {
    fn new(incarnation: u64) -> Self {
        Self {
            facts: Msg::new(&Facts::default()),
            actor: Actor { incarnation: Incarnation(incarnation), birth: 1 },
            received: BTreeSet::new(),
            removed: BTreeSet::new(),
        }
    }

    fn update(&mut self, update: Update, removals: CounterRemovals) {
        let dot = Dot { actor: self.actor, counter: (*self.facts).issued(self.actor) + 1 };
        (self.facts, _) = changed_in_place(&self.facts, update, dot, removals, |seen| seen).unwrap();
    }

    fn count(&mut self, increment: Increment, removals: CounterRemovals) {
        let (_, path, amount) = increment;
        self.update(Update::of(&at_path(path, |name| MapChange::new().count(name, amount)), None), removals);
        self.received.insert(increment);
    }

    fn read(&self, has_totals: bool) -> Reading {
        let mut context = self.facts.causal_context();
        if has_totals {
            self.facts.add_totals(&mut context);
        }
        let lacks_resets = self.facts.awaits_updates() && self.facts.archived_resets().is_some();
        Reading { context, received: self.received.clone(), lacks_resets }
    }

    fn remove(&mut self, path: &'static str, read: &Reading, removals: CounterRemovals) {
        let context = Some(read.context.clone());
        let kind = if COUNTERS.contains(&path) { Kind::Counter } else { Kind::Map };
        let update = match path {
            "" => Update::delete(context),
            _ => Update::of(&at_path(path, |name| MapChange::new().remove(name, kind)), context),
        };
        self.update(update, removals);
        self.removed.extend(read.received.iter().filter(|(_, counter, _)| counter.starts_with(path)));
    }

    fn merge(&mut self, other: &Self) {
        match merge(&self.facts, &other.facts) {
            Merged::Held => {}
            Merged::Incoming => self.facts = other.facts.clone(),
            Merged::Both(both) => self.facts = Msg::new(&both),
        }
        self.received.extend(&other.received);
        self.removed.extend(&other.removed);
    }

    fn is_exact(&self) -> bool {
        let mut expected = BTreeMap::new();
        for (_, path, amount) in self.received.difference(&self.removed) {
            *expected.entry((*path).to_owned()).or_insert(0) += i128::from(*amount);
        }
        let found = Msg::to_owned(&self.facts).value(Kind::Map);
        found.map(|value| sums("", value)).unwrap_or_default() == expected
    }

    /// Takes the steps on which all members have agreed.
    fn fold_and_prune(&mut self) {
        for _ in 0..3 {
            let tokens = folding::plan_tokens(&self.facts).chain(folding::proposals(&self.facts));
            let agreed = Vec::from_iter(tokens.chain(history(&self.facts)));
            let advanced =
                folding::advance(&self.facts, &agreed).map_or(self.facts.clone(), |it| Msg::new(&it));
            self.facts = forget(&advanced, &agreed).map_or(advanced, |it| Msg::new(&it));
        }
    }
}

/// Returns the change of a map that makes `change` to the last field of a path.
fn at_path(path: &'static str, change: impl FnOnce(&'static str) -> MapChange) -> Change {
    let (maps, field) = path.split_at(path.len() - 1);
    Change::Map(
        maps.chars().rfold(change(field), |inner, map| MapChange::new().within(map.to_string(), inner)),
    )
}

/// Returns the counters in a value by their paths.
fn sums(path: &str, value: Value) -> BTreeMap<String, i128> {
    match value {
        Value::Counter(sum) => [(path.to_owned(), sum)].into(),
        Value::Map(fields) => {
            let below =
                |(field, value): (Field, Value)| sums(&format!("{path}{}", field.name.escape_ascii()), value);
            fields.into_iter().flat_map(below).collect()
        }
        other => panic!("no replica has written {other:?}"),
    }
}

/// Returns whether every replica has been exact after every step.
fn is_exact_throughout(seed: u64, without: Option<Rule>) -> bool {
    let removals =
        if without == Some(Rule::Resets) { CounterRemovals::Shares } else { CounterRemovals::Amounts };
    let mut rng = Rng::from_seed(seed);
    let mut replicas = Vec::from_iter((0..REPLICAS as u64).map(Replica::new));
    let mut readings = vec![replicas[0].read(true)];
    let mut may_lag = false;
    let restart_chance = [0.0, 0.05, 0.9][rng.index(3)];

    for step in 0..STEPS {
        let other = replicas[rng.index(REPLICAS)].clone();
        let replica = &mut replicas[rng.index(REPLICAS)];
        let counter = COUNTERS[rng.index(COUNTERS.len())];
        if rng.chance(restart_chance) {
            replica.actor.incarnation = Incarnation(rng.u64());
        }

        match rng.below(10) {
            0..4 => replica.count((step, counter, [1, 10, 100, -3][rng.index(4)]), removals),
            4 | 5 => readings.push(replica.read(without != Some(Rule::TotalsInContext))),
            6 => {
                let read = &readings[rng.index(readings.len())];
                may_lag |= read.lacks_resets;
                replica.remove(REMOVED[rng.index(REMOVED.len())], read, removals);
            }
            _ => replica.merge(&other),
        }
        if !may_lag && !replica.is_exact() {
            return false;
        }
    }

    let mut merged = replicas[0].clone();
    replicas.iter().for_each(|replica| merged.merge(replica));
    let was_exact = merged.is_exact();
    merged.fold_and_prune();
    was_exact && merged.is_exact()
}

#[test]
fn a_removal_takes_away_exactly_what_it_has_seen() {
    for seed in 0..SEEDS {
        assert!(is_exact_throughout(seed, None), "seed {seed}");
    }
    for rule in [Rule::Resets, Rule::TotalsInContext] {
        assert!((0..SEEDS).any(|seed| !is_exact_throughout(seed, Some(rule))), "{rule:?} is not needed");
    }
}

#[test]
fn a_fold_sums_only_what_remains() {
    let [mut counting, mut removing] = [1, 2].map(Replica::new);
    counting.count((0, "a", 100), CounterRemovals::Amounts);
    removing.remove("", &counting.read(true), CounterRemovals::Amounts);
    for restart in 1..20 {
        counting.count((restart, "a", 1), CounterRemovals::Amounts);
        counting.actor.birth += 1;
    }

    counting.merge(&removing);
    counting.fold_and_prune();
    assert!(counting.is_exact());
    assert_eq!((counting.facts.facts.len(), counting.facts.removed.len()), (1, 0));
}

#[test]
fn resets_stay_few_however_often_counters_are_removed() {
    let [mut counting, mut removing] = [1, 2].map(Replica::new);
    let mut count_and_remove = |field: String| {
        let update = Update::of(&Change::Map(MapChange::new().count(field, 1)), None);
        counting.update(update, CounterRemovals::Amounts);
        removing.remove("", &counting.read(true), CounterRemovals::Amounts);
        counting.merge(&removing);
        counting.facts.archived_resets().map_or(0, Entries::count)
    };

    assert_eq!((0..100).map(|_| count_and_remove("a".into())).last(), Some(1));
    assert_eq!((0..RESETS_MAX + 9).map(|field| count_and_remove(field.to_string())).last(), Some(RESETS_MAX));
}

#[test]
fn an_element_is_no_marker_whatever_its_name() {
    let counter = crate::facts::FactPlace::of(Kind::Counter).into_bytes();
    assert_eq!(split_marker(&marker_place(&counter, 7)), Some((&counter[..], 7)));

    let element = crate::facts::FactPlace::of(Kind::Set).element(&marker_place(b"x", 7));
    assert_eq!(split_marker(element.as_ref()), None);
}
