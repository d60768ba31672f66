//! The stored form of a mark.
//!
//! A mark's row is at the first position of its item's index shard, under the key `feed id (8) | position (8) | 1 | key`,
//! big-endian. So one range scan per shard lists a feed's marks in ring order.

use crate::{
    caspaxos::Item,
    mutant::{FeedMutant, Mutants},
    store::RowKey,
    vnode::{entries::Shards, service::marks_table},
};
use bytes::{Buf, Bytes};
use rondel_proto::{Msg, id::Position};
use twox_hash::xxhash3_64;

const FEED_BYTES: usize = 8;
const POSITION_BYTES: usize = 8;

/// The value of a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    /// The version of the row. A receipt is compared with this, so that clearing reads no row.
    pub(crate) version: u64,
    /// The store's uptime when the mark was written.
    pub(crate) since_ms: u64,
    /// The size of the item, which bounds a page before any row is read.
    pub(crate) bytes: u32,
    /// The item's replication factor.
    pub(crate) n: u8,
}

impl Mark {
    /// A corrupt mark is still a mark. It is listed, is never overdue, and is rewritten when its key is read.
    pub(crate) const CORRUPT: Self = Self { version: 0, since_ms: u64::MAX, bytes: 0, n: u8::MAX };

    pub(crate) fn encode(self) -> Bytes {
        let mut out = Vec::with_capacity(25);
        out.extend(self.version.to_le_bytes());
        out.extend(self.since_ms.to_le_bytes());
        out.extend(self.bytes.to_le_bytes());
        out.push(self.n);
        out.extend(checksum(&out));
        out.into()
    }

    pub(crate) fn decode(value: &[u8]) -> Self {
        match value.split_last_chunk() {
            Some((mut fields, sum)) if fields.len() == 21 && *sum == checksum(fields) => Self {
                version: fields.get_u64_le(),
                since_ms: fields.get_u64_le(),
                bytes: fields.get_u32_le(),
                n: fields.get_u8(),
            },
            _ => Self::CORRUPT,
        }
    }
}

fn checksum(fields: &[u8]) -> [u8; 4] {
    let [sum @ .., _, _, _, _] = xxhash3_64::Hasher::oneshot(fields).to_le_bytes();
    sum
}

/// A key with its position, or the bound before a position's keys. Places sort in ring order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(Bytes);

impl Place {
    /// The bound before all keys.
    pub(crate) const START: Self = Self(Bytes::from_static(&[0; POSITION_BYTES]));

    pub(crate) fn of(item: &RowKey) -> Self {
        Self([&item.position.0.to_be_bytes()[..], &[1], &item.key].concat().into())
    }

    pub(crate) fn before(position: Position) -> Self {
        Self(Bytes::copy_from_slice(&position.0.to_be_bytes()))
    }

    pub(crate) fn from_bytes(bytes: impl Into<Bytes>) -> Option<Self> {
        Some(Self(bytes.into())).filter(|place| place.0.len() >= POSITION_BYTES)
    }

    /// Returns the place in the key of a mark's row.
    pub(crate) fn of_mark(key: &Bytes) -> Option<Self> {
        (key.len() > FEED_BYTES + POSITION_BYTES).then(|| Self(key.slice(FEED_BYTES..)))
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn position(&self) -> Position {
        Position(self.as_bytes().get_u64())
    }

    pub(crate) fn key(&self) -> Bytes {
        self.0.slice(self.0.len().min(POSITION_BYTES + 1)..)
    }
}

/// Returns the row key of a feed's mark in the service `code`.
pub(crate) fn mark_key(code: u32, shards: Shards, feed: u64, place: &Place) -> RowKey {
    let key = [&feed.to_be_bytes(), place.as_bytes()].concat().into();
    RowKey { table: marks_table(code), position: shards.first_of(place.position()), key }
}

/// Returns the feed id in the key of a row of the marks table.
pub(crate) fn feed_of(key: &[u8]) -> Option<u64> {
    key.first_chunk().copied().map(u64::from_be_bytes)
}

/// Returns a register's version. Unlike its digest, it stays the same when a round proposes the value again.
pub(crate) fn register_version(item: &Bytes, mutants: Mutants) -> Option<u64> {
    let item = Msg::<Item>::from_bytes(item.clone()).ok()?;
    let token = if mutants.breaks(FeedMutant::VersionRecurs) { 0 } else { item.token.to_native() };

    let of_value = Item::read_value(&item, |_, bytes| xxhash3_64::Hasher::oneshot_with_seed(token, bytes));
    Some(of_value.unwrap_or_else(|| !xxhash3_64::Hasher::oneshot_with_seed(token, &[])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_keeps_its_stored_form_and_any_flipped_bit_makes_it_corrupt() {
        let mark = Mark { version: 1, since_ms: 2, bytes: 3, n: 4 };
        let stored = mark.encode();
        assert_eq!(stored[..21], [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 4]);
        assert_eq!(Mark::decode(&stored), mark);

        for bit in 0..stored.len() * 8 {
            let mut flipped = stored.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Mark::decode(&flipped), Mark::CORRUPT);
            assert_eq!(Mark::decode(&stored[..bit / 8]), Mark::CORRUPT);
        }
    }
}
