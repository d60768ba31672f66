//! Runs an instance's methods, and applies their effects to its record.

use super::{EntityInstance, IfVacant, InstanceError};
use crate::{
    Cluster,
    entity::{
        cycles,
        definition::{Method, MethodReply},
        error::{check_limit, refused},
        mailbox::EntityMailbox,
        message::{CallRequest, FailedAttempt, HostOutcome, HostReply},
        record::{EntityTimer, RetryState},
        replies::StoredReplies,
        turn::{TimerChange, TurnEffects, TurnInput},
    },
    register::RegisterError,
};
use bytes::Bytes;
use rondel_proto::boxed;
use std::time::Duration;

const TURN_MAX: Duration = Duration::from_secs(60);
/// Outlasts a rolling upgrade of an hour, however few attempts the type has. A method that never comes still gets an alert.
const EXTERNAL_ATTEMPTS_MIN: u32 = 25;

/// What a method is run for.
#[derive(Clone, Copy, Default)]
pub(super) struct TurnCause<'a> {
    pub(super) id: u128,
    pub(super) arguments: &'a [u8],
    pub(super) stores_reply: bool,
}

type TurnOutcome = Result<MethodReply, RegisterError>;

impl EntityInstance {
    pub(super) async fn call(&mut self, call: &CallRequest) -> Result<HostOutcome, InstanceError> {
        let CallRequest { invocation, reply_shape, has_request_id, .. } = call;
        if *has_request_id && let Some(stored) = self.record.replies.get(invocation, *reply_shape) {
            return Ok(Ok(stored));
        }

        let kind = self.mailbox.kind.clone();
        let cause =
            TurnCause { id: invocation.id, arguments: &invocation.arguments, stores_reply: *has_request_id };
        let outcome = match kind.method(invocation, Some(*reply_shape)) {
            Ok(method) => self.take_turn(method, cause).await?,
            Err(error) => Err(error),
        };

        // A rejection is stored too, or a delayed copy of the call could succeed after its caller was told otherwise.
        if *has_request_id && let Ok(reply) = &outcome {
            self.record.replies.push(
                invocation,
                *reply_shape,
                reply.bytes.clone(),
                self.node.env().unix_ms(),
            );
            self.is_changed = true;
        }
        Ok(outcome.map(|reply| HostReply::Returned(reply.bytes)))
    }

    pub(super) async fn fire_timer(&mut self) -> Result<(), InstanceError> {
        let now_ms = self.node.env().unix_ms();
        let Some(id) =
            self.record.timer.as_ref().filter(|timer| timer.retry.is_due(now_ms)).map(|timer| timer.id)
        else {
            return Ok(());
        };

        let kind = self.mailbox.kind.clone();
        let outcome = match (self.activate().await?, &kind.wake) {
            (Err(error), _) => Err(error),
            // The activation has replaced or cancelled the timer.
            _ if self.record.timer.as_ref().is_none_or(|timer| timer.id != id) => return Ok(()),
            (Ok(()), Some(wake)) => {
                self.run_on_safe_state(wake, TurnCause { id, ..TurnCause::default() }).await?
            }
            (Ok(()), None) => Err(self.no_wake_method()),
        };

        if let Some((error, timer)) =
            outcome.err().zip(self.record.timer.as_mut().filter(|timer| timer.id == id))
        {
            count_failure(&self.node, &self.mailbox, &mut timer.retry, "timer", &error.into());
            self.is_changed = true;
        }
        Ok(())
    }

    /// Runs a method, after `fn activate` if the instance lacks its live state.
    #[boxed]
    pub(super) async fn take_turn(
        &mut self,
        method: &Method,
        cause: TurnCause<'_>,
    ) -> Result<TurnOutcome, InstanceError> {
        match self.activate().await? {
            Ok(()) => self.run_on_safe_state(method, cause).await,
            Err(error) => Ok(Err(error)),
        }
    }

    async fn activate(&mut self) -> Result<Result<(), RegisterError>, InstanceError> {
        let kind = self.mailbox.kind.clone();
        let Some(activate) = kind.activate.as_ref().filter(|_| self.live.is_none()) else {
            return Ok(Ok(()));
        };

        let cause = TurnCause { id: self.node.env().random_u128(), ..TurnCause::default() };
        let outcome = self.run_on_safe_state(activate, cause).await?;
        self.live.take_if(|_| outcome.is_err());
        Ok(outcome.map(drop))
    }

    async fn run_on_safe_state(
        &mut self,
        method: &Method,
        cause: TurnCause<'_>,
    ) -> Result<TurnOutcome, InstanceError> {
        // An asynchronous method may show the state to other systems, or wait for a caller that still lacks its reply.
        if method.is_async {
            self.commit(IfVacant::Keep).await?;
        }

        let outcome = self.run_method(method, cause).await;
        let metrics = &self.node.shared().metrics.entities;
        match &outcome {
            Ok(MethodReply { rejection: None, .. }) => metrics.turns_ok.increment(1),
            Ok(_) => metrics.turns_rejected.increment(1),
            Err(_) => metrics.turns_failed.increment(1),
        }
        Ok(outcome)
    }

    async fn run_method(&mut self, method: &Method, cause: TurnCause<'_>) -> TurnOutcome {
        let subject = self.mailbox.address.key.escape_debug().to_string();
        method.callback.check_quarantine(self.node.env(), &subject).map_err(refused)?;

        let turn = (method.run)(TurnInput {
            node: self.node.clone(),
            service: self.records().service.index,
            key: self.mailbox.address.key.clone(),
            call_id: cause.id,
            term: self.term,
            state: self.record.state.clone(),
            arguments: Bytes::copy_from_slice(cause.arguments),
            live: self.live.take(),
        });
        let _delays_moves = method.is_async.then(|| self.shard.async_turns.clone());
        let guarded = method.callback.run(Some(subject), cycles::as_turn_of(self.mailbox.clone(), turn));
        let Ok(finished) = self.node.env().timeout(TURN_MAX, guarded).await else {
            return Err(refused(format!(
                "`{}` was stopped after 60 s: use a task for longer work",
                method.name
            )));
        };

        let finished = finished.map_err(refused)?;
        self.live = finished.live;
        let (reply, effects) = finished.outcome?;
        if cause.stores_reply {
            check_limit(
                "the bytes of a reply with a request id",
                reply.bytes.len(),
                StoredReplies::REPLY_BYTES_MAX,
            )?;
        }
        self.apply(effects)?;
        Ok(reply)
    }

    /// Applies all effects of a turn, or none.
    fn apply(&mut self, effects: TurnEffects) -> Result<(), RegisterError> {
        let TurnEffects { state, timer, sends, is_deleted } = effects;
        if matches!(timer, Some(TimerChange::Set { .. })) && self.mailbox.kind.wake.is_none() {
            return Err(self.no_wake_method());
        }
        let has_effect = state.is_some() || timer.is_some() || !sends.is_empty() || is_deleted;
        self.record.push_sends(sends)?;
        self.is_changed |= has_effect;

        if state.is_some() {
            self.record.state = state;
        }
        match timer {
            Some(TimerChange::Set { at_ms }) => {
                self.record.timer =
                    Some(EntityTimer { id: self.node.env().random_u128(), retry: RetryState::at(at_ms) });
            }
            Some(TimerChange::Cancel) => self.record.timer = None,
            None => {}
        }
        if is_deleted {
            self.record.state = None;
            self.record.timer = None;
            self.live = None;
        }
        Ok(())
    }

    fn no_wake_method(&self) -> RegisterError {
        refused(format!("`{}` needs a `#[wake]` method for its timer", self.mailbox.kind.name))
    }
}

/// Records and reports a failed attempt at a timer or a send, as for a task.
pub(super) fn count_failure(
    node: &Cluster,
    mailbox: &EntityMailbox,
    retry: &mut RetryState,
    work: &str,
    failure: &FailedAttempt,
) {
    let error = format!("{work}: {}", failure.error);
    let attempts_min = if failure.is_external { EXTERNAL_ATTEMPTS_MIN } else { 0 };
    retry.fail(node.env(), &error, mailbox.kind.attempts_max.max(attempts_min));

    tracing::warn!(entity = %mailbox.address, attempt = retry.attempts, error, "an entity's timer or send has failed");
    node.shared().metrics.task_failures.increment(1);
    if retry.at_ms.is_none() {
        tracing::error!(entity = %mailbox.address, "a timer or send has used all its attempts: retry or cancel it as a task");
        node.shared().metrics.tasks_exhausted.increment(1);
    }
}
