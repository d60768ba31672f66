//! The annex of a register: the fences and receipts of clients' calls, and the write that has started its time to live. Only
//! a finalized cluster writes it.
//!
//! A retry leaves a fence, and the register then refuses the earlier attempts of that call in their Paxos rounds. A first
//! attempt leaves none, so fences cost nothing without failures. A retry that changes nothing needs one too: the retry of a
//! delete may find the key absent, and its first attempt arrive after the client has created the key again.
//!
//! The entries have the shape of stamps, and precede the stamps in [`Item::recent`](super::Item). There they outlast a
//! delete, and a tombstone stays a row without a payload. A row without entries is the same as in every release.
//!
//! An acceptor that already holds the write which started the time to live keeps its own expiry time. If each round
//! passed on the remaining time instead, it would add its own duration, and a count under continuous adds would never
//! expire.

use super::{
    item::Stamp,
    receipts::{Receipt, Receipts},
};
use rondel_proto::id::RequestId;
use std::num::NonZeroU16;
use twox_hash::xxhash3_64;

/// How long a fence is kept: the longest validity of a signed request to S3 or DynamoDB.
pub(super) const FENCE_RETENTION_MS: u64 = 1_800_000;
const FENCES_MAX: usize = 256;

/// The top byte of an entry's `token` is its kind. Fencing tokens stay far below these.
const FENCE: u8 = 0xFF;
const RECEIPT: u8 = 0xFE;
const TIMER: u8 = 0xFD;
const INTENT_KEEPS_TIMER: u8 = 0xFC;
const DETAIL_BITS: u32 = 56;
pub(super) const DETAIL_MASK: u64 = (1 << DETAIL_BITS) - 1;

/// One numbered attempt of a client's call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallAttempt {
    /// The hash of the call's id.
    pub(super) call: u64,
    number: NonZeroU16,
}

impl CallAttempt {
    pub fn new(id: RequestId, number: NonZeroU16) -> Self {
        Self { call: xxhash3_64::Hasher::oneshot(&id.0.to_le_bytes()), number }
    }

    /// Encodes the attempt as the request id of a forwarded operation, which is otherwise 0.
    pub fn to_request_id(self) -> RequestId {
        RequestId(u128::from(self.call) << 64 | u128::from(self.number.get()))
    }

    pub fn from_request_id(id: RequestId) -> Option<Self> {
        let number = NonZeroU16::new(u16::try_from(id.0 & u128::from(u64::MAX)).ok()?)?;
        Some(Self { call: u64::try_from(id.0 >> 64).ok()?, number })
    }

    pub fn is_retry(self) -> bool {
        self.number.get() > 1
    }
}

/// Refuses the attempts of a call below `number`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Fence {
    call: u64,
    number: u16,
    /// Unix seconds.
    expires_s: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Annex {
    /// Oldest first.
    fences: Vec<Fence>,
    pub(super) receipts: Receipts,
    /// The token of the earlier write whose time to live the value continues.
    pub(super) timer: Option<u64>,
    /// Whether the write of the key's intent continues the time to live.
    pub(super) intent_keeps_timer: bool,
}

impl Annex {
    /// Removes the entries from the front of a register's history.
    pub(super) fn take(recent: &mut Vec<Stamp>) -> Self {
        let entries = recent.len() - stamps(recent).len();
        let mut annex = Self::default();

        for Stamp { id, token } in recent.drain(..entries) {
            let detail = token & DETAIL_MASK;
            match kind(token) {
                FENCE => {
                    let number = u16::try_from(detail & u64::from(u16::MAX)).unwrap_or(u16::MAX);
                    annex.fences.push(Fence { call: id, number, expires_s: detail >> u16::BITS });
                }
                RECEIPT => annex.receipts.0.push(Receipt { call: id, token: detail }),
                TIMER => annex.timer = Some(id),
                _ => annex.intent_keeps_timer = true,
            }
        }
        annex
    }

    /// Inserts the entries at the front of a register's history.
    pub(super) fn put(self, recent: &mut Vec<Stamp>) {
        let entry =
            |kind: u8, id, detail| Stamp { id, token: u64::from(kind) << DETAIL_BITS | detail & DETAIL_MASK };
        let fences = self
            .fences
            .iter()
            .map(|fence| entry(FENCE, fence.call, fence.expires_s << u16::BITS | u64::from(fence.number)));
        let receipts = self.receipts.0.iter().map(|receipt| entry(RECEIPT, receipt.call, receipt.token));
        let timer = self.timer.map(|token| entry(TIMER, token, 0));
        let intent = self.intent_keeps_timer.then(|| entry(INTENT_KEEPS_TIMER, 0, 0));

        recent.splice(..0, fences.chain(receipts).chain(timer).chain(intent));
    }

    /// Whether a later attempt of the same call has reached the register.
    pub(super) fn refuses(&self, attempt: CallAttempt) -> bool {
        self.fences.iter().any(|fence| fence.call == attempt.call && fence.number > attempt.number.get())
    }

    /// Leaves the fence of an attempt that is not refused, and returns whether that is new. A first attempt needs none.
    pub(super) fn fence(&mut self, attempt: CallAttempt, now_ms: u64) -> bool {
        let number = attempt.number.get();
        let is_known = self.fences.iter().any(|fence| fence.call == attempt.call && fence.number == number);
        if is_known || !attempt.is_retry() {
            return false;
        }

        let expires_s = now_ms.saturating_add(FENCE_RETENTION_MS).div_ceil(1_000);
        self.fences.retain(|fence| fence.call != attempt.call);
        self.fences.push(Fence { call: attempt.call, number, expires_s });
        self.fences.drain(..self.fences.len().saturating_sub(FENCES_MAX));
        true
    }

    pub(super) fn drop_expired_fences(&mut self, passed_ms: u64) {
        self.fences.retain(|fence| fence.expires_s > passed_ms / 1_000);
    }
}

/// Returns a register's history without the entries of its annex.
pub(super) fn stamps(recent: &[Stamp]) -> &[Stamp] {
    &recent[recent.iter().take_while(|stamp| kind(stamp.token) >= INTENT_KEEPS_TIMER).count()..]
}

pub(super) fn has_fence(recent: &[Stamp]) -> bool {
    recent.first().is_some_and(|stamp| kind(stamp.token) == FENCE)
}

/// Returns the token of the write that has started the time to live of the value with `token`.
pub(super) fn timer(mut recent: impl Iterator<Item = Stamp>, token: u64) -> u64 {
    recent.find(|stamp| kind(stamp.token) == TIMER).map_or(token, |entry| entry.id)
}

fn kind(token: u64) -> u8 {
    token.to_be_bytes()[0]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(call: u128, number: u16) -> CallAttempt {
        CallAttempt::new(RequestId(call), NonZeroU16::new(number).unwrap())
    }

    #[test]
    fn only_a_retry_leaves_a_fence_and_it_refuses_only_earlier_attempts_of_its_call() {
        let mut annex = Annex::default();
        assert!(!annex.fence(attempt(1, 1), 0));
        assert!(annex.fence(attempt(1, 3), 0));
        assert!(!annex.fence(attempt(1, 3), 0));

        let refused =
            [(1, 1), (1, 2), (1, 3), (1, 4), (2, 1)].map(|(call, n)| annex.refuses(attempt(call, n)));
        assert_eq!(refused, [true, true, false, false, false]);
    }

    #[test]
    fn fences_end_by_age_and_by_count_from_the_oldest() {
        let mut annex = Annex::default();
        for call in 0..=FENCES_MAX as u64 {
            annex.fence(attempt(call.into(), 2), call * 1_000);
        }
        assert!(!annex.refuses(attempt(0, 1)) && annex.refuses(attempt(1, 1)));

        annex.drop_expired_fences(FENCE_RETENTION_MS + 1_000);
        assert!(!annex.refuses(attempt(1, 1)) && annex.refuses(attempt(2, 1)));
    }

    #[test]
    fn the_entries_have_these_bytes_for_ever() {
        let annex = || Annex {
            fences: vec![Fence { call: 1, number: 2, expires_s: 0x7000_0003 }],
            receipts: Receipts(vec![Receipt { call: 4, token: 5 }]),
            timer: Some(6),
            intent_keeps_timer: true,
        };
        let history = [Stamp { id: 7, token: 1 << 62 }];
        let mut recent = history.to_vec();

        annex().put(&mut recent);
        let stored: Vec<_> = recent.iter().map(|stamp| (stamp.id, stamp.token)).collect();
        let expected = [
            (1, 0xFF00_7000_0003_0002),
            (4, 0xFE00_0000_0000_0005),
            (6, 0xFD << 56),
            (0, 0xFC << 56),
            (7, 1 << 62),
        ];
        assert_eq!(stored, expected);

        assert_eq!(Annex::take(&mut recent), annex());
        assert_eq!(recent, history);
    }

    #[test]
    fn an_attempt_survives_forwarding_and_an_earlier_release_forwards_none() {
        assert_eq!(CallAttempt::from_request_id(attempt(9, 3).to_request_id()), Some(attempt(9, 3)));
        assert_eq!(CallAttempt::from_request_id(RequestId(0)), None);
    }
}
