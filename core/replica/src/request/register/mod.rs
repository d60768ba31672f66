//! Register requests (docs/internals/consensus.md): reads, and the routing of operations to a key's coordinator.
//!
//! The coordinator is the first owner that is up, reachable and not avoiding coordination. Two coordinators for one key
//! cost time, but never correctness.

mod accept;
mod batch;
#[doc(hidden)]
pub mod collection;
mod coordinator;
mod error;
mod evaluation;
mod intents;
mod large_prepares;
mod lock_queue;
mod own_rounds;
pub(crate) mod phase;
mod quorum_read;
mod whole_accepts;

pub use crate::dispatch::Operation;
pub use coordinator::serve;
pub use error::LOST_MAJORITY;
pub use error::RegisterError;
pub use intents::{IntentResolver, Resolving};
pub(crate) use large_prepares::LargePrepares;
pub(crate) use lock_queue::LockQueues;
pub use own_rounds::OwnRounds;
pub(crate) use whole_accepts::WholeAccepts;

use super::{RequestError, RequestOrigin, meter, read::RawFound};
use crate::{
    caspaxos::{CallAttempt, Item, Quorums, message},
    dispatch::{
        Caller, Outgoing, QueuedOperation, Shared,
        forwarding::{STALL_RESENDS_MAX, WANTS_ROW_SIZE},
    },
    quorum::Achieved,
    reply::{Outcome, PendingReply, ReplyTo},
    store::RowKey,
    topology::Topology,
    vnode::{Digest, schema::values::NotUpgradedError},
};
use bytes::Bytes;
use futures_util::FutureExt;
use rondel_proto::{
    Msg, Wire, boxed,
    frame::{Head, flags},
    id::{NodeId, RequestId},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a request waits for a majority to become available.
const MAJORITY_WAIT: Duration = Duration::from_secs(5);
/// The pause between attempts while no majority is available.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// After this long without a reply, new operations avoid a coordinator. The failure detector takes longer.
const SILENT_AFTER: Duration = Duration::from_millis(250);
/// How long a request waits for the locks of transactions. Those of a dead coordinator end sooner.
pub const LOCK_WAIT: Duration = Duration::from_secs(10);

/// The register that a request addresses.
#[derive(Debug, Clone)]
pub struct Target {
    pub service: usize,
    pub at: RowKey,
    pub n: u8,
    pub deadline: Instant,
    /// If present, this node first tries to run an update's rounds itself.
    pub own_rounds: Option<OwnRounds>,
    caller: Caller,
}

impl Target {
    pub fn new(service: usize, at: RowKey, n: u8, deadline: Instant) -> Self {
        Self { service, at, n, deadline, own_rounds: None, caller: Caller::default() }
    }

    /// Makes the writes to the register part of a client's request.
    pub fn for_origin(self, origin: &RequestOrigin) -> Self {
        let attempt = origin.attempt().map(|(id, number)| CallAttempt::new(id, number));
        Self { caller: Caller { sender: origin.sender(), attempt }, ..self }
    }

    /// Returns the caller of an operation. A write that meets a lock also reads and releases, which nobody abandons.
    fn caller_of(&self, operation: &Operation) -> Caller {
        if message::is_callers_write(operation.message) { self.caller.clone() } else { Caller::default() }
    }

    /// Returns the same register with another deadline.
    pub fn until(&self, deadline: Instant) -> Self {
        Self { deadline, ..self.clone() }
    }

    pub fn quorums<'a>(&self, topology: &'a Topology) -> Quorums<'a> {
        Quorums::new(topology.slots(topology.partition(self.at.position)), self.n)
    }

    /// Whether enough of the register's owners are up for a write.
    pub fn has_majority(&self, shared: &Shared, topology: &Topology) -> bool {
        let reach = shared.reach(shared.master.services[self.service].code);
        self.quorums(topology).can_accept(|node| reach.up(node))
    }

    /// Counts the start of a request, by whether this node owns the register.
    fn count_arrival(&self, shared: &Shared) {
        if let Some(topology) = shared.topology() {
            let is_owner = topology.is_mine(topology.partition(self.at.position), self.n);
            shared.metrics.services[self.service].arrived(is_owner);
        }
    }
}

/// Reads a register, including the write of a committed transaction. The item has no envelope.
pub async fn read(shared: &Arc<Shared>, target: &Target) -> Result<Option<Item>, RegisterError> {
    let Some(mut item) = read_stored(shared, target).await? else { return Ok(None) };
    if let Some(holder) = item.detach().intent.map(|intent| intent.holder) {
        item = shared.registers.intents.read_past(shared, target, item, holder).await?;
    }
    Ok(Some(item).filter(|item| item.token != Item::PLACEHOLDER_TOKEN))
}

/// Reads a register's row: in one round trip if a majority agrees, and otherwise in a round of its coordinator.
#[boxed]
#[doc(hidden)]
pub async fn read_stored(shared: &Arc<Shared>, target: &Target) -> Result<Option<Item>, RegisterError> {
    let started = shared.env.now();
    target.count_arrival(shared);
    let found = async {
        let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
        if let Some(found) = quorum_read::read(shared, &topology, target).await {
            return Ok(found);
        }
        let get = Operation { message: message::GET, body: Bytes::new(), frees_room: true };
        let found = Msg::<Option<Item>>::from_bytes(route(shared, target, &get).await?);
        Ok(found.map_err(|bad| RequestError::BadAnswer(bad.to_string()))?.to_owned())
    };
    let found = found.await;
    let payload = found.as_ref().ok().and_then(|found| found.as_ref()?.payload.as_ref());
    meter::count_row(payload.map_or(0, |payload| payload.bytes.len()));
    shared.metrics.services[target.service].read.finished(found.is_ok(), shared.env.now() - started);
    count(shared, found)
}

/// As [`read`], in the form that watches and index queries take.
pub(super) async fn read_raw(shared: &Arc<Shared>, target: &Target) -> Result<RawFound, RequestError> {
    let item = read(shared, target).await.map_err(RegisterError::into_request_error)?;
    let digest = item.as_ref().map(|item| Digest(item.ballot.digest(&target.at.key)));
    let item = item.map(|item| item.encode());
    Ok(RawFound { item, digest, service: target.service, achieved: Achieved::default() })
}

/// Runs an operation on the register's coordinator, and returns its encoded reply.
#[boxed]
#[doc(hidden)]
pub async fn update(
    shared: &Arc<Shared>,
    target: &Target,
    operation: Operation,
) -> Result<Bytes, RegisterError> {
    let started = shared.env.now();
    target.count_arrival(shared);
    let admitted = super::shedding::AdmittedRequest::update(shared, target.service, &operation.body)?;
    let mut reply = match &target.own_rounds {
        Some(rounds) => rounds.run(shared, target, operation.clone()).await,
        None => Err(RegisterError::Unavailable),
    };
    if reply == Err(RegisterError::Unavailable) {
        reply = route(shared, target, &operation).await;
    }
    if !matches!(reply, Err(RegisterError::Unavailable | RegisterError::Unknown)) {
        admitted.answered();
    }
    if reply == Err(RegisterError::Locked) {
        reply = wait_for_lock(shared, target, &operation).await;
    }
    shared.metrics.services[target.service].update.finished(reply.is_ok(), shared.env.now() - started);
    count(shared, reply)
}

/// Repeats an operation that has found its key locked. Each try waits in the key's queue for a while.
#[boxed]
async fn wait_for_lock(
    shared: &Arc<Shared>,
    target: &Target,
    operation: &Operation,
) -> Result<Bytes, RegisterError> {
    let give_up_at = target.deadline.min(shared.env.now() + LOCK_WAIT);

    // A try that began just before the deadline would have an unknown outcome.
    while shared.env.now() + RETRY_PAUSE < give_up_at {
        // In the released protocol, the key's coordinator leaves it to the sender to resolve an intent.
        if !lock_queue::is_upgraded(shared)
            && let Some(intent) = read_stored(shared, target).await?.and_then(|mut item| item.detach().intent)
        {
            shared.registers.intents.resolve(shared, target, intent.holder).await?;
        }
        match route(shared, target, operation).await {
            Err(RegisterError::Locked) => {}
            outcome => return outcome,
        }
    }
    Err(RegisterError::Locked)
}

/// Deletes the value if the write with this id has stored it. Otherwise brings all replicas up to date.
pub async fn expire(shared: &Arc<Shared>, target: &Target, write: Option<u64>) -> Result<(), RegisterError> {
    let expire = Operation { message: message::EXPIRE, body: write.encode(), frees_room: true };
    route(shared, target, &expire).await.map(drop)
}

fn count<T>(shared: &Shared, outcome: Result<T, RegisterError>) -> Result<T, RegisterError> {
    let metrics = &shared.metrics.registers;
    match &outcome {
        Ok(_) => metrics.successes.increment(1),
        Err(RegisterError::Unknown) => metrics.unknowns.increment(1),
        Err(_) => metrics.failures.increment(1),
    }
    outcome
}

/// Returns the nodes that may coordinate a register, best first.
pub fn coordinators(shared: &Shared, topology: &Topology, target: &Target) -> Vec<NodeId> {
    let (reach, now) = (shared.reach(shared.master.services[target.service].code), shared.env.now());
    let owners = target.quorums(topology).promisers().into_iter().map(|(node, _)| node);
    let mut nodes: Vec<NodeId> = owners.filter(|node| reach.up(*node)).collect();
    nodes.sort_by_key(|node| reach.reluctant(*node));
    if !nodes.contains(&shared.me) {
        nodes.push(shared.me);
    }

    let is_out_of_reach =
        |node| shared.registers.is_silent(node, now) || shared.transport.is_unreachable(node);
    nodes.sort_by_cached_key(|node| *node != shared.me && is_out_of_reach(*node));
    nodes
}

/// Tries the coordinators in order. An operation goes to the next one only if it is certain not to have run, or is a
/// read.
async fn route(shared: &Arc<Shared>, target: &Target, operation: &Operation) -> Result<Bytes, RegisterError> {
    let give_up_at = target.deadline.min(shared.env.now() + MAJORITY_WAIT);
    loop {
        let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
        let mut error = RegisterError::Unavailable;
        for node in coordinators(shared, &topology, target) {
            if shared.env.now() >= target.deadline {
                break;
            }
            match ask(shared, node, target, operation).await {
                Err(RegisterError::Unknown) if operation.message == message::GET => {}
                Err(RegisterError::Unavailable) => {}
                Err(
                    local @ (RegisterError::Request(RequestError::NoRoom) | RegisterError::NotUpgraded(_)),
                ) => error = local,
                outcome => return outcome,
            }
        }
        check_owners_have_type(shared, &topology, target)?;
        if error != RegisterError::Unavailable || shared.env.now() + RETRY_PAUSE >= give_up_at {
            return Err(error);
        }
        shared.env.sleep(RETRY_PAUSE).await;
    }
}

/// Fails if the register has no majority because some owners run a program without its type.
pub fn check_owners_have_type(
    shared: &Shared,
    topology: &Topology,
    target: &Target,
) -> Result<(), RegisterError> {
    let service = &shared.master.services[target.service];
    let reach = shared.reach(service.code);
    let quorums = target.quorums(topology);
    if quorums.can_accept(|node| reach.up(node))
        || !quorums.can_accept(|node| reach.up(node) || reach.lacks_service(node))
    {
        return Ok(());
    }

    let lacking: Vec<NodeId> =
        topology.members.keys().copied().filter(|node| reach.lacks_service(*node)).collect();
    let cause = NotUpgradedError::TypeLacking { service: service.name, members: topology.names_of(&lacking) };
    Err(RegisterError::not_upgraded(&cause))
}

async fn ask(
    shared: &Arc<Shared>,
    node: NodeId,
    target: &Target,
    operation: &Operation,
) -> Result<Bytes, RegisterError> {
    let Target { service, at, n, deadline, .. } = target;
    let caller = target.caller_of(operation);
    // A read is measured by its result, and a release ends a write that was measured. Earlier releases report no size.
    let wants_row_size = meter::is_measured()
        && !matches!(operation.message, message::GET | message::RELEASE)
        && (node == shared.me || shared.topology().is_some_and(|topology| topology.is_finalized()));
    let measure = |mut reply: Bytes| {
        if wants_row_size {
            meter::count_row(meter::take_row_size(&mut reply).unwrap_or(0));
        }
        reply
    };

    if node == shared.me {
        check_waits(shared, &caller)?;
        let (reply, answer) = ReplyTo::channel();
        let queued = QueuedOperation {
            wants_row_size,
            operation: operation.clone(),
            caller,
            n: *n,
            deadline: *deadline,
            parked_until: None,
            reply,
        };
        coordinator::submit(shared, *service, at.clone(), queued);
        return answer.until(&shared.env, *deadline).await.map(measure).map_err(RegisterError::of);
    }

    for _ in 0..=STALL_RESENDS_MAX {
        check_waits(shared, &caller)?;
        let answer = forward(shared, node, target, operation, wants_row_size);
        let outcome = wait_for(shared, node, target, answer, operation.message == message::GET).await;
        match outcome.ok_or(RegisterError::Unknown)? {
            Err(failure) if shared.learn_stall(node, &failure) => {}
            outcome => return outcome.map(measure).map_err(RegisterError::of),
        }
    }
    Err(RegisterError::Unavailable)
}

fn check_waits(shared: &Shared, caller: &Caller) -> Result<(), RegisterError> {
    let waits = caller.sender.check(&shared.env, shared.env.now());
    waits
        .inspect_err(|cause| shared.metrics.retries.count_abandoned(*cause))
        .map_err(RegisterError::abandoned)
}

fn forward(
    shared: &Arc<Shared>,
    node: NodeId,
    target: &Target,
    operation: &Operation,
    wants_row_size: bool,
) -> PendingReply {
    let Target { service, at, n, deadline, .. } = target;
    let (reply, answer) = ReplyTo::channel();
    let flags = flags::COORDINATE | if operation.frees_room { flags::FREES_ROOM } else { 0 };
    let head = Head {
        flags,
        stand_in: shared.forwarding_bits(node, false) | if wants_row_size { WANTS_ROW_SIZE } else { 0 },
        position: at.position,
        request_id: target.caller_of(operation).attempt.map_or(RequestId(0), CallAttempt::to_request_id),
        ..shared.head(*service, operation.message)
    };
    let body = [&[*n][..], &operation.body].concat().into();
    shared.send(node, *service, Outgoing { head, key: at.key.clone(), body, deadline: *deadline }, reply);
    answer
}

/// Waits for a remote coordinator, and diverts other operations while it is silent. A read stops waiting then.
async fn wait_for(
    shared: &Arc<Shared>,
    node: NodeId,
    target: &Target,
    mut answer: PendingReply,
    is_read: bool,
) -> Option<Outcome> {
    let env = &shared.env;
    let mut silent_at = env.now() + SILENT_AFTER;
    let mut probe_at = (!is_read).then(|| env.now() + SILENT_AFTER / 2);
    let mut probe = None;

    loop {
        if let Ok(outcome) =
            env.timeout_at(target.deadline.min(probe_at.unwrap_or(silent_at)), &mut answer).await
        {
            if outcome.is_ok() {
                shared.registers.set_silent(node, None);
            }
            return Some(outcome);
        }
        if probe_at.take().is_some() {
            probe = probe_lock_queue(shared, node, target);
            continue;
        }

        // A write that waits for a lock does not make its coordinator silent. A second coordinator would split the queue.
        let is_queued = matches!(probe.take().and_then(FutureExt::now_or_never), Some(Ok(_)));
        silent_at = env.now() + SILENT_AFTER;
        match is_queued {
            true => silent_at += lock_queue::PATIENCE,
            false => shared.registers.set_silent(node, Some(env.now() + MAJORITY_WAIT)),
        }
        if is_read || env.now() >= target.deadline {
            return None;
        }
    }
}

/// Asks a coordinator whether operations wait for the key's locks.
fn probe_lock_queue(shared: &Arc<Shared>, node: NodeId, target: &Target) -> Option<PendingReply> {
    let probe =
        Operation { message: message::GET, body: Bytes::from_static(message::QUEUE_PROBE), frees_room: true };
    lock_queue::is_upgraded(shared).then(|| forward(shared, node, target, &probe, false))
}
