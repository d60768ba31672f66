//! Tests of CRDT replicas against an event model of additions and observed removals.

use super::*;
use crate::{
    command::{Update, UpdateRefusal},
    context::Context,
    kinds::{Change, Field, Kind, MapChange, Value},
    vnode::{DtVnode, changed, changed_in_place},
};
use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::Index};
use rondel_core::{causal::Incarnation, testing::check_state_laws};
use std::collections::BTreeSet;

const REPLICAS: usize = 3;

fn actor(number: u64) -> Actor {
    Actor { incarnation: Incarnation(number), birth: 1 }
}

fn dot(who: u64, counter: u64) -> Dot {
    Dot { actor: actor(who), counter }
}

/// Applies an update to a replica. Timestamps follow the latest one seen, as with a lagging clock.
fn update(held: &Facts, update: Update, dot: Dot) -> Result<Facts, UpdateRefusal> {
    let in_place = changed_in_place(
        &Msg::new(held),
        update.clone(),
        dot,
        crate::vnode::CounterRemovals::Shares,
        |seen| Hlc(seen.0 + 1),
    );
    let decoded = changed(held.clone(), update, dot, |seen| Hlc(seen.0 + 1)).map(|(facts, _)| facts);

    assert_eq!(in_place.ok().map(|(facts, _)| facts), decoded.as_ref().ok().map(Msg::new));
    decoded
}

fn change(held: &Facts, change: &Change, seen: Option<&VersionVector>, dot: Dot) -> Facts {
    update(held, Update::of(change, seen.cloned()), dot).map_err(|_| change).unwrap()
}

fn merged(held: &Facts, incoming: &Facts) -> Facts {
    match merge(&Msg::new(held), &Msg::new(incoming)) {
        Merged::Held => held.clone(),
        Merged::Incoming => incoming.clone(),
        Merged::Both(both) => both,
    }
}

fn value(facts: &Facts, kind: Kind) -> Option<Value> {
    At::find(&Msg::new(facts), &FactPlace::of(kind)).map(|at| Value::read(kind, at))
}

/// The elements under test, all in one map: in a set, as a flag, and in a set in a nested map.
const LEAVES: [(&str, &str); 6] =
    [("tags", "x"), ("tags", "y"), ("vip", ""), ("inner", "x"), ("inner", "y"), ("other", "x")];

/// The change that adds or removes an element.
fn of_leaf(leaf: usize, add: bool) -> Change {
    let (field, element) = LEAVES[leaf];
    let within = |change: MapChange| match add {
        true => change.add("set", [element]),
        false => change.take("set", [element]),
    };
    Change::Map(match (field, add) {
        ("vip", on) => MapChange::new().switch("vip", on),
        ("inner", _) => MapChange::new().within("inner", within(MapChange::new())),
        (_, true) => MapChange::new().add(field, [element]),
        (_, false) => MapChange::new().take(field, [element]),
    })
}

fn kind_of(field: &str) -> Kind {
    match field {
        "vip" => Kind::Flag,
        "inner" => Kind::Map,
        _ => Kind::Set,
    }
}

/// The elements present in a replica.
fn elements(facts: &Facts) -> BTreeSet<usize> {
    let Some(Value::Map(fields)) = value(facts, Kind::Map) else { return BTreeSet::new() };
    let has = |leaf: &usize| {
        let (field, element) = LEAVES[*leaf];
        let in_set = |value: Option<&Value>| matches!(value, Some(Value::Set(set)) if set.contains(element.as_bytes()));
        match fields.get(&Field::new(field, kind_of(field))) {
            Some(Value::Flag(on)) => *on,
            Some(Value::Map(inner)) => in_set(inner.get(&Field::new("set", Kind::Set))),
            set => in_set(set),
        }
    };
    (0..LEAVES.len()).filter(has).collect()
}

#[derive(Debug, Clone)]
enum Event {
    Add {
        replica: usize,
        leaf: usize,
    },
    /// Removes an element or its whole field, with or without a context.
    Remove {
        replica: usize,
        leaf: usize,
        whole_field: bool,
        read: Option<Index>,
    },
    Read {
        replica: usize,
    },
    Absorb {
        from: usize,
        to: usize,
    },
    /// The replica loses its row, and continues with a new actor.
    Forget {
        replica: usize,
    },
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let (replica, leaf) = (0..REPLICAS, 0..LEAVES.len());
    let read = prop::option::weighted(0.7, any::<Index>());
    let event = prop_oneof![
        5 => (replica.clone(), leaf.clone()).prop_map(|(replica, leaf)| Event::Add { replica, leaf }),
        4 => (replica.clone(), leaf, any::<bool>(), read).prop_map(|(replica, leaf, whole_field, read)| {
            Event::Remove { replica, leaf, whole_field, read }
        }),
        3 => replica.clone().prop_map(|replica| Event::Read { replica }),
        5 => (replica.clone(), replica.clone()).prop_map(|(from, to)| Event::Absorb { from, to }),
        1 => replica.prop_map(|replica| Event::Forget { replica }),
    ];
    vec(event, 0..40)
}

/// A replica and its model: the additions that it has observed, and which of them were removed.
#[derive(Debug, Clone, Default)]
struct ModelReplica {
    facts: Facts,
    seen: BTreeSet<(usize, u64)>,
    gone: BTreeSet<(usize, u64)>,
    /// The additions that this replica has received. It knows the rest of `seen` only from their removals, so
    /// a context read here does not cover them.
    arrived: BTreeSet<(usize, u64)>,
}

impl ModelReplica {
    fn live(&self) -> BTreeSet<usize> {
        self.seen.difference(&self.gone).map(|(leaf, _)| *leaf).collect()
    }

    fn add(&mut self, leaf: usize, dot: Dot) {
        self.facts = change(&self.facts, &of_leaf(leaf, true), None, dot);
        self.gone.extend(self.seen.iter().filter(|(other, _)| *other == leaf));
        self.seen.insert((leaf, dot.counter));
        self.arrived.insert((leaf, dot.counter));
    }

    fn remove(&mut self, leaf: usize, whole_field: bool, read: Option<&Self>, dot: Dot) {
        let (field, _) = LEAVES[leaf];
        let asked = match whole_field {
            true => Change::Map(MapChange::new().remove(field, kind_of(field))),
            false => of_leaf(leaf, false),
        };
        let seen = read.map(|read| read.facts.vector.clone());
        match update(&self.facts, Update::of(&asked, seen), dot) {
            Ok(facts) => self.facts = facts,
            Err(UpdateRefusal::NotPresent(_)) => {
                assert!(read.is_none() && !self.live().contains(&leaf), "refused a valid removal");
                return;
            }
            Err(_) => panic!("unexpected refusal"),
        }
        let concerned = |(other, _): &&(usize, u64)| match whole_field {
            true => LEAVES[*other].0 == field,
            false => *other == leaf,
        };
        let taken: Vec<_> =
            read.map_or(&self.arrived, |read| &read.arrived).iter().filter(concerned).copied().collect();
        self.seen.extend(&taken);
        self.gone.extend(taken);
    }
}

/// Returns every replica state that occurs, ending with the final ones.
fn run(events: &[Event]) -> Vec<ModelReplica> {
    let mut replicas = vec![ModelReplica::default(); REPLICAS];
    let mut actors = [0, 1, 2];
    let (mut copies, mut reads) = (Vec::new(), Vec::<ModelReplica>::new());
    for (event, number) in events.iter().zip(1..) {
        match event {
            Event::Add { replica, leaf } => replicas[*replica].add(*leaf, dot(actors[*replica], number)),
            Event::Remove { replica, leaf, whole_field, read } => {
                let read = read.filter(|_| !reads.is_empty()).map(|read| read.get(&reads));
                replicas[*replica].remove(*leaf, *whole_field, read, dot(actors[*replica], number));
            }
            Event::Read { replica } => reads.push(replicas[*replica].clone()),
            Event::Absorb { from, to } => {
                let incoming = replicas[*from].clone();
                let held = &mut replicas[*to];
                held.facts = merged(&held.facts, &incoming.facts);
                held.seen.extend(incoming.seen);
                held.gone.extend(incoming.gone);
                held.arrived.extend(incoming.arrived);
            }
            Event::Forget { replica } => {
                replicas[*replica] = ModelReplica::default();
                actors[*replica] += 3;
            }
        }
        copies.extend(replicas.iter().cloned());
    }
    copies.extend(replicas);
    copies
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn a_copy_has_what_was_added_and_nobody_has_removed_who_had_seen_it(events in events()) {
        for copy in run(&events) {
            prop_assert_eq!(elements(&copy.facts), copy.live(), "{:?}", copy.facts);
        }
    }

    #[test]
    fn merging_is_commutative_associative_and_idempotent(events in events(), which in vec(any::<Index>(), 4)) {
        let copies = run(&events);
        let items: Vec<_> = which.iter().map(|which| which.get(&copies).facts.clone()).collect();
        check_state_laws::<DtVnode>(b"key", &items);
    }

    #[test]
    fn deltas_give_the_merge_of_their_later_versions(events in events(), which in vec(any::<[Index; 2]>(), 1..5), start: Index) {
        let copies = run(&events);
        let earlier = which.iter().map(|[old, _]| &old.get(&copies).facts);
        let held = earlier.fold(start.get(&copies).facts.clone(), |held, old| merged(&held, old));

        let mut expected = held.clone();
        let mut deltas = Vec::new();
        for [old, other] in &which {
            let old = &old.get(&copies).facts;
            let other = &other.get(&copies).facts;
            let new = merged(old, other);
            prop_assert!(new == *other || diff(&Msg::new(old), &Msg::new(other), usize::MAX).is_none());

            let delta = diff(&Msg::new(old), &Msg::new(&new), usize::MAX);
            prop_assert!(delta.is_some() || !new.removed.is_empty());
            if let Some(delta) = delta {
                deltas.push(Msg::new(&delta));
                expected = merged(&expected, &new);
            }
        }
        prop_assert_eq!(join(&Msg::new(&held), &deltas), Msg::new(&expected));
    }

    #[test]
    fn copies_that_know_the_same_are_the_same(events in events()) {
        let copies = run(&events);
        let all = |copies: &mut dyn Iterator<Item = &ModelReplica>| {
            copies.fold(Facts::default(), |all, copy| merged(&all, &copy.facts))
        };
        prop_assert_eq!(all(&mut copies.iter()), all(&mut copies.iter().rev()));
    }

    #[test]
    fn all_that_was_counted_is_counted_once(steps in vec((0..REPLICAS, any::<i32>(), 0..REPLICAS), 0..30)) {
        let mut replicas = vec![Facts::default(); REPLICAS];
        let mut actors = [0, 1, 2];
        let (mut all, mut sum) = (Facts::default(), 0);
        for ((replica, by, other), number) in steps.into_iter().zip(1..) {
            let counted = change(&replicas[replica], &Change::Counter(by.into()), None, dot(actors[replica], number));
            sum += i128::from(by);
            all = merged(&all, &counted);
            replicas[replica] = counted.clone();
            replicas[other] = merged(&replicas[other], &counted);
            // A replica occasionally loses its row.
            if by % 5 == 0 {
                replicas[replica] = Facts::default();
                actors[replica] += 3;
            }
            prop_assert_eq!(value(&all, Kind::Counter), Some(Value::Counter(sum)));
        }
    }

    #[test]
    fn the_size_is_never_less_than_that_of_the_archive(events in events(), texts in vec(".{0,40}", 0..4)) {
        let mut facts = run(&events).pop().unwrap().facts;
        for (text, number) in texts.iter().zip(1000..) {
            let change_all = MapChange::new().assign(text.clone(), text.clone()).count("n", 1);
            facts = change(&facts, &Change::Map(change_all), None, dot(9, number));
            facts = change(&facts, &Change::Hll(vec![text.clone().into()]), None, dot(8, number));
        }
        let (bytes, archive) = (facts.bytes(), facts.encode().len());
        prop_assert!(bytes >= archive && bytes <= 2 * archive + 64, "{bytes} for {archive}");
    }
}

/// Replica 1 has received the removal of an addition, but not the addition. A context read there does not cover the
/// addition, so a removal with that context does not affect a replica that has it.
#[test]
fn a_removal_that_overtakes_its_addition_is_no_sight_of_it() {
    let [mut first, mut overtaken, mut adder] = [(); 3].map(|()| ModelReplica::default());
    adder.add(2, dot(2, 1));
    first.facts = merged(&first.facts, &adder.facts);
    first.seen.clone_from(&adder.seen);
    first.arrived.clone_from(&adder.arrived);
    overtaken.remove(2, false, Some(&first), dot(1, 4));
    let read = overtaken.clone();
    adder.remove(2, false, Some(&read), dot(2, 6));
    for copy in [&first, &overtaken, &adder] {
        assert_eq!(elements(&copy.facts), copy.live());
    }
    assert_eq!((elements(&overtaken.facts), elements(&adder.facts)), ([].into(), [2].into()));
    assert_eq!(elements(&merged(&overtaken.facts, &adder.facts)), [].into());
}

fn set(elements: &[&'static str]) -> Value {
    Value::Set(elements.iter().map(|element| Bytes::from_static(element.as_bytes())).collect())
}

fn add(elements: &[&'static str]) -> Change {
    Change::Set {
        add: elements.iter().map(|element| Bytes::from_static(element.as_bytes())).collect(),
        remove: vec![],
    }
}

fn remove(element: &'static str) -> Change {
    Change::Set { add: vec![], remove: vec![element.into()] }
}

#[test]
fn a_replica_that_lags_behind_removes_what_arrives_later() {
    let ahead = change(&Facts::default(), &add(&["x", "y"]), None, dot(1, 1));
    let lagging = change(&Facts::default(), &remove("x"), Some(&ahead.vector), dot(2, 1));
    assert_eq!(value(&lagging, Kind::Set), Some(set(&[])));
    // The deferred removal survives replication to a third replica, and a delete of the whole value.
    let third = merged(&Facts::default(), &lagging);
    let deleted = update(&third, Update::delete(None), dot(3, 1)).unwrap_or_default();
    for copy in [&lagging, &third, &deleted] {
        let caught_up = merged(copy, &ahead);
        assert_eq!(value(&caught_up, Kind::Set), Some(set(&["y"])));
        assert_eq!(caught_up.removed, [], "no deferred removal remains");
    }
}

#[test]
fn without_a_context_only_what_is_there_can_be_removed() {
    let facts = change(&Facts::default(), &add(&["x"]), None, dot(1, 1));
    let absent = update(&facts, Update::of(&remove("y"), None), dot(1, 2));
    assert!(
        matches!(absent, Err(UpdateRefusal::NotPresent(place)) if Step::last(&place) == Some(Step::Element(b"y")))
    );
    assert_eq!(value(&change(&facts, &remove("x"), None, dot(1, 2)), Kind::Set), Some(set(&[])));
    let empty = VersionVector::new();
    assert_eq!(value(&change(&facts, &remove("x"), Some(&empty), dot(1, 2)), Kind::Set), Some(set(&["x"])));
}

#[test]
fn what_one_change_adds_and_removes_goes_unless_its_client_says_what_it_has_seen() {
    let facts = change(&Facts::default(), &add(&["x", "y"]), None, dot(1, 1));
    let both =
        Change::Set { add: vec!["x".into(), "z".into()], remove: vec!["x".into(), "y".into(), "z".into()] };
    let after = |seen| value(&change(&facts, &both, seen, dot(1, 2)), Kind::Set);
    assert_eq!((after(None), after(Some(&facts.vector))), (Some(set(&[])), Some(set(&["x", "z"]))));
}

#[test]
fn a_counter_that_is_removed_and_counted_on_begins_anew() {
    let count = |by| Change::Map(MapChange::new().count("visits", by));
    let five = change(&Facts::default(), &count(5), None, dot(1, 1));
    let anew = Change::Map(MapChange::new().remove("visits", Kind::Counter).count("visits", 2));
    let two = change(&five, &anew, Some(&five.vector), dot(1, 2));
    let visits = |facts: &Facts| match value(facts, Kind::Map) {
        Some(Value::Map(fields)) => fields.get(&Field::new("visits", Kind::Counter)).cloned(),
        _ => None,
    };
    assert_eq!(visits(&two), Some(Value::Counter(2)));
    assert_eq!(visits(&merged(&five, &two)), Some(Value::Counter(2)));
    // A concurrent increment on another replica survives.
    let elsewhere = change(&five, &count(1), None, dot(2, 1));
    assert_eq!(visits(&merged(&two, &elsewhere)), Some(Value::Counter(3)));
}

#[test]
fn a_text_replaces_what_its_writer_has_read_whatever_the_clocks_say() {
    let assign = |text: &'static str| Change::Map(MapChange::new().assign("name", text));
    let mut fast = Facts::default();
    for number in 1..5 {
        fast = change(&fast, &assign("old"), None, dot(1, number));
    }
    let slow = change(&Facts::default(), &assign("new"), Some(&fast.vector), dot(2, 1));
    let name = BTreeSet::from([Bytes::from("new")]);
    let Some(Value::Map(fields)) = value(&merged(&fast, &slow), Kind::Map) else { panic!("expected a map") };
    let texts = fields
        .into_values()
        .filter_map(|value| if let Value::Register(text) = value { Some(text) } else { None });
    assert_eq!(texts.collect::<BTreeSet<_>>(), name);
}

#[test]
fn a_context_of_updates_that_were_never_made_is_refused() {
    let forged = Context([(actor(1), 9)].into_iter().collect());
    let refused = update(&Facts::default(), Update::of(&remove("x"), Some(forged.0)), dot(1, 2));
    assert!(matches!(refused, Err(UpdateRefusal::ContextAhead)));
}

#[test]
fn a_value_that_is_too_large_may_only_shrink() {
    let facts = change(&Facts::default(), &add(&["x", "y"]), None, dot(1, 1));
    let within = |bytes_max, change| {
        let update = Update { bytes_max, ..Update::of(&change, None) };
        self::update(&facts, update, dot(1, 2))
    };
    assert!(matches!(within(100, add(&["z"])), Err(UpdateRefusal::TooLarge(bytes)) if bytes > 100));
    assert!(within(1 << 10, add(&["z"])).is_ok());
    let emptied = Change::Set { add: vec![], remove: vec!["x".into(), "y".into()] };
    assert!(within(100, emptied).is_ok());
}

#[test]
fn what_is_stored_is_understood_for_ever() {
    let map = MapChange::new()
        .assign("name", "Ada")
        .count("visits", -3)
        .switch("vip", true)
        .add("tags", ["a", "b"])
        .within("address", MapChange::new().assign("city", "London"));
    let mut facts = change(&Facts::default(), &Change::Map(map), None, dot(1, 7));
    facts = change(&facts, &Change::Hll(vec!["one".into(), "two".into()]), None, dot(2, 9));
    let ahead: VersionVector = [(actor(3), 4)].into_iter().collect();
    facts = change(&facts, &remove("gone"), Some(&ahead), dot(2, 10));
    let digits: Vec<u8> = include_str!("golden.hex").bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    let golden: Bytes = digits.chunks(2).map(byte).collect();
    let written: String = facts.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(golden, facts.encode(), "the encoding differs from golden.hex: {written}");
    assert_eq!(Msg::<Facts>::from_bytes(golden).unwrap().to_owned(), facts);
    assert_eq!(
        digest(b"key", &Msg::new(&facts)),
        Digest(0x74b2_89bb_3ea8_04c9),
        "the digest must be stable across releases"
    );
}
