//! The hints of a service with replicas: values that a fallback keeps in its store until their owner has merged them.
//!
//! A hint's key is the slot and the entry's key. Its value is the shape hash of the values, and the merge of all that the
//! slot has missed. Only the lane of its position writes it.

use super::{lane::StateLane, message::StateEntry, role::SlotId, state::StateKind};
use crate::{
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{Bits, Partition},
    store::{RowKey, StoreError, Write, until_durable},
    vnode::service::state_hints_table,
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::Notify;

/// An upper bound of the hints for each slot.
#[derive(Default)]
pub(crate) struct HintCounts {
    counts: Mutex<BTreeMap<SlotId, u64>>,
    /// Notified when a slot has got its first hint.
    pub(crate) added: Notify,
}

impl HintCounts {
    pub(crate) fn add(&self, slot: SlotId, hints: u64) {
        let mut counts = self.counts.lock();
        let count = counts.entry(slot).or_default();
        if *count == 0 {
            self.added.notify_one();
        }
        *count += hints;
    }

    /// Subtracts the hints that were counted before a complete delivery began.
    pub(crate) fn delivered(&self, slot: SlotId, hints: u64) {
        let mut counts = self.counts.lock();
        counts.entry(slot).and_modify(|count| *count = count.saturating_sub(hints));
        counts.retain(|_, count| *count > 0);
    }

    /// Returns the counts for the ring `bits`. Any child of a partition may have its hints.
    pub(crate) fn in_ring(&self, bits: Bits) -> BTreeMap<SlotId, u64> {
        let mut counts = self.counts.lock();
        for (id, count) in Vec::from_iter(counts.extract_if(.., |id, _| id.partition.bits() < bits)) {
            let share = count.div_ceil(id.partition.overlapping(bits).len() as u64);
            for partition in id.partition.overlapping(bits) {
                *counts.entry(SlotId { partition, ..id }).or_default() += share;
            }
        }
        counts.clone()
    }
}

/// Returns a hint's entry, or `None` if the hint is corrupt or its value has another type than this program's.
pub(crate) fn decode_hint(kind: &StateKind, at: &RowKey, hint: &[u8]) -> Option<StateEntry> {
    let value = hint.strip_prefix(&kind.shape.to_le_bytes()).filter(|value| (kind.check)(value).is_ok())?;
    Some(StateEntry { position: at.position, key: at.key.get(1..)?.to_vec(), value: Some(value.to_vec()) })
}

impl StateLane {
    /// Stores entries for a slot whose owner has not taken them, and replies once they are durable.
    pub(super) async fn keep_hints(&mut self, slot: u8, entries: Vec<StateEntry>, reply: ReplyTo) {
        let store = self.host.context.durable.clone();
        match self.write_hints(slot, entries).await {
            Ok(lsn) => drop(self.host.env().spawn("hint-sync", async move {
                reply.send(until_durable(&*store, lsn).await.map(|()| Bytes::new()).map_err(store_failure));
            })),
            Err(failure) => reply.send(Err(failure)),
        }
    }

    async fn write_hints(
        &mut self,
        slot: u8,
        entries: Vec<StateEntry>,
    ) -> Result<crate::store::Lsn, Failure> {
        let host = self.host.clone();
        let store = &host.context.durable;
        let bits =
            self.topology.as_ref().ok_or_else(|| Failure::new(FailureCode::NotReady))?.placement().bits;
        let row_of = |entry: &StateEntry| RowKey {
            table: state_hints_table(host.of().code),
            position: entry.position,
            key: [&[slot], &entry.key[..]].concat().into(),
        };
        let rows = Vec::from_iter(entries.iter().map(row_of));
        let held = store.read(rows.clone()).await.map_err(store_failure)?;

        let mut writes = Vec::new();
        for ((at, held), entry) in rows.into_iter().zip(held).zip(entries) {
            let Some(mut value) = entry.value else { continue };
            if let Some(held) = held.and_then(|held| decode_hint(&host.kind, &at, &held)?.value) {
                value = host.merge(&held, &value)?;
            }
            writes.push(Write {
                at,
                value: Some([&host.kind.shape.to_le_bytes(), &value[..]].concat().into()),
            });
        }

        // A delivery that began before the write must leave the count above zero.
        let partitions = Vec::from_iter(writes.iter().map(|write| Partition::of(write.at.position, bits)));
        let lsn = store.apply(writes).map_err(store_failure)?;
        host.context.metrics.hints_written.increment(partitions.len() as u64);
        partitions.into_iter().for_each(|partition| self.board.hints.add(SlotId { partition, slot }, 1));
        Ok(lsn)
    }

    /// Removes delivered hints. One that has changed since stands for a newer write.
    pub(super) async fn forget_hints(&mut self, delivered: Vec<(RowKey, Bytes)>) -> Outcome {
        let store = self.host.context.durable.clone();
        let held =
            store.read(delivered.iter().map(|(at, _)| at.clone()).collect()).await.map_err(store_failure)?;

        let unchanged =
            delivered.into_iter().zip(held).filter(|((_, sent), held)| held.as_ref() == Some(sent));
        let removals = unchanged.map(|((at, _), _)| Write { at, value: None }).collect();
        store.apply_lazily(removals).map(|_| Bytes::new()).map_err(store_failure)
    }
}

fn store_failure(error: StoreError) -> Failure {
    Failure::because(FailureCode::StoreFailed, error)
}
