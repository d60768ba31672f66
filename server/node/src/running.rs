//! A running node and its graceful shutdown: the health checks fail first, then clients are drained, then core stops, and
//! the admin listener last.

use crate::{config::Config, retirement, shortage};
use rondel_admin::serve::AdminServer;
use rondel_core::node::{Cluster, NodeState};
use rondel_server::Guard;
use std::{future::pending, mem, time::Duration};
use tokio::sync::{oneshot, watch};

/// How long requests in progress may take once the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a stopping node may take to save its usage counters, and again its audit log.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the cluster may take to remove a node that has handed off all its slots.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A started node. End it with [`stop`](Self::stop).
pub struct Node {
    pub(crate) config: Config,
    pub(crate) cluster: Cluster,
    pub(crate) guard: Guard,
    pub(crate) admin: AdminServer,
    pub(crate) stop_clients: watch::Sender<bool>,
    pub(crate) clients_drained: oneshot::Receiver<()>,
}

/// Why a node is to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// The caller has requested it.
    Requested,
    /// The node has handed off all its slots, and leaves its cluster.
    Left,
    /// The node went out of service for lack of disk space or file descriptors, and the shortage is over: restart it.
    Restart,
}

impl Node {
    /// Returns the node's handle on its cluster.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Waits until `requested` completes or the node has its own reason to stop. The node serves until it is stopped.
    pub async fn run_until(&self, requested: impl Future<Output = ()>) -> StopReason {
        tokio::select! {
            biased;
            () = requested => StopReason::Requested,
            () = self.cluster.left() => StopReason::Left,
            () = shortage::can_go_on(&self.cluster, &self.config) => StopReason::Restart,
        }
    }

    /// Shuts the node down, after at most ten seconds for requests in progress.
    ///
    /// With [`StopReason::Left`], it also waits up to a minute for the cluster to remove the node.
    pub async fn stop(self, reason: StopReason) {
        self.stop_hurried_by(reason, pending()).await;
    }

    /// As [`stop`](Self::stop), but once `hurry` completes, the node closes idle connections without waiting for their
    /// clients to fall quiet.
    pub async fn stop_hurried_by(mut self, reason: StopReason, hurry: impl Future<Output = ()>) {
        self.stop_serving(reason, hurry).await;
        self.close().await;
    }

    /// Stops a node that has left, like [`stop`](Self::stop), and returns what its process is to do.
    ///
    /// With `cluster.peers`, the next start joins as a new node. So this one waits for `requested`, or its supervisor would
    /// restart it and undo the decommissioning. If the node had left before its start, the result is to restart at once.
    pub async fn retire(mut self, requested: impl Future<Output = ()>) -> StopReason {
        self.stop_serving(StopReason::Left, pending()).await;
        let mut reason = StopReason::Left;

        if let Some(departure) = self.cluster.operator().departure().filter(|_| !self.config.peers.is_empty())
        {
            let is_reusable = departure.is_empty
                && retirement::mark(&self.config.dir)
                    .inspect_err(|error| tracing::warn!(%error, "cannot mark the data directory as empty"))
                    .is_ok();
            if is_reusable && departure.was_earlier {
                reason = StopReason::Restart;
            } else {
                tracing::info!(
                    rejoins_at_next_start = is_reusable,
                    "this node has left, and waits to be stopped"
                );
                requested.await;
            }
        }

        self.close().await;
        reason
    }

    async fn stop_serving(&mut self, reason: StopReason, hurry: impl Future<Output = ()>) {
        let env = self.cluster.env();
        self.admin.readiness_gate().close("it is stopping");
        let stop_clients = mem::take(&mut self.stop_clients);
        stop_clients.send_replace(true);

        let drained = async {
            tokio::select! {
                biased;
                _ = &mut self.clients_drained => return,
                // The listeners linger only as long as the sender lives.
                () = hurry => drop(stop_clients),
            }
            let _ = (&mut self.clients_drained).await;
        };
        if env.timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!("aborting client requests that did not finish within {DRAIN_TIMEOUT:?}");
        }
        // Counters that are not saved in time are lost, as if the node had been killed.
        let _ = env.timeout(SETTLE_TIMEOUT, self.guard.settle()).await;
        if reason == StopReason::Left && env.timeout(REMOVAL_TIMEOUT, removed(&self.cluster)).await.is_ok() {
            tracing::info!("this node has left its cluster; its data directory can be removed");
        }
        self.cluster.shutdown().await;
    }

    async fn close(self) {
        let env = self.cluster.env();
        drop(self.admin);
        if env.timeout(SETTLE_TIMEOUT, self.guard.flush_audit()).await.is_err() {
            tracing::warn!(
                "the audit log may lack its last lines: they were not written within {SETTLE_TIMEOUT:?}"
            );
        }
    }
}

/// Waits until core has stopped by itself, as it does once the cluster has removed the node.
async fn removed(cluster: &Cluster) {
    let mut state = cluster.state();
    // The sender lives as long as `cluster`.
    let _ = state.wait_for(|state| *state == NodeState::Stopped).await;
}
