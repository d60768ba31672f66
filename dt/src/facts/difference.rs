//! Restores a value by its difference from another, so that concurrent updates stay (docs/internals/backups.md).
//!
//! A counter keeps its shares and gets a compensating one. Removing them would not work: a share holds its actor's whole
//! total, so one concurrent increment would bring that total back beside the restored sum.

use super::{Draft, Fact, Facts, Holds, at_once, put_place};
use rondel_core::{
    causal::{Actor, Dot, Entries as _, Incarnation},
    proto::Wire as _,
    vnode::Digest,
};
use std::collections::BTreeSet;

/// The actor of all differences. Of two that have not seen each other, the later dot covers the earlier one, so a repeated
/// restore never compensates twice. No store's actor has the birth 0.
pub(crate) const RESTORER: Actor = Actor { incarnation: Incarnation(0), birth: 0 };
/// The low bits of a dot's counter, which tell apart different changes in one millisecond.
const HASH_BITS: u32 = 16;

/// A change of a value from one state to another.
pub(crate) struct Difference<'a> {
    pub(crate) from: &'a Facts,
    pub(crate) to: &'a Facts,
    /// The time of the restore. Every attempt that has the same time applies the same dot.
    pub(crate) at_ms: u64,
    /// The time of the difference that this one reverses. `from` then has the right content, but not its present history.
    pub(crate) undoes_ms: Option<u64>,
}

impl Difference<'_> {
    /// Returns `held` after the change, or `None` if another restore or the removal of a counter has come in between.
    pub(crate) fn apply(&self, held: Facts) -> Option<Facts> {
        let dot = self.dot();
        let last = held.vector.get(RESTORER);
        if last == dot.counter {
            return Some(held);
        }
        let expected = match self.undoes_ms {
            None => self.from.vector.get(RESTORER),
            Some(undoes_ms) => next_counter(self.to, undoes_ms) | ((1 << HASH_BITS) - 1),
        };
        if last > expected {
            return None;
        }

        let from = at_once(self.from);
        let mut to = at_once(self.to);
        let present = at_once(&held);
        let places: BTreeSet<Vec<u8>> = from.keys().chain(to.keys()).cloned().collect();

        let counted = [self.from, &held].map(Facts::net_facts);
        let mut draft = Draft::new(held.clone(), dot, None);
        for place in places {
            let [old, now] =
                [&from, &present].map(|facts| facts.get(&place).map(|holds| PlaceValue::of(holds.as_ref())));
            let target = to.remove(&place);
            let new = target.as_ref().map(|holds| PlaceValue::of(holds.as_ref()));
            if old == new {
                continue;
            }

            let is_untouched = now == old
                && (self.undoes_ms.is_some()
                    || facts_at(&held.facts, &place).all(|fact| self.from.vector.covers(fact.dot)));
            match (PlaceValue::count(&old, &new), target) {
                (Some(_), None) if is_untouched => draft.remove(&place),
                // A client has removed the counter too.
                (Some(_), None) if now.is_none() => {}
                (Some(_), _) if !self.has_shares(&counted, &place) => return None,
                (Some(by), _) => compensate(&mut draft, place, by),
                (None, Some(holds)) if is_untouched => draft.state(place, holds),
                (None, None) if is_untouched => draft.retract(&place),
                (None, _) => {}
            }
        }

        let mut changed = draft.finish();
        changed.vector.add(dot);
        Some(changed)
    }

    fn dot(&self) -> Dot {
        let hash = Digest::of(&[&self.from.content(), &self.to.content()]).0 % (1 << HASH_BITS);
        // An undo follows the dot of the difference that it reverses.
        let at_ms = self.undoes_ms.map_or(self.at_ms, |undoes_ms| {
            self.at_ms.max((next_counter(self.to, undoes_ms) >> HASH_BITS) + 1)
        });
        Dot { actor: RESTORER, counter: next_counter(self.from, at_ms) | hash }
    }

    /// Whether `held` still counts what `from` has counted at a path. A compensation for a removed amount would invent a value.
    fn has_shares(&self, [from, held]: &[Vec<Fact>; 2], place: &[u8]) -> bool {
        if self.undoes_ms.is_some() {
            return facts_at(from, place).next().is_none() || facts_at(held, place).next().is_some();
        }
        let includes = |later: &Fact, share: &Fact| {
            let totals = later.totals().zip(share.totals());
            later.dot.actor == share.dot.actor
                && totals.is_some_and(|(now, then)| now.0 >= then.0 && now.1 >= then.1)
        };
        facts_at(from, place).all(|share| facts_at(held, place).any(|later| includes(later, share)))
    }
}

impl Facts {
    /// Returns bytes that are equal for two values if readers see no difference, whatever their histories.
    #[must_use]
    pub fn content(&self) -> Vec<u8> {
        let mut content = Vec::new();
        for (place, holds) in at_once(self) {
            put_place(&mut content, &place);
            match PlaceValue::of(holds.as_ref()) {
                PlaceValue::Count(count) => put_place(&mut content, &count.to_le_bytes()),
                PlaceValue::Bytes(bytes) => put_place(&mut content, &bytes),
            }
        }
        content
    }
}

/// What readers see at one path.
#[derive(PartialEq, Eq)]
enum PlaceValue {
    Count(i128),
    Bytes(Vec<u8>),
}

impl PlaceValue {
    fn of(holds: Option<&Holds>) -> Self {
        match holds {
            None => Self::Bytes(Vec::new()),
            Some(Holds::Counted { up, down }) => Self::Count(i128::from(*up) - i128::from(*down)),
            Some(Holds::Assigned { value, .. }) => Self::Bytes(value.clone()),
            Some(Holds::Observed(registers)) => Self::Bytes(registers.encode().into()),
        }
    }

    /// Returns the amount by which a counter changes, or `None` for other types.
    fn count(old: &Option<Self>, new: &Option<Self>) -> Option<i128> {
        let count = |value: &Option<Self>| match value {
            Some(Self::Count(count)) => Some(*count),
            _ => None,
        };
        count(old).or(count(new)).map(|_| count(new).unwrap_or(0) - count(old).unwrap_or(0))
    }
}

/// Returns a counter above all that `seen` has, without its hash. It follows from the time, so the removal of an earlier
/// restore does not cover it, even if the quorum has collected that removal and another replica has not.
fn next_counter(seen: &Facts, at_ms: u64) -> u64 {
    at_ms.max((seen.vector.get(RESTORER) >> HASH_BITS) + 1) << HASH_BITS
}

fn facts_at<'a>(facts: &'a [Fact], place: &'a [u8]) -> impl Iterator<Item = &'a Fact> {
    let first = facts.partition_point(|fact| &fact.place[..] < place);
    facts[first..].iter().take_while(move |fact| fact.place == place)
}

fn compensate(draft: &mut Draft, place: Vec<u8>, by: i128) {
    let (up, down) = draft.own_totals(&place).unwrap_or_default();
    let amount = u64::try_from(by.unsigned_abs()).unwrap_or(u64::MAX);
    let holds = match by {
        0.. => Holds::Counted { up: up.saturating_add(amount), down },
        _ => Holds::Counted { up, down: down.saturating_add(amount) },
    };
    draft.state_own(place, holds);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::merge;
    use rondel_core::{proto::Msg, vnode::Merged};

    const COUNTER: &[u8] = b"\x01\0";

    fn update(facts: &Facts, node: u64, change: impl FnOnce(&mut Draft)) -> Facts {
        let actor = Actor { incarnation: Incarnation(node), birth: 1 };
        let mut draft = Draft::new(facts.clone(), Dot { actor, counter: facts.vector.get(actor) + 1 }, None);
        change(&mut draft);
        draft.finish()
    }

    fn add(facts: &Facts, node: u64, by: i128) -> Facts {
        update(facts, node, |draft| compensate(draft, COUNTER.into(), by))
    }

    fn merged(one: &Facts, other: &Facts) -> Facts {
        match merge(&Msg::new(one), &Msg::new(other)) {
            Merged::Held => one.clone(),
            Merged::Incoming => other.clone(),
            Merged::Both(both) => both,
        }
    }

    fn count(facts: &Facts) -> i128 {
        facts.facts.iter().filter_map(Fact::totals).map(|(up, down)| i128::from(up) - i128::from(down)).sum()
    }

    #[test]
    fn a_counter_keeps_concurrent_increments_and_two_attempts_compensate_once() {
        let good = add(&Facts::default(), 1, 5);
        let bad = add(&good, 1, 1_000_000);
        let attempt =
            |at_ms| Difference { from: &bad, to: &good, at_ms, undoes_ms: None }.apply(bad.clone()).unwrap();

        let concurrent = add(&bad, 1, 1);
        assert_eq!(count(&merged(&merged(&attempt(7), &attempt(9)), &concurrent)), 6);
    }

    #[test]
    fn a_difference_applies_once_keeps_later_updates_and_can_be_undone() {
        let element = |name: u8| vec![2, 0, 0, 1, name];
        let with = |facts: &Facts, name| update(facts, 1, |draft| draft.state(element(name), None));
        let good = with(&add(&Facts::default(), 1, 5), b'a');
        let bad =
            with(&with(&update(&add(&good, 2, 100), 1, |draft| draft.remove(&element(b'a'))), b'b'), b'c');
        let later = with(&add(&bad, 2, 1), b'c');

        let rewind = Difference { from: &bad, to: &good, at_ms: 7, undoes_ms: None };
        let rewound = rewind.apply(later.clone()).unwrap();
        assert_eq!(rewound.content(), with(&add(&good, 2, 1), b'c').content());
        assert_eq!(rewind.apply(rewound.clone()), Some(rewound.clone()));

        let undo = Difference { from: &good, to: &bad, at_ms: 3, undoes_ms: Some(7) };
        assert_eq!(undo.apply(rewound).unwrap().content(), later.content());
    }

    #[test]
    fn a_removal_or_another_restore_since_the_plan_is_a_conflict() {
        let good = add(&Facts::default(), 1, 5);
        let bad = add(&good, 1, 100);
        let rewind = |at_ms| Difference { from: &bad, to: &good, at_ms, undoes_ms: None };

        let removed = update(&bad, 1, |draft| draft.remove(&[]));
        assert_eq!(rewind(7).apply(add(&removed, 1, 1)), None);
        assert_eq!(rewind(7).apply(rewind(5).apply(bad.clone()).unwrap()), None);
    }
}
