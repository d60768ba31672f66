//! Replicas count, read, remove, restart, merge, fold and prune in any order. Each must show the sum of exactly the
//! increments that it has received and that no removal has seen.

use super::*;
use crate::{
    command::Update,
    context::Context,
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
const SEEDS: u64 = 1_000;
const STEPS: usize = 80;

/// An increment's number, counter and amount.
type Increment = (usize, &'static str, i64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Resets,
    TotalsInContext,
    RecoverTotals,
    KeepSumsWhole,
}

#[derive(Clone)]
struct Replica {
    facts: Msg<Facts>,
    actor: Actor,
    received: BTreeSet<Increment>,
    removed: BTreeSet<Increment>,
}

/// What a client has read.
#[derive(Clone)]
struct Reading {
    context: VersionVector,
    received: BTreeSet<Increment>,
    /// The context lacks the resets of earlier removals, so their amounts stay until those removals arrive themselves.
    lacks_resets: bool,
}

impl Reading {
    fn removal(&self, path: &'static str) -> Update {
        let context = Some(self.context.clone());
        let kind = if COUNTERS.contains(&path) { Kind::Counter } else { Kind::Map };
        match path {
            "" => Update::delete(context),
            _ => Update::of(&at_path(path, |name| MapChange::new().remove(name, kind)), context),
        }
    }

    /// Returns the reading after its context has been to a client and back.
    fn encoded(self) -> Self {
        let bytes = Context(self.context).to_bytes();
        Self { context: Context::from_bytes(&bytes).unwrap().0, ..self }
    }

    /// Returns the reading with the totals that `quorum` knows for a removal, unless it refuses.
    fn recovered(&self, path: &'static str, quorum: &Replica) -> Option<Self> {
        let mut context = self.context.clone();
        quorum.facts.recover_totals(&mut context, self.removal(path).counter_removals()).ok()?;
        Some(Self { context, lacks_resets: !quorum.removed.is_empty(), ..self.clone() })
    }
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
        self.update(read.removal(path), removals);
        self.removed.extend(read.received.iter().filter(|(_, counter, _)| counter.starts_with(path)));
    }

    fn refuses(&self, removal: &Update) -> bool {
        let context = removal.seen.as_ref().unwrap();
        removal.counter_removals().into_iter().any(|place| self.facts.splits_sum(context, place))
    }

    /// Applies a change of the map, without recording its increments.
    fn change(&mut self, change: MapChange, context: Option<VersionVector>) {
        self.update(Update::of(&Change::Map(change), context), CounterRemovals::Amounts);
    }

    fn counters(&self) -> BTreeMap<String, i128> {
        Msg::to_owned(&self.facts).value(Kind::Map).map(|value| sums("", value)).unwrap_or_default()
    }

    /// Returns what the members confirm for the next step of a fold, however few the shares are.
    fn fold_agreement(&self) -> Vec<Dot> {
        match self.facts.plans().next() {
            Some(_) => folding::plan_tokens(&self.facts).chain(folding::proposals(&self.facts)).collect(),
            None => folding::dots_to_seal(&self.facts),
        }
    }

    fn advance_fold(&mut self, agreed: &[Dot]) {
        if let Some(advanced) = folding::advance(&self.facts, agreed) {
            self.facts = Msg::new(&advanced);
        }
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
        self.counters() == expected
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

fn merge_all(replicas: &[Replica]) -> Replica {
    let mut merged = replicas[0].clone();
    replicas.iter().for_each(|replica| merged.merge(replica));
    merged
}

/// Returns the change that adds `by` to the counters with the names from 0 to below `counters`.
fn count_all(counters: usize, by: i64) -> MapChange {
    (0..counters).fold(MapChange::new(), |change, field| change.count(field.to_string(), by))
}

/// Returns whether every replica has been exact after every step.
fn is_exact_throughout(seed: u64, without: Option<Rule>) -> bool {
    let removals =
        if without == Some(Rule::Resets) { CounterRemovals::Shares } else { CounterRemovals::Amounts };
    let mut rng = Rng::from_seed(seed);
    let mut replicas = Vec::from_iter((0..REPLICAS as u64).map(Replica::new));
    let mut readings = vec![replicas[0].read(true)];
    let mut may_lag = false;
    let mut agreed = Vec::new();
    let restart_chance = [0.0, 0.05, 0.9][rng.index(3)];
    let omission_chance = [0.0, 0.5][rng.index(2)];
    let actions = [10, 14][rng.index(2)];

    for step in 0..STEPS {
        let other = replicas[rng.index(REPLICAS)].clone();
        let replica = &mut replicas[rng.index(REPLICAS)];
        let counter = COUNTERS[rng.index(COUNTERS.len())];
        if rng.chance(restart_chance) {
            replica.actor.incarnation = Incarnation(rng.u64());
        }

        match rng.below(actions) {
            0..4 => replica.count((step, counter, [1, 10, 100, -3][rng.index(4)]), removals),
            4 | 5 => {
                let mut read = replica.read(without != Some(Rule::TotalsInContext));
                if rng.chance(omission_chance) {
                    read.context = totals::omit(&read.context);
                }
                readings.push(read);
            }
            6 => {
                let path = REMOVED[rng.index(REMOVED.len())];
                let mut read = readings[rng.index(readings.len())].clone();
                if totals::are_omitted(&read.context) && without != Some(Rule::RecoverTotals) {
                    let Some(recovered) = read.recovered(path, &other) else { continue };
                    read = recovered;
                }

                let has_folded = replica.facts.plans().next().is_none();
                if replica.refuses(&read.removal(path))
                    && (has_folded || without != Some(Rule::KeepSumsWhole))
                {
                    continue;
                }
                may_lag |= read.lacks_resets;
                replica.remove(path, &read, removals);
            }
            7..10 => replica.merge(&other),
            10..13 => replica.advance_fold(&agreed),
            // The members agree on a step of a fold. No grace period protects the contexts that clients hold.
            _ => {
                let merged = merge_all(&replicas);
                replicas.iter_mut().for_each(|replica| replica.merge(&merged));
                agreed = merged.fold_agreement();
                may_lag = false;
                continue;
            }
        }
        if !may_lag && !replica.is_exact() {
            return false;
        }
    }

    let mut merged = merge_all(&replicas);
    let was_exact = merged.is_exact();
    merged.fold_and_prune();
    was_exact && merged.is_exact()
}

#[test]
fn a_removal_takes_away_exactly_what_it_has_seen() {
    for seed in 0..SEEDS {
        assert!(is_exact_throughout(seed, None), "seed {seed}");
    }
    for rule in [Rule::Resets, Rule::TotalsInContext, Rule::RecoverTotals, Rule::KeepSumsWhole] {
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
fn a_removal_during_a_fold_is_refused_only_if_it_splits_a_sum() {
    let mut planning = Replica::new(1);
    let mut count_twice = |counter, number| {
        for number in [number, number + 1] {
            planning.actor.birth += 1;
            planning.count((number, counter, 10), CounterRemovals::Amounts);
        }
        planning.read(true)
    };
    count_twice("a", 0);
    let read = count_twice("mb", 2);
    count_twice("a", 4);
    count_twice("mnc", 6);

    planning.advance_fold(&planning.fold_agreement());
    let mut folded = planning.clone();
    folded.advance_fold(&planning.fold_agreement());
    assert!(planning.refuses(&read.removal("a")));
    assert!(!planning.refuses(&planning.read(true).removal("a")));

    // The context has seen all of one counter in this map, and nothing of the other.
    assert!(!planning.refuses(&read.removal("m")));
    planning.remove("m", &read, CounterRemovals::Amounts);
    planning.merge(&folded);
    assert_eq!(planning.counters(), [("a".into(), 40), ("mnc".into(), 20)].into());
}

#[test]
fn an_encoded_context_has_the_totals_of_thousands_of_counters() {
    let [mut counting, mut removing] = [1, 2].map(Replica::new);
    counting.change(count_all(totals::ENCODED_TOTALS_MAX, 100), None);
    let read = counting.read(true).encoded();

    counting.change(count_all(totals::ENCODED_TOTALS_MAX, 1), None);
    removing.remove("", &read, CounterRemovals::Amounts);
    counting.merge(&removing);
    assert_eq!(Vec::from_iter(counting.counters().into_values()), [1; totals::ENCODED_TOTALS_MAX]);
}

#[test]
fn omitted_totals_are_recovered_unless_the_removed_counter_has_changed() {
    let [mut counting, mut removing] = [1, 2].map(Replica::new);
    counting.change(count_all(totals::ENCODED_TOTALS_MAX, 100).count("a", 100), None);
    let read = counting.read(true).encoded();
    assert_eq!(read.context.count(), 2);

    counting.change(count_all(9, 1), None);
    removing.remove("a", &read.recovered("a", &counting).unwrap(), CounterRemovals::Amounts);
    counting.count((0, "a", 1), CounterRemovals::Amounts);
    assert!(read.recovered("a", &counting).is_none());

    counting.merge(&removing);
    assert_eq!(counting.counters()["a"], 1);
}

#[test]
fn each_of_many_removed_counters_has_one_reset_until_it_is_pruned() {
    const FIELDS: usize = 5_000;
    let [mut counting, mut removing] = [1, 2].map(Replica::new);
    let removal =
        (0..FIELDS).fold(MapChange::new(), |change, field| change.remove(field.to_string(), Kind::Counter));

    for _ in 0..3 {
        counting.change(count_all(FIELDS, 100), None);
        removing.change(removal.clone(), Some(counting.read(true).context));
        counting.change(count_all(FIELDS, 1), None);
        counting.merge(&removing);
        assert_eq!(Vec::from_iter(counting.counters().into_values()), [1; FIELDS]);

        removing.change(removal.clone(), Some(counting.read(true).context));
        counting.merge(&removing);
        assert_eq!(counting.facts.archived_resets().map(Entries::count), Some(FIELDS));
    }

    let restarted = [(Replica::new(3).actor, 1)].into_iter().collect();
    assert_eq!(crate::limits::check_actors(&Msg::to_owned(&counting.facts), &restarted), Ok(()));
    counting.fold_and_prune();
    assert!(counting.facts.removed.is_empty());
}

#[test]
fn an_element_is_no_marker_whatever_its_name() {
    let counter = crate::facts::FactPlace::of(Kind::Counter).into_bytes();
    assert_eq!(split_marker(&marker_place(&counter, 7)), Some((&counter[..], 7)));

    let element = crate::facts::FactPlace::of(Kind::Set).element(&marker_place(b"x", 7));
    assert_eq!(split_marker(element.as_ref()), None);
}
