//! Zero-copy access to the facts under a path.

use super::{ArchivedFact, ArchivedFacts, Step};
use std::iter;

/// The facts at and below a path. Never empty.
#[derive(Debug, Clone, Copy)]
pub(crate) struct At<'a> {
    facts: &'a [ArchivedFact],
    /// The length of the path in bytes.
    depth: usize,
}

impl<'a> At<'a> {
    /// Finds the facts at and below a path, if there are any.
    pub(crate) fn find(facts: &'a ArchivedFacts, place: &impl AsRef<[u8]>) -> Option<Self> {
        let (all, place) = (facts.facts.as_slice(), place.as_ref());
        let from = &all[all.partition_point(|fact| fact.place.as_slice() < place)..];
        let facts = &from[..from.partition_point(|fact| fact.place.starts_with(place))];
        (!facts.is_empty()).then_some(Self { facts, depth: place.len() })
    }

    /// The facts at exactly this path.
    pub(crate) fn own(self) -> impl Iterator<Item = &'a ArchivedFact> {
        self.facts.iter().take_while(move |fact| fact.place.len() == self.depth)
    }

    /// The direct children, each with its step and its facts.
    pub(crate) fn below(self) -> impl Iterator<Item = (Step<'a>, Self)> {
        let mut rest = &self.facts[self.own().count()..];
        iter::from_fn(move || {
            let first = rest.first()?;
            let (step, bytes) = Step::first(&first.place[self.depth..])?;
            let depth = self.depth + bytes;
            let (group, after) =
                rest.split_at(rest.partition_point(|fact| fact.place.starts_with(&first.place[..depth])));
            rest = after;
            Some((step, Self { facts: group, depth }))
        })
    }
}
