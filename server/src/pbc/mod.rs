//! The Protocol Buffers listener: Riak's clients come in here.
//!
//! It owns the sockets; what requests mean is the business of a [`PbService`]. What a client can make it hold is
//! bounded: the number of connections, the length of a frame, the bytes of large frames over all connections, and the
//! time for which a connection may send one frame or leave answers unread. An idle one stays as long as there are places.
//!
//! Reference: riak_api_pb_listener.erl, riak_api_pb_server.erl.

mod bounds;
mod connection;
mod contents;
mod index;
mod kv;
mod metrics;
mod objects;
mod props;
pub(super) mod words;

pub use kv::KvService;
pub use metrics::PbMetrics;

use super::{
    connection_limit::{ConnectionLimit, Idlers, see_off},
    guard::Guard,
    interfaces::{Node, Serve},
    operations::Who,
};
use bytes::{Bytes, BytesMut};
use connection::Connection;
use futures_util::Stream;
use rondel_core::env::{Env, Listener};
use rondel_proto::riak::{RiakError, messages::*, pbc};
use std::{future::Future, sync::Arc, time::Duration};
use tokio::sync::{Semaphore, watch};

/// Large frames are counted against [`PbLimits::frames_bytes_max`] in units of this.
const BUDGET_UNIT_BYTES: usize = 1 << 10;

/// What the requests of Riak's Protocol Buffers interface mean.
pub trait PbService: Send + Sync + 'static {
    /// Who answers.
    fn server_info(&self) -> RpbGetServerInfoResp;

    /// Reads an object.
    fn get(
        &self,
        who: &Who,
        request: RpbGetReq,
    ) -> impl Future<Output = Result<RpbGetResp, RiakError>> + Send;

    /// Writes an object.
    fn put(
        &self,
        who: &Who,
        request: RpbPutReq,
    ) -> impl Future<Output = Result<RpbPutResp, RiakError>> + Send;

    /// Deletes an object.
    fn delete(&self, who: &Who, request: RpbDelReq) -> impl Future<Output = Result<(), RiakError>> + Send;

    /// Reads a data type.
    fn fetch(
        &self,
        who: &Who,
        request: DtFetchReq,
    ) -> impl Future<Output = Result<DtFetchResp, RiakError>> + Send;

    /// Changes a data type.
    fn update(
        &self,
        who: &Who,
        request: DtUpdateReq,
    ) -> impl Future<Output = Result<DtUpdateResp, RiakError>> + Send;

    /// Reads a counter of Riak 1.4.
    fn counter(
        &self,
        who: &Who,
        request: RpbCounterGetReq,
    ) -> impl Future<Output = Result<RpbCounterGetResp, RiakError>> + Send;

    /// Counts on in a counter of Riak 1.4.
    fn count(
        &self,
        who: &Who,
        request: RpbCounterUpdateReq,
    ) -> impl Future<Output = Result<RpbCounterUpdateResp, RiakError>> + Send;

    /// The keys of a bucket, batch by batch. An error is the last item.
    fn list_keys(
        &self,
        who: &Who,
        request: RpbListKeysReq,
    ) -> impl Stream<Item = Result<Vec<Bytes>, RiakError>> + Send;

    /// The buckets of a type that hold keys, batch by batch. An error is the last item.
    fn list_buckets(
        &self,
        who: &Who,
        request: RpbListBucketsReq,
    ) -> impl Stream<Item = Result<Vec<Bytes>, RiakError>> + Send;

    /// The properties of a bucket.
    fn bucket_props(
        &self,
        who: &Who,
        request: RpbGetBucketReq,
    ) -> impl Future<Output = Result<RpbBucketProps, RiakError>> + Send;

    /// The properties of a bucket type.
    fn type_props(
        &self,
        who: &Who,
        request: RpbGetBucketTypeReq,
    ) -> impl Future<Output = Result<RpbBucketProps, RiakError>> + Send;

    /// Gives a bucket properties of its own.
    fn set_bucket_props(
        &self,
        who: &Who,
        request: RpbSetBucketReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send;

    /// Takes them away.
    fn reset_bucket_props(
        &self,
        who: &Who,
        request: RpbResetBucketReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send;

    /// Changes the properties of a bucket type.
    fn set_type_props(
        &self,
        who: &Who,
        request: RpbSetBucketTypeReq,
    ) -> impl Future<Output = Result<(), RiakError>> + Send;

    /// What an index has, in parts. An error is the last item; the last part has the continuation.
    fn index(
        &self,
        who: &Who,
        request: RpbIndexReq,
    ) -> impl Stream<Item = Result<RpbIndexResp, RiakError>> + Send;

    /// The objects of a bucket, in parts. An error is the last item; else the last part has `done`.
    fn objects(
        &self,
        who: &Who,
        request: RpbCSBucketReq,
    ) -> impl Stream<Item = Result<RpbCSBucketResp, RiakError>> + Send;

    /// Who serves a key now.
    fn preflist(
        &self,
        who: &Who,
        request: RpbGetBucketKeyPreflistReq,
    ) -> impl Future<Output = Result<Vec<RpbBucketKeyPreflistItem>, RiakError>> + Send;
}

/// What clients may take.
#[derive(Debug, Clone, Copy)]
pub struct PbLimits {
    /// Connections at once; one more is told so and closed.
    pub connections_max: usize,
    /// The longest frame of a request, and so about the largest object.
    pub frame_bytes_max: usize,
    /// The bytes of large frames that are received, served, or wait for their clients at once. Further requests wait, and
    /// answers that there is no room for are refused. At least `frame_bytes_max`.
    pub frames_bytes_max: usize,
    /// A connection without a request for so long gives its place to a new one, if there is no other.
    pub idle: Duration,
    /// A small frame must arrive within this, and a large one has a second more for each 64 KiB. Of either, and of an
    /// answer, something must move within this.
    pub transfer: Duration,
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
    limits: PbLimits,
    metrics: PbMetrics,
    idlers: Arc<Idlers>,
    /// One permit for each [`BUDGET_UNIT_BYTES`] of large frames.
    budget: Arc<Semaphore>,
}

/// Opens the interface of a node.
pub fn open(node: &Node<'_>) -> Serve {
    let (env, metrics) = (node.cluster.env().clone(), PbMetrics::new(node.recorder));
    let limits = PbLimits { connections_max: node.connections_max, ..PbLimits::default() };
    let guard = node.guard.clone();
    let service = KvService::new(node.cluster, node.client.clone(), guard.clone());
    Box::new(move |listener, stop| Box::pin(serve(env, listener, service, guard, limits, metrics, stop)))
}

/// Serves clients until `stop` turns true (or its sender is gone), and then until all requests are answered.
/// Connections that wait for a request are closed at once.
pub async fn serve<S: PbService>(
    env: Env,
    listener: Listener,
    service: S,
    guard: Guard,
    limits: PbLimits,
    metrics: PbMetrics,
    stop: watch::Receiver<bool>,
) {
    let budget =
        Arc::new(Semaphore::new(limits.frames_bytes_max.max(limits.frame_bytes_max) / BUDGET_UNIT_BYTES + 1));
    let mut no_place = BytesMut::new();
    pbc::put_error(&mut no_place, &RiakError::Other("too many connections".to_owned()));
    let idlers = Arc::<Idlers>::default();
    let door = ConnectionLimit {
        env: env.clone(),
        listener,
        name: "Protocol Buffers connection",
        connections_max: limits.connections_max,
        idlers: Arc::clone(&idlers),
        no_place: no_place.freeze(),
        connections: metrics.connections.clone(),
        refused: metrics.connections_refused.clone(),
    };
    let shared = Arc::new(Shared { env, service, guard, limits, metrics, idlers, budget });
    let converse = |stream, stop| {
        let shared = Arc::clone(&shared);
        async move { Connection::new(&shared, stream).run(stop).await }
    };
    door.serve(stop, converse).await;
}

#[cfg(test)]
mod tests;
