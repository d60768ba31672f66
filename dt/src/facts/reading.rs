//! Zero-copy access to the facts under a path.

use super::{
    ArchivedFact, ArchivedFacts, Step,
    resets::{ShareSource, shares},
};
use std::iter;

/// The facts at and below a path. Never empty.
#[derive(Clone, Copy)]
pub(crate) struct At<'a> {
    facts: &'a [ArchivedFact],
    /// The length of the path in bytes.
    depth: usize,
    /// The value that has the facts.
    value: &'a ArchivedFacts,
}

impl<'a> At<'a> {
    /// Finds the facts at and below a path, if there are any.
    pub(crate) fn find(value: &'a ArchivedFacts, place: &impl AsRef<[u8]>) -> Option<Self> {
        let all = value.facts.as_slice();
        let place = place.as_ref();
        let from = &all[all.partition_point(|fact| fact.place.as_slice() < place)..];
        let facts = &from[..from.partition_point(|fact| fact.place.starts_with(place))];
        (!facts.is_empty()).then_some(Self { facts, depth: place.len(), value })
    }

    /// The facts at exactly this path.
    pub(crate) fn own(self) -> impl Iterator<Item = &'a ArchivedFact> {
        self.facts.iter().take_while(move |fact| fact.place.len() == self.depth)
    }

    /// The sum of the counter at this path.
    pub(crate) fn sum(self) -> i128 {
        let net = |[up, down]: [u64; 2]| i128::from(up) - i128::from(down);
        match self.value.archived_resets() {
            Some(resets) => shares(self.facts).iter().map(|share| net(share.remaining(resets))).sum(),
            None => self.own().filter_map(ShareSource::counted).map(net).sum(),
        }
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
            Some((step, Self { facts: group, depth, value: self.value }))
        })
    }
}
