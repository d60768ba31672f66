//! Version vector pruning for CRDTs. Each node restart adds an actor to the version vectors of the keys that the node
//! updates. Core decides when an entry is no longer needed.

use super::{ArchivedFact, ArchivedFacts, Fact, Facts, Removed};
use rondel_core::{
    causal::{Dot, Entries, VersionVector},
    proto::{Msg, Wire, id::Actor},
};
use std::collections::{BTreeMap, BTreeSet};

/// Version vectors with up to this many actors are not pruned: keeping them is cheaper.
const ACTORS_MAX: usize = 16;

/// Returns the prunable entries of a long version vector: the last dot of each actor without a fact or a planned fold,
/// and the resets that apply to no share.
pub(crate) fn history(facts: &ArchivedFacts) -> Vec<Dot> {
    if !is_long(facts) {
        return Vec::new();
    }
    let live: BTreeSet<Actor> = facts
        .facts
        .iter()
        .map(ArchivedFact::dot)
        .chain(facts.plans().map(|plan| plan.dot))
        .map(|dot| dot.actor)
        .chain(facts.used_resets())
        .collect();
    let dots = seen(facts).iter().map(|(actor, counter)| Dot { actor, counter }).collect::<Vec<_>>();
    dots.into_iter().filter(|dot| !live.contains(&dot.actor)).collect()
}

/// Whether a value has enough actors to be pruned, or a planned fold.
pub(crate) fn is_long(facts: &ArchivedFacts) -> bool {
    facts.vector.count() > ACTORS_MAX
        || facts.archived_resets().is_some_and(|resets| resets.count() > ACTORS_MAX)
        || (!facts.removed.is_empty() && seen(facts).count() > ACTORS_MAX)
        || facts.plans().next().is_some()
}

/// Removes everything up to the dots in `history`. Returns `None` if there is nothing to prune.
pub(crate) fn forget(facts: &Msg<Facts>, history: &[Dot]) -> Option<Facts> {
    let (forgotten, known) = (covering(history.iter().map(|dot| (dot.actor, dot.counter))), seen(facts));
    let is_gone = |dot: Dot| forgotten.covers(dot);
    if !history.iter().any(|gone| (1..=gone.counter).contains(&known.get(gone.actor))) {
        return None;
    }
    let left = |seen: VersionVector| -> VersionVector {
        seen.iter().filter(|(actor, counter)| !is_gone(Dot { actor: *actor, counter: *counter })).collect()
    };
    let removed = facts.removed.iter().map(Removed::decode);
    let removed = removed.map(|Removed { place, seen }| Removed { place, seen: left(seen) });
    let stays = |fact: &&ArchivedFact| !is_gone(fact.dot());
    Some(Facts {
        vector: left(facts.vector.to_vector()),
        facts: facts.facts.iter().filter(stays).map(Fact::decode).collect(),
        removed: removed.filter(|removed| !removed.seen.is_empty()).collect(),
    })
}

/// The union of the value's version vector and the contexts of its deferred removals.
fn seen(facts: &ArchivedFacts) -> VersionVector {
    union(&facts.vector, facts.removed.iter().map(|removed| &removed.seen))
}

/// As `seen`, for a decoded value.
pub(crate) fn seen_by(facts: &Facts) -> VersionVector {
    union(&facts.vector, facts.removed.iter().map(|removed| &removed.seen))
}

fn union<'a, E: Entries>(first: &'a E, others: impl Iterator<Item = &'a E>) -> VersionVector {
    covering(others.chain([first]).flat_map(|vector| (0..vector.count()).map(|index| vector.entry(index))))
}

/// The vector that covers all entries. Sorting them first avoids the quadratic time of inserting in any order.
pub(super) fn covering(entries: impl Iterator<Item = (Actor, u64)>) -> VersionVector {
    let mut sorted = BTreeMap::new();
    for (actor, counter) in entries {
        let known = sorted.entry(actor).or_insert(0);
        *known = counter.max(*known);
    }
    sorted.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::{digest, merge};
    use rondel_core::{causal::Incarnation, vnode::Merged};

    fn dot(who: u64, counter: u64) -> Dot {
        Dot { actor: Actor { incarnation: Incarnation(who), birth: 1 }, counter }
    }

    fn vector(dots: impl IntoIterator<Item = Dot>) -> VersionVector {
        dots.into_iter().map(|dot| (dot.actor, dot.counter)).collect()
    }

    /// A one-element set added by the last of `actors` actors. A deferred removal covers one more actor.
    fn value(actors: u64) -> Facts {
        let fact = Fact { place: b"x".to_vec(), dot: dot(actors, actors), holds: None };
        let removed = Removed { place: b"y".to_vec(), seen: vector([dot(1000, 7)]) };
        Facts {
            vector: vector((1..=actors).map(|who| dot(who, who))),
            facts: vec![fact],
            removed: vec![removed],
        }
    }

    #[test]
    fn many_actors_of_whom_nothing_is_left_are_forgotten_and_no_others() {
        let max = ACTORS_MAX as u64;
        assert_eq!(history(&Msg::new(&value(max - 1))), []);
        let long = Msg::new(&value(max));
        let gone = history(&long);
        let expected: Vec<Dot> = (1..max).map(|who| dot(who, who)).chain([dot(1000, 7)]).collect();
        assert_eq!(gone, expected);
        let less = forget(&long, &gone).unwrap();
        assert_eq!((less.vector.count(), &less.facts, less.removed.len()), (1, &value(max).facts, 0));
        let less = Msg::new(&less);
        assert!(forget(&less, &gone).is_none(), "pruning is idempotent");
        assert!(history(&less).is_empty());
        // Merging an unpruned replica restores the longer version vector.
        let Merged::Incoming = merge(&less, &long) else {
            panic!("the unpruned replica must dominate the pruned one")
        };
        // Pruning also removes a fact that arrives late.
        let late = Facts {
            vector: vector([dot(1, 1)]),
            facts: vec![Fact { place: b"x".to_vec(), dot: dot(1, 1), holds: None }],
            removed: vec![],
        };
        let forgotten = forget(&Msg::new(&late), &gone).unwrap();
        assert_eq!(digest(b"", &Msg::new(&forgotten)), digest(b"", &Msg::new(&Facts::default())));
    }

    proptest::proptest! {
        #[test]
        fn the_search_for_removals_finds_exactly_the_prefixes_of_a_place(
            places in proptest::collection::btree_set("[ab]{0,4}", 0..12),
            place in "[ab]{0,5}",
        ) {
            let removal = |place: &String| Removed { place: place.clone().into(), seen: vector([dot(1, 1)]) };
            let facts = Msg::new(&Facts { removed: places.iter().map(removal).collect(), ..Facts::default() });
            let found: Vec<&[u8]> = facts.removals_above(place.as_bytes()).map(|it| it.place.as_slice()).collect();
            let prefixes = places.iter().rev().filter(|it| place.starts_with(*it)).map(String::as_bytes);
            proptest::prop_assert_eq!(found, prefixes.collect::<Vec<_>>());
        }
    }

    #[test]
    fn who_has_gone_on_since_is_remembered() {
        let long = Msg::new(&value(ACTORS_MAX as u64));
        let before = [dot(3, 2)];
        assert!(forget(&long, &before).is_none(), "the actor has since made update 3");
    }
}
