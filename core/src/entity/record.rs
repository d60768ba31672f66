//! The stored form of an entity: its state, and all that must commit together with the state.

use super::{
    KEY_BYTES_MAX,
    error::{check_limit, refused},
    millis,
    replies::StoredReplies,
    timers::is_doubtful,
};
use crate::{
    caspaxos::{Payload, decode},
    env::{Backoff, ClockReading, Env},
    handler::{backoff, shortened},
    register::{Register, RegisterError},
};
use bytes::Bytes;
use rondel_proto::{Message, Schema as _, Wire as _, wire};
use std::{fmt, time::Duration};

const OUTBOX_SENDS_MAX: usize = 1024;
const OUTBOX_BYTES_MAX: usize = 256 << 10;
/// How long a delivery may run before the timer index reminds the sender, whose instance may be gone.
const REMINDER_MS: u64 = 5_000;
/// The pause between attempts to drop receipts and the image for a backup.
const CLEANUP_INTERVAL_MS: u64 = 30_000;
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(10);
const DEFERRAL_MAX: Duration = Duration::from_secs(30);
const DEFERRAL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), DEFERRAL_MAX);

/// An entity of any type.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(super) struct EntityRecord {
    /// The token of the lease under which the record was written.
    pub(super) term: u64,
    /// `None` stands for the default state.
    pub(super) state: Option<Payload>,
    pub(super) timer: Option<EntityTimer>,
    pub(super) outbox: Vec<SendQueue>,
    pub(super) receipts: Vec<SendReceipt>,
    pub(super) replies: StoredReplies,
    pub(super) image: Option<BackupImage>,
    /// When to drop the receipts, replies and image that are no longer needed.
    pub(super) cleanup_ms: Option<u64>,
    /// The record's entry in the timer index.
    pub(super) due_ms: Option<u64>,
    /// Whether core has scheduled its own work by a time that may be far ahead.
    pub(super) has_doubtful_time: bool,
}

#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Address {
    pub(super) kind: String,
    pub(super) key: String,
}

/// A method with its arguments.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct Invocation {
    pub(super) id: u128,
    pub(super) method: u16,
    /// The shape hash of the arguments.
    pub(super) shape: u64,
    pub(super) arguments: Vec<u8>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct EntityTimer {
    pub(super) id: u128,
    pub(super) retry: RetryState,
}

/// The undelivered sends to one receiver, oldest first. Only a prefix is ever removed.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct SendQueue {
    pub(super) receiver: Address,
    pub(super) sends: Vec<Invocation>,
    /// The attempts at the first send.
    pub(super) retry: RetryState,
}

/// The last applied send of a sender that may still have it in its outbox.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct SendReceipt {
    pub(super) sender: Address,
    pub(super) id: u128,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct RetryState {
    /// When the next attempt is due, or `None` once all attempts are used.
    pub(super) at_ms: Option<u64>,
    pub(super) attempts: u32,
    /// The tries that have not reached the receiver, and so are no attempts.
    deferrals: u32,
    pub(super) error: Option<String>,
}

/// The encoded record that a running backup saves in place of the current one.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct BackupImage {
    pub(super) backup: u64,
    pub(super) record: Vec<u8>,
}

impl Register for EntityRecord {
    /// A placeholder: each type of entity has its own service.
    const NAME: &'static str = "entities";
    const IS_BUILT_IN: bool = true;
}

impl EntityRecord {
    pub(super) fn parse(schema: u64, bytes: &[u8]) -> Result<Self, RegisterError> {
        if schema != Self::SHAPE {
            return Err(refused(
                "the stored value is not an entity: a register or task type has had the same name",
            ));
        }
        decode(&Bytes::copy_from_slice(bytes)).map_err(refused)
    }

    pub(super) fn to_payload(&self) -> Payload {
        Payload { schema: Self::SHAPE, ttl_ms: None, bytes: self.encode().into() }
    }

    /// Calls `visit` on the application's value in the payload of an entity's register.
    pub(super) fn visit_payload(payload: &mut Payload, visit: &mut dyn FnMut(&mut Payload)) {
        if let Ok(mut record) = Self::parse(payload.schema, &payload.bytes) {
            record.state.iter_mut().for_each(visit);
            *payload = record.to_payload();
        }
    }

    /// Whether the record holds more than what a deleted entity leaves for a while.
    pub(super) fn exists(&self) -> bool {
        self.state.is_some() || self.timer.is_some()
    }

    /// Whether the record means the same as none.
    pub(super) fn is_vacant(&self) -> bool {
        self.state.is_none()
            && self.retries().next().is_none()
            && self.receipts.is_empty()
            && self.replies.is_empty()
            && self.image.is_none()
    }

    /// Returns the attempts at the timer, and at the first send to each receiver.
    pub(super) fn retries(&self) -> impl Iterator<Item = &RetryState> {
        self.timer.iter().map(|timer| &timer.retry).chain(self.outbox.iter().map(|queue| &queue.retry))
    }

    /// Sets the time at which the entity needs an instance again.
    pub(super) fn schedule(&mut self, time: ClockReading) {
        let now_ms = time.now_ms;
        let cleanup_in_ms = if !self.receipts.is_empty() || self.image.is_some() || self.is_vacant() {
            Some(CLEANUP_INTERVAL_MS)
        } else {
            (!self.exists() && !self.replies.is_empty()).then_some(StoredReplies::RETENTION_MS)
        };
        self.cleanup_ms = cleanup_in_ms.map(|in_ms| self.cleanup_ms.unwrap_or(u64::MAX).min(now_ms + in_ms));

        let timer_ms = self.timer.as_ref().and_then(|timer| timer.retry.at_ms);
        let sends_ms = self.outbox.iter().filter_map(|queue| match queue.retry.is_due(now_ms) {
            true => Some(now_ms + REMINDER_MS),
            false => queue.retry.at_ms,
        });
        self.due_ms = sends_ms.chain(timer_ms).chain(self.cleanup_ms).min();

        let has_own_work = !self.outbox.is_empty()
            || self.cleanup_ms.is_some()
            || self.retries().any(|retry| retry.error.is_some());
        self.has_doubtful_time = has_own_work && is_doubtful(time);
    }

    /// Whether the record needs an instance now.
    pub(super) fn is_due(&self, time: ClockReading) -> bool {
        self.due_ms.is_some_and(|due_ms| due_ms <= time.now_ms)
            || self.has_doubtful_time && !is_doubtful(time)
    }

    /// Appends all of a turn's sends to the outbox, or none.
    pub(super) fn push_sends(&mut self, sends: Vec<(Address, Invocation)>) -> Result<(), RegisterError> {
        if sends.is_empty() {
            return Ok(());
        }

        let held =
            self.outbox.iter().flat_map(|queue| queue.sends.iter().map(|send| (&queue.receiver, send)));
        let all = held.chain(sends.iter().map(|(receiver, send)| (receiver, send)));
        let bytes = all.clone().map(|(receiver, send)| receiver.key.len() + send.arguments.len()).sum();
        sends.iter().try_for_each(|(receiver, _)| receiver.check())?;
        check_limit("the undelivered sends of an entity", all.count(), OUTBOX_SENDS_MAX)?;
        check_limit("the bytes of an entity's undelivered sends", bytes, OUTBOX_BYTES_MAX)?;

        for (receiver, send) in sends {
            match self.outbox.iter_mut().find(|queue| queue.receiver == receiver) {
                Some(queue) => queue.sends.push(send),
                None => self.outbox.push(SendQueue { receiver, sends: vec![send], retry: RetryState::at(0) }),
            }
        }
        Ok(())
    }
}

impl Address {
    pub(super) fn new(kind: &str, key: &str) -> Self {
        Self { kind: kind.into(), key: key.into() }
    }

    pub(super) fn check(&self) -> Result<(), RegisterError> {
        check_limit("the bytes of an entity's key", self.key.len(), KEY_BYTES_MAX)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.kind, self.key.escape_debug())
    }
}

impl Invocation {
    pub(super) fn new<M: Message>(id: u128, message: &M) -> Self {
        Self { id, method: M::ID, shape: M::SHAPE, arguments: message.encode().into() }
    }
}

impl SendQueue {
    /// Removes the first `count` sends. The next one gets all its attempts.
    pub(super) fn remove_prefix(&mut self, count: usize) {
        self.sends.drain(..count);
        self.retry = RetryState::at(0);
    }
}

impl RetryState {
    pub(super) fn at(at_ms: u64) -> Self {
        Self { at_ms: Some(at_ms), attempts: 0, deferrals: 0, error: None }
    }

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        // No backoff after this many attempts is that long, so the clock has gone back.
        let pause_max = Backoff::new(DEFERRAL_MAX, RETRY_PAUSE_MAX).pause_after(self.attempts);
        let is_overlong = |at_ms| self.error.is_some() && at_ms > now_ms + 2 * millis(pause_max);
        self.at_ms.is_some_and(|at_ms| at_ms <= now_ms || is_overlong(at_ms))
    }

    /// Counts a failed attempt.
    pub(super) fn fail(&mut self, env: &Env, error: &str, attempts_max: u32) {
        self.attempts = self.attempts.saturating_add(1);
        let pause = backoff(env, self.attempts, RETRY_PAUSE_MAX);
        self.at_ms = (self.attempts < attempts_max).then(|| env.unix_ms() + millis(pause));
        self.error = Some(shortened(error));
    }

    /// Postpones the work without using an attempt, so that no outage needs an operator afterwards.
    pub(super) fn defer(&mut self, env: &Env, error: &str) {
        self.deferrals = self.deferrals.saturating_add(1);
        self.at_ms =
            Some(env.unix_ms() + millis(DEFERRAL_BACKOFF.jittered_after(self.deferrals, &mut env.rng())));
        self.error = Some(shortened(error));
    }
}

// Stored records name their shape, so another layout needs a conversion.
const _: () = assert!(EntityRecord::SHAPE == 0x197d_f7aa_007c_84b0);
