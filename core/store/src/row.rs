//! The on-disk row format: header, checksum and body.
//!
//! A row is `tag (1) | checksum (16) | flags (1) | n_val class (1) | mine (16) | digest (8) | since (8) | body`, with
//! little-endian integers. The flags say which of `mine`, `digest` and `since` are present. The checksum covers the row's
//! full key and all other fields, so a corrupt or misplaced row never decodes. It is verified first, so an unknown tag always
//! means a newer release, never corruption.
//!
//! The checksum detects disk faults, not attackers, who could recompute it. It is XXH3, which is 20 times as fast as
//! BLAKE3 for a 1 KiB row. Rows from the first builds use BLAKE3 under a separate tag, and are still readable.
//!
//! A *hole* is a lost row: it exists, but its content was corrupt and has not been repaired from a replica yet. The
//! first replica to respond may have less than was lost, so the row is *partial* until all other owners have been
//! asked. The highest bit of the tag marks a partial row.

use super::{RowKey, TableId, key};
use bytes::{BufMut as _, Bytes, BytesMut};
use rondel_proto::id::{Actor, Incarnation, Position};
use twox_hash::{xxhash3_64, xxhash3_128};

const CHECKSUM_BYTES: usize = 16;
/// Tag, checksum, flags, n_val class.
const HEADER_BYTES: usize = 1 + CHECKSUM_BYTES + 2;
const ACTOR_BYTES: usize = 16;
const DIGEST_BYTES: usize = 8;
const SINCE_BYTES: usize = 8;
/// A smaller item is copied into its row, so that a cached row has no spare capacity.
const COPIED_BYTES_MAX: usize = 128 << 10;

const FLAG_MINE: u8 = 1;
const FLAG_HOLE: u8 = 2;
const FLAG_DIGEST: u8 = 4;
const FLAG_SINCE: u8 = 8;

/// The format of a row's body. Tag numbers are persisted and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct RowTag(u8);

impl RowTag {
    /// An archived service item, as of format level 1.
    pub const ITEM: Self = Self(2);
    /// An archived service item with a BLAKE3 checksum, as written by the first builds.
    pub const ITEM_OF_FIRST_BUILDS: Self = Self(1);
    /// An archived service item, and the service's later changes to it. See [`Row::encode_with_tail`].
    pub const ITEM_WITH_TAIL: Self = Self(3);

    /// The tags that this release reads, apart from those of later schema versions. See [`RowTag::of_layout`].
    pub const KNOWN: &'static [Self] = &[Self::ITEM, Self::ITEM_OF_FIRST_BUILDS, Self::ITEM_WITH_TAIL];

    const PARTIAL: u8 = 0x80;

    /// The highest schema version of a service's items. The first is 0.
    pub const LAYOUT_MAX: u8 = 63;
    /// Schema version `n`, for `n` above 0, has the tag `LAYOUTS + n`.
    const LAYOUTS: u8 = 64;

    /// Returns the tag for an item of schema version `number`. Version 0 is [`RowTag::ITEM`].
    ///
    /// # Panics
    /// If the number is above [`RowTag::LAYOUT_MAX`].
    #[must_use]
    pub const fn of_layout(number: u8) -> Self {
        assert!(number <= Self::LAYOUT_MAX, "the number of a layout is bounded when it is given");
        if number == 0 { Self::ITEM } else { Self(Self::LAYOUTS + number) }
    }

    /// Returns the schema version.
    #[must_use]
    pub const fn layout(self) -> u8 {
        self.with_partial(false).0.saturating_sub(Self::LAYOUTS)
    }

    fn read(number: u8) -> Option<Self> {
        let whole = Self(number).with_partial(false);
        let of_layout = (Self::LAYOUTS + 1..=Self::LAYOUTS + Self::LAYOUT_MAX).contains(&whole.0);
        (of_layout || Self::KNOWN.contains(&whole)).then_some(Self(number))
    }

    /// Returns the tag's on-disk value.
    #[must_use]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// Returns whether the row may lack data that it held before it was corrupted.
    #[must_use]
    pub const fn is_partial(self) -> bool {
        self.0 & Self::PARTIAL != 0
    }

    /// Returns this tag with the partial flag set or cleared.
    #[must_use]
    pub const fn with_partial(self, partial: bool) -> Self {
        Self(self.0 & !Self::PARTIAL | if partial { Self::PARTIAL } else { 0 })
    }
}

/// The content of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// The archive of an item.
    Item(Bytes),
    /// A lost row: it exists, but its content is unknown until a replica is merged.
    Hole,
}

/// A row, decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The format of the body.
    pub tag: RowTag,
    /// The n_val of the row's bucket when it was written.
    pub n_val: u8,
    /// The actor under which this store issues dots for the row; never sent.
    pub mine: Option<Actor>,
    /// The content of the row.
    pub body: Body,
}

/// Why a row can't be decoded. Neither case means that the row is absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RowError {
    /// The row is corrupt, or was written under another key.
    #[error("the row is corrupt: its checksum does not match; it is to be repaired from another replica")]
    Corrupt,
    /// The row is intact, but this release does not know its tag.
    #[error("the row has tag {0}, which this release does not know: run a newer one")]
    UnknownTag(u8),
}

impl Row {
    /// Encodes the row, with a checksum that binds it to the key `at`.
    #[must_use]
    pub fn encode(&self, at: &RowKey) -> Bytes {
        self.encode_with(at, Notes::default())
    }

    /// Like `encode`, but includes the item's digest and timestamp.
    #[must_use]
    pub fn encode_with(&self, at: &RowKey, notes: Notes) -> Bytes {
        self.encode_as(self.tag, at, notes, &[])
    }

    /// Encodes a row with the tag [`RowTag::ITEM_WITH_TAIL`], whose base is this row's item. Only a store that
    /// [writes patches](super::Store::writes_patches) may be given such a row.
    ///
    /// # Panics
    /// If the tail has 4 GiB or more.
    #[must_use]
    pub fn encode_with_tail(&self, at: &RowKey, notes: Notes, tail: &[u8]) -> Bytes {
        let tail_bytes = u32::try_from(tail.len()).expect("a tail is far below 4 GiB");
        self.encode_as(RowTag::ITEM_WITH_TAIL, at, notes, &[tail, &tail_bytes.to_le_bytes()].concat())
    }

    /// Returns the base and the tail of a decoded row, if it has them.
    #[must_use]
    pub fn split_tail(&self) -> Option<(Bytes, Bytes)> {
        let (RowTag::ITEM_WITH_TAIL, Body::Item(body)) = (self.tag, &self.body) else { return None };
        crate::patch::split_body(body).map(|(base, tail)| (body.slice_ref(base), body.slice_ref(tail)))
    }

    /// Like `encode_with`, but the row takes over the buffer of a large item that nothing else refers to.
    #[doc(hidden)]
    #[must_use]
    pub fn into_encoded(self, at: &RowKey, notes: Notes) -> Bytes {
        let is_free = |item: &Bytes| item.len() > COPIED_BYTES_MAX && item.is_unique();
        if !matches!(&self.body, Body::Item(item) if is_free(item)) {
            return self.encode_with(at, notes);
        }

        let header = self.header(self.tag, notes, 0);
        let Body::Item(item) = self.body else { unreachable!("a hole was encoded above") };
        let item_bytes = item.len();
        let row_bytes = header.len() + item_bytes;

        // The item may be a small part of its buffer, all of which the store would keep.
        let mut out = Vec::from(item);
        out.shrink_to(row_bytes + row_bytes / 8);
        out.reserve_exact(header.len());
        out.resize(row_bytes, 0);
        out.copy_within(..item_bytes, header.len());
        out[..header.len()].copy_from_slice(&header);

        seal(at, &mut out);
        out.into()
    }

    fn encode_as(&self, tag: RowTag, at: &RowKey, notes: Notes, suffix: &[u8]) -> Bytes {
        let body = match &self.body {
            Body::Item(item) => item.as_ref(),
            Body::Hole => &[],
        };
        let mut out = self.header(tag, notes, body.len() + suffix.len());
        out.put_slice(body);
        out.put_slice(suffix);
        seal(at, &mut out);
        out.freeze()
    }

    /// Returns the fields before the body, with a checksum of zero, and room for `body_bytes`.
    fn header(&self, tag: RowTag, Notes { digest, since_ms }: Notes, body_bytes: usize) -> BytesMut {
        let flag = if matches!(self.body, Body::Hole) { FLAG_HOLE } else { 0 };
        let if_any = |any: bool, flag: u8| if any { flag } else { 0 };
        let noted = if_any(self.mine.is_some(), FLAG_MINE)
            | if_any(digest.is_some(), FLAG_DIGEST)
            | if_any(since_ms.is_some(), FLAG_SINCE);
        let notes = ACTOR_BYTES + DIGEST_BYTES + SINCE_BYTES;
        let mut out = BytesMut::with_capacity(HEADER_BYTES + notes + body_bytes);
        out.put_u8(tag.0);
        out.put_bytes(0, CHECKSUM_BYTES);
        out.put_u8(flag | noted);
        out.put_u8(self.n_val);
        if let Some(actor) = self.mine {
            out.put_u64_le(actor.incarnation.0);
            out.put_u64_le(actor.birth);
        }
        digest.into_iter().chain(since_ms).for_each(|note| out.put_u64_le(note));
        out
    }

    /// Verifies and decodes the row stored at `at`. The body is a slice of `bytes`.
    ///
    /// # Errors
    /// [`RowError`] if the row is corrupt or has an unknown tag.
    pub fn decode(at: &RowKey, bytes: &Bytes) -> Result<Self, RowError> {
        if !Self::is_sound(at, bytes) {
            return Err(RowError::Corrupt);
        }
        Self::decode_sound(bytes)
    }

    /// Returns whether the checksum is valid for the key `at`.
    #[must_use]
    pub fn is_sound(at: &RowKey, bytes: &[u8]) -> bool {
        let Some((&tag, rest)) = bytes.split_first() else { return false };
        rest.split_at_checked(CHECKSUM_BYTES).is_some_and(|(sum, rest)| checksum(at, tag, rest) == *sum)
    }

    /// Returns whether the encoded row is partial: it may lack data that it held before it was corrupted.
    #[must_use]
    pub fn is_partial(bytes: &[u8]) -> bool {
        bytes.first().is_some_and(|tag| RowTag(*tag).is_partial())
    }

    /// Returns the tag of an encoded row, if this release knows it.
    #[doc(hidden)]
    #[must_use]
    pub fn tag_of(bytes: &[u8]) -> Option<RowTag> {
        RowTag::read(*bytes.first()?)
    }

    /// Decodes a row already verified with [`Row::is_sound`]. The body is a slice of `bytes`.
    ///
    /// # Errors
    /// [`RowError`] if the row is malformed or has an unknown tag. The checksum is not verified.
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

/// The bit of [`Notes::since_ms`] that marks an item which reads as not found, such as a tombstone. Earlier releases
/// interpret it as a time in the far future, and leave the item alone.
pub const GONE: u64 = 1 << 63;

/// Returns the `n_val` class from a row's header, or `None` for a hole or an item that reads as not found.
pub(super) fn class_of_found(row: &[u8]) -> Option<u8> {
    let &[flags, n_val, ..] = row.get(1 + CHECKSUM_BYTES..)? else { return None };
    (flags & FLAG_HOLE == 0 && !is_gone(row)).then_some(n_val)
}

/// Returns where the body of an encoded row starts, according to its flags.
pub(super) fn body_offset(row: &[u8]) -> Option<usize> {
    let flags = row.get(1 + CHECKSUM_BYTES)?;
    let fields = [(FLAG_MINE, ACTOR_BYTES), (FLAG_DIGEST, DIGEST_BYTES), (FLAG_SINCE, SINCE_BYTES)];
    let present = fields.into_iter().filter(|(flag, _)| flags & flag != 0);
    Some(HEADER_BYTES + present.map(|(_, bytes)| bytes).sum::<usize>())
}

/// Returns whether a row's header marks its item as not found.
pub(super) fn is_gone(row: &[u8]) -> bool {
    Notes::of(row).since_ms.is_some_and(|since| since & GONE != 0)
}

/// Optional metadata about an item, stored in the row header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Notes {
    /// The item's digest, which is added to its hash tree leaf. See [`CellSums`](super::CellSums).
    pub digest: Option<u64>,
    /// When the store first held this exact version, in milliseconds on a clock that runs only while the store is open.
    /// Set for items that shrink over time. See [`GONE`].
    pub since_ms: Option<u64>,
}

impl Notes {
    /// Returns `since_ms` without the `GONE` bit.
    #[must_use]
    pub fn held_since_ms(&self) -> Option<u64> {
        self.since_ms.map(|since| since & !GONE)
    }

    /// Reads the metadata of an encoded row, without verifying its checksum.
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

/// A row's contribution to its hash tree leaf, read from the header without verifying the checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub enum Share {
    /// No contribution: the row is absent or a hole.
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

/// Returns the checksum that ends an index entry. `fields` are the item's `n_val` (1) and position (8), and the entry's
/// expiry time (8). Sorted runs recompute it instead of storing it, so it must never change.
#[doc(hidden)]
#[must_use]
pub fn entry_checksum(key: &[u8], fields: &[u8]) -> u64 {
    xxhash3_64::Hasher::oneshot_with_seed(xxhash3_64::Hasher::oneshot(key), fields)
}

/// Returns the fields of an index entry whose checksum is valid.
pub(super) fn entry_fields<'a>(key: &[u8], entry: &'a [u8]) -> Option<&'a [u8]> {
    let (fields, sum) = entry.split_last_chunk()?;
    (entry_checksum(key, fields) == u64::from_le_bytes(*sum)).then_some(fields)
}

/// Returns the tag and the other fields of a row whose checksum is valid for an encoded key.
pub(super) fn without_checksum<'a>(key: &[u8], row: &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (&tag, rest) = row.split_first()?;
    let (sum, fields) = rest.split_first_chunk()?;
    (checksum_under(key, tag, fields)? == *sum).then_some((tag, fields))
}

/// Restores a row from its tag, followed by its other fields.
pub(super) fn with_checksum(key: &[u8], bare: &[u8]) -> Option<Bytes> {
    let (&tag, fields) = bare.split_first()?;
    Some([&[tag][..], &checksum_under(key, tag, fields)?, fields].concat().into())
}

fn checksum_under(encoded_key: &[u8], tag: u8, fields: &[u8]) -> Option<[u8; CHECKSUM_BYTES]> {
    let (table, position) = key::table_and_position(encoded_key)?;
    Some(checksum_of(table, position, &encoded_key[key::PREFIX_BYTES..], tag, fields))
}

/// Sets the checksum of an encoded row.
fn seal(at: &RowKey, row: &mut [u8]) {
    let sum = checksum(at, row[0], &row[1 + CHECKSUM_BYTES..]);
    row[1..=CHECKSUM_BYTES].copy_from_slice(&sum);
}

fn checksum(at: &RowKey, tag: u8, fields: &[u8]) -> [u8; CHECKSUM_BYTES] {
    checksum_of(at.table, at.position, &at.key, tag, fields)
}

fn split_actor(bytes: &[u8]) -> Option<(Actor, &[u8])> {
    let (incarnation, rest) = bytes.split_first_chunk()?;
    let (birth, rest) = rest.split_first_chunk()?;
    let incarnation = Incarnation(u64::from_le_bytes(*incarnation));
    Some((Actor { incarnation, birth: u64::from_le_bytes(*birth) }, rest))
}

/// Computes the checksum over the full key and the fields. The key's length is included, so that moving a byte from key
/// to body changes it.
fn checksum_of(
    table: TableId,
    position: Position,
    key: &[u8],
    tag: u8,
    fields: &[u8],
) -> [u8; CHECKSUM_BYTES] {
    let mut place = [0; 21];
    place[..4].copy_from_slice(&table.0.to_le_bytes());
    place[4..12].copy_from_slice(&position.0.to_le_bytes());
    place[12..20].copy_from_slice(&(key.len() as u64).to_le_bytes());
    place[20] = tag;
    if RowTag(tag).with_partial(false) == RowTag::ITEM_OF_FIRST_BUILDS {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&place).update(key).update(fields);
        let mut sum = [0; CHECKSUM_BYTES];
        sum.copy_from_slice(&hasher.finalize().as_bytes()[..CHECKSUM_BYTES]);
        return sum;
    }
    // Seed each hash with the previous one, to cover all parts without concatenating them.
    let place = xxhash3_64::Hasher::oneshot(&place);
    let key = xxhash3_64::Hasher::oneshot_with_seed(place, key);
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
        fn a_large_row_in_its_items_buffer_equals_a_copied_one(place in any_place(), row in any_row(), digest: Option<u64>) {
            let notes = Notes { digest, since_ms: digest };
            let mut buffer = Vec::with_capacity(COPIED_BYTES_MAX + 100);
            buffer.resize(COPIED_BYTES_MAX, 7);
            buffer.push(8);
            let start = buffer.as_ptr();

            let row = Row { body: Body::Item(buffer.into()), ..row };
            let copied = row.clone().into_encoded(&place, notes);
            let moved = row.into_encoded(&place, notes);
            prop_assert_eq!(moved.as_ptr(), start);
            prop_assert!(moved == copied);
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
