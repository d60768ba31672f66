//! Distributed full-text search over the objects of `rondel-kv` and the CRDTs of `rondel-dt`.
//!
//! Each node derives its indexes from its own rows, so nothing of an index is replicated. A search is a [coverage
//! query](rondel_core::local): it finds every write that was acknowledged before it, or fails and says why.
//!
//! Handoff, repair and restores thus need no code for search. The cost is that each replica is indexed separately, and
//! that a node compares its index with its rows after a crash. A node has one set of segments for each index and
//! service, since one for each partition would mean thousands of files. The scenarios are in
//! `xtask/scenarios/tests/search/`.
//!
//! A *shard* is one node's part of an index. It covers all replicas that the node stores.
//!
//! On a node of 3 GiB or more, search needs this much memory in the worst case. Ordinary requests use far less.
//!
//! | what | memory of each | at once on a node |
//! |---|---|---|
//! | an index | 32 MiB of new segments, 128 MiB in a merge, and a batch of 48 MiB (400 MiB with the largest keys) | every index that receives writes |
//! | a query's computation | 100 MiB | `node.lanes` + 2, at least 4, for one client, and three times as many in all |
//! | a search that the node coordinates | its hits, 16 objects, and 32 MiB of results | 24 for one client, and 64 in all |

mod coordinator;
mod definitions;
mod error;
mod generations;
mod index;
mod metrics;
mod replicas;
mod responder;
mod rollout;
#[doc(hidden)]
pub mod scheduler;
mod source;
mod spec;
mod supervisor;

pub use definitions::*;
pub use error::Error;
pub use rondel_fulltext::{
    Aggregates, Aggregations, FieldCounts, FieldFacet, FieldStats, HighlightOptions, Highlights, Parser,
    QueryOptions, QueryText, RangeCounts, RangeFacet, Snippet,
};
#[doc(hidden)]
pub use rondel_fulltext::{FORMAT as INDEX_FORMAT, check_case_folding, parse_timestamp};

use bytes::Bytes;
use coordinator::Coordinator;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::BoxStream};
use index::Registry;
use rondel_buckets::{Bucket, PropsChange};
use rondel_core::Cluster;
use scheduler::{ClientId, Scheduler};
use serde::{Deserialize, Serialize};
use spec::Specs;
use std::sync::Arc;

/// The limit on `start + rows`. A cursor pages beyond it.
pub const WINDOW_MAX: u32 = 10_000;

/// The name in [`Request::fields`] that always returns a hit's relevance. `score` then means only the stored field.
pub const RELEVANCE_FIELD: &str = "_yz_score";

/// The settings of search on one node.
#[derive(Clone)]
pub struct Config {
    /// The recorder for the metrics.
    pub recorder: Arc<dyn ::metrics::Recorder + Send + Sync>,
    /// Segments are not written while the disk has less free space.
    pub disk_reserve_bytes: u64,
}

/// A search.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The name of the index.
    pub index: String,
    /// What to find, and in which order.
    pub text: QueryText,
    /// The fields to return: names, globs and `score`. If it is empty, all stored fields and the score are returned.
    /// A document's own field `score` takes precedence; see [`RELEVANCE_FIELD`].
    pub fields: Vec<String>,
    /// The number of hits to skip.
    pub start: u32,
    /// The number of hits to return.
    pub rows: u32,
    /// `*` for the first page, and then [`Response::next_cursor`].
    pub cursor: Option<String>,
    /// Whether to leave out the partitions that are unavailable, instead of failing.
    pub is_tolerant: bool,
}

/// A page of hits.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Response {
    /// The fields of each hit.
    pub documents: Vec<Vec<(String, serde_json::Value)>>,
    /// The number of matching documents.
    pub found: u64,
    /// Whether `found` is exact. It may be an estimate while replicas differ.
    pub is_exact: bool,
    /// Whether a tolerant search has left out partitions.
    pub is_partial: bool,
    /// The highest score of any match.
    pub max_score: f32,
    /// The cursor of the next page, if the request had one. After the last hit, it equals the request's.
    pub next_cursor: Option<String>,
}

/// What a search asks for beyond its [`Request`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct SearchOptions {
    /// The parser and its parameters. `NOW` is that of a cursor's first page, and by default the node's time.
    pub query: QueryOptions,
    /// The facets and statistics to compute over all matches.
    pub aggregations: Aggregations,
    /// Which passages of the hits to return.
    pub highlight: Option<HighlightOptions>,
    /// Whether to accept results that lack recent writes, instead of waiting for an index that is behind.
    pub allows_stale: bool,
}

/// A page of hits, and what [`SearchOptions`] asked for.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct SearchResults {
    /// The hits.
    pub page: Response,
    /// The facets and statistics, if any were asked for.
    pub aggregates: Option<Aggregates>,
    /// The passages of each hit, if they were asked for.
    pub highlights: Vec<Highlights>,
    /// Whether the results reflect an earlier definition of the index or, only with `allows_stale`, may lack writes.
    pub is_stale: bool,
    /// Why the results may not be the expected ones, such as a field that no document has.
    pub warnings: Vec<String>,
}

/// The state of an index on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IndexStatus {
    /// The name of the index.
    pub name: String,
    /// The documents of all replicas on the node.
    pub documents: u64,
    /// The size of the segments.
    pub bytes: u64,
    /// The number of segments.
    pub segments: u32,
    /// How many of the 65,536 hash tree leaves must still be compared with the rows. The node answers for no partition
    /// that has one. It is at least 1 until searches use the latest definition of the index.
    pub unverified_cells: u32,
    /// The changed keys that wait to be indexed.
    pub queued: u64,
    /// The age of the oldest change that waits.
    pub lag_ms: u64,
    /// The corrupt segments that were found, and replaced, since the node started.
    pub corrupt_segments: u64,
    /// Why indexing is impaired, such as a full disk.
    pub error: Option<String>,
}

/// Search on one node. Cheap to clone.
#[derive(Clone)]
pub struct Search {
    cluster: Cluster,
    specs: Arc<Specs>,
    registry: Arc<Registry>,
    coordinator: Arc<Coordinator>,
}

impl std::fmt::Debug for Search {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Search").finish_non_exhaustive()
    }
}

impl Search {
    /// Starts to maintain the node's indexes until the node stops, and to answer other nodes. Call it once on every node.
    ///
    /// # Panics
    /// If the node lacks the service of `rondel-kv` or of `rondel-dt`.
    #[must_use]
    pub fn start(cluster: &Cluster, config: Config) -> Self {
        Self::start_within(cluster, config, u64::MAX)
    }

    /// As [`Search::start`], with batches and merges that suit a node of this much memory.
    ///
    /// # Panics
    /// As [`Search::start`].
    #[must_use]
    pub fn start_within(cluster: &Cluster, config: Config, memory_bytes: u64) -> Self {
        let (specs, registry) = (Arc::new(Specs::new(cluster)), Arc::new(Registry::default()));
        let metrics = metrics::Metrics::new(config.recorder);
        let coordinator = Arc::new(Coordinator::new(cluster, &specs, &registry, metrics.clone()));
        let context = Arc::new(index::Context {
            env: cluster.env().clone(),
            directory: cluster.data_dir().join("search"),
            disk_reserve_bytes: config.disk_reserve_bytes,
            limits: index::MemoryLimits::of(memory_bytes),
            registry: registry.clone(),
            metrics,
        });
        supervisor::start(cluster.clone(), specs.clone(), context);
        Self { cluster: cluster.clone(), specs, registry, coordinator }
    }

    /// Returns the cluster's indexes and schemas.
    #[must_use]
    pub fn definitions(&self) -> &Definitions {
        self.specs.definitions()
    }

    /// Searches an index. All callers count as one client of [`Search::query_as`].
    ///
    /// # Errors
    /// [`Error::NoIndex`], [`Error::Invalid`], or [`Error::Unavailable`] if a complete result is impossible now.
    pub async fn query(&self, request: &Request) -> Result<Response, Error> {
        self.query_as("", request).await
    }

    /// Searches an index within the fair share of the client with this name. Dropping the future stops the search.
    ///
    /// # Errors
    /// As [`Search::query`].
    pub async fn query_as(&self, client: &str, request: &Request) -> Result<Response, Error> {
        Ok(self.query_with(client, request, &SearchOptions::default()).await?.page)
    }

    /// Like [`Search::query_as`], with another parser, facets, statistics or highlighting.
    ///
    /// # Errors
    /// As [`Search::query`].
    pub async fn query_with(
        &self,
        client: &str,
        request: &Request,
        options: &SearchOptions,
    ) -> Result<SearchResults, Error> {
        self.coordinator.clone().query(ClientId::of(client), request.clone(), options.clone()).await
    }

    /// Returns a delay of at most two seconds that a write to this bucket should await, if this node's indexer can't keep
    /// up with the bucket's index.
    #[must_use]
    pub fn backpressure(&self, bucket: &Bucket) -> Option<BoxFuture<'static, ()>> {
        Some(self.registry.overloaded(bucket)?.throttle().boxed())
    }

    /// Returns the bucket and key of every match, in pages. A key with several matching siblings appears once. An error
    /// is the stream's last item.
    pub fn keys(
        &self,
        index: String,
        text: QueryText,
    ) -> BoxStream<'static, Result<Vec<(Bucket, Bytes)>, Error>> {
        self.keys_as("", index, text)
    }

    /// Like [`Search::keys`], within the fair share of the client with this name.
    pub fn keys_as(
        &self,
        client: &str,
        index: String,
        text: QueryText,
    ) -> BoxStream<'static, Result<Vec<(Bucket, Bytes)>, Error>> {
        self.coordinator.clone().keys(ClientId::of(client), index, text).boxed()
    }

    /// Whether all members can index the keys of a bucket type, as it is after `change`. Earlier releases would leave
    /// consistent keys out of their results.
    #[must_use]
    pub fn can_index(&self, bucket_type: &[u8], change: &PropsChange) -> bool {
        let is_consistent =
            self.definitions().is_consistent(bucket_type) || change.to_json()["consistent"] == true;
        !(is_consistent && self.specs.is_mixed())
    }

    /// Returns the node's scheduler, which `rondel-mapreduce` shares.
    #[doc(hidden)]
    #[must_use]
    pub fn scheduler(&self) -> &Scheduler {
        &self.coordinator.scheduler
    }

    /// Returns the state of each index on this node.
    #[must_use]
    pub fn status(&self) -> Vec<IndexStatus> {
        self.registry.status(&self.specs.current(), self.cluster.env().now())
    }

    /// Returns the row key and digest of each row that an index has on this node, sorted. For tests that compare an index
    /// with its rows.
    #[doc(hidden)]
    #[must_use]
    pub fn indexed_rows(&self, index: &str) -> Vec<(Bytes, u64)> {
        self.specs.generations(index).map(|index| self.registry.rows(&index.target)).unwrap_or_default()
    }
}
