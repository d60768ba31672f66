//! The evaluation of a batch's operations on a proposal, which respects the locks of transactions.

use super::RegisterError;
use crate::{
    caspaxos::{
        Alteration, Effect, Item, OperationFn, Prepare, Proposal, Vote, decode,
        message::{EXPIRE, GET, MIGRATE, PREPARE, RELEASE},
    },
    dispatch::{Operation, Shared},
    env::ClockReading,
    reply::{Failure, FailureCode, Outcome},
    request::{ITEM_BYTES_MAX, RequestError},
    topology::Topology,
    vnode::{ErasedService, boundary, schema::values::NotUpgradedError},
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire};

/// The result of an operation in one round.
#[derive(Clone)]
pub(super) enum Verdict {
    Done(Outcome),
    /// The operation has not run, and may wait for the key's lock. This is its reply if it stops waiting.
    Blocked(Outcome),
}

/// Runs the operations of one key.
pub(super) struct Evaluator<'a> {
    pub(super) shared: &'a Shared,
    pub(super) topology: &'a Topology,
    pub(super) service: &'a ErasedService,
    pub(super) key: &'a [u8],
    pub(super) time: ClockReading,
}

impl Evaluator<'_> {
    pub(super) fn evaluate(&self, operation: &Operation, proposal: &mut Proposal) -> Verdict {
        let verdict = match operation.message {
            PREPARE => {
                decode(&operation.body).map_err(refused).and_then(|prepare| self.prepare(prepare, proposal))
            }
            RELEASE => decode(&operation.body).map_err(refused).map(|release| {
                proposal.release(release);
                Verdict::Done(Ok(Bytes::new()))
            }),
            _ => self.single(operation, proposal),
        };
        verdict.unwrap_or_else(|failure| Verdict::Done(Err(failure)))
    }

    fn single(&self, operation: &Operation, proposal: &mut Proposal) -> Result<Verdict, Failure> {
        // Writes and expiry wait for an intent, because applying the intent would overwrite them.
        let is_locked = proposal.holder().is_some();
        let blocked = || Ok(Verdict::Blocked(Err(RegisterError::Locked.into_failure())));

        // An operation that would change nothing waits too, since the holder may have committed.
        if is_locked && !matches!(operation.message, GET | EXPIRE) {
            return blocked();
        }
        if operation.message == MIGRATE {
            return self.migrate(proposal);
        }
        let altered = self.alter(operation.message, &operation.body, proposal)?;
        if is_locked && matches!(altered.effect, Effect::Delete) {
            return blocked();
        }

        // The write leaves the key's before-image in place, since a running snapshot may still need it.
        proposal.apply(altered.effect);
        Ok(Verdict::Done(Ok(altered.reply)))
    }

    fn prepare(&self, prepare: Prepare, proposal: &mut Proposal) -> Result<Verdict, Failure> {
        if let Some(holder) = proposal.holder() {
            let reply = Ok(Vote::Locked(holder).encode());
            let waits = prepare.holder.rank() < holder.rank();
            return Ok(if waits { Verdict::Blocked(reply) } else { Verdict::Done(reply) });
        }

        let altered = self.alter(prepare.message, &prepare.body.into(), proposal)?;
        let vote = proposal.lock(prepare.holder, prepare.bytes_max, altered);
        Ok(Verdict::Done(Ok(vote.encode())))
    }

    fn migrate(&self, proposal: &mut Proposal) -> Result<Verdict, Failure> {
        let mut payload = proposal.payload().cloned();
        if let Some((values, payload)) = self.service.values.as_ref().zip(payload.as_mut()) {
            let converted = self.service.call(MIGRATE, || {
                values.upgrade(payload);
                self.shared.make_storable(self.topology, self.service, payload)
            });
            converted?.map_err(|cause| not_upgraded(&cause))?;
            check_size(payload.bytes.len())?;
        }

        proposal.reshape(payload);
        Ok(Verdict::Done(Ok(Bytes::new())))
    }

    fn alter(&self, message: u16, body: &Bytes, proposal: &Proposal) -> Result<Alteration, Failure> {
        let service = self.service;
        let function = service.registers.as_ref().and_then(|functions| functions.get(&message));
        let altered = match function.zip(service.handlers.get(&message)) {
            Some((function, callback)) if service.runs_application() => {
                let subject = self.key.escape_ascii().to_string();
                // Clients and transactions repeat an operation whose coordinator has vanished.
                callback.check_quarantine(&self.shared.env, &subject).map_err(boundary::refusal)?;

                let run = || self.run_application(*function, body, proposal);
                callback.call_for(&subject, run).map_err(boundary::refusal)??
            }
            Some((function, _)) => service
                .call(message, || function(body, proposal.snapshot(self.key, self.time, true)))?
                .map_err(refused)?,
            None => proposal.built_in(message, body).map_err(refused)?,
        };

        if let Effect::Set(payload) = &altered.effect {
            check_size(payload.bytes.len())?;
            if service.runs_application() {
                service.check_index(
                    self.key,
                    &Item { payload: Some(payload.clone()), ..Item::default() }.encode(),
                )?;
            }
        }
        Ok(altered)
    }

    /// Runs an application's operation on a value that this program can read, and makes its result storable.
    fn run_application(
        &self,
        function: OperationFn,
        body: &Bytes,
        proposal: &Proposal,
    ) -> Result<Alteration, Failure> {
        let Self { shared, topology, service, key, time } = *self;

        // A refusal would cancel a transaction permanently, although another coordinator may be able to read the value.
        if service
            .values
            .as_ref()
            .zip(proposal.payload())
            .is_some_and(|(values, held)| !values.reads(held.schema))
        {
            return Err(not_upgraded(&NotUpgradedError::Unreadable { service: service.name }));
        }

        let snapshot = proposal.snapshot(key, time, shared.uses_current_shape(topology, service));
        let mut altered = function(body, snapshot).map_err(refused)?;
        if let Effect::Set(payload) = &mut altered.effect {
            shared.make_storable(topology, service, payload).map_err(|cause| not_upgraded(&cause))?;
        }
        Ok(altered)
    }
}

fn check_size(len: usize) -> Result<(), Failure> {
    match len > ITEM_BYTES_MAX {
        true => Err(refused(RequestError::TooLarge { len, max: ITEM_BYTES_MAX })),
        false => Ok(()),
    }
}

fn refused(why: impl std::fmt::Display) -> Failure {
    Failure::because(FailureCode::Refused, why)
}

fn not_upgraded(cause: &NotUpgradedError) -> Failure {
    RegisterError::not_upgraded(cause).into_failure()
}

/// An operation's place in a round that frees its key: releases, single-key operations, and then transactions from the
/// oldest. So neither a write nor an old transaction starves.
pub(super) fn precedence(operation: &Operation) -> (u8, u64) {
    match operation.message {
        RELEASE => (0, 0),
        PREPARE => {
            let prepare = Msg::<Prepare>::from_bytes(operation.body.clone());
            (2, prepare.map_or(0, |prepare| prepare.holder.started_ms.to_native()))
        }
        _ => (1, 0),
    }
}
