//! Batched replication: the items of [bulk writes](crate::request::Request::bulk) reach each owner in one message.
//!
//! The sender only reports which slots have each item on disk. It neither retries nor uses fallbacks: the coordinator
//! of each write does that for the other slots. The receiver treats each entry as a replica write of its own.

use super::{Inbox, Outgoing, Shared};
use crate::{
    reply::{Failure, FailureCode, Outcome, ReplyTo},
    store::RowKey,
    topology::Topology,
    vnode::master::{RowRequest, core_message},
};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rondel_proto::{
    frame::Head,
    id::{NodeId, Position, Ver},
};
use std::{
    collections::BTreeMap,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a batch waits for its last owner, unless the others were slow too.
pub(crate) const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a batch waits for any owner. A node that has forwarded a write asks another coordinator after twice this time.
pub(crate) const BATCH_TIMEOUT: Duration = Duration::from_millis(500);
/// The writes of a late batch are sent again one by one. For this long afterwards no write is batched, so none is sent twice.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the first write of a batch waits for others.
const LINGER: Duration = Duration::from_millis(2);
/// A batch is sent at once when it has this many writes, or this many bytes of keys and items.
const WRITES_MAX: usize = 512;
const BYTES_MAX: usize = 1 << 20;

/// An item that this node has written as the coordinator, and that the other owners need.
pub(crate) struct BatchedWrite {
    /// The topology in which the write ran. The key's partition is stable in it.
    pub(crate) topology: Arc<Topology>,
    pub(crate) service: usize,
    pub(crate) at: RowKey,
    pub(crate) n: u8,
    pub(crate) item: Bytes,
    pub(crate) deadline: Instant,
    /// Receives the bit mask of the other nodes' slots that have the item on disk.
    pub(crate) done: Box<dyn FnOnce(u16) + Send>,
}

/// The writes that wait to be sent.
#[derive(Default)]
pub(crate) struct WriteBatch {
    writes: Vec<BatchedWrite>,
    bytes: usize,
}

impl Shared {
    /// Whether batches have lately been answered in time.
    pub(crate) fn may_batch(&self, now: Instant) -> bool {
        self.requests.batch_timed_out_at.lock().is_none_or(|at| now >= at + PAUSE_AFTER_TIMEOUT)
    }

    /// Sends an item to the other owners of its key with the next batch.
    pub(crate) fn replicate_in_batch(self: &Arc<Self>, write: BatchedWrite) {
        let mut batch = self.requests.write_batch.lock();
        batch.bytes += write.at.key.len() + write.item.len();
        batch.writes.push(write);

        if batch.writes.len() >= WRITES_MAX || batch.bytes >= BYTES_MAX {
            self.env.spawn("write-batch", mem::take(&mut *batch).send(self.clone()));
        } else if batch.writes.len() == 1 {
            let shared = self.clone();
            self.env.spawn("write-batch", async move {
                shared.env.sleep(LINGER).await;
                let batch = mem::take(&mut *shared.requests.write_batch.lock());
                batch.send(shared).await;
            });
        }
    }
}

impl WriteBatch {
    async fn send(self, shared: Arc<Shared>) {
        let sent = shared.env.now();
        let deadline =
            self.writes.iter().map(|write| write.deadline).fold(sent + BATCH_TIMEOUT, Instant::min);

        let messages = self.messages(shared.me);
        let mut due = Vec::from_iter(messages.keys().map(|(node, _)| *node));
        let requests = messages.into_iter().map(|((node, service), message)| {
            shared.metrics.write_batches.increment(1);
            let head = shared.head(service, core_message::ABSORB_BATCH);
            let outgoing = Outgoing { head, key: Bytes::new(), body: message.body.freeze(), deadline };
            let reply = shared.ask(node, service, outgoing);
            async move { (node, message.entries, reply.await.unwrap_or_default()) }
        });

        let mut requests = FuturesUnordered::from_iter(requests);
        let mut replies = Vec::new();
        let mut until = deadline;
        while !due.is_empty() {
            // The other owners probably make a quorum already.
            if due.first() == due.last() {
                let waited = shared.env.now() - sent;
                until = until.min(sent + STRAGGLER_TIMEOUT.max(2 * waited));
            }

            let Ok(Some((node, entries, reply))) = shared.env.timeout_at(until, requests.next()).await else {
                break;
            };
            due.remove(due.partition_point(|other| *other < node));
            replies.push((entries, reply));
        }

        let is_incomplete = !due.is_empty() || replies.iter().any(|(_, reply)| reply.is_empty());
        if is_incomplete && shared.env.now() >= until {
            *shared.requests.batch_timed_out_at.lock() = Some(until);
        }

        let mut durable_slots = vec![0; self.writes.len()];
        for (entries, reply) in replies {
            for ((index, slots), _) in entries.into_iter().zip(reply).filter(|(_, stored)| *stored == 1) {
                durable_slots[index] |= slots;
            }
        }
        for (write, slots) in self.writes.into_iter().zip(durable_slots) {
            (write.done)(slots);
        }
    }

    /// Returns the message for each other owner and service.
    fn messages(&self, me: NodeId) -> BTreeMap<(NodeId, usize), Message> {
        let mut messages = BTreeMap::<_, Message>::new();
        for (index, write) in self.writes.iter().enumerate() {
            let slots = write.topology.slots(write.topology.partition(write.at.position));
            let mut addressed = 0;
            for owner in slots.owners(write.n.into()).filter(|owner| owner.node != me) {
                // In a small cluster, a node owns several slots.
                let owned = slots.written_slots(owner, write.n.into());
                if addressed & owned == 0 {
                    addressed |= owned;
                    let message = messages.entry((owner.node, write.service)).or_default();
                    message.push(index, write, slots.ver, owned);
                }
            }
        }
        messages
    }
}

/// One owner's part of a batch.
#[derive(Default)]
struct Message {
    body: BytesMut,
    /// For each entry of the body, the index of its write in the batch and the slots that it addresses.
    entries: Vec<(usize, u16)>,
}

impl Message {
    /// Appends an entry: position, partition version, slots, two lengths, the key, and the body of a replica write.
    fn push(&mut self, index: usize, write: &BatchedWrite, ver: Ver, slots: u16) {
        self.entries.push((index, slots));

        let body = &mut self.body;
        body.put_u64_le(write.at.position.0);
        body.put_u32_le(ver.0);
        body.put_u16_le(slots);
        body.put_u16_le(u16::try_from(write.at.key.len()).expect("only small writes are batched"));
        body.put_u32_le(u32::try_from(1 + write.item.len()).expect("only small writes are batched"));
        body.put_slice(&write.at.key);
        body.put_u8(write.n);
        body.put_slice(&write.item);
    }
}

/// Merges the items of a batch. The reply has a byte for each: 1 if the item is on disk.
pub async fn serve(
    shared: &Shared,
    topology: &Topology,
    service: usize,
    mut entries: Bytes,
    deadline: Instant,
) -> Outcome {
    let template = shared.head(service, core_message::ABSORB);
    let answers = Inbox::default();
    let mut count = 0;
    while !entries.is_empty() {
        let Some((head, key, body)) = take_entry(&mut entries, template).filter(|_| count < WRITES_MAX)
        else {
            return Err(Failure::because(FailureCode::BadRequest, "a malformed batch of writes"));
        };
        let answers = answers.clone();
        let reply = ReplyTo::new(move |outcome| answers.push((count, outcome.is_ok())));
        shared.master.request(topology, service, RowRequest { head, key, body, deadline, reply });
        count += 1;
    }

    let mut stored = vec![0; count];
    for (index, is_stored) in answers.until(|all| (all.len() == count).then(|| all.to_vec())).await {
        stored[index] = u8::from(is_stored);
    }
    Ok(stored.into())
}

/// Decodes an entry into the head, key and body of a replica write.
fn take_entry(entries: &mut Bytes, template: Head) -> Option<(Head, Bytes, Bytes)> {
    let position = Position(entries.try_get_u64_le().ok()?);
    let ver = Ver(entries.try_get_u32_le().ok()?);
    let slots = entries.try_get_u16_le().ok()?;
    let key_bytes = usize::from(entries.try_get_u16_le().ok()?);
    let body_bytes = usize::try_from(entries.try_get_u32_le().ok()?).ok()?;
    if entries.len() < key_bytes.checked_add(body_bytes)? {
        return None;
    }

    // A row keeps its key, and a slice would pin the whole message.
    let key = Bytes::copy_from_slice(&entries.split_to(key_bytes));
    Some((Head { position, ver, slots, ..template }, key, entries.split_to(body_bytes)))
}
