//! The replies that an entity keeps for calls with a request id.

use super::{message::HostReply, record::Invocation};
use rondel_proto::wire;
use twox_hash::xxhash3_64;

/// The replies that an entity keeps at any age. A write must not drop those of its own batch.
const KEPT_MIN: usize = super::mailbox::BATCH_MAX;
/// Many callers can have an unknown outcome at once, so a busy entity keeps more of its recent replies.
const RECENT_MAX: usize = 1024;
const RECENT_BYTES_MAX: usize = 64 << 10;

#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(super) struct StoredReplies {
    oldest_first: Vec<StoredReply>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct StoredReply {
    call_id: u128,
    fingerprint: u64,
    stored_ms: u64,
    bytes: Vec<u8>,
}

impl StoredReplies {
    /// How long a reply counts as recent, and outlives its entity.
    pub(super) const RETENTION_MS: u64 = 300_000;
    pub(super) const REPLY_BYTES_MAX: usize = 16 << 10;

    pub(super) fn is_empty(&self) -> bool {
        self.oldest_first.is_empty()
    }

    /// Returns the answer to a call whose id is known.
    pub(super) fn get(&self, call: &Invocation, reply_shape: u64) -> Option<HostReply> {
        let stored = self.oldest_first.iter().find(|stored| stored.call_id == call.id)?;
        match stored.fingerprint == fingerprint(call, reply_shape) {
            true => Some(HostReply::Returned(stored.bytes.clone())),
            false => Some(HostReply::RequestIdReused),
        }
    }

    pub(super) fn push(&mut self, call: &Invocation, reply_shape: u64, bytes: Vec<u8>, now_ms: u64) {
        let fingerprint = fingerprint(call, reply_shape);
        self.oldest_first.push(StoredReply { call_id: call.id, fingerprint, stored_ms: now_ms, bytes });
    }

    /// Drops the oldest replies beyond the limits. An entity that no longer exists keeps only recent ones.
    pub(super) fn trim(&mut self, exists: bool, passed_ms: u64) {
        let mut bytes = 0;
        let kept = self.oldest_first.iter().rev().enumerate().take_while(|(newer, reply)| {
            bytes += reply.bytes.len();
            let is_recent = passed_ms < reply.stored_ms + Self::RETENTION_MS;
            match *newer < KEPT_MIN {
                true => exists || is_recent,
                false => is_recent && *newer < RECENT_MAX && bytes <= RECENT_BYTES_MAX,
            }
        });

        let dropped = self.oldest_first.len() - kept.count();
        self.oldest_first.drain(..dropped);
    }
}

fn fingerprint(call: &Invocation, reply_shape: u64) -> u64 {
    xxhash3_64::Hasher::oneshot_with_seed(reply_shape ^ u64::from(call.method), &call.arguments)
}
