//! A register's part in two-phase commit: taking a lock, and applying or discarding its intent.
//!
//! An operation that writes leaves an *intent*. One that changes nothing joins the key's *sharers*, which exclude
//! writes but not each other. Checks take locks because with validation alone, reads would have to wait for intents.
//! Single-key writes and expiry wait for a lock too, or the apply would overwrite them.
//!
//! A lock changes neither the value's token nor its expiry time. Locking a key without a row leaves a *placeholder*: a
//! tombstone with the token 0, which reads and feeds treat as no row.

use super::{
    Alteration, Effect, Proposal,
    envelope::{AttemptId, BeforeImage, Holder, Intent, Version},
};
use rondel_proto::wire;

/// The most bytes of stored values that a transaction can count on locking or reading together.
// A before-image of this size still fits into a frame beside the largest value.
pub const READ_BYTES_MAX: usize = 8 << 20;
/// The most shared locks on a key. Each round rewrites all of them.
const SHARERS_MAX: usize = 256;

/// Runs an operation, and stores its effect as an intent.
#[wire(crate = rondel_proto, released = none)]
pub struct Prepare {
    pub holder: Holder,
    /// The largest value, stored or new, that may be locked.
    pub bytes_max: u64,
    pub message: u16,
    pub body: Vec<u8>,
}

/// The reply to a [`Prepare`].
#[wire(crate = rondel_proto, released = none)]
pub enum Vote {
    /// The key is locked. This is the operation's reply.
    Prepared(Vec<u8>),
    /// The operation has cancelled the transaction, with this reply.
    Cancelled(Vec<u8>),
    /// Another attempt holds the lock, so the operation has not run.
    Locked(Holder),
    /// The key is not locked, because its value has this many bytes.
    Exceeds(u64),
}

/// Removes an attachment of a key, if the key still has it. Repeating it is harmless.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy)]
pub enum Release {
    /// Applies the intent of a committed attempt, which is later than `snapshot`.
    Apply { attempt: AttemptId, snapshot: Option<AttemptId> },
    /// Discards the intent of an aborted attempt.
    Discard(AttemptId),
    /// Drops the before-image for a snapshot that has ended.
    DropImage(AttemptId),
}

impl Proposal {
    /// Returns the holder of the key's exclusive lock.
    #[doc(hidden)]
    pub fn holder(&self) -> Option<Holder> {
        self.attachments.intent.as_ref().map(|intent| intent.holder)
    }

    /// Returns the holders of all locks.
    #[doc(hidden)]
    pub fn holders(&self) -> impl Iterator<Item = Holder> {
        self.holder().into_iter().chain(self.sharers.iter().copied())
    }

    /// Returns a holder of a shared lock that prevents a further lock.
    #[doc(hidden)]
    pub fn blocking_sharer(&self, is_shared: bool) -> Option<Holder> {
        self.sharers.first().copied().filter(|_| !is_shared || self.sharers.len() >= SHARERS_MAX)
    }

    /// Locks a key that has no conflicting lock. The token and the expiry time stay as they are.
    #[doc(hidden)]
    pub fn lock(&mut self, holder: Holder, is_shared: bool, bytes_max: u64, altered: Alteration) -> Vote {
        let reply = altered.reply.into();
        let token = self.next_token();
        let write = match altered.effect {
            Effect::Cancel => return Vote::Cancelled(reply),
            // An operation that changes nothing takes the lock too. An unlocked condition would allow write skew.
            Effect::None | Effect::Resend => None,
            Effect::Set(payload) => Some(Version { token, payload: Some(payload) }),
            Effect::Delete => Some(Version { token, payload: None }),
        };

        let values = self.item.payload.iter().chain(write.iter().flat_map(|write| &write.payload));
        let bytes = values.map(|value| value.bytes.len() as u64).max().unwrap_or(0);
        if bytes > bytes_max {
            return Vote::Exceeds(bytes);
        }

        match write {
            None if is_shared => self.sharers.push(holder),
            write => {
                self.attachments.intent = Some(Intent { holder, write });
                self.annex.intent_keeps_timer = altered.keeps_ttl;
            }
        }
        self.is_changed = true;
        Vote::Prepared(reply)
    }

    #[doc(hidden)]
    pub fn release(&mut self, release: Release) {
        if let Release::Apply { attempt, .. } | Release::Discard(attempt) = release {
            self.is_changed |= self.sharers.extract_if(.., |sharer| sharer.attempt == attempt).count() > 0;
        }

        let attachments = &mut self.attachments;
        match release {
            Release::Apply { attempt, snapshot } => {
                // A late apply must not take the intent of another attempt, which may still abort.
                let intent = attachments.intent.take_if(|intent| intent.holder.attempt == attempt);
                self.is_changed |= intent.is_some();
                if let Some(write) = intent.and_then(|intent| intent.write) {
                    self.apply_intent(write, snapshot);
                }
            }
            Release::Discard(attempt) => {
                self.is_changed |=
                    attachments.intent.take_if(|intent| intent.holder.attempt == attempt).is_some();
            }
            Release::DropImage(snapshot) => {
                self.is_changed |= attachments.image.take_if(|image| image.snapshot == snapshot).is_some();
            }
        }
        self.annex.intent_keeps_timer &= self.attachments.intent.is_some();
    }

    fn apply_intent(&mut self, write: Version, snapshot: Option<AttemptId>) {
        let version = self.replace(write, self.annex.intent_keeps_timer);

        // A running snapshot needs the value from before the first later transaction. Without that image, or with a
        // newer one, the snapshot would have half of a transaction.
        let saved = self.attachments.image.take().filter(|image| Some(image.snapshot) == snapshot);
        self.attachments.image = saved.or(snapshot.map(|snapshot| BeforeImage { snapshot, version }));
    }
}
