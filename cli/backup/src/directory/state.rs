//! Merges the backups of a chain, read newest first, into one version of each row.
//!
//! The newest backup that has a row wins, and an empty item says that the key is gone. Before format 10, that holds only for
//! objects: the newest backup lists every other row, either in full or as a reference by hash to an older one.

use super::{Directory, DirectoryError, FORMAT_CHANGES, Manifest};
use crate::sorting::{PositionSet, Sorter, split_hash};
use rondel_server::backup::{Holds, Row};
use rustc_hash::{FxHashMap, FxHashSet};

/// The keys that a merge remembers, in 34 MiB. With more, it sorts the keys of the whole chain.
const SEEN_KEYS_MAX: usize = if cfg!(test) { 4 } else { 1_500_000 };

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
    /// `is_wanted` must depend only on a row's key.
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

    /// Reads the whole chain, and returns the positions of the objects that an earlier one supersedes.
    fn find_superseded(&self) -> Result<PositionSet, DirectoryError> {
        let mut sorter = Sorter::default();
        let mut position = 0;
        for row in self.directory.rows_of(self.chain.iter().flat_map(|manifest| &manifest.files)) {
            let row = row?;
            if (self.is_wanted)(&row) && self.merge.kind_of(&row) == Holds::Object {
                let [high, low] = split_hash(identity(&row));
                sorter.push([high, low, position])?;
                position += 1;
            }
        }

        let mut superseded = PositionSet::default();
        let mut previous = None;
        for record in sorter.into_sorted()? {
            let [high, low, position] = record?;
            if previous == Some([high, low]) {
                superseded.insert(position);
            }
            previous = Some([high, low]);
        }
        Ok(superseded)
    }
}

impl Iterator for ChainRows<'_> {
    type Item = Result<Row, DirectoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if self.merge.is_full() {
                match self.find_superseded() {
                    Ok(superseded) => self.merge.known = KnownObjects::Superseded(superseded),
                    Err(error) => return Some(Err(error)),
                }
            }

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
    known: KnownObjects,
    /// The number of objects so far.
    objects: u64,
    /// The content hash of each referenced value that has not been found yet.
    references: FxHashMap<[u8; 16], [u8; 16]>,
}

/// How a merge recognizes a superseded object.
enum KnownObjects {
    /// The keys so far.
    Seen(FxHashSet<[u8; 16]>),
    /// The positions of all superseded objects.
    Superseded(PositionSet),
}

impl Default for KnownObjects {
    fn default() -> Self {
        Self::Seen(FxHashSet::default())
    }
}

impl ChainMerge {
    fn is_full(&self) -> bool {
        matches!(&self.known, KnownObjects::Seen(keys) if keys.len() >= SEEN_KEYS_MAX)
    }

    fn kind_of(&self, row: &Row) -> Holds {
        if self.is_of_changes { Holds::Object } else { row.holds }
    }

    /// Notes the next object, and returns whether it is the newest of its key.
    fn note_object(&mut self, name: [u8; 16]) -> bool {
        let position = self.objects;
        self.objects += 1;
        match &mut self.known {
            KnownObjects::Seen(keys) if self.is_oldest => !keys.contains(&name),
            KnownObjects::Seen(keys) => keys.insert(name),
            KnownObjects::Superseded(positions) => !positions.contains(position),
        }
    }

    /// Announces that the next rows come from the backup at `index` of a chain of `length` backups.
    fn begin_backup(&mut self, index: usize, length: usize) {
        (self.is_newest, self.is_oldest) = (index == 0, index + 1 == length);
    }

    /// Returns the row if it is to be restored.
    fn filter(&mut self, row: Row) -> Option<Row> {
        let name = identity(&row);
        match self.kind_of(&row) {
            Holds::Object => self.note_object(name).then_some(row),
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
    use crate::directory::tests::copy;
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
    fn a_chain_with_more_keys_than_fit_in_memory_yields_the_newest_row_of_each() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let object = |key: u64, backup: u64| Row {
            holds: Holds::Object,
            row: key.to_string().into(),
            item: backup.to_string().into(),
        };
        for backup in 1..=3 {
            let rows = (0..60).filter(|key| key % backup == 0).map(|key| object(key, backup));
            copy(&directory, backup, (backup > 1).then(|| backup - 1), rows.collect());
        }

        let chain = directory.chain("3").unwrap();
        let mut rows = ChainRows::new(&directory, &chain, |row| row.row != "6");
        let mut found: Vec<Row> = rows.by_ref().map(Result::unwrap).collect();
        assert!(matches!(rows.merge.known, KnownObjects::Superseded(_)));

        let newest = |key: u64| object(key, (1..=3).rfind(|backup| key.is_multiple_of(*backup)).unwrap());
        let expected: Vec<Row> = (0..60).filter(|key| *key != 6).map(newest).collect();
        found.sort_by_key(|row| (row.row.len(), row.row.clone()));
        assert_eq!(found, expected);
    }

    #[test]
    fn an_older_value_is_restored_only_if_the_newest_backup_refers_to_it() {
        let value = |name, item| row(Holds::Value, name, item);
        let newest = [row(Holds::AsBefore, "kept", "1"), row(Holds::AsBefore, "lost", "2")];
        let found = merged(&[&newest, &[value("kept", "1"), value("lost", "1"), value("deleted", "1")]]);
        assert_eq!(found, (vec![value("kept", "1")], 1));
    }
}
