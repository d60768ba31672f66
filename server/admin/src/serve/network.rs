//! Adds a node's network paths to its status, and probes the idle ones when an operator asks.

use super::cluster::Names;
use crate::api::{
    network::{NetworkPath, PathState},
    status::NodeStatus,
};
use parking_lot::Mutex;
use rondel_core::{
    Cluster,
    transport::{PeerPath, Route},
};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The least time between two probes, however many consoles are open.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// Rate-limits the probes of a node's paths.
#[derive(Debug, Default)]
pub(super) struct NetworkProber {
    probed_at: Mutex<Option<Instant>>,
}

impl NetworkProber {
    /// Pings the peers unless that was just done. A later status has the results.
    pub(super) fn probe(&self, cluster: &Cluster) {
        let now = cluster.env().now();
        let mut probed_at = self.probed_at.lock();
        if probed_at.is_none_or(|at| now >= at + PROBE_INTERVAL) {
            *probed_at = Some(now);
            cluster.operator().probe_network();
        }
    }
}

pub(super) fn add_paths(report: &mut NodeStatus, cluster: &Cluster, names: &Names) {
    let network = cluster.operator().network();
    let by_name = |paths: Vec<PeerPath>| -> BTreeMap<String, NetworkPath> {
        paths.into_iter().map(|path| (names.of(path.node), describe(path, names))).collect()
    };
    let mut requests = by_name(network.requests);
    let mut bulk = by_name(network.bulk);

    for connection in &mut report.connections {
        connection.cluster = requests.remove(&connection.member);
        connection.bulk = bulk.remove(&connection.member);
    }
    report.uncommitted_address = network.uncommitted_addr.map(|addr| addr.to_string());
}

fn describe(path: PeerPath, names: &Names) -> NetworkPath {
    let (state, relay) = match path.route {
        Some(Route::Relayed(relay)) => (PathState::Relayed, Some(names.of(relay))),
        Some(_) => (PathState::Direct, None),
        None if path.error.is_some() => (PathState::Unreachable, None),
        None => (PathState::Unknown, None),
    };
    NetworkPath {
        address: path.addr.to_string(),
        state,
        relay,
        rtt_us: path.rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
        sent_packets: path.sent_packets,
        lost_packets: path.lost_packets,
        reconnects: path.reconnects as u64,
        mtu_too_small: path.is_mtu_too_small,
        error: path.error,
    }
}
