//! Key encoding: `table (4) | position (8) | key`, big-endian, so that byte order equals row order.

use super::{RangeQuery, RowKey, TableId};
use bytes::{BufMut as _, Bytes, BytesMut};
use rondel_proto::id::Position;
use std::ops::{Bound, Range};

pub(super) const PREFIX_BYTES: usize = 12;
/// Keys up to this length are looked up without an allocation.
const ON_STACK_BYTES: usize = 160;

impl RowKey {
    pub(crate) const MIN: Self = Self { table: TableId(0), position: Position(0), key: Bytes::new() };
    pub(crate) const MAX: Self =
        Self { table: TableId(u32::MAX), position: Position(u64::MAX), key: Bytes::new() };

    /// Returns the range of a table's keys from position `first` through `last`.
    #[must_use]
    pub fn span(table: TableId, first: Position, last: Position) -> Range<Self> {
        let end = match (last.0.checked_add(1), table.0.checked_add(1)) {
            (Some(past), _) => Self { table, position: Position(past), ..Self::MIN },
            (None, Some(next)) => Self { table: TableId(next), ..Self::MIN },
            (None, None) => Self::MAX,
        };
        Self { table, position: first, ..Self::MIN }..end
    }

    /// Returns the lowest key above this one.
    #[must_use]
    pub fn successor(&self) -> Self {
        Self { key: [&self.key[..], &[0]].concat().into(), ..*self }
    }

    /// Returns the ranges of the keys that are in both lists of ranges.
    #[must_use]
    pub fn intersection(left: &[Range<Self>], right: &[Range<Self>]) -> Vec<Range<Self>> {
        let pairs = left
            .iter()
            .flat_map(|a| right.iter().map(move |b| (&a.start).max(&b.start)..(&a.end).min(&b.end)));
        pairs.filter(|both| !both.is_empty()).map(|both| both.start.clone()..both.end.clone()).collect()
    }
}

/// Encodes a key into its own buffer, because rows outlive the network frames that carried them.
pub(super) fn encode(at: &RowKey) -> Bytes {
    parts(at.table, at.position, &at.key)
}

/// Calls `look_up` with the key's bytes.
pub(super) fn with_encoded<T>(at: &RowKey, look_up: impl FnOnce(&[u8]) -> T) -> T {
    let len = PREFIX_BYTES + at.key.len();
    if len > ON_STACK_BYTES {
        return look_up(&encode(at));
    }
    let mut buffer = [0; ON_STACK_BYTES];
    buffer[..4].copy_from_slice(&at.table.0.to_be_bytes());
    buffer[4..PREFIX_BYTES].copy_from_slice(&at.position.0.to_be_bytes());
    buffer[PREFIX_BYTES..len].copy_from_slice(&at.key);
    look_up(&buffer[..len])
}

/// The table and the position of an encoded key.
pub(super) fn table_and_position(bytes: &[u8]) -> Option<(TableId, Position)> {
    let (table, rest) = bytes.split_first_chunk()?;
    let position = rest.first_chunk()?;
    Some((TableId(u32::from_be_bytes(*table)), Position(u64::from_be_bytes(*position))))
}

/// Decodes a key without copying it. Returns `None` if `bytes` is too short.
pub(super) fn decode(bytes: &Bytes) -> Option<RowKey> {
    let (table, position) = table_and_position(bytes)?;
    Some(RowKey { table, position, key: bytes.slice(PREFIX_BYTES..) })
}

/// The top bits of the position in an encoded key; 0 if it has none.
pub(super) fn position_bits(bytes: &[u8], bits: u32) -> u64 {
    let position =
        bytes.get(4..).and_then(<[u8]>::first_chunk).map_or(0, |position| u64::from_be_bytes(*position));
    position.checked_shr(u64::BITS - bits).unwrap_or(0)
}

/// Returns a query's lower bound and exclusive upper bound (`None` if unbounded), or `None` if the range is empty.
pub(super) fn bounds(query: &RangeQuery) -> Option<(Bound<Bytes>, Option<Bytes>)> {
    let first = parts(query.table, query.first, &[]);
    let lower = match &query.after {
        Some((position, key)) => {
            let after = parts(query.table, *position, key);
            if after < first { Bound::Included(first) } else { Bound::Excluded(after) }
        }
        None => Bound::Included(first),
    };
    let upper = match (query.last.0.checked_add(1), query.table.0.checked_add(1)) {
        (Some(past), _) => Some(parts(query.table, Position(past), &[])),
        (None, Some(table)) => Some(parts(TableId(table), Position(0), &[])),
        (None, None) => None,
    };
    let (Bound::Included(from) | Bound::Excluded(from)) = &lower else { return None };
    if upper.as_ref().is_some_and(|upper| from >= upper) { None } else { Some((lower, upper)) }
}

/// Returns the keys of a scan of index entries that ends at `before`.
pub(super) fn entry_range(query: &RangeQuery, before: &[u8]) -> std::ops::Range<Bytes> {
    let end = parts(query.table, query.last, before);
    let start = match bounds(query) {
        Some((Bound::Included(key), _)) => key,
        Some((Bound::Excluded(key), _)) => crate::runs::successor(&key),
        _ => end.clone(),
    };
    start.min(end.clone())..end
}

fn parts(table: TableId, position: Position, key: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(PREFIX_BYTES + key.len());
    out.put_u32(table.0);
    out.put_u64(position.0);
    out.put_slice(key);
    out.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    prop_compose! {
        fn any_place()(table in 0..3_u32, position: u64, key in proptest::collection::vec(any::<u8>(), 0..200)) -> RowKey {
            RowKey { table: TableId(table), position: Position(position), key: key.into() }
        }
    }

    proptest! {
        #[test]
        fn the_order_of_bytes_is_the_order_of_rows(one in any_place(), two in any_place()) {
            prop_assert_eq!(encode(&one).cmp(&encode(&two)), one.cmp(&two));
        }

        #[test]
        fn a_key_decodes_to_itself(at in any_place()) {
            prop_assert_eq!(decode(&encode(&at)), Some(at.clone()));
            prop_assert!(with_encoded(&at, |bytes| encode(&at) == bytes));
        }
    }

    fn query(first: u64, last: u64, after: Option<(u64, &'static [u8])>) -> RangeQuery {
        RangeQuery {
            table: TableId(u32::MAX),
            first: Position(first),
            last: Position(last),
            after: after.map(|(position, key)| (Position(position), Bytes::from_static(key))),
            rows_max: 1,
            bytes_max: 1,
        }
    }

    #[test]
    fn bounds_hold_what_the_query_names() {
        let (lower, upper) = bounds(&query(5, 6, None)).unwrap();
        assert_eq!(lower, Bound::Included(parts(TableId(u32::MAX), Position(5), b"")));
        assert_eq!(upper, Some(parts(TableId(u32::MAX), Position(7), b"")));
        assert_eq!(bounds(&query(5, u64::MAX, None)).unwrap().1, None);
        assert_eq!(bounds(&query(5, 6, Some((4, b"z")))).unwrap().0, lower);
        let after = Bound::Excluded(parts(TableId(u32::MAX), Position(5), b"k"));
        assert_eq!(bounds(&query(5, 6, Some((5, b"k")))).unwrap().0, after);
        assert_eq!(bounds(&query(6, 5, None)), None);
        assert_eq!(bounds(&query(5, 6, Some((7, b"k")))), None);
    }
}
