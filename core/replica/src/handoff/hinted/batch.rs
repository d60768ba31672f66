//! Batched hinted handoff: sends a node its items in messages of up to a megabyte, in position order, with several in flight.
//! The receiver answers when all that it accepted is durable.
//!
//! Each node is served independently, so a slow one delays no other. Three kinds of hints are delivered one by one
//! instead: those for a moving slot, which two nodes must receive; those whose item can't be read locally; and those whose
//! item is oversized, and travels in pieces.

use super::{AWAITED_WALK_BACKOFF, DELIVERIES_MAX, Hint, HintWalk, delivery_timeout};
use crate::{
    dispatch::{Outgoing, Shared},
    env::Backoff,
    handoff::turn,
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    ring::{Occupant, Partition},
    store::{Admission, RowKey, RowReader, StoreError},
    table_pages::TablePages,
    topology::Topology,
    vnode::{
        SlotOf,
        master::{RowRequest, core_message, fence},
        service::hints_table,
    },
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{
    StreamExt, TryStreamExt,
    future::{Either, join_all, ready, select},
    stream::{self, FuturesUnordered},
};
use rondel_proto::{
    frame::{Head, flags},
    id::{NodeId, Position},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

/// Partitions delivered to one node concurrently, each with one message in flight.
const PARTITIONS_AT_ONCE: usize = 4;
/// Maximum number and bytes of the hints that are read at once. Each hint becomes a lane job on the receiver.
const HINTS_MAX: usize = 512;
const BYTES_MAX: usize = 1 << 20;
/// Polling interval for nodes that come up during a walk.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Delivers the hints for all nodes that are up, or come up meanwhile.
///
/// Queries may wait for a node's new hints, so its delivery repeats while another node's is slow. Only a node's first
/// delivery lets others repeat, so that two slow nodes can't keep the walk from ending.
pub(super) async fn deliver_all(shared: &Arc<Shared>) -> Result<(), StoreError> {
    let mut under_way = FuturesUnordered::new();
    let mut tried: BTreeSet<NodeId> = BTreeSet::new();
    let mut first_deliveries = 0_usize;
    let mut repeat_at: BTreeMap<NodeId, Instant> = BTreeMap::new();
    let mut pauses: BTreeMap<NodeId, Backoff> = BTreeMap::new();
    let mut is_awaited = false;
    loop {
        if let Some(topology) = shared.topology() {
            let peers = shared.peers();
            let is_up = |node: &NodeId| *node == shared.me || peers.get(node).is_some_and(|peer| peer.up);
            for (node, slots) in by_node(shared, &topology).into_iter().filter(|(node, _)| is_up(node)) {
                let is_first = tried.insert(node);
                let is_due = repeat_at.get(&node).is_some_and(|at| shared.env.now() >= *at);
                if is_first || (is_due && first_deliveries > 0) {
                    repeat_at.remove(&node);
                    first_deliveries += usize::from(is_first);
                    let delivery = Delivery { shared: shared.clone(), topology: topology.clone(), node };
                    under_way.push(async move { (node, is_first, delivery.run(slots).await) });
                }
            }
            // A node that went down during its delivery gets a new one when it is back.
            tried.retain(is_up);
        }

        let awaited = pin!(shared.handoff.hints_awaited.notified());
        match shared.env.timeout(LOOK_EVERY, select(under_way.next(), awaited)).await {
            Ok(Either::Left((None, _))) => break,
            Ok(Either::Left((Some((node, is_first, delivered)), _))) => {
                delivered?;
                first_deliveries -= usize::from(is_first);
                let pause = pauses.entry(node).or_insert(AWAITED_WALK_BACKOFF).next_pause();
                repeat_at.insert(node, shared.env.now() + pause);
            }
            Ok(Either::Right(_)) => is_awaited = true,
            Err(_) => {}
        }
    }

    // This walk may have missed the hints that the query waits for.
    if is_awaited {
        shared.handoff.hints_awaited.notify_one();
    }
    Ok(())
}

/// Groups the slots that have hints by recipient. Hints for a slot that has two recipients, or that this node now owns,
/// are later delivered one by one.
fn by_node(shared: &Shared, topology: &Topology) -> BTreeMap<NodeId, Vec<SlotOf>> {
    let mut nodes: BTreeMap<NodeId, Vec<SlotOf>> = BTreeMap::new();
    shared.handoff.hints.align(topology.placement().bits);
    for (partition, slot) in shared.handoff.hints.slots() {
        let slots = topology.placement().slots(partition);
        let Some(entry) = slots.and_then(|slots| slots.slots.get(usize::from(slot))) else { continue };
        let first = entry.write_set().find(|member| *member != topology.me());
        nodes.entry(first.map_or(shared.me, |member| member.node)).or_default().push((partition, slot));
    }
    nodes
}

/// The delivery of hints to one node.
struct Delivery {
    shared: Arc<Shared>,
    topology: Arc<Topology>,
    node: NodeId,
}

impl Delivery {
    async fn run(&self, slots: Vec<SlotOf>) -> Result<(), StoreError> {
        let mut partitions: BTreeMap<Partition, Vec<u8>> = BTreeMap::new();
        for (partition, slot) in slots {
            partitions.entry(partition).or_default().push(slot);
        }
        let partitions = partitions.into_iter().map(Ok);
        let deliver = |(partition, slots)| self.partition(partition, slots);
        stream::iter(partitions).try_for_each_concurrent(PARTITIONS_AT_ONCE, deliver).await
    }

    async fn partition(&self, partition: Partition, slots: Vec<u8>) -> Result<(), StoreError> {
        let ledger = &self.shared.handoff.hints;
        ledger.walk_begins(slots.iter().map(|slot| (partition, *slot)));
        let mut left: BTreeMap<u8, u64> = slots.iter().map(|slot| (*slot, 0)).collect();
        let mut outcome = Ok(true);
        for service in self.shared.master.in_use(&self.topology) {
            let walk = HintWalk { shared: self.shared.clone(), topology: self.topology.clone(), service };
            if let Ok(true) = outcome {
                outcome = self.walk(&walk, partition, &mut left).await;
            }
        }
        for (slot, left) in left {
            match outcome {
                Ok(true) => ledger.walk_ends((partition, slot), left),
                Ok(false) | Err(_) => ledger.walk_fails((partition, slot)),
            }
        }
        outcome.map(drop)
    }

    /// Delivers the hints for some slots of a partition, and counts the undelivered ones in `left`. Returns false if
    /// the node went down before the end.
    async fn walk(
        &self,
        walk: &HintWalk,
        partition: Partition,
        left: &mut BTreeMap<u8, u64>,
    ) -> Result<bool, StoreError> {
        let mut pages = TablePages::new(hints_table(walk.code()), partition.positions().into_inner())
            .with_page_size(HINTS_MAX, BYTES_MAX);
        while let Some(slice) = pages.next_unpaced(&**walk.store()).await? {
            let hints = slice.into_iter().filter_map(|(row, value)| walk.hint(row, value));
            let reach = walk.reach();
            // A node whose release lacks this service must still get the hints of the others.
            if !reach.up(self.node) && !reach.lacks_service(self.node) {
                return Ok(false);
            }

            let mut deliverable = Vec::new();
            for hint in hints {
                let Some(undelivered) = left.get_mut(&hint.slot) else { continue };
                match walk.reachable_targets(&reach, partition, hint.slot) {
                    Some(_) => deliverable.push(hint),
                    None => *undelivered += 1,
                }
            }

            // The hints were read before their items, so any later hinted write changes its hint row.
            let keys: Vec<RowKey> = deliverable.iter().map(|hint| hint.item.clone()).collect();
            let mut items = RowReader::new(&**walk.store(), &keys);
            let mut hints = deliverable.into_iter();
            while let Some(items) = items.next_slice().await? {
                if !walk.reach().up(self.node) {
                    return Ok(false);
                }
                let hinted = items.into_iter().zip(hints.by_ref()).collect();
                for slot in self.deliver(walk, partition, hinted).await {
                    *left.entry(slot).or_default() += 1;
                }
            }
        }
        Ok(true)
    }

    /// Returns the slot's only recipient; `None` if there are two, or if it is this node.
    fn target(&self, partition: Partition, slot: u8) -> Option<Occupant> {
        let entry = self.topology.slots(partition).slots.get(usize::from(slot))?;
        let mut targets = entry.write_set();
        let first = targets.next();
        let is_alone = |target: &Occupant| targets.next().is_none() && *target != self.topology.me();
        first.filter(is_alone)
    }

    /// Delivers hints of one partition, each given with its item's row. Returns the slot of each undelivered hint.
    async fn deliver(
        &self,
        walk: &HintWalk,
        partition: Partition,
        hinted: Vec<(Option<Bytes>, Hint)>,
    ) -> Vec<u8> {
        let mut recipient = None;
        let mut batched = Vec::new();
        let mut alone = Vec::new();
        let mut body = BytesMut::new();
        for (row, hint) in hinted {
            let row = row.filter(|row| !self.shared.master.oversized().is_oversized(row.len()));
            let copy = row.and_then(|row| walk.decode(&hint.item, &row));
            match self.target(partition, hint.slot).zip(copy) {
                Some((target, copy)) => {
                    recipient = recipient.or(Some(target));
                    put(&mut body, &hint.item, copy.n, &copy.item);
                    batched.push((hint, copy));
                }
                None => alone.push(hint),
            }
        }

        let mut undelivered = Vec::new();
        if let Some(to) = recipient {
            match self.send(walk, partition, to, body.freeze()).await {
                Ok(taken) if taken.len() == batched.len() => {
                    let removed = batched.into_iter().zip(taken).map(async |((hint, copy), taken)| {
                        let slot = hint.slot;
                        let may_go = taken == 1 && walk.mark_stray(partition, &hint.item, &copy).is_ok();
                        (!(may_go && walk.remove_hint(partition, hint).await)).then_some(slot)
                    });
                    undelivered.extend(join_all(removed).await.into_iter().flatten());
                }
                // The receiver runs an earlier release.
                Err(failure) if failure.code == FailureCode::Unsupported => {
                    alone.extend(batched.into_iter().map(|(hint, _)| hint));
                }
                Ok(_) | Err(_) => undelivered.extend(batched.iter().map(|(hint, _)| hint.slot)),
            }
        }

        let reach = walk.reach();
        let one_by_one = stream::iter(alone)
            .map(|hint| walk.deliver(&reach, hint))
            .buffer_unordered(DELIVERIES_MAX)
            .filter_map(|((_, slot), delivered)| ready((!delivered).then_some(slot)));
        undelivered.extend(one_by_one.collect::<Vec<u8>>().await);
        undelivered
    }

    /// Sends a batch to its owner. The reply has one byte per item: whether it is durable there.
    async fn send(&self, walk: &HintWalk, partition: Partition, to: Occupant, body: Bytes) -> Outcome {
        let slots = self.topology.slots(partition);
        let head = Head {
            flags: flags::REPAIR,
            slots: slots.written_slots(to, usize::from(self.topology.replicas())),
            ver: slots.ver,
            position: partition.first(),
            ..self.shared.head(walk.service, core_message::HAND_OVER)
        };
        let deadline = self.shared.env.now() + delivery_timeout(&body);
        let outgoing = Outgoing { head, key: Bytes::new(), body, deadline };
        self.shared.ask_bulk(to.node, walk.service, outgoing).await
    }
}

/// Encodes an entry: position, key length, length of the rest, key, n_val, item.
pub(in crate::handoff) fn put(out: &mut BytesMut, at: &RowKey, n: u8, item: &[u8]) {
    let key = &at.key;
    out.reserve(ENTRY_BYTES + key.len() + 1 + item.len());
    out.put_u64_le(at.position.0);
    out.put_u16_le(u16::try_from(key.len()).expect("keys are bounded where they enter"));
    out.put_u32_le(u32::try_from(1 + item.len()).expect("items are bounded where they enter"));
    out.put_slice(key);
    out.put_u8(n);
    out.put_slice(item);
}

/// Size of an entry's header.
const ENTRY_BYTES: usize = 8 + 2 + 4;

/// Decodes an entry into position, key and merge request body. The bytes are copied, because rows outlive the message.
pub(in crate::handoff) fn take(body: &mut Bytes) -> Option<(Position, Bytes, Bytes)> {
    let (position, key) = (Position(body.try_get_u64_le().ok()?), usize::from(body.try_get_u16_le().ok()?));
    let item = usize::try_from(body.try_get_u32_le().ok()?).ok()?;
    if item == 0 || body.len() < key.checked_add(item)? {
        return None;
    }
    let (key, item) = (body.split_to(key), body.split_to(item));
    Some((position, Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&item)))
}

/// Merges a batch of hinted items into this node's rows. Reports for each item whether it is durable.
pub async fn serve(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    head: &Head,
    mut body: Bytes,
    deadline: Instant,
) -> Outcome {
    let partition = topology.partition(head.position);
    fence(topology, partition, head)?;
    let store = shared.store(shared.master.services[service].storage);
    if store.admission() == Admission::DiskFull {
        return Err(Failure::new(FailureCode::NoRoom));
    }
    let left = deadline.saturating_duration_since(shared.env.now());
    let its_turn = shared.env.timeout(left, turn::comes(&shared.env, &**store)).await;
    its_turn.map_err(|_| Failure::new(FailureCode::Overloaded))?;
    let mut answers = Vec::new();
    while !body.is_empty() {
        let bad =
            || Failure::because(FailureCode::BadRequest, "items that are cut off, or of another partition");
        let (position, key, body) = take(&mut body).ok_or_else(bad)?;
        if topology.partition(position) != partition {
            return Err(bad());
        }
        let (reply, answer) = ReplyTo::channel();
        let flags = flags::REPAIR | flags::KNOWN;
        let head = Head { message: core_message::ABSORB, flags, position, ..*head };
        shared.master.request(topology, service, RowRequest { head, key, body, deadline, reply });
        answers.push(answer);
    }
    let taken = join_all(answers).await.into_iter().map(|answer| u8::from(answer.is_ok()));
    Ok(taken.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vnode::service::items_table;

    #[test]
    fn items_are_read_as_they_were_written_and_nonsense_is_refused() {
        let item = RowKey { table: items_table(7), position: Position(9), key: Bytes::from_static(b"key") };
        let mut body = BytesMut::new();
        for text in [&b"item"[..], b""] {
            put(&mut body, &item, 3, text);
        }
        let mut read = body.clone().freeze();
        let of = |item: &'static [u8]| (Position(9), Bytes::from_static(b"key"), Bytes::from_static(item));
        assert_eq!([take(&mut read), take(&mut read)], [Some(of(b"\x03item")), Some(of(b"\x03"))]);
        assert!(read.is_empty());
        for cut in 1..ENTRY_BYTES + 8 {
            assert_eq!(take(&mut body.clone().freeze().slice(..cut)), None);
        }
        assert_eq!(take(&mut Bytes::from_static(&[0xFF; 32])), None);
    }
}
