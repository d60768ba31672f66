//! Client interfaces: the protocols that a node can serve, each on a listener of its own. [`all`] lists them.

use crate::{Guard, http, pbc};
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
    // A new interface needs a row at the end of this list, and a configuration key for its listener.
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
pub type Serve = Box<dyn FnOnce(Listener, watch::Receiver<bool>) -> BoxFuture + Send>;

/// The parts of a node that an interface needs.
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
