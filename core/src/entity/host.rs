//! A node's side of entities: its types and shards, its bounds on memory, and the admission of requests.

use super::{
    cycles,
    definition::EntityKind,
    mailbox::{EntityMailbox, QueuedRequest},
    message::{ActionDetail, EntityAction, HostOutcome, HostReply, HostRequest},
    record::Address,
    shard::{self, EntityShard},
};
use crate::{
    Cluster, caspaxos::decode, lease::TTL_DEFAULT, register::RegisterError, reply::FailureCode,
    request::RequestError, vnode::master::RowRequest,
};
use parking_lot::Mutex;
use rondel_proto::{Wire as _, boxed};
use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, oneshot};

const MEMORY_BYTES_DEFAULT: usize = 256 << 20;
/// Bounds the requests that wait for this node's entities.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The least that a request counts for. Waiting calls then can't use up a connection, which their commits need too.
const REQUEST_BYTES_MIN: usize = 8 << 10;
/// The records that are read at once. Their size is not known beforehand, so no other bound covers them.
const LOADS_MAX: usize = 256;

pub(super) struct EntityHost {
    pub(super) kinds: Vec<Arc<EntityKind>>,
    pub(super) lease_ttl: Duration,
    pub(super) memory_bytes_max: usize,
    pub(super) memory_bytes: AtomicUsize,
    pub(super) shards: Vec<Arc<EntityShard>>,
    pub(super) loads: Semaphore,
    pub(super) enabling_pages: Arc<Semaphore>,
    waiting_bytes: Arc<Semaphore>,
    evicted: Mutex<Vec<Weak<EntityMailbox>>>,
}

impl Default for EntityHost {
    fn default() -> Self {
        Self {
            kinds: Vec::new(),
            lease_ttl: TTL_DEFAULT,
            memory_bytes_max: MEMORY_BYTES_DEFAULT,
            memory_bytes: AtomicUsize::new(0),
            shards: (0..shard::SHARDS).map(|index| Arc::new(EntityShard::new(index))).collect(),
            evicted: Mutex::default(),
            loads: Semaphore::new(LOADS_MAX),
            enabling_pages: Arc::new(Semaphore::new(1)),
            waiting_bytes: Arc::new(Semaphore::new(WAITING_BYTES_MAX)),
        }
    }
}

impl Cluster {
    /// Returns the number of entities that have an instance on this node.
    #[must_use]
    pub fn live_entities(&self) -> usize {
        self.try_context::<EntityHost>()
            .map_or(0, |host| host.shards.iter().map(|shard| shard.instances()).sum())
    }

    pub(super) fn entity_host(&self) -> &EntityHost {
        self.context()
    }
}

impl EntityHost {
    /// Returns a type whose name comes from a peer or from a stored send.
    pub(super) fn kind<'a>(node: &'a Cluster, name: &str) -> Result<&'a Arc<EntityKind>, RegisterError> {
        let found =
            node.try_context::<Self>().and_then(|host| host.kinds.iter().find(|kind| kind.name == name));
        found.ok_or_else(|| {
            RegisterError::NotUpgraded(format!(
                "{} runs a program without the entity type `{name}`",
                node.name()
            ))
        })
    }

    pub(super) fn shard(&self, address: &Address) -> &Arc<EntityShard> {
        &self.shards[shard::index_of(&address.key)]
    }

    /// Whether no further instance may start.
    pub(super) fn is_full(&self) -> bool {
        self.memory_bytes.load(Relaxed) >= self.memory_bytes_max
    }

    /// Near the bound on memory, drops the instances that have been idle longest. It takes many, to amortise the search.
    pub(super) fn make_room(&self, node: &Cluster) {
        if self.memory_bytes.load(Relaxed) < self.memory_bytes_max / 4 * 3 {
            return;
        }

        // The previous victims may not have freed their memory yet.
        let mut evicted = self.evicted.lock();
        while evicted.pop_if(|mailbox| mailbox.strong_count() == 0).is_some() {}
        if !evicted.is_empty() {
            return;
        }

        let mut idle: Vec<_> = self.shards.iter().flat_map(|shard| shard.idle_mailboxes()).collect();
        idle.sort_by_key(|(since, _)| *since);
        for (since, mailbox) in &idle[..idle.len().div_ceil(8)] {
            if mailbox.close_if_idle_since(*since) {
                evicted.push(Arc::downgrade(mailbox));
            }
        }
        node.shared().metrics.entities.evictions.increment(evicted.len() as u64);
    }
}

/// Answers a peer's [`HostRequest`].
pub(crate) fn serve(node: Cluster, request: RowRequest) {
    let RowRequest { head, body, deadline, reply, .. } = request;
    let Ok(request) = decode(&body) else { return reply.fail(FailureCode::BadRequest) };

    node.env().clone().spawn("entity-request", async move {
        let outcome = handle(&node, request, head.request_id.0, deadline).await;
        reply.send(outcome.map(|reply| reply.encode()).map_err(RegisterError::into_failure));
    });
}

/// Runs a request on this node, if it holds the shard's lease or can take it.
#[boxed]
pub(super) async fn handle(
    node: &Cluster,
    request: HostRequest,
    detail: ActionDetail,
    deadline: Instant,
) -> HostOutcome {
    let outcome = match node.env().timeout_at(deadline, admit(node, request, detail, deadline)).await {
        Ok(Ok(Admission::Queued(answer))) => {
            let answer = node.env().timeout_at(deadline, answer).await;
            answer.ok().and_then(Result::ok).unwrap_or(Err(RegisterError::Unknown))
        }
        Ok(Ok(Admission::Answered(reply))) => Ok(reply),
        Ok(Err(error)) => Err(error),
        Err(_) => Err(RegisterError::Unavailable),
    };

    if matches!(outcome, Err(RegisterError::Request(RequestError::Overloaded))) {
        node.shared().metrics.entities.refusals.increment(1);
    }
    outcome
}

enum Admission {
    Answered(HostReply),
    Queued(oneshot::Receiver<HostOutcome>),
}

async fn admit(
    node: &Cluster,
    request: HostRequest,
    detail: ActionDetail,
    deadline: Instant,
) -> Result<Admission, RegisterError> {
    let HostRequest { address, may_acquire, action } = request;
    let kind = EntityHost::kind(node, &address.kind)?;
    let host = node.entity_host();
    let shard = host.shard(&address);
    let has_stopped = node.is_stopping() && !shard.is_hosting();
    if has_stopped || node.awaits_restore() || node.shared().topology_for_requests().is_err() {
        return Err(RegisterError::Unavailable);
    }

    if matches!(action, EntityAction::ListAwaited) {
        let redirect = shard.redirect(node, may_acquire).await?;
        return Ok(Admission::Answered(
            redirect.unwrap_or_else(|| HostReply::Awaited(shard.awaited_by(&address))),
        ));
    }

    let call = if let EntityAction::Call(call) = &action { Some(call) } else { None };
    let bytes = call.map_or(0, |call| call.invocation.arguments.len()).max(REQUEST_BYTES_MIN);
    let permit = host.waiting_bytes.clone().try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
    let permit = permit.map_err(|_| RequestError::Overloaded)?;

    if let Some(redirect) = shard.redirect(node, may_acquire).await? {
        return Ok(Admission::Answered(redirect));
    }

    if let Some(caller) = call.and_then(|call| call.caller.as_ref())
        && let Some(cycle) = cycles::find(node, caller, &address).await
    {
        return Ok(Admission::Answered(HostReply::Cycle(cycle)));
    }

    host.make_room(node);
    let (reply, answer) = oneshot::channel();
    shard.post(node, kind, address, QueuedRequest { action, detail, deadline, reply, permit });
    Ok(Admission::Queued(answer))
}
