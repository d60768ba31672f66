//! Runs an instance's methods, and applies their effects to its record.

use super::{EntityInstance, IfVacant, InstanceError};
use crate::{
    Cluster,
    entity::{
        cycles,
        definition::{Method, MethodReply},
        error::{check_limit, refused},
        mailbox::EntityMailbox,
        message::{ActionDetail, CallRequest, FailedAttempt, HostOutcome, HostReply},
        outbox::LOAD_FULL,
        record::RetryState,
        replies::{IdentifiedCall, RELEASE_UNKNOWN, StoredReplies},
        turn::{TurnEffects, TurnInput},
    },
    register::RegisterError,
    request::RequestError,
};
use bytes::Bytes;
use rondel_proto::boxed;
use std::time::Duration;

pub(in crate::entity) const TURN_MAX: Duration = Duration::from_secs(60);
/// Outlasts a rolling upgrade of an hour, however few attempts the type has. A method that never comes still gets an alert.
const EXTERNAL_ATTEMPTS_MIN: u32 = 25;

/// What a method is run for.
#[derive(Clone, Copy)]
pub(super) struct TurnCause<'a> {
    pub(super) id: u128,
    pub(super) arguments: &'a [u8],
    pub(super) kind: TurnKind<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum TurnKind<'a> {
    Call { stores_reply: bool, is_from_turn: bool },
    Send { sender_load: u64 },
    Timer { name: &'a str },
    Activation,
}

type TurnOutcome = Result<MethodReply, RegisterError>;

impl EntityInstance {
    pub(super) async fn call(
        &mut self,
        call: &CallRequest,
        release: ActionDetail,
    ) -> Result<HostOutcome, InstanceError> {
        let CallRequest { invocation, reply_shape, has_request_id, caller } = call;
        let kind = self.mailbox.kind.clone();
        let release = release.try_into().unwrap_or(RELEASE_UNKNOWN);
        let identified = IdentifiedCall { invocation, reply_shape: *reply_shape, release };
        if *has_request_id && let Some(stored) = self.stored_reply(invocation.id).await.transpose() {
            return Ok(stored.map(|stored| stored.answer(identified, &kind)));
        }

        let cause = TurnCause {
            id: invocation.id,
            arguments: &invocation.arguments,
            kind: TurnKind::Call { stores_reply: *has_request_id, is_from_turn: caller.is_some() },
        };
        let outcome = match kind.method(invocation, Some(*reply_shape)) {
            Ok(method) => self.take_turn(method, cause).await?,
            Err(error) => Err(error),
        };

        // A rejection is stored too, or a delayed copy of the call could succeed after its caller was told otherwise.
        if *has_request_id && let Ok(reply) = &outcome {
            self.record.replies.push(identified, reply.bytes.clone(), self.node.env().unix_ms());
            self.is_changed = true;
        }
        Ok(outcome.map(|reply| HostReply::Returned(reply.bytes)))
    }

    /// Runs the timers that are due, in the order of their deadlines. Those that they set wait for the next batch.
    pub(super) async fn fire_timers(&mut self) -> Result<(), InstanceError> {
        let now_ms = self.node.env().unix_ms();
        let due = self.record.timers.iter().filter(|timer| timer.retry.is_due(now_ms));
        let mut due: Vec<_> = due.map(|timer| (timer.deadline_ms, timer.name.clone(), timer.id)).collect();
        due.sort_unstable();

        for (_, name, id) in due {
            self.fire_timer(&name, id, now_ms).await?;
        }
        Ok(())
    }

    #[boxed]
    async fn fire_timer(&mut self, name: &str, id: u128, now_ms: u64) -> Result<(), InstanceError> {
        let kind = self.mailbox.kind.clone();
        let activated = self.activate().await?;
        // The activation or an earlier timer may have cancelled or moved it.
        if !self.record.timer(name).is_some_and(|timer| timer.id == id && timer.retry.is_due(now_ms)) {
            return Ok(());
        }

        let cause = TurnCause { id, arguments: &[], kind: TurnKind::Timer { name } };
        let outcome = match (activated, &kind.wake) {
            (Err(error), _) => Err(error),
            (Ok(()), Some(wake)) => self.run_on_safe_state(wake, cause).await?,
            (Ok(()), None) => Err(self.no_wake_method()),
        };

        let timer = self.record.timers.iter_mut().find(|timer| timer.id == id);
        let Some((error, timer)) = outcome.err().zip(timer) else { return Ok(()) };
        let work = if name.is_empty() { "timer".into() } else { format!("timer `{}`", name.escape_debug()) };
        match error {
            RegisterError::Request(RequestError::Overloaded) => {
                timer.retry.defer(self.node.env(), &format!("{work}: the outbox is full"));
            }
            error => count_failure(&self.node, &self.mailbox, &mut timer.retry, &work, &error.into()),
        }
        self.is_changed = true;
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

        let cause =
            TurnCause { id: self.node.env().random_u128(), arguments: &[], kind: TurnKind::Activation };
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

            // A host that waits for its turns to end leaves new ones to its successor, unless a turn may need them.
            let is_needed =
                matches!(cause.kind, TurnKind::Activation | TurnKind::Call { is_from_turn: true, .. });
            if self.shard.is_leaving() && !is_needed {
                return Err(InstanceError(RegisterError::Conflict));
            }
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
            timers: self.record.timers.iter().map(|timer| (timer.name.clone(), timer.deadline_ms)).collect(),
            fired_timer: if let TurnKind::Timer { name } = cause.kind { Some(name.into()) } else { None },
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
        if matches!(cause.kind, TurnKind::Call { stores_reply: true, .. }) {
            check_limit(
                "the bytes of a reply with a request id",
                reply.bytes.len(),
                StoredReplies::REPLY_BYTES_MAX,
            )?;
        }
        self.apply(effects, cause.kind)?;
        Ok(reply)
    }

    /// Applies all effects of a turn, or none.
    fn apply(&mut self, effects: TurnEffects, kind: TurnKind<'_>) -> Result<(), RegisterError> {
        let TurnEffects { state, mut timers, sends, is_deleted } = effects;
        let now_ms = self.node.env().unix_ms();
        if matches!(kind, TurnKind::Activation) {
            // An activation that starts a periodic timer would otherwise postpone it each time that it wakes the entity.
            let is_due =
                |name: &str| self.record.timer(name).is_some_and(|timer| timer.deadline_ms <= now_ms);
            timers.retain(|name, change| change.deadline_ms.is_none() || !is_due(name));
        }
        if timers.values().any(|change| change.deadline_ms.is_some()) && self.mailbox.kind.wake.is_none() {
            return Err(self.no_wake_method());
        }
        self.record.check_timers(&timers)?;

        let has_effect = state.is_some() || !timers.is_empty() || !sends.is_empty() || is_deleted;
        let sender_load = match kind {
            TurnKind::Call { .. } => None,
            // The answers to a fan-out may take the room that its sends have left.
            TurnKind::Send { sender_load } => Some(sender_load.max(self.filled_load)),
            // Calls must not starve a timer of room.
            TurnKind::Timer { .. } => Some(0),
            // A send that would make room needs the activation first.
            TurnKind::Activation => Some(u64::MAX / 2),
        };
        let may_fill = !sends.is_empty() && self.record.outbox_load() < LOAD_FULL;
        self.record.push_sends(sends, sender_load, now_ms)?;
        if may_fill {
            self.filled_load = self.record.outbox_load();
        }
        self.is_changed |= has_effect;

        if state.is_some() {
            self.record.state = state;
        }
        self.record.change_timers(self.node.env(), timers);
        if is_deleted {
            self.record.state = None;
            self.record.timers.clear();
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
