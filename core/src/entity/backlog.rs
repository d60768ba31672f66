//! What an operator's gauges show of a type of entity: its largest state, and its outboxes.
//!
//! An outbox whose deliveries succeed has an instance, which reports it. The others are in an index, since their instances end.

use super::{
    host::EntityHost,
    record::{EntityRecord, Invocation},
};
use crate::{Cluster, register::RegisterError, request::IndexRange, vnode::Index};
use bytes::{Buf as _, Bytes};
use rondel_proto::Msg;
use std::time::Duration;

/// The index field of the entities with a send whose last try has failed. The term is the time of the oldest such send, and the
/// number of all sends.
const STALLED: &[u8] = b"\xff\xffrondel/stalled";
/// The index field of the methods that stalled sends name. The term is the method's number and shape, and the receiver's type.
const AWAITED_METHODS: &[u8] = b"\xff\xffrondel/methods";
const METHODS_MAX: usize = 256;

/// The extremes among the entities of one type: see [`UntypedTasks::backlog`](crate::task::UntypedTasks::backlog).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntityBacklog {
    /// The size of the largest state that is live on this node.
    pub state_bytes: usize,
    /// The length of the longest outbox that is live on this node, or stalled anywhere.
    pub sends: usize,
    /// The age of the oldest send in these outboxes.
    pub send_age: Duration,
    /// The methods that stalled sends name, and that this program lacks.
    pub missing_methods: Vec<MissingMethod>,
}

/// A method that a stored send names, and that this program lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingMethod {
    /// The receiver's type.
    pub entity: String,
    /// The number of the `#[call]`.
    pub number: u16,
    /// The key of one entity that has such a send.
    pub sender: String,
}

/// The sizes of an instance's committed record.
#[derive(Clone, Copy, Default)]
pub(super) struct RecordSizes {
    state_bytes: usize,
    sends: usize,
    oldest_send_ms: Option<u64>,
}

impl RecordSizes {
    pub(super) fn of(record: &EntityRecord) -> Self {
        Self {
            state_bytes: record.state.as_ref().map_or(0, |state| state.bytes.len()),
            sends: record.sends().count(),
            oldest_send_ms: record.sends().filter_map(|(_, send)| send.sent_ms).min(),
        }
    }
}

impl EntityBacklog {
    fn include(&mut self, sizes: RecordSizes, now_ms: u64) {
        let age_ms = sizes.oldest_send_ms.map_or(0, |sent_ms| now_ms.saturating_sub(sent_ms));
        self.state_bytes = self.state_bytes.max(sizes.state_bytes);
        self.sends = self.sends.max(sizes.sends);
        self.send_age = self.send_age.max(Duration::from_millis(age_ms));
    }
}

/// Adds a record's terms. One of release 0.1.5 has none, so that its entries are the same in both releases.
pub(super) fn index(record: &Msg<EntityRecord>, out: &mut Index) {
    let stalled = || record.outbox.iter().filter(|queue| queue.retry.error.is_some());
    if !record.is_finalized || stalled().next().is_none() {
        return;
    }

    let sends: usize = record.outbox.iter().map(|queue| queue.sends.len()).sum();
    let times = stalled().flat_map(|queue| queue.sends.iter()).filter_map(|send| send.sent_ms.as_ref());
    let oldest_ms = times.map(|sent_ms| sent_ms.to_native()).min().unwrap_or(u64::MAX);
    out.add(STALLED, &[oldest_ms.to_be_bytes(), (sends as u64).to_be_bytes()].concat());

    let mut methods = Vec::new();
    for queue in stalled() {
        for send in queue.sends.iter().map(|send| &send.invocation) {
            let method = (send.method.to_native(), send.shape.to_native(), queue.receiver.kind.as_bytes());
            if method.0 != Invocation::CANCELLED && !methods.contains(&method) {
                methods.push(method);
            }
        }
    }
    for (number, shape, kind) in methods {
        out.add(AWAITED_METHODS, &[&number.to_be_bytes()[..], &shape.to_be_bytes(), kind].concat());
    }
}

pub(crate) async fn survey(node: &Cluster, kind: &str) -> Result<EntityBacklog, RegisterError> {
    let mut backlog = EntityBacklog::default();
    if !node.uses_registers() {
        return Ok(backlog);
    }

    let now_ms = node.env().unix_ms();
    for shard in &node.entity_host().shards {
        for mailbox in shard.mailboxes().iter().filter(|mailbox| mailbox.kind.name == kind) {
            backlog.include(*mailbox.sizes.lock(), now_ms);
        }
    }

    let stalled = node.registers_named::<EntityRecord>(kind).range(&IndexRange::new(STALLED)).await?.entries;
    for mut term in stalled.iter().map(|entry| entry.term.clone()) {
        let oldest_send_ms = term.try_get_u64().ok();
        let sends = term.try_get_u64().ok().and_then(|sends| sends.try_into().ok()).unwrap_or(0);
        backlog.include(RecordSizes { state_bytes: 0, sends, oldest_send_ms }, now_ms);
    }
    if !stalled.is_empty() {
        backlog.missing_methods = missing_methods(node, kind).await?;
    }
    Ok(backlog)
}

async fn missing_methods(node: &Cluster, kind: &str) -> Result<Vec<MissingMethod>, RegisterError> {
    let records = node.registers_named::<EntityRecord>(kind);
    let mut range = IndexRange::new(AWAITED_METHODS).limit(1);
    let mut missing = Vec::new();
    for _ in 0..METHODS_MAX {
        let Some(entry) = records.range(&range).await?.entries.pop() else { break };
        range = range.gt(&entry.term);
        missing.extend(missing_method(node, entry.term, &entry.key));
    }
    Ok(missing)
}

fn missing_method(node: &Cluster, mut term: Bytes, sender: &[u8]) -> Option<MissingMethod> {
    let number = term.try_get_u16().ok()?;
    let shape = term.try_get_u64().ok()?;
    let entity = String::from_utf8_lossy(&term).into_owned();

    let is_known = EntityHost::kind(node, &entity).is_ok_and(|kind| kind.has_method(number, shape));
    (!is_known).then(|| MissingMethod { entity, number, sender: String::from_utf8_lossy(sender).into() })
}
