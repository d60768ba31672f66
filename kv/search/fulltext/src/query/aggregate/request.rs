//! The facets and field statistics that a search asks for.

use serde::{Deserialize, Serialize};

/// What to compute over all matches of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Aggregations {
    /// Solr's `facet.field`.
    pub fields: Vec<FieldFacet>,
    /// Solr's `facet.range`.
    pub ranges: Vec<RangeFacet>,
    /// Solr's `facet.query`: counts the matches that also match each of these queries.
    pub queries: Vec<String>,
    /// Solr's `stats.field`: the fields whose minimum, maximum, sum and mean to compute.
    pub stats: Vec<String>,
}

/// Counts the matches that have each value of a field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FieldFacet {
    /// The field's name.
    pub field: String,
    /// Only values that begin with this text are counted.
    pub prefix: String,
    /// Values with fewer matches are left out. So are values without matches.
    pub count_min: u32,
    /// Whether to order by ascending value instead of by descending count.
    pub is_sorted_by_value: bool,
    /// The number of values to skip.
    pub offset: u32,
    /// The most values to return; `None` for all.
    pub limit: Option<u32>,
}

/// Counts the matches in consecutive ranges of numbers or dates. A range includes its start, but not its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeFacet {
    /// The field's name.
    pub field: String,
    /// The start of the first range: a number, or a date such as `NOW/DAY-7DAYS`.
    pub start: String,
    /// The value at or beyond which no range starts.
    pub end: String,
    /// The width of a range: a number, or date arithmetic such as `+1MONTH`.
    pub gap: String,
    /// Whether the last range is cut at `end`, instead of having the full width.
    pub is_end_hard: bool,
    /// Ranges with fewer matches are left out.
    pub count_min: u32,
}

impl Aggregations {
    /// The most facets and statistics in one search.
    pub const LEN_MAX: usize = 32;

    /// Whether nothing is asked for.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The fields of the field facets, range facets and statistics.
    pub fn field_names(&self) -> impl Iterator<Item = &String> {
        let ranges = self.ranges.iter().map(|facet| &facet.field);
        self.fields.iter().map(|facet| &facet.field).chain(ranges).chain(&self.stats)
    }
}

impl FieldFacet {
    /// Asks for all values of `field`, the most frequent first.
    pub fn new(field: &str) -> Self {
        Self { field: field.into(), ..Self::default() }
    }
}

impl RangeFacet {
    /// Asks for all ranges, each of the full width.
    pub fn new(field: &str, start: &str, end: &str, gap: &str) -> Self {
        Self {
            field: field.into(),
            start: start.into(),
            end: end.into(),
            gap: gap.into(),
            is_end_hard: false,
            count_min: 0,
        }
    }
}
