//! Hinted handoff: a hint names a slot, and its item goes to the slot's current occupant.
//!
//! A hint is written in the same commit as its row. It is removed only after its item is durable on the slot's whole write
//! set, and only if the hint row still has the value that was read before the item was. Every hinted write changes that
//! value, so a write that arrives during a delivery keeps its hint. Comparing the item instead would not work, since it also
//! changes for other reasons. A removal need not be durable: a hint that reappears is delivered again. The local replica of
//! the item is removed by another worker, whose long scans would delay the hints that queries wait for: see [`strays`].
//!
//! Walks over the hints run at startup, when a peer comes up, and periodically while any are left, because a hinted write has
//! fewer replicas on its owners until then. A walk delivers to each node independently, in batches: see [`batch`].

pub mod batch;
mod strays;

pub(super) use strays::look_again;
pub use strays::run as run_stray_cleanup;

use super::{
    pieces,
    refill::slice::{self, SliceRange},
};
use crate::{
    anti_entropy::compare::Source,
    dispatch::{Outgoing, Reach, Shared},
    env::Backoff,
    quorum::{Quorum, ReadRule},
    reply::ReplyTo,
    request::read::{self, ReadSpec},
    ring::{Occupant, Partition},
    store::{
        Peek, RowKey, Store, StoreError,
        row::{Body, Row},
    },
    table_pages::TablePages,
    topology::Topology,
    vnode::{
        Digest, SlotOf,
        master::{HintRemoval, absorb_body, core_message},
        service::{hints_table, items_table},
    },
    worker_names,
};
use bytes::Bytes;
use futures_util::future::{Either, select};
use rondel_proto::frame::{Head, flags};
use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

/// Pause between walks while hints or stray replicas are left.
const WALK_PERIOD: Duration = Duration::from_secs(5);
/// Pause after many walks that have left hints, while requests wait. Without it, queries would flood an owner that refuses its hints.
pub const AWAITED_WALK_PERIOD: Duration = Duration::from_secs(1);
/// The first such pause is short. Usually a hint has only arrived during the walk, or its owner was still starting.
const AWAITED_WALK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(25), AWAITED_WALK_PERIOD);
/// Pause between walks when no hints are known. These walks only catch unnoticed leftovers.
pub const IDLE_WALK_PERIOD: Duration = Duration::from_secs(60);
const SLICE_ROWS_MAX: usize = 256;
const SLICE_BYTES_MAX: usize = 1 << 20;
/// Concurrent deliveries of single hints.
const DELIVERIES_MAX: usize = 32;
/// Timeout for one delivery.
const DELIVERY_DEADLINE: Duration = Duration::from_secs(10);

/// The slowest delivery that is worth completing. A timeout would only send the same bytes again.
const DELIVERY_BYTES_PER_S_MIN: u64 = 20 << 10;

fn delivery_timeout(body: &[u8]) -> Duration {
    DELIVERY_DEADLINE + Duration::from_secs(body.len() as u64 / DELIVERY_BYTES_PER_S_MIN)
}

/// Runs hinted handoff for the lifetime of the node.
pub async fn run(shared: Arc<Shared>) {
    let mut backoff = AWAITED_WALK_BACKOFF;
    loop {
        let left = shared.topology().is_none() || walk(&shared).await;
        rest(&shared, left, &mut backoff).await;
    }
}

/// Waits until the next walk is due. It also polls for new hints: a slow node gets hints without ever being marked
/// down, so it never triggers a walk by coming up.
async fn rest(shared: &Arc<Shared>, left: bool, backoff: &mut Backoff) {
    if !left {
        backoff.reset();
    }
    let pause = if left { backoff.next_pause() } else { Duration::ZERO };

    let idle_until = shared.env.now() + if left { WALK_PERIOD } else { IDLE_WALK_PERIOD };
    let earliest = shared.env.now() + pause;
    let mut awaited = pin!(async {
        shared.handoff.hints_awaited.notified().await;
        shared.env.sleep_until(earliest).await;
    });

    loop {
        let due = pin!(shared.handoff.hints_due.notified());
        let woken = shared.env.timeout(WALK_PERIOD, select(due, &mut awaited)).await;

        // The hints that earlier walks have left were probably for the peer that is back.
        if matches!(woken, Ok(Either::Left(_))) {
            backoff.reset();
        }
        if woken.is_ok() || !shared.handoff.hints.is_empty() || shared.env.now() >= idle_until {
            return;
        }
    }
}

/// Counts the stored hints before this node reports them to peers. Retries until the store responds.
pub async fn count(shared: &Arc<Shared>, topology: &Arc<Topology>) {
    loop {
        let mut left = BTreeMap::new();
        let mut counted = true;
        for service in shared.master.in_use(topology) {
            let walk = HintWalk { shared: shared.clone(), topology: topology.clone(), service };
            counted &= walk.count(&mut left).await.is_ok();
        }
        if counted {
            // Hints written from now on are added, even if this scan has already counted them.
            left.into_iter().for_each(|(slot, left)| shared.handoff.hints.found(slot, left));
            return;
        }
        shared.env.sleep(WALK_PERIOD).await;
    }
}

/// Delivers all deliverable hints, and then wakes stray cleanup. Returns whether hints are left.
async fn walk(shared: &Arc<Shared>) -> bool {
    let worker = shared.env.worker(worker_names::HINTED_HANDOFF);
    let outcome = worker.watch(batch::deliver_all(shared)).await;
    shared.handoff.strays_due.notify_one();

    // A node that is out of service has already reported the cause.
    if shared.withdrawn().is_none() {
        worker.report(&outcome);
    }
    outcome.is_err() || !shared.handoff.hints.is_empty()
}

pub struct HintWalk {
    pub shared: Arc<Shared>,
    pub topology: Arc<Topology>,
    pub service: usize,
}

/// A hint row, with the value that it had when it was read.
pub struct Hint {
    pub row: RowKey,
    pub value: Bytes,
    pub slot: u8,
    pub item: RowKey,
}

/// A local replica, decoded for delivery.
pub struct LocalReplica {
    pub n: u8,
    item: Bytes,
    digest: Digest,
}

/// Why no replica of a hinted item was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NoCopy {
    /// Every node that was asked has answered, and has no such item.
    Absent,
    /// A node could not be asked, or can't read its replica.
    Unavailable,
}

impl HintWalk {
    async fn count(&self, left: &mut BTreeMap<SlotOf, u64>) -> Result<(), StoreError> {
        let mut pages =
            TablePages::all(hints_table(self.code())).with_page_size(SLICE_ROWS_MAX, SLICE_BYTES_MAX);
        while let Some(slice) = pages.next_unpaced(&**self.store()).await? {
            for hint in slice.into_iter().filter_map(|(row, value)| self.hint(row, value)) {
                let partition = self.topology.partition(hint.item.position);
                *left.entry((partition, hint.slot)).or_default() += 1;
            }
        }
        Ok(())
    }

    fn hint(&self, row: RowKey, value: Bytes) -> Option<Hint> {
        let (&slot, _) = row.key.split_first()?;
        let item =
            RowKey { table: items_table(self.code()), position: row.position, key: row.key.slice(1..) };
        Some(Hint { row, value, slot, item })
    }

    /// Delivers one hinted item to its slot. Returns the slot, and whether the hint was removed.
    async fn deliver(&self, reach: &Reach, hint: Hint) -> (SlotOf, bool) {
        let partition = self.topology.partition(hint.item.position);
        let slot_of = (partition, hint.slot);
        let Some(targets) = self.reachable_targets(reach, partition, hint.slot) else {
            return (slot_of, false);
        };
        // The hint was read before the item, so any later hinted write changes the hint row.
        let copy = match self.copy(&hint.item, hint.slot).await {
            Ok(copy) => copy,
            // Nothing is left to deliver, and the hint would keep its slot stale for ever.
            Err(NoCopy::Absent) => return (slot_of, self.remove_hint(partition, hint).await),
            Err(NoCopy::Unavailable) => return (slot_of, false),
        };
        for target in targets {
            if !self.push(partition, target, &hint.item, &copy).await {
                return (slot_of, false);
            }
        }
        if self.mark_stray(partition, &hint.item, &copy).is_err() {
            return (slot_of, false);
        }
        (slot_of, self.remove_hint(partition, hint).await)
    }

    /// Returns the other nodes that must receive a slot's hinted items, or `None` if one of them is down.
    fn reachable_targets(&self, reach: &Reach, partition: Partition, slot: u8) -> Option<Vec<Occupant>> {
        let entry = self.topology.slots(partition).slots.get(usize::from(slot))?;
        let targets: Vec<Occupant> =
            entry.write_set().filter(|member| *member != self.topology.me()).collect();
        targets.iter().all(|target| reach.up(target.node)).then_some(targets)
    }

    pub async fn remove_hint(&self, partition: Partition, hint: Hint) -> bool {
        let (reply, answer) = ReplyTo::channel();
        self.shared.master.remove_hint(HintRemoval {
            service: self.service,
            partition,
            at: hint.row,
            expected: hint.value,
            deadline: self.shared.env.now() + DELIVERY_DEADLINE,
            reply,
        });
        let removed = answer.was_done().await;
        if removed {
            self.shared.metrics.hints_delivered.increment(1);
        }
        removed
    }

    /// Sends an item to an occupant. Returns whether the occupant then holds it durably.
    async fn push(&self, partition: Partition, to: Occupant, at: &RowKey, copy: &LocalReplica) -> bool {
        let Self { shared, topology, service } = self;
        let slots = topology.slots(partition).written_slots(to, usize::from(topology.replicas()));
        let deadline = || shared.env.now() + delivery_timeout(&copy.item);

        // An offer fails if the item has come from another node, or the occupant runs an earlier release.
        if to.node != shared.me && shared.master.oversized().is_oversized(copy.item.len()) {
            let owner = Source { node: to.node, slots };
            if pieces::offer(shared, topology, owner, *service, (at, &copy.item), deadline()).await.is_ok() {
                return true;
            }
        }

        let head = Head {
            flags: flags::REPAIR | flags::KNOWN,
            slots,
            ver: topology.ver(partition),
            position: at.position,
            ..shared.head(*service, core_message::ABSORB)
        };
        let body = absorb_body(copy.n, &copy.item);
        let outgoing = Outgoing { head, key: at.key.clone(), body, deadline: deadline() };
        shared.ask_bulk(to.node, *service, outgoing).await.is_ok()
    }

    async fn copy(&self, at: &RowKey, slot: u8) -> Result<LocalReplica, NoCopy> {
        let row = self.row(at).await.map_err(|_| NoCopy::Unavailable)?;
        // A hint that is newer than its item can survive the loss of the item's data file.
        let Some(bytes) = row else { return self.copy_of_an_owner(at, slot).await };

        let copy = match self.decode(at, &bytes) {
            Some(copy) => Some(copy),
            // An intact row may hold a write that no other replica has, so its hint waits for a program that can read it.
            None if Row::decode(at, &bytes).is_ok_and(|row| matches!(row.body, Body::Item(_)))
                && self.shared.master.services[self.service].layouts.earlier_shapes().next().is_some() =>
            {
                None
            }
            None => self.copy_of_others(at, &bytes).await,
        };
        copy.ok_or(NoCopy::Unavailable)
    }

    /// Reads a local row.
    async fn row(&self, at: &RowKey) -> Result<Option<Bytes>, StoreError> {
        match self.store().peek(at) {
            Peek::Known(bytes) => Ok(bytes),
            Peek::Unknown => Ok(self.store().read(vec![at.clone()]).await?.pop().flatten()),
        }
    }

    /// Fetches an item that belongs in `slot`, with its n_val, from another owner.
    async fn copy_of_an_owner(&self, at: &RowKey, slot: u8) -> Result<LocalReplica, NoCopy> {
        let partition = self.topology.partition(at.position);
        let owners = self.topology.slots(partition).slots.iter().flat_map(|entry| entry.write_set());
        let mut cause = NoCopy::Absent;
        for owner in owners.filter(|owner| *owner != self.topology.me()) {
            match self.copy_on(owner, at, slot).await {
                Ok(copy) => return Ok(copy),
                Err(NoCopy::Absent) => {}
                Err(NoCopy::Unavailable) => cause = NoCopy::Unavailable,
            }
        }
        Err(cause)
    }

    async fn copy_on(&self, owner: Occupant, at: &RowKey, slot: u8) -> Result<LocalReplica, NoCopy> {
        let service = self.service;
        let partition = self.topology.partition(at.position);
        let source = Source::owner(&self.topology, partition, owner);
        let wanted = SliceRange { service, partition, first: at.position, last: at.position, slot };

        // The keys of a group share a position, and may fill many slices.
        let mut after = None;
        loop {
            let slice = slice::ask(&self.shared, &self.topology, source, wanted, after.as_ref()).await;
            let slice = slice.map_err(|_| NoCopy::Unavailable)?;
            if let Some(found) = slice.copies.into_iter().find(|copy| copy.key == at.key) {
                let digest = (self.shared.master.services[service].digest)(&at.key, &found.item);
                let digest = digest.map_err(|_| NoCopy::Unavailable)?;
                return Ok(LocalReplica { n: found.n, item: found.item, digest });
            }
            if slice.lost.iter().flatten().any(|keys| keys.contains(at)) {
                return Err(NoCopy::Unavailable);
            }

            after = slice.next.filter(|(_, key)| *key < at.key);
            if after.is_none() {
                return Err(NoCopy::Absent);
            }
        }
    }

    /// Reads a locally corrupt item from the other replicas; otherwise its hint could never be delivered. If this node
    /// is an owner, the read also repairs its row.
    pub async fn copy_of_others(&self, at: &RowKey, unreadable: &Bytes) -> Option<LocalReplica> {
        let replicas = self.topology.replicas();
        // Too large an n_val would send the item to nodes that do not own it. The n_val in the corrupt row is better
        // than none.
        let said = || Row::decode_sound(unreadable).ok().map(|row| row.n_val);
        let of_owner = self.copy_of_an_owner(at, 0).await.ok().map(|copy| copy.n);
        let n = of_owner.or_else(said).filter(|n| (1..=replicas).contains(n)).unwrap_or(replicas);
        let spec = ReadSpec {
            service: self.service,
            at: at.clone(),
            quorum: Quorum::majority(n),
            rule: ReadRule { notfound_ok: true, basic_quorum: false },
            deadline: self.shared.env.now() + DELIVERY_DEADLINE,
        };
        let found = read::read(&self.shared, &self.topology, spec).await.ok()?;
        let item = found.item.filter(|_| found.service == self.service)?;
        let digest = (self.shared.master.services[self.service].digest)(&at.key, &item).ok()?;
        Some(LocalReplica { n, item, digest })
    }

    fn decode(&self, at: &RowKey, bytes: &Bytes) -> Option<LocalReplica> {
        match self.shared.master.services[self.service].row(at, bytes, false) {
            Ok(Row { n_val, body: Body::Item(item), .. }) => {
                let digest = (self.shared.master.services[self.service].digest)(&at.key, &item).ok()?;
                Some(LocalReplica { n: n_val, item, digest })
            }
            Ok(_) => None,
            Err(error) => {
                tracing::warn!(row = ?at, %error, "cannot read a hinted row");
                None
            }
        }
    }

    pub fn store(&self) -> &Arc<dyn Store> {
        self.shared.store(self.shared.master.services[self.service].storage)
    }

    fn reach(&self) -> Reach {
        self.shared.reach_to_hand_over(self.code())
    }

    fn code(&self) -> u32 {
        self.shared.master.services[self.service].code
    }
}
