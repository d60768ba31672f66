//! Changes a few facts of an encoded value, without decoding the others.

use super::{ArchivedFact, ArchivedFacts, Fact, Facts, Holds, Removed};
use rondel_core::{
    causal::{Dot, Entries, VersionVector},
    proto::{
        Msg, Wire,
        rkyv::{
            Archive, Serialize,
            ser::{Allocator, Writer},
            with::AsVec,
        },
    },
};
use std::ops::Range;

/// [`Facts`] with borrowed paths. Both have the same encoding.
#[derive(Archive, Serialize)]
#[rkyv(crate = rondel_core::proto::rkyv, as = ArchivedFacts, serialize_bounds(__S: Writer + Allocator))]
struct FactsRef<'a> {
    vector: VersionVector,
    #[rkyv(omit_bounds)]
    facts: Vec<FactRef<'a>>,
    removed: Vec<Removed>,
}

#[derive(Archive, Serialize)]
#[rkyv(crate = rondel_core::proto::rkyv, as = ArchivedFact, serialize_bounds(__S: Writer + Allocator))]
struct FactRef<'a> {
    #[rkyv(with = AsVec, omit_bounds)]
    place: &'a [u8],
    dot: Dot,
    holds: Option<Box<Holds>>,
}

impl<'a> From<&'a ArchivedFact> for FactRef<'a> {
    fn from(fact: &'a ArchivedFact) -> Self {
        let holds = fact.holds().map(|holds| Box::new(Holds::decode(holds)));
        Self { place: &fact.place, dot: fact.dot(), holds }
    }
}

/// A selection of a value's facts, to be replaced by others.
pub(crate) struct Splice<'a> {
    value: &'a Msg<Facts>,
    /// The indexes of the selected facts: ascending and disjoint.
    selected: Vec<Range<usize>>,
}

impl<'a> Splice<'a> {
    /// Selects the facts with these indexes. The ranges may overlap.
    pub(crate) fn new(value: &'a Msg<Facts>, mut selected: Vec<Range<usize>>) -> Self {
        selected.sort_unstable_by_key(|range| range.start);
        selected.dedup_by(|next, previous| {
            let overlaps = next.start <= previous.end;
            if overlaps {
                previous.end = previous.end.max(next.end);
            }
            overlaps
        });
        Self { value, selected }
    }

    /// Decodes the value with only the selected facts.
    pub(crate) fn selection(&self) -> Facts {
        let selected = self.selected.iter().flat_map(|range| &self.value.facts[range.clone()]);
        Facts {
            vector: self.value.vector.to_vector(),
            facts: selected.map(Fact::decode).collect(),
            removed: self.value.removed.iter().map(Removed::decode).collect(),
        }
    }

    /// Returns what the facts outside the selection add to [`Facts::bytes`].
    pub(crate) fn other_bytes(&self) -> usize {
        self.other_runs().flatten().map(ArchivedFact::bytes).sum()
    }

    /// Encodes `replacement` together with the facts outside the selection.
    pub(crate) fn replace(&self, replacement: Facts) -> Msg<Facts> {
        let capacity = self.value.bytes().len() + replacement.bytes();
        let Facts { vector, facts: mut new, removed } = replacement;
        let mut facts = Vec::with_capacity(self.value.facts.len() + new.len());
        let mut new = new
            .iter_mut()
            .map(|fact| FactRef { place: &fact.place, dot: fact.dot, holds: fact.holds.take() })
            .peekable();

        for mut run in self.other_runs() {
            while let Some(next) = new.peek() {
                let before = run.partition_point(|fact| fact.id() < (next.place, next.dot));
                if before == run.len() {
                    break;
                }
                facts.extend(run[..before].iter().map(FactRef::from));
                facts.extend(new.next());
                run = &run[before..];
            }
            facts.extend(run.iter().map(FactRef::from));
        }
        facts.extend(new);

        Msg::from_borrowed(&FactsRef { vector, facts, removed }, capacity)
    }

    /// Returns the runs of facts between the selected ones.
    fn other_runs(&self) -> impl Iterator<Item = &'a [ArchivedFact]> {
        let all = self.value.facts.as_slice();
        let starts = [0].into_iter().chain(self.selected.iter().map(|range| range.end));
        let ends = self.selected.iter().map(|range| range.start).chain([all.len()]);
        starts.zip(ends).map(move |(start, end)| &all[start..end])
    }
}

impl ArchivedFacts {
    /// Returns the indexes of the facts at a path and, if `is_subtree`, below it.
    pub(crate) fn indexes_of(&self, place: &[u8], is_subtree: bool) -> Range<usize> {
        let belongs = |fact: &ArchivedFact| {
            fact.place.starts_with(place) && (is_subtree || fact.place.len() == place.len())
        };
        let start = self.facts.partition_point(|fact| fact.place.as_slice() < place);
        start..start + self.facts[start..].partition_point(belongs)
    }
}
