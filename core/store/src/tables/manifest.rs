//! A data file whose rows are in [sorted runs](crate::runs). Its database is then a manifest: it holds the list of runs,
//! and everything that is derived from their rows.
//!
//! A flush looks up the row that each write replaces. The leaf hashes, totals and live values are therefore exact
//! whatever writers report, and replaying a write changes nothing. One wrong report could free a segment that still
//! holds a value. Filters answer for new keys, and the block of an overwritten row is usually in the page cache,
//! because the writer has just read it.

use super::{Layout, Tables, Transaction, counting::RowDeltas, guarded};
use crate::{
    StoreError, TableId,
    key::table_and_position,
    log::{io_error, values::NotNow},
    reading::{READS_IN_FLIGHT, is_of_place},
    redb_file::Untouched,
    runs::{ListedRun, MergeOutput, PackedRow, RunFile, RunSet, RunShelf, RunWriter},
    sequence::collected_mark,
    stamp::Stamp,
    stored::Stored,
};
use bytes::Bytes;
use parking_lot::Mutex;
use redb::{ReadableDatabase as _, ReadableTable as _, TableDefinition, WriteTransaction};
use std::{collections::BTreeMap, sync::Arc};

/// Two tables, and so two pages, hold the list of runs under [`LIST_KEY`]. Without the list, all rows would be lost.
pub(super) const LISTS: [TableDefinition<'static, &[u8], &[u8]>; 2] =
    [Layout::Runs.table(), TableDefinition::new("runs, spare")];
pub(super) const LIST_KEY: &[u8] = b"list";

/// The runs of an open data file. Only the flush task changes them.
pub(super) struct CurrentRuns {
    shelf: RunShelf,
    set: Mutex<Arc<RunSet>>,
}

/// Durable run files that the manifest does not list yet, and their effect on it.
pub(crate) struct StagedRun<'a> {
    files: Vec<Arc<RunFile>>,
    garbage_bytes: u64,
    deltas: RowDeltas<'a>,
    /// For each table, the highest stamp among its collected tombstones, if that has risen.
    collected: BTreeMap<TableId, Stamp>,
}

impl Tables {
    /// Reads the list of runs. Blocks.
    pub(crate) fn listed_runs(&self) -> Result<Vec<ListedRun>, StoreError> {
        let listed = guarded(|| {
            let table = self.database.begin_read()?.open_table(LISTS[0])?;
            let list = table.get(LIST_KEY)?;
            Ok(list.and_then(|list| ListedRun::decode_all(list.value())))
        });
        listed?.ok_or_else(|| StoreError::Damaged("its list of runs is corrupt".to_owned()))
    }

    /// Opens the listed run files. Blocks.
    pub(crate) fn open_runs(&mut self, shelf: RunShelf) -> Result<(), StoreError> {
        let set = RunSet::open(&shelf, &self.listed_runs()?)?;
        self.runs = Some(CurrentRuns { shelf, set: Mutex::new(Arc::new(set)) });
        Ok(())
    }

    /// Verifies the checksums of the manifest's pages, which redb does not do when it reads them. Blocks.
    pub(crate) fn verify_manifest(&self) -> Result<(), StoreError> {
        let Some(file) = self.handle() else { return Ok(()) };
        let checked =
            Untouched::new(file).map_err(io_error).and_then(Self::inspect).and_then(Self::check_pages);
        self.noted(match checked {
            Ok(true) => Ok(()),
            Err(StoreError::Io(error)) if !is_of_place(&error) => Err(StoreError::Io(error)),
            Ok(false) | Err(_) => Err(StoreError::Damaged("a page of its manifest is corrupt".to_owned())),
        })
    }

    /// Returns the runs as of the last commit, or `None` if the rows are in a B-tree.
    pub(crate) fn runs(&self) -> Option<Arc<RunSet>> {
        self.runs.as_ref().map(|runs| Arc::clone(&runs.set.lock()))
    }

    /// # Panics
    /// If the rows are in a B-tree.
    pub(crate) fn shelf(&self) -> &RunShelf {
        &self.current_runs().shelf
    }

    fn current_runs(&self) -> &CurrentRuns {
        self.runs.as_ref().expect("the caller has checked the layout")
    }

    /// Writes sorted rows to new run files. `stamp_of` returns a row's stamp in its memtable. An error leaves no trace, so
    /// the call can be repeated. Blocks.
    pub(crate) fn stage_run<'a>(
        &self,
        rows: impl Iterator<Item = (&'a Bytes, &'a Option<Stored>)>,
        stamp_of: &dyn Fn(&[u8]) -> Stamp,
    ) -> Result<StagedRun<'_>, StoreError> {
        let shelf = self.shelf();
        let runs = self.runs().unwrap_or_default();

        let mut writer = RunWriter::new(shelf, shelf.folder.file_bytes_max(runs.bytes()));
        let mut deltas = RowDeltas::new(&self.families);
        let mut garbage_bytes = 0;
        let mut row = PackedRow::default();
        let mut collected = BTreeMap::new();

        for some in rows.collect::<Vec<_>>().chunks(READS_IN_FLIGHT) {
            shelf.folder.writing.give_way();
            for ((key, stored), old) in some.iter().zip(self.noted(replaced_rows(&runs, some))?) {
                if let Some(old) = &old {
                    deltas.count(key, &old.unpack().unwrap_or_default(), -1);
                    garbage_bytes += old.bytes();
                }
                let items =
                    table_and_position(key).map(|(table, _)| table).filter(|table| table.holds_rows());
                let own = items.map_or(Stamp::OLDEST, |_| stamp_of(key));
                let stamp = old.as_ref().map_or(own, |old| own.max(old.stamp.numbered())).numbered();
                if let Some(table) = items.filter(|_| stored.is_none() && own > Stamp::OLDEST) {
                    let highest = collected.entry(table).or_insert(stamp);
                    *highest = stamp.max(*highest);
                }

                match stored {
                    Some(stored) => {
                        let encoded = stored.encode(key);
                        deltas.count(key, encoded.as_ref(), 1);
                        let stamp = items.map_or_else(|| Stamp::of_entry(key, encoded.as_ref()), |_| stamp);
                        row.pack(key, Some((encoded.as_ref(), stamp)));
                    }
                    None if old.is_some() => {
                        row.pack(key, None);
                        garbage_bytes += row.bytes();
                    }
                    None => continue,
                }
                writer.push(&mut row)?;
            }
        }

        for (table, stamp) in collected.clone() {
            if self.mark(&collected_mark(table))? >= Some(stamp.0.into()) {
                collected.remove(&table);
            }
        }
        Ok(StagedRun { files: writer.finish()?, garbage_bytes, deltas, collected })
    }

    /// Commits `transaction` with a new newest run. Blocks.
    pub(crate) fn commit_run(
        &self,
        transaction: Transaction,
        staged: StagedRun<'_>,
    ) -> Result<(), StoreError> {
        for (table, stamp) in &staged.collected {
            transaction.mark(&collected_mark(*table), stamp.0.into())?;
        }
        if staged.files.is_empty() {
            return transaction.commit();
        }
        transaction.apply(staged.deltas)?;
        self.commit_change(transaction, |runs| runs.push(staged.files, staged.garbage_bytes))
    }

    /// Commits rows whose keys are above all others, as a part of the oldest run. Blocks.
    pub(crate) fn commit_appended(&self, staged: StagedRun<'_>) -> Result<(), StoreError> {
        let transaction = self.begin()?;
        transaction.apply(staged.deltas)?;
        self.commit_change(transaction, |runs| runs.extend_oldest(staged.files))
    }

    /// Commits a merge step, and deletes the files that it has replaced. Blocks.
    pub(crate) fn commit_merge(&self, output: &MergeOutput) -> Result<(), StoreError> {
        for obsolete in self.commit_change(self.begin()?, |runs| output.apply(runs))? {
            obsolete.handle.retire();
        }
        Ok(())
    }

    /// Gives an empty manifest existing runs, and derives the rest from their rows. Blocks for a long time.
    pub(super) fn adopt_runs(&self, adopted: RunSet) -> Result<(), StoreError> {
        self.commit_change(self.begin()?, |runs| *runs = adopted)?;

        let transaction = self.begin()?;
        transaction.apply(self.count_rows()?)?;
        transaction.commit()
    }

    fn commit_change<T>(
        &self,
        transaction: Transaction,
        change: impl FnOnce(&mut RunSet) -> T,
    ) -> Result<T, StoreError> {
        let current = &self.current_runs().set;
        let mut runs = RunSet::clone(&current.lock());
        let outcome = change(&mut runs);

        self.noted(guarded(|| write_list(&transaction.redb, &runs)))?;
        transaction.commit()?;
        *current.lock() = Arc::new(runs);
        Ok(outcome)
    }
}

pub(super) fn write_list(transaction: &WriteTransaction, runs: &RunSet) -> Result<(), redb::Error> {
    let list = runs.encode();
    for table in LISTS {
        transaction.open_table(table)?.insert(LIST_KEY, list.as_slice())?;
    }
    Ok(())
}

/// Returns the rows that `writes` replace, with overlapping disk reads. Blocks.
fn replaced_rows(
    runs: &RunSet,
    writes: &[(&Bytes, &Option<Stored>)],
) -> Result<Vec<Option<PackedRow>>, StoreError> {
    // Nothing is derived from index entries, so their filters need no memory until one is removed.
    let start = |(key, stored): &(&Bytes, &Option<Stored>)| match table_and_position(key) {
        Some((table, _)) if table.holds_entries() && stored.is_some() => Ok(None),
        _ => runs.find::<NotNow>(key),
    };
    let started: Vec<_> = writes.iter().map(start).collect();

    let found = writes.iter().zip(started).map(|((key, _), row)| row.or_else(|NotNow| runs.find(key)));
    found.map(|row| row.map(|row| row.filter(|row| !row.is_removal()))).collect()
}
