//! A store's data files: redb files that divide the rows by position prefix.
//!
//! The number of files is fixed when the store is created. Each file records that number, its own number and all
//! store-wide metadata, so the store survives the loss of any one file. A corrupt file is replaced by a copy of its
//! readable rows ([`salvaging`]), and a missing or unreadable one by an empty file whose whole range is marked lost
//! ([`gaps`](super::gaps)). At least one intact file must remain: a store that has lost everything can't act as an
//! owner (docs/internals/membership.md).

use super::{
    OpenError, StoreConfig, StoreError, TableId, UntrackedError,
    deleted::NamedFile,
    descending::RewindBudget,
    gaps::FileLoss,
    hash_tree::Sums,
    key::position_bits,
    reading::ReadMode,
    redb_file::Writing,
    runs::{RunFolder, ScanMode},
    sequence::{REBUILT_MARK, collected_mark},
    stamp::Stamp,
    tables::{self, FileSetup, KeptTotals, Layout, Rows, Snapshot, Tables, Value},
    totals::ByClass,
};
use bytes::Bytes;
use rondel_env::Disk;
use std::{
    collections::BTreeMap,
    io,
    ops::{Bound, Range},
    path::{Path, PathBuf},
    sync::Arc,
};

const COUNT_MARK: &str = "files";
const NUMBER_MARK: &str = "number";
/// Files are selected by at most the first byte of a position.
pub(super) const FILES_MAX: u32 = 256;
/// The extension given to a corrupt file when it is replaced.
const ASIDE: &str = "damaged";

/// redb's page size.
const PAGE_BYTES: usize = 4096;
/// Minimum rows per partial commit. Smaller ones cost more than the page writes they save.
const PART_ROWS_MIN: usize = 64;

/// The open data files, ordered by position prefix.
#[derive(Clone)]
pub(super) struct StoreFiles {
    files: Vec<Arc<Tables>>,
    directory: PathBuf,
    setup: FileSetup,
    run_folder: Arc<RunFolder>,
    part_rows: usize,
    set_aside: Vec<PathBuf>,
}

impl StoreFiles {
    fn unopened(directory: &Path, count: u32, config: &StoreConfig, run_folder: &Arc<RunFolder>) -> Self {
        let [page_cache_bytes, filter_bytes] =
            [config.page_cache_bytes, config.filter_bytes].map(|bytes| bytes / count as usize);
        let part_rows = (page_cache_bytes / 4 / PAGE_BYTES).max(PART_ROWS_MIN);
        let directory = directory.to_owned();
        let setup = FileSetup {
            page_cache_bytes,
            filter_bytes,
            families: config.families.clone(),
            writing: run_folder.writing.clone(),
            run_folder: Some(Arc::clone(run_folder)),
            ..FileSetup::default()
        };
        Self {
            files: Vec::new(),
            directory,
            setup,
            run_folder: Arc::clone(run_folder),
            part_rows,
            set_aside: Vec::new(),
        }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the open files with their paths, except for corrupt ones, which may have been set aside.
    pub(super) fn named(&self) -> impl Iterator<Item = NamedFile> {
        let intact = self.files.iter().enumerate().filter(|(_, file)| !file.is_damaged());
        // A manifest follows its runs: restored without them, it would give their rows up.
        intact.flat_map(|(number, file)| {
            let mut named: Vec<_> =
                file.runs().unwrap_or_default().files().filter_map(|run| run.handle.named()).collect();
            named.extend(file.handle().map(|file| NamedFile { path: self.path(number), file }));
            named
        })
    }

    fn path(&self, number: usize) -> PathBuf {
        self.directory.join(format!("rows-{number:03}.redb"))
    }

    fn open_file(&self, disk: &dyn Disk, path: &Path) -> Result<Tables, OpenError> {
        Tables::open(disk, path, &self.setup)
    }

    /// Removes the files of an interrupted conversion or salvage.
    pub(super) fn remove_unfinished(&self, disk: &dyn Disk, number: usize) -> Result<(), OpenError> {
        let path = self.successor_path(number);
        for path in [path.with_added_extension("new"), path] {
            match disk.remove(&path) {
                Err(source) if source.kind() != io::ErrorKind::NotFound => {
                    return Err(OpenError::Io { path, source });
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn successor_path(&self, number: usize) -> PathBuf {
        self.path(number).with_added_extension("compact")
    }

    /// Returns the free disk space, in bytes. Blocks.
    pub(super) fn free_bytes(&self, disk: &dyn Disk) -> Result<u64, OpenError> {
        let failed = |source| OpenError::Io { path: self.directory.clone(), source };
        disk.free_bytes(&self.directory).map_err(failed)
    }

    /// Opens or creates the replacement of file `number`. Blocks.
    pub(super) fn successor(&self, disk: &dyn Disk, number: usize) -> Result<Tables, OpenError> {
        self.open_file(disk, &self.successor_path(number))
    }

    /// Returns whether any file is known to be corrupt.
    pub(super) fn is_damaged(&self) -> bool {
        self.files.iter().any(|file| file.is_damaged())
    }

    /// Returns the number of a file that is known to be corrupt.
    pub(super) fn first_corrupt(&self) -> Option<usize> {
        self.files.iter().position(|file| file.is_damaged())
    }

    /// Replaces a corrupt file by what can be salvaged of it. Returns `None`, and changes nothing, if that is nothing
    /// and no other file is intact. Blocks for a long time.
    pub(super) fn replace_corrupt(
        &self,
        disk: &dyn Disk,
        number: usize,
        why: &StoreError,
    ) -> Result<Option<Self>, OpenError> {
        let mut files = self.clone();
        let others = self.files.iter().filter(|file| !file.is_damaged()).map(|file| &**file);
        let new = if others.clone().any(|file| file.loss().is_ok_and(|loss| loss.unsalvaged() == 0)) {
            let identity = finding::identity_beside(number, self.files.len(), others)
                .map_err(|error| OpenError::from_store(&self.directory, error))?;
            Some(files.replace(disk, number, identity, why)?)
        } else {
            files.salvage(disk, number, None, why)?
        };

        let Some(new) = new else { return Ok(None) };
        files.files[number] = Arc::new(new);
        files.remove_unlisted_runs(number)?;
        Ok(Some(files))
    }

    /// Durably replaces file `number` with its complete replacement. Blocks.
    pub(super) fn succeed(
        &self,
        disk: &dyn Disk,
        number: usize,
        successor: Tables,
    ) -> Result<Self, io::Error> {
        disk.rename(&self.successor_path(number), &self.path(number))?;
        // The rename must be durable before the log drops rows that only the new file has.
        disk.sync_dir(&self.directory)?;
        let mut files = self.clone();
        files.files[number] = Arc::new(successor);
        Ok(files)
    }

    /// Returns the maximum rows per partial commit. Each row may dirty its own page, and the pages should fit in the
    /// half of the page cache that redb uses as a write buffer.
    pub(super) fn part_rows(&self) -> usize {
        self.part_rows
    }

    /// Returns the metadata entry `name` of each file that has it. Newly created files may not.
    pub(super) fn marks(&self, name: &str) -> Result<Vec<u128>, StoreError> {
        let marks = self.files.iter().map(|file| file.mark(name));
        marks.filter_map(Result::transpose).collect()
    }

    /// Returns what each file has lost.
    pub(super) fn gaps(&self) -> Result<Vec<FileLoss>, StoreError> {
        self.files.iter().map(|file| file.loss()).collect()
    }

    /// Returns the replaced corrupt files that are still in the directory.
    pub(super) fn aside(&self) -> &[PathBuf] {
        &self.set_aside
    }

    /// Returns the layout of new files. A store that is being converted still has files of the other layout.
    pub(super) fn layout(&self) -> Layout {
        self.setup.layout
    }

    pub(super) fn all(&self) -> &[Arc<Tables>] {
        &self.files
    }

    /// Returns the number of the file that holds `key`.
    pub(super) fn of(&self, key: &[u8]) -> usize {
        file_of(key, self.files.len())
    }

    /// Returns a snapshot of each file's last commit.
    pub(super) fn snapshots(&self) -> Result<Snapshots, StoreError> {
        self.files.iter().map(FileSnapshot::of).collect::<Result<_, _>>().map(Snapshots)
    }

    /// Returns the bytes of live values in each log segment.
    pub(super) fn live_values(&self) -> BTreeMap<u64, u64> {
        let mut live = BTreeMap::new();
        self.files.iter().for_each(|file| file.add_live_values(&mut live));
        live
    }

    /// Returns the total size of the Bloom filters, in bytes.
    pub(super) fn filter_bytes(&self) -> u64 {
        self.files.iter().filter_map(|file| file.filter()).map(|filter| filter.bytes()).sum()
    }

    /// Returns the write counter shared by all files, including those since replaced.
    pub(super) fn writing(&self) -> &Writing {
        &self.setup.writing
    }

    /// Bytes that the files occupy.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.file_bytes()).sum()
    }
}

/// One snapshot of each data file.
pub(super) struct Snapshots(Vec<FileSnapshot>);

/// A snapshot of one data file. It keeps the file open, even if the file is replaced.
struct FileSnapshot {
    // Declared first, so that it is dropped before the file it reads.
    rows: Snapshot,
    file: Arc<Tables>,
    sums: Sums,
    /// `None` until the totals have been counted.
    totals: Option<KeptTotals>,
}

impl FileSnapshot {
    fn of(file: &Arc<Tables>) -> Result<Self, StoreError> {
        let (rows, sums, totals) = (file.snapshot()?, file.sums(), file.totals()?);
        Ok(Self { rows, sums, totals, file: Arc::clone(file) })
    }
}

impl Snapshots {
    pub(super) fn one(file: &Arc<Tables>) -> Result<Self, StoreError> {
        Ok(Self(vec![FileSnapshot::of(file)?]))
    }

    /// Returns each file's leaf hashes.
    pub(super) fn sums(&self) -> impl Iterator<Item = &Sums> {
        self.0.iter().map(|file| &file.sums)
    }

    /// Adds the totals of the key prefixes that start with `beginning`. Returns `false` if any file is uncounted.
    /// Blocks.
    pub(super) fn add_totals(
        &self,
        to: &mut ByClass,
        table: TableId,
        beginning: &[u8],
    ) -> Result<bool, StoreError> {
        for FileSnapshot { file, totals, .. } in &self.0 {
            let Some(totals) = totals else { return Ok(false) };
            file.noted(totals.add_to(to, table, beginning))?;
        }
        Ok(true)
    }

    pub(super) fn get<E: ReadMode>(&self, key: &[u8]) -> Result<Option<Bytes>, E> {
        let of = &self.0[file_of(key, self.0.len())];
        let Some(runs) = &of.rows.runs else {
            // redb has no reads that fail instead of waiting.
            E::may_block()?;
            return Ok(of.file.noted(tables::get(&of.rows, key))?);
        };

        let found = runs.get::<E>(key);
        if let Some(error) = found.as_ref().err().and_then(E::cause) {
            of.file.noted(Err(error.clone()))?;
        }
        found
    }

    pub(super) fn layout(&self, number: usize) -> Layout {
        self.0[number].file.layout()
    }

    /// Returns the bytes of live values in each log segment, except for the files whose pointers have no checksum.
    pub(super) fn checksummed_values(&self) -> BTreeMap<u64, u64> {
        let mut live = BTreeMap::new();
        let files = self.0.iter().filter(|of| of.file.layout() != Layout::Plain);
        files.for_each(|of| of.file.add_live_values(&mut live));
        live
    }

    /// Checks that no corrupt key hides `key`, which a lookup has not found.
    pub(super) fn check_absence(&self, key: &[u8]) -> Result<(), StoreError> {
        let of = &self.0[file_of(key, self.0.len())];
        if of.file.noted(tables::neighbors(&of.rows, key))?.iter().any(|neighbor| self.deny(neighbor)) {
            return Err(self.blame(key, "it has a key that was never written"));
        }
        Ok(())
    }

    /// Returns whether any file is known to be corrupt.
    pub(super) fn is_damaged(&self) -> bool {
        self.0.iter().any(|of| of.file.is_damaged())
    }

    pub(super) fn has_only_runs(&self) -> bool {
        self.0.iter().all(|of| of.rows.runs.is_some())
    }

    /// Returns why the files, as of their latest commits, may not show a delete that was stamped with at least `since`.
    pub(super) fn untracked_since(
        &self,
        table: TableId,
        since: Stamp,
    ) -> Result<Option<UntrackedError>, StoreError> {
        let collected = collected_mark(table);
        for (mark, why) in [(REBUILT_MARK, UntrackedError::Rebuilt), (&*collected, UntrackedError::Collected)]
        {
            for of in &self.0 {
                if of.file.mark(mark)? >= Some(since.0.into()) {
                    return Ok(Some(why));
                }
            }
        }
        Ok(None)
    }

    /// Returns whether the filters in memory rule out `key`.
    pub(super) fn deny(&self, key: &[u8]) -> bool {
        let of = &self.0[file_of(key, self.0.len())];
        match &of.rows.runs {
            Some(runs) => runs.denies(key),
            None => of.file.filter().is_some_and(|filter| filter.denies(key)),
        }
    }

    /// Marks the file that holds `key` as corrupt, and returns the error.
    pub(super) fn blame(&self, key: &[u8], what: &str) -> StoreError {
        self.blame_file(file_of(key, self.0.len()), what)
    }

    fn blame_file(&self, number: usize, what: &str) -> StoreError {
        let error = StoreError::Damaged(what.to_owned());
        let _ = self.0[number].file.noted::<()>(Err(error.clone()));
        error
    }

    /// Checks that a scanned key sorts after `before` and that a point lookup finds it. Lookups use binary search, so
    /// one corrupt key can hide intact rows.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] if the check fails. The file is marked corrupt.
    pub(super) fn check_order(
        &self,
        number: usize,
        before: Option<&[u8]>,
        key: &[u8],
    ) -> Result<(), StoreError> {
        let FileSnapshot { rows, file, .. } = &self.0[number];
        let in_order = before < Some(key) && file_of(key, self.0.len()) == number;
        if in_order && file.noted(tables::has(rows, key))? {
            return Ok(());
        }
        Err(self.blame_file(number, "a key is corrupt: existing rows can't be found"))
    }

    /// Scans the rows of file `number` that follow `after`. Returns `None` if there is no such file.
    pub(super) fn rows_of_file<'a>(
        &'a self,
        number: usize,
        after: Option<&'a [u8]>,
    ) -> Result<Option<FileRows<'a>>, StoreError> {
        let lower = after.map_or(Bound::Unbounded, Bound::Excluded);
        let Some(file) = self.0.get(number) else { return Ok(None) };
        let mut rows = FileRows {
            lower,
            upper: Bound::Unbounded,
            mode: ScanMode::Verify,
            rows: None,
            waiting: std::slice::from_ref(file).iter(),
        };
        rows.begin_next()?;
        Ok(Some(rows))
    }

    /// See [`Snapshot::rewind`]. All `keys` must have one position.
    pub(super) fn rewind(
        &self,
        keys: Range<Bytes>,
        budget: RewindBudget,
        since: Stamp,
    ) -> Result<Bytes, StoreError> {
        let of = &self.0[file_of(&keys.end, self.0.len())];
        of.file.noted(of.rows.rewind(keys, budget, since))
    }

    /// The rows of one table between the bounds, in order. Those before `since` may be omitted.
    pub(super) fn rows<'a>(
        &'a self,
        lower: Bound<&'a [u8]>,
        upper: Bound<&'a [u8]>,
        mode: ScanMode,
    ) -> FileRows<'a> {
        let (Bound::Included(from) | Bound::Excluded(from)) = lower else {
            return FileRows { lower, upper, mode, rows: None, waiting: self.0.iter() };
        };
        let last = match upper {
            Bound::Included(to) | Bound::Excluded(to) if to.get(..4) == from.get(..4) => {
                file_of(to, self.0.len())
            }
            // The upper bound is at or beyond the end of the table.
            _ => self.0.len() - 1,
        };
        FileRows {
            lower,
            upper,
            mode,
            rows: None,
            waiting: self.0[file_of(from, self.0.len())..=last].iter(),
        }
    }
}

/// An ordered scan across data files.
pub(super) struct FileRows<'a> {
    lower: Bound<&'a [u8]>,
    upper: Bound<&'a [u8]>,
    mode: ScanMode,
    rows: Option<(&'a Tables, Rows<'a>)>,
    waiting: std::slice::Iter<'a, FileSnapshot>,
}

impl<'a> FileRows<'a> {
    pub(super) fn next(&mut self) -> Result<Option<(Bytes, Value<'a>)>, StoreError> {
        loop {
            if let Some((file, rows)) = &mut self.rows
                && let Some(row) = file.noted(rows.next())?
            {
                return Ok(Some(row));
            }
            if !self.begin_next()? {
                return Ok(None);
            }
        }
    }

    /// Returns the bytes read from the current file's runs.
    pub(super) fn run_bytes(&self) -> u64 {
        self.rows.as_ref().map_or(0, |(_, rows)| rows.run_bytes())
    }

    /// Advances to the next file, and returns whether there is one.
    fn begin_next(&mut self) -> Result<bool, StoreError> {
        let Some(next) = self.waiting.next() else { return Ok(false) };
        let rows = next.file.noted(Rows::with_mode(&next.rows, self.lower, self.upper, self.mode))?;
        self.rows = Some((&*next.file, rows));
        Ok(true)
    }
}

/// Returns which of `files` data files holds `key`.
pub(super) fn file_of(key: &[u8], files: usize) -> usize {
    // Both fit: there are at most 256 files, a power of two.
    let bits = files.trailing_zeros();
    usize::try_from(position_bits(key, bits)).unwrap_or(0)
}

/// Returns the lowest possible key of `table` in file `number`.
pub(super) fn first_key_of_file(table: u32, number: usize, files: usize) -> [u8; 12] {
    let position = (number as u64).checked_shl(u64::BITS - files.trailing_zeros()).unwrap_or(0);
    let mut key = [0; 12];
    key[..4].copy_from_slice(&table.to_be_bytes());
    key[4..].copy_from_slice(&position.to_be_bytes());
    key
}

mod finding;
mod run_files;
mod salvaging;

pub(super) use finding::number_of;
