//! Runs a node's client listeners, from the moment at which it can answer until their last response.

use crate::{
    config::{DYNAMODB_LISTENER, S3_LISTENER},
    listeners::BoundInterface,
};
use futures_util::future::join_all;
use rondel_admin::serve::ReadinessGate;
use rondel_core::node::{Cluster, NodeState};
use rondel_server::interfaces::Serve;
use std::{net::SocketAddr, time::Duration};
use tokio::sync::{oneshot, watch};

/// How long a starting node refuses connections. After that, it tells its clients why it is not ready.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// The bound ports, each with the function that serves it.
pub(crate) struct ClientListeners {
    pub(crate) cluster: Cluster,
    pub(crate) interfaces: Vec<BoundInterface>,
    pub(crate) servers: Vec<Serve>,
    pub(crate) admin_address: SocketAddr,
    /// Closed until the ports accept connections.
    pub(crate) gate: ReadinessGate,
}

impl ClientListeners {
    /// Serves all interfaces until `stopping` turns true. The result fires once the last request is answered.
    pub(crate) fn spawn(self, stopping: watch::Receiver<bool>) -> oneshot::Receiver<()> {
        let (drained, on_drained) = oneshot::channel();
        let worker = self.cluster.env().worker("client-listeners");
        worker.spawn_essential(async move {
            self.serve(stopping).await;
            // The receiver is gone if draining has timed out.
            let _ = drained.send(());
        });
        on_drained
    }

    async fn serve(self, mut stopping: watch::Receiver<bool>) {
        let cluster = self.cluster;
        let mut state = cluster.state();
        let is_soon = |state: &NodeState| matches!(state, NodeState::Starting | NodeState::Meeting { .. });
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stops| *stops) => return,
            _ = cluster.env().timeout(READY_TIMEOUT, state.wait_for(|state| !is_soon(state))) => {}
        }

        let address_of = |key| {
            let bound = self.interfaces.iter().find(|bound| bound.key == key);
            bound.map_or_else(|| "none".to_owned(), |bound| bound.address.to_string())
        };
        let [pb, http, s3, dynamodb] =
            ["listen.pb", "listen.http", S3_LISTENER, DYNAMODB_LISTENER].map(address_of);

        let mut serving = Vec::new();
        for (bound, serve) in self.interfaces.into_iter().zip(self.servers) {
            match bound.port.listen() {
                Ok(listener) => serving.push(serve(listener, stopping.clone())),
                Err(error) => {
                    tracing::error!(%error, key = bound.key, "cannot listen for clients: restart the node");
                    self.gate.close("it cannot listen for clients");
                    return;
                }
            }
        }
        self.gate.open();
        tracing::info!(
            node = cluster.name(), %pb, %http, %s3, %dynamodb, admin = %self.admin_address,
            cluster = %cluster.listen_addr(), "listening"
        );

        join_all(serving).await;
    }
}
