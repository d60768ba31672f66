//! Peer table: the committed members, their addresses, and the state of the connections to them.

use super::{
    Route, close,
    dial::Detours,
    greeting::CommonMessages,
    link::{self, Disconnect, Link, Target},
    mtu_probe,
    path::PathHistory,
    reroute,
    shared::Shared,
    tls::Fingerprint,
    watchdog::Progress,
};
use crate::{
    env::{Backoff, Rng},
    reply::{Failure, FailureCode},
};
use parking_lot::{Mutex, MutexGuard, RwLock};
use rondel_proto::{
    hello::Hello,
    id::{Lineage, NodeId},
};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// A member of the cluster, as the transport needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// The peer's id.
    pub node: NodeId,
    /// The address on which the peer listens.
    pub addr: SocketAddr,
    /// The BLAKE3 hash of the peer's certificate in DER.
    pub fingerprint: Fingerprint,
}

/// Connection statistics for one peer. Byte counts cover frames, without QUIC's overhead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerStats {
    /// The peer's id.
    pub node: NodeId,
    /// Whether the outbound connection is up.
    pub connected: bool,
    /// The boot count and nonce of the connected process.
    pub run: Option<(u64, u64)>,
    /// The smoothed round-trip time of the current connection.
    pub rtt: Option<Duration>,
    /// Requests of this node that the peer has not answered.
    pub in_flight: usize,
    /// Total bytes sent to the peer.
    pub sent_bytes: u64,
    /// Total bytes received from the peer.
    pub received_bytes: u64,
    /// Total connections that failed or were lost.
    pub failures: u64,
}

/// A peer counts as unreachable after this many consecutive connection failures, the last within `LATELY`.
const IN_A_ROW: u32 = 3;
const LATELY: Duration = Duration::from_secs(60);

/// Counters of frame bytes sent and received.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    sent: AtomicU64,
    received: AtomicU64,
}

impl Traffic {
    pub(super) fn sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Why a connection is refused after the exchange of hellos.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    /// This process has dialled itself.
    #[error("a node does not connect to itself")]
    Oneself,
    /// Another process claims this node's id.
    #[error("two processes claim to be node {0}: one of them runs on a copy of the other's data directory")]
    Clash(NodeId),
    /// The certificate belongs to another node than the hello says.
    #[error("node {claimed} uses the certificate of another node")]
    Imposter {
        /// The node id in the hello.
        claimed: NodeId,
    },
    /// Another node listens at the address.
    #[error("node {found} listens where node {expected} should")]
    OtherNode {
        /// The node that was dialled.
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// The peer's release is too old to work beside this one.
    #[error(
        "the peer runs Rondel 0.1.4 or earlier, and this release works only beside 0.1.5 or later: \
         upgrade every node to 0.1.5 first, and then to this release"
    )]
    OldRelease,
    /// The member can't read the cluster state, and would take it for a fork.
    #[error(
        "the member runs an earlier release, although the upgrade was finalized: start it with the new release"
    )]
    Downgraded,
    /// The peer follows another lineage.
    #[error("the peer follows lineage {theirs}, this node {ours}")]
    OtherLineage {
        /// This node's lineage.
        ours: Lineage,
        /// The peer's lineage.
        theirs: Lineage,
    },
}

/// Refuses a peer that can't read the formats of release 0.1.5. A transport without a cluster state reports no format.
pub(super) fn check_release(ours: &Hello, theirs: &Hello) -> Result<(), Refusal> {
    const FORMAT_MIN: u32 = 11;
    if ours.format >= FORMAT_MIN && theirs.format < FORMAT_MIN { Err(Refusal::OldRelease) } else { Ok(()) }
}

/// Whether two nodes' lineages are compatible. A node without a lineage is compatible with any.
pub(super) fn same_lineage(ours: &Hello, theirs: &Hello) -> bool {
    let none = Lineage::default();
    ours.lineage == none || theirs.lineage == none || ours.lineage == theirs.lineage
}

pub(super) fn not_a_member() -> Failure {
    Failure::because(FailureCode::Unreachable, "the node is not a member of the cluster")
}

/// The known peers, by id.
#[derive(Default)]
pub(super) struct Peers(RwLock<BTreeMap<NodeId, Arc<Remote>>>);

impl Peers {
    pub(super) fn get(&self, node: NodeId) -> Option<Arc<Remote>> {
        self.0.read().get(&node).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Remote>> {
        self.0.read().values().cloned().collect()
    }

    /// Returns the member that has this certificate.
    pub(super) fn owner_of(&self, fingerprint: &Fingerprint) -> Option<NodeId> {
        let peers = self.0.read();
        peers.values().find(|remote| remote.at().fingerprint == *fingerprint).map(|remote| remote.node)
    }

    pub(super) fn len(&self) -> usize {
        self.0.read().len()
    }

    /// Whether `node` is a member with this certificate.
    pub(super) fn has(&self, node: NodeId, fingerprint: &Fingerprint) -> bool {
        self.get(node).is_some_and(|remote| remote.at().fingerprint == *fingerprint)
    }

    /// Replaces the membership, and closes the links to peers that were removed or changed their certificate.
    pub(super) fn set(&self, members: &[Peer], mut rng: impl FnMut() -> Rng) {
        let mut peers = self.0.write();
        let wanted: BTreeMap<NodeId, Peer> = members.iter().map(|peer| (peer.node, *peer)).collect();
        let mut gone = Vec::new();
        peers.retain(|node, remote| {
            let stays = wanted.contains_key(node);
            if !stays {
                gone.push(remote.clone());
            }
            stays
        });
        for (node, peer) in &wanted {
            match peers.get(node) {
                Some(remote) if remote.moved_to(*peer) => gone.push(remote.clone()),
                Some(_) => {}
                None => {
                    peers.insert(*node, Arc::new(Remote::new(*peer, rng())));
                }
            }
        }
        drop(peers);
        for remote in gone {
            let removed = !wanted.contains_key(&remote.node);
            remote.cut(removed);
        }
    }
}

/// A peer and the state of the connections to it.
pub(super) struct Remote {
    pub(super) node: NodeId,
    pub(super) traffic: Arc<Traffic>,
    failures: AtomicU64,
    /// Changes with each outbound connection that is dialled, and whenever another inbound one is the newest.
    connections: AtomicU64,
    /// The open inbound connections, oldest first.
    callers: Mutex<Vec<Arc<Progress>>>,
    state: Mutex<RemoteState>,
    history: Mutex<PathHistory>,
    /// The result of the last handshake, which outlives its connection.
    last_common: Mutex<CommonMessages>,
    /// Notified when a dial would use this peer as a relay, but the link to it is a tunnel itself.
    pub(super) needed_as_relay: Notify,
    /// Notified when the peer shows that it is back.
    pub(super) returned: Notify,
}

/// A guard that lists an inbound connection with its peer while it is open.
pub(super) struct Called(Arc<Remote>, Arc<Progress>);

impl Called {
    pub(super) fn by(remote: &Arc<Remote>, progress: &Arc<Progress>) -> Self {
        // The peer has probably abandoned its earlier connections, and no idle timeout closes them.
        remote.verify_callers();
        remote.note_return();

        let mut callers = remote.callers.lock();
        remote.connections.fetch_add(1, Ordering::Relaxed);
        callers.push(progress.clone());
        Self(remote.clone(), progress.clone())
    }
}

impl Drop for Called {
    fn drop(&mut self) {
        let mut callers = self.0.callers.lock();
        if callers.last().is_some_and(|newest| Arc::ptr_eq(newest, &self.1)) {
            self.0.connections.fetch_add(1, Ordering::Relaxed);
        }
        callers.retain(|other| !Arc::ptr_eq(other, &self.1));
    }
}

struct RemoteState {
    at: Peer,
    link: Option<Arc<Link>>,
    /// The peer is no longer a member, so remaining references to it can't connect.
    removed: bool,
    /// Consecutive links that failed or were short-lived.
    attempts: u32,
    not_before: Option<Instant>,
    why: String,
    /// The wrong node answers at the peer's address, and that has been logged.
    told: bool,
    /// The last connection was refused because the peer follows another lineage.
    is_other_lineage: bool,
    /// The member that has last reached the peer on this node's behalf.
    relay: Option<NodeId>,
    rng: Rng,
}

impl Remote {
    fn new(at: Peer, rng: Rng) -> Self {
        let state = RemoteState {
            at,
            link: None,
            removed: false,
            attempts: 0,
            not_before: None,
            why: String::new(),
            told: false,
            is_other_lineage: false,
            relay: None,
            rng,
        };
        Self {
            node: at.node,
            traffic: Arc::default(),
            failures: AtomicU64::new(0),
            connections: AtomicU64::new(0),
            callers: Mutex::default(),
            state: Mutex::new(state),
            history: Mutex::default(),
            last_common: Mutex::default(),
            needed_as_relay: Notify::new(),
            returned: Notify::new(),
        }
    }

    fn at(&self) -> Peer {
        self.state.lock().at
    }

    pub(super) fn target(&self) -> Target {
        let Peer { node, addr, fingerprint } = self.at();
        Target { node: Some(node), addr, fingerprint }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, PathHistory> {
        self.history.lock()
    }

    pub(super) fn last_common(&self) -> MutexGuard<'_, CommonMessages> {
        self.last_common.lock()
    }

    pub(super) fn suggested_relay(&self) -> Option<NodeId> {
        self.state.lock().relay
    }

    pub(super) fn suggest_relay(&self, relay: NodeId) {
        self.state.lock().relay = Some(relay);
    }

    pub(super) fn forget_failures(&self) {
        self.history().failure = None;
        let mut state = self.state.lock();
        state.attempts = 0;
        state.not_before = None;
    }

    /// Ends the backoff, and has the dials in progress try again at once.
    pub(super) fn note_return(&self) {
        self.state.lock().not_before = None;
        self.returned.notify_waiters();
    }

    /// Updates the address and certificate. Returns whether the certificate changed.
    fn moved_to(&self, at: Peer) -> bool {
        let mut state = self.state.lock();
        if state.at != at {
            state.attempts = 0;
            state.not_before = None;
        }
        let other = state.at.fingerprint != at.fingerprint;
        state.at = at;
        other
    }

    fn cut(&self, removed: bool) {
        let mut state = self.state.lock();
        state.removed |= removed;
        let link = state.link.take();
        drop(state);
        if let Some(link) = link {
            link.end(close::REMOVED, "the peer is no longer a member with this certificate");
        }
    }

    /// Closes the link to a peer that has been marked down, which fails its pending requests.
    pub(super) fn give_up(&self) {
        let link = self.state.lock().link.take();
        if let Some(link) = link {
            link.end(close::NORMAL, "the peer is seen to be down");
        }
        self.verify_callers();
    }

    /// Pings the peer on all its connections.
    pub(super) fn verify(&self) {
        let link = self.state.lock().link.clone();
        if let Some(progress) = link.as_ref().and_then(|link| link.progress()) {
            progress.verify();
        }
        self.verify_callers();
    }

    fn verify_callers(&self) {
        let callers = self.callers.lock().clone();
        callers.iter().for_each(Progress::verify);
    }

    /// Returns the current link, and dials a new one if there is none.
    ///
    /// # Errors
    /// `Unreachable` during the backoff after a failed connection, or if the peer was removed.
    pub(super) fn link(self: &Arc<Self>, shared: &Arc<Shared>) -> Result<Arc<Link>, Failure> {
        self.link_with(shared, Detours::AnyRelay)
    }

    /// As [`Remote::link`], with the routes that a new link may try.
    pub(super) fn link_with(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        detours: Detours,
    ) -> Result<Arc<Link>, Failure> {
        let mut state = self.state.lock();
        if let Some(link) = &state.link
            && !link.ended()
        {
            return Ok(link.clone());
        }
        if state.removed {
            return Err(not_a_member());
        }
        if state.not_before.is_some_and(|at| shared.env.now() < at) {
            return Err(Failure::because(FailureCode::Unreachable, &state.why));
        }
        self.connections.fetch_add(1, Ordering::Relaxed);
        let link = Link::new(shared, self.traffic.clone());
        state.link = Some(link.clone());
        drop(state);

        self.drive(shared, &link, detours);
        Ok(link)
    }

    /// Dials a further link, which gets no requests until it [replaces](Remote::replace) the current one.
    pub(super) fn dial_successor(self: &Arc<Self>, shared: &Arc<Shared>, detours: Detours) -> Arc<Link> {
        let link = Link::new(shared, self.traffic.clone());
        self.drive(shared, &link, detours);
        link
    }

    /// Spawns the task that dials, serves and supervises a link.
    fn drive(self: &Arc<Self>, shared: &Arc<Shared>, link: &Arc<Link>, detours: Detours) {
        shared.add_link(link);
        let shared = shared.clone();
        let remote = self.clone();
        let driven = link::Driven(link.clone());
        shared.env.clone().spawn("transport link", async move {
            let link = &driven.0;
            let mut running = pin!(link::run(&shared, link, remote.target(), detours));
            let ended = tokio::select! {
                biased;
                ended = &mut running => ended,
                () = reroute::supervise(&shared, &remote, link) => running.await,
            };

            if link.route().is_none() && remote.uses(link) {
                remote.history().failure = Some((shared.env.now(), ended.why.clone()));
                mtu_probe::start(&shared, &remote);
            }
            remote.lost(&shared, link, ended);
        });
    }

    /// Records that a link is up and has become the current one.
    pub(super) fn connected(&self, shared: &Shared, link: &Link) {
        self.history().connected(link, shared.env.now());
        *self.last_common() = link.common().cloned().unwrap_or_default();

        if let Some(Route::Relayed(relay)) = link.route() {
            self.suggest_relay(relay);
            let addr = self.at().addr;
            let relay = shared.peers.get(relay).map(|relay| tracing::field::display(relay.at().addr));
            tracing::warn!(class = shared.config.class, %addr, relay, "a member answers only through a relay");
        }
    }

    /// Makes `successor` the current link, if it is up and `old` is still current. Returns whether it did.
    pub(super) fn replace(&self, old: &Arc<Link>, successor: &Arc<Link>) -> bool {
        let mut state = self.state.lock();
        let replaces =
            successor.connected() && state.link.as_ref().is_some_and(|link| Arc::ptr_eq(link, old));
        if replaces {
            self.connections.fetch_add(1, Ordering::Relaxed);
            state.link = Some(successor.clone());
        }
        replaces
    }

    /// Whether `link` is the current link.
    pub(super) fn uses(&self, link: &Arc<Link>) -> bool {
        self.state.lock().link.as_ref().is_some_and(|current| Arc::ptr_eq(current, link))
    }

    /// Whether a link is up or being dialled.
    pub(super) fn has_link(&self) -> bool {
        self.state.lock().link.is_some()
    }

    pub(super) fn connected_link(&self) -> Option<Arc<Link>> {
        self.state.lock().link.clone().filter(|link| link.connected())
    }

    /// Returns the current link if it is up, needs no relay and has not stalled.
    pub(super) fn direct_link(&self) -> Option<Arc<Link>> {
        let link = self.connected_link()?;
        (!link.is_relayed() && !link.progress()?.is_stalled()).then_some(link)
    }

    /// Handles the end of a link, and sets the exponential backoff for the next.
    fn lost(
        &self,
        shared: &Shared,
        link: &Arc<Link>,
        Disconnect { why, distrust, is_other_lineage }: Disconnect,
    ) {
        shared.remove_link(link);
        let now = shared.env.now();
        let mut state = self.state.lock();
        if state.link.as_ref().is_none_or(|current| !Arc::ptr_eq(current, link)) {
            return; // Dropped on purpose, or replaced.
        }
        self.failures.fetch_add(1, Ordering::Relaxed);
        state.link = None;
        state.attempts =
            if link.age(now) >= shared.config.backoff_max { 1 } else { state.attempts.saturating_add(1) };
        let backoff = Backoff::new(shared.config.backoff_min, shared.config.backoff_max);
        state.not_before = Some(now + backoff.jittered_after(state.attempts, &mut state.rng));
        let told = std::mem::replace(&mut state.told, distrust);
        state.is_other_lineage = is_other_lineage;
        if is_other_lineage && !told {
            tracing::warn!(class = shared.config.class, node = %self.node, why, "this node or a member has missed a recovery");
        } else if distrust && !told {
            tracing::warn!(
                class = shared.config.class,
                node = %self.node,
                addr = %state.at.addr,
                why,
                "a member can't be reached, because another node answers at its address: \
                 see which process listens there, and start the member with the data directory that it joined with"
            );
        }
        state.why = why;
    }

    /// Handles an inbound connection from the peer: clears the backoff, and closes a link to a process with another
    /// nonce.
    pub(super) fn alive(&self, nonce: u64) {
        let mut state = self.state.lock();
        state.not_before = None;
        let stale = state.link.take_if(|link| link.nonce().is_some_and(|other| other != nonce));
        drop(state);
        if let Some(link) = stale {
            link.end(close::NORMAL, "the peer has been restarted");
        }
    }

    pub(super) fn run_that_knows(&self, (service, message): (u32, u16)) -> Option<(u64, u64)> {
        let link = self.connected_link()?;
        link.run().filter(|_| link.knows(service, message))
    }

    pub(super) fn run(&self) -> Option<(u64, u64)> {
        self.state.lock().link.as_ref().filter(|link| link.connected())?.run()
    }

    /// See [`Transport::connection_to`](super::Transport::connection_to).
    pub(super) fn connection(&self) -> Option<u64> {
        let link = self.connected_link()?;
        let caller = self.callers.lock().last().cloned()?;
        let (outbound, inbound) = (link.progress()?.unbroken_period(), caller.unbroken_period());
        Some((self.connections.load(Ordering::Relaxed) << 32) + outbound? + inbound?)
    }

    pub(super) fn stats(&self) -> PeerStats {
        let link = self.state.lock().link.clone();
        PeerStats {
            node: self.node,
            connected: link.as_ref().is_some_and(|link| link.connected()),
            run: link.as_ref().filter(|link| link.connected()).and_then(|link| link.run()),
            rtt: link.as_ref().and_then(|link| link.rtt()),
            in_flight: link.as_ref().map_or(0, |link| link.in_flight()),
            sent_bytes: self.traffic.sent.load(Ordering::Relaxed),
            received_bytes: self.traffic.received.load(Ordering::Relaxed),
            failures: self.failures.load(Ordering::Relaxed),
        }
    }

    /// Whether connections to the peer have failed repeatedly and recently.
    pub(super) fn is_unreachable(&self, now: Instant) -> bool {
        self.has_failed_within(LATELY, now)
    }

    /// Whether connections to the peer have failed repeatedly, and the next attempt can't have ended yet.
    pub(super) fn is_failing_now(&self, shared: &Shared) -> bool {
        self.has_failed_within(shared.config.connect_timeout, shared.env.now())
    }

    fn has_failed_within(&self, period: Duration, now: Instant) -> bool {
        let state = self.state.lock();
        let has_failed_lately = state.not_before.is_some_and(|at| now < at + period);
        has_failed_lately
            && state.attempts >= IN_A_ROW
            && !state.link.as_ref().is_some_and(|link| link.connected())
    }

    pub(super) fn is_on_other_lineage(&self) -> bool {
        self.is_mismatched_members() && self.state.lock().is_other_lineage
    }

    /// Whether another node answers at the peer's address, or the peer belongs to another cluster.
    pub(super) fn is_mismatched_members(&self) -> bool {
        let state = self.state.lock();
        state.told && !state.link.as_ref().is_some_and(|link| link.connected())
    }
}
