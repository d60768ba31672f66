//! Full-text search: the routes under `/v1/search`, and each node's report on its part of the indexes.

pub use rondel_search::{Aggregates, FieldCounts, FieldStats, RangeCounts, Snippet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// The number of hash tree leaves: the ranges of the ring that a node checks one by one against its index.
pub const CELLS: u32 = 1 << 16;

/// The indexes that the client may see: `GET /v1/search`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IndexList {
    /// The indexes, sorted by name.
    pub indexes: Vec<Index>,
    /// The names of the members that did not answer.
    pub missing: Vec<String>,
}

/// A search index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Index {
    /// The index's name.
    pub name: String,
    /// The name of its schema.
    pub schema: String,
    /// The buckets and bucket types that it indexes.
    pub attached: Vec<Source>,
    /// Each node's part of it, sorted by node.
    pub nodes: Vec<Shard>,
}

/// A bucket, or all buckets of a type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Source {
    /// The bucket type.
    #[serde(rename = "type", default = "default_type")]
    pub bucket_type: String,
    /// The bucket; none for the whole type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
}

/// One node's part of an index, which covers the replicas that the node stores.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Shard {
    /// The index's name.
    pub index: String,
    /// The node's name.
    pub node: String,
    /// The number of documents.
    pub documents: u64,
    /// The size of the segments.
    pub bytes: u64,
    /// The number of segments.
    pub segments: u32,
    /// How many of the [`CELLS`] the node has yet to build or check.
    pub unverified_cells: u32,
    /// The number of changed keys that wait to be indexed.
    pub queued: u64,
    /// The age of the oldest change that waits.
    pub lag_ms: u64,
    /// Corrupt segments that the node has found since its start.
    pub corrupt_segments: u64,
    /// Why indexing has stopped, if it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A node's report on search, in its status.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SearchStatus {
    /// The node's part of each index.
    pub shards: Vec<Shard>,
    /// Indexes that a `search_index` property names, and that do not exist.
    pub unknown_indexes: Vec<String>,
}

/// The body of `POST /v1/search/create` and `POST /v1/search/delete`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct IndexChange {
    /// The index's name.
    pub index: String,
    /// The schema of a new index; `_auto` by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<String>,
}

/// The body of `POST /v1/search/attach` and `POST /v1/search/detach`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AttachmentChange {
    /// The index's name.
    pub index: String,
    /// The bucket or bucket type.
    #[serde(flatten)]
    pub source: Source,
}

/// The response of `POST /v1/search/attach`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Attached {
    /// The other index that the bucket or type had before, if any.
    pub replaced: Option<String>,
}

/// A schema: the response of `GET /v1/search/schema`, and the body of a `POST` to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Schema {
    /// The schema's name.
    pub name: String,
    /// The schema, in Solr's format.
    pub xml: String,
}

/// The stored schemas, without the built-in ones: `GET /v1/search/schemas`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SchemaNames {
    /// Their names, sorted.
    pub schemas: Vec<String>,
}

/// One page of results: `GET /v1/search/query`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Results {
    /// The number of matches on all pages.
    pub found: u64,
    /// False if replicas disagree on that number.
    pub exact: bool,
    /// Whether some partitions are left out, which only the parameter `partial` allows.
    pub partial: bool,
    /// The page's documents, in order.
    pub documents: Vec<Document>,
    /// The cursor of the next page, if the query had a cursor. After the last page it no longer changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Whether the results reflect an earlier definition of the index or, with the parameter `stale`, may lack writes.
    #[serde(default)]
    pub stale: bool,
    /// The facets and statistics, if the query asked for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub facets: Option<Aggregates>,
    /// Why the results may not be the expected ones, such as a field that no document has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A matching document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Document {
    /// The object's bucket type.
    #[serde(rename = "type")]
    pub bucket_type: String,
    /// The object's bucket.
    pub bucket: String,
    /// The object's key.
    pub key: String,
    /// The document's BM25 score.
    pub score: f64,
    /// The stored fields. A multi-valued field is an array.
    pub fields: Map<String, Value>,
    /// The passages that match, by field, if the query asked for them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub highlights: BTreeMap<String, Vec<Snippet>>,
}

impl Source {
    /// Names a bucket, or without one a whole type. Without a type, the default type is meant.
    pub fn new(bucket_type: Option<String>, bucket: Option<String>) -> Self {
        Self { bucket_type: bucket_type.unwrap_or_else(default_type), bucket }
    }
}

impl IndexChange {
    /// Returns the request to create or delete an index.
    pub fn new(index: impl Into<String>, schema: Option<String>) -> Self {
        Self { index: index.into(), schema }
    }
}

impl AttachmentChange {
    /// Returns the request to attach or detach an index.
    pub fn new(index: impl Into<String>, source: Source) -> Self {
        Self { index: index.into(), source }
    }
}

impl Schema {
    /// Returns a named schema.
    pub fn new(name: impl Into<String>, xml: impl Into<String>) -> Self {
        Self { name: name.into(), xml: xml.into() }
    }
}

impl Shard {
    /// Returns the share of the ring that the node has built or checked, rounded down.
    pub fn verified_percent(&self) -> u32 {
        CELLS.saturating_sub(self.unverified_cells) * 100 / CELLS
    }
}

fn default_type() -> String {
    "default".into()
}
