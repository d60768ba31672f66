//! Schemas, documents, index segments and queries for Rondel's full-text search.
//!
//! A [`Schema`] turns a stored value into a [`Document`]. [`build`] turns documents into an immutable
//! [`Segment`], and [`merge`] combines segments. A [`Query`] in Solr's syntax runs over a [`View`] of segments.
//!
//! The crate uses no clock, thread or randomness, and reads files only through [`SegmentFile`]. Given the same
//! [`Statistics`], a document has the same score, bit for bit, in whichever segment or on whichever node it is.

#![forbid(unsafe_code)]

mod analysis;
mod bits;
mod case_folding;
mod cell;
mod date;
mod document;
mod error;
mod extract;
mod number;
#[doc(hidden)]
pub mod preemption;
mod query;
mod schema;
mod segment;
mod term;

pub use analysis::{Analyzer, Token};
#[doc(hidden)]
pub use case_folding::check_case_folding;
#[doc(hidden)]
pub use date::parse as parse_timestamp;
pub use document::{Body, Document, Source, Value};
pub use error::{QueryError, SearchError, SegmentError};
pub use query::{
    Aggregates, Aggregations, Aggregator, FieldCounts, FieldFacet, FieldStats, HighlightOptions, Highlights,
    Hit, HitOrder, Matches, Parser, Query, QueryOptions, QueryText, RangeCounts, RangeFacet, Snippet,
    SortValue, Statistics, Tally, View,
};
pub use schema::{FieldDef, Kind, Schema, SchemaError};
pub use segment::{Deleted, LiveSegment, Row, Segment, SegmentFile, build, merge};

/// The version of the segment layout, of tantivy's encodings and of text analysis.
///
/// Raise it when one of them changes. A node rebuilds segments of another format.
pub const FORMAT: u32 = 2;

/// The format of the previous release, which can still be built and searched while an index is upgraded.
pub const PREVIOUS_FORMAT: u32 = 1;
