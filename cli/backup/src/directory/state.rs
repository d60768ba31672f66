//! Merges the backups of a chain, read newest first, into one version of each row.
//!
//! The newest backup that has a row wins, and an empty item says that the key is gone. Before format 10, that holds only for
//! objects: the newest backup lists every other row, either in full or as a reference by hash to an older one.

use super::{Directory, DirectoryError, FORMAT_CHANGES, Manifest};
use rondel_server::backup::{Holds, Row};
use rustc_hash::{FxHashMap, FxHashSet};

type RowIterator<'a> = Box<dyn Iterator<Item = Result<Row, DirectoryError>> + Send + 'a>;

/// Returns the hash that identifies a row's key. An object and a counter may have the same row key.
pub(crate) fn identity(row: &Row) -> [u8; 16] {
    let mut mark = Row::mark_of(&row.row);
    mark[0] ^= u8::from(row.holds == Holds::Object);
    mark
}

/// The rows of a backup, including those that it takes from its bases.
pub(crate) struct ChainRows<'a> {
    directory: &'a Directory,
    chain: &'a [Manifest],
    is_wanted: Box<dyn Fn(&Row) -> bool + Send + 'a>,
    has_deletions: bool,
    merge: ChainMerge,
    /// The index of the next backup, and the remaining rows of the current one.
    next: usize,
    rows: RowIterator<'a>,
}

impl<'a> ChainRows<'a> {
    /// `is_wanted` must depend only on a row's key. The wanted keys of incremental backups each take 16 bytes of memory.
    pub(crate) fn new(
        directory: &'a Directory,
        chain: &'a [Manifest],
        is_wanted: impl Fn(&Row) -> bool + Send + 'a,
    ) -> Self {
        let is_of_changes = chain.first().is_some_and(|newest| newest.format >= FORMAT_CHANGES);
        Self {
            directory,
            chain,
            is_wanted: Box::new(is_wanted),
            has_deletions: false,
            merge: ChainMerge { is_of_changes, ..ChainMerge::default() },
            next: 0,
            rows: Box::new(std::iter::empty()),
        }
    }

    /// Also returns the empty rows of keys that are gone.
    pub(crate) fn with_deletions(self) -> Self {
        Self { has_deletions: true, ..self }
    }

    /// Returns the number of references that have no target in the rows so far.
    pub(crate) fn unresolved_references(&self) -> usize {
        self.merge.unresolved_references()
    }
}

impl Iterator for ChainRows<'_> {
    type Item = Result<Row, DirectoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.rows.next() {
                Some(Ok(row)) if (self.is_wanted)(&row) => {
                    let is_gone = row.item.is_empty() && self.chain[self.next - 1].format >= FORMAT_CHANGES;
                    if let Some(row) = self.merge.filter(row).filter(|_| self.has_deletions || !is_gone) {
                        return Some(Ok(row));
                    }
                }
                Some(Ok(_)) => {}
                Some(Err(error)) => return Some(Err(error)),
                None => {
                    self.rows = Box::new(self.directory.rows_of(&self.chain.get(self.next)?.files));
                    self.merge.begin_backup(self.next, self.chain.len());
                    self.next += 1;
                }
            }
        }
    }
}

/// Filters out the rows that a newer backup supersedes. Rows are identified by the hashes of their names.
#[derive(Default)]
struct ChainMerge {
    /// Whether all rows are treated as objects are.
    is_of_changes: bool,
    is_newest: bool,
    /// No backup follows the oldest one, so its objects need not be remembered.
    is_oldest: bool,
    seen_objects: FxHashSet<[u8; 16]>,
    /// The content hash of each referenced value that has not been found yet.
    references: FxHashMap<[u8; 16], [u8; 16]>,
}

impl ChainMerge {
    /// Announces that the next rows come from the backup at `index` of a chain of `length` backups.
    fn begin_backup(&mut self, index: usize, length: usize) {
        (self.is_newest, self.is_oldest) = (index == 0, index + 1 == length);
    }

    /// Returns the row if it is to be restored.
    fn filter(&mut self, row: Row) -> Option<Row> {
        let name = identity(&row);
        match if self.is_of_changes { Holds::Object } else { row.holds } {
            Holds::Object if self.is_oldest => (!self.seen_objects.contains(&name)).then_some(row),
            Holds::Object => self.seen_objects.insert(name).then_some(row),
            Holds::AsBefore if self.is_newest => {
                self.references.insert(name, *row.item.first_chunk()?);
                None
            }
            Holds::AsBefore => None,
            Holds::Value if self.is_newest => Some(row),
            Holds::Value => {
                let is_target =
                    self.references.get(&name).is_some_and(|hash| *hash == Row::mark_of(&row.item));
                is_target.then(|| self.references.remove(&name)).map(|_| row)
            }
        }
    }

    fn unresolved_references(&self) -> usize {
        self.references.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn row(holds: Holds, name: &'static str, item: &'static str) -> Row {
        let item = match holds {
            Holds::AsBefore => Bytes::copy_from_slice(&Row::mark_of(item.as_bytes())),
            _ => item.into(),
        };
        Row { holds, row: name.into(), item }
    }

    fn merged(chain: &[&[Row]]) -> (Vec<Row>, usize) {
        let mut merge = ChainMerge::default();
        let mut rows = Vec::new();
        for (index, backup) in chain.iter().enumerate() {
            merge.begin_backup(index, chain.len());
            rows.extend(backup.iter().filter_map(|row| merge.filter(row.clone())));
        }
        (rows, merge.unresolved_references())
    }

    #[test]
    fn an_object_comes_from_the_newest_backup_that_has_it() {
        let object = |name, item| row(Holds::Object, name, item);
        let found = merged(&[&[object("a", "new")], &[object("a", "old"), object("b", "old")]]);
        assert_eq!(found, (vec![object("a", "new"), object("b", "old")], 0));
    }

    #[test]
    fn an_older_value_is_restored_only_if_the_newest_backup_refers_to_it() {
        let value = |name, item| row(Holds::Value, name, item);
        let newest = [row(Holds::AsBefore, "kept", "1"), row(Holds::AsBefore, "lost", "2")];
        let found = merged(&[&newest, &[value("kept", "1"), value("lost", "1"), value("deleted", "1")]]);
        assert_eq!(found, (vec![value("kept", "1")], 1));
    }
}
