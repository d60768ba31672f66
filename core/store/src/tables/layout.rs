//! The layouts of a data file's rows, and how changes are written to a B-tree.

use super::{META, block, snapshot::verify_block_before};
use crate::stored::Encoded;
use bytes::Bytes;
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction};
use std::iter::Peekable;

/// The metadata entry for the number of rows in blocks.
pub(super) const ROWS_MARK: &str = "rows in blocks";
/// Bytes of rows that are merged in memory before they are written as blocks.
const MERGED_BYTES_MAX: usize = 32 << 10;

type Table<'a> = redb::Table<'a, &'static [u8], &'static [u8]>;
type Change<'a> = (&'a Bytes, Option<Encoded<'a>>);
/// A callback for each row that is added (1) or replaced or removed (-1), with its key and value.
type Counter<'a> = &'a mut dyn FnMut(&[u8], &[u8], i64);

/// How a data file stores its rows. It is fixed when the file is created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Layout {
    /// One B-tree entry per row.
    #[default]
    Plain,
    /// One B-tree entry per compressed [`block`].
    Blocks,
    /// Sorted runs in files of their own. The B-tree holds their list.
    Runs,
}

impl Layout {
    pub(super) fn of(database: &Database) -> Result<Self, redb::Error> {
        let transaction = database.begin_read()?;
        for layout in [Self::Runs, Self::Blocks] {
            match transaction.open_table(layout.table()) {
                Ok(_) => return Ok(layout),
                Err(redb::TableError::TableDoesNotExist(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Self::Plain)
    }

    pub(super) const fn table(self) -> TableDefinition<'static, &'static [u8], &'static [u8]> {
        TableDefinition::new(match self {
            Self::Plain => "rows",
            Self::Blocks => "blocks",
            Self::Runs => "runs",
        })
    }

    /// Applies changes, which is fastest in key order. Returns the growth of the B-tree's entries, in bytes.
    pub(super) fn write<'a>(
        self,
        transaction: &WriteTransaction,
        changes: impl Iterator<Item = Change<'a>>,
        count: Counter<'_>,
    ) -> Result<i64, redb::Error> {
        let mut writer = RowWriter { table: transaction.open_table(self.table())?, count, bytes: 0, rows: 0 };
        let mut changes = changes.peekable();
        while let Some(change) = changes.next() {
            match self {
                Self::Plain => writer.write_row(change)?,
                Self::Blocks => writer.rewrite_block(change, &mut changes)?,
                Self::Runs => unreachable!("runs are never changed in place"),
            }
        }
        if writer.rows != 0 {
            let mut meta = transaction.open_table(META)?;
            let before = meta.get(ROWS_MARK)?.map_or(0, |rows| rows.value());
            meta.insert(ROWS_MARK, before.saturating_add_signed(writer.rows))?;
        }
        Ok(writer.bytes)
    }
}

struct RowWriter<'a> {
    table: Table<'a>,
    count: Counter<'a>,
    /// The growth of the B-tree's entries.
    bytes: i64,
    /// The growth of the number of rows in blocks.
    rows: i128,
}

impl RowWriter<'_> {
    fn write_row(&mut self, (key, value): Change<'_>) -> Result<(), redb::Error> {
        let before = match value.as_ref().map(AsRef::as_ref) {
            Some(value) => {
                (self.count)(key, value, 1);
                self.bytes += entry_bytes(key, value);
                self.table.insert(key.as_ref(), value)?
            }
            None => self.table.remove(key.as_ref())?,
        };
        if let Some(before) = before {
            (self.count)(key, before.value(), -1);
            self.bytes -= entry_bytes(key, before.value());
        }
        Ok(())
    }

    /// Merges `first`, and the ascending changes after it that belong to the same block, into that block.
    fn rewrite_block<'a>(
        &mut self,
        first: Change<'a>,
        later: &mut Peekable<impl Iterator<Item = Change<'a>>>,
    ) -> Result<(), redb::Error> {
        let covering = self.table.range(first.0.as_ref()..)?.next().transpose()?;
        // Keys after the last block extend it.
        let extends = covering.is_none();
        let found = covering.map_or_else(|| self.table.last(), |covering| Ok(Some(covering)))?;
        let expanded = found.map(|(last, block)| {
            let (last, block) = (last.value(), block.value());
            block::decode(last, block).map(|rows| (Some(last.to_vec()), rows, entry_bytes(last, block)))
        });
        let (last, old, old_bytes) = expanded.transpose()?.unwrap_or_default();
        if block::split_row(&old).is_some_and(|(lowest, ..)| &first.0[..] < lowest) {
            verify_block_before(&self.table, first.0)?;
        }

        let (mut merged, mut rest, mut next) = (Vec::with_capacity(2 * old.len()), &old[..], Some(first));
        while let Some((key, value)) = next {
            let (before, replaced, after) = block::split_at_key(rest, key);
            merged.extend_from_slice(before);
            rest = after;
            if let Some(value) = &value {
                block::push_row(&mut merged, key, value.as_ref());
                (self.count)(key, value.as_ref(), 1);
            }
            if let Some(replaced) = replaced {
                (self.count)(key, replaced, -1);
            }
            self.rows += i128::from(value.is_some()) - i128::from(replaced.is_some());
            next = later.next_if(|(other, _)| {
                *other > key
                    && (extends || Some(&other[..]) <= last.as_deref())
                    && merged.len() < MERGED_BYTES_MAX
            });
        }
        merged.extend_from_slice(rest);
        if merged != old {
            self.bytes -= old_bytes;
            self.replace_block(last.as_deref(), &merged)?;
        }
        Ok(())
    }

    /// Writes `rows` in place of the block under the key `old`.
    fn replace_block(&mut self, old: Option<&[u8]>, rows: &[u8]) -> Result<(), redb::Error> {
        let blocks: Vec<_> = block::divide(rows).collect();
        if let Some(old) = old.filter(|old| blocks.iter().all(|(last, _)| last != old)) {
            self.table.remove(old)?;
        }
        for (last, rows) in blocks {
            let block = block::encode(last, rows);
            self.bytes += entry_bytes(last, &block);
            self.table.insert(last, block.as_slice())?;
        }
        Ok(())
    }
}

/// Returns the size of a B-tree entry.
pub(super) fn entry_bytes(key: &[u8], value: &[u8]) -> i64 {
    i64::try_from(key.len() + value.len()).unwrap_or(i64::MAX)
}
