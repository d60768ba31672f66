//! The listener for Riak's Protocol Buffers API.
//!
//! It owns the sockets, and a [`PbService`] handles the requests. It limits the number of connections, the length of a
//! frame, the total bytes of large frames, and the time to send a frame or to read a response. An idle connection is
//! closed only to make room for a new one.
//!
//! Reference: riak_api_pb_listener.erl, riak_api_pb_server.erl.

mod batch;
mod bounds;
mod connection;
pub(crate) mod contents;
mod feeds;
mod index;
mod kv;
mod map_reduce;
mod metrics;
mod objects;
mod props;
mod range;
mod search;
mod server_info;
mod transaction;
pub(super) mod words;

pub use kv::KvService;
pub use metrics::PbMetrics;
pub use server_info::decode_listeners;

use super::{
    BoundListeners, NodeServices,
    admission::ReadWindows,
    connection_limit::{ConnectionLimit, Idlers, see_off},
    guard::Guard,
    interfaces::{ListenerContext, Node, Serve},
    operations::Principal,
};
use bytes::{Bytes, BytesMut};
use connection::Connection;
use futures_util::Stream;
use rondel_core::env::{Env, Listener};
use rondel_proto::riak::{
    Code, ErrorCode, RiakError,
    batch::{REQUEST_CODE as BATCH_CODE, RondelBatchReq, RondelBatchResp},
    feed::{self, RondelFeedReq, RondelFeedResp, RondelPollReq, RondelPollResp},
    messages::*,
    pbc,
    range::{REQUEST_CODE as RANGE_CODE, RondelRangeReq, RondelRangeResp},
    ring::{self, RondelRingReq, RondelRingResp},
    transaction::{REQUEST_CODE as TRANSACTION_CODE, RondelTransactionReq, RondelTransactionResp},
};
use rondel_spool::Budget;
use std::{
    future::{Future, ready},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// The name under which a node [advertises](rondel_core::Cluster::advertise) this listener's address.
pub const LISTENER: &str = "pb";

/// The request handlers of Riak's Protocol Buffers API.
pub trait PbService: Send + Sync + 'static {
    /// Returns the node's name and server version.
    fn server_info(&self) -> RpbGetServerInfoResp;

    /// Returns why clients should prefer another node, if they should.
    fn impairment(&self) -> Option<&'static str> {
        None
    }

    /// Names the unhealthy members, if there are any.
    fn member_faults(&self) -> Option<String> {
        None
    }

    /// Reads an object.
    fn get(
        &self,
        who: &Principal,
        request: RpbGetReq,
    ) -> impl Future<Output = Result<RpbGetResp, RiakError>> + Send;

    /// Writes an object.
    fn put(
        &self,
        who: &Principal,
        request: RpbPutReq,
    ) -> impl Future<Output = Result<RpbPutResp, RiakError>> + Send;

    /// Deletes an object.
    fn delete(
        &self,
        who: &Principal,
        request: RpbDelReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send;

    /// Reads a CRDT.
    fn fetch(
        &self,
        who: &Principal,
        request: DtFetchReq,
    ) -> impl Future<Output = Result<DtFetchResp, RiakError>> + Send;

    /// Updates a CRDT.
    fn update(
        &self,
        who: &Principal,
        request: DtUpdateReq,
    ) -> impl Future<Output = Result<DtUpdateResp, RiakError>> + Send;

    /// Reads a counter of Riak 1.4.
    fn counter(
        &self,
        who: &Principal,
        request: RpbCounterGetReq,
    ) -> impl Future<Output = Result<RpbCounterGetResp, RiakError>> + Send;

    /// Increments a counter of Riak 1.4.
    fn count(
        &self,
        who: &Principal,
        request: RpbCounterUpdateReq,
    ) -> impl Future<Output = Result<RpbCounterUpdateResp, RiakError>> + Send;

    /// Lists the keys of a bucket, in batches. An error is the last item.
    fn list_keys(
        &self,
        who: &Principal,
        request: RpbListKeysReq,
    ) -> impl Stream<Item = Result<Vec<Bytes>, RiakError>> + Send;

    /// Lists the non-empty buckets of a type, in batches. An error is the last item.
    fn list_buckets(
        &self,
        who: &Principal,
        request: RpbListBucketsReq,
    ) -> impl Stream<Item = Result<Vec<Bytes>, RiakError>> + Send;

    /// Returns the properties of a bucket.
    fn bucket_props(
        &self,
        who: &Principal,
        request: RpbGetBucketReq,
    ) -> impl Future<Output = Result<RpbBucketProps, RiakError>> + Send;

    /// Returns the properties of a bucket type.
    fn type_props(
        &self,
        who: &Principal,
        request: RpbGetBucketTypeReq,
    ) -> impl Future<Output = Result<RpbBucketProps, RiakError>> + Send;

    /// Overrides properties for one bucket.
    fn set_bucket_props(
        &self,
        who: &Principal,
        request: RpbSetBucketReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send;

    /// Resets a bucket to the properties of its type.
    fn reset_bucket_props(
        &self,
        who: &Principal,
        request: RpbResetBucketReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send;

    /// Changes the properties of a bucket type.
    fn set_type_props(
        &self,
        who: &Principal,
        request: RpbSetBucketTypeReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send;

    /// Streams the results of a secondary index query. An error is the last item; the last part has the continuation.
    fn index(
        &self,
        who: &Principal,
        request: RpbIndexReq,
    ) -> impl Stream<Item = Result<RpbIndexResp, RiakError>> + Send;

    /// Streams the objects of a bucket. An error is the last item; otherwise the last part has `done`.
    fn objects(
        &self,
        who: &Principal,
        request: RpbCSBucketReq,
    ) -> impl Stream<Item = Result<RpbCSBucketResp, RiakError>> + Send;

    /// Streams the results of a MapReduce job, without the final `done`. An error is the last item. The default refuses
    /// every job.
    fn map_reduce(
        &self,
        who: &Principal,
        request: RpbMapRedReq,
    ) -> impl Stream<Item = Result<RpbMapRedResp, RiakError>> + Send {
        let _ = (who, request);
        futures_util::stream::iter([Err(RiakError::not_served(Code::RpbMapRedReq))])
    }

    /// Searches an index. The default refuses the request.
    fn search(
        &self,
        who: &Principal,
        request: RpbSearchQueryReq,
    ) -> impl Future<Output = Result<RpbSearchQueryResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::not_served(Code::RpbSearchQueryReq)))
    }

    /// Returns one search index, or all. The default refuses the request.
    fn search_indexes(
        &self,
        who: &Principal,
        request: RpbYokozunaIndexGetReq,
    ) -> impl Future<Output = Result<RpbYokozunaIndexGetResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::not_served(Code::RpbYokozunaIndexGetReq)))
    }

    /// Creates a search index. The default refuses the request.
    fn create_search_index(
        &self,
        who: &Principal,
        request: RpbYokozunaIndexPutReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::not_served(Code::RpbYokozunaIndexPutReq)))
    }

    /// Deletes a search index. The default refuses the request.
    fn delete_search_index(
        &self,
        who: &Principal,
        request: RpbYokozunaIndexDeleteReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::not_served(Code::RpbYokozunaIndexDeleteReq)))
    }

    /// Returns a search schema. The default refuses the request.
    fn search_schema(
        &self,
        who: &Principal,
        request: RpbYokozunaSchemaGetReq,
    ) -> impl Future<Output = Result<RpbYokozunaSchemaGetResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::not_served(Code::RpbYokozunaSchemaGetReq)))
    }

    /// Stores a search schema. The default refuses the request.
    fn put_search_schema(
        &self,
        who: &Principal,
        request: RpbYokozunaSchemaPutReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::not_served(Code::RpbYokozunaSchemaPutReq)))
    }

    /// Returns the active preference list of a key.
    fn preflist(
        &self,
        who: &Principal,
        request: RpbGetBucketKeyPreflistReq,
    ) -> impl Future<Output = Result<Vec<RpbBucketKeyPreflistItem>, RiakError>> + Send;

    /// Returns the ring, for clients that send requests to the owners of their keys. The default refuses the request.
    fn ring(
        &self,
        who: &Principal,
        request: RondelRingReq,
    ) -> impl Future<Output = Result<RondelRingResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::UnknownCode(ring::REQUEST_CODE)))
    }

    /// Runs a batch of gets or puts. The default refuses the request, and clients then send single requests.
    fn batch(
        &self,
        who: &Principal,
        request: RondelBatchReq,
    ) -> impl Future<Output = Result<RondelBatchResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::UnknownCode(BATCH_CODE)))
    }

    /// Reads a page of a range. The default refuses the request.
    fn range(
        &self,
        who: &Principal,
        request: RondelRangeReq,
    ) -> impl Future<Output = Result<RondelRangeResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::UnknownCode(RANGE_CODE)))
    }

    /// Runs a transaction. The default refuses the request.
    fn transact(
        &self,
        who: &Principal,
        request: RondelTransactionReq,
    ) -> impl Future<Output = Result<RondelTransactionResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::UnknownCode(TRANSACTION_CODE)))
    }

    /// Creates, describes or deletes change feeds, or skips a change. The default refuses the request.
    fn manage_feed(
        &self,
        who: &Principal,
        request: RondelFeedReq,
    ) -> impl Future<Output = Result<RondelFeedResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::UnknownCode(feed::REQUEST_CODE)))
    }

    /// Waits for the next changes of a feed. The listener may drop the future. The default refuses the request.
    fn poll_feed(
        &self,
        who: &Principal,
        request: RondelPollReq,
    ) -> impl Future<Output = Result<RondelPollResp, RiakError>> + Send {
        let _ = (who, request);
        ready(Err(RiakError::UnknownCode(feed::POLL_CODE)))
    }
}

/// Limits on the resources that Protocol Buffers clients can consume.
#[derive(Debug, Clone, Copy)]
pub struct PbLimits {
    /// The most concurrent connections. A further client gets an error and is closed.
    pub connections_max: usize,
    /// The longest frame of a request, and so about the largest object.
    pub frame_bytes_max: usize,
    /// The total bytes of large request and response frames in memory. Further frames use the
    /// [spool](NodeServices::spool). At least `frame_bytes_max`.
    pub frames_bytes_max: usize,
    /// At the connection limit, a connection that has been idle this long is evicted for a new one.
    pub idle: Duration,
    /// The timeout for receiving a frame, plus one second for each 64 KiB of a large one. It is also the longest stall
    /// within a request or a response.
    pub transfer: Duration,
}

impl PbLimits {
    fn budget_bytes(&self) -> usize {
        self.frames_bytes_max.max(self.frame_bytes_max)
    }
}

impl Default for PbLimits {
    fn default() -> Self {
        Self {
            connections_max: 8192,
            frame_bytes_max: pbc::FRAME_BYTES_MAX,
            frames_bytes_max: 512 << 20,
            idle: Duration::from_secs(3600),
            transfer: Duration::from_secs(60),
        }
    }
}

/// What all connections share.
struct Shared<S> {
    env: Env,
    service: S,
    guard: Guard,
    listeners: BoundListeners,
    limits: PbLimits,
    metrics: PbMetrics,
    idlers: Arc<Idlers>,
    /// The memory for large frames.
    budget: Arc<Budget>,
    reads: ReadWindows,
}

/// Prepares the Protocol Buffers interface of a node, and returns the function that serves it.
pub fn open_with(context: &ListenerContext<'_>) -> Serve {
    let mut limits = PbLimits { connections_max: context.connections_max, ..PbLimits::default() };
    limits.frames_bytes_max = limits.frames_bytes_max.min(context.buffer_bytes_max);

    let metrics = PbMetrics::new(context.recorder);
    let node = context.node.clone();

    let service = KvService::from_services(node.clone());
    Box::new(move |listener, stop| Box::pin(serve_with(node, listener, service, limits, metrics, stop)))
}

/// As [`open_with`], for a node with the default services.
pub fn open(node: &Node<'_>) -> Serve {
    open_with(&node.into())
}

/// Serves clients until `stop` turns true (or its sender is gone), and then until all requests are answered.
/// Connections that wait for a request are closed at once.
pub async fn serve_with<S: PbService>(
    node: Arc<NodeServices>,
    listener: Listener,
    service: S,
    limits: PbLimits,
    metrics: PbMetrics,
    stop: watch::Receiver<bool>,
) {
    let env = node.cluster.env().clone();
    let budget = node.transfer_budget(limits.budget_bytes());
    let listeners = node.listeners.clone();
    Shared::new(env, service, node.guard.clone(), budget, listeners, limits, metrics)
        .serve(listener, stop)
        .await;
}

/// As [`serve_with`], for a program without [`NodeServices`].
pub async fn serve<S: PbService>(
    env: Env,
    listener: Listener,
    service: S,
    guard: Guard,
    limits: PbLimits,
    metrics: PbMetrics,
    stop: watch::Receiver<bool>,
) {
    let budget = Arc::new(Budget::new(limits.budget_bytes(), guard.attached().spool.clone()));
    let listeners = guard.attached().listeners.clone();
    Shared::new(env, service, guard, budget, listeners, limits, metrics).serve(listener, stop).await;
}

impl<S: PbService> Shared<S> {
    fn new(
        env: Env,
        service: S,
        guard: Guard,
        budget: Arc<Budget>,
        listeners: BoundListeners,
        limits: PbLimits,
        metrics: PbMetrics,
    ) -> Arc<Self> {
        let reads = ReadWindows::new(&env);
        Arc::new(Self {
            env,
            service,
            guard,
            listeners,
            limits,
            metrics,
            idlers: Arc::default(),
            budget,
            reads,
        })
    }

    async fn serve(self: Arc<Self>, listener: Listener, stop: watch::Receiver<bool>) {
        let mut no_place = BytesMut::new();
        pbc::put_coded_error(
            &mut no_place,
            &RiakError::coded(ErrorCode::Unavailable, "too many connections"),
        );
        let limit = ConnectionLimit {
            env: self.env.clone(),
            listener,
            name: "Protocol Buffers connection",
            connections_max: self.limits.connections_max,
            idlers: Arc::clone(&self.idlers),
            crowd: self.budget.crowd().clone(),
            no_place: no_place.freeze(),
            connections: self.metrics.connections.clone(),
            refused: self.metrics.connections_refused.clone(),
        };

        let converse = |stream, client, shutdown| {
            let shared = Arc::clone(&self);
            async move { Connection::new(&shared, stream, client).run(shutdown).await }
        };
        limit.serve(stop, converse).await;
    }
}

#[cfg(test)]
mod tests;
