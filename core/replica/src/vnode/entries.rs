//! Secondary index storage: the entries that find an item by fields other than its key.
//!
//! A service lists each item's fields and terms ([`State::entries`](super::State::entries)). The lane writes the
//! entries in the same commit as the item, whatever its source, so the index never lags behind the items. Entries are
//! local to the node and never replicated.
//!
//! Entries are grouped into shards of a 64th of the ring, and sorted by field, term and key. A page of a query
//! therefore takes one short read per shard. A shard is in the same data file as its items.

use super::service::entries_table;
use crate::{
    env::panic_text,
    store::{RangeQuery, RowKey, Store, TableId, row::entry_checksum as checksum},
};
use bytes::{BufMut, Bytes, BytesMut};
use rondel_proto::id::Position;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The number of shards, unless the store has more data files.
const SHARDS_MIN: usize = 64;
/// The bytes of index entries read at once.
const PAGE_BYTES: usize = 1 << 20;
/// The size of an entry's value: n_val, position, expiry time and checksum. An entry that is shadowed before it expires
/// has that time too, before the checksum.
const VALUE_BYTES: usize = 1 + 8 + 8 + 8;

/// Returns the range query for the index entries after `place` in its shard.
pub fn behind(service: u32, place: (Position, Bytes), rows_max: usize) -> RangeQuery {
    let table = entries_table(service);
    RangeQuery { table, first: place.0, last: place.0, after: Some(place), rows_max, bytes_max: PAGE_BYTES }
}

/// Collects the secondary index entries of one item.
#[doc(alias = "secondary index")]
#[doc(alias = "2i")]
#[derive(Debug, Default)]
pub struct Index {
    made: Vec<(Vec<u8>, u64)>,
    /// See [`Index::add_shadowed`].
    shadowed: Vec<(Vec<u8>, u64)>,
    pub(crate) is_uncounted: bool,
    /// The item's type defines no index function.
    #[doc(hidden)]
    pub is_undefined: bool,
    pub(crate) unindexed: Option<Unindexed>,
}

/// Why an item lacks some of its entries.
#[derive(Debug)]
pub enum Unindexed {
    /// The index function has panicked, with this text.
    Panicked(String),
    /// This program can't decode or convert the item.
    Undecodable,
}

/// The prefix of core's own fields.
pub(crate) const INTERNAL_FIELDS: &[u8] = b"\xff\xffrondel/";
/// The field of the items that lack entries. A node indexes them again at each start.
pub(crate) const UNINDEXED: &[u8] = b"\xff\xffrondel/unindexed";
/// The term of [`Unindexed::Undecodable`]. It sorts after the field's other term.
pub(crate) const UNDECODABLE: &[u8] = b"undecodable";

impl Index {
    /// Indexes the item under `term` of `field`.
    pub fn add(&mut self, field: &[u8], term: &[u8]) {
        self.add_until(field, term, None);
    }

    /// Indexes the item under `term` of `field`. The entry expires at `until`, in Unix milliseconds.
    pub fn add_until(&mut self, field: &[u8], term: &[u8], until: Option<u64>) {
        let mut at = Vec::with_capacity(field.len() + term.len() + 8);
        put_part(&mut at, field);
        put_part(&mut at, term);
        self.made.push((at, until.unwrap_or(u64::MAX)));
    }

    /// Adds the entries of a part of the item that only some readers see, such as an older sibling. A query
    /// [can leave them out](crate::request::IndexRange::without_shadowed).
    #[doc(hidden)]
    pub fn add_shadowed(&mut self, part: Self) {
        self.shadowed.extend(part.made.into_iter().chain(part.shadowed));
    }

    /// Leaves the item out of the totals of its key prefix, like a tombstone. It is meant for a register that only
    /// remembers something deleted.
    pub fn exclude_from_totals(&mut self) {
        self.is_uncounted = true;
    }

    /// Runs an application's index function. A panic keeps the entries so far, and lets the caller add core's own.
    #[doc(hidden)]
    pub fn extend_with(&mut self, function: impl FnOnce(&mut Self)) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| function(self))) {
            self.mark(Unindexed::Panicked(panic_text(&*panic).to_owned()));
        }
    }

    /// Records that entries are missing.
    #[doc(hidden)]
    pub fn mark(&mut self, cause: Unindexed) {
        self.add(UNINDEXED, if matches!(cause, Unindexed::Undecodable) { UNDECODABLE } else { b"" });
        self.unindexed = Some(cause);
    }

    /// Withholds the key's timer until the item is indexed again.
    #[doc(hidden)]
    pub fn withhold_timer(&mut self) {
        self.made.retain(|(at, _)| !at.starts_with(&WAKE));
        self.add(UNINDEXED, b"");
    }

    /// Returns whether the item has any entry in `field`.
    pub(crate) fn has_field(&self, field: &[u8]) -> bool {
        let prefix = bound(field, &[]);
        self.made.iter().any(|(at, _)| at.starts_with(&prefix))
    }

    /// Adds the entries of a part of the item that expires at `until`.
    pub(crate) fn take(&mut self, part: Self, until: Option<u64>) {
        let until = until.unwrap_or(u64::MAX);
        self.unindexed = self.unindexed.take().or(part.unindexed);
        self.made.extend(part.made.into_iter().chain(part.shadowed).map(|(at, ends)| (at, ends.min(until))));
    }

    /// Adds the entries of `other`, with `prefix` before their fields.
    #[doc(hidden)]
    pub fn take_prefixed(&mut self, prefix: &[u8], other: Self) {
        for (at, until) in other.made.into_iter().chain(other.shadowed) {
            let mut prefixed = Vec::with_capacity(prefix.len() + at.len());
            put_escaped(&mut prefixed, prefix);
            prefixed.extend(at);
            self.made.push((prefixed, until));
        }
    }

    /// Makes the item eligible for garbage collection after `ms`, in Unix milliseconds, once all owners have held it
    /// unchanged for long enough. See [`State::settled`](super::State::settled).
    #[doc(alias = "tombstone garbage collection")]
    pub fn settles_after(&mut self, ms: u64) {
        self.made.push(([&DUE[..], &ms.to_be_bytes()].concat(), u64::MAX));
    }

    /// Returns the latest time that was passed to [`Index::settles_after`].
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.made
            .iter()
            .filter_map(|(at, _)| at.strip_prefix(&DUE)?.first_chunk().copied().map(u64::from_be_bytes))
            .max()
    }

    /// Sets the key's timer to `ms`, in Unix milliseconds.
    #[doc(hidden)]
    pub fn wakes_at(&mut self, ms: u64) {
        self.made.push(([&WAKE[..], &ms.to_be_bytes()].concat(), u64::MAX));
    }

    /// Returns whether both hold the same entries, in any order.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn equals(mut self, mut other: Self) -> bool {
        for index in [&mut self, &mut other] {
            index.made.sort_unstable();
            index.shadowed.sort_unstable();
        }
        self.made == other.made && self.shadowed == other.shadowed
    }

    /// Encodes the entries as keys and values, sorted by key.
    #[doc(hidden)]
    pub fn into_rows(mut self, item: &RowKey, n: u8) -> Vec<(Bytes, Bytes)> {
        let mut unshadowed = None;
        if !self.shadowed.is_empty() {
            sort_and_dedup(&mut self.made);
            unshadowed = Some(self.made.clone());
            self.made.append(&mut self.shadowed);
        }
        sort_and_dedup(&mut self.made);

        let row = |(at, until): (Vec<u8>, u64)| {
            let shadowed_from = unshadowed.as_ref().map_or(until, |entries| {
                entries.binary_search_by(|(other, _)| other.cmp(&at)).map_or(0, |place| entries[place].1)
            });
            // A vector without spare capacity becomes `Bytes` without a further allocation.
            let at = [&at[..], &item.key].concat();

            let mut value = BytesMut::with_capacity(VALUE_BYTES);
            value.put_u8(n);
            value.put_u64_le(item.position.0);
            value.put_u64_le(until);
            if shadowed_from < until {
                value.put_u64_le(shadowed_from);
            }
            value.put_u64_le(checksum(&at, &value));
            (Bytes::from(at), value.freeze())
        };
        self.made.into_iter().map(row).collect()
    }

    /// Removes the entries of [`Index::add_shadowed`].
    pub(crate) fn remove_shadowed(&mut self) {
        self.shadowed.clear();
    }

    /// Returns whether the item has an unexpired entry for this term.
    #[doc(hidden)]
    pub fn has(&self, field: &[u8], term: &[u8], now_ms: u64) -> bool {
        let mut at = Vec::with_capacity(field.len() + term.len() + 8);
        put_part(&mut at, field);
        put_part(&mut at, term);
        self.made.iter().chain(&self.shadowed).any(|(made, until)| *made == at && *until > now_ms)
    }
}

/// Sorts entries by key. Of duplicates, keeps the one that expires last.
fn sort_and_dedup(entries: &mut Vec<(Vec<u8>, u64)>) {
    entries.sort_unstable_by(|(a, a_until), (b, b_until)| a.cmp(b).then(b_until.cmp(a_until)));
    entries.dedup_by(|(later, _), (first, _)| later == first);
}

/// The key prefix of garbage collection entries, which sort by due time. No encoded field starts with it: see
/// [`put_part`].
const DUE: [u8; 2] = [0, 2];

/// The key prefix of timer entries, which sort by due time. No encoded field starts with it.
const WAKE: [u8; 2] = [0, 3];

/// Returns whether an index key is that of a garbage collection entry.
pub(crate) fn is_due_entry(at: &[u8]) -> bool {
    at.starts_with(&DUE)
}

/// Returns the due time of a timer entry, or `None` for any other index key.
pub fn wakes_ms(at: &[u8]) -> Option<u64> {
    at.strip_prefix(&WAKE)?.first_chunk().map(|ms| u64::from_be_bytes(*ms))
}

/// Returns the key range of the garbage collection entries that are due at `ms`.
pub fn due_until(ms: u64) -> (Bytes, Bytes) {
    timed_until(&DUE, ms)
}

/// Returns an index key just before the garbage collection entries that are due from `ms` on.
pub fn due_from(ms: u64) -> Bytes {
    [&DUE[..], &ms.to_be_bytes()].concat().into()
}

/// Returns the key range of the timer entries that are due at `ms`.
pub fn wakes_until(ms: u64) -> (Bytes, Bytes) {
    timed_until(&WAKE, ms)
}

fn timed_until(of: &'static [u8; 2], ms: u64) -> (Bytes, Bytes) {
    (Bytes::from_static(of), [&of[..], &ms.saturating_add(1).to_be_bytes()].concat().into())
}

/// A decoded garbage collection or timer entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueRow {
    /// The key of the item.
    pub key: Bytes,
    pub position: Position,
    /// The item's replication factor.
    pub n: u8,
    /// The due time in Unix milliseconds.
    pub after_ms: u64,
    /// The entry's expiry time in Unix milliseconds.
    pub until: u64,
}

impl DueRow {
    /// Decodes an entry. Returns `None` if it is corrupt.
    pub fn read(at: &Bytes, value: &[u8]) -> Option<Self> {
        let (said, sum) = value.split_last_chunk::<8>()?;
        if said.len() + 8 != VALUE_BYTES || checksum(at, said) != u64::from_le_bytes(*sum) {
            return None;
        }
        let timed = at.strip_prefix(&DUE).or_else(|| at.strip_prefix(&WAKE))?;
        let (after_ms, key) = timed.split_first_chunk()?;
        let number = |from: usize| Some(u64::from_le_bytes(*said.get(from..)?.first_chunk()?));
        let (position, until) = (Position(number(1)?), number(9)?);
        let after_ms = u64::from_be_bytes(*after_ms);
        Some(Self { key: at.slice_ref(key), position, n: said[0], after_ms, until })
    }
}

/// A decoded secondary index entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryRow {
    pub term: Bytes,
    /// The key of the item.
    pub key: Bytes,
    pub position: Position,
    /// The item's replication factor.
    pub n: u8,
    /// The entry's expiry time in Unix milliseconds.
    pub(crate) until: u64,
    /// The time from which the entry is [shadowed](Index::add_shadowed); at most `until`.
    pub(crate) shadowed_from: u64,
}

impl EntryRow {
    /// Decodes an entry. Returns `None` if it is corrupt.
    pub fn read(at: &Bytes, value: &[u8]) -> Option<Self> {
        let (said, sum) = value.split_last_chunk::<8>()?;
        if ![VALUE_BYTES, VALUE_BYTES + 8].contains(&value.len())
            || checksum(at, said) != u64::from_le_bytes(*sum)
        {
            return None;
        }
        let (_, rest) = take_part(at)?;
        let (term, key) = take_part(rest)?;
        let number = |from: usize| Some(u64::from_le_bytes(*said.get(from..)?.first_chunk()?));
        let (position, until) = (Position(number(1)?), number(9)?);
        let shadowed_from = number(17).unwrap_or(until);
        Some(Self { term: term.into(), key: at.slice_ref(key), position, n: said[0], until, shadowed_from })
    }
}

/// Returns the position and key of an entry's item, or `None` if the entry is corrupt.
pub fn item_of(at: &Bytes, value: &[u8]) -> Option<(Position, Bytes)> {
    if is_due_entry(at) || wakes_ms(at).is_some() {
        DueRow::read(at, value).map(|due| (due.position, due.key))
    } else {
        EntryRow::read(at, value).map(|entry| (entry.position, entry.key))
    }
}

/// The division of the ring into index shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shards {
    bits: u32,
}

impl Shards {
    pub(crate) fn of(store: &dyn Store) -> Self {
        Self { bits: store.files().max(SHARDS_MIN).ilog2() }
    }

    pub fn count(self) -> usize {
        1 << self.bits
    }

    /// The first position of the shard that a position lies in.
    pub(crate) fn first_of(self, position: Position) -> Position {
        Position(position.0 >> (u64::BITS - self.bits) << (u64::BITS - self.bits))
    }

    pub fn index_of(self, position: Position) -> usize {
        usize::try_from(position.0 >> (u64::BITS - self.bits)).unwrap_or(usize::MAX)
    }

    /// First and last position of a shard.
    pub fn range(self, index: usize) -> (Position, Position) {
        let first = (index as u64) << (u64::BITS - self.bits);
        (Position(first), Position(first | u64::MAX >> self.bits))
    }
}

/// Returns the row key of an index entry.
pub(crate) fn row_key(table: TableId, shards: Shards, item: Position, at: Bytes) -> RowKey {
    RowKey { table, position: shards.first_of(item), key: at }
}

/// Returns an index key that sorts before the entries of `field` from `term` on, and after those with smaller terms.
pub fn bound(field: &[u8], term: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(field.len() + term.len() + 4);
    put_part(&mut out, field);
    put_escaped(&mut out, term);
    out.into()
}

/// Returns the index key of an entry.
pub fn place(field: &[u8], term: &[u8], key: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(field.len() + term.len() + key.len() + 4);
    put_part(&mut out, field);
    put_part(&mut out, term);
    out.extend_from_slice(key);
    out.into()
}

/// Appends `part` in an order-preserving encoding: a zero byte becomes 0 255, and 0 1 terminates it.
fn put_part(out: &mut Vec<u8>, part: &[u8]) {
    put_escaped(out, part);
    out.extend_from_slice(&[0, 1]);
}

fn put_escaped(out: &mut Vec<u8>, part: &[u8]) {
    for byte in part {
        out.push(*byte);
        if *byte == 0 {
            out.push(u8::MAX);
        }
    }
}

fn take_part(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (mut part, mut at) = (Vec::new(), 0);
    loop {
        match bytes.get(at..)? {
            [0, u8::MAX, ..] => {
                part.push(0);
                at += 2;
            }
            [0, 1, rest @ ..] => return Some((part, rest)),
            [0, ..] | [] => return None,
            [byte, ..] => {
                part.push(*byte);
                at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn item(position: u64, key: &[u8]) -> RowKey {
        RowKey { table: TableId(16), position: Position(position), key: Bytes::copy_from_slice(key) }
    }

    fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![Just(0u8), Just(1), Just(255), any::<u8>()], 0..6)
    }

    proptest! {
        #[test]
        fn entries_stand_in_the_order_of_field_term_and_key(
            one in (any_bytes(), any_bytes(), any_bytes()),
            other in (any_bytes(), any_bytes(), any_bytes()),
        ) {
            let place = |(field, term, key): &(Vec<u8>, Vec<u8>, Vec<u8>)| place(field, term, key);
            prop_assert_eq!(place(&one).cmp(&place(&other)), one.cmp(&other));
        }

        #[test]
        fn a_bound_stands_between_smaller_terms_and_the_others(
            field in any_bytes(), term in any_bytes(), bound_of in any_bytes(), key in any_bytes(),
        ) {
            prop_assert_eq!(place(&field, &term, &key) > bound(&field, &bound_of), term >= bound_of);
        }

        #[test]
        fn an_entry_is_read_as_it_was_written(
            field in any_bytes(), term in any_bytes(), key in any_bytes(), position: u64, flip in 0usize..25,
        ) {
            let mut entries = Index::default();
            entries.add_until(&field, &term, Some(77));
            entries.add(&field, &term);
            prop_assert!(entries.has(&field, &term, u64::MAX - 1));
            let rows = entries.into_rows(&item(position, &key), 3);
            prop_assert_eq!(rows.len(), 1, "one place, one entry");
            let (at, value) = &rows[0];
            let expected = EntryRow {
                term: term.into(), key: key.into(), position: Position(position), n: 3, until: u64::MAX,
                shadowed_from: u64::MAX,
            };
            prop_assert_eq!(EntryRow::read(at, value), Some(expected));
            let mut damaged = value.to_vec();
            damaged[flip] ^= 1;
            prop_assert_eq!(EntryRow::read(at, &damaged), None);
        }

        #[test]
        fn any_bytes_are_an_entry_or_not(at: Vec<u8>, value: Vec<u8>) {
            let _ = EntryRow::read(&at.into(), &value);
        }
    }

    #[test]
    fn items_that_settle_stand_in_the_order_of_their_times_and_in_no_field() {
        let row = |ms: u64, key: &[u8]| {
            let mut entries = Index::default();
            entries.add(b"", b"");
            entries.settles_after(ms);
            entries.add(&[0, 2], &ms.to_be_bytes());
            let rows = entries.into_rows(&item(7, key), 3);
            let due: Vec<_> = rows.into_iter().filter(|(at, _)| is_due_entry(at)).collect();
            assert_eq!(due.len(), 1);
            due.into_iter().next().unwrap()
        };
        let (at, value) = row(300, b"key");
        let (key, position, until) = (Bytes::from_static(b"key"), Position(7), u64::MAX);
        let expected = DueRow { key, position, n: 3, after_ms: 300, until };
        assert_eq!(DueRow::read(&at, &value), Some(expected));
        assert_eq!(EntryRow::read(&at, &value), None);
        assert_eq!(DueRow::read(&at, b"damaged"), None);
        let within = |at: &Bytes, ms| due_until(ms).0 < *at && *at < due_until(ms).1;
        assert!(within(&at, 300) && !within(&at, 299) && row(299, b"z").0 < at);
    }

    #[test]
    fn keys_that_are_to_be_woken_stand_apart_from_all_other_entries() {
        let mut entries = Index::default();
        entries.add(b"", &[0, 3]);
        entries.settles_after(300);
        entries.wakes_at(300);
        let rows = entries.into_rows(&item(7, b"key"), 3);
        let timers: Vec<_> = rows.iter().filter(|(at, _)| wakes_ms(at) == Some(300)).collect();
        let [(at, value)] = timers[..] else { panic!("{timers:?}") };
        assert!(wakes_until(300).0 < *at && *at < wakes_until(300).1 && *at > wakes_until(299).1);
        assert!(!is_due_entry(at) && *at > due_until(u64::MAX).1 && EntryRow::read(at, value).is_none());
        assert_eq!(item_of(at, value), Some((Position(7), Bytes::from_static(b"key"))));
    }

    #[test]
    fn a_shard_is_a_64th_of_the_ring_and_lies_in_one_file() {
        let shards = Shards { bits: 6 };
        let (first, last) = shards.range(3);
        assert_eq!((first.0, last.0), (3 << 58, (4 << 58) - 1));
        assert_eq!((shards.first_of(last), shards.index_of(last)), (first, 3));
        assert_eq!(shards.range(63).1, Position(u64::MAX));
    }
}
