//! The totals in a causal context, which tell a removal how much of each counter its client has read.
//!
//! A context has all totals or none. One that has lost them for its size says so, and the node of the removal recovers them
//! from a quorum read. It refuses the removal if the replicas no longer know them.

use super::{NESTING_BIRTH, Share, is_totals, shares};
use crate::{
    facts::{ArchivedFacts, Step, history::covering},
    kinds::Kind,
};
use rondel_core::{
    causal::{Actor, Dot, Entries, Incarnation, VersionVector},
    vnode::Digest,
};

/// The most totals in an encoded context. In base64, they fit into a request header and into a program's argument of 128 KiB.
pub(crate) const ENCODED_TOTALS_MAX: usize = 4_000;
/// The most resets that a context passes on. They only speed up removals that are on their way anyhow.
const CONTEXT_RESETS_MAX: usize = 96;
/// The entry that stands in for omitted totals.
const OMITTED: Dot = Dot { actor: Actor { incarnation: Incarnation(0), birth: NESTING_BIRTH }, counter: 1 };

/// The replicas can't tell how much of a counter a context has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the map has too many counters for its context to hold their amounts, and it has changed since that read: \
     read it again and pass the new context, or remove without a context"
)]
pub(crate) struct UnknownTotalsError;

impl ArchivedFacts {
    /// Adds the totals of all counters to a context.
    pub(crate) fn add_totals(&self, context: &mut VersionVector) {
        let totals = totals_of(&shares(&self.facts));
        context.merge(&totals);

        // The context also covers the shares of earlier removals, which its coordinator may have missed. Those of a
        // deferred removal are not among them.
        let room = CONTEXT_RESETS_MAX.saturating_sub(totals.count());
        if let Some(resets) = self.archived_resets().filter(|it| it.count() <= room && !self.awaits_updates())
        {
            context.merge(resets);
        }
    }

    /// Gives a context whose totals were [omitted](omit) those of the counters at and below `places`.
    ///
    /// # Errors
    /// One of the counters has changed since the context was read, or this value has not seen all that the context has.
    pub(crate) fn recover_totals<'a>(
        &self,
        context: &mut VersionVector,
        places: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<(), UnknownTotalsError> {
        take(context);
        if !self.causal_context().descends(context) {
            return Err(UnknownTotalsError);
        }

        let removed = places.into_iter().flat_map(|place| shares(&self.facts[self.indexes_of(place, true)]));
        let seen = Vec::from_iter(removed.filter(|share| share.is_begun_in(context)));
        if !seen.iter().all(|share| context.covers(share.dot)) {
            return Err(UnknownTotalsError);
        }

        context.merge(&totals_of(&seen));
        Ok(())
    }
}

/// Removes the totals from a context, and returns them.
pub(crate) fn take(context: &mut VersionVector) -> VersionVector {
    let totals: VersionVector = context.iter().filter(|(actor, _)| is_totals(*actor)).collect();
    if !totals.is_empty() {
        *context = context.iter().filter(|(actor, _)| !is_totals(*actor)).collect();
    }
    totals
}

/// Whether a context has more totals than its encoding may have.
pub(crate) fn are_too_many(context: &VersionVector) -> bool {
    context.iter().filter(|(actor, _)| is_totals(*actor)).nth(ENCODED_TOTALS_MAX).is_some()
}

/// Returns a context that says that it lacks its totals.
pub(crate) fn omit(context: &VersionVector) -> VersionVector {
    let dots = context.iter().filter(|(actor, _)| !is_totals(*actor));
    dots.chain([(OMITTED.actor, OMITTED.counter)]).collect()
}

pub(crate) fn are_omitted(context: &VersionVector) -> bool {
    context.covers(OMITTED)
}

/// Returns the subjects of the shares in a nested map.
pub(super) fn subjects_within(totals: &VersionVector, map: &[u8]) -> Vec<Incarnation> {
    let nestings = entries_of(totals, hash_of_map(map));
    nestings.flat_map(|(_, subject)| [subject & !1, subject].map(Incarnation)).collect()
}

/// Returns the entries that have this incarnation. It takes logarithmic time, as an update may remove many fields.
pub(super) fn entries_of(
    totals: &VersionVector,
    incarnation: Incarnation,
) -> impl Iterator<Item = (Actor, u64)> {
    let mut rest = 0..totals.count();
    while !rest.is_empty() {
        let middle = usize::midpoint(rest.start, rest.end);
        if totals.entry(middle).0.incarnation < incarnation {
            rest.start = middle + 1;
        } else {
            rest.end = middle;
        }
    }

    let entries = (rest.start..totals.count()).map(|index| totals.entry(index));
    entries.take_while(move |(actor, _)| actor.incarnation == incarnation)
}

fn totals_of(shares: &[Share<'_>]) -> VersionVector {
    let entries = shares.iter().flat_map(|share| share.entries().chain(nestings(share)));
    covering(entries.map(|entry| (entry.actor, entry.counter)))
}

/// Returns an entry for each nested map that has a share, since the hash in the totals does not show the counter's path.
///
/// The entry's counter is the share's odd subject. Its birth only keeps it apart from the map's other entries.
fn nestings(share: &Share<'_>) -> Vec<Dot> {
    let mut maps = Vec::new();
    let mut depth = 0;
    while let Some((step, bytes)) = Step::first(&share.place[depth..]) {
        let is_nested_map = depth > 0 && matches!(step, Step::Field(Kind::Map, _));
        depth += bytes;
        maps.extend(is_nested_map.then(|| hash_of_map(&share.place[..depth])));
    }

    let nesting = |incarnation| {
        let [_, Actor { incarnation: Incarnation(subject), .. }] = share.entry_actors();
        Dot { actor: Actor { incarnation, birth: NESTING_BIRTH | (subject >> 4) }, counter: subject }
    };
    maps.into_iter().map(nesting).collect()
}

fn hash_of_map(place: &[u8]) -> Incarnation {
    Incarnation(Digest::of(&[place]).0)
}
