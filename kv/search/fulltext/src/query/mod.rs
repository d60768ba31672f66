//! Queries in Solr's syntax, and their execution over segments.
//!
//! A distributed search has two rounds. Each node first counts [`Statistics`] for its partitions. It then
//! searches with the sum of all statistics, and the coordinator merges the hits by [`Query::compare`].
//! `docs/using/search-queries.md` describes the syntax, the ranking and the limits.

mod aggregate;
mod comparison;
mod edismax;
mod evaluate;
mod highlight;
mod options;
mod pattern;
mod phrase;
mod plan;
mod range;
mod search_box;
mod slips;
mod sort;
mod statistics;
mod syntax;
#[cfg(test)]
mod tests;

pub use aggregate::{
    Aggregates, Aggregations, Aggregator, FieldCounts, FieldFacet, FieldStats, RangeCounts, RangeFacet, Tally,
};
pub use highlight::{HighlightOptions, Highlights, Snippet};
pub use options::{Parser, QueryOptions};
pub use sort::SortValue;
pub use statistics::Statistics;

use crate::{
    LiveSegment, QueryError, Schema, SearchError, Segment, SegmentError, bits::Bits, error::catch_panic,
    preemption::sampled_checkpoint,
};
use evaluate::Evaluator;
use plan::{Node, Planner, Vocabulary};
use range::ValueRange;
use serde::{Deserialize, Serialize};
use sort::Sort;
use std::{cmp::Ordering, collections::BTreeSet, fmt, sync::Arc};

/// The parameters of a search that decide which documents match, and their order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryText {
    /// The query.
    pub q: String,
    /// Solr's `fq`: queries that a document must match as well, and that do not affect its score.
    pub filters: Vec<String>,
    /// Solr's `df`: the field of clauses that name none, instead of the schema's default field.
    pub default_field: Option<String>,
    /// Solr's `q.op=AND`: clauses without an operator are required.
    pub all_terms: bool,
    /// Solr's `sort`, such as `age_i desc, score desc`. The default is by descending score.
    pub sort: Option<String>,
}

/// A query that was checked against a schema.
pub struct Query {
    root: Node,
    vocabulary: Vocabulary,
    sort: Sort,
    field_names: Vec<String>,
    ranges: Vec<Arc<ValueRange>>,
    warnings: Vec<String>,
}

/// The order of a query's hits.
pub struct HitOrder(Sort);

/// The documents that a query sees.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The segments. A row must be live in at most one of them.
    pub segments: &'a [LiveSegment],
    /// How many of the top bits of a position are its partition. At most 16.
    pub partition_bits: u8,
    /// The partitions to search. Repetitions, and partitions that do not exist, are ignored.
    pub partitions: &'a [u16],
    /// Documents that expire at or before this Unix time are hidden.
    pub now_ms: u64,
}

/// A matching document.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hit {
    /// The key of the document's row.
    pub key: Vec<u8>,
    /// Which document of the row matched, counted from 0.
    pub ordinal: u32,
    /// The digest of the version of the row that was indexed.
    pub digest: u64,
    /// The row's partition.
    pub partition: u16,
    /// The relevance. Finite, and not negative.
    #[serde(with = "float_bits")]
    pub score: f32,
    /// A value for each sort criterion. Empty when hits are ordered by descending score alone.
    pub sort: Vec<SortValue>,
}

/// The result of a search over one view.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Matches {
    /// The best hits, in the query's order.
    pub hits: Vec<Hit>,
    /// The number of all matches in each partition of the view, by ascending partition.
    pub counts: Vec<(u16, u64)>,
    /// The highest score of all matches, or 0 if there are none.
    #[serde(with = "float_bits")]
    pub max_score: f32,
}

impl Query {
    /// Parses a query, its filters and its sort order.
    ///
    /// # Errors
    /// If one of them is malformed, does not fit the schema, uses an unsupported feature or exceeds a limit.
    pub fn parse(schema: &Schema, text: &QueryText) -> Result<Self, QueryError> {
        Self::parse_with(schema, text, &QueryOptions::default())
    }

    /// Like [`Query::parse`], with the parser and the parameters of `options`.
    ///
    /// # Errors
    /// As [`Query::parse`], or if an option is malformed or needs a newer format than the schema's.
    pub fn parse_with(schema: &Schema, text: &QueryText, options: &QueryOptions) -> Result<Self, QueryError> {
        // The search box cuts a long query instead of refusing it.
        let q = (options.parser != Parser::SearchBox).then_some(&text.q);
        let parameters = [
            &text.default_field,
            &text.sort,
            &options.query_fields,
            &options.phrase_fields,
            &options.minimum_match,
        ];
        let parts =
            parameters.into_iter().flatten().chain(q).chain(&text.filters).chain(&options.boost_queries);
        check_limit(parts.map(String::len).sum(), QUERY_BYTES_MAX, "bytes")?;
        if !(0.0..=1.0).contains(&options.tie) {
            return Err(QueryError::Parameter { name: "tie", expected: "a number from 0 to 1" });
        }

        let mut planner =
            Planner::new(schema, schema.resolve_default_field(text.default_field.as_deref()), options);
        let main = match options.parser {
            Parser::Standard => planner.standard(&text.q, text.all_terms, Some(1.0))?,
            Parser::Edismax => planner.edismax(&text.q, text.all_terms)?,
            Parser::SearchBox => planner.search_box(&text.q)?,
        };
        let is_ranked = !main.scores_all_alike();

        let mut must = vec![main];
        for filter in text.filters.iter().filter(|filter| !filter.trim().is_empty()) {
            must.push(planner.standard(filter, text.all_terms, None)?);
        }

        let sort = Sort::parse(&mut planner, text.sort.as_deref().unwrap_or_default(), is_ranked)?;
        Ok(Self {
            root: plan::all_of(must),
            vocabulary: planner.vocabulary,
            sort,
            field_names: planner.field_names.into_iter().collect(),
            ranges: planner.ranges,
            warnings: planner.warnings,
        })
    }

    /// The fields that the query, its filters, its options and its sort order name, sorted and each once.
    pub fn field_names(&self) -> &[String] {
        &self.field_names
    }

    /// Likely mistakes in the query: in its text, and in the types of the values that its searches have compared so far.
    pub fn warnings(&self) -> BTreeSet<String> {
        let of_ranges = self.ranges.iter().filter_map(|range| range.warning());
        self.warnings.iter().cloned().chain(of_ranges).collect()
    }

    /// Whether scores depend on statistics. If not, [`search`](Self::search) accepts the default ones.
    pub fn needs_statistics(&self) -> bool {
        !self.vocabulary.terms.is_empty()
    }

    /// Returns the statistics of the visible documents in each partition of `view`, by ascending partition.
    ///
    /// # Errors
    /// If a segment cannot be read, or the view has more than 16 partition bits.
    pub fn statistics(&self, view: &View<'_>) -> Result<Vec<(u16, Statistics)>, SearchError> {
        catch_panic(|| Ok(Statistics::collect(&self.vocabulary, view, &view.valid_partitions()?, 1)?))
    }

    /// Like [`Query::statistics`], but of bounded size: in a large ring, or for a query with very many words, it returns
    /// the sum over all partitions of `view` as one entry.
    ///
    /// # Errors
    /// As [`Query::statistics`].
    pub fn bounded_statistics(&self, view: &View<'_>) -> Result<Vec<(u16, Statistics)>, SearchError> {
        catch_panic(|| {
            let partitions = view.valid_partitions()?;
            let is_summed = Statistics::are_too_many(&self.vocabulary, view.partition_bits);
            let group_len = if is_summed { partitions.len() } else { 1 };
            Ok(Statistics::collect(&self.vocabulary, view, &partitions, group_len)?)
        })
    }

    /// Returns the best `limit` hits that follow `after`, and counts all matches.
    ///
    /// `statistics` must be the sum over all partitions of the index.
    ///
    /// # Errors
    /// If patterns match too many terms, a segment cannot be read, or the view has more than 16 partition bits.
    pub fn search(
        &self,
        view: &View<'_>,
        statistics: &Statistics,
        limit: usize,
        after: Option<&Hit>,
    ) -> Result<Matches, SearchError> {
        self.search_and_visit(view, statistics, limit, after, |_, _| Ok(()))
    }

    /// Like [`Query::search`], and calls `visit` with all matches of each segment.
    fn search_and_visit(
        &self,
        view: &View<'_>,
        statistics: &Statistics,
        limit: usize,
        after: Option<&Hit>,
        mut visit: impl FnMut(&Segment, &Bits) -> Result<(), SearchError>,
    ) -> Result<Matches, SearchError> {
        catch_panic(|| {
            let (partitions, bits) = (view.valid_partitions()?, view.partition_bits);
            let mut is_wanted = vec![false; 1 << bits];
            partitions.iter().for_each(|&partition| is_wanted[usize::from(partition)] = true);
            let mut counts = vec![0; 1 << bits];
            let (mut hits, mut max_score) = (Vec::new(), 0f32);
            // Growing from one segment to the next would copy megabytes.
            let docs_max = view.segments.iter().map(|live| live.segment.docs()).max().unwrap_or(0);
            let mut scores = Vec::with_capacity(docs_max as usize);

            for live in view.segments {
                let segment = &*live.segment;
                scores.clear();
                scores.resize(segment.docs() as usize, 0.0);
                let fields = &self.vocabulary.fields;
                let mut evaluator = Evaluator { segment, fields, statistics, expanded_terms: 0 };
                let mut matched = evaluator.matches(&self.root, &live.visible(view.now_ms), &mut scores)?;
                // Partitions are checked last, because that costs a lookup for each document.
                matched.retain(|doc| {
                    let partition = usize::from(segment.partition(doc, bits));
                    counts[partition] += 1;
                    if is_wanted[partition] && scores[doc as usize] > max_score {
                        max_score = scores[doc as usize];
                    }
                    is_wanted[partition]
                });
                visit(segment, &matched)?;

                for (sort, doc) in self.sort.select(segment, &matched, &scores, limit, after)? {
                    sampled_checkpoint();
                    hits.push(hit(segment, doc, bits, scores[doc as usize], sort)?);
                }
                hits.sort_by(|a, b| self.compare(a, b));
                hits.truncate(limit);
                sort::check_size(hits.iter().flat_map(|hit| &hit.sort))?;
            }
            let counts =
                partitions.iter().map(|&partition| (partition, counts[usize::from(partition)])).collect();
            Ok(Matches { hits, counts, max_score })
        })
    }

    /// Returns the `candidates` that match each of the query's filters.
    fn match_filters(&self, segment: &Segment, candidates: &Bits) -> Result<Vec<Bits>, SearchError> {
        let Node::Boolean { must, .. } = &self.root else {
            unreachable!("the root has the query and its filters")
        };
        let statistics = &Statistics::default();
        let mut evaluator = Evaluator { segment, fields: &[], statistics, expanded_terms: 0 };
        must[1..].iter().map(|filter| evaluator.matches(filter, candidates, &mut [])).collect()
    }

    /// The total order of hits: by the sort criteria or descending score, then by key, then by ordinal.
    pub fn compare(&self, a: &Hit, b: &Hit) -> Ordering {
        self.sort.compare(a, b)
    }

    /// Keeps only the order, and frees the compiled patterns, which may take megabytes.
    pub fn into_order(self) -> HitOrder {
        HitOrder(self.sort)
    }
}

impl HitOrder {
    /// As [`Query::compare`].
    pub fn compare(&self, a: &Hit, b: &Hit) -> Ordering {
        self.0.compare(a, b)
    }
}

impl fmt::Debug for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Query").finish_non_exhaustive()
    }
}

impl View<'_> {
    /// The partitions that exist, ascending and without repetitions.
    fn valid_partitions(&self) -> Result<Vec<u16>, QueryError> {
        check_limit(usize::from(self.partition_bits), 16, "partition bits")?;
        let mut partitions = self.partitions.to_vec();
        partitions.retain(|&partition| u32::from(partition) >> self.partition_bits == 0);
        partitions.sort_unstable();
        partitions.dedup();
        Ok(partitions)
    }
}

fn hit(segment: &Segment, doc: u32, bits: u8, score: f32, sort: Vec<SortValue>) -> Result<Hit, SegmentError> {
    let row_start = (0..=doc).rfind(|&earlier| segment.starts_row(earlier)).unwrap_or(0);
    Ok(Hit {
        key: segment.key(doc)?.into(),
        ordinal: doc - row_start,
        digest: segment.digest(doc),
        partition: segment.partition(doc, bits),
        score,
        sort,
    })
}

fn check_limit(count: usize, max: usize, what: &'static str) -> Result<(), QueryError> {
    if count <= max { Ok(()) } else { Err(QueryError::Limit { what, max }) }
}

/// Serializes a float as its bits, so that a score is the same after a trip through JSON.
mod float_bits {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(value: &f32, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u32(value.to_bits())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<f32, D::Error> {
        u32::deserialize(deserializer).map(f32::from_bits)
    }
}

/// The size of a query, its filters and its sort order together.
const QUERY_BYTES_MAX: usize = 64 << 10;
