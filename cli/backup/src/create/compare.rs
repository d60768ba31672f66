//! Finds the changes since a base by comparing all rows with it, where the cluster can't list them.

use crate::directory::{ChainRows, Directory, DirectoryError, Manifest, identity};
use bytes::Bytes;
use rondel_server::backup::Row;
use rustc_hash::FxHashMap;

/// The most rows of a chain that are compared. Each takes about 45 bytes of memory.
const ROWS_MAX: u64 = 30_000_000;

/// The hashes of the rows that a chain has in one part of a backup.
pub(super) struct BaseRows<'a> {
    directory: &'a Directory,
    chain: &'a [Manifest],
    is_of_ranges: bool,
    /// By [`identity`]: the hash of the item, and the row's index.
    rows: FxHashMap<[u8; 16], ([u8; 16], u32)>,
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

        let mut base = Self { directory, chain, is_of_ranges, rows: FxHashMap::default() };
        for (row, index) in base.read().zip(0..) {
            let row = row?;
            base.rows.insert(identity(&row), (Row::mark_of(&row.item), index));
        }
        Ok(Some(base))
    }

    fn read(&self) -> ChainRows<'a> {
        let is_of_ranges = self.is_of_ranges;
        ChainRows::new(self.directory, self.chain, move |row| row.is_in_ranges() == is_of_ranges)
    }
}

/// One attempt at a comparison.
pub(super) struct Comparison<'a> {
    base: &'a BaseRows<'a>,
    /// For each row of the base, whether the cluster has sent its key.
    is_present: Vec<bool>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(base: &'a BaseRows<'a>) -> Self {
        Self { base, is_present: vec![false; base.rows.len()] }
    }

    /// Notes a row of the cluster, and returns whether the base lacks it.
    pub(super) fn is_new(&mut self, row: &Row) -> bool {
        let Some(&(mark, index)) = self.base.rows.get(&identity(row)) else { return true };
        if let Some(is_present) = self.is_present.get_mut(index as usize) {
            *is_present = true;
        }
        mark != Row::mark_of(&row.item)
    }

    /// Returns an empty row for each key that only the base has.
    pub(super) fn deletions(self) -> impl Iterator<Item = Result<Row, DirectoryError>> + 'a {
        let count = self.is_present.iter().rposition(|is_present| !is_present).map_or(0, |last| last + 1);
        let rows = self.is_present.into_iter().take(count).zip(self.base.read());
        rows.filter(|(is_present, row)| !is_present || row.is_err())
            .map(|(_, row)| Ok(Row { item: Bytes::new(), ..row? }))
    }
}
