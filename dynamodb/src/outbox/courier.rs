//! Couriers: one node for each shard delivers the outboxes, so that records share batches and publishers rarely compete.
//! Each table has its own queue and task there.

use crate::{
    TableError, TableStore,
    item_row::{ItemRow, PENDING},
    keys,
    store::OUTBOX_WORKER,
};
use bytes::Bytes;
use futures_util::future::join;
use rondel_core::{
    courier::{self, DeliveryOutcome, QueueStep},
    message,
    proto::{Msg, boxed, id::Position},
    request::{IndexEntry, IndexRange},
    ring::Partition,
    vnode::{BoxError, Ctx, Handle, Refusal, Registry, Stateless, Vnode},
};
use std::{sync::Arc, time::Duration};

const BATCH_KEYS: usize = 128;
/// A courier is behind if a batch of at least this many keys has taken this long.
const SLOW_BATCH_KEYS: usize = 16;
const SLOW_BATCH: Duration = Duration::from_millis(500);
/// The pause after a batch that was not full, in which the next one gathers.
const GATHER_PAUSE: Duration = Duration::from_millis(100);
const HINT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node scans its own rows, and how long it leaves an outbox to the hint of its write.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// How often one node asks majorities, for the outboxes that a first owner has missed.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);

/// The keys of items that may have an outbox. The note says that the courier is behind.
pub(crate) type Inbox = courier::Inbox<Destination, Bytes, bool>;
type Deliveries = courier::Deliveries<Destination, Bytes, bool>;

/// The items of one table in one shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    table: u64,
    shard: u8,
}

/// Receives hints. Its key is the number of a shard.
pub(crate) struct CourierVnode(Arc<Inbox>);

#[message(id = 1, reply = (), released = none)]
struct Hint {
    keys: Vec<Vec<u8>>,
}

/// As [`Hint`], in a finalized cluster. The reply is the number of keys that wait, if the courier is behind.
#[message(id = 2, reply = u32, released = none)]
struct Deliver {
    keys: Vec<Vec<u8>>,
}

impl Destination {
    pub(super) fn of(item_key: &[u8]) -> Self {
        Self { table: keys::leading_number(item_key), shard: keys::shard_of(item_key) }
    }
}

impl CourierVnode {
    /// Queues keys, and returns the backlog at the last one.
    fn receive(&self, keys: Vec<Vec<u8>>) -> u32 {
        let mut backlog = 0;
        for key in keys {
            let mut is_behind = false;
            let load = self.0.offer(Destination::of(&key), [key.into()], true, |note| is_behind = *note);
            backlog = if is_behind { u32::try_from(load.waiting).unwrap_or(u32::MAX) } else { 0 };
        }
        backlog
    }
}

impl Stateless for CourierVnode {}

impl Vnode for CourierVnode {
    const NAME: &'static str = "ddb-couriers";

    type Config = Arc<Inbox>;

    fn open(inbox: &Arc<Inbox>, _: Partition) -> Result<Self, BoxError> {
        Ok(Self(inbox.clone()))
    }

    fn messages(on: &mut Registry<Self>) {
        on.on::<Hint>().on::<Deliver>();
    }

    fn position(key: &[u8]) -> Position {
        keys::shard_position(key.first().copied().unwrap_or_default())
    }
}

impl Handle<Hint> for CourierVnode {
    fn handle(&mut self, hint: &Msg<Hint>, _: &mut Ctx<'_, ()>) -> Result<(), Refusal> {
        self.receive(hint.to_owned().keys);
        Ok(())
    }
}

impl Handle<Deliver> for CourierVnode {
    fn handle(&mut self, deliver: &Msg<Deliver>, _: &mut Ctx<'_, ()>) -> Result<u32, Refusal> {
        Ok(self.receive(deliver.to_owned().keys))
    }
}

impl TableStore {
    /// Sends this node's hints, and delivers the outboxes that it is told of.
    #[boxed]
    pub(crate) async fn run_couriers(&self) {
        let couriers = self.cluster().service::<CourierVnode>();
        let sender = self.clone();
        let courier = self.clone();
        join(
            self.0.outbox.hints.run(self.env(), OUTBOX_WORKER, move |queue| sender.clone().send_hints(queue)),
            couriers.config().run(self.env(), OUTBOX_WORKER, move |queue| courier.clone().run_courier(queue)),
        )
        .await;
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
                let _ = self.env().worker(OUTBOX_WORKER).run_pass(self.survey()).await;
            }
        };
        join(own, survey).await;
    }

    async fn send_hints(self, queue: Arc<Deliveries>) {
        let couriers = self.cluster().service::<CourierVnode>();
        let destination = *queue.destination();
        while let Some(batch) = self.next_batch(&queue).await {
            let keys = batch.iter().map(|key| key.to_vec()).collect();
            let shard = [destination.shard];
            let backlog = match self.cluster().is_finalized() {
                true => couriers
                    .one(shard, Deliver { keys })
                    .n(1)
                    .deadline(HINT_TIMEOUT)
                    .await
                    .map(|reply| reply.to_owned()),
                false => couriers.one(shard, Hint { keys }).n(1).deadline(HINT_TIMEOUT).await.map(|_| 0),
            };

            match backlog {
                Ok(backlog) => self.0.outbox.backlogs.report(destination, backlog, self.env().now()),
                Err(_) => _ = couriers.config().offer(destination, batch.clone(), true, |_| ()),
            }
            self.end_batch(&queue, batch, GATHER_PAUSE / 2).await;
        }
    }

    async fn run_courier(self, queue: Arc<Deliveries>) {
        while let Some(batch) = self.next_batch(&queue).await {
            let began = self.env().now();
            let delivered = self.env().worker(OUTBOX_WORKER).run_pass(self.deliver(&batch)).await;

            // An index that is unavailable must not make its table so.
            let is_slow = batch.len() >= SLOW_BATCH_KEYS && self.env().now() > began + SLOW_BATCH;
            queue.with_note(|is_behind| *is_behind = is_slow && delivered.is_ok());
            self.end_batch(&queue, batch, GATHER_PAUSE).await;
            if delivered.is_err() {
                self.env().sleep(GATHER_PAUSE).await;
            }
        }
    }

    /// Returns the keys that wait, or `None` if the task must end.
    async fn next_batch(&self, queue: &Deliveries) -> Option<Vec<Bytes>> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_KEYS {
            match queue.step(self.env().now()) {
                QueueStep::Deliver { key, .. } => batch.push(key),
                QueueStep::Wait(_) if batch.is_empty() => queue.arrived().await,
                QueueStep::Wait(_) => break,
                QueueStep::Empty => return None,
            }
        }
        Some(batch)
    }

    /// A batch does not tell which of its keys have failed, so the scan brings those again.
    async fn end_batch(&self, queue: &Deliveries, batch: Vec<Bytes>, pause: Duration) {
        let is_full = batch.len() == BATCH_KEYS;
        batch.into_iter().for_each(|key| queue.finish(key, DeliveryOutcome::Drained, self.env().now()));
        if !is_full {
            self.env().sleep(pause).await;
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
