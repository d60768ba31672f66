//! Property tests of the CRDTs: replicas update a value and merge in any order.

use super::{items::Id, *};
use proptest::prelude::*;
use rondel_proto::id::{Actor, Dot, Hlc, Incarnation};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
};

const REPLICAS: usize = 3;

fn actor(replica: usize) -> Actor {
    Actor { incarnation: Incarnation(7), birth: replica as u64 + 1 }
}

fn joined<T: Mergeable + Clone>(one: &T, other: &T) -> T {
    let mut all = one.clone();
    all.merge(other.clone());
    all
}

/// Checks the merge laws on all single values, pairs and triples.
fn check_laws<T: Mergeable + Clone + PartialEq + Debug>(copies: &[T]) {
    for a in copies {
        assert_eq!(joined(a, a), *a, "idempotent");
        for b in copies {
            let both = joined(a, b);
            assert_eq!(both, joined(b, a), "commutative");
            assert_eq!(joined(&both, a), both, "what is known changes nothing");
            for c in copies {
                assert_eq!(joined(&both, c), joined(a, &joined(b, c)), "associative");
            }
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Add { at: usize },
    Change { at: usize, which: usize },
    Remove { at: usize, which: usize },
    TakeOver { at: usize, from: usize },
}

fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    let at = || 0..REPLICAS;
    let step = prop_oneof![
        3 => at().prop_map(|at| Step::Add { at }),
        4 => (at(), 0usize..8).prop_map(|(at, which)| Step::Change { at, which }),
        2 => (at(), 0usize..8).prop_map(|(at, which)| Step::Remove { at, which }),
        4 => (at(), at()).prop_map(|(at, from)| Step::TakeOver { at, from }),
    ];
    prop::collection::vec(step, 0..16)
}

/// Reference model of a replica: every write it knows of, and those that were observed and then replaced or removed.
#[derive(Debug, Clone, Default, PartialEq)]
struct Truth {
    put: BTreeMap<Dot, (Id, BTreeSet<u64>)>,
    gone: BTreeSet<Dot>,
}

impl Truth {
    /// Returns each item with the union of its surviving values.
    fn items(&self) -> BTreeMap<Id, BTreeSet<u64>> {
        let mut items: BTreeMap<Id, BTreeSet<u64>> = BTreeMap::new();
        for (_, (id, marks)) in self.put.iter().filter(|(dot, _)| !self.gone.contains(dot)) {
            items.entry(*id).or_default().extend(marks);
        }
        items
    }

    fn forget(&mut self, id: Id) {
        let gone: Vec<Dot> = self.put.iter().filter(|(_, (of, _))| *of == id).map(|(dot, _)| *dot).collect();
        self.gone.extend(gone);
    }
}

type Marks = BTreeMap<u64, ()>;

fn shown(items: &Items<Marks>) -> BTreeMap<Id, BTreeSet<u64>> {
    items.iter().map(|(id, marks)| (id, marks.into_keys().collect())).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn items_stay_until_somebody_removes_them_who_has_seen_them(steps in any_steps()) {
        let mut replicas = vec![(Items::<Marks>::default(), Truth::default()); REPLICAS];
        let mut copies = vec![Items::default()];
        for (mark, step) in (1u64..).zip(steps) {
            let pick = |truth: &Truth, which: usize| {
                let ids: Vec<Id> = truth.items().into_keys().collect();
                (!ids.is_empty()).then(|| ids[which % ids.len()])
            };
            match step {
                Step::Add { at } => {
                    let dot = Dot { actor: actor(at), counter: mark };
                    let (items, truth) = &mut replicas[at];
                    items.put(dot, Id::of(dot), Marks::from([(mark, ())]));
                    truth.put.insert(dot, (Id::of(dot), BTreeSet::from([mark])));
                }
                Step::Change { at, which } => {
                    let (items, truth) = &mut replicas[at];
                    let Some(id) = pick(truth, which) else { continue };
                    let mut marks = items.get(id).expect("an item that is there");
                    marks.insert(mark, ());
                    let dot = Dot { actor: actor(at), counter: mark };
                    items.replace(dot, id, marks);
                    let mut known = truth.items().remove(&id).expect("an item that is there");
                    known.insert(mark);
                    truth.forget(id);
                    truth.put.insert(dot, (id, known));
                }
                Step::Remove { at, which } => {
                    let (items, truth) = &mut replicas[at];
                    let Some(id) = pick(truth, which) else { continue };
                    prop_assert!(items.take_out(id));
                    truth.forget(id);
                }
                Step::TakeOver { at, from } => {
                    let (items, truth) = replicas[from].clone();
                    replicas[at].0.merge(items);
                    replicas[at].1.put.extend(truth.put);
                    replicas[at].1.gone.extend(truth.gone);
                }
            }
            for (items, truth) in &replicas {
                prop_assert_eq!(shown(items), truth.items());
                prop_assert_eq!(items.len(), truth.items().len());
            }
            copies.push(replicas[(mark % 3) as usize].0.clone());
        }
        copies.truncate(8);
        copies.extend(replicas.into_iter().map(|(items, _)| items));
        check_laws(&copies);
    }
}

#[test]
fn the_plain_values_obey_the_laws() {
    let counts = [[0, 0], [1, 0], [0, 2], [3, 1]];
    let counters =
        counts.map(|by| Counter::of((0..2).map(|at| (actor(at), by[at])).filter(|(_, by)| *by > 0)));
    check_laws(&counters);
    assert_eq!(joined(&counters[2], &counters[3]).get(), 5, "each replica's greatest count");
    let latest = [None, Some((1, 0, "a")), Some((1, 1, "b")), Some((2, 0, "c"))];
    check_laws(&latest.map(|last| Latest::of(last.map(|(time, at, text)| (Hlc(time), actor(at), text)))));
    check_laws(&[0, 3, 9].map(|value| {
        let mut greatest = Greatest::default();
        greatest.put(value);
        greatest
    }));
    check_laws(
        &[vec![], vec![1], vec![1, 2]]
            .map(|keys| keys.into_iter().map(|key| (key, ())).collect::<BTreeMap<_, _>>()),
    );
}

#[test]
fn an_identity_goes_through_text() {
    let id = Id::of(Dot { actor: Actor { incarnation: Incarnation(u64::MAX), birth: 1 }, counter: 44 });
    assert_eq!(id.to_string(), "ffffffffffffffff-1-2c");
    assert_eq!(" FFFFFFFFFFFFFFFF-1-2c\n".parse(), Ok(id), "as people paste it");
    for wrong in ["", "1-2", "1-2-3-4", "1-+2-3", "1--3", "x-1-1", "10000000000000000-1-1"] {
        assert_eq!(wrong.parse::<Id>(), Err(NoId), "{wrong}");
    }
}
