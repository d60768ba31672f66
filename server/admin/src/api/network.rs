//! The network paths between members, which are part of each [`Connection`](super::status::Connection) in the status.

use serde::{Deserialize, Serialize};

/// How a node reaches one listener of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NetworkPath {
    /// The address that the node dials.
    pub address: String,
    /// Whether the peer answers there.
    pub state: PathState,
    /// The name of the member that relays the connection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
    /// The smoothed round-trip time.
    pub rtt_us: Option<u64>,
    /// The packets sent in the connection's last 15 to 30 seconds of use.
    pub sent_packets: u64,
    /// The packets lost in the same period.
    pub lost_packets: u64,
    /// How often the node has connected again to the same process within the last minute.
    pub reconnects: u64,
    /// Whether the direct path carries small datagrams, but not the 1,200 bytes that QUIC needs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mtu_too_small: bool,
    /// Why the peer is unreachable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Whether and how a peer answers on a [`NetworkPath`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PathState {
    /// The peer answers without a relay.
    Direct,
    /// The peer answers only through another member.
    Relayed,
    /// The last attempt to connect has failed on every route.
    Unreachable,
    /// The path has been idle for a minute, or the node is still connecting.
    #[default]
    #[serde(other)]
    Unknown,
}

impl NetworkPath {
    /// Returns the share of recent packets that were lost, in percent.
    #[must_use]
    pub fn loss_percent(&self) -> f64 {
        (100.0 * self.lost_packets as f64 / self.sent_packets.max(1) as f64).min(100.0)
    }
}
