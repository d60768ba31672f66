//! The hosts that an application's node advertises to its peers.

use rondel_core::{
    env::Env,
    node::{Host, NodeConfig},
};
use std::net::SocketAddr;

/// The hosts at which peers reach a node's two listeners.
#[derive(Debug)]
pub(crate) struct AdvertisedHosts {
    pub(crate) requests: Host,
    pub(crate) bulk: Host,
}

impl AdvertisedHosts {
    /// Waits until both hosts resolve, and sets the node's advertised addresses.
    pub(crate) async fn resolve_into(&self, env: &Env, node: &mut NodeConfig) {
        let (requests, bulk) = tokio::join!(
            self.requests.resolve_advertised(env, node.listen.ip()),
            self.bulk.resolve_advertised(env, node.bulk_listen.ip()),
        );

        node.advertise = Some(SocketAddr::new(requests, node.listen.port()));
        node.bulk_advertise = Some(SocketAddr::new(bulk, node.bulk_listen.port()));
    }
}
