//! The stored form of a mark.
//!
//! A mark's row is at the first position of its item's index shard, under the key `feed id (8) | position (8) | 1 | key`,
//! big-endian. So one range scan per shard lists a feed's marks in ring order.

use crate::{
    caspaxos::Item,
    store::RowKey,
    vnode::{entries::Shards, service::marks_table},
};
use bytes::{Buf, Bytes};
use rondel_proto::{Msg, id::Position, wire};
use twox_hash::xxhash3_64;

const FEED_BYTES: usize = 8;
const POSITION_BYTES: usize = 8;
/// The size of a mark's fields, without a deferral and its error.
const FIELDS_BYTES: usize = 21;

/// The value of a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mark {
    /// The version of the row. A receipt is compared with this, so that clearing reads no row.
    pub version: u64,
    /// The store's uptime when the mark was written.
    pub since_ms: u64,
    /// The size of the item, which bounds a page before any row is read.
    pub bytes: u32,
    /// The item's replication factor.
    pub n: u8,
    pub deferral: Option<MarkDeferral>,
}

/// When a marked version is due. A write of the key replaces the mark, and so drops this.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub struct MarkDeferral {
    /// Counts the deferrals of the version. Of two replicas, the one with the higher round is right.
    pub round: u32,
    /// The failed attempts to process the version.
    pub attempts: u32,
    /// In Unix milliseconds.
    pub due_ms: u64,
    /// The consumer has acknowledged the value, and must still learn of its expiry.
    pub awaits_expiry: bool,
    /// An operator has asked for another delivery, so no witness counts.
    pub is_requeued: bool,
    /// The consumer has named a cause, which the mark's row stores.
    pub has_error: bool,
}

impl MarkDeferral {
    pub(crate) const BYTES: usize = 17;

    pub(crate) fn encode_into(self, out: &mut Vec<u8>) {
        out.extend(self.round.to_le_bytes());
        out.extend(self.attempts.to_le_bytes());
        out.extend(self.due_ms.to_le_bytes());
        out.push(
            u8::from(self.awaits_expiry) | u8::from(self.is_requeued) << 1 | u8::from(self.has_error) << 2,
        );
    }

    pub(crate) fn take_from(bytes: &mut impl Buf) -> Option<Self> {
        let round = bytes.try_get_u32_le().ok()?;
        let attempts = bytes.try_get_u32_le().ok()?;
        let due_ms = bytes.try_get_u64_le().ok()?;
        let flags = bytes.try_get_u8().ok()?;

        let [awaits_expiry, is_requeued, has_error] = [1, 2, 4].map(|bit| flags & bit != 0);
        Some(Self { round, attempts, due_ms, awaits_expiry, is_requeued, has_error })
    }
}

impl Mark {
    /// A corrupt mark is still a mark. It is listed, is never overdue, and is rewritten when its key is read.
    pub(crate) const CORRUPT: Self =
        Self { version: 0, since_ms: u64::MAX, bytes: 0, n: u8::MAX, deferral: None };

    /// Returns the value of the mark's row. Only a deferred mark keeps the `error`.
    pub(crate) fn encode(self, error: &str) -> Bytes {
        let mut out = Vec::with_capacity(25);
        out.extend(self.version.to_le_bytes());
        out.extend(self.since_ms.to_le_bytes());
        out.extend(self.bytes.to_le_bytes());
        out.push(self.n);
        if let Some(deferral) = self.deferral {
            deferral.encode_into(&mut out);
            out.extend(error.as_bytes());
        }

        out.extend(checksum(&out));
        out.into()
    }

    pub fn decode(value: &[u8]) -> Self {
        Self::decode_with_error(value).0
    }

    pub fn decode_with_error(value: &[u8]) -> (Self, &[u8]) {
        match value.split_last_chunk() {
            Some((mut fields, sum)) if fields.len() >= FIELDS_BYTES && *sum == checksum(fields) => {
                let mark = Self {
                    version: fields.get_u64_le(),
                    since_ms: fields.get_u64_le(),
                    bytes: fields.get_u32_le(),
                    n: fields.get_u8(),
                    deferral: MarkDeferral::take_from(&mut fields),
                };
                (mark, fields)
            }
            _ => (Self::CORRUPT, &[]),
        }
    }

    pub fn is_due(self, now_ms: u64) -> bool {
        self.deferral.is_none_or(|deferral| deferral.due_ms <= now_ms)
    }

    /// Returns when the acknowledged value of this mark expires, if the mark waits for that.
    pub(crate) fn expiry_ms(self) -> Option<u64> {
        self.deferral.filter(|deferral| deferral.awaits_expiry).map(|deferral| deferral.due_ms)
    }

    /// Returns the mark with a new deferral, or `None` if it has a later one.
    pub(crate) fn deferred(self, mut new: MarkDeferral, now_ms: u64, uptime_ms: u64) -> Option<Self> {
        let held = self.deferral.unwrap_or_default();
        if held.round >= new.round {
            return None;
        }

        // The retention of an expiry counts from when it is due.
        let since_ms = match new.awaits_expiry {
            true => uptime_ms.saturating_add(new.due_ms.saturating_sub(now_ms)),
            false => self.since_ms.min(uptime_ms),
        };
        new.is_requeued |= held.is_requeued && !new.awaits_expiry;
        Some(Self { since_ms, deferral: Some(new), ..self })
    }
}

fn checksum(fields: &[u8]) -> [u8; 4] {
    let [sum @ .., _, _, _, _] = xxhash3_64::Hasher::oneshot(fields).to_le_bytes();
    sum
}

/// A key with its position, or the bound before a position's keys. Places sort in ring order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(Bytes);

impl Place {
    /// The bound before all keys.
    pub const START: Self = Self(Bytes::from_static(&[0; POSITION_BYTES]));

    pub fn of(item: &RowKey) -> Self {
        Self([&item.position.0.to_be_bytes()[..], &[1], &item.key].concat().into())
    }

    pub fn before(position: Position) -> Self {
        Self(Bytes::copy_from_slice(&position.0.to_be_bytes()))
    }

    pub fn from_bytes(bytes: impl Into<Bytes>) -> Option<Self> {
        Some(Self(bytes.into())).filter(|place| place.0.len() >= POSITION_BYTES)
    }

    /// Returns the place in the key of a mark's row.
    pub(crate) fn of_mark(key: &Bytes) -> Option<Self> {
        (key.len() > FEED_BYTES + POSITION_BYTES).then(|| Self(key.slice(FEED_BYTES..)))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn position(&self) -> Position {
        Position(self.as_bytes().get_u64())
    }

    pub fn key(&self) -> Bytes {
        self.0.slice(self.0.len().min(POSITION_BYTES + 1)..)
    }
}

/// Returns the row key of a feed's mark in the service `code`.
pub fn mark_key(code: u32, shards: Shards, feed: u64, place: &Place) -> RowKey {
    let key = [&feed.to_be_bytes(), place.as_bytes()].concat().into();
    RowKey { table: marks_table(code), position: shards.first_of(place.position()), key }
}

/// Returns the feed id in the key of a row of the marks table.
pub fn feed_of(key: &[u8]) -> Option<u64> {
    key.first_chunk().copied().map(u64::from_be_bytes)
}

/// Returns a register's version. Unlike its digest, it stays the same when a round proposes the value again.
pub fn register_version(item: &Bytes) -> Option<u64> {
    let item = Msg::<Item>::from_bytes(item.clone()).ok()?;
    // The token keeps a version from recurring. A replica that missed y in x, y, x would otherwise be a false witness.
    let token = item.token.to_native();

    let of_value = Item::read_value(&item, |_, bytes| xxhash3_64::Hasher::oneshot_with_seed(token, bytes));
    Some(of_value.unwrap_or_else(|| !xxhash3_64::Hasher::oneshot_with_seed(token, &[])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_keeps_its_stored_form_and_any_flipped_bit_makes_it_corrupt() {
        let mark = Mark { version: 1, since_ms: 2, bytes: 3, n: 4, deferral: None };
        let stored = mark.encode("");
        assert_eq!(stored[..21], [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 4]);
        assert_eq!(Mark::decode(&stored), mark);

        for bit in 0..stored.len() * 8 {
            let mut flipped = stored.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Mark::decode(&flipped), Mark::CORRUPT);
            assert_eq!(Mark::decode(&stored[..bit / 8]), Mark::CORRUPT);
        }
    }

    #[test]
    fn a_deferral_is_stored_with_its_error_and_yields_only_to_a_later_round() {
        let plain = Mark { version: 1, since_ms: 2, bytes: 3, n: 4, deferral: None };
        let failed = MarkDeferral { round: 2, attempts: 1, due_ms: 9, has_error: true, ..<_>::default() };
        let mark = plain.deferred(failed, 5, 50).unwrap();
        assert_eq!(Mark::decode_with_error(&mark.encode("no")), (mark, &b"no"[..]));
        assert_eq!((mark.since_ms, mark.is_due(8), mark.is_due(9)), (2, false, true));

        let expiry = MarkDeferral { round: 1, due_ms: 1_005, awaits_expiry: true, ..<_>::default() };
        assert_eq!(mark.deferred(expiry, 5, 50), None);
        assert_eq!(plain.deferred(expiry, 5, 50).unwrap().since_ms, 1_050);
    }
}
