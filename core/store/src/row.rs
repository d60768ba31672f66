//! Rows: the header, checksum and body of what a store keeps.
//!
//! A row is `tag (1) | checksum (16) | flags (1) | n_val class (1) | mine (16) | digest (8) | since (8) |
//! body`, integers little-endian; flags say which of the three before the body it has. The checksum is over
//! where the row stands and everything else in it, so a row that rotted, or that
//! stands where it was not written, never decodes. It is checked before the body is looked at: an unknown tag is a
//! newer release's row, never a damaged one (docs/protocols.md §8, "Damaged is not absent" in §2).
//!
//! It is there for disks, not for enemies, who could write a checksum too: XXH3, which takes a twentieth of what BLAKE3
//! does for a row of 1 KiB. What the first builds wrote has BLAKE3 under a tag of its own, and is still read.
//!
//! A *hole* is a row that is present but unknown: what it held was damaged and has not come back from a replica yet. The
//! first copy that comes may have less than was there, so the row is *partial* until all other owners have been asked. The
//! highest bit of its tag says so.

use super::RowKey;
use bytes::{BufMut as _, Bytes, BytesMut};
use rondel_proto::id::{Actor, Incarnation};
use twox_hash::{xxhash3_64, xxhash3_128};

const CHECKSUM_BYTES: usize = 16;
/// Tag, checksum, flags, n_val class.
const HEADER_BYTES: usize = 1 + CHECKSUM_BYTES + 2;
const ACTOR_BYTES: usize = 16;
const DIGEST_BYTES: usize = 8;
const SINCE_BYTES: usize = 8;

const FLAG_MINE: u8 = 1;
const FLAG_HOLE: u8 = 2;
const FLAG_DIGEST: u8 = 4;
const FLAG_SINCE: u8 = 8;

/// How a row's body is to be read. Numbers are kept on disk for ever and never used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RowTag(u8);

impl RowTag {
    /// The archive of the service's item, as of format level 1.
    pub const ITEM: Self = Self(2);
    /// The same, as the first builds wrote it: with a BLAKE3 checksum.
    pub const ITEM_OF_FIRST_BUILDS: Self = Self(1);

    /// Every tag that this release can read, but for those of later layouts: see [`RowTag::of_layout`].
    pub const KNOWN: &'static [Self] = &[Self::ITEM, Self::ITEM_OF_FIRST_BUILDS];

    const PARTIAL: u8 = 0x80;

    /// A service's items can have had so many layouts after their first.
    pub const LAYOUT_MAX: u8 = 63;
    /// The tag before that of the second layout.
    const LAYOUTS: u8 = 64;

    /// The same as [`RowTag::ITEM`], in the service's layout of this number: 0 for the first.
    ///
    /// # Panics
    /// If the number is above [`RowTag::LAYOUT_MAX`].
    #[must_use]
    pub const fn of_layout(number: u8) -> Self {
        assert!(number <= Self::LAYOUT_MAX, "the number of a layout is bounded when it is given");
        if number == 0 { Self::ITEM } else { Self(Self::LAYOUTS + number) }
    }

    /// The number of the layout.
    #[must_use]
    pub const fn layout(self) -> u8 {
        self.with_partial(false).0.saturating_sub(Self::LAYOUTS)
    }

    fn read(number: u8) -> Option<Self> {
        let whole = Self(number).with_partial(false);
        let of_layout = (Self::LAYOUTS + 1..=Self::LAYOUTS + Self::LAYOUT_MAX).contains(&whole.0);
        (of_layout || Self::KNOWN.contains(&whole)).then_some(Self(number))
    }

    /// The number on disk.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// Whether the row may lack what it held before it was damaged.
    #[must_use]
    pub const fn is_partial(self) -> bool {
        self.0 & Self::PARTIAL != 0
    }

    /// The same kind of row, partial or whole.
    #[must_use]
    pub const fn with_partial(self, partial: bool) -> Self {
        Self(self.0 & !Self::PARTIAL | if partial { Self::PARTIAL } else { 0 })
    }
}

/// What a row holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The archive of an item.
    Item(Bytes),
    /// Present, but unknown until a replica's copy is absorbed.
    Hole,
}

/// A row, decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// How the body is to be read.
    pub tag: RowTag,
    /// The n_val of the row's bucket when it was written.
    pub n_val: u8,
    /// The actor under which this store issues dots for the row; never sent (docs/protocols.md §1).
    pub mine: Option<Actor>,
    /// The content of the row.
    pub body: Body,
}

/// Why the bytes of a row are of no use. Neither means that the row is absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    /// The bytes are not what was written at this place.
    #[error("the row is damaged: its checksum does not match; it is to be repaired from another replica")]
    Corrupt,
    /// The row is whole, but of a kind that this release does not know.
    #[error("the row has tag {0}, which this release does not know: run a newer one")]
    UnknownTag(u8),
}

impl Row {
    /// The row's bytes, bound to where it stands.
    #[must_use]
    pub fn encode(&self, at: &RowKey) -> Bytes {
        self.encode_with(at, Notes::default())
    }

    /// The same, with what is noted of its item.
    #[must_use]
    pub fn encode_with(&self, at: &RowKey, Notes { digest, since_ms }: Notes) -> Bytes {
        let (flag, body) = match &self.body {
            Body::Item(item) => (0, item.as_ref()),
            Body::Hole => (FLAG_HOLE, [].as_slice()),
        };
        let if_any = |any: bool, flag: u8| if any { flag } else { 0 };
        let noted = if_any(self.mine.is_some(), FLAG_MINE)
            | if_any(digest.is_some(), FLAG_DIGEST)
            | if_any(since_ms.is_some(), FLAG_SINCE);
        let notes = ACTOR_BYTES + DIGEST_BYTES + SINCE_BYTES;
        let mut out = BytesMut::with_capacity(HEADER_BYTES + notes + body.len());
        out.put_u8(self.tag.0);
        out.put_bytes(0, CHECKSUM_BYTES);
        out.put_u8(flag | noted);
        out.put_u8(self.n_val);
        if let Some(actor) = self.mine {
            out.put_u64_le(actor.incarnation.0);
            out.put_u64_le(actor.birth);
        }
        digest.into_iter().chain(since_ms).for_each(|note| out.put_u64_le(note));
        out.put_slice(body);
        let sum = checksum(at, self.tag.0, &out[1 + CHECKSUM_BYTES..]);
        out[1..=CHECKSUM_BYTES].copy_from_slice(&sum);
        out.freeze()
    }

    /// The row that stands at `at`; its body is a slice of `bytes`.
    ///
    /// # Errors
    /// [`RowError`]: the row is present, but not usable.
    pub fn decode(at: &RowKey, bytes: &Bytes) -> Result<Self, RowError> {
        if !Self::is_sound(at, bytes) {
            return Err(RowError::Corrupt);
        }
        Self::decode_sound(bytes)
    }

    /// Whether the bytes are what was written at `at`.
    #[must_use]
    pub fn is_sound(at: &RowKey, bytes: &[u8]) -> bool {
        let Some((&tag, rest)) = bytes.split_first() else { return false };
        rest.split_at_checked(CHECKSUM_BYTES).is_some_and(|(sum, rest)| checksum(at, tag, rest) == *sum)
    }

    /// Whether the bytes are of a row that may lack what it held before it was damaged.
    #[must_use]
    pub fn is_partial(bytes: &[u8]) -> bool {
        bytes.first().is_some_and(|tag| RowTag(*tag).is_partial())
    }

    /// The row of bytes that are known to be sound: see [`Row::is_sound`]. Its body is a slice of `bytes`.
    ///
    /// # Errors
    /// [`RowError`], as far as the bytes show it without their checksum.
    pub fn decode_sound(bytes: &Bytes) -> Result<Self, RowError> {
        let (&tag, rest) = bytes.split_first().ok_or(RowError::Corrupt)?;
        let (_, rest) = rest.split_at_checked(CHECKSUM_BYTES).ok_or(RowError::Corrupt)?;
        let tag = RowTag::read(tag).ok_or(RowError::UnknownTag(tag))?;
        let &[flags, n_val, ref rest @ ..] = rest else { return Err(RowError::Corrupt) };
        let (mine, rest) = match flags & FLAG_MINE {
            0 => (None, rest),
            _ => split_actor(rest).map(|(actor, rest)| (Some(actor), rest)).ok_or(RowError::Corrupt)?,
        };
        let notes = if flags & FLAG_DIGEST == 0 { 0 } else { DIGEST_BYTES }
            + if flags & FLAG_SINCE == 0 { 0 } else { SINCE_BYTES };
        let body = rest.get(notes..).ok_or(RowError::Corrupt)?;
        let body = match flags & !(FLAG_MINE | FLAG_DIGEST | FLAG_SINCE) {
            0 => Body::Item(bytes.slice_ref(body)),
            FLAG_HOLE if body.is_empty() => Body::Hole,
            _ => return Err(RowError::Corrupt),
        };
        Ok(Self { tag, n_val, mine, body })
    }
}

/// Set in [`Notes::since_ms`] of an item of which nothing is found any more, as of one that was deleted. Earlier releases
/// take its time for one that is far off, and let it stand.
pub const GONE: u64 = 1 << 63;

/// The n_val class of a row, if something is found of its item, as its header says.
pub(super) fn class_of_found(row: &[u8]) -> Option<u8> {
    let &[flags, n_val, ..] = row.get(1 + CHECKSUM_BYTES..)? else { return None };
    (flags & FLAG_HOLE == 0 && !is_gone(row)).then_some(n_val)
}

/// Whether the header of a row says that nothing is found of its item.
pub(super) fn is_gone(row: &[u8]) -> bool {
    Notes::of(row).since_ms.is_some_and(|since| since & GONE != 0)
}

/// What is noted of an item beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Notes {
    /// Its digest, which counts towards the sum of its cell: see [`CellSums`](super::CellSums).
    pub digest: Option<u64>,
    /// Since when the store has held exactly this, on a clock that runs only while it is open; noted of items that become
    /// less with time. See [`GONE`].
    pub since_ms: Option<u64>,
}

impl Notes {
    /// Since when the store has held exactly this, whether or not something is found of it.
    #[must_use]
    pub fn held_since_ms(&self) -> Option<u64> {
        self.since_ms.map(|since| since & !GONE)
    }

    /// Those in the bytes of a row, whose checksum is not tried.
    #[must_use]
    pub fn of(row: &[u8]) -> Self {
        let Some(&[flags, _, ref rest @ ..]) = row.get(1 + CHECKSUM_BYTES..) else { return Self::default() };
        let mut at = if flags & FLAG_MINE == 0 { 0 } else { ACTOR_BYTES };
        let mut note = |flag| {
            let note = rest.get(at..).and_then(<[u8]>::first_chunk).filter(|_| flags & flag != 0)?;
            at += note.len();
            Some(u64::from_le_bytes(*note))
        };
        Self { digest: note(FLAG_DIGEST), since_ms: note(FLAG_SINCE) }
    }
}

/// What a row adds to the sum of its cell, as its header says: its checksum is not tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub enum Share {
    /// Nothing: there is no row, or what it held is unknown.
    Nothing,
    /// An item without its digest, as the first releases wrote it.
    Undigested,
    /// An item of this n_val class with this digest.
    Digest { n: u8, digest: u64 },
}

impl Share {
    pub fn of(row: &[u8]) -> Self {
        let Some(&[flags, n_val, ..]) = row.get(1 + CHECKSUM_BYTES..) else { return Self::Nothing };
        if flags & FLAG_HOLE != 0 {
            return Self::Nothing;
        }
        match Notes::of(row).digest {
            Some(digest) if n_val != 0 => Self::Digest { n: n_val, digest },
            _ => Self::Undigested,
        }
    }
}

fn split_actor(bytes: &[u8]) -> Option<(Actor, &[u8])> {
    let (incarnation, rest) = bytes.split_first_chunk()?;
    let (birth, rest) = rest.split_first_chunk()?;
    let incarnation = Incarnation(u64::from_le_bytes(*incarnation));
    Some((Actor { incarnation, birth: u64::from_le_bytes(*birth) }, rest))
}

/// A hash over the row's place and its fields. The key's length comes first, so that no byte can move from the key into
/// the body unseen.
fn checksum(at: &RowKey, tag: u8, fields: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut place = [0; 21];
    place[..4].copy_from_slice(&at.table.0.to_le_bytes());
    place[4..12].copy_from_slice(&at.position.0.to_le_bytes());
    place[12..20].copy_from_slice(&(at.key.len() as u64).to_le_bytes());
    place[20] = tag;
    if RowTag(tag).with_partial(false) == RowTag::ITEM_OF_FIRST_BUILDS {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&place).update(&at.key).update(fields);
        let mut sum = [0; CHECKSUM_BYTES];
        sum.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
        return sum;
    }
    // Each hash is the seed of the next: the same as one over all, without a copy to put them in a row.
    let place = xxhash3_64::Hasher::oneshot(&place);
    let key = xxhash3_64::Hasher::oneshot_with_seed(place, &at.key);
    xxhash3_128::Hasher::oneshot_with_seed(key, fields).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TableId;
    use proptest::prelude::*;
    use rondel_proto::id::Position;

    fn at(table: u32, position: u64, key: &[u8]) -> RowKey {
        RowKey { table: TableId(table), position: Position(position), key: Bytes::copy_from_slice(key) }
    }

    fn actor(incarnation: u64, birth: u64) -> Actor {
        Actor { incarnation: Incarnation(incarnation), birth }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    prop_compose! {
        fn any_row()(
            n_val: u8,
            mine in proptest::option::of((any::<u64>(), any::<u64>())),
            body in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..400)),
            tag in prop_oneof![
                proptest::sample::select(RowTag::KNOWN),
                (0..=RowTag::LAYOUT_MAX).prop_map(RowTag::of_layout),
            ],
            partial: bool,
        ) -> Row {
            let body = body.map_or(Body::Hole, |item| Body::Item(item.into()));
            Row { tag: tag.with_partial(partial), n_val, mine: mine.map(|(i, b)| actor(i, b)), body }
        }
    }

    prop_compose! {
        fn any_place()(table: u32, position: u64, key in proptest::collection::vec(any::<u8>(), 0..20)) -> RowKey {
            at(table, position, &key)
        }
    }

    #[test]
    fn bytes_on_disk_are_what_they_have_always_been() {
        let place = at(7, 0x0123_4567_89ab_cdef, b"key");
        let written = |tag| {
            let (mine, body) =
                (Some(actor(0x1122_3344_5566_7788, 5)), Body::Item(Bytes::from_static(b"item")));
            let item = Row { tag, n_val: 3, mine, body };
            let hole = Row { tag, n_val: 3, mine: None, body: Body::Hole };
            [item, hole].map(|row| hex(&row.encode(&place)))
        };
        assert_eq!(
            written(RowTag::ITEM),
            [
                "020fa8695528d6d33f04a0a581b7bb15800103887766554433221105000000000000006974656d",
                "02d8ed7b6a7f26ff001eb2e29d6dce65740203",
            ]
        );
        assert_eq!(
            written(RowTag::ITEM_OF_FIRST_BUILDS),
            [
                "011d80f89eb3cd73ab50e3b40b350a25420103887766554433221105000000000000006974656d",
                "0122b2b332eaa8dd784d5a2db0ff4260780203",
            ]
        );
    }

    #[test]
    fn notes_stand_before_the_item_and_are_read_without_it() {
        let (place, body) = (at(7, 0x0123_4567_89ab_cdef, b"key"), Body::Item(Bytes::from_static(b"item")));
        for mine in [None, Some(actor(1, 5))] {
            let row = Row { tag: RowTag::ITEM, n_val: 3, mine, body: body.clone() };
            for notes in
                [Notes { digest: Some(77), since_ms: None }, Notes { digest: Some(77), since_ms: Some(88) }]
            {
                let bytes = row.encode_with(&place, notes);
                assert_eq!(Row::decode(&place, &bytes).as_ref(), Ok(&row));
                assert_eq!(Share::of(&bytes), Share::Digest { n: 3, digest: 77 });
                assert_eq!(Notes::of(&bytes), notes);
            }
            assert_eq!(Share::of(&row.encode(&place)), Share::Undigested);
            assert_eq!(Share::of(&Row { body: Body::Hole, ..row }.encode(&place)), Share::Nothing);
        }
        let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body };
        let notes = Notes { digest: Some(77), since_ms: Some(88) };
        let bytes = row.encode_with(&place, notes);
        assert_eq!(hex(&bytes[17..]), "0c034d0000000000000058000000000000006974656d");
        assert_eq!(Share::of(b""), Share::Nothing);
    }

    #[test]
    fn a_whole_row_of_a_newer_release_is_unknown_and_not_corrupt() {
        let place = at(1, 2, b"k");
        let fields = [0, 3, 1, 2, 3];
        for tag in [64, 192] {
            let bytes = [[tag].as_slice(), &checksum(&place, tag, &fields), &fields].concat();
            assert_eq!(Row::decode(&place, &bytes.into()), Err(RowError::UnknownTag(tag)));
        }
    }

    #[test]
    fn a_checksum_does_not_excuse_fields_that_mean_nothing() {
        let place = at(1, 2, b"k");
        for fields in [[].as_slice(), &[0], &[4, 3], &[FLAG_HOLE, 3, 9], &[FLAG_MINE, 3, 1, 2, 3]] {
            for tag in RowTag::KNOWN.iter().map(|tag| tag.0) {
                let bytes = [[tag].as_slice(), &checksum(&place, tag, fields), fields].concat();
                assert_eq!(Row::decode(&place, &bytes.into()), Err(RowError::Corrupt), "{fields:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn a_row_decodes_to_itself_without_a_copy(place in any_place(), row in any_row()) {
            let bytes = row.encode(&place);
            let decoded = Row::decode(&place, &bytes).unwrap();
            prop_assert_eq!(&decoded, &row);
            if let Body::Item(item) = decoded.body
                && !item.is_empty()
            {
                prop_assert!(bytes.as_ptr_range().contains(&item.as_ptr()));
            }
        }

        #[test]
        fn any_flipped_bit_is_seen(place in any_place(), row in any_row(), bit: prop::sample::Index) {
            let mut bytes = row.encode(&place).to_vec();
            let bit = bit.index(bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(Row::decode(&place, &bytes.into()), Err(RowError::Corrupt));
        }

        #[test]
        fn any_missing_tail_is_seen(place in any_place(), row in any_row(), len: prop::sample::Index) {
            let bytes = row.encode(&place);
            let bytes = bytes.slice(..len.index(bytes.len()));
            prop_assert_eq!(Row::decode(&place, &bytes), Err(RowError::Corrupt));
        }

        #[test]
        fn a_row_in_the_wrong_place_is_seen(place in any_place(), other in any_place(), row in any_row()) {
            prop_assume!(place != other);
            prop_assert_eq!(Row::decode(&other, &row.encode(&place)), Err(RowError::Corrupt));
        }

        #[test]
        fn no_bytes_panic(place in any_place(), bytes in proptest::collection::vec(any::<u8>(), 0..120)) {
            prop_assert!(Row::decode(&place, &bytes.into()).is_err());
        }
    }
}
