//! Riak's HTTP API: one listener, and one module for each resource.
//!
//! `route` maps paths to modules. Shared code is in `asked`, `query`, `refusal` and `body`. [`HttpLimits`] bounds every
//! resource that a client can consume.
//!
//! Reference: riak_kv_web.erl and the modules that it names.

mod asked;
mod attempt;
mod batch;
mod body;
mod browsers;
mod conditions;
pub(crate) mod connection;
mod content;
mod data_types;
mod disconnect;
mod discovery;
mod error_code;
mod feeds;
mod index;
mod integrity;
mod lists;
mod login;
mod map_reduce;
mod metrics;
mod object;
mod offload;
#[cfg(test)]
mod openapi_tests;
mod preflist;
mod props;
mod query;
mod range;
mod refusal;
mod root;
mod route;
mod search;
mod siblings;
mod solr;
mod spelling;
mod stats;
#[cfg(test)]
mod tests;
mod transaction;
mod walk;

pub use attempt::sdk_invocation_id;
pub use body::{Upload, UploadError, park};
pub use browsers::is_passive_media;
pub use discovery::LISTENER;
pub use metrics::HttpMetrics;

use super::{
    NodeServices,
    admission::ReadWindows,
    connection_limit::ConnectionLimit,
    guard::Guard,
    impairment::ImpairmentCache,
    interfaces::{ListenerContext, Node, Serve},
    operations::Server,
    snapshot::MetricsSource,
};
use bytes::Bytes;
use rondel_core::{
    Cluster,
    env::{Env, Listener},
};
use rondel_kv::Client;
use rondel_proto::riak::pbc;
use rondel_spool::Budget;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// The response to a client beyond the connection limit.
const NO_PLACE: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\nContent-Length: 21\r\n\
      X-Rondel-Error: unavailable\r\nX-Rondel-Outcome-Unknown: false\r\nX-Rondel-Retryable: true\r\n\
      Connection: close\r\n\r\ntoo many connections\n";

/// Limits on the resources that HTTP clients can consume.
#[derive(Debug, Clone, Copy)]
pub struct HttpLimits {
    /// The most concurrent connections. A further client gets status 503 and is closed.
    pub connections_max: usize,
    /// The longest body of a request, and so about the largest object.
    pub body_bytes_max: usize,
    /// The total bytes of large request and response bodies in memory. Further bodies use the
    /// [spool](NodeServices::spool). At least `body_bytes_max`.
    pub bodies_bytes_max: usize,
    /// The longest header of a request.
    pub header_bytes_max: usize,
    /// The most header lines of a request: Riak's limit.
    pub header_lines_max: usize,
    /// A connection is closed if it sends no complete header within this time.
    pub idle: Duration,
    /// A client is disconnected if it stops reading a response for this long, or if its request body takes longer than
    /// this plus one second for each 64 KiB.
    pub transfer: Duration,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            connections_max: 8192,
            body_bytes_max: pbc::FRAME_BYTES_MAX,
            bodies_bytes_max: 512 << 20,
            header_bytes_max: 256 << 10,
            header_lines_max: 1000,
            idle: Duration::from_secs(300),
            transfer: Duration::from_secs(60),
        }
    }
}

/// Prepares the HTTP interface of a node, and returns the function that serves it.
pub fn open_with(context: &ListenerContext<'_>) -> Serve {
    let mut limits = HttpLimits { connections_max: context.connections_max, ..HttpLimits::default() };
    limits.bodies_bytes_max = limits.bodies_bytes_max.min(context.buffer_bytes_max);

    let metrics = HttpMetrics::new(context.recorder);
    let source = context
        .metrics_tap
        .clone()
        .map_or_else(|| MetricsSource::Text(context.read_metrics.clone()), MetricsSource::Tap);

    let http = Http::with_source(context.node.clone(), source, limits, metrics);
    Box::new(move |listener, stop| Box::pin(http.serve(listener, stop)))
}

/// As [`open_with`], for a node with the default services.
pub fn open(node: &Node<'_>) -> Serve {
    open_with(&node.into())
}

/// The HTTP server: the state that all connections share.
pub struct Http {
    env: Env,
    cluster: Cluster,
    server: Server,
    guard: Guard,
    limits: HttpLimits,
    metrics: HttpMetrics,
    budget: Arc<Budget>,
    reads: ReadWindows,
    impairment: ImpairmentCache,
    stats: Arc<stats::Stats>,
    /// Ends long polls and fails `/ping` at shutdown. [`Http::serve`] sets it.
    stop: watch::Receiver<bool>,
}

impl Http {
    /// Returns the HTTP server of a node. `read_metrics` renders the node's metrics in Prometheus' text format, from
    /// which `/stats` is derived.
    pub fn from_services(
        node: Arc<NodeServices>,
        read_metrics: impl Fn() -> String + Send + Sync + 'static,
        limits: HttpLimits,
        metrics: HttpMetrics,
    ) -> Self {
        Self::with_source(node, MetricsSource::Text(Arc::new(read_metrics)), limits, metrics)
    }

    fn with_source(
        node: Arc<NodeServices>,
        source: MetricsSource,
        limits: HttpLimits,
        metrics: HttpMetrics,
    ) -> Self {
        let env = node.cluster.env().clone();
        Self {
            cluster: node.cluster.clone(),
            guard: node.guard.clone(),
            budget: node.transfer_budget(limits.bodies_bytes_max.max(limits.body_bytes_max)),
            stats: stats::Stats::new(&env, source),
            server: Server::new(node),
            reads: ReadWindows::new(&env),
            impairment: ImpairmentCache::default(),
            stop: watch::channel(false).1,
            env,
            limits,
            metrics,
        }
    }

    /// As [`Http::from_services`], for a node with the default services.
    pub fn new(
        cluster: &Cluster,
        client: Client,
        guard: Guard,
        read_metrics: impl Fn() -> String + Send + Sync + 'static,
        limits: HttpLimits,
        metrics: HttpMetrics,
    ) -> Self {
        Self::from_services(
            Arc::new(NodeServices::new(cluster, client, guard)),
            read_metrics,
            limits,
            metrics,
        )
    }

    /// Serves clients until `stop` turns true (or its sender is gone), and then until all requests are answered.
    /// Each connection ends with its next response. Idle ones are closed once the clients have fallen quiet.
    pub async fn serve(self, listener: Listener, stop: watch::Receiver<bool>) {
        let door = ConnectionLimit {
            env: self.env.clone(),
            listener,
            name: "HTTP connection",
            connections_max: self.limits.connections_max,
            // No idle connections are tracked: HTTP clients reconnect.
            idlers: Arc::default(),
            crowd: self.budget.crowd().clone(),
            no_place: Bytes::from_static(NO_PLACE),
            connections: self.metrics.connections.clone(),
            refused: self.metrics.connections_refused.clone(),
        };
        let connections = Arc::new(connection::Connections {
            env: self.env.clone(),
            is_impaired: Box::new(|headers| headers.contains_key(route::IMPAIRED_HEADER)),
            guard: self.guard.clone(),
            limits: self.limits,
            crowd: self.budget.crowd().clone(),
            has_title_case: true,
            is_bulk: |_| false,
            broken: self.metrics.connections_broken.clone(),
        });
        let http = Arc::new(Self { stop: stop.clone(), ..self });
        let converse = |stream, client, shutdown| {
            let http = Arc::clone(&http);
            Arc::clone(&connections).converse(stream, client, shutdown, move |met, request| {
                let http = Arc::clone(&http);
                async move { route::answer(&http, &met, request).await }
            })
        };
        door.serve(stop, converse).await;
    }
}
