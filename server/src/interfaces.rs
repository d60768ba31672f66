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

/// A way in for clients.
#[derive(Debug, Clone, Copy)]
pub struct Interface {
    /// Where its listener's address is.
    pub key: &'static str,
    /// Makes it ready to serve.
    pub open: fn(&Node<'_>) -> Serve,
}

/// Serves the clients of a listener until the second argument turns true, and then until all requests are answered.
pub type Serve = Box<dyn FnOnce(Listener, watch::Receiver<bool>) -> BoxFuture + Send>;

/// What an interface is opened for.
pub struct Node<'a> {
    /// The node.
    pub cluster: &'a Cluster,
    /// Its objects.
    pub client: &'a Client,
    /// How it knows its clients.
    pub guard: &'a Guard,
    /// Where its metrics go.
    pub recorder: &'a dyn Recorder,
    /// Gives every metric of the node, as Prometheus reads it.
    pub read_metrics: Arc<dyn Fn() -> String + Send + Sync>,
    /// Clients that may be connected to one listener.
    pub connections_max: usize,
}
