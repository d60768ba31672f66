//! Request dispatch and shared node state: the topology, peer status, and sending requests to local or remote vnodes.
//!
//! This layer lies between the vnodes, which know nothing of other nodes, and their callers: request coordinators,
//! handoff, and the node that connects them.

mod arrivals;
mod comparisons;
mod contacts;
mod coordination;
mod current;
mod expired;
mod fallback_writes;
mod following;
pub mod forwarding;
mod gc_progress;
mod hint_holders;
mod indexed;
mod large;
mod late;
mod live;
mod migrated;
mod outbound;
mod overload;
mod pacing;
mod peers;
mod reached;
mod registers;
pub mod request_trace;
mod stages;
mod state;
mod store_condition;
mod subsystems;
mod value_shapes;
mod watches;
pub mod write_batches;
mod write_samples;

pub use crate::env::{JobLost, JobThreads};
pub(crate) use crate::reply::{Inbox, InboxItem};
pub(crate) use arrivals::Arrivals;
pub(crate) use comparisons::Comparisons;
pub(crate) use current::{Current, Mark};
pub use expired::{ExpiredItems, ExpiredTotals};
pub(crate) use fallback_writes::{FallbackWrites, Without};
pub use gc_progress::LongHistory;
pub use gc_progress::{Counts, GcProgress};
pub(crate) use indexed::IndexProgress;
pub(crate) use late::{Arc256, Late, LateWrites, arc_of};
pub(crate) use live::Live;
pub(crate) use migrated::Migrated;
pub use outbound::OutboundHeldError;
pub use peers::{PeerStatus, Presence, Reach};
pub use reached::KnownBatchCounts;
pub use registers::{Caller, Operation, QueuedOperation, RegisterState};
pub(crate) use rondel_transport::score::SizeClass;
pub use stages::{RawInput, RawOutputs, ResponderFn, StageFn, StageId, Stages};
pub use state::NodeState;
pub use store_condition::StoreCondition;
pub use subsystems::{AntiEntropyState, GcState, HandoffState, RequestState, RoutingState};
pub(crate) use watches::{Due, Followed, Teller, WatchedValue, Watches, What};
pub use write_samples::{AskClock, WriteSamples, WriteTrace};

use crate::{
    env::{Env, Rng},
    metrics::Metrics,
    reply::{FailureCode, Outcome, ReplyTo},
    store::{Admission, Store},
    thread_safe,
    topology::Topology,
    transport::Transport,
    vnode::{
        Storage,
        master::{FoundItem, RowRequest, VnodeMaster, core_message},
        schema::former,
    },
};
use bytes::Bytes;
use hint_holders::HintHolders;
use overload::OverloadState;
use parking_lot::Mutex;
use request_trace::{CallTarget, PendingCall};
use rondel_proto::{
    frame::{Head, flags},
    id::{NodeId, RequestId},
};
use rondel_transport::score::Score;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use subsystems::{LifecycleState, MaintenanceState, PeerState, ReplicationState};

/// Under client load, background work pauses this many times as long as it has worked.
const REST_PER_WORK: u32 = 2;
const REST_MAX: Duration = Duration::from_secs(1);
/// Pause before a request is resent over a new connection. It is longer than the first reconnect backoff.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Shards of the concurrent maps. The number is fixed so that simulations run identically on every machine.
pub(crate) const MAP_SHARDS: usize = 16;

/// Why a node accepts no requests.
#[derive(Debug, thiserror::Error)]
pub enum NotServingError {
    /// The node is starting, stopping or out of service. The text is that of its state.
    #[error("{0}")]
    State(String),
    #[error("it has left its cluster: ask another node")]
    Left,
    #[error("it has no topology")]
    NoTopology,
}

/// The state that all tasks of a running node share.
pub struct Shared {
    pub env: Env,
    /// This node's id.
    pub me: NodeId,
    /// The vnode master, which runs the vnodes of all services.
    pub master: VnodeMaster,
    /// The store of services with [`Storage::Durable`].
    pub durable: Arc<dyn Store>,
    /// The store of services with [`Storage::Memory`].
    pub memory: Arc<dyn Store>,
    /// Connections for client requests and control messages.
    pub transport: Transport,
    /// Separate connections for bulk transfers and large requests.
    pub bulk: Transport,
    pub metrics: Metrics,
    pub handoff: HandoffState,
    pub replication: ReplicationState,
    pub requests: RequestState,
    pub overload: OverloadState,
    pub peers: PeerState,
    pub lifecycle: LifecycleState,
    pub routing: RoutingState,
    pub anti_entropy: AntiEntropyState,
    pub gc: GcState,
    pub maintenance: MaintenanceState,
    pub registers: RegisterState,
    pub stages: Stages,
    rng: Mutex<Rng>,
    request_ids: RequestIds,
}

thread_safe!(Shared {
    env,
    me,
    master,
    durable,
    memory,
    transport,
    bulk,
    metrics,
    handoff,
    replication,
    requests,
    overload,
    peers,
    lifecycle,
    routing,
    anti_entropy,
    gc,
    maintenance,
    registers,
    stages,
    rng,
    request_ids
});

/// The fields of [`Shared`] that depend on the node's configuration or on what it opened at startup.
pub struct SharedParts {
    pub env: Env,
    pub me: NodeId,
    pub master: VnodeMaster,
    pub durable: Arc<dyn Store>,
    pub memory: Arc<dyn Store>,
    pub transport: Transport,
    pub bulk: Transport,
    pub metrics: Metrics,
    pub handoff: HandoffState,
    pub requests: RequestState,
    pub routing: RoutingState,
    pub anti_entropy: AntiEntropyState,
    pub gc: GcState,
    pub registers: RegisterState,
    pub stages: Stages,
}

impl Shared {
    /// Throttles background work that started at `begun`, if client load is high.
    pub async fn yield_to_clients(&self, begun: Instant) {
        let now = self.env.now();
        if self.master.demand.is_high(now) {
            let rest = now.saturating_duration_since(begun) * REST_PER_WORK;
            self.env.sleep(rest.min(REST_MAX)).await;
        }
    }

    pub fn new(parts: SharedParts) -> Self {
        let SharedParts { env, me, master, durable, memory, transport, bulk, metrics, .. } = parts;
        let SharedParts { handoff, requests, routing, anti_entropy, gc, registers, stages, .. } = parts;
        let rng = Mutex::new(env.rng());
        let request_ids = RequestIds::from(env.random_u128());
        let indexed = IndexProgress::new(&master.services, &*durable, &*memory);
        let migrated = Migrated::new(&master.services);
        Self {
            env,
            me,
            master,
            durable,
            memory,
            transport,
            bulk,
            metrics,
            handoff,
            replication: ReplicationState::default(),
            requests,
            overload: OverloadState::default(),
            peers: PeerState::default(),
            lifecycle: LifecycleState::default(),
            routing,
            anti_entropy,
            gc,
            maintenance: MaintenanceState { indexed, migrated, expired: ExpiredItems::default() },
            registers,
            stages,
            rng,
            request_ids,
        }
    }

    /// Returns the node's current state.
    pub fn state(&self) -> NodeState {
        self.lifecycle.state.borrow().clone()
    }

    /// Returns why the node is out of service, if it is.
    pub fn withdrawn(&self) -> Option<String> {
        match self.state() {
            NodeState::Failed(why) => Some(why),
            _ => None,
        }
    }

    /// Takes the node out of service. From now on no request in flight is answered as successful, because the cluster may
    /// continue without this node. A removed node that resumes would otherwise take the refusals of the members for failures,
    /// and acknowledge a write as the only node left.
    pub fn withdraw(&self) {
        self.lifecycle.has_withdrawn.store(true, Ordering::Relaxed);
    }

    pub fn has_withdrawn(&self) -> bool {
        self.lifecycle.has_withdrawn.load(Ordering::Relaxed)
    }

    /// Returns the committed topology; `None` until the cluster is bootstrapped.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.routing.topology.borrow().clone()
    }

    /// Returns the topology for a request that starts on this node.
    ///
    /// # Errors
    /// The reason why the node accepts no requests.
    pub fn topology_for_requests(&self) -> Result<Arc<Topology>, NotServingError> {
        if let Some(reason) = self.state().reason() {
            return Err(NotServingError::State(reason));
        }
        if self.lifecycle.is_closed.load(Ordering::Relaxed) {
            return Err(NotServingError::Left);
        }
        self.topology().ok_or(NotServingError::NoTopology)
    }

    pub fn set_topology(&self, topology: Arc<Topology>) {
        let slots_changed = self.topology().is_some_and(|before| before.has_other_slots(&topology));
        let reads_changed = self.topology().is_some_and(|before| before.reads_other_slots(&topology));
        let doubted =
            self.topology().map(|before| topology.ranges_with_new_holders(&before)).unwrap_or_default();
        // The first doubt covers requests at the new `ver`. The second voids a round that has used the old lists.
        self.handoff.missed_writes.doubt_in(doubted, self.env.now());
        self.master.marks().follow(&topology);
        self.routing.topology.send_replace(Some(topology));
        self.handoff.missed_writes.doubt_in(doubted, self.env.now());
        self.master.follow_topology(reads_changed);
        if slots_changed {
            // Rows of slots that this node has given up can be removed once their owners have them.
            self.handoff.hints_due.notify_one();
        }
    }

    pub fn peers(&self) -> Arc<BTreeMap<NodeId, PeerStatus>> {
        self.peers.statuses.read().clone()
    }

    /// Returns the peers that may hold hints, by owner. The index is never older than an earlier result of
    /// [`Shared::peers`].
    pub(crate) fn hint_holders(&self) -> Arc<HintHolders> {
        self.peers.hint_holders.read().clone()
    }

    /// Replaces the peer statuses. Wakes hinted handoff if a peer has come up or restarted.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, PeerStatus>) {
        let is_owed = peers.values().any(|peer| peer.hinted_nodes().any(|node| node == self.me));
        self.handoff.has_hints_on_peers.store(is_owed, Ordering::Relaxed);
        let holders = Arc::new(HintHolders::new(&peers, self.env.now()));
        *self.peers.hint_holders.write() = holders;
        let before = std::mem::replace(&mut *self.peers.statuses.write(), Arc::new(peers));
        let was_since =
            |node: &NodeId| before.get(node).filter(|peer| peer.up).and_then(|peer| peer.up_since);
        let peers = self.peers();
        if peers.iter().any(|(node, peer)| peer.up && peer.up_since != was_since(node)) {
            self.handoff.hints_due.notify_one();
        }
        let is_like = |(one, other): ((&NodeId, &PeerStatus), (&NodeId, &PeerStatus))| {
            (one.0, one.1.up, one.1.presence()) == (other.0, other.1.up, other.1.presence())
        };
        if peers.len() != before.len() || !peers.iter().zip(before.iter()).all(is_like) {
            self.peers.changed.send_replace(());
        }
    }

    pub fn store(&self, storage: Storage) -> &Arc<dyn Store> {
        match storage {
            Storage::Durable => &self.durable,
            Storage::Memory => &self.memory,
        }
    }

    /// Returns the index of the service's schema version that is in use: see [`former`](crate::vnode::schema::former).
    pub fn in_use(&self, service: usize) -> usize {
        let services = &self.master.services;
        // Fast path: most services have a single schema version.
        if services[services[service].home].former.is_none() {
            return service;
        }
        match self.topology() {
            Some(topology) => former::in_use(services, &topology, service),
            None => service,
        }
    }

    /// Returns a request header for a service. A message that carries or requests items keeps the schema version of
    /// `service`; others use the current one.
    pub fn head(&self, service: usize, message: u16) -> Head {
        let service = if core_message::concerns_items(message) { service } else { self.in_use(service) };
        Head::of(self.master.services[service].wire, message)
    }

    /// A random number below `bound`.
    pub fn random_below(&self, bound: u64) -> u64 {
        self.rng.lock().below(bound)
    }

    /// Returns a new id for a request that has none.
    pub fn new_request_id(&self) -> RequestId {
        self.request_ids.next()
    }

    /// Returns a peer's response times for small requests.
    pub fn score(&self, node: NodeId) -> Score {
        self.score_of(node, SizeClass::Small)
    }

    pub(crate) fn score_of(&self, node: NodeId, class: SizeClass) -> Score {
        self.peers.scores.get(&(node, class)).map(|score| *score).unwrap_or_default()
    }

    /// Sends a row request to a node, which may be this one. `reply` receives exactly one outcome.
    pub fn send(self: &Arc<Self>, to: NodeId, service: usize, message: Outgoing, reply: ReplyTo) {
        if to == self.me {
            return self.send_to_self(service, message, reply);
        }
        if self.gc.progress.is_in_doubt() {
            return reply.fail(FailureCode::NotServing);
        }
        // A deferred reply may take as long as its handler likes, which says nothing about the peer.
        if self.master.services[service].defers(message.head.message) {
            let head = Head { deadline_us: micros_until(message.deadline, self.env.now()), ..message.head };
            return self.transport.request(to, head, &message.key, message.body, reply);
        }
        let once_more = core_message::is_replica_write(message.head.message)
            || core_message::ALL.iter().any(|(harmless, _)| *harmless == message.head.message);
        self.send_to_peer(to, service, (None, message), once_more, reply);
    }

    /// As [`Shared::send`], for an [`ABSORB`](core_message::ABSORB) whose body is only the item. The transport puts `n` before
    /// it, so that all replicas' frames share the item's bytes.
    pub(crate) fn send_item(
        self: &Arc<Self>,
        to: NodeId,
        service: usize,
        n: u8,
        item: Outgoing,
        reply: ReplyTo,
    ) {
        if to == self.me || self.gc.progress.is_in_doubt() {
            let body = crate::vnode::master::absorb_body(n, &item.body);
            return self.send(to, service, Outgoing { body, ..item }, reply);
        }
        self.send_to_peer(to, service, (Some(n), item), true, reply);
    }

    /// Sends a request with [`Shared::send`] and waits for the answer until the request's deadline.
    pub fn ask(
        self: &Arc<Self>,
        to: NodeId,
        service: usize,
        message: Outgoing,
    ) -> impl Future<Output = Outcome> {
        let ((reply, answer), deadline) = (ReplyTo::channel(), message.deadline);
        self.send(to, service, message, reply);
        answer.until(&self.env, deadline)
    }

    /// Sends a request with [`Shared::send_bulk`] and waits for the answer until the request's deadline.
    pub fn ask_bulk(&self, to: NodeId, service: usize, message: Outgoing) -> impl Future<Output = Outcome> {
        let ((reply, answer), deadline) = (ReplyTo::channel(), message.deadline);
        self.send_bulk(to, service, message, reply);
        answer.until(&self.env, deadline)
    }

    /// Sends a request to a peer. With `once_more`, for core's idempotent messages, it is resent once if the connection
    /// is lost, since the peer may have restarted. A request that never left fails at once, so that the caller can try
    /// another node.
    fn send_to_peer(
        self: &Arc<Self>,
        to: NodeId,
        service: usize,
        (prefix, message): (Option<u8>, Outgoing),
        once_more: bool,
        mut reply: ReplyTo,
    ) {
        let (class, transport) = self.route(to, service, &message);
        let accepted = reply.take_accepted();
        let sent = self.env.now();
        let head = Head { deadline_us: micros_until(message.deadline, sent), ..message.head };
        let (key, body) = (message.key.clone(), message.body.clone());
        self.peers.scores.entry((to, class)).or_default().sent(sent);
        let shared = self.clone();
        let is_write = core_message::is_replica_write(message.head.message);
        let call = PendingCall::begin(to, || (CallTarget::of(service, &message), sent));
        let reply = ReplyTo::new(move |outcome: Outcome| {
            let now = shared.env.now();
            if let Some(call) = call {
                call.end(now, &outcome);
            }

            // A lazy write waits for other writes to be flushed, so its latency says nothing about the peer.
            let timed = outcome.is_ok() && message.head.flags & flags::LAZY == 0;
            let after = timed.then(|| now.saturating_duration_since(sent));
            {
                let mut score = shared.peers.scores.entry((to, class)).or_default();
                let has_stalled = timed && class == SizeClass::Small && score.note_stall(sent, now);
                score.answered(after.filter(|_| !has_stalled));
                after.filter(|_| is_write).into_iter().for_each(|after| score.wrote(after));
            }
            if outcome.is_ok() {
                shared.peers.contacts.answered(to, sent, now);
            }

            let lost = matches!(&outcome, Err(failure) if failure.code == FailureCode::Disconnected);
            if lost && once_more && shared.env.now() + RECONNECT_PAUSE < message.deadline {
                let env = shared.env.clone();
                env.clone().spawn("send-again", async move {
                    env.sleep(RECONNECT_PAUSE).await;
                    shared.send_to_peer(to, service, (prefix, message), false, reply);
                });
            } else {
                reply.send(outcome);
            }
        });
        transport.request_prefixed(to, head, &key, (prefix, body), reply.or_accepted(accepted));
    }

    /// As [`Shared::send`], on the connections for bulk transfers.
    pub fn send_bulk(&self, to: NodeId, service: usize, message: Outgoing, reply: ReplyTo) {
        if to == self.me {
            return self.send_to_self(service, message, reply);
        }
        if self.gc.progress.is_in_doubt() {
            return reply.fail(FailureCode::NotServing);
        }
        let Outgoing { head, key, body, deadline } = message;
        let head = Head { deadline_us: micros_until(deadline, self.env.now()), ..head };
        self.bulk.request(to, head, &key, body, reply);
    }

    fn send_to_self(&self, service: usize, message: Outgoing, reply: ReplyTo) {
        if let Some(found) = self.start_on_self(service, message, reply) {
            found.answer();
        }
    }

    /// Sends a request to this node, but leaves the response to the caller if a fetch finds its item at once.
    pub(crate) fn start_on_self(
        &self,
        service: usize,
        message: Outgoing,
        reply: ReplyTo,
    ) -> Option<FoundItem> {
        let reply = self.trace_local(|| CallTarget::of(service, &message), reply);
        let Outgoing { head, key, body, deadline } = message;
        let Some(topology) = self.topology() else {
            reply.fail(FailureCode::NotServing);
            return None;
        };
        self.master.start_request(&topology, service, RowRequest { head, key, body, deadline, reply })
    }

    /// Admission control for a new write. A write that frees space may use the disk's last reserve.
    pub fn admits_writes(&self, service: usize, frees_room: bool) -> Result<Admitted, FailureCode> {
        if self.refuses_durable_writes() && self.master.services[service].is_durable() {
            self.requests.fresh_keys.was_full();
            return Err(FailureCode::NotServing);
        }

        let store = self.store(self.master.services[service].storage);
        match store.admission() {
            Admission::DiskFull if frees_room && store.has_last_room() => Ok(Admitted::Now),
            Admission::Open => Ok(Admitted::Now),
            Admission::Slow => Ok(Admitted::Later),
            Admission::Full => Err(FailureCode::Overloaded),
            Admission::DiskFull => {
                self.requests.fresh_keys.was_full();
                Err(FailureCode::NoRoom)
            }
        }
    }
}

/// Request ids, counted up from a random value at each start. A replica treats a write with a known id as a retry and
/// skips it, so no id may ever repeat on any node.
struct RequestIds {
    first: u128,
    drawn: AtomicU64,
}

impl From<u128> for RequestIds {
    fn from(first: u128) -> Self {
        Self { first, drawn: AtomicU64::new(0) }
    }
}

impl RequestIds {
    fn next(&self) -> RequestId {
        RequestId(self.first.wrapping_add(self.drawn.fetch_add(1, Ordering::Relaxed).into()))
    }
}

/// When a new write may begin.
pub enum Admitted {
    Now,
    /// The backlog is near its limit, so a client's write is delayed briefly.
    Later,
}

/// A request to one node.
#[derive(Clone)]
pub struct Outgoing {
    pub head: Head,
    pub key: Bytes,
    pub body: Bytes,
    pub deadline: Instant,
}

/// Microseconds from `now` until `deadline`, at least 1.
pub fn micros_until(deadline: Instant, now: Instant) -> u32 {
    let left = deadline.saturating_duration_since(now).as_micros();
    u32::try_from(left).unwrap_or(u32::MAX).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_number_is_given_twice_wherever_the_first_one_lies() {
        for first in [0, u128::from(u64::MAX), u128::MAX] {
            let ids = RequestIds::from(first);
            let given: BTreeSet<_> = (0..1000).map(|_| ids.next()).collect();
            assert_eq!(given.len(), 1000);
        }
    }
}
