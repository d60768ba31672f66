//! Register requests (docs/internals/consensus.md): reads, and operations that a key's coordinator runs.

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
mod routing;
mod whole_accepts;

pub use crate::dispatch::Operation;
pub use coordinator::serve;
pub use error::LOST_MAJORITY;
pub use error::RegisterError;
pub use intents::{IntentResolver, Resolving};
pub(crate) use large_prepares::LargePrepares;
pub(crate) use lock_queue::LockQueues;
pub use own_rounds::OwnRounds;
pub use routing::{check_owners_have_type, coordinators, has_lost_majority};
pub(crate) use whole_accepts::WholeAccepts;

use super::{RequestError, RequestOrigin, allowance::ReadAllowance, meter, read::RawFound};
use crate::{
    caspaxos::{CallAttempt, Item, Quorums, message},
    dispatch::{Caller, Shared},
    quorum::Achieved,
    store::RowKey,
    topology::Topology,
    vnode::Digest,
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, boxed};
use routing::route;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a request waits for a majority to become available.
const MAJORITY_WAIT: Duration = Duration::from_secs(5);
/// The pause between attempts while no majority is available.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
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
    is_of_transaction: bool,
}

impl Target {
    pub fn new(service: usize, at: RowKey, n: u8, deadline: Instant) -> Self {
        Self {
            service,
            at,
            n,
            deadline,
            own_rounds: None,
            caller: Caller::default(),
            is_of_transaction: false,
        }
    }

    /// Makes the writes to the register part of a client's request.
    pub fn for_origin(self, origin: &RequestOrigin) -> Self {
        let attempt = origin.attempt().map(|(id, number)| CallAttempt::new(id, number));
        Self { caller: Caller { sender: origin.sender(), attempt }, ..self }
    }

    /// Makes the operations steps of a transaction, which recovers from an unknown outcome by itself. They then spend no
    /// round trip on a probe.
    pub fn of_transaction(&self) -> Self {
        Self { is_of_transaction: true, ..self.clone() }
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
    read_as(shared, target, false).await
}

/// As [`read`]. With `may_outline`, a large item may come as the outline that its service defines.
#[doc(hidden)]
pub async fn read_as(
    shared: &Arc<Shared>,
    target: &Target,
    may_outline: bool,
) -> Result<Option<Item>, RegisterError> {
    let Some(mut item) = read_row(shared, target, may_outline).await? else { return Ok(None) };
    if let Some(holder) = item.detach().intent.map(|intent| intent.holder) {
        item = shared.registers.intents.read_past(shared, target, item, holder).await?;
    }
    Ok(Some(item).filter(|item| item.token != Item::PLACEHOLDER_TOKEN))
}

/// Reads a register's row: in one round trip if a majority agrees, and otherwise in a round of its coordinator.
#[doc(hidden)]
pub async fn read_stored(shared: &Arc<Shared>, target: &Target) -> Result<Option<Item>, RegisterError> {
    read_row(shared, target, false).await
}

#[boxed]
async fn read_row(
    shared: &Arc<Shared>,
    target: &Target,
    may_outline: bool,
) -> Result<Option<Item>, RegisterError> {
    let started = shared.env.now();
    target.count_arrival(shared);
    let found = async {
        let mut allowance = ReadAllowance::initial(shared, target.service);
        let mut may_outline = may_outline;
        let mut large_bytes = None;
        loop {
            let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;
            let mut phase = phase::Phase::new(shared, &topology, target);
            phase.row_limit = allowance.limit;
            phase.accepts_outline = allowance.outlined_bytes.is_some();
            if let Some(found) = quorum_read::read(&topology, &mut phase, large_bytes).await {
                return Ok(found);
            }

            // A round returns the whole item, so a reader of its outline needs the memory too.
            let Some(row_bytes) = phase.needed_bytes.max(allowance.outlined_bytes) else { break };

            // Waiting for more memory while holding some could deadlock.
            drop((phase, allowance));
            allowance = match may_outline {
                true => ReadAllowance::for_outline(row_bytes)?,
                false => Box::pin(ReadAllowance::for_row(shared, row_bytes, target.deadline)).await?,
            };
            may_outline = false;
            large_bytes = Some(row_bytes);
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
    Ok(RawFound {
        item,
        digest,
        service: target.service,
        achieved: Achieved::default(),
        outlined_bytes: None,
    })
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
