//! The replies that an entity keeps for calls with a request id.
//!
//! The record holds the latest ones. Older ones move to *pages*: registers that never change, and expire by themselves. So a
//! busy entity's record stays small.

use super::{definition::EntityKind, message::HostReply, millis, record::Invocation};
use crate::{env::ClockReading, register::Register, ring::position_of};
use rondel_proto::{id::Position, wire};
use std::time::Duration;
use twox_hash::xxhash3_64;

/// The service of the pages of all types of entity.
pub(crate) const REPLY_PAGES: &str = "rondel-entity-replies";
/// The release of a caller that does not state it.
pub(super) const RELEASE_UNKNOWN: u32 = 0;

/// The replies that an entity keeps at any age. A write must not drop those of its own batch.
const KEPT_MIN: usize = super::mailbox::BATCH_MAX;
/// What a stored reply takes beside its bytes.
const REPLY_OVERHEAD_BYTES: usize = 48;
/// An entity with this many bytes of replies takes no further request id. A new instance reads them all.
const BYTES_MAX: usize = 64 << 20;
/// The same for the record's own replies, which pile up while no page can be written.
const LATEST_BYTES_MAX: usize = 4 << 20;
const PAGE_BYTES: usize = 64 << 10;
/// The bounds of release 0.1.5, which forgets further replies.
const V1_RECENT_MAX: usize = 1024;
const V1_RECENT_BYTES_MAX: usize = 64 << 10;

#[wire(crate = rondel_proto, released = none)]
#[derive(Default)]
pub(super) struct StoredReplies {
    /// Oldest first.
    pub(super) pages: Vec<PageLink>,
    /// Oldest first.
    pub(super) latest: Vec<StoredReply>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct StoredReply {
    pub(super) call_id: u128,
    pub(super) fingerprint: u64,
    pub(super) stored_ms: u64,
    pub(super) method: u16,
    /// The caller's [`EntityKind::release`].
    pub(super) release: u32,
    pub(super) bytes: Vec<u8>,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct PageLink {
    pub(super) id: u64,
    pub(super) newest_ms: u64,
    pub(super) bytes: u32,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct ReplyPage {
    retention_ms: u64,
    pub(super) replies: Vec<StoredReply>,
}

/// A call with a request id.
#[derive(Clone, Copy)]
pub(super) struct IdentifiedCall<'a> {
    pub(super) invocation: &'a Invocation,
    pub(super) reply_shape: u64,
    pub(super) release: u32,
}

impl Register for ReplyPage {
    const NAME: &'static str = REPLY_PAGES;
    const IS_BUILT_IN: bool = true;
    const IS_OPTIONAL: bool = true;

    fn ttl(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.retention_ms))
    }

    /// A page lies beside its entity, so that a call needs no further majority.
    fn position(key: &[u8]) -> Position {
        position_of(&[key.get(size_of::<u64>()..).unwrap_or_default()])
    }
}

impl ReplyPage {
    pub(super) fn key(id: u64, entity_key: &str) -> Vec<u8> {
        [&id.to_be_bytes(), entity_key.as_bytes()].concat()
    }
}

impl StoredReplies {
    pub(super) const REPLY_BYTES_MAX: usize = 16 << 10;

    pub(super) fn is_empty(&self) -> bool {
        self.latest.is_empty() && self.pages.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        let latest = bytes_of(&self.latest);
        let paged: usize = self.pages.iter().map(|page| page.bytes as usize).sum();
        latest >= LATEST_BYTES_MAX || latest + paged >= BYTES_MAX
    }

    pub(super) fn newest_ms(&self) -> Option<u64> {
        self.latest
            .iter()
            .map(|reply| reply.stored_ms)
            .chain(self.pages.iter().map(|page| page.newest_ms))
            .max()
    }

    pub(super) fn push(&mut self, call: IdentifiedCall<'_>, bytes: Vec<u8>, now_ms: u64) {
        let IdentifiedCall { invocation, reply_shape, release } = call;
        self.latest.push(StoredReply {
            call_id: invocation.id,
            fingerprint: fingerprint(invocation.method, &invocation.arguments, reply_shape),
            stored_ms: now_ms,
            method: invocation.method,
            release,
            bytes,
        });
    }

    /// Drops the replies whose time is over. An entity that exists keeps its last ones.
    pub(super) fn expire(&mut self, exists: bool, retention: Duration, time: ClockReading) {
        // A reply that was stored by a clock far ahead would hold its share of the capacity until that time came.
        let times = self.latest.iter_mut().map(|reply| &mut reply.stored_ms);
        let times = times.chain(self.pages.iter_mut().map(|page| &mut page.newest_ms));
        let plausible_ms = time.now_ms.saturating_add(millis(retention));
        times.for_each(|stored_ms| *stored_ms = plausible_ms.min(*stored_ms));

        let is_over = |stored_ms: u64| stored_ms.saturating_add(millis(retention)) <= time.passed_ms;
        let droppable = self.latest.len().saturating_sub(if exists { KEPT_MIN } else { 0 });
        let expired = self.latest[..droppable].iter().take_while(|reply| is_over(reply.stored_ms)).count();
        self.latest.drain(..expired);
        self.pages.retain(|page| !is_over(page.newest_ms));
    }

    /// Drops the replies beyond the bounds of a cluster that is not finalized, and so has no pages.
    pub(super) fn trim_to_v1(&mut self) {
        let mut bytes = 0;
        let kept = self.latest.iter().rev().enumerate().take_while(|(newer, reply)| {
            bytes += reply.bytes.len();
            *newer < KEPT_MIN || *newer < V1_RECENT_MAX && bytes <= V1_RECENT_BYTES_MAX
        });

        let dropped = self.latest.len() - kept.count();
        self.latest.drain(..dropped);
    }

    /// Returns a page of the record's oldest replies, once there are enough.
    pub(super) fn next_page(&self, retention: Duration) -> Option<ReplyPage> {
        let older = &self.latest[..self.latest.len().saturating_sub(KEPT_MIN)];
        // Pages grow with their number, which keeps the record at the square root of all replies.
        let is_enough = older.len() >= KEPT_MIN.max(self.pages.len()) || bytes_of(older) >= PAGE_BYTES;
        is_enough.then(|| ReplyPage { retention_ms: millis(retention), replies: older.to_vec() })
    }

    /// Replaces the replies of [`Self::next_page`] by a link to their stored page.
    pub(super) fn link(&mut self, id: u64, page: &ReplyPage) {
        let newest_ms =
            self.latest.drain(..page.replies.len()).map(|reply| reply.stored_ms).max().unwrap_or(0);
        self.pages.push(PageLink {
            id,
            newest_ms,
            bytes: bytes_of(&page.replies).try_into().unwrap_or(u32::MAX),
        });
    }
}

impl StoredReply {
    /// Returns the answer to a later call with the same id.
    pub(super) fn answer(&self, call: IdentifiedCall<'_>, kind: &EntityKind) -> HostReply {
        let Invocation { method, arguments, .. } = call.invocation;
        if self.fingerprint == fingerprint(*method, arguments, call.reply_shape) {
            return HostReply::Returned(self.bytes.clone());
        }

        // An upgrade gives a changed method a new number. A caller that took its repeat for a mistake would choose a new id.
        let may_be_repeat = match self.release {
            RELEASE_UNKNOWN => kind
                .reply_shapes()
                .any(|(number, shape)| self.fingerprint == fingerprint(number, arguments, shape)),
            release => release != call.release && self.method != *method,
        };
        if may_be_repeat { HostReply::ALREADY_RAN } else { HostReply::RequestIdReused }
    }
}

fn bytes_of(replies: &[StoredReply]) -> usize {
    replies.iter().map(|reply| REPLY_OVERHEAD_BYTES + reply.bytes.len()).sum()
}

fn fingerprint(method: u16, arguments: &[u8], reply_shape: u64) -> u64 {
    xxhash3_64::Hasher::oneshot_with_seed(reply_shape ^ u64::from(method), arguments)
}
