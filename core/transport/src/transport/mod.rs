//! Node-to-node RPC over QUIC with mutual TLS. Sending never blocks, and each request gets exactly one [`Outcome`].
//!
//! Each node dials a connection for its own requests, and replies on the connections that its peers have dialled. A few
//! long-lived streams multiplex the requests. Control messages have their own stream with priority, and each large
//! frame gets a separate stream.
//!
//! Guarantees:
//!
//! * A request's [`ReplyTo`] is completed once: by the peer, by the deadline, or when the connection closes.
//! * Queues are bounded in entries and bytes, and a full queue fails a request at once with `Overloaded`.
//! * Only committed members are served, apart from the few messages that are open to non-members
//!   (docs/internals/membership.md).
//! * A message is never sent to a peer that has another schema for it.
//! * An idle connection between members carries no packets (`watchdog`).
//! * Two members that can't reach each other connect through a third that reaches both (`dial`, `tunnel`, `relay`).
//!
//! Internally, `link` is an outbound connection, `caller` an inbound one, `peers` tracks the members, and `shared`
//! connects them.

mod budget;
mod caller;
mod config;
mod congestion;
mod dial;
mod formats;
mod greeting;
mod identify;
mod in_flight;
mod lane;
mod link;
mod long;
mod mtu_probe;
mod path;
mod peers;
mod quic;
mod relay;
mod reroute;
mod shared;
mod sweep;
#[cfg(test)]
mod tests;
mod tls;
mod tunnel;
mod udp;
mod visit;
mod watchdog;

pub use config::{Identity, TransportConfig};
pub use path::{PeerPath, Route};
pub use peers::{Peer, PeerStats};
pub use tls::Fingerprint;
#[doc(hidden)]
pub use visit::Visit;

use crate::{
    env::{Env, TaskHandle},
    reply::{Outcome, ReplyTo},
};
use bytes::Bytes;
use link::{Class, Target};
use rondel_proto::{
    frame::Head,
    hello::Hello,
    id::{Epoch, Lineage, NodeId, StoreId},
};
use shared::Shared;
use std::{
    fmt, io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tls::Tls;

/// Whether a peer belongs to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The peer's certificate is in the committed membership, and the peer follows the same lineage.
    Member,
    /// A non-member. It has proved only that it holds the key of its certificate.
    Stranger,
}

/// The sender of a request. For a non-member, only the fingerprint and the address are verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerInfo {
    /// The sender's node id.
    pub node: NodeId,
    /// The id of the sender's store.
    pub store: StoreId,
    /// How often the sender's store has been opened.
    pub boot: u64,
    /// The start nonce, which identifies the sender's process.
    pub nonce: u64,
    /// The lineage that the sender followed when it connected.
    pub lineage: Lineage,
    /// The fingerprint of the sender's certificate.
    pub fingerprint: Fingerprint,
    /// The remote address of the connection.
    pub addr: SocketAddr,
    /// Whether the sender is a member.
    pub standing: Standing,
}

/// Another process that claims this node's id. One of the two runs on a copy of the other's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clash {
    /// The address of the other process.
    pub addr: SocketAddr,
    /// The fingerprint of the other process's certificate.
    pub fingerprint: Fingerprint,
    /// The id of the other process's store.
    pub store: StoreId,
    /// The start nonce of the other process.
    pub nonce: u64,
}

/// The handler for inbound requests.
///
/// **Must** return quickly and never block, because the task that reads the stream calls it. The reply may be sent
/// through `reply` later, from any task.
pub trait Inbound: Send + Sync + 'static {
    /// Handles a request. `key` and `body` are slices of a receive buffer. Copy them to keep them for long, or they pin
    /// up to 64 KiB.
    fn request(&self, from: PeerInfo, head: Head, key: Bytes, body: Bytes, received: Instant, reply: ReplyTo);

    /// Called when a dialled member turns out to follow another lineage, at `epoch`.
    fn other_lineage(&self, lineage: Lineage, epoch: Epoch) {
        tracing::warn!(%lineage, %epoch, "a member follows another lineage");
    }

    /// Called after a request has been refused because no member has its sender's certificate.
    fn stranger(&self, fingerprint: &Fingerprint) {
        let _ = fingerprint;
    }

    /// Called after a process that claims this node's id has been refused.
    fn clash(&self, clash: Clash) {
        tracing::error!(addr = %clash.addr, store = %clash.store, "another process claims to be this node");
    }
}

/// Why a transport failed to start. No resources remain allocated.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address can't be bound.
    #[error("can't listen on {addr}: {source}")]
    Bind {
        /// The address to listen on.
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The QUIC endpoint can't run on the socket.
    #[error("can't serve QUIC on {addr}: {source}")]
    Endpoint {
        /// The socket's address.
        addr: SocketAddr,
        /// The error from creating the endpoint.
        source: io::Error,
    },
    /// The certificate or its key is unusable, or they don't belong together.
    #[error("the node's certificate and key can't be used: {0}")]
    Identity(#[from] rustls::Error),
}

/// Application error codes of closed connections, as they appear in packet captures.
mod close {
    pub(super) const NORMAL: u32 = 0;
    pub(super) const FRAME: u32 = 1;
    pub(super) const HELLO: u32 = 2;
    pub(super) const REMOVED: u32 = 3;
    pub(super) const NOT_ALLOWED: u32 = 4;
    pub(super) const CROWDED: u32 = 5;
    pub(super) const SHUTDOWN: u32 = 6;
    pub(super) const SILENT: u32 = 7;
}

/// This node's connections to its peers. Clones are cheap, and dropping the last one closes the connections.
#[derive(Clone)]
pub struct Transport(Arc<Running>);

impl fmt::Debug for Transport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Transport({} on {})", self.0.shared.config.class, self.0.local_addr)
    }
}

struct Running {
    shared: Arc<Shared>,
    local_addr: SocketAddr,
    tasks: [TaskHandle; 3],
}

impl Drop for Running {
    fn drop(&mut self) {
        self.shared.end();
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Transport {
    /// Binds the socket and starts accepting connections. `identity` overrides the node, store, boot and nonce in
    /// `hello`. There are no peers until [`Transport::set_peers`] is called.
    ///
    /// # Errors
    /// [`StartError`] if the socket, the QUIC endpoint or the certificate can't be set up.
    ///
    /// # Panics
    /// In production, outside of the runtime that `env` was made in.
    pub fn start(
        env: Env,
        config: TransportConfig,
        identity: Identity,
        hello: Hello,
        inbound: Arc<dyn Inbound>,
    ) -> Result<Self, StartError> {
        let tls = Tls::new(env.clone(), &identity.certificate_der, &identity.key_pkcs8_der);
        let endpoint = quic::endpoint(&env, &config, &tls, &identity.key_pkcs8_der)?;
        let local_addr =
            endpoint.local_addr().map_err(|source| StartError::Endpoint { addr: config.bind, source })?;
        let shared = Arc::new(Shared::new(env.clone(), config, identity, endpoint, tls, inbound));
        shared.set_hello(hello);
        let (accepting, sweeping, watchdog) = (shared.clone(), shared.clone(), shared.watchdog.clone());
        let tasks = [
            env.worker("transport-listener").spawn_essential(async move { accepting.accept().await }),
            env.worker("transport-timeouts").spawn_essential(async move { sweeping.expire().await }),
            env.worker("transport-watchdog").spawn_essential(async move { watchdog.run().await }),
        ];
        Ok(Self(Arc::new(Running { shared, local_addr, tasks })))
    }

    /// Returns the address on which the transport listens.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.0.local_addr
    }

    /// Sets the committed membership. Peers that were removed or changed their certificate are disconnected at once,
    /// and connected non-members that were added become members.
    pub fn set_peers(&self, peers: &[Peer]) {
        self.0.shared.set_peers(peers);
    }

    /// Sets the hello for new connections. If it changes an existing lineage or the supported messages, all connections
    /// are closed, so that membership and common messages are negotiated again.
    pub fn set_hello(&self, hello: Hello) {
        self.0.shared.set_hello(hello);
    }

    /// Refuses the members whose hello has an older format, and closes their connections. Non-members are not affected.
    #[doc(hidden)]
    pub fn require_format(&self, format: u32) {
        self.0.shared.require_format(format);
    }

    /// Replaces this node's certificate without a restart. Commit the new fingerprint first. Peers close the
    /// connections that use the old certificate when they learn of that commit.
    ///
    /// # Errors
    /// [`StartError::Identity`] if the certificate or key is unusable. The old certificate stays in use.
    pub fn set_certificate(&self, certificate_der: &[u8], key_pkcs8_der: &[u8]) -> Result<(), StartError> {
        self.0.shared.set_certificate(certificate_der, key_pkcs8_der)
    }

    /// Sends a request, and connects first if necessary. The key is copied. A local refusal completes `reply` before
    /// this returns, so a callback that retries immediately may recurse forever.
    ///
    /// The outcome is the peer's reply, or one of these failures:
    ///
    /// * `Expired` when `head.deadline_us` has passed.
    /// * `Disconnected` as soon as the connection is known to be lost.
    /// * `Unreachable` if no connection can be made, or the node is not a member.
    /// * `Overloaded`, at once, if too much is queued.
    /// * `Unsupported` if the peer has another schema for the message.
    /// * `NoRoom` if the request exceeds the longest frame that the peer receives.
    pub fn request(&self, to: NodeId, head: Head, key: &[u8], body: Bytes, reply: ReplyTo) {
        self.0.shared.ask(Class::Request, to, head, key, body.into(), reply);
    }

    /// Like [`Transport::request`], for a body of `prefix` and then `bytes`. The caller need not copy them together.
    #[doc(hidden)]
    pub fn request_prefixed(
        &self,
        to: NodeId,
        head: Head,
        key: &[u8],
        (prefix, bytes): (Option<u8>, Bytes),
        reply: ReplyTo,
    ) {
        self.0.shared.ask(Class::Request, to, head, key, link::RequestBody { prefix, bytes }, reply);
    }

    /// Lowers the bytes that the unanswered requests of each later connection may hold. A larger request arrives alone.
    #[doc(hidden)]
    pub fn limit_credit(&self, bytes_max: usize) {
        let credit_bytes = bytes_max.saturating_add(caller::SPARE_CREDIT_BYTES);
        self.0.shared.caller_credit_bytes.fetch_min(credit_bytes, std::sync::atomic::Ordering::Relaxed);
    }

    /// Lowers the length of the longest frame, so that a test can exceed it cheaply.
    #[doc(hidden)]
    pub fn limit_frames(&self, bytes_max: usize) {
        self.0.shared.long.lower_bytes_max(bytes_max);
    }

    /// Like [`Transport::request`], on the control stream, which other requests can't block. It is for the failure
    /// detector, gossip and consensus.
    pub fn control(&self, to: NodeId, head: Head, key: &[u8], body: Bytes, reply: ReplyTo) {
        self.0.shared.ask(Class::Control, to, head, key, body.into(), reply);
    }

    /// Fails all pending requests to a peer that has been marked down, with `Disconnected`. The next request
    /// reconnects.
    pub fn give_up(&self, peer: NodeId) {
        if let Some(remote) = self.0.shared.peers.get(peer) {
            remote.give_up();
        }
    }

    /// Starts to connect to a peer, unless a connection exists or has just failed.
    #[doc(hidden)]
    pub fn connect(&self, peer: NodeId) {
        let shared = &self.0.shared;
        if let Some(remote) = shared.peers.get(peer).filter(|_| !shared.closing()) {
            drop(remote.link(shared));
        }
    }

    /// Pings a peer on all its connections. Those to a process that has ended close, as they would at their next use.
    #[doc(hidden)]
    pub fn verify(&self, peer: NodeId) {
        if let Some(remote) = self.0.shared.peers.get(peer) {
            remote.verify();
        }
    }

    /// Reports that `relay` has reached `peer` after this node failed to. The next tunnel to `peer` tries it first.
    #[doc(hidden)]
    pub fn suggest_relay(&self, peer: NodeId, relay: NodeId) {
        if let Some(remote) = self.0.shared.peers.get(peer) {
            remote.suggest_relay(relay);
            // An idle connection would otherwise notice the cut at the expense of its next request.
            remote.verify();
        }
    }

    /// Reports that a peer is back from an outage, so that the failures to connect to it no longer count.
    #[doc(hidden)]
    pub fn forget_failures(&self, peer: NodeId) {
        if let Some(remote) = self.0.shared.peers.get(peer) {
            remote.forget_failures();
        }
    }

    /// Reports that a peer is up again, so that a connection to it waits for no backoff.
    #[doc(hidden)]
    pub fn note_return(&self, peer: NodeId) {
        if let Some(remote) = self.0.shared.peers.get(peer) {
            remote.note_return();
        }
    }

    /// Whether the connection to a peer is up, needs no relay and has not stalled.
    #[doc(hidden)]
    pub fn is_direct(&self, peer: NodeId) -> bool {
        self.0.shared.peers.get(peer).is_some_and(|remote| remote.direct_link().is_some())
    }

    /// Returns the shortest round trip on the connection to a peer. Unlike the mean, it is not raised by a pause of the peer.
    #[doc(hidden)]
    pub fn shortest_round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.0.shared.peers.get(peer)?.connected_link()?.min_rtt()
    }

    /// Sends one request to a node that is not a peer yet, on a separate connection. The node must present the
    /// certificate with this `fingerprint`, which comes from a join token.
    pub async fn join_request(
        &self,
        addr: SocketAddr,
        fingerprint: Fingerprint,
        head: Head,
        key: &[u8],
        body: Bytes,
    ) -> Outcome {
        self.visit(addr, fingerprint).ask(head, key, body).await
    }

    /// Opens a connection for several requests to a non-member with this certificate.
    #[doc(hidden)]
    pub fn visit(&self, addr: SocketAddr, fingerprint: Fingerprint) -> Visit {
        Visit::begin(&self.0.shared, Target { node: None, addr, fingerprint })
    }

    /// Returns the boot count and nonce of a connected peer, if both sides have the same schema for `message`.
    #[doc(hidden)]
    pub fn run_that_knows(&self, peer: NodeId, message: (u32, u16)) -> Option<(u64, u64)> {
        self.0.shared.peers.get(peer)?.run_that_knows(message)
    }

    /// Returns the peers whose last handshake had the entry `present` in common with this node, but not `absent`.
    #[doc(hidden)]
    pub fn peers_with_only(&self, present: (u32, u16), absent: (u32, u16)) -> Vec<NodeId> {
        let peers = self.0.shared.peers.all().into_iter().filter(|peer| {
            let common = peer.last_common();
            common.contains(present.0, present.1) && !common.contains(absent.0, absent.1)
        });
        peers.map(|peer| peer.node).collect()
    }

    /// Returns the boot count and nonce of a connected peer.
    #[doc(hidden)]
    pub fn run_of(&self, peer: NodeId) -> Option<(u64, u64)> {
        self.0.shared.peers.get(peer)?.run()
    }

    /// Returns a number that changes whenever the peer may have been unreachable in either direction; `None` unless both
    /// connections have carried an acknowledgement within the idle timeout. Regular calls keep them from falling silent.
    #[doc(hidden)]
    pub fn connection_to(&self, peer: NodeId) -> Option<u64> {
        self.0.shared.peers.get(peer)?.connection()
    }

    /// Returns the connection statistics of every peer, sorted by node id.
    #[must_use]
    pub fn peer_stats(&self) -> Vec<PeerStats> {
        self.0.shared.peers.all().iter().map(|remote| remote.stats()).collect()
    }

    /// Returns the peers to which connections fail repeatedly.
    #[doc(hidden)]
    pub fn unreachable(&self) -> Vec<NodeId> {
        let (peers, now) = (self.0.shared.peers.all(), self.0.shared.env.now());
        peers.iter().filter(|remote| remote.is_unreachable(now)).map(|remote| remote.node).collect()
    }

    /// Whether connections to one peer fail repeatedly.
    #[doc(hidden)]
    pub fn is_unreachable(&self, peer: NodeId) -> bool {
        let shared = &self.0.shared;
        shared.peers.get(peer).is_some_and(|remote| remote.is_unreachable(shared.env.now()))
    }

    /// Returns the peers at whose address another node answers, or that belong to another cluster.
    #[doc(hidden)]
    pub fn mismatched_members(&self) -> Vec<NodeId> {
        let peers = self.0.shared.peers.all();
        peers.iter().filter(|remote| remote.is_mismatched_members()).map(|remote| remote.node).collect()
    }

    /// Returns the peers that respond but follow another lineage.
    #[doc(hidden)]
    pub fn on_other_lineage(&self) -> Vec<NodeId> {
        let peers = self.0.shared.peers.all();
        peers.iter().filter(|remote| remote.is_on_other_lineage()).map(|remote| remote.node).collect()
    }

    /// Shuts down gracefully: refuses new requests, waits up to `drain` for those in flight, and closes all connections
    /// once the replies are delivered. Delivery may take another 250 ms.
    pub async fn close(&self, drain: Duration) {
        self.0.shared.close(drain).await;
    }
}
