//! Sort orders, and the selection of a segment's best hits.
//!
//! Hits that tie are ordered by key. Doc ids ascend with keys, so the selection compares doc ids, and looks up
//! the keys only of the hits that it returns.

use super::{
    Hit, check_limit,
    plan::{Field, Planner},
};
use crate::{
    Kind, PREVIOUS_FORMAT, QueryError, SearchError, Segment, bits::Bits, cell::Cell,
    preemption::sampled_checkpoint, term,
};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// A hit's value for one criterion of the sort order. Smaller values come first, whatever the direction.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SortValue(Vec<u8>);

impl SortValue {
    /// Marks the value as missing, which sorts last: no encoded value or its complement begins with 0xFF.
    fn set_missing(&mut self) {
        self.0.clear();
        self.0.push(0xFF);
    }

    fn set(&mut self, encoded: &[u8], is_descending: bool) {
        let encoded = &encoded[..encoded.len().min(SORT_VALUE_BYTES_MAX)];
        self.0.clear();
        if !is_descending {
            return self.0.extend_from_slice(encoded);
        }
        // The complement reverses the order, except that a prefix would stay first. The terminator FF FF moves
        // it last, and a complemented zero byte becomes FF 00 to stay below the terminator.
        for &byte in encoded {
            self.0.push(!byte);
            self.0.extend((byte == 0).then_some(0));
        }
        self.0.extend([0xFF, 0xFF]);
    }
}

/// A sort order. Without criteria, it is the default: by descending score.
pub(super) struct Sort(Vec<Criterion>);

struct Criterion {
    /// `None` for the score.
    field: Option<String>,
    is_descending: bool,
    /// In an untyped field an empty string is missing, and numbers precede text such as `NA` in both directions.
    is_untyped: bool,
}

impl Sort {
    /// Parses Solr's `sort` parameter. `is_ranked` says whether the scores of the query's matches can differ.
    pub(super) fn parse(planner: &mut Planner<'_>, text: &str, is_ranked: bool) -> Result<Self, QueryError> {
        let parts: Vec<&str> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
        check_limit(parts.len(), CRITERIA_MAX, "sort criteria")?;
        let mut criteria = parts
            .iter()
            .map(|part| Criterion::parse(planner, part, is_ranked))
            .collect::<Result<Vec<_>, _>>()?;
        if matches!(criteria[..], [Criterion { field: None, is_descending: true, .. }]) {
            criteria.clear();
        }
        Ok(Self(criteria))
    }

    pub(super) fn compare(&self, a: &Hit, b: &Hit) -> Ordering {
        let by_rank = if self.0.is_empty() { b.score.total_cmp(&a.score) } else { a.sort.cmp(&b.sort) };
        by_rank.then_with(|| (&a.key, a.ordinal).cmp(&(&b.key, b.ordinal)))
    }

    /// Returns the best `limit` of `matched` that follow `after`, with their sort values, in no particular order.
    pub(super) fn select(
        &self,
        segment: &Segment,
        matched: &Bits,
        scores: &[f32],
        limit: usize,
        after: Option<&Hit>,
    ) -> Result<Vec<(Vec<SortValue>, u32)>, SearchError> {
        // The first doc id that follows `after` among hits of the same rank.
        let first_tied = match after {
            Some(hit) => {
                let row = segment.find(&hit.key)?;
                row.start.saturating_add(hit.ordinal).saturating_add(1).min(row.end)
            }
            None => 0,
        };
        if self.0.is_empty() {
            // Scores are not negative, so their bits sort as they do.
            let rank = |score: f32| !score.to_bits();
            let mut best = Best::new(limit, after.map(|hit| (rank(hit.score), first_tied)));
            matched.iter().for_each(|doc| best.offer(&rank(scores[doc as usize]), doc));
            return Ok(best.finish().into_iter().map(|(_, doc)| (Vec::new(), doc)).collect());
        }

        let mut best = Best::new(limit, after.map(|hit| (hit.sort.clone(), first_tied)));
        let column = |criterion: &Criterion| criterion.field.as_ref().map(|field| segment.column(field));
        let mut columns: Vec<_> = self.0.iter().map(column).collect();
        let (mut values, mut other) = (vec![SortValue::default(); self.0.len()], SortValue::default());
        let mut unchecked_bytes = 0;
        for doc in matched.iter() {
            sampled_checkpoint();
            for ((criterion, column), value) in self.0.iter().zip(&mut columns).zip(&mut values) {
                let Some(column) = column else {
                    value.set(&scores[doc as usize].to_be_bytes(), criterion.is_descending);
                    continue;
                };
                // Of several values, the one that sorts first counts.
                value.set_missing();
                column.values(doc, |entry| {
                    let key = Cell::decode(segment.format(), entry).key;
                    if criterion.is_untyped && key == [term::STRING] {
                        return;
                    }
                    other.set(key, criterion.is_descending);
                    if let Some(&tag) = key.first().filter(|_| criterion.is_untyped) {
                        other.0[0] = tag;
                    }
                    if other < *value {
                        std::mem::swap(value, &mut other);
                    }
                })?;
            }
            best.offer(&values, doc);

            unchecked_bytes += values.iter().map(|value| value.0.len()).sum::<usize>();
            if unchecked_bytes > HITS_BYTES_MAX {
                unchecked_bytes = 0;
                best.drop_worst();
                check_size(best.kept.iter().flat_map(|(values, _)| values))?;
            }
        }
        Ok(best.finish())
    }
}

/// Refuses hits whose sort values are too large together.
pub(super) fn check_size<'a>(values: impl Iterator<Item = &'a SortValue>) -> Result<(), QueryError> {
    check_limit(
        values.map(|value| value.0.len()).sum(),
        HITS_BYTES_MAX,
        "bytes in the sort values of its hits",
    )
}

impl Criterion {
    fn parse(planner: &mut Planner<'_>, text: &str, is_ranked: bool) -> Result<Self, QueryError> {
        if text.contains('(') && !text.starts_with("field(") {
            return Err(QueryError::Unsupported("sorts by function"));
        }

        let malformed = || QueryError::Sort(text.to_owned());
        let (name, direction) = text.rsplit_once(char::is_whitespace).ok_or_else(malformed)?;
        let is_descending = match direction.to_ascii_lowercase().as_str() {
            "asc" => false,
            "desc" => true,
            _ => return Err(malformed()),
        };

        let name = name.trim_end();
        let format = planner.schema.format();
        let is_untyped = |field: &Field<'_>| field.kind == Kind::Auto && format != PREVIOUS_FORMAT;
        let field = if let Some(argument) = name.strip_prefix("field(") {
            planner.require_upgrade("sorts by `field(...)`")?;
            Some(planner.field(Some(argument.strip_suffix(')').ok_or_else(malformed)?.trim()))?)
        } else if name == "score" {
            // Equal scores give no order, so the objects' own field must be meant.
            Field::resolve(planner.schema, name).ok().filter(|field| !is_ranked && is_untyped(field))
        } else {
            Some(planner.field(Some(name))?)
        };

        if let Some(field @ Field { kind: Kind::Text(_), .. }) = field {
            return Err(field.error("a text field cannot be sorted; copy it to a string field"));
        }
        let is_untyped = field.as_ref().is_some_and(is_untyped);
        Ok(Self { field: field.map(|field| field.name.to_owned()), is_descending, is_untyped })
    }
}

/// Keeps the `limit` smallest ranks of documents that are offered in ascending order of doc id.
///
/// It collects twice the limit and then drops the worse half, which takes constant time per document.
struct Best<R> {
    limit: usize,
    /// The smallest rank and doc id that may be kept.
    floor: Option<(R, u32)>,
    /// The rank of the best document that was dropped. Later documents must be better.
    ceiling: Option<R>,
    kept: Vec<(R, u32)>,
}

impl<R: Ord + Clone> Best<R> {
    fn new(limit: usize, floor: Option<(R, u32)>) -> Self {
        Self { limit, floor, ceiling: None, kept: Vec::new() }
    }

    #[inline]
    fn offer(&mut self, rank: &R, doc: u32) {
        if self.ceiling.as_ref().is_some_and(|ceiling| rank >= ceiling)
            || self.floor.as_ref().is_some_and(|(floor, first_tied)| (rank, doc) < (floor, *first_tied))
        {
            return;
        }
        self.kept.push((rank.clone(), doc));
        if self.kept.len() > self.limit.saturating_mul(2) {
            self.drop_worst();
        }
    }

    fn drop_worst(&mut self) {
        if self.kept.len() > self.limit {
            self.ceiling = Some(self.kept.select_nth_unstable(self.limit).1.0.clone());
            self.kept.truncate(self.limit);
        }
    }

    fn finish(mut self) -> Vec<(R, u32)> {
        self.drop_worst();
        self.kept
    }
}

/// Together with the next limit, bounds the size of a hit and of a cursor.
const CRITERIA_MAX: usize = 16;

/// A tag, and the first 1,024 bytes of a string.
const SORT_VALUE_BYTES_MAX: usize = 1 + 1024;

/// The sort values of all hits of a search: enough for 10,000 hits with one string of full length.
const HITS_BYTES_MAX: usize = 12 << 20;
