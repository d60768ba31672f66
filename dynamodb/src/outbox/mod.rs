//! Outboxes: how an item's changes reach its table's global indexes and stream.
//!
//! The duty is in the item's row, and in the index of rows with an outbox. Hints only spare a courier the wait for the next
//! scan of that index. Any number of nodes may deliver the same outbox at once.

mod courier;
mod pointers;
mod pressure;
mod publisher;

pub(crate) use courier::CourierVnode;
#[cfg(test)]
pub(crate) use pointers::SetPointer;
pub(crate) use pointers::{POINTER_LINGER, PointerRow};
pub(crate) use publisher::{AGING, ShardAddress, ShardRow};

use crate::{REQUESTS_AT_ONCE, STREAM_SHARDS, Table, TableError, TableStore, item_row::ItemRow, keys};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rondel_core::proto::boxed;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// The latest writes to each shard that a reader on this node publishes itself. Under load, more would only compete with
/// the courier.
const OWN_WRITES_MAX: usize = 16;
/// A courier has normally published a write by then.
const OWN_WRITE_AGE_MAX: Duration = Duration::from_secs(2);
const CLEANUPS_MAX: usize = 16;

pub(crate) struct OutboxState {
    /// The keys that this node has yet to pass to their couriers.
    hints: Arc<courier::Inbox>,
    backlogs: pressure::Backlogs,
    own_writes: [Mutex<VecDeque<OwnWrite>>; STREAM_SHARDS as usize],
    cleanups: Arc<Semaphore>,
}

struct OwnWrite {
    at: Instant,
    key: Bytes,
}

impl Default for OutboxState {
    fn default() -> Self {
        Self {
            hints: <_>::default(),
            backlogs: <_>::default(),
            own_writes: <_>::default(),
            cleanups: Arc::new(Semaphore::new(CLEANUPS_MAX)),
        }
    }
}

impl TableStore {
    /// Tells an item's courier soon that it has an outbox.
    pub(crate) fn hint(&self, key: &[u8]) {
        self.0.outbox.hints.offer(courier::Destination::of(key), [Bytes::copy_from_slice(key)], true, |_| ());
    }

    /// As [`TableStore::hint`], for a client's write.
    pub(crate) fn note_write(&self, table: &Table, key: &[u8]) {
        self.hint(key);
        if table.stream().is_some() {
            let mut writes = self.0.outbox.own_writes[usize::from(keys::shard_of(key))].lock();
            writes.truncate(OWN_WRITES_MAX - 1);
            writes.push_front(OwnWrite { at: self.env().now(), key: Bytes::copy_from_slice(key) });
        }
    }

    /// Publishes this node's recent writes to a shard, since tests of applications read a stream right after a write.
    pub(crate) async fn publish_own_writes(&self, address: ShardAddress) {
        let mut recent = BTreeSet::new();
        self.0.outbox.own_writes[usize::from(address.shard % STREAM_SHARDS)].lock().retain(|write| {
            let is_of_table = keys::leading_number(&write.key) == address.table;
            if is_of_table && self.env().now() < write.at + OWN_WRITE_AGE_MAX {
                recent.insert(write.key.clone());
            }
            !is_of_table
        });

        if !recent.is_empty() {
            // After a failure, the courier publishes them.
            _ = self
                .env()
                .timeout(OWN_WRITE_AGE_MAX, self.publish(address, recent.into_iter().collect()))
                .await;
        }
    }

    /// Delivers all that the outboxes of these items hold now. An item that fails does not keep the others from it.
    #[boxed]
    pub(crate) async fn deliver(&self, keys: &[Bytes]) -> Result<(), TableError> {
        let mut outcome = Ok(());
        let mut by_shard = BTreeMap::<ShardAddress, Vec<Bytes>>::new();
        for keys in keys.chunks(REQUESTS_AT_ONCE) {
            let deliveries: Vec<_> = keys.iter().map(|key| self.deliver_notes(key)).collect();
            for (streams, key) in join_all(deliveries).await.into_iter().zip(keys) {
                let (streams, noted) = streams.unwrap_or_else(|error| (BTreeSet::new(), Err(error)));
                outcome = outcome.and(noted);
                for stream in streams {
                    let address =
                        ShardAddress { table: keys::leading_number(key), stream, shard: keys::shard_of(key) };
                    by_shard.entry(address).or_default().push(key.clone());
                }
            }
        }

        for (address, keys) in by_shard {
            outcome = outcome.and(self.publish(address, keys).await);
        }
        outcome
    }

    /// Returns the streams for which an item has records, and the outcome of the update of its pointers.
    async fn deliver_notes(&self, key: &[u8]) -> Result<(BTreeSet<u64>, Result<(), TableError>), TableError> {
        let Some(row) = self.rows::<ItemRow>()?.get(key).await? else { return Ok((BTreeSet::new(), Ok(()))) };
        let streams = row.value.records.iter().map(|record| record.stream).collect();
        Ok((streams, self.update_pointers(key, &row, &[]).await))
    }
}
