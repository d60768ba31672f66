//! The network paths to the peers, as operators see them: route, round-trip time, loss and the cause of a failure.

use super::{Transport, link::Link, peers::Remote, relay::RelayStats};
use rondel_proto::id::NodeId;
use std::{
    net::SocketAddr,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

/// How long an observation describes a path.
const RECENT: Duration = Duration::from_secs(60);
/// The least time between two MTU probes of one path.
const MTU_PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// The most peers that one call of [`Transport::probe_paths`] contacts.
const PROBED_PEERS_MAX: usize = 64;

/// How a connection reaches its peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// From this node's listening socket.
    Direct,
    /// Directly, but from another source port, because the listening socket got no answer.
    FreshPort,
    /// Through a tunnel that this member relays.
    Relayed(NodeId),
}

/// The network path from this node to one listener of a peer. A path with neither a route nor an error has been idle.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerPath {
    /// The peer's id.
    pub node: NodeId,
    /// The address that this node dials.
    pub addr: SocketAddr,
    /// The connection's route, if the peer has answered on it within the last minute.
    pub route: Option<Route>,
    /// Why the last attempt to connect failed, if it did so within the last minute.
    pub error: Option<String>,
    /// The connection's smoothed round-trip time.
    pub rtt: Option<Duration>,
    /// The packets sent in the connection's last 15 to 30 seconds of use.
    pub sent_packets: u64,
    /// The packets lost in the same period.
    pub lost_packets: u64,
    /// How often this node has connected again to the same process within the last minute.
    pub reconnects: usize,
    /// Whether the direct path carries small datagrams, but not the 1,200 bytes that QUIC needs.
    pub is_mtu_too_small: bool,
}

/// What a transport remembers of the path to a peer beyond the life of a connection.
#[derive(Default)]
pub(super) struct PathHistory {
    /// The time and error of the last dial, if it failed.
    pub(super) failure: Option<(Instant, String)>,
    pub(super) is_mtu_too_small: bool,
    mtu_probed_at: Option<Instant>,
    /// The nonce of the process that the last connection reached.
    nonce: Option<u64>,
    reconnects: Vec<Instant>,
}

impl PathHistory {
    /// Records that `link` has become the peer's connection.
    pub(super) fn connected(&mut self, link: &Link, now: Instant) {
        self.failure = None;
        if !link.is_relayed() {
            self.is_mtu_too_small = false;
            self.mtu_probed_at = None;
        }

        self.reconnects.retain(|at| now < *at + RECENT);
        if self.nonce == link.nonce() {
            self.reconnects.push(now);
        } else {
            self.nonce = link.nonce();
            self.reconnects.clear();
        }
    }

    /// Whether the last minute before the current connection has had a cut, its repair, and another cut.
    pub(super) fn has_flapped(&self) -> bool {
        self.reconnects.len() >= 3
    }

    /// Returns whether an MTU probe is due, and if so records its start.
    pub(super) fn begin_mtu_probe(&mut self, now: Instant) -> bool {
        let is_due = self.mtu_probed_at.is_none_or(|at| now >= at + MTU_PROBE_INTERVAL);
        if is_due {
            self.mtu_probed_at = Some(now);
        }
        is_due
    }
}

impl Transport {
    /// Returns the path to every peer, sorted by node id.
    #[must_use]
    pub fn paths(&self) -> Vec<PeerPath> {
        let shared = &self.0.shared;
        shared.peers.all().iter().map(|remote| path_to(remote, shared.env.now())).collect()
    }

    /// Pings or dials some peers at random, so that [`Transport::paths`] soon describes idle paths too.
    #[doc(hidden)]
    pub fn probe_paths(&self, mut peers: Vec<NodeId>) {
        self.0.shared.env.rng().shuffle(&mut peers);
        for peer in peers.into_iter().take(PROBED_PEERS_MAX) {
            self.verify(peer);
            self.connect(peer);
        }
    }

    /// Returns the number of peers that this node reaches through a relay.
    #[doc(hidden)]
    pub fn relayed_links(&self) -> usize {
        let peers = self.0.shared.peers.all();
        peers.iter().filter_map(|remote| remote.connected_link()).filter(|link| link.is_relayed()).count()
    }

    /// Returns the number of handshakes that this transport has begun.
    #[doc(hidden)]
    pub fn handshakes(&self) -> u64 {
        self.0.shared.handshakes.load(Ordering::Relaxed)
    }

    #[doc(hidden)]
    pub fn denied_detours(&self) -> u64 {
        self.0.shared.detours.denials()
    }

    #[doc(hidden)]
    pub fn relay_stats(&self) -> RelayStats {
        self.0.shared.relay.stats()
    }
}

fn path_to(remote: &Remote, now: Instant) -> PeerPath {
    let addr = remote.target().addr;
    let is_current = |link: &Link| {
        // The probes of the direct path keep a tunnel's route current, even while it is idle.
        link.progress().is_some_and(|it| !it.is_stalled() && (link.is_relayed() || it.silence() < RECENT))
    };
    let link = remote.connected_link().filter(|link| is_current(link));
    let packets = link.as_ref().and_then(|link| Some(link.progress()?.recent_packets())).unwrap_or_default();

    let history = remote.history();
    let failure = history.failure.as_ref().filter(|(at, _)| link.is_none() && now < *at + RECENT);
    PeerPath {
        node: remote.node,
        addr,
        route: link.as_ref().and_then(|link| link.route()),
        error: failure.map(|(_, error)| error.clone()),
        rtt: link.as_ref().and_then(|link| link.rtt()),
        sent_packets: packets.sent,
        lost_packets: packets.lost,
        reconnects: history.reconnects.iter().filter(|at| now < **at + RECENT).count(),
        is_mtu_too_small: history.is_mtu_too_small && link.is_none_or(|link| link.is_relayed()),
    }
}
