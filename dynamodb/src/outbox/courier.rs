//! Couriers: one node for each shard delivers the outboxes, so that records share batches and publishers rarely compete.

use crate::{
    STREAM_SHARDS, TableError, TableStore,
    item_row::{ItemRow, PENDING},
    keys, lock,
    store::OUTBOX_WORKER,
};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use rondel_core::{
    message,
    proto::{Msg, boxed, id::Position},
    request::{IndexEntry, IndexRange},
    ring::Partition,
    vnode::{BoxError, Ctx, Handle, Refusal, Registry, Stateless, Vnode},
};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::sync::Notify;

/// The keys that wait in one queue. A scan finds further ones again.
const QUEUED_MAX: usize = 2_048;
const BATCH_KEYS: usize = 256;
/// The pause after a batch that was not full, in which the next one gathers.
const GATHER_PAUSE: Duration = Duration::from_millis(100);
const HINT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node scans its own rows, and how long it leaves an outbox to the hint of its write.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// How often one node asks majorities, for the outboxes that a first owner has missed.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);

/// The keys of items that may have an outbox, by shard.
#[derive(Default)]
pub(crate) struct KeyQueues([KeyQueue; STREAM_SHARDS as usize]);

#[derive(Default)]
struct KeyQueue {
    /// The distinct keys, in their order of arrival.
    keys: Mutex<(VecDeque<Bytes>, BTreeSet<Bytes>)>,
    added: Notify,
}

/// Receives hints. Its key is the number of a shard.
pub(crate) struct CourierVnode(Arc<KeyQueues>);

#[message(id = 1, reply = (), released = none)]
struct Hint {
    keys: Vec<Vec<u8>>,
}

impl KeyQueues {
    pub(super) fn push(&self, key: Bytes) {
        let queue = &self.0[usize::from(keys::shard_of(&key))];
        let (order, distinct) = &mut *lock(&queue.keys);
        if order.len() < QUEUED_MAX && distinct.insert(key.clone()) {
            order.push_back(key);
            queue.added.notify_one();
        }
    }

    async fn next_batch(&self, shard: u8) -> Vec<Bytes> {
        let queue = &self.0[usize::from(shard)];
        while lock(&queue.keys).0.is_empty() {
            queue.added.notified().await;
        }

        let (order, distinct) = &mut *lock(&queue.keys);
        order.drain(..order.len().min(BATCH_KEYS)).inspect(|key| _ = distinct.remove(key)).collect()
    }
}

impl Stateless for CourierVnode {}

impl Vnode for CourierVnode {
    const NAME: &'static str = "ddb-couriers";

    type Config = Arc<KeyQueues>;

    fn open(inbox: &Arc<KeyQueues>, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(inbox.clone()))
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Hint>();
    }

    fn position(key: &[u8]) -> Position {
        keys::shard_position(key.first().copied().unwrap_or_default())
    }
}

impl Handle<Hint> for CourierVnode {
    fn handle(&mut self, hint: &Msg<Hint>, _: &mut Ctx<'_, ()>) -> Result<(), Refusal> {
        hint.keys.iter().for_each(|key| self.0.push(Bytes::copy_from_slice(key)));
        Ok(())
    }
}

impl TableStore {
    /// Sends this node's hints, and delivers the outboxes that it is told of.
    #[boxed]
    pub(crate) async fn run_couriers(&self) {
        let shards: Vec<_> =
            (0..STREAM_SHARDS).map(|shard| join(self.send_hints(shard), self.run_courier(shard))).collect();
        join_all(shards).await;
    }

    /// Finds the outboxes whose hints were lost, or whose delivery has failed.
    #[boxed]
    pub(crate) async fn scan_outboxes(&self) {
        let own = async {
            let mut cursor = None;
            loop {
                self.env().sleep(SCAN_INTERVAL).await;
                // The survey covers the rows that a local scan can't read.
                cursor = self.scan_own(cursor).await.unwrap_or_default();
            }
        };
        let survey = async {
            loop {
                self.env().sleep(SURVEY_INTERVAL).await;
                self.env().worker(OUTBOX_WORKER).report(&self.survey().await);
            }
        };
        join(own, survey).await;
    }

    async fn send_hints(&self, shard: u8) {
        let couriers = self.cluster().service::<CourierVnode>();
        loop {
            let keys = self.0.outbox.hints.next_batch(shard).await;
            let hint = Hint { keys: keys.iter().map(|key| key.to_vec()).collect() };
            if couriers.one([shard], hint).n(1).deadline(HINT_TIMEOUT).await.is_err() {
                keys.iter().for_each(|key| couriers.config().push(key.clone()));
            }
            if keys.len() < BATCH_KEYS {
                self.env().sleep(GATHER_PAUSE / 2).await;
            }
        }
    }

    async fn run_courier(&self, shard: u8) {
        let couriers = self.cluster().service::<CourierVnode>();
        loop {
            let keys = couriers.config().next_batch(shard).await;
            let delivered = self.deliver(&keys).await;
            self.env().worker(OUTBOX_WORKER).report(&delivered);
            if keys.len() < BATCH_KEYS || delivered.is_err() {
                self.env().sleep(GATHER_PAUSE).await;
            }
        }
    }

    async fn scan_own(&self, cursor: Option<IndexEntry>) -> Result<Option<IndexEntry>, TableError> {
        let page =
            self.rows::<ItemRow>()?.query_first_owned(&IndexRange::new(PENDING).after(cursor).query).await?;
        self.hint_overdue(&page.entries);
        Ok(page.cursor())
    }

    async fn survey(&self) -> Result<(), TableError> {
        let slots = self.cluster().serves_key::<CourierVnode>(&[0], 1);
        let mut lag = Duration::ZERO;
        if slots.first().is_some_and(|slot| slot.node == self.cluster().node()) {
            let entries = self.pending_entries().await?;
            self.hint_overdue(&entries);
            lag = self.backlogs_of(&entries).iter().map(|backlog| backlog.lag).max().unwrap_or_default();
        }
        self.0.metrics.outbox_lag_seconds.set(lag);
        Ok(())
    }

    fn hint_overdue(&self, entries: &[IndexEntry]) {
        let now_ms = self.env().unix_ms();
        for entry in entries {
            // A time in the future comes from a clock that was corrected since.
            if Duration::from_millis(now_ms.abs_diff(keys::trailing_number(&entry.term))) >= SCAN_INTERVAL {
                self.hint(&entry.key);
            }
        }
    }
}
