//! Client interfaces: the protocols that a node can serve, each on a listener of its own. [`all`] lists them.

use crate::{Guard, NodeServices, gateway::RequestHandler, http, pbc};
use metrics::Recorder;
use rondel_core::{
    Cluster,
    env::{BoxFuture, Listener},
};
use rondel_kv::Client;
use std::sync::Arc;
use tokio::sync::watch;

/// Returns all client interfaces, in the order in which a node opens their listeners. Later releases may add more.
#[must_use]
pub const fn all() -> &'static [Interface] {
    // A new interface needs a row at the end of this list, and in `rondel-node` a configuration key and
    // a call that opens it.
    &[Interface { key: "listen.pb", open: pbc::open }, Interface { key: "listen.http", open: http::open }]
}

/// A client protocol, with its own listener.
#[derive(Debug, Clone, Copy)]
pub struct Interface {
    /// The configuration key of the listener's address.
    pub key: &'static str,
    /// Prepares the interface, and returns the function that serves it.
    pub open: fn(&Node<'_>) -> Serve,
}

/// Serves the clients of a listener until the second argument turns true, and then until all requests are answered.
///
/// Idle connections get a moment for a last request, unless the sender of that argument is dropped.
pub type Serve = Box<dyn FnOnce(Listener, watch::Receiver<bool>) -> BoxFuture + Send>;

/// The services and settings with which a node opens each of its client listeners.
#[non_exhaustive]
pub struct ListenerContext<'a> {
    /// The node's services.
    pub node: Arc<NodeServices>,
    /// The recorder for the listener's metrics.
    pub recorder: &'a dyn Recorder,
    /// Renders the node's metrics in Prometheus' text format.
    pub read_metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// The connection limit of one listener.
    pub connections_max: usize,
    /// Lowers one listener's memory for large bodies, on a small machine. The largest body always fits.
    pub buffer_bytes_max: usize,
    /// Answers the DynamoDB requests that reach the S3 listener, so that one endpoint serves both APIs.
    pub dynamodb: Option<RequestHandler>,
    /// The recorder's tap, if it has one. It spares the listeners the calls of `read_metrics`.
    pub metrics_tap: Option<Arc<crate::snapshot::MetricsTap>>,
}

impl<'a> ListenerContext<'a> {
    /// Returns the context with these fields.
    pub fn new(
        node: Arc<NodeServices>,
        recorder: &'a dyn Recorder,
        read_metrics: Arc<dyn Fn() -> String + Send + Sync>,
        connections_max: usize,
    ) -> Self {
        Self {
            node,
            recorder,
            read_metrics,
            connections_max,
            buffer_bytes_max: usize::MAX,
            dynamodb: None,
            metrics_tap: None,
        }
    }
}

impl<'a> From<&Node<'a>> for ListenerContext<'a> {
    fn from(node: &Node<'a>) -> Self {
        let services = NodeServices::new(node.cluster, node.client.clone(), node.guard.clone());
        Self::new(Arc::new(services), node.recorder, node.read_metrics.clone(), node.connections_max)
    }
}

/// A node with the [default services](NodeServices::new). A node with further services uses a [`ListenerContext`].
pub struct Node<'a> {
    /// The node.
    pub cluster: &'a Cluster,
    /// The node's key-value client.
    pub client: &'a Client,
    /// Authenticates and authorizes clients.
    pub guard: &'a Guard,
    /// The recorder for the interface's metrics.
    pub recorder: &'a dyn Recorder,
    /// Renders the node's metrics in Prometheus' text format.
    pub read_metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// The connection limit of one listener.
    pub connections_max: usize,
}
