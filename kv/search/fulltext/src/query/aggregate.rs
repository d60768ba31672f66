//! Aggregation: facets and field statistics over all matches of a query.
//!
//! Each node tallies its matches in the pass that finds its hits, and the coordinator merges the tallies. A tally has
//! every value, not only the most frequent ones, so the merged counts are exact without a refinement round.

mod ranges;
mod request;
mod result;
mod stats;
mod values;

pub use request::{Aggregations, FieldFacet, RangeFacet};
pub use result::{Aggregates, FieldCounts, FieldStats, RangeCounts};

use super::{Hit, Matches, Query, QueryOptions, QueryText, Statistics, View, check_limit, plan::Field};
use crate::{
    FORMAT, Kind, QueryError, Schema, SearchError, Segment, Value, bits::Bits, cell::Cell, number::Number,
    term,
};
use ranges::{RangeTally, Ranges};
use serde::{Deserialize, Serialize};
use stats::StatsTally;
use std::{borrow::Cow, collections::BTreeMap};
use values::ValueTally;

/// [`Aggregations`] that were checked against a schema.
pub struct Aggregator {
    request: Aggregations,
    schema: Schema,
    ranges: Vec<Ranges>,
    /// The facet queries as the filters of one query, so that they share its limits.
    queries: QueryText,
    query_options: QueryOptions,
}

/// The tallies of the matches in some partitions of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tally {
    /// Each partition, and a checksum of the row versions that match in it. Replicas that agree have equal ones.
    pub checksums: Vec<(u16, u64)>,
    /// The number of matches.
    pub matches: u64,
    fields: Vec<ValueTally>,
    ranges: Vec<RangeTally>,
    queries: Vec<u64>,
    stats: Vec<StatsTally>,
}

impl Aggregator {
    /// Checks `request`. Its queries take their default field, operator and `NOW` from `text` and `options`.
    ///
    /// # Errors
    /// If a field, range or query does not fit the schema, a limit is exceeded, or the index has an earlier format.
    pub fn new(
        schema: &Schema,
        request: &Aggregations,
        text: &QueryText,
        options: &QueryOptions,
    ) -> Result<Self, QueryError> {
        if schema.format() != FORMAT {
            return Err(QueryError::Upgrading("facets and statistics"));
        }
        let len = request.field_names().count() + request.queries.len();
        check_limit(len, Aggregations::LEN_MAX, "facets and statistics")?;
        if request.queries.iter().any(|query| query.trim().is_empty()) {
            return Err(QueryError::Parameter { name: "facet.query", expected: "a query" });
        }
        for name in request.field_names() {
            column_kind(schema, name)?;
        }

        let ranges = request.ranges.iter().map(|facet| {
            Ranges::new(facet, column_kind(schema, &facet.field)?, options.now_ms)
                .map_err(|problem| QueryError::Field { field: facet.field.clone(), problem })
        });
        Ok(Self {
            request: request.clone(),
            schema: schema.clone(),
            ranges: ranges.collect::<Result<_, _>>()?,
            queries: QueryText {
                q: "*:*".into(),
                filters: request.queries.clone(),
                sort: None,
                ..text.clone()
            },
            query_options: QueryOptions { now_ms: options.now_ms, ..QueryOptions::default() },
        })
    }

    /// Parses the facet queries. An aggregator does not keep them, since their patterns may take megabytes.
    ///
    /// # Errors
    /// As [`Query::parse`].
    pub fn facet_queries(&self) -> Result<Query, QueryError> {
        Query::parse_with(&self.schema, &self.queries, &self.query_options)
    }

    /// Runs [`Query::search`], and tallies its matches. Partitions for which `group_of` is equal share a tally.
    ///
    /// # Errors
    /// As [`Query::search`], or if the values of the field facets exceed their memory limit.
    pub fn search(
        &self,
        query: &Query,
        view: &View<'_>,
        statistics: &Statistics,
        limit: usize,
        after: Option<&Hit>,
        group_of: impl Fn(u16) -> u16,
    ) -> Result<(Matches, Vec<Tally>), SearchError> {
        let facet_queries = self.facet_queries()?;
        let mut groups = BTreeMap::<u16, Vec<u16>>::new();
        for partition in view.valid_partitions()? {
            groups.entry(group_of(partition)).or_default().push(partition);
        }

        let bits = view.partition_bits;
        let mut bytes = 0;
        let mut tallies = Vec::new();
        let mut tally_of = vec![0; 1 << bits];
        for partitions in groups.values() {
            partitions.iter().for_each(|&partition| tally_of[usize::from(partition)] = tallies.len());
            tallies.push(self.empty_tally(&mut bytes)?);
        }

        let mut checksums = vec![0_u64; 1 << bits];
        let mut docs_by_tally = vec![Vec::new(); tallies.len()];
        let matches = query.search_and_visit(view, statistics, limit, after, |segment, matched| {
            for doc in matched.iter() {
                let partition = usize::from(segment.partition(doc, bits));
                checksums[partition] = checksums[partition].wrapping_add(segment.digest(doc));
                docs_by_tally[tally_of[partition]].push(doc);
            }

            let subsets = facet_queries.match_filters(segment, matched)?;
            for (tally, docs) in
                tallies.iter_mut().zip(&mut docs_by_tally).filter(|(_, docs)| !docs.is_empty())
            {
                self.add(tally, segment, docs, &subsets, &mut bytes)?;
                docs.clear();
            }
            Ok(())
        })?;

        for (tally, partitions) in tallies.iter_mut().zip(groups.values()) {
            tally
                .checksums
                .extend(partitions.iter().map(|&partition| (partition, checksums[usize::from(partition)])));
        }
        Ok((matches, tallies))
    }

    /// Merges tallies of disjoint sets of documents. The result is marked as exact.
    ///
    /// # Errors
    /// If the values of the field facets exceed their memory limit.
    pub fn merge(&self, tallies: &[Tally]) -> Result<Aggregates, QueryError> {
        let mut bytes = 0;
        let mut total = self.empty_tally(&mut bytes)?;
        for tally in tallies {
            total
                .fields
                .iter_mut()
                .zip(&tally.fields)
                .try_for_each(|(sum, part)| sum.merge(part, &mut bytes))?;
            total.ranges.iter_mut().zip(&tally.ranges).for_each(|(sum, part)| sum.merge(part));
            total.queries.iter_mut().zip(&tally.queries).for_each(|(sum, part)| *sum += part);
            total.stats.iter_mut().zip(&tally.stats).for_each(|(sum, part)| sum.merge(part));
        }

        let request = &self.request;
        let kind = |name: &str| column_kind(&self.schema, name).expect("`new` has checked the field");
        let fields = total.fields.into_iter().zip(&request.fields);
        let ranges = self.ranges.iter().zip(&total.ranges).zip(&request.ranges);
        Ok(Aggregates {
            is_exact: true,
            fields: fields.map(|(tally, facet)| tally.finish(facet, kind(&facet.field))).collect(),
            ranges: ranges.map(|((ranges, tally), facet)| ranges.finish(tally, facet)).collect(),
            queries: request.queries.iter().cloned().zip(total.queries).collect(),
            stats: total
                .stats
                .iter()
                .zip(&request.stats)
                .map(|(tally, name)| tally.finish(name, kind(name)))
                .collect(),
        })
    }

    fn empty_tally(&self, bytes: &mut usize) -> Result<Tally, QueryError> {
        let range_bytes: usize = self.ranges.iter().map(Ranges::tally_bytes).sum();
        reserve(bytes, range_bytes + self.request.field_names().count() * size_of::<StatsTally>())?;

        Ok(Tally {
            checksums: Vec::new(),
            matches: 0,
            fields: vec![ValueTally::default(); self.request.fields.len()],
            ranges: self.ranges.iter().map(Ranges::empty_tally).collect(),
            queries: vec![0; self.request.queries.len()],
            stats: vec![StatsTally::default(); self.request.stats.len()],
        })
    }

    /// Adds `docs` to `tally`. `subsets` has the matches of each facet query.
    fn add(
        &self,
        tally: &mut Tally,
        segment: &Segment,
        docs: &[u32],
        subsets: &[Bits],
        bytes: &mut usize,
    ) -> Result<(), SearchError> {
        tally.matches += docs.len() as u64;
        for (count, subset) in tally.queries.iter_mut().zip(subsets) {
            *count += docs.iter().filter(|&&doc| subset.contains(doc)).count() as u64;
        }

        for (tally, facet) in tally.fields.iter_mut().zip(&self.request.fields) {
            tally.add(segment, facet, docs, bytes)?;
        }
        for ((tally, ranges), facet) in tally.ranges.iter_mut().zip(&self.ranges).zip(&self.request.ranges) {
            ranges.add(tally, segment, &facet.field, docs)?;
        }
        for (tally, field) in tally.stats.iter_mut().zip(&self.request.stats) {
            tally.add(segment, field, docs)?;
        }
        Ok(())
    }
}

/// Returns the type of a field that must have a column.
fn column_kind(schema: &Schema, name: &str) -> Result<Kind, QueryError> {
    let field = Field::resolve(schema, name)?;
    if matches!(field.kind, Kind::Text(_)) {
        return Err(field.error("a text field has no facets or statistics; copy it to a string field"));
    }
    Ok(field.kind)
}

/// Adds `more` to the memory that the tallies of one search take.
fn reserve(bytes: &mut usize, more: usize) -> Result<(), QueryError> {
    *bytes += more;
    check_limit(
        *bytes,
        TALLIES_BYTES_MAX,
        "bytes of distinct facet values; narrow it with a filter or facet.prefix",
    )
}

/// Returns a column entry as text. Of a long string the column has only the start, so a hash tells such strings apart.
fn label(entry: &[u8]) -> Cow<'_, str> {
    let cell = Cell::decode(FORMAT, entry);
    if let Some(text) = cell.text() {
        return text.into();
    }

    Cow::Owned(match (cell.number(), cell.time_ms(), cell.boolean()) {
        (Some(Number::Integer(integer)), ..) => integer.to_string(),
        (Some(Number::BigInteger(digits)), ..) => digits,
        (Some(Number::Float(float)), ..) => Value::Float(float).to_string(),
        (_, Some(ms), _) => Value::Date(ms).to_string(),
        (.., Some(boolean)) => boolean.to_string(),
        _ => {
            let start = String::from_utf8_lossy(cell.key.get(1..).unwrap_or_default());
            format!("{start:.64}… #{:032x}", term::hash(entry))
        }
    })
}

/// Bounds a search's memory on each node, and the size of a node's reply.
const TALLIES_BYTES_MAX: usize = 16 << 20;
