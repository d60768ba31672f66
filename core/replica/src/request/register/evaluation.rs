//! The evaluation of a batch's operations on a proposal, which respects the locks of transactions and the fences of retries.

use super::{
    RegisterError, error,
    lock_queue::{GrantedTurn, PATIENCE},
};
use crate::{
    caspaxos::{
        Alteration, CallAttempt, Effect, Holder, Item, OperationFn, Prepare, Proposal, Release, Snapshot,
        Vote, decode,
        message::{EXPIRE, GET, MIGRATE, PREPARE, RELEASE, TURN},
    },
    dispatch::{Caller, Operation, QueuedOperation, Shared, forwarding},
    env::ClockReading,
    origin::AbandonedError,
    reply::{Failure, FailureCode, Outcome},
    request::{ITEM_BYTES_MAX, RequestError},
    topology::Topology,
    vnode::{ErasedService, boundary, schema::values::NotUpgradedError},
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire};
use std::time::{Duration, Instant};

/// An operation as the rounds of its batch see it.
#[derive(Clone)]
pub(super) struct RoundOperation {
    pub(super) operation: Operation,
    pub(super) caller: Caller,
    pub(super) deadline: Instant,
}

impl RoundOperation {
    pub(super) fn of(queued: &QueuedOperation) -> Self {
        Self { operation: queued.operation.clone(), caller: queued.caller.clone(), deadline: queued.deadline }
    }
}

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
    pub(super) now: Instant,
    pub(super) turn: Option<GrantedTurn>,
    /// The sharer that an earlier operation of the round waits for. Further sharers would starve that operation.
    pub(super) awaited_sharer: Option<Holder>,
}

impl Evaluator<'_> {
    pub(super) fn evaluate(&mut self, round: &RoundOperation, proposal: &mut Proposal) -> Verdict {
        let attempt = round.caller.attempt.filter(|_| self.topology.is_finalized());
        // A round may be repeated long after its operations were queued, so every round checks.
        if let Err(failure) = self.check_is_awaited(round, proposal) {
            return Verdict::Done(Err(failure));
        }

        // A retry that changes nothing leaves a fence too, since its client takes the reply for the outcome of the call.
        let verdict = self.run(&round.operation, attempt, proposal);
        if let (Some(attempt), Verdict::Done(_)) = (attempt, &verdict) {
            proposal.fence(attempt, self.time.now_ms);
        }
        verdict
    }

    fn check_is_awaited(&self, round: &RoundOperation, proposal: &Proposal) -> Result<(), Failure> {
        let metrics = &self.shared.metrics.retries;
        if round.caller.attempt.is_some_and(|attempt| proposal.refuses(attempt)) {
            metrics.count_abandoned(AbandonedError::Fenced);
            return Err(error::fenced());
        }
        if round.deadline <= self.now {
            return Err(RegisterError::Unavailable.into_failure());
        }

        round.caller.sender.check(&self.shared.env, self.now).map_err(|abandoned| {
            // A client's write is counted when its routing ends.
            if matches!(abandoned, AbandonedError::PeerUnaware(_)) {
                metrics.count_abandoned(abandoned);
            }
            forwarding::abandoned(abandoned)
        })
    }

    fn run(
        &mut self,
        operation: &Operation,
        attempt: Option<CallAttempt>,
        proposal: &mut Proposal,
    ) -> Verdict {
        let verdict = match operation.message {
            PREPARE => Msg::from_bytes(operation.body.clone())
                .map_err(refused)
                .and_then(|prepare| self.prepare(&prepare, proposal)),
            RELEASE => decode(&operation.body).map_err(refused).map(|release| {
                if let Release::Discard(attempt) = release {
                    self.turn.take_if(|turn| turn.holder.attempt == attempt);
                }
                proposal.release(release);
                Verdict::Done(Ok(Bytes::new()))
            }),
            _ => self.single(operation, attempt, proposal),
        };
        verdict.unwrap_or_else(|failure| Verdict::Done(Err(failure)))
    }

    fn single(
        &mut self,
        operation: &Operation,
        attempt: Option<CallAttempt>,
        proposal: &mut Proposal,
    ) -> Result<Verdict, Failure> {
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
        let altered = self.alter(operation.message, &operation.body, attempt, proposal)?;

        // A stream of writes must not starve a function, but a slow function must not delay a lease's renewal for long.
        let is_in_turn = self.turn.is_some_and(|turn| self.shared.env.now() < turn.since + PATIENCE);
        if altered.effect.is_write() && (is_in_turn || proposal.holders().next().is_some()) {
            self.awaited_sharer = proposal.blocking_sharer(false);
            return blocked();
        }

        // The write leaves the key's before-image in place, since a running snapshot may still need it.
        let leaves_receipt = altered.wants_receipt && altered.effect.is_write();
        let reply = proposal.apply(altered);
        if let Some(attempt) = attempt.filter(|_| leaves_receipt) {
            proposal.add_receipt(attempt, self.time, &mut self.shared.registers.dropped_receipts.lock());
        }
        Ok(Verdict::Done(Ok(reply)))
    }

    fn prepare(&mut self, prepare: &Msg<Prepare>, proposal: &mut Proposal) -> Result<Verdict, Failure> {
        let own = Holder::decode(&prepare.holder);
        if let Some(holder) = proposal.holder().or(self.awaited_sharer) {
            return Ok(self.behind(own, holder));
        }

        let body = Bytes::copy_from_slice(&prepare.body);
        let others_turn = self.turn.map(|turn| turn.holder).filter(|holder| holder.ticket() != own.ticket());
        if prepare.message == TURN {
            if let Some(holder) = others_turn {
                return Ok(self.behind(own, holder));
            }
            let hold = Duration::from_millis(decode::<u16>(&body).map_err(refused)?.into());
            // Asking again does not prolong a turn.
            let since = self.shared.env.now();
            self.turn.get_or_insert(GrantedTurn { holder: own, since, until: since + hold });
            return Ok(Verdict::Done(Ok(Vote::Prepared(Vec::new()).encode())));
        }

        // A write would make the reads of the turn's function stale.
        let altered = self.alter(prepare.message.to_native(), &body, None, proposal)?;
        if let Some(holder) =
            others_turn.filter(|holder| altered.effect.is_write() && holder.rank() < own.rank())
        {
            return Ok(self.behind(own, holder));
        }

        // Sharers don't change the value, so a false condition need not wait for them.
        let is_shared = !altered.effect.is_write() && self.topology.has_upgraded_transactions();
        self.awaited_sharer =
            proposal.blocking_sharer(is_shared).filter(|_| !matches!(altered.effect, Effect::Cancel));
        if let Some(holder) = self.awaited_sharer {
            return Ok(self.behind(own, holder));
        }

        let vote = proposal.lock(own, is_shared, prepare.bytes_max.to_native(), altered);

        // The intent's release will wake the turn's waiters. Without an intent, the turn's expiry must.
        if let Some(turn) = self.turn.take_if(|turn| turn.holder.ticket() == own.ticket())
            && proposal.holder().is_none()
        {
            self.turn = Some(GrantedTurn { until: self.shared.env.now(), ..turn });
        }
        Ok(Verdict::Done(Ok(vote.encode())))
    }

    /// Returns the verdict of a prepare that `holder` blocks. In the released protocol, only an older transaction waits.
    fn behind(&self, own: Holder, holder: Holder) -> Verdict {
        let reply = Ok(Vote::Locked(holder).encode());
        let waits = self.topology.has_upgraded_transactions() || own.rank() < holder.rank();
        if waits { Verdict::Blocked(reply) } else { Verdict::Done(reply) }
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

    fn alter(
        &self,
        message: u16,
        body: &Bytes,
        attempt: Option<CallAttempt>,
        proposal: &Proposal,
    ) -> Result<Alteration, Failure> {
        let service = self.service;
        let is_finalized = self.topology.is_finalized();
        let may_have_lost_receipt = attempt.is_some_and(|attempt| {
            proposal.may_have_lost_receipt(attempt, self.time, &self.shared.registers.dropped_receipts.lock())
        });
        let snapshot = Snapshot {
            is_finalized,
            may_have_lost_receipt,
            ..proposal.snapshot(self.key, self.time, attempt)
        };

        let function = service.registers.as_ref().and_then(|functions| functions.get(&message));
        let altered = match function.zip(service.handlers.get(&message)) {
            // The operations on an entity's record are core's own.
            Some((function, callback)) if service.runs_application() && !service.holds_entities => {
                let subject = self.key.escape_ascii().to_string();
                // Clients and transactions repeat an operation whose coordinator has vanished.
                callback.check_quarantine(&self.shared.env, &subject).map_err(boundary::refusal)?;

                let run = || self.run_application(*function, body, snapshot);
                callback.call_for(&subject, run).map_err(boundary::refusal)??
            }
            Some((function, _)) => service.call(message, || function(body, snapshot))?.map_err(refused)?,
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
        snapshot: Snapshot<'_>,
    ) -> Result<Alteration, Failure> {
        let Self { shared, topology, service, .. } = *self;

        // A refusal would cancel a transaction permanently, although another coordinator may be able to read the value.
        if service
            .values
            .as_ref()
            .zip(snapshot.payload)
            .is_some_and(|(values, held)| !values.reads(held.schema))
        {
            return Err(not_upgraded(&NotUpgradedError::Unreadable { service: service.name }));
        }

        let snapshot = Snapshot { all_upgraded: shared.uses_current_shape(topology, service), ..snapshot };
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
