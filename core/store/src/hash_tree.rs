//! Hash tree leaves for anti-entropy, which replicas compare instead of their rows. [Merkle]
//!
//! The ring is divided into 65,536 equal leaves (cells). For each table and `n_val` class, a leaf's hash is the
//! wrapping sum of its items' digests. A writer therefore needs only the row's previous digest to update it, and write
//! order does not matter. Sums collide as rarely as digests do.
//!
//! Memtables hold deltas ([`Sums`]). Each data file holds the sums of its rows, updated in the same transaction
//! ([`KeptSums`]), so a crash never requires a recount. Deltas are supplied by writers and last only until the flush,
//! which derives the file's sums from the rows themselves.

mod journal;

use super::{RowKey, TableId, row::Share};
use journal::SumJournal;
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use rondel_proto::id::Position;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Groups of 256 leaf hashes, keyed by table, class and the first byte of the position.
const SUMS: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("sums");

/// Leaves per group. A group covers 1/256 of the ring, so it never spans two data files.
const GROUP_CELLS: usize = 256;
/// The leading bits of a position that select its leaf.
const CELL_BITS: u32 = 16;
const LAST_CELL: usize = (1 << CELL_BITS) - 1;
/// A pseudo-class that counts the items without a digest.
const UNDIGESTED: u8 = 0;

type Group = [u64; GROUP_CELLS];
const GROUP_BYTES: usize = GROUP_CELLS * 8;
/// Size of a sparse entry: the leaf's index in its group, and its hash.
const NUMBERED_BYTES: usize = 9;

/// A write's change to the hash of one hash tree leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SumChange {
    /// The table of the row.
    pub table: TableId,
    /// The row's ring position.
    pub position: Position,
    /// The row's `n_val` class.
    pub n: u8,
    /// The amount to add, with wrapping arithmetic.
    pub by: u64,
}

impl SumChange {
    /// Returns the changes for a row whose contribution goes from `before` to `after`.
    #[doc(hidden)]
    pub fn of(at: &RowKey, before: Share, after: Share) -> impl Iterator<Item = Self> + use<> {
        let (table, position) = (at.table, at.position);
        let added = place(after).map(|(n, by)| Self { table, position, n, by });
        let taken = place(before).map(|(n, by)| Self { table, position, n, by: by.wrapping_neg() });
        let changes = match (taken, added) {
            _ if before == after => [None, None],
            (Some(taken), Some(added)) if taken.n == added.n => {
                [Some(Self { by: added.by.wrapping_add(taken.by), ..added }), None]
            }
            _ => [taken, added],
        };
        changes.into_iter().flatten()
    }
}

/// Returns the class that a contribution counts in, and the amount it adds.
fn place(share: Share) -> Option<(u8, u64)> {
    match share {
        Share::Nothing => None,
        Share::Undigested => Some((UNDIGESTED, 1)),
        Share::Digest { n, digest } => Some((n, digest)),
    }
}

/// The hashes of consecutive hash tree leaves.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CellSums {
    /// The hash of each leaf.
    pub sums: Vec<u64>,
    /// For each leaf, the number of items omitted from its hash because they have no digest yet.
    pub undigested: Vec<u64>,
}

/// Returns the hash tree leaf that contains `position`, from 0 to 65,535.
#[must_use]
pub fn cell_of(position: Position) -> usize {
    // The result has 16 bits.
    usize::try_from(position.0 >> (u64::BITS - CELL_BITS)).unwrap_or(0)
}

/// Returns the first and last position of a hash tree leaf.
#[must_use]
pub fn range_of_cell(cell: usize) -> (Position, Position) {
    let first = (cell as u64) << (u64::BITS - CELL_BITS);
    (Position(first), Position(first | u64::MAX >> CELL_BITS))
}

/// Leaf hashes, or deltas to them.
#[derive(Debug, Clone, Default)]
pub(super) struct Sums(BTreeMap<u64, Arc<Group>>);

fn group_of(table: TableId, n: u8, cell: usize) -> u64 {
    u64::from(table.0) << 32 | u64::from(n) << 8 | (cell / GROUP_CELLS) as u64
}

impl Sums {
    /// Applies a change to one leaf, and returns the key of its group.
    pub(super) fn change(&mut self, change: SumChange) -> u64 {
        let cell = cell_of(change.position);
        let number = group_of(change.table, change.n, cell);
        let group = self.0.entry(number).or_insert_with(|| Arc::new([0; GROUP_CELLS]));
        let sum = &mut Arc::make_mut(group)[cell % GROUP_CELLS];
        *sum = sum.wrapping_add(change.by);
        number
    }

    /// Adds the deltas in `others`.
    pub(super) fn add(&mut self, others: &Self) {
        for (number, others) in &others.0 {
            let group = self.0.entry(*number).or_insert_with(|| Arc::new([0; GROUP_CELLS]));
            Arc::make_mut(group)
                .iter_mut()
                .zip(others.iter())
                .for_each(|(sum, other)| *sum = sum.wrapping_add(*other));
        }
    }

    /// Adds these hashes to `of`, which starts at leaf `first`, for all classes greater than `above`.
    fn add_to(&self, of: &mut CellSums, table: TableId, first: usize, above: u8) {
        let mut add = |sums: fn(&mut CellSums) -> &mut Vec<u64>, n: u8| {
            let sums = sums(of);
            let last = first + sums.len() - 1;
            let groups = self.0.range(group_of(table, n, first)..=group_of(table, n, last));
            for (number, group) in groups {
                // The low byte of a group's key is its index on the ring.
                let begin = usize::from(number.to_le_bytes()[0]) * GROUP_CELLS;
                let (from, to) = (first.max(begin), last.min(begin + GROUP_CELLS - 1));
                for cell in from..=to {
                    sums[cell - first] = sums[cell - first].wrapping_add(group[cell - begin]);
                }
            }
        };
        add(|of| &mut of.undigested, UNDIGESTED);
        let classes = self.0.range(group_of(table, above + 1, 0)..=group_of(table, u8::MAX, LAST_CELL));
        let mut classes: Vec<u8> = classes.map(|(number, _)| number.to_le_bytes()[1]).collect();
        classes.dedup();
        classes.into_iter().for_each(|n| add(|of| &mut of.sums, n));
    }

    /// Returns the combined hash of a range for all classes greater than `above`, and the number of items without a
    /// digest.
    pub(super) fn sum(&self, table: TableId, (first, last): (Position, Position), above: u8) -> (u64, u64) {
        let (first, last) = (cell_of(first), cell_of(last));
        let (mut sum, mut undigested) = (0_u64, 0);
        for (number, group) in self.0.range(group_of(table, 0, 0)..=group_of(table, u8::MAX, LAST_CELL)) {
            let [place, n, ..] = number.to_le_bytes();
            let begin = usize::from(place) * GROUP_CELLS;
            if (n != UNDIGESTED && n <= above) || begin > last || begin + GROUP_CELLS <= first {
                continue;
            }
            let cells = first.max(begin) - begin..=last.min(begin + GROUP_CELLS - 1) - begin;
            let of_group = group[cells].iter().fold(0, |sum: u64, cell| sum.wrapping_add(*cell));
            let to = if n == UNDIGESTED { &mut undigested } else { &mut sum };
            *to = to.wrapping_add(of_group);
        }
        (sum, undigested)
    }

    /// Returns the leaf hashes of a range for all classes greater than `above`, summed over `all`.
    pub(super) fn of_cells<'a>(
        all: impl Iterator<Item = &'a Self>,
        table: TableId,
        (first, last): (Position, Position),
        above: u8,
    ) -> CellSums {
        let (first, last) = (cell_of(first), cell_of(last));
        let cells = last + 1 - first;
        let mut of = CellSums { sums: vec![0; cells], undigested: vec![0; cells] };
        all.for_each(|sums| sums.add_to(&mut of, table, first, above));
        of
    }
}

/// A data file's leaf hashes, persisted in the same transactions as its rows.
#[derive(Default)]
pub(super) struct KeptSums {
    sums: Sums,
    /// Groups that the next commit must persist. That includes partial commits, which closing the file makes durable.
    changed: BTreeSet<u64>,
    /// The persisted form in a manifest, which has no table of groups.
    journal: Option<SumJournal>,
}

impl KeptSums {
    pub(super) fn load_journal(database: &Database) -> Result<Self, redb::Error> {
        let journal = SumJournal::load(database)?;
        Ok(Self { sums: journal.sums.clone(), changed: BTreeSet::new(), journal: Some(journal) })
    }

    pub(super) fn add(&mut self, deltas: &Sums) {
        self.sums.add(deltas);
        self.changed.extend(deltas.0.keys());
    }

    pub(super) fn change(&mut self, changes: impl IntoIterator<Item = SumChange>) {
        for change in changes {
            let group = self.sums.change(change);
            self.changed.insert(group);
        }
    }

    /// Replaces the hashes, and returns whether they changed.
    pub(super) fn replace(&mut self, sums: Sums) -> bool {
        let before = std::mem::replace(&mut self.sums, sums);
        let numbers: BTreeSet<u64> = before.0.keys().chain(self.sums.0.keys()).copied().collect();
        for number in numbers {
            // A missing group becomes all zeros, which `keep` then deletes.
            let group = self.sums.0.entry(number).or_insert_with(|| Arc::new([0; GROUP_CELLS]));
            if before.0.get(&number).map_or([0; GROUP_CELLS], |before| **before) != **group {
                self.changed.insert(number);
            }
        }
        !self.changed.is_empty()
    }

    pub(super) fn get(&self) -> &Sums {
        &self.sums
    }

    pub(super) fn keep(&mut self, transaction: &redb::WriteTransaction) -> Result<(), redb::Error> {
        if self.changed.is_empty() {
            return Ok(());
        }
        if let Some(journal) = &mut self.journal {
            self.changed.clear();
            return journal.keep(&self.sums, transaction);
        }

        let mut kept = transaction.open_table(SUMS)?;
        for number in std::mem::take(&mut self.changed) {
            let Some(group) = self.sums.0.get(&number) else { continue };
            if group.iter().all(|sum| *sum == 0) {
                self.sums.0.remove(&number);
                kept.remove(number)?;
            } else {
                kept.insert(number, &*encode(group))?;
            }
        }
        Ok(())
    }

    pub(super) fn load(database: &Database) -> Result<Self, redb::Error> {
        let transaction = database.begin_read()?;
        let mut sums = Sums::default();
        match transaction.open_table(SUMS) {
            Err(redb::TableError::TableDoesNotExist(_)) => {}
            kept => {
                for row in kept?.range(..)? {
                    let (number, kept) = row?;
                    sums.0.insert(number.value(), Arc::new(decode(kept.value())));
                }
            }
        }
        Ok(Self { sums, ..Self::default() })
    }
}

/// Encodes a group densely or, if smaller, as its non-zero hashes, each prefixed with its leaf's index.
fn encode(group: &Group) -> Vec<u8> {
    let some = || (0u8..=u8::MAX).zip(group).filter(|(_, sum)| **sum != 0);
    if some().count() * NUMBERED_BYTES < GROUP_BYTES {
        return some().flat_map(|(cell, sum)| [cell].into_iter().chain(sum.to_le_bytes())).collect();
    }
    group.map(u64::to_le_bytes).as_flattened().to_vec()
}

fn decode(bytes: &[u8]) -> Group {
    let mut group = [0; GROUP_CELLS];
    if bytes.len() == GROUP_BYTES {
        let sums = bytes.as_chunks::<8>().0;
        group.iter_mut().zip(sums).for_each(|(sum, kept)| *sum = u64::from_le_bytes(*kept));
    } else {
        for [cell, sum @ ..] in bytes.as_chunks::<NUMBERED_BYTES>().0 {
            group[usize::from(*cell)] = u64::from_le_bytes(*sum);
        }
    }
    group
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;

    const TABLE: TableId = TableId(32);

    fn change(position: u64, n: u8, by: u64) -> SumChange {
        SumChange { table: TABLE, position: Position(position), n, by }
    }

    proptest! {
        #[test]
        fn sums_are_those_of_what_is_there_whoever_has_it(
            changes in proptest::collection::vec((any::<u64>(), 1..5_u8, any::<u64>(), any::<bool>()), 0..40),
            above in 0..4_u8,
            bits in 0..10_u32,
            at: u64,
        ) {
            let (mut one, mut other) = (Sums::default(), Sums::default());
            for (position, n, by, first) in &changes {
                let sums = if *first { &mut one } else { &mut other };
                sums.change(change(*position, *n, *by));
                // Other tables do not affect the result.
                sums.change(SumChange { table: TableId(48), ..change(*position, *n, 7) });
            }
            let first = at >> (64 - bits.max(1)) << (64 - bits.max(1));
            let range = (Position(first), Position(first | u64::MAX >> bits.max(1)));
            let mut expected = vec![0_u64; cell_of(range.1) + 1 - cell_of(range.0)];
            for (position, n, by, _) in &changes {
                if *n > above && (range.0.0..=range.1.0).contains(position) {
                    let sum = &mut expected[cell_of(Position(*position)) - cell_of(range.0)];
                    *sum = sum.wrapping_add(*by);
                }
            }
            let of_both = Sums::of_cells([&one, &other].into_iter(), TABLE, range, above);
            let sums = [&one, &other].map(|sums| sums.sum(TABLE, range, above).0);
            prop_assert_eq!(
                sums[0].wrapping_add(sums[1]),
                expected.iter().fold(0, |all: u64, sum| all.wrapping_add(*sum))
            );
            prop_assert_eq!(&of_both.sums, &expected);
            one.add(&other);
            prop_assert_eq!(Sums::of_cells([&one].into_iter(), TABLE, range, above).sums, expected);
        }
    }

    #[test]
    fn a_row_takes_its_old_share_with_it() {
        let at = RowKey { table: TABLE, position: Position(5), key: Bytes::new() };
        let mut sums = Sums::default();
        let shares = [
            Share::Nothing,
            Share::Undigested,
            Share::Digest { n: 3, digest: 9 },
            Share::Digest { n: 3, digest: u64::MAX },
            Share::Digest { n: 2, digest: 4 },
            Share::Nothing,
        ];
        let (mut seen, all) = (Vec::new(), (Position(0), Position(0)));
        for pair in shares.windows(2) {
            SumChange::of(&at, pair[0], pair[1]).for_each(|change| {
                sums.change(change);
            });
            let CellSums { sums, undigested } = Sums::of_cells([&sums].into_iter(), TABLE, all, 0);
            seen.push((sums[0], undigested[0]));
        }
        assert_eq!(seen, [(0, 1), (9, 0), (u64::MAX, 0), (4, 0), (0, 0)]);
    }

    #[test]
    fn a_group_takes_as_much_room_as_it_has_sums_and_comes_back_whole() {
        for some in [0, 1, 7, 200, 227, 228, 256] {
            let mut group = [0; GROUP_CELLS];
            group.iter_mut().zip(1..).skip(256 - some).for_each(|(sum, number)| *sum = number << 50);
            let bytes = encode(&group);
            assert_eq!(bytes.len(), (some * NUMBERED_BYTES).min(GROUP_BYTES));
            assert!(decode(&bytes) == group);
        }
        assert_eq!(encode(&decode(&[7, 1, 2, 0, 0, 0, 0, 0, 0])), [7, 1, 2, 0, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn cells_cover_the_ring() {
        assert_eq!(range_of_cell(0).0, Position(0));
        assert_eq!(range_of_cell(65_535).1, Position(u64::MAX));
        let (first, last) = range_of_cell(258);
        assert_eq!((cell_of(first), cell_of(last), cell_of(Position(last.0 + 1))), (258, 258, 259));
    }
}
