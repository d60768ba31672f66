//! Memtables: sorted in-memory rows that are visible but not yet flushed to the data files.

mod key_map;

use super::{
    Lsn,
    files::{file_of, first_key_of_file},
    hash_tree::Sums,
    stamp::Stamp,
    stored::{Encoded, Stored, encode_value, is_of_rows},
    totals::Totals,
};
use bytes::Bytes;
use key_map::KeyMap;
use std::{cmp::Ordering, ops::Bound};

/// Memory per entry beyond its key and value.
const ENTRY_OVERHEAD_BYTES: u64 = 96;

/// A changed row: its encoded key, and its bytes or `None` if it was removed.
pub(super) type Change = (Bytes, Option<Bytes>);

/// A memtable's representation of a row.
pub(super) trait Entry {
    /// Returns the entry's size, excluding its key and the fixed overhead.
    fn bytes(&self) -> u64;

    /// Returns the size of the value, wherever it is stored.
    fn value_bytes(&self) -> u64 {
        self.bytes()
    }

    fn is_removal(&self) -> bool;

    /// Returns the value or value pointer, or `None` for a removal.
    fn stored(&self) -> Option<Stored>;

    /// Encodes the entry for a data file, or returns `None` for a removal.
    fn encode(&self, key: &[u8]) -> Option<Encoded<'_>>;
}

/// A row's newest version, with its full value.
#[derive(Debug)]
pub(super) struct Whole {
    /// `None` is a removed row.
    pub(super) value: Option<Bytes>,
    /// The number of log records queued before this one since the store was opened.
    pub(super) queued: u64,
}

impl Entry for Whole {
    fn bytes(&self) -> u64 {
        self.value.as_ref().map_or(0, |value| value.len() as u64)
    }

    fn is_removal(&self) -> bool {
        self.value.is_none()
    }

    fn stored(&self) -> Option<Stored> {
        self.value.clone().map(Stored::Here)
    }

    fn encode(&self, key: &[u8]) -> Option<Encoded<'_>> {
        self.value.as_ref().map(|value| encode_value(key, value))
    }
}

/// A folded entry: an inline value, a value pointer, or `None` for a removal.
impl Entry for Option<Stored> {
    fn bytes(&self) -> u64 {
        self.as_ref().map_or(0, Stored::bytes)
    }

    fn value_bytes(&self) -> u64 {
        self.as_ref().and_then(Stored::place).map_or(self.bytes(), |place| u64::from(place.bytes))
    }

    fn is_removal(&self) -> bool {
        self.is_none()
    }

    fn stored(&self) -> Option<Stored> {
        self.clone()
    }

    fn encode(&self, key: &[u8]) -> Option<Encoded<'_>> {
        self.as_ref().map(|stored| stored.encode(key))
    }
}

/// A memtable of rows as applied, with full values.
pub(super) type Fresh = Memtable<Whole>;
/// A memtable of durable rows, in which large values are replaced by value pointers.
pub(super) type Folded = Memtable<Option<Stored>>;

/// The newest version of each row written by a run of consecutive batches, sorted by key.
#[derive(Debug)]
pub(super) struct Memtable<E> {
    /// Each row has the stamp of its [`ItemWrite`](crate::sequence::ItemWrite).
    rows: KeyMap<(E, Stamp)>,
    /// The highest stamp of any row.
    pub(super) newest: Stamp,
    /// The LSN of the newest batch.
    pub(super) last: Lsn,
    /// How many batches it holds.
    pub(super) batches: u64,
    /// Memory used, including overhead.
    pub(super) bytes: u64,
    /// The size of the values, including those in the log.
    pub(super) value_bytes: u64,
    /// The changes to the leaf hashes, or `None` if they are unknown until the flush.
    pub(super) sums: Option<Sums>,
    /// The changes to the key prefix totals. Empty if unknown.
    pub(super) totals: Totals,
}

impl<E> Default for Memtable<E> {
    fn default() -> Self {
        Self {
            rows: KeyMap::default(),
            newest: Stamp::OLDEST,
            last: Lsn(0),
            batches: 0,
            bytes: 0,
            value_bytes: 0,
            sums: Some(Sums::default()),
            totals: Totals::default(),
        }
    }
}

impl<E: Entry> Memtable<E> {
    #[cfg(test)]
    pub(super) fn put(&mut self, key: Bytes, entry: E) {
        self.put_stamped(key, entry, Stamp::OLDEST);
    }

    /// Inserts a row, replacing any older version.
    pub(super) fn put_stamped(&mut self, key: Bytes, entry: E, stamp: Stamp) {
        let stamp = self.inherited(&key, &entry, stamp);
        self.newest = self.newest.max(stamp);

        let key_bytes = key.len() as u64;
        self.bytes += key_bytes + ENTRY_OVERHEAD_BYTES + entry.bytes();
        self.value_bytes += entry.value_bytes();
        if let Some((replaced, _)) = self.rows.insert(key, (entry, stamp)) {
            self.bytes -= key_bytes + ENTRY_OVERHEAD_BYTES + replaced.bytes();
            self.value_bytes -= replaced.value_bytes();
        }
    }

    /// Returns the stamp of a new entry. A moved value and a collected tombstone keep that of the row which they replace.
    fn inherited(&self, key: &[u8], entry: &E, stamp: Stamp) -> Stamp {
        if self.newest == Stamp::OLDEST || stamp > Stamp::UNNUMBERED || !is_of_rows(key) {
            return stamp;
        }
        match self.rows.get(key) {
            // Another store has taken the item over, so its removal hides no delete.
            Some((held, _)) if stamp == Stamp::OLDEST && entry.is_removal() && !held.is_removal() => stamp,
            Some((_, held)) => stamp.max(*held),
            None => stamp,
        }
    }

    pub(super) fn stamp(&self, key: &[u8]) -> Stamp {
        let stamped = (self.newest > Stamp::OLDEST).then(|| self.rows.get(key)).flatten();
        stamped.map_or(Stamp::OLDEST, |(_, stamp)| *stamp)
    }

    /// Returns the keys between the bounds with their stamps, in order.
    pub(super) fn stamps(
        &self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&Bytes, Stamp)> {
        self.rows.range(lower, upper).map(|(key, (_, stamp))| (key, *stamp))
    }

    pub(super) fn stamped(&self) -> impl Iterator<Item = (&Bytes, &E, Stamp)> {
        self.rows.range(Bound::Unbounded, Bound::Unbounded).map(|(key, (entry, stamp))| (key, entry, *stamp))
    }

    /// Records that `batches` more batches, up to `last`, have been added.
    pub(super) fn reaches(&mut self, last: Lsn, batches: u64) {
        self.last = last;
        self.batches += batches;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&E> {
        self.rows.get(key).map(|(entry, _)| entry)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Bytes, &E)> {
        self.range(Bound::Unbounded, Bound::Unbounded)
    }

    /// Returns the rows after `after` that belong to data file `number` of `files`, in order.
    pub(super) fn of_file(
        &self,
        number: usize,
        files: usize,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = (&Bytes, &E)> {
        let mut rows = self.rows.range(after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        // A file's rows are contiguous within each table, so seek past the rest.
        std::iter::from_fn(move || {
            loop {
                let (key, (entry, _)) = rows.next()?;
                let table = u32::from_be_bytes(*key.first_chunk()?);
                let table = match file_of(key, files).cmp(&number) {
                    Ordering::Equal => return Some((key, entry)),
                    Ordering::Less => table,
                    Ordering::Greater => table.checked_add(1)?,
                };
                let first = first_key_of_file(table, number, files);
                rows = self.rows.range(Bound::Included(first.as_slice()), Bound::Unbounded);
            }
        })
    }

    /// Returns the rows in order, encoded for a data file.
    pub(super) fn encoded(&self) -> impl Iterator<Item = (&Bytes, Option<Encoded<'_>>)> {
        self.iter().map(|(key, entry)| (key, entry.encode(key)))
    }

    /// The rows between the bounds, in order.
    ///
    /// # Panics
    /// If the bounds are in the wrong order.
    pub(super) fn range(
        &self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &E)> {
        self.rows.range(lower, upper).map(|(key, (entry, _))| (key, entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RowKey, TableId, key, row::Share, stored::Place};
    use proptest::prelude::*;
    use rondel_proto::id::Position;

    proptest! {
        #[test]
        fn each_row_is_in_its_file_once_and_in_order(
            places in proptest::collection::vec((0..4_u32, any::<u64>()), 0..60),
            bits in 0..5_u32,
            after in any::<prop::sample::Index>(),
        ) {
            let mut table = Folded::default();
            for (number, position) in places {
                let key = Bytes::from_static(b"key");
                let at = RowKey { table: TableId(number * 16), position: Position(position), key };
                table.put(key::encode(&at), None);
            }
            let all: Vec<_> = table.iter().map(|(key, _)| key).collect();
            let after = after.index(all.len() + 1).checked_sub(1).map(|index| &**all[index]);
            for number in 0..1 << bits {
                let found: Vec<_> = table.of_file(number, 1 << bits, after).map(|(key, _)| key).collect();
                let is_of_file =
                    |key: &&Bytes| file_of(key, 1 << bits) == number && after.is_none_or(|after| ***key > *after);
                let expected: Vec<_> = all.iter().copied().filter(is_of_file).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }

    #[test]
    fn its_cost_is_that_of_the_rows_it_holds() {
        let key = Bytes::from_static(b"key");
        let here = |value| Some(Stored::Here(Bytes::from_static(value)));
        let mut table = Folded::default();
        table.put(key.clone(), here(b"a longer value"));
        table.put(key.clone(), here(b"v"));
        assert_eq!(table.bytes, 4 + ENTRY_OVERHEAD_BYTES);
        let place = Place { segment: 1, offset: 2, bytes: 3, saved: 0 };
        table.put(key.clone(), Some(Stored::There(place, Share::Nothing)));
        table.put(key, None);
        assert_eq!(table.bytes, 3 + ENTRY_OVERHEAD_BYTES);
        table.reaches(Lsn(2), 2);
        table.reaches(Lsn(3), 1);
        assert_eq!((table.last, table.batches), (Lsn(3), 3));
    }
}
