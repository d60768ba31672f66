//! Transport configuration and node identity.

use rondel_proto::id::{NodeId, StoreId};
use std::{fmt, net::SocketAddr, time::Duration};

/// The settings of a transport. `new` returns the defaults, which the fields give in parentheses.
#[derive(Debug, Clone)]
pub struct TransportConfig {
    /// The transport's name in logs: `requests` or `bulk`.
    pub class: &'static str,
    /// The address to listen on. Port 0 selects a free port.
    pub bind: SocketAddr,
    /// Shared streams per connection, 1 to 8 (1). More streams reduce head-of-line blocking; fewer give larger writes.
    pub request_streams: usize,
    /// Timeout for the TLS handshake, and again for the exchange of hellos (2 s).
    pub connect_timeout: Duration,
    /// Silence after which a connection that is in use counts as lost (5 s).
    pub idle_timeout: Duration,
    /// Silence after which a connection that is in use is pinged (1.5 s). An idle connection is pinged only if the peer
    /// is a non-member or runs an earlier release.
    pub keep_alive: Duration,
    /// Initial reconnect backoff (50 ms). It doubles, with jitter.
    pub backoff_min: Duration,
    /// Maximum reconnect backoff (2 s).
    pub backoff_max: Duration,
    /// Maximum requests in flight to one peer (16,384).
    pub in_flight_max: usize,
    /// Maximum bytes of requests queued to one peer (64 MiB).
    pub queue_bytes_max: usize,
    /// Node-wide limit in bytes for each of: outbound requests, their large replies, inbound requests, and their
    /// replies (256 MiB).
    pub node_bytes_max: usize,
    /// Number of open connections, including outbound ones, at which new inbound connections are refused (1,024). Each
    /// member raises the limit by the connections that it may have.
    pub connections_max: usize,
    /// The (service, message) pairs that a non-member may send, such as the join request.
    pub strangers_may: Vec<(u32, u16)>,
    /// Upper bound of path MTU discovery, at most 6,500 bytes (6,500).
    pub mtu_max: u16,
}

impl TransportConfig {
    /// Returns the default settings for listening on `bind`.
    #[must_use]
    pub fn new(bind: SocketAddr) -> Self {
        Self {
            class: "requests",
            bind,
            request_streams: 1,
            connect_timeout: Duration::from_secs(2),
            idle_timeout: Duration::from_secs(5),
            keep_alive: Duration::from_millis(1500),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            in_flight_max: 16_384,
            queue_bytes_max: 64 << 20,
            node_bytes_max: 256 << 20,
            connections_max: 1024,
            strangers_may: Vec::new(),
            mtu_max: 6500,
        }
    }
}

/// This node's identity and credentials.
#[derive(Clone)]
pub struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// The id of the node's store.
    pub store: StoreId,
    /// How often the store has been opened.
    pub boot: u64,
    /// A random number that identifies this process.
    pub nonce: u64,
    /// The node's certificate, in DER.
    pub certificate_der: Vec<u8>,
    /// The certificate's private key.
    pub key_pkcs8_der: Vec<u8>,
}

impl fmt::Debug for Identity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Identity({})", self.node)
    }
}
