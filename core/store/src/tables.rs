//! A data file: a redb database for one range of positions. It is the [`manifest`] of sorted runs, or in earlier formats
//! holds the rows in a B-tree.
//!
//! A commit is durable, and lets the file open immediately after a crash (redb's quick repair). A partial commit
//! ([`Tables::begin_part`]) is not: it becomes durable atomically with the next full commit. redb does not verify what
//! it reads, so rows and blocks have checksums. Corruption errors and panics from redb become [`StoreError::Damaged`].

mod block;
mod closing;
mod counting;
mod errors;
mod layout;
mod live_values;
mod loss;
mod manifest;
mod pages;
mod salvage;
mod snapshot;
mod total_deltas;
mod totals;

use super::{
    OpenError, StoreError,
    filter::KeptFilter,
    gaps::FileLoss,
    hash_tree::KeptSums,
    memtable::Entry as _,
    redb_file::{Flaw, RedbFile, Untouched, Writing},
    runs::{RunFolder, RunSet, RunShelf},
    stamp::Stamp,
    stored::{Encoded, Stored},
    totals::Families,
};
use bytes::Bytes;
use closing::Closing;
use counting::RowDeltas;
use errors::{guarded, unreadable};
pub(super) use layout::Layout;
use layout::ROWS_MARK;
use live_values::LiveValues;
use manifest::CurrentRuns;
pub(super) use pages::{Pages, search_flipped_bit};
use parking_lot::Mutex;
use redb::{
    Database, Durability, ReadableDatabase as _, ReadableTable as _, ReadableTableMetadata as _,
    TableDefinition,
};
use rondel_env::{Disk, File};
pub(super) use salvage::CorruptFile;
#[cfg(feature = "testing")]
pub use salvage::locate_block;
pub(super) use snapshot::{Rows, Snapshot, Value, get, has, neighbors};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
};
pub(super) use totals::KeptTotals;
use totals::{Counted, TOTALS_MARK};

const META: TableDefinition<'static, &str, u128> = TableDefinition::new("meta");
/// Rows written before yielding the CPU; some tens of microseconds of work.
const ROWS_PER_TURN: usize = 16;
/// The metadata entry for the file format version. Unknown versions are refused.
pub(super) const FORMAT_KEY: &str = "format";
const FORMAT: u128 = 4;
/// The format of a store with compressed blocks and patches. Format 5 has no patches.
const PATCHED_FORMAT: u128 = 6;
/// The format of a store with patches whose data files may have sorted runs.
const RUNS_FORMAT: u128 = 7;
/// The newest format of data files that this release reads.
pub const FORMAT_MAX: u128 = RUNS_FORMAT;
/// Earlier formats: 1 has all values inline, 2 has BLAKE3 row checksums, and 3 lacks digests and leaf hashes. This
/// release reads them unchanged, and computes the leaf hashes.
const EARLIER_FORMATS: [u128; 3] = [1, 2, 3];
/// The metadata entry for the last applied batch. The file contains all batches up to it.
pub(super) const APPLIED_MARK: &str = "applied";
/// The metadata entry for the bytes of keys and values (lower half), as of a batch (upper half).
const LIVE_MARK: &str = "live";

/// Options for opening data files.
#[derive(Clone, Default)]
pub(super) struct FileSetup {
    pub(super) page_cache_bytes: usize,
    /// Size of the Bloom filter, or 0 for none.
    pub(super) filter_bytes: usize,
    pub(super) families: Families,
    /// The shared counter of bytes written.
    pub(super) writing: Writing,
    /// The layout of new files.
    pub(super) layout: Layout,
    /// `None` in a store that can have no runs.
    pub(super) run_folder: Option<Arc<RunFolder>>,
}

impl FileSetup {
    /// Returns the format version of new files.
    pub(super) fn format(&self) -> u128 {
        match self.layout {
            Layout::Runs => RUNS_FORMAT,
            Layout::Blocks => PATCHED_FORMAT,
            Layout::Plain => FORMAT,
        }
    }
}

/// An open data file.
pub(super) struct Tables {
    database: Closing<Database>,
    layout: Layout,
    /// `None` if the rows are in a B-tree.
    runs: Option<CurrentRuns>,
    /// `None` during offline inspection.
    file: Option<RedbFile>,
    filter: Option<Arc<KeptFilter>>,
    /// Approximate bytes of B-tree entries, if the file has recorded them.
    live_bytes: Option<Arc<AtomicI64>>,
    live_values: Arc<Mutex<LiveValues>>,
    sums: Arc<Mutex<KeptSums>>,
    families: Families,
    /// Whether the persisted totals match the rows.
    knows_totals: Arc<AtomicBool>,
    flaw: Arc<Flaw>,
}

impl Tables {
    /// Opens the file, or makes it. Blocks.
    pub(super) fn open(disk: &dyn Disk, path: &Path, setup: &FileSetup) -> Result<Self, OpenError> {
        if let Some(found) = Self::open_existing(disk, path, setup)? {
            return Ok(found);
        }
        Self::make(disk, path, &[], setup)?;
        let made = Self::open_existing(disk, path, setup)?;
        made.ok_or_else(|| OpenError::Io { path: path.to_owned(), source: io::ErrorKind::NotFound.into() })
    }

    /// Opens the file, if it is there. Blocks.
    pub(super) fn open_existing(
        disk: &dyn Disk,
        path: &Path,
        setup: &FileSetup,
    ) -> Result<Option<Self>, OpenError> {
        let file = match disk.open(path, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|source| OpenError::Io { path: path.to_owned(), source })?,
        };
        let open = || Self::open_file(file, setup.page_cache_bytes, &setup.writing);
        let opened = guarded(open).and_then(|mut tables| {
            let has_runs = tables.layout == Layout::Runs;
            if has_runs {
                tables.verify_manifest()?;
            }
            tables.check_format()?;
            if has_runs {
                let folder = setup
                    .run_folder
                    .as_ref()
                    .ok_or_else(|| unreadable("it belongs to another backend".to_owned()))?;
                tables.open_runs(RunShelf::of(folder, path))?;
            }

            let load_sums = if has_runs { KeptSums::load_journal } else { KeptSums::load };
            *tables.live_values.lock() = guarded(|| LiveValues::load(&tables.database))?;
            *tables.sums.lock() = guarded(|| load_sums(&tables.database))?;
            tables.families = setup.families.clone();
            let is_empty = match tables.runs() {
                // A program without the key prefixes may have removed all rows, and left their totals.
                Some(runs) => runs.count() == 0 && tables.mark(TOTALS_MARK)?.is_none(),
                None => guarded(|| Ok(tables.snapshot_table()?.table.is_empty()?))?,
            };
            tables.knows_totals.store(guarded(|| tables.has_totals(is_empty))?, Relaxed);
            match setup.filter_bytes {
                bytes @ 1.. if !has_runs => guarded(|| tables.with_filter(bytes)),
                _ => Ok(tables),
            }
        });
        opened.map(Some).map_err(|error| OpenError::from_store(path, error))
    }

    /// Creates the file with the initial metadata `marks`. Blocks.
    pub(super) fn make(
        disk: &dyn Disk,
        path: &Path,
        marks: &[(&str, u128)],
        setup: &FileSetup,
    ) -> Result<(), OpenError> {
        let failed = |source| OpenError::Io { path: path.to_owned(), source };
        let new = make(disk, path).map_err(failed)?;
        guarded(|| Self::format(&new, marks, setup)).map_err(|error| OpenError::from_store(path, error))?;
        publish(disk, path).map_err(failed)
    }

    /// Opens a file for offline inspection. Blocks.
    pub(super) fn inspect(file: Untouched) -> Result<Self, StoreError> {
        guarded(|| {
            // redb would make a new database of an empty file.
            if redb::StorageBackend::len(&file)? == 0 {
                return Err(redb::Error::Corrupted("it is empty".to_owned()));
            }
            let tables = Self::of(redb::Builder::new().create_with_backend(file)?, None)?;
            *tables.live_values.lock() = LiveValues::load(&tables.database)?;
            Ok(tables)
        })
    }

    /// Returns whether all page checksums are valid. Blocks for a long time.
    pub(super) fn check_pages(mut self) -> Result<bool, StoreError> {
        guarded(|| Ok(self.database.check_integrity()?))
    }

    fn format(file: &Arc<dyn File>, marks: &[(&str, u128)], setup: &FileSetup) -> Result<(), redb::Error> {
        let tables = Self::with_cache(Arc::clone(file), 0, &setup.writing)?;
        let transaction = tables.transaction()?;
        transaction.open_table(setup.layout.table())?;
        if setup.layout == Layout::Runs {
            manifest::write_list(&transaction, &RunSet::default())?;
        }
        for (name, mark) in marks.iter().chain(&[(FORMAT_KEY, setup.format())]) {
            transaction.open_table(META)?.insert(name, mark)?;
        }
        transaction.commit()?;
        drop(tables);
        Ok(file.sync()?)
    }

    fn open_file(
        file: Arc<dyn File>,
        page_cache_bytes: usize,
        writing: &Writing,
    ) -> Result<Self, redb::Error> {
        // redb would initialize an empty file as a new database.
        if file.len()? == 0 {
            return Err(redb::Error::Corrupted("it is empty".to_owned()));
        }
        Self::with_cache(file, page_cache_bytes, writing)
    }

    /// Checks and upgrades the format version. An unknown version is not corruption, so it must not cause the file to
    /// be replaced.
    fn check_format(&self) -> Result<(), StoreError> {
        match self.mark(FORMAT_KEY)? {
            Some(FORMAT..=FORMAT_MAX) => Ok(()),
            Some(known) if EARLIER_FORMATS.contains(&known) => {
                // Upgrade the version before writing anything that earlier builds can't read.
                let transaction = self.begin()?;
                transaction.count_sums()?;
                transaction.mark(FORMAT_KEY, FORMAT)?;
                transaction.commit()
            }
            Some(other) => Err(unreadable(format!(
                "its layout is {other}, and this release knows up to {FORMAT_MAX}: run the release that wrote it"
            ))),
            None => Err(StoreError::Damaged("it is not a Rondel store".to_owned())),
        }
    }

    /// Raises the format version, so that earlier releases refuse the file. Blocks.
    pub(super) fn raise_format(&self, format: u128) -> Result<(), StoreError> {
        if self.mark(FORMAT_KEY)? >= Some(format) {
            return Ok(());
        }
        let transaction = self.begin()?;
        transaction.mark(FORMAT_KEY, format)?;
        transaction.commit()
    }

    pub(super) fn layout(&self) -> Layout {
        self.layout
    }

    fn with_cache(
        file: Arc<dyn File>,
        page_cache_bytes: usize,
        writing: &Writing,
    ) -> Result<Self, redb::Error> {
        let mut builder = redb::Builder::new();
        let file = RedbFile::new(file, writing.clone());
        let database = builder.set_cache_size(page_cache_bytes).create_with_backend(file.clone())?;
        Self::of(database, Some(file))
    }

    fn of(database: Database, file: Option<RedbFile>) -> Result<Self, redb::Error> {
        let database = Closing::new(database);
        let flaw = file.as_ref().map(RedbFile::flaw).unwrap_or_default();
        let (families, knows_totals) = (Families::default(), Arc::default());
        Ok(Self {
            layout: Layout::of(&database)?,
            database,
            file,
            runs: None,
            filter: None,
            live_bytes: None,
            live_values: Arc::default(),
            sums: Arc::default(),
            families,
            knows_totals,
            flaw,
        })
    }

    /// Adds this file's bytes of live values, by log segment, to `to`.
    pub(super) fn add_live_values(&self, to: &mut BTreeMap<u64, u64>) {
        for (segment, bytes) in self.live_values.lock().iter() {
            *to.entry(*segment).or_default() += bytes;
        }
    }

    fn with_filter(mut self, bytes: usize) -> Result<Self, redb::Error> {
        let applied = self.meta(APPLIED_MARK)?.and_then(|applied| u64::try_from(applied).ok()).unwrap_or(0);
        let mark = self.meta(KeptFilter::MARK)?;
        let is_empty = self.snapshot_table()?.table.is_empty()?;
        let live = self.meta(LIVE_MARK)?.filter(|live| live >> 64 == u128::from(applied));
        let counted = live.map(|live| i64::try_from(live & u128::from(u64::MAX)).unwrap_or(0));
        self.live_bytes = counted.or(is_empty.then_some(0)).map(|bytes| Arc::new(AtomicI64::new(bytes)));
        self.filter = KeptFilter::open(&self.database, bytes, applied, mark, is_empty)?.map(Arc::new);
        Ok(self)
    }

    /// Makes changes durable, in one transaction. Blocks.
    pub(super) fn commit<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a Bytes, Option<Encoded<'a>>)>,
    ) -> Result<(), StoreError> {
        let transaction = self.begin()?;
        transaction.change(changes)?;
        transaction.commit()
    }

    /// Begins a transaction; there can be one at a time.
    pub(super) fn begin(&self) -> Result<Transaction, StoreError> {
        let redb = self.noted(guarded(|| self.transaction()))?;
        Ok(self.begun(redb))
    }

    fn begun(&self, redb: redb::WriteTransaction) -> Transaction {
        let redb = Closing::new(redb);
        Transaction {
            redb,
            layout: self.layout,
            filter: self.filter.clone(),
            live_bytes: self.live_bytes.clone(),
            live_values: Arc::clone(&self.live_values),
            sums: Arc::clone(&self.sums),
            families: self.families.clone(),
            knows_totals: Arc::clone(&self.knows_totals),
            is_part: false,
            writing: self.file.as_ref().map(RedbFile::writing).unwrap_or_default(),
            flaw: Arc::clone(&self.flaw),
        }
    }

    /// Begins a partial commit, for a transaction too large for redb to hold in memory. It becomes durable, or is lost,
    /// with the next transaction from [`Tables::begin`].
    ///
    /// In one large transaction, redb would write a page when it is evicted and again on commit.
    pub(super) fn begin_part(&self) -> Result<Transaction, StoreError> {
        let redb = self.noted(guarded(|| {
            let mut transaction = self.database.begin_write()?;
            transaction.set_durability(Durability::None)?;
            Ok(transaction)
        }))?;
        Ok(Transaction { is_part: true, ..self.begun(redb) })
    }

    /// Writes memtable rows as a new run, or to the B-tree in partial commits of up to `rows_max` rows. Blocks.
    pub(super) fn change_in_parts<'a>(
        &self,
        rows: impl Iterator<Item = (&'a Bytes, &'a Option<Stored>)>,
        stamp_of: &dyn Fn(&[u8]) -> Stamp,
        rows_max: usize,
    ) -> Result<(), StoreError> {
        let mut rows = rows.peekable();
        if self.layout == Layout::Runs && rows.peek().is_some() {
            let staged = self.stage_run(rows, stamp_of)?;
            return self.commit_run(self.begin()?, staged);
        }

        let mut rows = rows.map(|(key, entry)| (key, entry.encode(key))).peekable();
        while rows.peek().is_some() {
            let part = self.begin_part()?;
            part.change(rows.by_ref().take(rows_max))?;
            part.commit()?;
        }
        Ok(())
    }

    /// Reads the metadata entry `name`.
    pub(super) fn mark(&self, name: &str) -> Result<Option<u128>, StoreError> {
        self.noted(guarded(|| self.meta(name)))
    }

    /// The rows as of the last commit.
    pub(super) fn snapshot(&self) -> Result<Snapshot, StoreError> {
        self.noted(guarded(|| self.snapshot_table()))
    }

    /// Passes a read result through, and marks the file corrupt if the result shows corruption.
    pub(super) fn noted<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        self.flaw.noted(result)
    }

    /// Returns whether the file is known to be corrupt.
    pub(super) fn is_damaged(&self) -> bool {
        self.flaw.is_known()
    }

    /// Returns the open file, or `None` during offline inspection.
    pub(super) fn handle(&self) -> Option<Arc<dyn File>> {
        self.file.as_ref().map(RedbFile::handle)
    }

    /// Returns the file's Bloom filter.
    pub(super) fn filter(&self) -> Option<&Arc<KeptFilter>> {
        self.filter.as_ref()
    }

    /// Returns the number of rows in the B-tree.
    pub(super) fn row_count(&self) -> Result<u64, StoreError> {
        match self.layout {
            Layout::Plain => self.noted(guarded(|| Ok(self.snapshot_table()?.table.len()?))),
            Layout::Blocks | Layout::Runs => {
                Ok(u64::try_from(self.mark(ROWS_MARK)?.unwrap_or(0)).unwrap_or(u64::MAX))
            }
        }
    }

    /// Bytes of keys and values as stored, if they have been counted.
    pub(super) fn live_bytes(&self) -> Option<u64> {
        if let Some(runs) = self.runs() {
            return Some(runs.bytes() - runs.garbage_bytes());
        }
        self.live_bytes.as_ref().map(|bytes| u64::try_from(bytes.load(Relaxed)).unwrap_or(0))
    }

    /// Copies the metadata of `other`, after all its rows have been copied. Blocks.
    pub(super) fn take_marks(&self, other: &Self) -> Result<(), StoreError> {
        let marks = other.noted(guarded(|| {
            let mut marks = Vec::new();
            for mark in other.database.begin_read()?.open_table(META)?.iter()? {
                let (name, value) = mark?;
                marks.push((name.value().to_owned(), value.value()));
            }
            Ok(marks)
        }))?;
        self.adopt_marks(marks, &other.loss()?)
    }

    /// Commits the metadata of the file whose rows have been copied, except for what is derived from the rows. Blocks.
    fn adopt_marks(
        &self,
        marks: impl IntoIterator<Item = (String, u128)>,
        loss: &FileLoss,
    ) -> Result<(), StoreError> {
        let transaction = self.begin()?;
        for (name, value) in marks {
            match name.as_str() {
                FORMAT_KEY | LIVE_MARK | ROWS_MARK | TOTALS_MARK | KeptFilter::MARK => {}
                APPLIED_MARK => transaction.mark_applied(value)?,
                name => transaction.mark(name, value)?,
            }
        }
        if loss.parts != 0 {
            transaction.mark_loss(loss)?;
        }
        transaction.commit()
    }

    /// Bytes that the file and its runs occupy.
    pub(super) fn file_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, RedbFile::known_len) + self.runs().map_or(0, |runs| runs.bytes())
    }

    fn snapshot_table(&self) -> Result<Snapshot, redb::Error> {
        Ok(Snapshot {
            table: self.database.begin_read()?.open_table(self.layout.table())?,
            runs: self.runs(),
            layout: self.layout,
        })
    }

    fn transaction(&self) -> Result<redb::WriteTransaction, redb::Error> {
        let mut transaction = self.database.begin_write()?;
        transaction.set_durability(Durability::Immediate)?;
        // With one phase, redb would take a corrupt page for a torn commit, and fall back to the previous one.
        transaction.set_two_phase_commit(true);
        // A manifest is so small that a full repair costs less than saving the allocator's state in every commit.
        transaction.set_quick_repair(self.layout != Layout::Runs);
        Ok(transaction)
    }

    fn meta(&self, key: &str) -> Result<Option<u128>, redb::Error> {
        match self.database.begin_read()?.open_table(META) {
            Ok(table) => Ok(table.get(key)?.map(|value| value.value())),
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

/// Creates a file under a temporary name, because redb can't open a partially initialized file.
fn make(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn File>> {
    make_directory(disk, path.parent().unwrap_or(Path::new(".")))?;
    let file = disk.open(&unfinished(path), true)?;
    file.set_len(0)?;
    Ok(file)
}

/// Durably renames a new file to its final name.
fn publish(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    disk.rename(&unfinished(path), path)?;
    disk.sync_dir(path.parent().unwrap_or(Path::new(".")))
}

fn unfinished(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// Creates a directory and syncs its parent.
pub(super) fn make_directory(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    disk.create_dir_all(directory)?;
    directory.parent().map_or(Ok(()), |parent| disk.sync_dir(parent))
}

/// An atomic transaction on one data file.
pub(super) struct Transaction {
    redb: Closing<redb::WriteTransaction>,
    layout: Layout,
    filter: Option<Arc<KeptFilter>>,
    live_bytes: Option<Arc<AtomicI64>>,
    live_values: Arc<Mutex<LiveValues>>,
    sums: Arc<Mutex<KeptSums>>,
    families: Families,
    knows_totals: Arc<AtomicBool>,
    is_part: bool,
    writing: Writing,
    flaw: Arc<Flaw>,
}

impl Transaction {
    pub(super) fn change<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a Bytes, Option<Encoded<'a>>)>,
    ) -> Result<(), StoreError> {
        let mut deltas = RowDeltas::new(&self.families);
        self.flaw.noted(guarded(|| {
            let mut count = |key: &[u8], stored: &[u8], sign: i64| deltas.count(key, stored, sign);
            let changes = changes.into_iter().enumerate().map(|(number, (key, value))| {
                if number % ROWS_PER_TURN == 0 {
                    self.writing.give_way();
                }
                if let (Some(filter), Some(_)) = (&self.filter, &value) {
                    filter.add(key);
                }
                (key, value)
            });
            let growth = self.layout.write(&self.redb, changes, &mut count)?;
            if let Some(live_bytes) = &self.live_bytes {
                live_bytes.fetch_add(growth, Relaxed);
            }
            Ok(())
        }))?;
        self.apply(deltas)
    }

    fn counts_totals(&self) -> bool {
        !self.families.is_empty() && self.knows_totals.load(Relaxed)
    }

    /// Records that the file contains all batches up to `applied`, and persists the matching Bloom filter.
    pub(super) fn mark_applied(&self, applied: u128) -> Result<(), StoreError> {
        self.mark(APPLIED_MARK, applied)?;
        if self.counts_totals() {
            self.mark(TOTALS_MARK, applied)?;
        }

        let Ok(applied) = u64::try_from(applied) else { return Ok(()) };
        if let Some(live_bytes) = &self.live_bytes {
            let live_bytes = u64::try_from(live_bytes.load(Relaxed)).unwrap_or(0);
            self.mark(LIVE_MARK, u128::from(applied) << 64 | u128::from(live_bytes))?;
        }

        let Some(filter) = &self.filter else { return Ok(()) };
        let mark = self.flaw.noted(guarded(|| filter.keep(&self.redb, applied)))?;
        self.mark(KeptFilter::MARK, mark)
    }

    /// Sets the metadata entry `name`.
    pub(super) fn mark(&self, name: &str, value: u128) -> Result<(), StoreError> {
        self.flaw.noted(guarded(|| {
            self.redb.open_table(META)?.insert(name, value)?;
            Ok(())
        }))
    }

    /// Commits the changes, durably unless this is a partial commit. Blocks.
    pub(super) fn commit(self) -> Result<(), StoreError> {
        self.flaw.noted(guarded(|| match self.is_part {
            false => LiveValues::keep(&self.live_values, &self.redb),
            true => LiveValues::keep_of_part(&self.live_values, &self.redb),
        }))?;
        self.flaw.noted(guarded(|| self.sums.lock().keep(&self.redb)))?;
        if self.layout == Layout::Runs && self.counts_totals() {
            self.mark_totals()?;
        }
        let Self { redb, flaw, .. } = self;
        flaw.noted(guarded(|| Ok(redb.into_inner().commit()?)))
    }
}

#[cfg(test)]
mod tests;
