//! The state transitions of a task, as pure functions.
//!
//! A worker sends its own clock's readings, because a node with a skewed clock runs no tasks but may still coordinate
//! registers. Its operations are idempotent, so an unknown outcome needs only a retry.
//!
//! `xtask/core-scenarios/tests/tasks.rs` has the counterexamples of these rules:
//!
//! * A claim checks the due time in its round, since a stale owner may propose a task that is claimed or postponed.
//! * A claim moves the due time ahead, and is renewed like a lease. So a crash does not lose the task, and two owners
//!   do not run a slow one. Unlike a lease, it ends by cluster time, so a jump of most clocks can make attempts
//!   overlap.
//! * Only the interruption of a suspect's run is charged as an attempt. So a task that kills its node fails in the end,
//!   without using up the attempts of its neighbours.
//! * Renewing and finishing compare the claim's id, and scheduling or cancelling voids the claim. So a slow run neither
//!   revives a cancelled task nor deletes its successor.
//! * Failures back off, so that a short outage does not use up all attempts. An exhausted task stays for an operator.
//! * The write that ends a run puts the task's follow-up in its place, so that no change during the run is missed.
//! * Retries share a run id, by which effects can be deduplicated, and get their claim's token for fencing.

use super::record::{Annex, Record};
use crate::{
    env::{Backoff, Rng},
    register::{Alter, Draft},
    vnode::Refusal,
};
use rondel_proto::{Message, Msg, message, wire};
use std::time::Duration;

pub(super) const INTERRUPTED: &str =
    "the attempt was interrupted: its node stopped, or could not renew its claim";
const INTERRUPTED_ALONE: &str = "the attempt was interrupted again, while no other interrupted task ran on its node: it may crash its process";
/// After this many interruptions in a row, a task is a *suspect*: it may be what ends its process. A single one is
/// usually a restart, after which all of the node's tasks should resume at once.
pub(super) const SUSPECT_AFTER: u32 = 2;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(10));
/// How long a suspect waits if another one is running on the node.
const TURN_WAIT_MS: u64 = 3_000;

/// An operation on the register of a task.
pub(super) trait Transition: Message {
    /// Changes the task. `token` is that of the resulting write.
    fn apply(self, task: &mut Option<Record>, token: u64) -> Self::Reply;

    /// Whether the reply hands out the token, which must then be used up even if the task is unchanged.
    fn grants(_: &Self::Reply) -> bool {
        false
    }
}

macro_rules! alter_by_transition {
    ($($operation:ty),*) => {$(
        impl Alter<Record> for $operation {
            fn alter(message: &Msg<Self>, draft: &mut Draft<'_, Record>) -> Result<Self::Reply, Refusal> {
                Ok(alter(message.to_owned(), draft))
            }
        }
    )*};
}
alter_by_transition!(Renew, Retry, Begin, End, ScheduleAfterRun, RetryNow);

pub(super) fn alter<T: Transition>(transition: T, draft: &mut Draft<'_, Record>) -> T::Reply {
    let before = draft.value().map(Msg::to_owned);
    let mut task = before.clone();
    let reply = transition.apply(&mut task, draft.next_token());

    match &task {
        _ if task == before && !T::grants(&reply) => {}
        Some(record) => draft.set(record),
        None => draft.delete(),
    }
    reply
}

/// Begins an attempt at a task that is due, and hides the task from other workers until `until_ms`.
#[message(crate = rondel_proto, released = none, id = 5, reply = BeginReply)]
pub(super) struct Begin {
    pub(super) claim: u64,
    pub(super) now_ms: u64,
    pub(super) until_ms: u64,
    pub(super) attempts_max: u32,
    /// The shapes that the worker can decode, or `None` for all.
    pub(super) shapes: Option<Vec<u64>>,
    pub(super) turn: SuspectTurn,
}

/// Whether the worker may run a suspect. A node runs one at a time, so that a crash tells which one has caused it.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(super) enum SuspectTurn {
    NotAsked,
    Held,
    Taken,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum BeginReply {
    Granted {
        record: Record,
        token: u64,
    },
    /// The task is not due, or not for this worker.
    NotDue,
    /// The task is a suspect. The worker must ask for its node's turn, and send the request again.
    NeedsTurn,
    /// The last attempt had the turn and was interrupted, so it has failed.
    Failed {
        attempt: u32,
        error: String,
        is_exhausted: bool,
    },
}

impl Transition for Begin {
    fn apply(self, task: &mut Option<Record>, token: u64) -> BeginReply {
        let Some(record) = task else { return BeginReply::NotDue };

        if record.claim != Some(self.claim)
            && let Some(refusal) = self.take_over(record)
        {
            return refusal;
        }
        record.wake_ms = record.wake_ms.max(Some(self.until_ms));
        BeginReply::Granted { record: record.clone(), token }
    }

    fn grants(reply: &BeginReply) -> bool {
        matches!(reply, BeginReply::Granted { .. })
    }
}

impl Begin {
    /// Gives the claim to this worker, or returns why not.
    fn take_over(&self, record: &mut Record) -> Option<BeginReply> {
        // A worker that can't decode the task would only use up its attempts.
        let can_decode = self.shapes.as_ref().is_none_or(|shapes| shapes.contains(&record.schema));
        if !can_decode || record.wake_ms.is_none_or(|wake_ms| wake_ms > self.now_ms) {
            return Some(BeginReply::NotDue);
        }

        let mut annex = record.annex();
        if record.claim.is_some() {
            annex.interruptions = annex.interruptions.saturating_add(1);
            if annex.is_alone && annex.claim == record.claim {
                return Some(self.charge_interruption(record, annex));
            }

            // Any task of that node may have ended its process, or none of them.
            annex.excused = annex.excused.saturating_add(1);
            record.fail(INTERRUPTED.into(), record.wake_ms);
            record.set_annex(&annex);
        }

        let is_suspect = annex.interruptions >= SUSPECT_AFTER;
        match self.turn {
            SuspectTurn::NotAsked if is_suspect => Some(BeginReply::NeedsTurn),
            SuspectTurn::Taken if is_suspect => {
                record.wake_ms = Some(self.now_ms + TURN_WAIT_MS);
                Some(BeginReply::NotDue)
            }
            _ => {
                record.claim = Some(self.claim);
                record.attempts = record.attempts.saturating_add(1);
                record.set_annex(&Annex { claim: record.claim, is_alone: is_suspect, ..annex });
                None
            }
        }
    }

    fn charge_interruption(&self, record: &mut Record, annex: Annex) -> BeginReply {
        let attempt = record.attempts;
        let retry_ms = retry_time(record, self.attempts_max, self.now_ms, self.claim);
        fail(record, annex, INTERRUPTED_ALONE.into(), retry_ms);
        BeginReply::Failed { attempt, error: INTERRUPTED_ALONE.into(), is_exhausted: retry_ms.is_none() }
    }
}

/// Returns when to retry a task whose attempt has failed, or `None` if that was its last one.
pub(super) fn retry_time(record: &Record, attempts_max: u32, now_ms: u64, seed: u64) -> Option<u64> {
    // The pause grows, so that a short outage does not use up all attempts.
    let failures = record.charged_attempts();
    let pause = BACKOFF.jittered_after(failures, &mut Rng::from_seed(seed));
    (failures < attempts_max).then(|| now_ms.saturating_add(pause.as_millis().try_into().unwrap_or(u64::MAX)))
}

fn fail(record: &mut Record, mut annex: Annex, error: String, retry_ms: Option<u64>) {
    if let Some(follow_up) = annex.follow_up.take_if(|_| retry_ms.is_none()) {
        *record = follow_up;
        return;
    }

    // An exhausted task stays for an operator, or its work would vanish silently.
    record.fail(error, retry_ms);
    record.set_annex(&Annex { claim: None, is_alone: false, ..annex });
}

/// Extends a claim. Returns false if the claim is void.
#[message(crate = rondel_proto, released = none, id = 2, reply = bool)]
pub(super) struct Renew {
    pub(super) claim: u64,
    pub(super) until_ms: u64,
}

impl Transition for Renew {
    fn apply(self, task: &mut Option<Record>, _: u64) -> bool {
        let Some(record) = claimed(task, self.claim) else { return false };

        // A renewal that arrives late must not shorten the claim.
        record.wake_ms = record.wake_ms.max(Some(self.until_ms));
        true
    }
}

/// Stores the outcome of an attempt, unless its claim is void.
#[message(crate = rondel_proto, released = none, id = 6, reply = ())]
pub(super) struct End {
    pub(super) claim: u64,
    pub(super) outcome: AttemptOutcome,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) enum AttemptOutcome {
    /// The run has succeeded, and has asked for this next one.
    Succeeded(Option<Record>),
    Failed {
        error: String,
        retry_ms: Option<u64>,
    },
}

impl Transition for End {
    fn apply(self, task: &mut Option<Record>, _: u64) {
        let Some(record) = claimed(task, self.claim) else { return };
        let annex = Annex { interruptions: 0, ..record.annex() };

        match self.outcome {
            AttemptOutcome::Failed { error, retry_ms } => fail(record, annex, error, retry_ms),
            AttemptOutcome::Succeeded(next) => {
                *task = annex.follow_up.map(|follow_up| coalesce(next.as_ref(), follow_up)).or(next);
            }
        }
    }
}

/// Replaces a task that has not begun, and otherwise stores the new one as its follow-up. Returns false if a worker of an
/// earlier release runs the task, because that worker would drop the follow-up.
#[message(crate = rondel_proto, released = none, id = 7, reply = bool)]
pub(super) struct ScheduleAfterRun {
    pub(super) task: Record,
}

impl Transition for ScheduleAfterRun {
    fn apply(self, task: &mut Option<Record>, _: u64) -> bool {
        // A retry can't stand in for the new run: outside systems would ignore it, since it has the same run id.
        let Some(record) = task.as_mut().filter(|record| record.attempts > 0 && record.wake_ms.is_some())
        else {
            *task = Some(coalesce(task.as_ref().filter(|record| record.wake_ms.is_some()), self.task));
            return true;
        };

        let mut annex = record.annex();
        if record.claim.is_some() && record.claim != annex.claim {
            return false;
        }
        annex.follow_up = Some(coalesce(annex.follow_up.as_ref(), self.task));
        record.set_annex(&annex);
        true
    }
}

/// Gives `new` the earlier of both due times, so that frequent changes can't put a run off forever.
fn coalesce(waiting: Option<&Record>, mut new: Record) -> Record {
    new.due_ms = waiting.map_or(new.due_ms, |waiting| waiting.due_ms.min(new.due_ms));
    new.wake_ms = Some(new.due_ms);
    new
}

/// Makes a failed task due. Returns false for any other task.
#[message(crate = rondel_proto, released = none, id = 4, reply = bool)]
pub(super) struct Retry {}

impl Transition for Retry {
    fn apply(self, task: &mut Option<Record>, _: u64) -> bool {
        let Some(record) = task.as_mut().filter(|record| record.wake_ms.is_none()) else { return false };

        record.wake_ms = Some(record.due_ms);
        record.attempts = 0;
        record.set_annex(&Annex { excused: 0, ..record.annex() });
        true
    }
}

/// As [`Retry`], and also ends the backoff after a failed attempt.
#[message(crate = rondel_proto, released = none, id = 8, reply = bool)]
pub(super) struct RetryNow {}

impl Transition for RetryNow {
    fn apply(self, task: &mut Option<Record>, token: u64) -> bool {
        match task {
            Some(record) if record.attempts > 0 && record.claim.is_none() && record.wake_ms.is_some() => {
                record.wake_ms = Some(record.due_ms);
                true
            }
            _ => Retry {}.apply(task, token),
        }
    }
}

fn claimed(task: &mut Option<Record>, claim: u64) -> Option<&mut Record> {
    task.as_mut().filter(|record| record.claim == Some(claim))
}
