//! The register of a task, and its state transitions.
//!
//! A worker sends its own clock's readings, because a node with a skewed clock runs no tasks but may still coordinate
//! registers. Its operations are idempotent, so an unknown outcome needs only a retry.

use super::{TASK_BYTES_MAX, Task};
use crate::{
    env::Env,
    register::{Alter, Draft, EarlierValue, Operations, Register},
    request::RequestError,
    vnode::{Index, Refusal},
};
use rondel_proto::{Msg, message, wire};

/// The index field that lists failed tasks.
pub(super) const FAILED: &[u8] = b"failed";
const INTERRUPTED: &str = "the attempt was interrupted: its node stopped, or could not renew its claim";

/// A task of any type.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Record {
    schema: u64,
    payload: Vec<u8>,
    pub(super) run_id: u128,
    pub(super) due_ms: u64,
    /// When a worker may claim the task: its due time, or the end of a backoff or claim. `None` if the task has failed.
    pub(super) wake_ms: Option<u64>,
    /// The random id of the current attempt's claim.
    pub(super) claim: Option<u64>,
    pub(super) attempts: u32,
    pub(super) error: Option<String>,
}

impl Record {
    pub(super) fn new<T: Task>(env: &Env, task: &T, due_ms: u64) -> Result<Self, RequestError> {
        let payload = task.encode();
        if payload.len() > TASK_BYTES_MAX {
            return Err(RequestError::TooLarge { len: payload.len(), max: TASK_BYTES_MAX });
        }

        Ok(Self {
            schema: T::SHAPE,
            payload: payload.into(),
            run_id: env.random_u128(),
            due_ms,
            wake_ms: Some(due_ms),
            claim: None,
            attempts: 0,
            error: None,
        })
    }

    pub(super) fn task<T: Task>(&self) -> Option<T> {
        let stored = EarlierValue { schema: self.schema, bytes: &self.payload };
        stored.decode().or_else(|| T::migrate(&stored))
    }

    /// Returns the record after a failed attempt. Without `wake_ms`, it is not retried.
    pub(super) fn after_failure(self, error: String, wake_ms: Option<u64>) -> Self {
        Self { wake_ms, claim: None, error: Some(error), ..self }
    }
}

impl Register for Record {
    /// A placeholder: each type of task has its own service, named by [`Task::NAME`].
    const NAME: &'static str = "tasks";
    const INDEX_VERSION: u32 = 1;

    fn operations(on: &mut Operations<Self>) {
        on.add::<Claim>().add::<Renew>().add::<Finish>().add::<Retry>();
    }

    fn index(_: &[u8], record: &Msg<Self>, out: &mut Index) {
        match record.wake_ms.as_ref() {
            Some(wake_ms) => out.wakes_at(wake_ms.to_native()),
            None => out.add(FAILED, b""),
        }
    }
}

/// Begins an attempt at a task that is due, and hides the task from other workers until `until_ms`.
#[message(crate = rondel_proto, released = none, id = 1, reply = ClaimReply)]
pub(super) struct Claim {
    pub(super) claim: u64,
    pub(super) now_ms: u64,
    pub(super) until_ms: u64,
    pub(super) attempts_max: u32,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum ClaimReply {
    Granted {
        record: Record,
        token: u64,
    },
    NotDue,
    /// The last attempt was interrupted, so the task has now failed.
    Exhausted,
}

impl Alter<Record> for Claim {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<ClaimReply, Refusal> {
        let Self { claim, now_ms, until_ms, attempts_max } = message.to_owned();
        let Some(mut record) = draft.value().map(Msg::to_owned) else { return Ok(ClaimReply::NotDue) };

        if record.claim != Some(claim) {
            if record.wake_ms.is_none_or(|wake_ms| wake_ms > now_ms) {
                return Ok(ClaimReply::NotDue);
            }
            if record.claim.is_some() && record.attempts >= attempts_max {
                draft.set(&record.after_failure(INTERRUPTED.into(), None));
                return Ok(ClaimReply::Exhausted);
            }
            record.claim = Some(claim);
            record.attempts = record.attempts.saturating_add(1);
        }

        record.wake_ms = record.wake_ms.max(Some(until_ms));
        draft.set(&record);
        Ok(ClaimReply::Granted { record, token: draft.next_token() })
    }
}

/// Extends a claim. Returns false if the claim is void.
#[message(crate = rondel_proto, released = none, id = 2, reply = bool)]
pub(super) struct Renew {
    pub(super) claim: u64,
    pub(super) until_ms: u64,
}

impl Alter<Record> for Renew {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<bool, Refusal> {
        let Self { claim, until_ms } = message.to_owned();
        let Some(record) = claimed(draft, claim) else { return Ok(false) };

        // A renewal that arrives late must not shorten the claim.
        draft.set(&Record { wake_ms: record.wake_ms.max(Some(until_ms)), ..record });
        Ok(true)
    }
}

/// Replaces or deletes a task at the end of an attempt, unless the claim is void.
#[message(crate = rondel_proto, released = none, id = 3, reply = ())]
pub(super) struct Finish {
    pub(super) claim: u64,
    pub(super) next: Option<Record>,
}

impl Alter<Record> for Finish {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<(), Refusal> {
        let Self { claim, next } = message.to_owned();
        if claimed(draft, claim).is_some() {
            match next {
                Some(next) => draft.set(&next),
                None => draft.delete(),
            }
        }
        Ok(())
    }
}

/// Makes a failed task due. Returns false for any other task.
#[message(crate = rondel_proto, released = none, id = 4, reply = bool)]
pub(super) struct Retry {}

impl Alter<Record> for Retry {
    fn alter(_: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<bool, Refusal> {
        let failed = draft.value().filter(|record| record.wake_ms.is_none()).map(Msg::to_owned);
        let Some(record) = failed else { return Ok(false) };

        draft.set(&Record { wake_ms: Some(record.due_ms), attempts: 0, ..record });
        Ok(true)
    }
}

fn claimed(draft: &Draft<'_, Record>, claim: u64) -> Option<Record> {
    draft.value().map(Msg::to_owned).filter(|record| record.claim == Some(claim))
}
