//! The outbox in an entity's record, its limits, and a receiver's read of it.
//!
//! A full outbox refuses the turns of calls. If it also refused those of sends, two entities that answer each other would wait
//! for ever. So it takes a send's turn until it is somewhat longer than the sender's, and the longest outbox of a cycle always
//! drains.
//!
//! Sends may refill an outbox to the length that a fan-out gave it, so the fan-out's answers need not wait until it has
//! drained.

use super::{
    error::{check_limit, refused},
    record::{Address, EntityRecord, Invocation, RetryState},
};
use crate::{
    register::{Alter, Draft, RegisterError},
    request::RequestError,
    vnode::Refusal,
};
use rondel_proto::{Msg, Wire as _, message, wire};
use rustc_hash::FxHashMap;

/// The least that a send counts for, so that 1,024 fill an outbox.
const SEND_LOAD_MIN: u64 = 256;
pub(super) const LOAD_FULL: u64 = 256 << 10;
/// How far a send's turn may fill an outbox beyond that of its sender.
const LOAD_SLACK: u64 = LOAD_FULL / 4;
/// Only sends that keep multiplying reach this.
const LOAD_MAX: u64 = 32 * LOAD_FULL;
/// From this load on, a receiver asks for its own sends instead of reading the whole record.
pub(super) const LOAD_LARGE: u64 = 32 * SEND_LOAD_MIN;

const TURN_SENDS_MAX: usize = 16_384;
const TURN_BYTES_MAX: usize = 4 << 20;

/// The undelivered sends to one receiver, oldest first. Only a prefix is ever removed.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct SendQueue {
    pub(super) receiver: Address,
    pub(super) sends: Vec<QueuedSend>,
    /// The attempts at the first send.
    pub(super) retry: RetryState,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct QueuedSend {
    pub(super) invocation: Invocation,
    pub(super) sent_ms: Option<u64>,
}

/// Reads the part of a sender's outbox that concerns one receiver.
#[message(crate = rondel_proto, id = 1, reply = OutboxView, released = none)]
pub(super) struct ReadOutbox {
    pub(super) receiver: Address,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(super) struct OutboxView {
    pub(super) sends: Vec<Invocation>,
    /// The load of the whole outbox.
    pub(super) load: u64,
}

impl EntityRecord {
    pub(super) fn sends(&self) -> impl Iterator<Item = (&Address, &QueuedSend)> {
        self.outbox.iter().flat_map(|queue| queue.sends.iter().map(|send| (&queue.receiver, send)))
    }

    pub(super) fn outbox_load(&self) -> u64 {
        load_of(self.sends().map(|(receiver, send)| receiver.key.len() + send.invocation.arguments.len()))
    }

    /// Appends all of a turn's sends to the outbox, or none. `sender_load` is set in the turn of a send.
    pub(super) fn push_sends(
        &mut self,
        sends: Vec<(Address, Invocation)>,
        sender_load: Option<u64>,
        now_ms: u64,
    ) -> Result<(), RegisterError> {
        if sends.is_empty() {
            return Ok(());
        }

        let bytes = sends.iter().map(|(receiver, send)| receiver.key.len() + send.arguments.len()).sum();
        sends.iter().try_for_each(|(receiver, _)| receiver.check())?;
        check_limit("the sends of a turn", sends.len(), TURN_SENDS_MAX)?;
        check_limit("the bytes of a turn's sends", bytes, TURN_BYTES_MAX)?;
        self.check_room(sender_load)?;

        let mut places: FxHashMap<Address, usize> = FxHashMap::default();
        let earlier_queues = self.outbox.len();
        for (receiver, invocation) in sends {
            let place = *places.entry(receiver).or_insert_with_key(|receiver| {
                let earlier =
                    self.outbox[..earlier_queues].iter().position(|queue| queue.receiver == *receiver);
                earlier.unwrap_or_else(|| {
                    let retry = RetryState::at(0);
                    self.outbox.push(SendQueue { receiver: receiver.clone(), sends: Vec::new(), retry });
                    self.outbox.len() - 1
                })
            });
            self.outbox[place].sends.push(QueuedSend { invocation, sent_ms: Some(now_ms) });
        }
        Ok(())
    }

    fn check_room(&self, sender_load: Option<u64>) -> Result<(), RegisterError> {
        let load = self.outbox_load();
        if load >= sender_load.map_or(LOAD_FULL, |sender_load| sender_load.max(LOAD_FULL) + LOAD_SLACK) {
            return Err(RequestError::Overloaded.into());
        }
        if load >= LOAD_MAX {
            return Err(refused(
                "sends cause further sends faster than they arrive, and the outbox is at its limit",
            ));
        }
        Ok(())
    }
}

impl SendQueue {
    /// Removes the first `count` sends. The next one gets all its attempts.
    pub(super) fn remove_prefix(&mut self, count: usize) {
        self.sends.drain(..count);
        self.retry = RetryState::at(0);
    }

    pub(super) fn position(&self, id: u128) -> Option<usize> {
        self.sends.iter().position(|send| send.invocation.id == id)
    }
}

impl OutboxView {
    pub(super) fn of(record: &Msg<EntityRecord>, receiver: &Address) -> Self {
        let mut queues = record.outbox.iter();
        let own = queues
            .find(|queue| *queue.receiver.key == *receiver.key && *queue.receiver.kind == *receiver.kind);
        let sizes = record.outbox.iter().flat_map(|queue| {
            queue.sends.iter().map(|send| queue.receiver.key.len() + send.invocation.arguments.len())
        });

        let sends = own.into_iter().flat_map(|queue| queue.sends.iter());
        Self { sends: sends.map(|send| Invocation::decode(&send.invocation)).collect(), load: load_of(sizes) }
    }
}

impl Alter<EntityRecord> for ReadOutbox {
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, EntityRecord>) -> Result<OutboxView, Refusal> {
        let receiver = message.to_owned().receiver;
        Ok(draft.value().map(|record| OutboxView::of(record, &receiver)).unwrap_or_default())
    }
}

fn load_of(send_bytes: impl Iterator<Item = usize>) -> u64 {
    send_bytes.map(|bytes| SEND_LOAD_MIN.max(bytes as u64)).sum()
}
