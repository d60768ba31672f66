//! The facets and field statistics that a search returns. The admin API serializes them as they are.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The results of [`Aggregations`](crate::Aggregations), in the order of the request.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Aggregates {
    /// False if replicas disagreed about the matches, or partitions were left out.
    #[serde(rename = "exact")]
    pub is_exact: bool,
    /// The field facets.
    pub fields: Vec<FieldCounts>,
    /// The range facets.
    pub ranges: Vec<RangeCounts>,
    /// Each facet query, and its number of matches.
    pub queries: Vec<(String, u64)>,
    /// The statistics of fields.
    pub stats: Vec<FieldStats>,
}

/// The result of a [`FieldFacet`](crate::FieldFacet).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FieldCounts {
    /// The field's name.
    pub field: String,
    /// Each value, and the number of matches that have it.
    pub counts: Vec<(String, u64)>,
    /// The matches without the field.
    pub missing: u64,
}

/// The result of a [`RangeFacet`](crate::RangeFacet).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RangeCounts {
    /// The field's name.
    pub field: String,
    /// The start of each range, and the number of matches with a value in the range.
    pub counts: Vec<(String, u64)>,
    /// The start of the first range.
    pub start: Value,
    /// The end of the last range.
    pub end: Value,
    /// The width of a range.
    pub gap: Value,
    /// The matches with a value below `start`.
    pub before: u64,
    /// The matches with a value in any range.
    pub between: u64,
    /// The matches with a value at or above `end`.
    pub after: u64,
}

/// The statistics of a field's numbers. Without numbers they describe its dates, and without dates its other values.
///
/// An integer beyond 64 bits is a string of its digits. A figure that does not apply is null.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FieldStats {
    /// The field's name.
    pub field: String,
    /// The number of values that the statistics describe.
    pub count: u64,
    /// The matches in which the field is absent or an empty string.
    pub missing: u64,
    /// The values of another type, such as `n/a` among numbers.
    pub ignored: u64,
    /// The smallest value.
    pub min: Value,
    /// The largest value.
    pub max: Value,
    /// The sum. It is exact if all numbers are integers.
    pub sum: Value,
    /// The sum of the numbers' squares.
    pub sum_of_squares: Option<f64>,
    /// The arithmetic mean.
    pub mean: Option<f64>,
    /// The sample standard deviation.
    pub stddev: Option<f64>,
}
