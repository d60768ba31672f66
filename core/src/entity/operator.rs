//! An entity's timers and sends as an operator sees them: one task whose name is the key, and the pieces of work within it.

use super::{
    host::EntityHost,
    message::{EntityAction, HostReply},
    record::{Address, EntityRecord, Invocation, RetryState},
    route::{self, TIMEOUT_DEFAULT},
};
use crate::{
    Cluster,
    caspaxos::Payload,
    register::RegisterError,
    task::{TaskState, record::Record},
};
use std::fmt;

/// The index field of the entities whose timer or send has used all its attempts.
pub(crate) const FAILED: &[u8] = b"\xff\xffrondel/failed";

/// A timer or an undelivered send of an entity: see [`UntypedTasks::pending`](crate::task::UntypedTasks::pending).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingWork {
    /// The [`Turn::call_id`](super::Turn::call_id) of its attempts.
    pub id: u128,
    /// What it does.
    pub kind: WorkKind,
    /// The time of its next attempt, or that it has failed. `None` for a send that waits behind another.
    pub state: Option<TaskState>,
    /// Its failed attempts.
    pub attempts: u32,
    /// Why its last try has failed.
    pub error: Option<String>,
}

/// What a [`PendingWork`] does.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkKind {
    /// It runs the `#[wake]` method.
    #[non_exhaustive]
    Timer {
        /// Empty for the timer without a name.
        name: String,
    },
    /// It calls a method of another entity.
    #[non_exhaustive]
    Send {
        /// The receiver's type.
        entity: String,
        /// The receiver's key.
        key: String,
        /// The number of the `#[call]`.
        method: u16,
        /// The method's name and arguments, or `None` if this program lacks the method.
        call: Option<String>,
    },
}

impl fmt::Display for WorkKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timer { name } if name.is_empty() => write!(out, "timer"),
            Self::Timer { name } => write!(out, "timer `{name}`"),
            Self::Send { entity, key, call: Some(call), .. } => write!(out, "send to {entity}/{key}: {call}"),
            Self::Send { entity, key, method, call: None } => {
                write!(out, "send to {entity}/{key}: #[call({method})], which this release lacks")
            }
        }
    }
}

/// Describes the work that most needs attention, if the entity has any.
pub(crate) fn as_task(payload: &Payload) -> Option<Record> {
    let record = EntityRecord::parse(payload.schema, &payload.bytes).ok()?;
    let worst = record.retries().min_by_key(|retry| urgency(retry))?;

    let mut remarks = Vec::new();
    let failed = record.retries().filter(|retry| retry.at_ms.is_none()).count();
    remarks.extend((failed > 1).then(|| format!("{failed} timers or sends have failed")));
    let sends = record.sends().count();
    remarks.extend((sends > 1).then(|| format!("{sends} sends are undelivered")));

    let error = worst.error.as_ref().map(|error| {
        if remarks.is_empty() { error.clone() } else { format!("{error} ({})", remarks.join(", ")) }
    });
    Some(Record::without_payload(worst.at_ms, worst.attempts, error))
}

/// Lists an entity's timers, and then the sends for each receiver in their order.
pub(crate) fn pending(node: &Cluster, payload: &Payload) -> Result<Vec<PendingWork>, RegisterError> {
    let record = EntityRecord::parse(payload.schema, &payload.bytes)?;
    let work = |id, kind, retry: Option<&RetryState>| PendingWork {
        id,
        kind,
        state: retry.map(|retry| retry.at_ms.map_or(TaskState::Failed, TaskState::Scheduled)),
        attempts: retry.map_or(0, |retry| retry.attempts),
        error: retry.and_then(|retry| retry.error.clone()),
    };

    let mut pending = Vec::new();
    for timer in &record.timers {
        pending.push(work(timer.id, WorkKind::Timer { name: timer.name.clone() }, Some(&timer.retry)));
    }
    for queue in &record.outbox {
        let Address { kind, key } = &queue.receiver;
        let methods = EntityHost::kind(node, kind).ok();
        let sends = queue.sends.iter().map(|send| &send.invocation).enumerate();
        for (place, send) in sends.filter(|(_, send)| !send.is_cancelled()) {
            let call = methods.and_then(|methods| methods.describe(send));
            let kind = WorkKind::Send { entity: kind.clone(), key: key.clone(), method: send.method, call };
            pending.push(work(send.id, kind, (place == 0).then_some(&queue.retry)));
        }
    }
    Ok(pending)
}

/// Makes the failing timers and sends due, or the one with `id`. Returns whether there was any.
pub(crate) async fn retry(
    node: &Cluster,
    kind: &str,
    key: &str,
    id: Option<u128>,
) -> Result<bool, RegisterError> {
    act(node, Address::new(kind, key), EntityAction::Retry, id).await
}

/// Drops the failed timers and sends, or the one with `id`. Returns whether there was any.
pub(crate) async fn cancel(
    node: &Cluster,
    kind: &str,
    key: &str,
    id: Option<u128>,
    with_backlog: bool,
) -> Result<bool, RegisterError> {
    act(node, Address::new(kind, key), EntityAction::Cancel { with_backlog }, id).await
}

async fn act(
    node: &Cluster,
    address: Address,
    action: EntityAction,
    id: Option<u128>,
) -> Result<bool, RegisterError> {
    // A host of the previous release would ignore the id, and act on all failing work.
    if id.is_some() && !node.is_finalized() {
        let why = "naming a single timer or send needs a finalized cluster: run `cluster finalize`";
        return Err(RegisterError::NotUpgraded(why.into()));
    }
    if id == Some(0) {
        return Ok(false);
    }

    let reply = route::ask(node, address, action, id.unwrap_or(0), TIMEOUT_DEFAULT).await?;
    Ok(matches!(reply, HostReply::Acted(true)))
}

/// Sorts failed work first, and then the work that waits for a retry.
fn urgency(retry: &RetryState) -> (bool, Option<u64>) {
    (retry.error.is_none(), retry.at_ms)
}

impl EntityRecord {
    pub(super) fn retry_failing(&mut self, id: Option<u128>) -> bool {
        let timers = self.timers.iter_mut().map(|timer| (Some(timer.id), &mut timer.retry));
        let sends = self
            .outbox
            .iter_mut()
            .map(|queue| (queue.sends.first().map(|send| send.invocation.id), &mut queue.retry));

        let mut has_any = false;
        for (own, retry) in timers.chain(sends) {
            if retry.error.is_some() && (id.is_none() || own == id) {
                *retry = RetryState::at(0);
                has_any = true;
            }
        }
        has_any
    }

    /// Without an id, drops all work that has used its attempts. If there is none, it drops the work that a listing shows,
    /// unless that only waits for an unreachable receiver.
    pub(super) fn cancel_work(&mut self, id: Option<u128>, with_backlog: bool) -> bool {
        let timers = self.timers.iter().map(|timer| (timer.id, &timer.retry));
        let sends =
            self.outbox.iter().filter_map(|queue| Some((queue.sends.first()?.invocation.id, &queue.retry)));
        let work = timers.chain(sends);

        let mut ids: Vec<u128> = match id {
            Some(id) => vec![id],
            None => work.clone().filter(|(_, retry)| retry.at_ms.is_none()).map(|(id, _)| id).collect(),
        };
        if ids.is_empty() {
            let shown = work.min_by_key(|(_, retry)| urgency(retry));
            ids.extend(
                shown.filter(|(_, retry)| retry.attempts > 0 && retry.error.is_some()).map(|(id, _)| id),
            );
        }
        ids.sort_unstable();
        self.drop_work(&|id| ids.binary_search(&id).is_ok(), with_backlog)
    }

    fn drop_work(&mut self, is_chosen: &dyn Fn(u128) -> bool, with_backlog: bool) -> bool {
        let mut has_any = self.timers.extract_if(.., |timer| is_chosen(timer.id)).count() > 0;
        for queue in &mut self.outbox {
            let is_next = |send: &Invocation| is_chosen(send.id) && !send.is_cancelled();
            let Some(first) = queue.sends.iter().position(|send| is_next(&send.invocation)) else { continue };
            let end = if with_backlog { queue.sends.len() } else { first + 1 };
            has_any = true;

            // The receiver's receipt may name a later send. Without that id, the sends before it would run again.
            match first {
                0 => queue.remove_prefix(end),
                _ => queue.sends[first..end].iter_mut().for_each(|send| send.invocation.cancel()),
            }
        }
        self.outbox.retain(|queue| !queue.sends.is_empty());
        has_any
    }
}
