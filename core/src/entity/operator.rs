//! An entity's timer and sends as an operator sees them: one task, whose name is the key.

use super::{
    message::{EntityAction, HostReply},
    record::{Address, EntityRecord, RetryState},
    route::{self, TIMEOUT_DEFAULT},
};
use crate::{Cluster, caspaxos::Payload, register::RegisterError, task::record::Record};

/// The index field of the entities whose timer or send has used all its attempts.
pub(crate) const FAILED: &[u8] = b"\xff\xffrondel/failed";

/// Describes the work that most needs attention, if the entity has any.
pub(crate) fn as_task(payload: &Payload) -> Option<Record> {
    let record = EntityRecord::parse(payload.schema, &payload.bytes).ok()?;
    let worst = record.retries().min_by_key(|retry| (retry.error.is_none(), retry.at_ms))?;
    let sends: usize = record.outbox.iter().map(|queue| queue.sends.len()).sum();
    let error = worst.error.as_ref().map(|error| {
        if sends > 1 { format!("{error} ({sends} sends are undelivered)") } else { error.clone() }
    });
    Some(Record::without_payload(worst.at_ms, worst.attempts, error))
}

/// Returns whether the entity had a failing timer or send, which is now due.
pub(crate) async fn retry(node: &Cluster, kind: &str, key: &str) -> Result<bool, RegisterError> {
    act(node, Address::new(kind, key), EntityAction::Retry).await
}

/// Returns whether the entity had a failing timer or send, which is now dropped.
pub(crate) async fn cancel(
    node: &Cluster,
    kind: &str,
    key: &str,
    with_backlog: bool,
) -> Result<bool, RegisterError> {
    act(node, Address::new(kind, key), EntityAction::Cancel { with_backlog }).await
}

async fn act(node: &Cluster, address: Address, action: EntityAction) -> Result<bool, RegisterError> {
    Ok(matches!(route::ask(node, address, action, TIMEOUT_DEFAULT).await?, HostReply::Acted(true)))
}

impl EntityRecord {
    pub(super) fn retry_failing(&mut self) -> bool {
        let timer = self.timer.iter_mut().map(|timer| &mut timer.retry);
        let retries = timer.chain(self.outbox.iter_mut().map(|queue| &mut queue.retry));

        let mut has_any = false;
        for retry in retries.filter(|retry| retry.error.is_some()) {
            *retry = RetryState::at(0);
            has_any = true;
        }
        has_any
    }

    /// Keeps the sends that only wait for an unreachable receiver.
    pub(super) fn cancel_failing(&mut self, with_backlog: bool) -> bool {
        let has_any = self.retries().any(|retry| retry.attempts > 0);

        self.timer.take_if(|timer| timer.retry.attempts > 0);
        self.outbox
            .iter_mut()
            .filter(|queue| queue.retry.attempts > 0)
            .for_each(|queue| queue.remove_prefix(if with_backlog { queue.sends.len() } else { 1 }));
        self.outbox.retain(|queue| !queue.sends.is_empty());
        has_any
    }
}
