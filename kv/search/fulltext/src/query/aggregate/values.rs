//! Field facets: the number of matches for each value of a field.

use super::{FieldCounts, FieldFacet, label, reserve};
use crate::{FORMAT, Kind, QueryError, SearchError, Segment, Value, cell, preemption::sampled_checkpoint};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ValueTally {
    counts: FxHashMap<String, u64>,
    missing: u64,
}

impl ValueTally {
    pub(super) fn add(
        &mut self,
        segment: &Segment,
        facet: &FieldFacet,
        docs: &[u32],
        bytes: &mut usize,
    ) -> Result<(), SearchError> {
        segment.count_values(&facet.field, docs, |entries, count| {
            if entries.is_empty() {
                self.missing += count;
            }

            // A document that repeats a value counts once.
            let mut values: Vec<_> =
                entries.iter().map(label).filter(|value| value.starts_with(&facet.prefix)).collect();
            values.sort_unstable();
            values.dedup();
            Ok(values.iter().try_for_each(|value| self.count(value, count, bytes))?)
        })
    }

    pub(super) fn merge(&mut self, other: &Self, bytes: &mut usize) -> Result<(), QueryError> {
        self.missing += other.missing;
        other.counts.iter().try_for_each(|(value, count)| self.count(value, *count, bytes))
    }

    pub(super) fn finish(self, facet: &FieldFacet, kind: Kind) -> FieldCounts {
        let rank = |count: u64| Reverse(if facet.is_sorted_by_value { 0 } else { count });
        let offset = facet.offset as usize;
        let end = facet.limit.map_or(usize::MAX, |limit| offset.saturating_add(limit as usize));
        let mut counts: Vec<_> =
            self.counts.into_iter().filter(|(_, count)| *count >= u64::from(facet.count_min)).collect();

        // Sort keys are costly, so the values that are too rare for the page go first.
        if end < counts.len() {
            let (_, &mut (_, threshold), _) =
                counts.select_nth_unstable_by_key(end, |(_, count)| rank(*count));
            counts.retain(|(_, count)| rank(*count) <= rank(threshold));
        }
        counts.sort_by_cached_key(|(value, count)| (rank(*count), sort_key(kind, value), value.clone()));

        let counts = counts.into_iter().take(end).skip(offset).collect();
        FieldCounts { field: facet.field.clone(), counts, missing: self.missing }
    }

    fn count(&mut self, value: &str, count: u64, bytes: &mut usize) -> Result<(), QueryError> {
        sampled_checkpoint();
        if let Some(sum) = self.counts.get_mut(value) {
            *sum += count;
        } else {
            reserve(bytes, value.len() + size_of::<(String, u64)>())?;
            self.counts.insert(value.to_owned(), count);
        }
        Ok(())
    }
}

/// Orders values as a sort by their field does, so 9 precedes 10.
fn sort_key(kind: Kind, label: &str) -> Vec<u8> {
    sampled_checkpoint();
    let typed = Value::parse(kind, label).ok().filter(|_| kind != Kind::Auto);
    cell::key(FORMAT, kind, &typed.unwrap_or_else(|| Value::Text(label.to_owned())))
}
