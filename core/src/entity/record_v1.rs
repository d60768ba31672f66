//! An entity's record as release 0.1.5 reads it, which a cluster stores until it is finalized. It has one timer, no pages of
//! replies, and no times of sends.
//!
//! The names of these types and their fields are part of the stored shape.

use super::{
    outbox,
    record::{self, Address, Invocation, RetryState, SendReceipt},
    replies, timer,
};
use crate::caspaxos::Payload;
use rondel_proto::{Schema as _, wire};

#[wire(crate = rondel_proto, released = none)]
pub(super) struct EntityRecord {
    term: u64,
    state: Option<Payload>,
    timer: Option<EntityTimer>,
    outbox: Vec<SendQueue>,
    receipts: Vec<SendReceipt>,
    replies: StoredReplies,
    image: Option<BackupImage>,
    cleanup_ms: Option<u64>,
    due_ms: Option<u64>,
    has_doubtful_time: bool,
}

#[wire(crate = rondel_proto, released = none)]
struct EntityTimer {
    id: u128,
    retry: RetryState,
}

#[wire(crate = rondel_proto, released = none)]
struct SendQueue {
    receiver: Address,
    sends: Vec<Invocation>,
    retry: RetryState,
}

#[wire(crate = rondel_proto, released = none)]
struct StoredReplies {
    oldest_first: Vec<StoredReply>,
}

#[wire(crate = rondel_proto, released = none)]
struct StoredReply {
    call_id: u128,
    fingerprint: u64,
    stored_ms: u64,
    bytes: Vec<u8>,
}

#[wire(crate = rondel_proto, released = none)]
struct BackupImage {
    backup: u64,
    record: Vec<u8>,
}

impl From<EntityRecord> for record::EntityRecord {
    fn from(old: EntityRecord) -> Self {
        let timer = |EntityTimer { id, retry }| timer::EntityTimer {
            name: String::new(),
            id,
            // After a failure, the time is that of the next attempt.
            deadline_ms: retry.at_ms.filter(|_| retry.error.is_none()).unwrap_or(0),
            retry,
        };
        let queue = |SendQueue { receiver, sends, retry }| outbox::SendQueue {
            receiver,
            sends: sends
                .into_iter()
                .map(|invocation| outbox::QueuedSend { invocation, sent_ms: None })
                .collect(),
            retry,
        };
        let reply = |StoredReply { call_id, fingerprint, stored_ms, bytes }| replies::StoredReply {
            call_id,
            fingerprint,
            stored_ms,
            method: 0,
            release: replies::RELEASE_UNKNOWN,
            bytes,
        };
        let image = |BackupImage { backup, record }| record::BackupImage {
            backup,
            schema: EntityRecord::SHAPE,
            record,
        };

        Self {
            is_finalized: false,
            term: old.term,
            state: old.state,
            timers: old.timer.into_iter().map(timer).collect(),
            outbox: old.outbox.into_iter().map(queue).collect(),
            receipts: old.receipts,
            replies: replies::StoredReplies {
                pages: Vec::new(),
                latest: old.replies.oldest_first.into_iter().map(reply).collect(),
            },
            image: old.image.map(image),
            cleanup_ms: old.cleanup_ms,
            due_ms: old.due_ms,
            has_doubtful_time: old.has_doubtful_time,
        }
    }
}

impl From<record::EntityRecord> for EntityRecord {
    fn from(new: record::EntityRecord) -> Self {
        let queue = |outbox::SendQueue { receiver, sends, retry }| SendQueue {
            receiver,
            sends: sends.into_iter().map(|send| send.invocation).collect(),
            retry,
        };
        let reply = |replies::StoredReply { call_id, fingerprint, stored_ms, bytes, .. }| StoredReply {
            call_id,
            fingerprint,
            stored_ms,
            bytes,
        };

        Self {
            term: new.term,
            state: new.state,
            timer: new
                .timers
                .into_iter()
                .next()
                .map(|timer| EntityTimer { id: timer.id, retry: timer.retry }),
            outbox: new.outbox.into_iter().map(queue).collect(),
            receipts: new.receipts,
            replies: StoredReplies { oldest_first: new.replies.latest.into_iter().map(reply).collect() },
            image: new.image.map(|image| BackupImage { backup: image.backup, record: image.record }),
            cleanup_ms: new.cleanup_ms,
            due_ms: new.due_ms,
            has_doubtful_time: new.has_doubtful_time,
        }
    }
}

const _: () = assert!(EntityRecord::SHAPE == 0x197d_f7aa_007c_84b0);
