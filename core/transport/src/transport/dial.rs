//! Dialling: races the routes to a node, and returns the first connection.
//!
//! The listening socket goes first. A fresh source port follows, which escapes a stale NAT entry, and then tunnels through
//! other members, which bypass a cut link. The attempts are staggered as in RFC 8305, so a healthy network sees only the first.
//!
//! A peer that is merely slow looks the same as a cut link. So detours have a budget, which those that connect refill. A
//! detour also carries a handshake only after the peer has answered on it, or else each dial would make a slow peer slower.
//!
//! A peer that is down is dialled through relays too. Otherwise the two ends of the last cut link after a network partition
//! could stay down for each other.

use super::{
    Route, TransportConfig, close,
    greeting::GreetingError,
    link::{Link, Target},
    mtu_probe,
    peers::{Refusal, Remote},
    quic,
    shared::Shared,
    tls,
    tunnel::{self, Tunnel, TunnelClosed},
    udp::UdpFlow,
    watchdog::allows_silence,
};
use crate::env::Priority;
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use quinn::{AsyncUdpSocket, Connection, Endpoint};
use rondel_proto::{id::NodeId, node_certificate::CERTIFICATE_NAME};
use std::{
    future::pending,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

/// The delay between the starts of two attempts, on a node that has enough CPU time.
const STAGGER: Duration = Duration::from_millis(250);
/// The most relays that one dial tries. All must start well within the connect timeout.
const RELAYS_MAX: usize = 4;
/// How long the listening socket's second attempt may take, beyond the round-trip time of the detour.
const SECOND_ATTEMPT: Duration = Duration::from_millis(100);

/// The routes that a dial may try after the listening socket. Each variant includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detours {
    FreshPort,
    /// Relays to which this node is connected. A dial to a relay uses this, or dials would cause each other forever.
    ConnectedRelays,
    AnyRelay,
}

/// A connection that has completed its TLS handshake.
pub(super) struct Dialled {
    pub(super) connection: Connection,
    pub(super) route: Route,
    pub(super) tunnel_closed: Option<TunnelClosed>,
}

/// Why a peer could not be reached.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("no connection within the time allowed: nothing answers over UDP at {0}")]
    Slow(SocketAddr),
    #[error("this node's own certificate: {0}")]
    Tls(#[from] rustls::Error),
    #[error("the address can't be dialled: {0}")]
    Connect(#[from] quinn::ConnectError),
    #[error("{0}")]
    Connection(#[source] quinn::ConnectionError),
    #[error("the node at that address has another certificate than expected")]
    Certificate,
    #[error(transparent)]
    Greeting(#[from] GreetingError),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the connection was lost: {0}")]
    Write(#[from] quinn::WriteError),
}

impl From<quinn::ConnectionError> for DialError {
    fn from(error: quinn::ConnectionError) -> Self {
        match &error {
            quinn::ConnectionError::TransportError(failed) if failed.code == tls::wrong_certificate() => {
                Self::Certificate
            }
            _ => Self::Connection(error),
        }
    }
}

impl DialError {
    /// Whether the wrong node answered at the address.
    pub(super) fn is_distrust(&self) -> bool {
        matches!(self, Self::Certificate | Self::Refused(_))
            && !matches!(self, Self::Refused(Refusal::OldRelease | Refusal::Downgraded))
    }
}

/// Connects on the best route that answers within the connect timeout.
pub(super) async fn connect(
    shared: &Arc<Shared>,
    target: Target,
    detours: Detours,
) -> Result<Dialled, DialError> {
    let mut first = pin!(from_listener(shared, target));
    let attempts = AtomicU32::new(0);
    let detour = tokio::select! {
        biased;
        dialled = &mut first => return match dialled {
            // A stale NAT entry may lead to the node that has taken over the peer's private address.
            Err(DialError::Certificate) => {
                let fresh = shared.env.timeout(STAGGER, from_fresh_port(shared, target)).await;
                fresh.ok().flatten().ok_or(DialError::Certificate)
            }
            Ok(dialled) => Ok(replace_if_delayed(shared, target, dialled).await),
            Err(error) => Err(error),
        },
        Some(direct) = after_return(shared, target) => return Ok(direct),
        detour = first_detour(shared, target, detours, &attempts) => detour,
        () = shared.env.sleep(shared.connect_timeout()) => return Err(DialError::Slow(target.addr)),
    };

    // A peer that has just started answers whichever attempt resends next, so the race alone does not show a fault.
    let patience = SECOND_ATTEMPT + detour.connection.rtt().min(STAGGER);
    tokio::select! {
        biased;
        Ok(direct) = first => Ok(direct),
        Ok(direct) = from_listener(shared, target) => Ok(direct),
        () = shared.env.sleep(patience) => {
            shared.detours.refund(attempts.load(Ordering::Relaxed));
            Ok(detour)
        }
    }
}

/// Returns a new connection if the handshake of `dialled` has waited for a paused peer, which is prompt now.
///
/// QUIC takes that wait for the round trip, and paces its packets by it. The hello alone would take about as long again.
async fn replace_if_delayed(shared: &Shared, target: Target, dialled: Dialled) -> Dialled {
    // A node without CPU time delays all its handshakes, and must not add more.
    if dialled.connection.rtt() < STAGGER || shared.env.lag().slowdown() > 1 {
        return dialled;
    }

    match shared.env.timeout(SECOND_ATTEMPT, from_listener(shared, target)).await {
        Ok(Ok(prompt)) => prompt,
        Ok(Err(_)) | Err(_) => dialled,
    }
}

/// Dials again once the peer shows that it is back. The first attempt resends at growing intervals, and may be silent for a second.
async fn after_return(shared: &Shared, target: Target) -> Option<Dialled> {
    let remote = shared.peers.get(target.node?)?;
    let began = shared.env.now();
    remote.returned.notified().await;

    // Two nodes often dial each other at the same time, and then need no second attempt.
    shared.env.sleep_until(began + SECOND_ATTEMPT / 2).await;

    // The outage has used up the budget for detours. A node without CPU time sees false returns, and must not add handshakes.
    if shared.env.lag().slowdown() > 1 {
        return None;
    }
    from_listener(shared, target).await.ok()
}

/// Returns the first detour that connects. It never completes if none does. `paid` counts the attempts.
async fn first_detour(shared: &Arc<Shared>, target: Target, detours: Detours, paid: &AtomicU32) -> Dialled {
    let stagger = || STAGGER * shared.env.lag().slowdown();
    shared.env.sleep(stagger()).await;

    // The dials to dead members never end, and must leave tokens for a link that is cut later.
    let is_hopeless = target
        .node
        .and_then(|node| shared.peers.get(node))
        .is_none_or(|it| it.is_unreachable(shared.env.now()));
    let priority = if is_hopeless { Priority::Low } else { Priority::High };
    let pay = || {
        let is_afforded = shared.detours.spend(1, priority, shared.env.now(), shared.env.lag().slowdown());
        paid.fetch_add(is_afforded.into(), Ordering::Relaxed);
        is_afforded
    };

    let mut relays = match target.node {
        Some(node) if detours != Detours::FreshPort => relay_candidates(shared, node),
        _ => Vec::new(),
    };
    if detours == Detours::AnyRelay && !shared.closing() {
        for relay in &relays {
            // A relay that needs a handshake first is a further attempt.
            if !relay.has_link() && !pay() {
                continue;
            }
            if relay.link_with(shared, Detours::ConnectedRelays).is_ok_and(|link| link.is_relayed()) {
                relay.needed_as_relay.notify_one();
            }
        }
    }

    let mut attempts = FuturesUnordered::new();
    let fresh = async {
        // A peer that is slow or dead would only find one more handshake in its socket.
        let flow = UdpFlow::open(shared, target.addr).ok()?;
        mtu_probe::is_listening(&shared.env, &flow).await.then_some(())?;
        while !pay() {
            shared.env.sleep(stagger()).await;
        }
        from_fresh_port(shared, target).await
    };
    attempts.push(fresh.boxed());
    loop {
        let succeeded = async {
            loop {
                match attempts.next().await {
                    Some(Some(dialled)) => return dialled,
                    Some(None) => {}
                    None => pending().await,
                }
            }
        };
        if let Ok(dialled) = shared.env.timeout(stagger(), succeeded).await {
            return dialled;
        }

        let ready = relays.iter().enumerate().find_map(|(index, relay)| Some((index, carrier(relay)?)));
        if let Some((index, link)) = ready
            && pay()
        {
            attempts.push(through_relay(shared, target, relays.remove(index).node, link).boxed());
        }
    }
}

/// Returns the members to try as relays to `target`, the most promising first.
fn relay_candidates(shared: &Shared, target: NodeId) -> Vec<Arc<Remote>> {
    let suggested = shared.peers.get(target).and_then(|remote| remote.suggested_relay());
    let mut candidates = shared.peers.all();
    candidates.retain(|remote| remote.node != target);

    // The shuffle spreads the tunnels of a cluster over its members.
    shared.env.rng().shuffle(&mut candidates);
    candidates.sort_by_cached_key(|remote| (Some(remote.node) != suggested, carrier(remote).is_none()));
    candidates.truncate(RELAYS_MAX);
    candidates
}

/// Returns the link to `relay`, if it can carry a tunnel. Only a direct link can, or two tunnels could depend on each other.
fn carrier(relay: &Remote) -> Option<Arc<Link>> {
    relay.direct_link().filter(|link| link.knows(tunnel::SUPPORT.service, tunnel::SUPPORT.message))
}

async fn from_listener(shared: &Shared, target: Target) -> Result<Dialled, DialError> {
    let connection = handshake(shared, &shared.endpoint, &shared.config, target).await?;
    Ok(Dialled { connection, route: Route::Direct, tunnel_closed: None })
}

async fn from_fresh_port(shared: &Shared, target: Target) -> Option<Dialled> {
    let connection = handshake_on(shared, shared.bind_fresh_port().ok()?, target).await?;
    Some(Dialled { connection, route: Route::FreshPort, tunnel_closed: None })
}

async fn through_relay(
    shared: &Shared,
    target: Target,
    relay: NodeId,
    carrier: Arc<Link>,
) -> Option<Dialled> {
    let Tunnel { socket, mut closed } =
        Tunnel::open(&shared.env, &carrier, target.node?, target.addr).await?;
    let connection = tokio::select! {
        biased;
        _ = &mut closed => return None,
        connection = handshake_on(shared, socket, target) => connection?,
    };
    Some(Dialled { connection, route: Route::Relayed(relay), tunnel_closed: Some(closed) })
}

/// Connects from an endpoint of its own, which releases `socket` when the connection has ended.
async fn handshake_on(
    shared: &Shared,
    socket: Arc<dyn AsyncUdpSocket>,
    target: Target,
) -> Option<Connection> {
    let mtu_max = shared.config.mtu_max.min(quic::DETOUR_MTU_MAX);
    let config = TransportConfig { mtu_max, ..shared.config.clone() };
    let endpoint = quic::dialling_endpoint(&shared.env, &config, socket).ok()?;

    handshake(shared, &endpoint, &config, target).await.ok()
}

/// Connects without keep-alives to a member whose release allows that, and with them to any other node.
async fn handshake(
    shared: &Shared,
    endpoint: &Endpoint,
    config: &TransportConfig,
    target: Target,
) -> Result<Connection, DialError> {
    shared.handshakes.fetch_add(1, Ordering::Relaxed);
    let tls = shared.tls().client(target.fingerprint)?;
    if target.node.is_some() {
        let client = quic::silent_client(&shared.env, config, tls.clone());
        let connection = endpoint.connect_with(client, target.addr, CERTIFICATE_NAME)?.await?;
        if allows_silence(&connection) {
            return Ok(connection);
        }
        // The peer's idle timeout applies, and quinn can't enable keep-alives on an open connection.
        connection.close(close::NORMAL.into(), b"connecting again with keep-alives");
    }

    let client = quic::client(&shared.env, config, tls);
    Ok(endpoint.connect_with(client, target.addr, CERTIFICATE_NAME)?.await?)
}
