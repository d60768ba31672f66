//! The stored form of an entity: its state, and all that must commit together with the state.

use super::{
    KEY_BYTES_MAX,
    error::{check_limit, refused},
    millis,
    outbox::{ReadOutbox, SendQueue},
    record_v1,
    replies::StoredReplies,
    timer::EntityTimer,
    waking::is_doubtful,
};
use crate::{
    caspaxos::{Payload, decode},
    env::{Backoff, ClockReading, Env},
    handler::{backoff, shortened},
    register::{DowngradedValue, EarlierValue, Operations, Register, RegisterError},
};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Schema as _, wire};
use std::{fmt, time::Duration};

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
    /// Whether a finalized cluster has written the record. Until then it is stored as [`record_v1`].
    pub(super) is_finalized: bool,
    /// The token of the lease under which the record was written.
    pub(super) term: u64,
    /// `None` stands for the default state.
    pub(super) state: Option<Payload>,
    pub(super) timers: Vec<EntityTimer>,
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
    pub(super) schema: u64,
    pub(super) record: Vec<u8>,
}

impl Register for EntityRecord {
    /// A placeholder: each type of entity has its own service.
    const NAME: &'static str = "entities";
    const IS_BUILT_IN: bool = true;

    fn operations(on: &mut Operations<Self>) {
        on.add::<ReadOutbox>();
    }

    fn migrate(earlier: &EarlierValue<'_>) -> Option<Self> {
        earlier.decode::<record_v1::EntityRecord>().map(Self::from)
    }

    fn downgrade(&self) -> Option<DowngradedValue> {
        (!self.is_finalized).then(|| DowngradedValue::new(&record_v1::EntityRecord::from(self.clone())))
    }
}

impl EntityRecord {
    pub(super) fn parse(schema: u64, bytes: &[u8]) -> Result<Self, RegisterError> {
        if schema == Self::SHAPE {
            return decode(&Bytes::copy_from_slice(bytes)).map_err(refused);
        }
        Self::migrate(&EarlierValue::new(schema, bytes)).ok_or_else(|| {
            refused("the stored value is not an entity: a register or task type has had the same name")
        })
    }

    /// As [`Self::parse`], for reading a part of the record in place.
    pub(super) fn view(schema: u64, bytes: &Bytes) -> Result<Msg<Self>, RegisterError> {
        match schema == Self::SHAPE {
            true => Msg::from_bytes(bytes.clone()).map_err(refused),
            false => Ok(Msg::new(&Self::parse(schema, bytes)?)),
        }
    }

    pub(super) fn to_payload(&self) -> Payload {
        crate::register::payload(self)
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
        self.state.is_some() || !self.timers.is_empty()
    }

    /// Whether the record means the same as none.
    pub(super) fn is_vacant(&self) -> bool {
        self.state.is_none()
            && self.retries().next().is_none()
            && self.receipts.is_empty()
            && self.replies.is_empty()
            && self.image.is_none()
    }

    /// Returns the attempts at each timer, and at the first send to each receiver.
    pub(super) fn retries(&self) -> impl Iterator<Item = &RetryState> {
        self.timers.iter().map(|timer| &timer.retry).chain(self.outbox.iter().map(|queue| &queue.retry))
    }

    /// Sets the time at which the entity needs an instance again.
    pub(super) fn schedule(&mut self, time: ClockReading, reply_retention: Duration) {
        let now_ms = time.now_ms;
        let cleanup_in_ms = if !self.receipts.is_empty() || self.image.is_some() || self.is_vacant() {
            Some(CLEANUP_INTERVAL_MS)
        } else {
            let newest_ms = self.replies.newest_ms().filter(|_| !self.exists());
            let left_ms =
                |newest_ms| millis(reply_retention).saturating_sub(now_ms.saturating_sub(newest_ms));
            newest_ms.map(|newest_ms| left_ms(newest_ms).saturating_add(CLEANUP_INTERVAL_MS))
        };
        self.cleanup_ms =
            cleanup_in_ms.map(|in_ms| self.cleanup_ms.unwrap_or(u64::MAX).min(now_ms.saturating_add(in_ms)));

        let timers_ms = self.timers.iter().filter_map(|timer| timer.retry.at_ms);
        let sends_ms = self.outbox.iter().filter_map(|queue| match queue.retry.is_due(now_ms) {
            true => Some(now_ms + REMINDER_MS),
            false => queue.retry.at_ms,
        });
        self.due_ms = sends_ms.chain(timers_ms).chain(self.cleanup_ms).min();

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

    /// Returns when a timer is due next, or a send's backoff ends.
    pub(super) fn next_attempt_ms(&self, now_ms: u64) -> Option<u64> {
        let timers_ms = self.timers.iter().filter_map(|timer| timer.retry.at_ms);
        let sends_ms =
            self.outbox.iter().filter_map(|queue| queue.retry.at_ms).filter(|at_ms| *at_ms > now_ms);
        timers_ms.chain(sends_ms).min()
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
    /// The number of a send that only keeps its place in a queue. No `#[call]` can have it.
    pub(super) const CANCELLED: u16 = u16::MAX;

    pub(super) fn new<M: Message>(id: u128, message: &M) -> Self {
        Self { id, method: M::ID, shape: M::SHAPE, arguments: message.encode().into() }
    }

    pub(super) fn cancel(&mut self) {
        *self = Self { id: self.id, method: Self::CANCELLED, shape: 0, arguments: Vec::new() };
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.method == Self::CANCELLED
    }
}

impl RetryState {
    pub(super) fn at(at_ms: u64) -> Self {
        Self { at_ms: Some(at_ms), attempts: 0, deferrals: 0, error: None }
    }

    /// Sets the time of the next attempt. The failed ones still count, unless the work had used them all.
    pub(super) fn move_to(&mut self, at_ms: u64) {
        let attempts = self.at_ms.map_or(0, |_| self.attempts);
        *self = Self { attempts, ..Self::at(at_ms) };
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
#[test]
fn the_stored_shapes_stay_as_they_are() {
    let shapes = [EntityRecord::SHAPE, super::replies::ReplyPage::SHAPE];
    assert_eq!(shapes.map(|shape| format!("{shape:016x}")), ["459e56701d3fa04d", "5ce49fdabe9e96d4"]);
}
