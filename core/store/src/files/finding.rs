//! Data file discovery: opens a store's files, and replaces those that are missing or corrupt.

use super::{ASIDE, COUNT_MARK, FILES_MAX, NUMBER_MARK, StoreFiles, salvaging};
use crate::{
    OpenError, StoreConfig, StoreError, StoreOptions,
    gaps::{ALL_GAPS, GAPS_MARK},
    log::recovery::{LOG_MARK, marks_of},
    runs::{self, RunFolder},
    tables::{APPLIED_MARK, Layout, Tables},
};
use rondel_env::Disk;
use std::{
    collections::BTreeMap,
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

const PREFIX: &str = "rows-";
const SUFFIX: &str = ".redb";

impl StoreFiles {
    /// Opens the data files in a directory, or creates the configured number (rounded up to a power of two). A corrupt
    /// file is salvaged. A missing or unreadable one is replaced by an empty one whose whole range is marked lost. Blocks.
    ///
    /// # Errors
    /// [`OpenError`]. No file is emptied unless an intact one remains and all remaining files belong to one store.
    pub(crate) fn open(
        shared_disk: &Arc<dyn Disk>,
        directory: &Path,
        config: &StoreConfig,
        #[cfg_attr(
            not(feature = "testing"),
            expect(unused_variables, reason = "only tests choose a format")
        )]
        options: StoreOptions,
    ) -> Result<Self, OpenError> {
        let disk = &**shared_disk;
        salvaging::resume(disk, directory)?;
        let names = Names::in_directory(disk, directory)?;
        if names.last_run.is_some() {
            // A killed process may have replaced a data file without syncing the directory, and its old runs will be deleted.
            disk.sync_dir(directory)
                .map_err(|source| OpenError::Io { path: directory.to_owned(), source })?;
        }

        let folder = RunFolder::new(Arc::clone(shared_disk), directory, config, names.last_run.unwrap_or(0));
        let asked = config.log.store_files.clamp(1, FILES_MAX).next_power_of_two();
        // This guess is too low if the highest-numbered files are missing.
        let guess = names.numbers.last().map_or(asked, |last| (last + 1).next_power_of_two());
        let mut found = FoundFiles::open(disk, Self::unopened(directory, guess, config, &folder), &names)?;
        let count = found.count()?.unwrap_or(asked);
        if count != guess {
            drop(found);
            found = FoundFiles::open(disk, Self::unopened(directory, count, config, &folder), &names)?;
        }
        found.files.setup.layout = Layout::Runs;
        #[cfg(feature = "testing")]
        if let Some(format) = options.earlier_format {
            found.keep_btrees(format).map_err(|error| OpenError::from_store(directory, error))?;
        }
        found.complete(disk, count as usize, Names::in_directory(disk, directory)?.aside)
    }

    /// Salvages file `number`, or else renames it and creates an empty one whose whole range is marked lost. Blocks.
    ///
    /// The replacement gets the same store-wide metadata as the other files. After a crash between the two steps, the
    /// next open finds the file missing and replaces it.
    pub(super) fn replace(
        &mut self,
        disk: &dyn Disk,
        number: usize,
        identity: Vec<(&'static str, u128)>,
        why: &dyn fmt::Display,
    ) -> Result<Tables, OpenError> {
        if let Some(salvaged) = self.salvage(disk, number, Some(&identity), why)? {
            return Ok(salvaged);
        }

        let aside = self.move_aside(disk, number)?;
        let name = aside.as_deref().map(Path::display);
        tracing::error!(
            file = %self.path(number).display(),
            %why,
            set_aside = name.as_ref().map(tracing::field::display),
            "a data file is lost: its rows will be rebuilt from the other replicas"
        );
        self.set_aside.extend(aside);
        self.set_runs_aside(disk, self.run_paths(number)?)?;
        let marks = [identity, vec![(GAPS_MARK, ALL_GAPS)]].concat();
        Tables::make(disk, &self.path(number), &marks, &self.setup)?;
        self.open_file(disk, &self.path(number))
    }

    /// Renames a file so that the store ignores it. Returns the new path, or `None` if the file does not exist.
    pub(super) fn move_aside(&self, disk: &dyn Disk, number: usize) -> Result<Option<PathBuf>, OpenError> {
        let path = self.path(number);
        let failed = |source| OpenError::Io { path: path.clone(), source };
        let names = disk.list(&self.directory).map_err(failed)?;
        if !names.contains(&path) {
            return Ok(None);
        }
        let name = |time: usize| match time {
            0 => path.with_added_extension(ASIDE),
            time => path.with_added_extension(format!("{ASIDE}-{time}")),
        };
        let aside = (0..).map(name).find(|name| !names.contains(name)).unwrap_or_else(|| name(0));
        disk.rename(&path, &aside).and_then(|()| disk.sync_dir(&self.directory)).map_err(failed)?;
        Ok(Some(aside))
    }

    fn missing(&self, number: usize) -> OpenError {
        OpenError::Damaged { path: self.path(number), detail: "it is missing".to_owned() }
    }

    /// Adds to every file the metadata that an older release kept only in the first, and the store's format. Blocks.
    fn introduce(&self) -> Result<(), StoreError> {
        for (number, file) in self.files.iter().enumerate() {
            file.raise_format(self.setup.format())?;
            if file.mark(NUMBER_MARK)?.is_none() {
                let transaction = file.begin()?;
                for (name, mark) in identity(number, self.files.len()) {
                    transaction.mark(name, mark)?;
                }
                transaction.commit()?;
            }
        }
        Ok(())
    }
}

/// Returns the metadata that identifies a file within its store.
fn identity(number: usize, count: usize) -> [(&'static str, u128); 2] {
    [(COUNT_MARK, count as u128), (NUMBER_MARK, number as u128)]
}

/// Returns the metadata for a replacement file, derived from the surviving files.
pub(super) fn identity_beside<'a>(
    number: usize,
    count: usize,
    others: impl Iterator<Item = &'a Tables> + Clone,
) -> Result<Vec<(&'static str, u128)>, StoreError> {
    let mut marks = identity(number, count).to_vec();
    marks.extend(marks_of(others)?);
    Ok(marks)
}

/// The data file names found in a directory.
struct Names {
    /// The numbers of the data files, sorted.
    numbers: Vec<u32>,
    aside: Vec<PathBuf>,
    /// The highest id of a run file.
    last_run: Option<u64>,
}

impl Names {
    fn in_directory(disk: &dyn Disk, directory: &Path) -> Result<Self, OpenError> {
        let paths = list(disk, directory)?;
        let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let mut numbers: Vec<u32> = paths.iter().filter_map(|path| number_of(path)).collect();
        numbers.sort_unstable();
        let is_aside = |path: &PathBuf| {
            name(path).starts_with(PREFIX)
                && path.extension().is_some_and(|end| end.to_string_lossy().starts_with(ASIDE))
        };
        let last_run = paths.iter().filter_map(|path| runs::id_of(path)).max();
        Ok(Self { numbers, last_run, aside: paths.into_iter().filter(is_aside).collect() })
    }
}

/// Lists a directory that may not exist yet.
pub(super) fn list(disk: &dyn Disk, directory: &Path) -> Result<Vec<PathBuf>, OpenError> {
    match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(|source| OpenError::Io { path: directory.to_owned(), source }),
    }
}

/// Parses the number of a data file from its name.
pub(crate) fn number_of(path: &Path) -> Option<u32> {
    let name = path.file_name()?.to_str()?;
    let digits = name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
    digits.parse().ok().filter(|number| *number < FILES_MAX)
}

/// The data files found on open, before any is replaced.
struct FoundFiles {
    files: StoreFiles,
    sound: BTreeMap<usize, Tables>,
    damaged: BTreeMap<usize, OpenError>,
}

impl FoundFiles {
    fn open(disk: &dyn Disk, mut files: StoreFiles, names: &Names) -> Result<Self, OpenError> {
        let (mut sound, mut damaged) = (BTreeMap::new(), BTreeMap::new());
        for number in names.numbers.iter().map(|number| *number as usize) {
            let path = files.path(number);
            match Tables::open_existing(disk, &path, &files.setup) {
                Ok(Some(file)) => drop(sound.insert(number, file)),
                Ok(None) => {}
                Err(error @ OpenError::Damaged { .. }) => {
                    match files.salvage(disk, number, None, &"it does not open")? {
                        Some(file) => drop(sound.insert(number, file)),
                        None => drop(damaged.insert(number, error)),
                    }
                }
                Err(error) => return Err(error),
            }
        }
        if names.numbers.is_empty() && (!names.aside.is_empty() || names.last_run.is_some()) {
            damaged.insert(0, files.missing(0));
        }
        Ok(Self { files, sound, damaged })
    }

    /// Gives new files the layout of the existing ones, or else that of `format`, unless a conversion has begun.
    #[cfg(feature = "testing")]
    fn keep_btrees(&mut self, format: crate::EarlierFormat) -> Result<(), StoreError> {
        for file in self.sound.values() {
            if file.mark(crate::tables::FORMAT_KEY)? == Some(crate::FORMAT_MAX) {
                return Ok(());
            }
        }

        self.files.setup.layout = match (self.sound.values().next(), format) {
            (Some(file), _) => file.layout(),
            (None, crate::EarlierFormat::Plain) => Layout::Plain,
            (None, crate::EarlierFormat::Blocks) => Layout::Blocks,
        };
        Ok(())
    }

    /// Returns the file count recorded in the files, if any records it.
    fn count(&mut self) -> Result<Option<u32>, OpenError> {
        let counts = self.marks(COUNT_MARK)?;
        if counts.is_empty()
            && let Some((_, damaged)) = self.damaged.pop_first()
        {
            return Err(damaged);
        }
        let fits = |count: &u32| count.is_power_of_two() && *count <= FILES_MAX;
        let Some(count) = counts.first() else { return Ok(None) };
        match u32::try_from(*count).ok().filter(fits) {
            Some(count) if counts.iter().all(|other| *other == u128::from(count)) => Ok(Some(count)),
            _ => Err(self.nonsense("its files disagree on the number of data files")),
        }
    }

    /// Returns the metadata entry `name` of each intact file that has it.
    fn marks(&self, name: &str) -> Result<Vec<u128>, OpenError> {
        let mark = |(number, file): (&usize, &Tables)| {
            file.mark(name).map_err(|error| OpenError::from_store(&self.files.path(*number), error))
        };
        self.sound.iter().map(mark).filter_map(Result::transpose).collect()
    }

    fn nonsense(&self, what: &str) -> OpenError {
        OpenError::Damaged { path: self.files.directory.clone(), detail: what.to_owned() }
    }

    /// Creates the remaining files of a new store, or replaces the lost files of an existing one.
    fn complete(
        mut self,
        disk: &dyn Disk,
        count: usize,
        aside: Vec<PathBuf>,
    ) -> Result<StoreFiles, OpenError> {
        self.check(count)?;
        // These entries are first written after all files have been created.
        let was_complete = !self.marks(APPLIED_MARK)?.is_empty() || !self.marks(GAPS_MARK)?.is_empty();
        self.files.set_aside = aside;
        let lost: Vec<usize> = (0..count).filter(|number| !self.sound.contains_key(number)).collect();
        if was_complete {
            self.lose(disk, &lost, count)?;
        } else if let Some((_, damaged)) = self.damaged.pop_first() {
            return Err(damaged);
        }
        let Self { mut files, mut sound, .. } = self;
        for number in 0..count {
            let file = match sound.remove(&number) {
                Some(file) => file,
                None => {
                    Tables::make(disk, &files.path(number), &identity(number, count), &files.setup)?;
                    files.open_file(disk, &files.path(number))?
                }
            };
            files.files.push(Arc::new(file));
            files.remove_unfinished(disk, number)?;
        }
        files.introduce().map_err(|error| OpenError::from_store(&files.directory, error))?;
        Ok(files)
    }

    /// Checks that the files belong to one store and have the right names.
    fn check(&self, count: usize) -> Result<(), OpenError> {
        let mut logs = self.marks(LOG_MARK)?;
        logs.dedup();
        if logs.len() > 1 {
            return Err(self.nonsense("its files belong to different stores"));
        }
        for (number, file) in &self.sound {
            let path = self.files.path(*number);
            let own = file.mark(NUMBER_MARK).map_err(|error| OpenError::from_store(&path, error))?;
            if *number >= count || own.is_some_and(|own| own != *number as u128) {
                return Err(OpenError::Damaged {
                    path,
                    detail: "it has the name of another data file".to_owned(),
                });
            }
        }
        Ok(())
    }

    /// Replaces the lost files, provided that an intact file remains.
    fn lose(&mut self, disk: &dyn Disk, lost: &[usize], count: usize) -> Result<(), OpenError> {
        let Some(first) = lost.first() else { return Ok(()) };
        let path = self.files.directory.clone();
        let gaps = |file: &Tables| file.loss().map_err(|error| OpenError::from_store(&path, error));
        let whole = self.sound.values().map(gaps).collect::<Result<Vec<_>, _>>()?;
        if whole.iter().all(|loss| loss.unsalvaged() != 0) {
            return Err(self.damaged.remove(first).unwrap_or_else(|| self.files.missing(*first)));
        }
        for number in lost {
            // The advice in the full error is for a store that can't open.
            let why = match self.damaged.remove(number) {
                Some(OpenError::Damaged { detail, .. }) => detail,
                _ => "it is missing".to_owned(),
            };
            let identity = identity_beside(*number, count, self.sound.values())
                .map_err(|error| OpenError::from_store(&path, error))?;
            let file = self.files.replace(disk, *number, identity, &why)?;
            self.sound.insert(*number, file);
        }
        Ok(())
    }
}
