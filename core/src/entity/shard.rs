//! Shards: the fixed parts of the ring whose entities share a lease, and thus a host.
//!
//! A node takes a shard's lease at its first request. The instances run inside [`Lease::hold`](crate::lease::Lease::hold),
//! which drops them before the lease ends. Shards are not partitions, because a ring split must not change what a lease covers.

use super::{
    backup::BackupMarker,
    definition::EntityKind,
    instance::{EntityInstance, TURN_MAX},
    mailbox::{EntityMailbox, QueuedRequest},
    message::{AwaitedCall, HostReply},
    record::Address,
};
use crate::{
    Cluster,
    caspaxos::Quorums,
    dispatch::Reach,
    lease::{Lease, LeaseError},
    register::RegisterError,
    request::{N_DEFAULT, RequestError},
    ring::position_of,
    topology::Topology,
    vnode::handle::service_code,
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use rondel_proto::id::{NodeId, Position};
use rustc_hash::FxHashMap;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

const SHARD_BITS: u32 = 6;
pub(super) const SHARDS: usize = 1 << SHARD_BITS;

/// How often a host looks for idle instances, and for a better host.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a host keeps the lease of a shard without instances.
const LINGER: Duration = Duration::from_secs(30);
/// How long a better candidate must be up before the shard moves, since every move drops live state.
const MOVE_AFTER: Duration = Duration::from_secs(3);
/// How long a move waits for a moment without asynchronous turns.
const MOVE_AFTER_MAX: Duration = Duration::from_secs(65);
/// How often a host that gives up a shard looks whether its asynchronous turns have ended.
const TURN_POLL: Duration = Duration::from_millis(20);
/// How long the last commits may take. The release must still fit into the delay of a shutdown.
const DRAIN_MAX: Duration = Duration::from_secs(3);
/// The pause between attempts to take a lease.
const ACQUIRE_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct EntityShard {
    lease: String,
    position: Position,
    pub(super) marker: BackupMarker,
    /// Each asynchronous turn holds a clone.
    pub(super) async_turns: Arc<()>,
    /// The host is about to give up the shard, and waits for the asynchronous turns.
    is_leaving: AtomicBool,
    state: Mutex<ShardState>,
    phase_changed: Notify,
    instance_added: Notify,
}

#[derive(Default)]
struct ShardState {
    phase: ShardPhase,
    mailboxes: FxHashMap<Address, Arc<EntityMailbox>>,
    /// The instances that the shard's task has not polled yet.
    starting: Vec<EntityInstance>,
}

#[derive(Default)]
enum ShardPhase {
    /// This node runs no task for the shard.
    #[default]
    Unused,
    Acquiring,
    Hosting {
        term: u64,
    },
    /// Another node has the lease, or this node is about to release it.
    Elsewhere(Option<NodeId>),
    Failed(RegisterError),
}

/// One attempt to host a shard. However it ends, the next request can begin another.
struct ShardTenure {
    node: Cluster,
    shard: Arc<EntityShard>,
}

/// Returns the shard of a key.
pub(super) fn index_of(key: &str) -> usize {
    usize::from(position_of(&[key.as_bytes()]).0.to_be_bytes()[0] >> (8 - SHARD_BITS))
}

/// Returns a name that hashes into the shard, so that its lease needs no other majority than the shard's entities do.
fn lease_name(prefix: &str, shard: usize) -> String {
    let mut names = (0..u32::MAX).map(|salt| format!("{prefix}/{shard}/{salt}"));
    names.find(|name| index_of(name) == shard).expect("one name in 64 hashes into the shard")
}

impl EntityShard {
    pub(super) fn new(index: usize) -> Self {
        let lease = lease_name("rondel-entities", index);
        Self {
            position: position_of(&[lease.as_bytes()]),
            lease,
            marker: BackupMarker::new(lease_name("rondel-entities-backup", index)),
            async_turns: Arc::default(),
            is_leaving: AtomicBool::new(false),
            state: Mutex::default(),
            phase_changed: Notify::new(),
            instance_added: Notify::new(),
        }
    }

    /// Returns the nodes that may host the shard, best first.
    pub(super) fn candidates(&self, topology: &Topology, reach: &Reach) -> Vec<NodeId> {
        let slots = topology.slots(topology.partition(self.position));
        let owners = Quorums::new(slots, N_DEFAULT.min(topology.replicas())).promisers();

        let mut nodes: Vec<NodeId> =
            owners.into_iter().map(|(node, _)| node).filter(|node| reach.up(*node)).collect();
        nodes.sort_by_key(|node| reach.reluctant(*node));
        nodes
    }

    /// Returns `None` once this node hosts the shard, and otherwise the reply that sends a request on.
    pub(super) async fn redirect(
        self: &Arc<Self>,
        node: &Cluster,
        may_acquire: bool,
    ) -> Result<Option<HostReply>, RegisterError> {
        loop {
            let changed = self.phase_changed.notified();
            let is_first = match &mut self.state.lock().phase {
                ShardPhase::Hosting { .. } => return Ok(None),
                ShardPhase::Elsewhere(holder) => return Ok(Some(HostReply::Elsewhere(*holder))),
                ShardPhase::Failed(error) => return Err(error.clone()),
                ShardPhase::Unused if !may_acquire || node.is_stopping() => {
                    return Err(RegisterError::Unavailable);
                }
                phase => matches!(std::mem::replace(phase, ShardPhase::Acquiring), ShardPhase::Unused),
            };

            if is_first {
                node.env()
                    .spawn("entity-shard", ShardTenure { node: node.clone(), shard: self.clone() }.run());
            }
            changed.await;
        }
    }

    /// Passes a request to its entity's instance, which it starts if necessary.
    pub(super) fn post(
        self: &Arc<Self>,
        node: &Cluster,
        kind: &Arc<EntityKind>,
        address: Address,
        request: QueuedRequest,
    ) {
        let mut state = self.state.lock();
        let ShardPhase::Hosting { term } = state.phase else { return request.redirect() };
        if let Some(mailbox) = state.mailboxes.get(&address) {
            return mailbox.post(request, node.env().now());
        }
        if node.entity_host().is_full() {
            return request.answer(Err(RequestError::Overloaded.into()));
        }

        let mailbox = Arc::new(EntityMailbox::new(address.clone(), kind.clone()));
        mailbox.post(request, node.env().now());
        state.starting.push(EntityInstance::new(node, self.clone(), mailbox.clone(), term));
        state.mailboxes.insert(address, mailbox);
        self.instance_added.notify_one();
    }

    /// Lets an entity have a new instance.
    pub(super) fn remove(&self, address: &Address) {
        self.state.lock().mailboxes.remove(address);
    }

    pub(super) fn instances(&self) -> usize {
        self.state.lock().mailboxes.len()
    }

    pub(super) fn is_hosting(&self) -> bool {
        matches!(self.state.lock().phase, ShardPhase::Hosting { .. })
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Relaxed)
    }

    pub(super) fn mailboxes(&self) -> Vec<Arc<EntityMailbox>> {
        self.state.lock().mailboxes.values().cloned().collect()
    }

    fn has_async_turns(&self) -> bool {
        Arc::strong_count(&self.async_turns) > 1
    }

    pub(super) fn idle_mailboxes(&self) -> Vec<(Instant, Arc<EntityMailbox>)> {
        self.state
            .lock()
            .mailboxes
            .values()
            .filter_map(|mailbox| Some((mailbox.idle_since()?, mailbox.clone())))
            .collect()
    }

    pub(super) fn awaited_by(&self, address: &Address) -> Vec<AwaitedCall> {
        self.state
            .lock()
            .mailboxes
            .get(address)
            .map(|mailbox| mailbox.awaited.lock().clone())
            .unwrap_or_default()
    }

    fn enter(&self, phase: ShardPhase) {
        self.state.lock().phase = phase;
        self.phase_changed.notify_waiters();
    }

    /// Takes no more requests, and redirects those that have not begun.
    fn close(&self) {
        self.enter(ShardPhase::Elsewhere(None));
        self.state.lock().mailboxes.values().for_each(|mailbox| mailbox.close());
        drop(self.take_starting());
    }

    fn take_starting(&self) -> Vec<EntityInstance> {
        std::mem::take(&mut self.state.lock().starting)
    }
}

impl ShardTenure {
    async fn run(self) {
        let _delay = self.node.delay_shutdown();
        match self.acquire().await {
            Ok(lease) => {
                if lease.hold(|term| self.host(term)).await.is_err() {
                    tracing::warn!(
                        lease = self.shard.lease,
                        "cannot renew a lease, so its entities were dropped"
                    );
                    self.node.shared().metrics.entities.leases_lost.increment(1);
                }
            }
            Err(phase) => {
                self.shard.enter(phase);
                self.node.env().sleep(ACQUIRE_PAUSE).await;
            }
        }
    }

    async fn acquire(&self) -> Result<Lease, ShardPhase> {
        let request = self.node.lease(&self.shard.lease).ttl(self.node.entity_host().lease_ttl);
        let failed = |error| match error {
            LeaseError::Register(error) if error.nothing_was_done() => ShardPhase::Failed(error),
            _ => ShardPhase::Failed(RegisterError::Unavailable),
        };

        // Unlike a refused acquisition, a read does not compete with the holder's renewals.
        let Some(holder) = request.holder().await.map_err(failed)? else {
            return request.try_acquire().await.map_err(failed)?.ok_or(ShardPhase::Elsewhere(None));
        };
        let topology = self.node.shared().topology();
        let mut members = topology.iter().flat_map(|topology| &topology.members);
        Err(ShardPhase::Elsewhere(members.find(|(_, member)| member.name == holder).map(|(node, _)| *node)))
    }

    /// Runs the instances until the node should release the lease.
    async fn host(&self, term: u64) {
        let mut instances = FuturesUnordered::new();
        let mut review = Box::pin(async {
            let _delay = self.node.delay_shutdown_for_turns();
            self.node.unless_stopping(self.review()).await;
            self.finish_turns().await;
        });
        self.shard.is_leaving.store(false, Relaxed);
        self.shard.enter(ShardPhase::Hosting { term });

        loop {
            tokio::select! {
                biased;
                () = &mut review => break,
                () = self.shard.instance_added.notified() => {
                    instances.extend(self.shard.take_starting().into_iter().map(EntityInstance::run));
                }
                Some(()) = instances.next() => {}
            }
        }

        self.shard.close();
        _ = self.node.env().timeout(DRAIN_MAX, instances.count()).await;
    }

    /// Waits for the asynchronous turns. The shard still serves meanwhile, since they may call its other entities.
    async fn finish_turns(&self) {
        let env = self.node.env();
        let give_up_at = env.now() + TURN_MAX;
        self.shard.is_leaving.store(true, Relaxed);

        let can_commit = || self.node.shared().topology_for_requests().is_ok();
        while self.shard.has_async_turns() && can_commit() && env.now() < give_up_at {
            env.sleep(TURN_POLL).await;
        }
    }

    /// Drops idle instances. Returns once the shard is unused, or should move.
    async fn review(&self) {
        let env = self.node.env();
        let mut used_at = env.now();
        let mut best_at = env.now();

        loop {
            env.sleep(REVIEW_INTERVAL).await;
            let now = env.now();
            if self.shard.instances() > 0 {
                used_at = now;
            }
            if !self.has_better_candidate() {
                best_at = now;
            }

            let move_after = if self.shard.has_async_turns() { MOVE_AFTER_MAX } else { MOVE_AFTER };
            if now >= used_at + LINGER || now > best_at + move_after {
                return;
            }
            self.close_idle(now);
        }
    }

    /// Whether the callers of every type ask another node first. During an upgrade, that node may lack a type.
    fn has_better_candidate(&self) -> bool {
        let shared = self.node.shared();
        let Some(topology) = shared.topology() else { return false };
        self.node.entity_host().kinds.iter().all(|kind| {
            let candidates = self.shard.candidates(&topology, &shared.reach(service_code(kind.name)));
            candidates.first().is_some_and(|best| *best != shared.me)
        })
    }

    fn close_idle(&self, now: Instant) {
        for (since, mailbox) in self.shard.idle_mailboxes() {
            if now.saturating_duration_since(since) >= mailbox.kind.idle {
                mailbox.close_if_idle_since(since);
            }
        }
    }
}

impl Drop for ShardTenure {
    fn drop(&mut self) {
        self.shard.close();
        self.shard.state.lock().mailboxes.shrink_to_fit();
        self.shard.enter(ShardPhase::Unused);
    }
}
