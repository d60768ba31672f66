//! Key-value separation: a row's value is stored either inline with its key or in the value log.
//!
//! A large value stays in the log segment that made it durable, and memtables and data files hold a value pointer
//! ([`Place`]). A flush thus writes only keys and pointers, many to a page. A value is rewritten only when its segment
//! is garbage-collected ([`collector`](super::log_store)). The cost is random log reads during a scan in key order.
//! [WiscKey]
//!
//! In a data file, the values of a row table are stored verbatim unless they start with [`ESCAPE`], which is never a
//! row tag. The next byte then says what follows. Values of other tables are always verbatim.

use super::{TableId, log::record_bytes, patch::Patch, row::Share};
use bytes::Bytes;

/// Introduces an escaped value or a value pointer. Never the number of a [`RowTag`](super::row::RowTag).
const ESCAPE: u8 = 0;
/// Followed by a value that itself starts with [`ESCAPE`].
const VALUE: u8 = 0;
/// Followed by the value pointer of an item without a digest: segment (8), offset (4), length (4), little-endian.
const PLACE: u8 = 1;
const PLACE_BYTES: usize = 18;
/// Followed by a value pointer, the item's `n_val` class (1) and its digest (8). The last two are zero if there is no
/// item.
const PLACE_AND_DIGEST: u8 = 2;
const PLACE_AND_DIGEST_BYTES: usize = PLACE_BYTES + 9;
/// Followed by a value pointer and a [`Patch`].
const PLACE_AND_PATCH: u8 = 3;
/// Marks the length field of a compressed record: its lower half is the length, and its upper half the bytes saved.
const COMPRESSED: u32 = 1 << 31;

/// A value pointer: the location of the log record that holds a row's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// The segment number, never reused.
    pub(super) segment: u64,
    /// The record's byte offset in the segment file.
    pub(super) offset: u32,
    /// The record's length, including header and key.
    pub(super) bytes: u32,
    /// The bytes that compression saved. Quotas count rows at their full size.
    pub(super) saved: u16,
}

impl Place {
    /// Returns the pointer to a record that would take `plain_bytes` without compression, or `None` if it can't be
    /// encoded.
    pub(super) fn new(segment: u64, offset: u64, bytes: u64, plain_bytes: u64) -> Option<Self> {
        let saved = u16::try_from(plain_bytes.checked_sub(bytes)?).ok()?;
        let place = Self { segment, offset: offset.try_into().ok()?, bytes: bytes.try_into().ok()?, saved };
        (bytes > 0 && split_length(place.length()) == (place.bytes, saved)).then_some(place)
    }

    /// Returns the uncompressed length of the value of `key`.
    pub(super) fn value_bytes(self, key: &[u8]) -> u64 {
        (u64::from(self.bytes) + u64::from(self.saved)).saturating_sub(record_bytes(key.len(), 0))
    }

    /// Returns the length field of the encoded pointer.
    fn length(self) -> u32 {
        if self.saved == 0 { self.bytes } else { COMPRESSED | u32::from(self.saved) << 16 | self.bytes }
    }
}

/// Splits the length field of a pointer into the record's length and the bytes saved.
fn split_length(length: u32) -> (u32, u16) {
    if length & COMPRESSED == 0 {
        (length, 0)
    } else {
        (length & 0xFFFF, ((length ^ COMPRESSED) >> 16) as u16)
    }
}

/// The stored form of an existing row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stored {
    /// An inline value.
    Here(Bytes),
    /// A value pointer, and the row's contribution to its hash tree leaf.
    There(Place, Share),
    /// A value pointer to an earlier version of the row, and the [`Patch`] that gives the current one.
    Patched(Place, Bytes),
}

/// An inline value or value pointer, borrowed from a data file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InFile<'a> {
    Here(&'a [u8]),
    There(Place, Share),
    Patched(Place, &'a [u8]),
}

/// An entry encoded for a data file.
pub(super) enum Encoded<'a> {
    Plain(&'a [u8]),
    Escaped(Vec<u8>),
    Place([u8; PLACE_BYTES]),
    PlaceAndDigest([u8; PLACE_AND_DIGEST_BYTES]),
}

impl AsRef<[u8]> for Encoded<'_> {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Plain(value) => value,
            Self::Escaped(value) => value,
            Self::Place(place) => place,
            Self::PlaceAndDigest(place) => place,
        }
    }
}

impl Stored {
    /// Encodes the row for a data file. `key` determines the table.
    pub(super) fn encode(&self, key: &[u8]) -> Encoded<'_> {
        match self {
            Self::Here(value) => encode_value(key, value),
            Self::Patched(place, patch) => {
                let mut out = [Self::There(*place, Share::Undigested).encode(key).as_ref(), patch].concat();
                out[1] = PLACE_AND_PATCH;
                Encoded::Escaped(out)
            }
            Self::There(place, share) => {
                let mut out = [0; PLACE_AND_DIGEST_BYTES];
                (out[0], out[1]) = (ESCAPE, PLACE_AND_DIGEST);
                out[2..10].copy_from_slice(&place.segment.to_le_bytes());
                out[10..14].copy_from_slice(&place.offset.to_le_bytes());
                out[14..PLACE_BYTES].copy_from_slice(&place.length().to_le_bytes());
                match *share {
                    Share::Undigested => {
                        let mut short = *out.first_chunk().expect("it is the longer one");
                        short[1] = PLACE;
                        return Encoded::Place(short);
                    }
                    Share::Nothing => {}
                    Share::Digest { n, digest } => {
                        out[PLACE_BYTES] = n;
                        out[PLACE_BYTES + 1..].copy_from_slice(&digest.to_le_bytes());
                    }
                }
                Encoded::PlaceAndDigest(out)
            }
        }
    }

    pub(super) fn place(&self) -> Option<Place> {
        match self {
            Self::Here(_) => None,
            Self::There(place, ..) | Self::Patched(place, _) => Some(*place),
        }
    }

    pub(super) fn patch(&self) -> Option<&Bytes> {
        match self {
            Self::Patched(_, patch) => Some(patch),
            Self::Here(_) | Self::There(..) => None,
        }
    }

    /// Returns the size of the inline value or patch, or 0 for a value pointer.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Here(value) | Self::Patched(_, value) => value.len() as u64,
            Self::There(..) => 0,
        }
    }
}

/// Encodes an inline value, escaping it if necessary.
pub(super) fn encode_value<'a>(key: &[u8], value: &'a [u8]) -> Encoded<'a> {
    if is_of_rows(key) && value.first() == Some(&ESCAPE) {
        return Encoded::Escaped([&[ESCAPE, VALUE], value].concat());
    }
    Encoded::Plain(value)
}

impl<'a> InFile<'a> {
    /// Decodes an entry of a data file. Malformed bytes are treated as an inline value, whose own checksum then fails.
    pub(super) fn decode(key: &[u8], bytes: &'a [u8]) -> Self {
        match *bytes {
            [ESCAPE, VALUE, ref value @ ..] if is_of_rows(key) => Self::Here(value),
            [ESCAPE, PLACE | PLACE_AND_DIGEST, ref place @ ..] if is_of_rows(key) => {
                decode_place(place).map_or(Self::Here(bytes), |(place, share)| Self::There(place, share))
            }
            [ESCAPE, PLACE_AND_PATCH, ..] if is_of_rows(key) => {
                let place = bytes.get(2..PLACE_BYTES).and_then(decode_place);
                place.map_or(Self::Here(bytes), |(place, _)| Self::Patched(place, &bytes[PLACE_BYTES..]))
            }
            _ => Self::Here(bytes),
        }
    }

    pub(super) fn copy(self) -> Stored {
        match self {
            Self::Here(value) => Stored::Here(Bytes::copy_from_slice(value)),
            Self::There(place, share) => Stored::There(place, share),
            Self::Patched(place, patch) => Stored::Patched(place, Bytes::copy_from_slice(patch)),
        }
    }

    /// Returns the row's contribution to its hash tree leaf.
    pub(super) fn share(self) -> Share {
        match self {
            Self::Here(row) => Share::of(row),
            Self::There(_, share) => share,
            Self::Patched(_, patch) => Patch(patch).share(),
        }
    }

    /// Returns the value pointer, and a copy of the patch that applies to its value.
    pub(super) fn pointer(self) -> Option<(Place, Option<Bytes>)> {
        Some((self.place()?, self.copy().patch().cloned()))
    }

    pub(super) fn place(self) -> Option<Place> {
        match self {
            Self::Here(_) => None,
            Self::There(place, _) | Self::Patched(place, _) => Some(place),
        }
    }
}

fn decode_place(bytes: &[u8]) -> Option<(Place, Share)> {
    let (segment, rest) = bytes.split_first_chunk()?;
    let (offset, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (bytes, saved) = split_length(u32::from_le_bytes(*length));
    let place =
        Place { segment: u64::from_le_bytes(*segment), offset: u32::from_le_bytes(*offset), bytes, saved };
    let share = match *rest {
        [] => Share::Undigested,
        [0, ..] => Share::Nothing,
        [n, ref digest @ ..] => Share::Digest { n, digest: u64::from_le_bytes(digest.try_into().ok()?) },
    };
    Some((place, share))
}

/// Returns whether an encoded key belongs to a row table.
pub(super) fn is_of_rows(key: &[u8]) -> bool {
    key.first_chunk().is_some_and(|table| TableId(u32::from_be_bytes(*table)).holds_rows())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const OF_ROWS: &[u8] = &[0, 0, 0, 16, 1];
    const OF_OTHERS: &[u8] = &[0, 0, 0, 17, 1];
    const PLACE_OF_ONE: Place = Place { segment: (3 << 32) | 5, offset: 0x0102_0304, bytes: 77, saved: 0 };

    #[test]
    fn bytes_on_disk_are_what_they_have_always_been() {
        let place = [0, 1, 5, 0, 0, 0, 3, 0, 0, 0, 4, 3, 2, 1, 77, 0, 0, 0];
        let summed = |share: [u8; 9]| [&[0, 2], &place[2..], &share].concat();
        for (share, expected) in [
            (Share::Undigested, place.to_vec()),
            (Share::Nothing, summed([0; 9])),
            (Share::Digest { n: 3, digest: 0x0102 }, summed([3, 2, 1, 0, 0, 0, 0, 0, 0])),
        ] {
            let there = Stored::There(PLACE_OF_ONE, share);
            let bytes = there.encode(OF_ROWS);
            assert_eq!(bytes.as_ref(), expected);
            assert_eq!(InFile::decode(OF_ROWS, bytes.as_ref()), InFile::There(PLACE_OF_ONE, share));
        }
        assert_eq!(encode_value(OF_ROWS, &[0, 9]).as_ref(), [0, 0, 0, 9]);
    }

    #[test]
    fn a_pointer_to_a_compressed_record_has_both_lengths() {
        let place = Place::new(1, 2, 0x0103, 0x0103 + 0x0204).unwrap();
        let there = Stored::There(place, Share::Undigested);
        assert_eq!(there.encode(OF_ROWS).as_ref()[14..], [3, 1, 4, 0x82]);
        assert_eq!(InFile::decode(OF_ROWS, there.encode(OF_ROWS).as_ref()).copy(), there);
        assert_eq!(Place::new(1, 2, 1 << 31, 1 << 31), None);
    }

    #[test]
    fn a_value_of_another_table_stands_as_it_is_whatever_it_begins_with() {
        let there = Stored::There(PLACE_OF_ONE, Share::Undigested);
        let bytes = there.encode(OF_ROWS);
        assert_eq!(InFile::decode(OF_OTHERS, bytes.as_ref()), InFile::Here(bytes.as_ref()));
        assert_eq!(encode_value(OF_OTHERS, &[0, 9]).as_ref(), [0, 9]);
    }

    proptest! {
        #[test]
        fn a_value_decodes_to_itself(value in proptest::collection::vec(0..3_u8, 0..30)) {
            for key in [OF_ROWS, OF_OTHERS, &[]] {
                let encoded = encode_value(key, &value);
                prop_assert_eq!(InFile::decode(key, encoded.as_ref()), InFile::Here(&value));
            }
        }

        #[test]
        fn no_bytes_panic(bytes: Vec<u8>) {
            let _ = InFile::decode(OF_ROWS, &bytes);
        }
    }
}
