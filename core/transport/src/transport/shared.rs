//! Shared transport state: the peers, the outbound and inbound connections, and their admission and shutdown.

use super::{
    Fingerprint, Identity, Inbound, Peer, Standing, StartError, TransportConfig,
    budget::Budget,
    caller::{self, Caller},
    close,
    formats::MemberFormats,
    link::{Class, Link, RequestBody, Target},
    long::{self, LongFrames},
    mtu_probe,
    peers::{Peers, Refusal, check_release, not_a_member, same_lineage},
    quic,
    relay::RelayLimits,
    sweep::Sweep,
    tls::Tls,
    tunnel,
    watchdog::Watchdog,
};
use crate::{
    env::{BudgetLimits, Env, RetryBudget},
    reply::{Failure, FailureCode, ReplyTo},
};
use parking_lot::{Mutex, RwLock};
use quinn::{AsyncUdpSocket, Endpoint};
use rondel_proto::{
    frame::{FRAME_BYTES_MAX, Head},
    hello::Hello,
    id::{Lineage, NodeId},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// Maximum inbound connections from one node; a further one closes the oldest. A live peer has one, and a second while
/// it joins or reconnects.
const CALLERS_PER_NODE_MAX: usize = 4;
/// The connections that one member may have: the inbound ones, an outbound one, and its predecessor that is closing.
const CONNECTIONS_PER_MEMBER: usize = CALLERS_PER_NODE_MAX + 2;
/// With this many handshakes in progress, a caller must first validate its address, so that spoofed ones can't crowd
/// out members.
const UNPROVEN_MAX: usize = 64;
/// Maximum connected non-members, counted by certificate. Nodes of linked clusters are non-members too.
const STRANGERS_MAX: usize = 128;
/// Minimum interval between warnings about callers with a wrong identity.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Polling interval during shutdown.
const CLOSE_INTERVAL: Duration = Duration::from_millis(2);
/// Minimum time that shutdown allows for delivering replies.
const FLUSH_MIN: Duration = Duration::from_millis(250);

/// What all tasks of a transport share.
pub(super) struct Shared {
    pub(super) env: Env,
    pub(super) config: TransportConfig,
    identity: Identity,
    pub(super) endpoint: Endpoint,
    tls: RwLock<Arc<Tls>>,
    pub(super) inbound: Arc<dyn Inbound>,
    hello: RwLock<Arc<Hello>>,
    formats: Mutex<MemberFormats>,
    pub(super) peers: Peers,
    pub(super) callers: Mutex<BTreeMap<u64, Arc<Caller>>>,
    links: Mutex<Vec<Arc<Link>>>,
    sweep: Sweep,
    pub(super) watchdog: Arc<Watchdog>,
    pub(super) queued: Arc<Budget>,
    pub(super) replies_queued: Arc<Budget>,
    pub(super) request_credit: Semaphore,
    /// The part of `request_credit` that a new caller may hold.
    pub(super) caller_credit_bytes: AtomicUsize,
    pub(super) reply_credit: Semaphore,
    /// A reply from a non-member may hold its credit for an hour, so it must not take that of the members.
    pub(super) visit_reply_credit: Semaphore,
    pub(super) long: Arc<LongFrames>,
    pub(super) detours: RetryBudget,
    /// The handshakes that this transport has begun.
    pub(super) handshakes: AtomicU64,
    pub(super) mtu_probes: Arc<Semaphore>,
    pub(super) relay: RelayLimits,
    ids: AtomicU64,
    /// Number of inbound connections that are still in the handshake.
    pub(super) greeting: AtomicUsize,
    closing: AtomicBool,
    /// When a caller with a wrong identity was last logged.
    warned: Mutex<Option<Instant>>,
}

impl Shared {
    pub(super) fn new(
        env: Env,
        config: TransportConfig,
        identity: Identity,
        endpoint: Endpoint,
        tls: Tls,
        inbound: Arc<dyn Inbound>,
    ) -> Self {
        // A credit below one frame would block that frame forever.
        let credit_bytes = config.node_bytes_max.clamp(2 * FRAME_BYTES_MAX, Semaphore::MAX_PERMITS);
        Self {
            sweep: Sweep::new(&env),
            formats: Mutex::default(),
            watchdog: Watchdog::new(&env, &config),
            queued: Budget::new(config.node_bytes_max),
            replies_queued: Budget::new(config.node_bytes_max),
            request_credit: Semaphore::new(credit_bytes),
            caller_credit_bytes: AtomicUsize::new(super::caller::CREDIT_BYTES),
            reply_credit: Semaphore::new(credit_bytes),
            visit_reply_credit: Semaphore::new(credit_bytes),
            long: Arc::new(LongFrames::new()),
            detours: RetryBudget::new(BudgetLimits::DETOURS),
            handshakes: AtomicU64::new(0),
            mtu_probes: Arc::new(Semaphore::new(mtu_probe::PROBES_MAX)),
            relay: RelayLimits::new(env.now()),
            hello: RwLock::default(),
            peers: Peers::default(),
            callers: Mutex::default(),
            links: Mutex::default(),
            ids: AtomicU64::new(0),
            greeting: AtomicUsize::new(0),
            closing: AtomicBool::new(false),
            warned: Mutex::default(),
            env,
            config,
            identity,
            endpoint,
            tls: RwLock::new(Arc::new(tls)),
            inbound,
        }
    }

    pub(super) async fn accept(self: &Arc<Self>) {
        while let Some(incoming) = self.endpoint.accept().await {
            if self.closing() || self.endpoint.open_connections() >= self.connections_max() {
                incoming.refuse();
            } else if self.greeting.load(Ordering::Relaxed) >= UNPROVEN_MAX && incoming.may_retry() {
                // This fails only if the address has already been sent a retry.
                let _ = incoming.retry();
            } else {
                let shared = self.clone();
                self.env.spawn("transport caller", caller::accept(shared, incoming));
            }
        }
    }

    /// Binds a free port on the listener's interface.
    pub(super) fn bind_fresh_port(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let mut addr = self.config.bind;
        addr.set_port(0);
        self.env.bind(addr)
    }

    /// Returns the time for a handshake, and again for the hellos. A slow node that gave up sooner would only start again.
    pub(super) fn connect_timeout(&self) -> Duration {
        self.config.connect_timeout * self.env.lag().slowdown()
    }

    fn connections_max(&self) -> usize {
        self.config.connections_max.saturating_add(self.peers.len() * CONNECTIONS_PER_MEMBER)
    }

    pub(super) async fn expire(&self) {
        let sweep = |now| {
            let links = self.links.lock().clone();
            links.iter().filter_map(|link| link.expire(now)).min()
        };
        self.sweep.run(&self.env, sweep).await;
    }

    pub(super) fn hello(&self) -> Arc<Hello> {
        self.hello.read().clone()
    }

    pub(super) fn tls(&self) -> Arc<Tls> {
        self.tls.read().clone()
    }

    /// Sets the certificate for new connections.
    pub(super) fn set_certificate(
        &self,
        certificate_der: &[u8],
        key_pkcs8_der: &[u8],
    ) -> Result<(), StartError> {
        let tls = Tls::new(self.env.clone(), certificate_der, key_pkcs8_der);
        self.endpoint.set_server_config(Some(quic::server(&self.env, &self.config, &tls)?));
        *self.tls.write() = Arc::new(tls);
        Ok(())
    }

    pub(super) fn set_hello(&self, mut hello: Hello) {
        hello.messages.extend([tunnel::SUPPORT, long::SUPPORT]);
        let Identity { node, store, boot, nonce, .. } = self.identity;
        let hello = Arc::new(Hello { node, store, boot, nonce, ..hello });
        let before = {
            let mut current = self.hello.write();
            std::mem::replace(&mut *current, hello.clone())
        };
        // A node's first lineage contradicts nothing, so a bootstrapping cluster keeps its connections.
        if before.lineage != hello.lineage && before.lineage != Lineage::default() {
            self.disconnect(close::REMOVED, "this node follows another lineage now");
        } else if before.messages != hello.messages {
            self.disconnect(close::NORMAL, "this node knows other messages now");
        }
    }

    pub(super) fn require_format(&self, format: u32) {
        let is_any_older = self.formats.lock().require(format);
        if is_any_older {
            self.disconnect(close::NORMAL, "this node requires a newer format now");
        }
    }

    pub(super) fn set_peers(&self, members: &[Peer]) {
        let nodes: BTreeSet<NodeId> = members.iter().map(|peer| peer.node).collect();
        self.formats.lock().keep_only(|node| nodes.contains(&node));

        let others: Vec<Peer> =
            members.iter().filter(|peer| peer.node != self.identity.node).copied().collect();
        self.peers.set(&others, || self.env.rng());
        for caller in self.callers() {
            self.judge_again(&caller);
        }
    }

    /// Re-evaluates a caller's membership after a change of the members or the lineage.
    fn judge_again(&self, caller: &Caller) {
        let theirs = Hello { lineage: caller.info.lineage, ..Hello::default() };
        let member = self.peers.has(caller.info.node, &caller.info.fingerprint)
            && same_lineage(&self.hello(), &theirs);
        match (caller.member(), member) {
            (false, true) => caller.admit(),
            (true, false) => caller.close(close::REMOVED, "no longer a member with this certificate"),
            _ => {}
        }
    }

    /// Classifies a caller as member or non-member, or refuses it.
    pub(super) fn judge_client(
        &self,
        ours: &Hello,
        theirs: &Hello,
        certificate: &Fingerprint,
    ) -> Result<Standing, Refusal> {
        self.judge_self(theirs)?;
        check_release(ours, theirs)?;
        match self.peers.owner_of(certificate) {
            Some(owner) if owner != theirs.node => Err(Refusal::Imposter { claimed: theirs.node }),
            Some(_) if same_lineage(ours, theirs) => {
                self.formats.lock().admit(theirs).map(|()| Standing::Member)
            }
            _ if *certificate == self.tls().fingerprint() => Err(Refusal::Imposter { claimed: theirs.node }),
            _ => Ok(Standing::Stranger),
        }
    }

    /// Checks that the dialled node has answered. A joining node accepts any id, because the token pins the
    /// certificate.
    pub(super) fn judge_server(&self, ours: &Hello, theirs: &Hello, target: Target) -> Result<(), Refusal> {
        self.judge_self(theirs)?;
        check_release(ours, theirs)?;
        let Some(expected) = target.node else { return Ok(()) };
        if theirs.node != expected {
            return Err(Refusal::OtherNode { expected, found: theirs.node });
        }
        if !same_lineage(ours, theirs) {
            return Err(Refusal::OtherLineage { ours: ours.lineage, theirs: theirs.lineage });
        }
        self.formats.lock().admit(theirs)
    }

    fn judge_self(&self, theirs: &Hello) -> Result<(), Refusal> {
        if theirs.node != self.identity.node {
            return Ok(());
        }
        Err(if theirs.nonce == self.identity.nonce { Refusal::Oneself } else { Refusal::Clash(theirs.node) })
    }

    pub(super) fn ask(
        self: &Arc<Self>,
        class: Class,
        to: NodeId,
        head: Head,
        key: &[u8],
        body: RequestBody,
        reply: ReplyTo,
    ) {
        if self.closing() {
            reply.send(Err(Failure::because(FailureCode::Unreachable, "this node is shutting down")));
            return;
        }
        let Some(remote) = self.peers.get(to) else {
            reply.send(Err(not_a_member()));
            return;
        };
        match remote.link(self) {
            Ok(link) => self.ask_link(&link, class, head, key, body, reply),
            Err(failure) => reply.send(Err(failure)),
        }
    }

    pub(super) fn ask_link(
        &self,
        link: &Link,
        class: Class,
        head: Head,
        key: &[u8],
        body: RequestBody,
        reply: ReplyTo,
    ) {
        if let Some(deadline) = link.ask(class, head, key, body, reply) {
            self.sweep.note(deadline);
        }
    }

    pub(super) fn add_link(&self, link: &Arc<Link>) {
        self.links.lock().push(link.clone());
    }

    pub(super) fn remove_link(&self, link: &Arc<Link>) {
        self.links.lock().retain(|other| !Arc::ptr_eq(other, link));
    }

    /// Registers a caller, and closes the same node's oldest connection if it has too many. Returns false if there are
    /// too many non-members.
    pub(super) fn add_caller(&self, caller: &Arc<Caller>) -> bool {
        let mut callers = self.callers.lock();
        let strangers = callers.values().filter(|other| !other.member()).map(|other| other.info.fingerprint);
        let strangers: BTreeSet<[u8; 32]> = strangers.collect();
        let is_new = !caller.member() && !strangers.contains(&caller.info.fingerprint);
        if is_new && strangers.len() >= STRANGERS_MAX {
            return false;
        }
        let same = |other: &&Arc<Caller>| other.info.fingerprint == caller.info.fingerprint;
        let oldest = callers.values().find(same).cloned();
        if callers.values().filter(same).count() >= CALLERS_PER_NODE_MAX
            && let Some(oldest) = oldest
        {
            oldest.close(close::CROWDED, "the same node has connected anew");
            callers.remove(&oldest.id);
        }
        callers.insert(caller.id, caller.clone());
        drop(callers);
        // The membership may have changed between the first check and this registration.
        self.judge_again(caller);
        true
    }

    pub(super) fn remove_caller(&self, caller: &Caller) {
        self.callers.lock().remove(&caller.id);
    }

    fn callers(&self) -> Vec<Arc<Caller>> {
        self.callers.lock().values().cloned().collect()
    }

    pub(super) fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Ordering::Relaxed)
    }

    /// Rate-limits warnings about callers with a wrong identity, so that they can't flood the log.
    pub(super) fn may_warn(&self) -> bool {
        let (mut warned, now) = (self.warned.lock(), self.env.now());
        let may = warned.is_none_or(|at| now.saturating_duration_since(at) >= WARN_EVERY);
        if may {
            *warned = Some(now);
        }
        may
    }

    pub(super) fn closing(&self) -> bool {
        self.closing.load(Ordering::Relaxed)
    }

    fn disconnect(&self, code: u32, why: &str) {
        for caller in self.callers() {
            caller.close(code, why);
        }
        let links = self.links.lock().clone();
        for link in links {
            link.end(code, why);
        }
    }

    pub(super) async fn close(&self, drain: Duration) {
        self.closing.store(true, Ordering::Relaxed);
        let until = self.env.now() + drain;
        let quiet = || {
            self.callers().iter().all(|caller| caller.quiet())
                && self.links.lock().iter().all(|link| link.in_flight() == 0)
        };
        self.wait_for(until, quiet).await;
        for caller in self.callers() {
            caller.finish();
        }
        let flushed = || self.callers().iter().all(|caller| caller.flushed());
        self.wait_for(until.max(self.env.now() + FLUSH_MIN), flushed).await;
        self.end();
        // Peers that miss the close detect it by themselves.
        let _ = self.env.timeout(FLUSH_MIN, self.endpoint.wait_idle()).await;
    }

    async fn wait_for(&self, until: Instant, done: impl Fn() -> bool) {
        while !done() && self.env.now() < until {
            self.env.sleep(CLOSE_INTERVAL).await;
        }
    }

    /// Closes everything at once.
    pub(super) fn end(&self) {
        self.closing.store(true, Ordering::Relaxed);
        self.disconnect(close::SHUTDOWN, "the node is shutting down");
        // Callers and this state reference each other, and aborted tasks do not break the cycle.
        let callers = std::mem::take(&mut *self.callers.lock());
        for caller in callers.values() {
            caller.abandon();
        }
        self.endpoint.close(close::SHUTDOWN.into(), b"the node is shutting down");
    }
}
