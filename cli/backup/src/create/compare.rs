//! Finds the changes since a base by comparing all rows with it, where the cluster can't list them.
//!
//! That is so if a store refuses its cursor, has rebuilt lost rows or has no sorted runs, if a member has joined or
//! left, if a table was deleted or the base has skipped keys, and if the nodes run a further service. Tombstones of
//! consistent keys and items last only ten minutes, so an older delete usually causes a comparison of their part.

use crate::{
    directory::{ChainRows, Directory, DirectoryError, Manifest, identity},
    sorting::{PositionSet, RUN_BYTES, SortedTable, Sorter, split_hash},
};
use bytes::Bytes;
use rondel_server::backup::Row;

/// The most rows of a chain that are compared. A larger table would miss the page cache for most rows, and a full backup is faster.
const ROWS_MAX: u64 = 30_000_000;

/// The hashes of the rows that a chain has in one part of a backup.
pub(super) struct BaseRows<'a> {
    directory: &'a Directory,
    chain: &'a [Manifest],
    is_of_ranges: bool,
    /// By [`identity`]: the hash of the item, and the row's position.
    rows: SortedTable<5>,
    count: u64,
}

impl<'a> BaseRows<'a> {
    /// Reads the rows that come in ranges, or else all others. Returns `None` if the chain has too many.
    pub(super) fn load(
        directory: &'a Directory,
        chain: &'a [Manifest],
        is_of_ranges: bool,
    ) -> Result<Option<Self>, DirectoryError> {
        let files = chain.iter().flat_map(|manifest| &manifest.files);
        if files.filter(|file| is_of_ranges || !file.has_objects).map(|file| file.rows).sum::<u64>()
            > ROWS_MAX
        {
            return Ok(None);
        }

        let mut sorter = Sorter::default();
        let mut count = 0;
        for row in read(directory, chain, is_of_ranges) {
            let row = row?;
            let [key_high, key_low] = split_hash(identity(&row));
            let [item_high, item_low] = split_hash(Row::mark_of(&row.item));
            sorter.push([key_high, key_low, item_high, item_low, count])?;
            count += 1;
        }
        Ok(Some(Self { directory, chain, is_of_ranges, rows: sorter.into_table(RUN_BYTES)?, count }))
    }
}

fn read<'a>(directory: &'a Directory, chain: &'a [Manifest], is_of_ranges: bool) -> ChainRows<'a> {
    ChainRows::new(directory, chain, move |row| row.is_in_ranges() == is_of_ranges)
}

/// One attempt at a comparison.
pub(super) struct Comparison<'a> {
    base: &'a BaseRows<'a>,
    /// The rows of the base whose keys the cluster has sent.
    present: PositionSet,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(base: &'a BaseRows<'a>) -> Self {
        Self { base, present: PositionSet::default() }
    }

    /// Notes a row of the cluster, and returns whether the base lacks it.
    pub(super) fn is_new(&mut self, row: &Row) -> Result<bool, DirectoryError> {
        let records = self.base.rows.get(split_hash(identity(row)))?;
        let Some(&[_, _, item_high, item_low, position]) = records.last() else { return Ok(true) };

        self.present.insert(position);
        Ok([item_high, item_low] != split_hash(Row::mark_of(&row.item)))
    }

    /// Returns an empty row for each key that only the base has.
    pub(super) fn deletions(self) -> impl Iterator<Item = Result<Row, DirectoryError>> + 'a {
        let Self { base, present } = self;
        let end = (0..base.count).rfind(|position| !present.contains(*position)).map_or(0, |last| last + 1);

        let rows = (0..end).zip(read(base.directory, base.chain, base.is_of_ranges));
        rows.filter(move |(position, row)| !present.contains(*position) || row.is_err())
            .map(|(_, row)| Ok(Row { item: Bytes::new(), ..row? }))
    }
}
