//! The transaction record: the register that holds the decision of two-phase commit.
//!
//! A missing record means an abort, so the expiry of a pending record aborts for a dead coordinator. The snapshot
//! register and the markers are records that stay pending.

use super::{
    NOT_ADDED, index,
    requests::{self, RETRY_PAUSE, Stage},
};
use crate::{
    Cluster,
    caspaxos::{AttemptId, decode},
    consensus::TRANSACTIONS,
    dispatch::Shared,
    register::{Alter, Draft, LostWrite, Operations, Register, RegisterError, SalvageOutcome, versioned},
    request::register::{self, Operation, Target},
    vnode::{Index, Refusal, handle::service_code},
};
use bytes::Bytes;
use rondel_proto::{Msg, message, wire};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// Stands for the snapshot in a committed record until it is known: see [`super::markers`]. No snapshot has this id.
pub(super) const UNORDERED: Option<AttemptId> = Some(AttemptId { request: 0, number: 0 });

#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Record {
    pub(super) attempt: AttemptId,
    /// The hash of the request, if it has an idempotency token.
    pub(super) fingerprint: Option<u128>,
    pub(super) ttl_ms: Option<u64>,
    pub(super) state: State,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum State {
    Pending,
    /// The transaction has taken effect, later than `snapshot`. Some keys may still have its intents.
    Committed {
        keys: Vec<LockedKey>,
        snapshot: Option<AttemptId>,
    },
    /// All intents are applied. The record only remembers the token.
    Done,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct LockedKey {
    /// The code of the key's service.
    pub(super) service: u32,
    pub(super) key: Vec<u8>,
    pub(super) n: u8,
}

/// A compare-and-set of a record.
#[message(crate = rondel_proto, id = 1, reply = Transitioned, released = none)]
pub(super) struct Transition {
    pub(super) from: Expected,
    pub(super) to: Option<Record>,
}

/// Creates the pending record of an early attempt. It fails on a tombstone, which may be the fence of a node that has
/// discarded one of the attempt's intents.
#[message(crate = rondel_proto, id = 2, reply = Transitioned, released = none)]
pub(super) struct EarlyBegin {
    pub(super) record: Record,
}

/// Replaces [`UNORDERED`] in the attempt's committed record. The reply is the snapshot that the record then names.
#[message(crate = rondel_proto, id = 3, reply = Option<AttemptId>, released = none)]
pub(super) struct OrderCommit {
    pub(super) attempt: AttemptId,
    pub(super) snapshot: Option<AttemptId>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum Expected {
    /// No record, or a pending one of the same call, up to this attempt.
    Vacant(AttemptId),
    Pending(AttemptId),
    Committed(AttemptId),
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum Transitioned {
    Done,
    /// The register holds this instead of what was expected.
    Found(Option<Record>),
}

impl Register for Record {
    const NAME: &'static str = TRANSACTIONS;
    const IS_BUILT_IN: bool = true;
    const INDEX_VERSION: u32 = 1;

    fn operations(on: &mut Operations<Self>) {
        on.add::<Transition>().add::<EarlyBegin>().add::<OrderCommit>();
    }

    fn ttl(&self) -> Option<Duration> {
        self.ttl_ms.map(Duration::from_millis)
    }

    fn index(_: &[u8], record: &Msg<Self>, out: &mut Index) {
        if matches!(record.state, ArchivedState::Committed { .. }) {
            out.add(index::COMMITTED, &[]);
        }
    }

    /// The intents of a lost record have been discarded meanwhile.
    async fn salvage(_: &Cluster, _: LostWrite<Self>) -> Result<SalvageOutcome, RegisterError> {
        Ok(SalvageOutcome::Superseded)
    }
}

impl Alter<Record> for Transition {
    fn alter(transition: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<Transitioned, Refusal> {
        let Self { from, to } = transition.to_owned();
        let found: Option<Record> = draft.value().map(Msg::to_owned);

        let holds = match (from, found.as_ref().map(|found| (&found.state, found.attempt))) {
            (Expected::Vacant(_), None) => true,
            (Expected::Vacant(own), Some((State::Pending, held))) => {
                held.request == own.request && held.number <= own.number
            }
            (Expected::Pending(own), Some((State::Pending, held)))
            | (Expected::Committed(own), Some((State::Committed { .. }, held))) => held == own,
            _ => false,
        };
        if !holds {
            return Ok(Transitioned::Found(found));
        }

        match to {
            Some(record) => draft.set(&record),
            None => draft.delete(),
        }
        Ok(Transitioned::Done)
    }
}

impl Alter<Record> for EarlyBegin {
    fn alter(begin: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<Transitioned, Refusal> {
        if !draft.is_unwritten() {
            return Ok(Transitioned::Found(draft.value().map(Msg::to_owned)));
        }
        draft.set(&begin.to_owned().record);
        Ok(Transitioned::Done)
    }
}

impl Alter<Record> for OrderCommit {
    fn alter(order: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<Option<AttemptId>, Refusal> {
        let order = order.to_owned();
        let found: Option<Record> = draft.value().map(Msg::to_owned);

        // Without a committed record, all intents are applied, and the reply has no effect.
        let Some(mut record) = found.filter(|found| found.attempt == order.attempt) else { return Ok(None) };
        let State::Committed { snapshot, .. } = &mut record.state else { return Ok(None) };
        if *snapshot != UNORDERED {
            return Ok(*snapshot);
        }

        *snapshot = order.snapshot;
        draft.set(&record);
        Ok(order.snapshot)
    }
}

/// Encodes an operation on a record. A full disk admits it, so that it keeps no key locked.
pub(super) fn operation<M: Alter<Record>>(message: &M) -> Operation {
    Operation { message: M::ID, body: message.encode(), frees_room: true }
}

impl Transition {
    pub(super) async fn send(
        self,
        shared: &Arc<Shared>,
        stage: Stage,
        record: &Target,
    ) -> Result<Transitioned, RegisterError> {
        Transitioned::parse(requests::send(shared, stage, record, operation(&self)).await)
    }
}

impl Transitioned {
    pub(super) fn parse(reply: Result<Bytes, RegisterError>) -> Result<Self, RegisterError> {
        decode(&reply?).map_err(|_| RegisterError::Unknown)
    }
}

impl Record {
    /// Returns the register of the record with this key.
    pub(super) fn target(
        shared: &Shared,
        key: u128,
        n: u8,
        deadline: Instant,
    ) -> Result<Target, RegisterError> {
        let key = LockedKey { service: service_code(TRANSACTIONS), key: key.to_be_bytes().into(), n };
        key.target(shared, deadline).ok_or_else(|| RegisterError::NotEnabled(NOT_ADDED.into()))
    }

    pub(super) async fn read(shared: &Arc<Shared>, target: &Target) -> Result<Option<Self>, RegisterError> {
        let Some(item) = register::read_stored(shared, target).await? else { return Ok(None) };
        Ok(versioned(&item)?.map(|found| found.value))
    }

    /// Renews this pending record after each third of its time to live, until it is gone or the future is dropped.
    pub(super) async fn heartbeat(self, shared: &Arc<Shared>, target: &Target) {
        let env = &shared.env;
        let interval = self.ttl().unwrap_or_default() / 3;

        env.sleep(interval).await;
        loop {
            let next = env.now() + interval;
            let renewal = Transition { from: Expected::Pending(self.attempt), to: Some(self.clone()) };
            match renewal.send(shared, Stage::Renew, &target.until(next)).await {
                Ok(Transitioned::Done) => env.sleep_until(next).await,
                Ok(Transitioned::Found(_)) => return,
                Err(_) => env.sleep(RETRY_PAUSE).await,
            }
        }
    }
}

impl LockedKey {
    pub(super) fn of(shared: &Shared, target: &Target) -> Self {
        Self {
            service: shared.master.services[target.service].code,
            key: target.at.key.to_vec(),
            n: target.n,
        }
    }

    /// Returns the key's register, or `None` if this node's program lacks its type.
    pub(super) fn target(&self, shared: &Shared, deadline: Instant) -> Option<Target> {
        let service = shared.master.service(self.service)?;
        let position = (shared.master.services[service].position)(&self.key);
        let at = shared.master.row(service, position, self.key.clone().into());
        Some(Target::new(service, at, self.n, deadline))
    }
}
