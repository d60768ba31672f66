//! Offline inspection of a store: dumps the write-ahead log and verifies checksums.
//!
//! Inspection is read-only: anything that redb writes during crash recovery stays in memory. The data directory is
//! locked, so that no node can start on it meanwhile.

mod log;
mod rows;

#[cfg(feature = "testing")]
pub use super::tables::locate_block;
pub(super) use log::place;
pub use log::{LogRecord, LogSummary, Recorded};

use super::{
    Backend, LogStore, OpenError, Store as _, StoreConfig, StoreError, StoreOptions,
    files::{StoreFiles, number_of},
    gaps::FileLoss,
};
use rondel_env::{Disk, Env};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Maximum number of findings described per file. Further ones are only counted.
pub const FINDINGS_MAX: usize = 100;

/// An error from inspecting a store.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// There is no store.
    #[error("there is no store in {}: name a node's data directory", path.display())]
    NoStore {
        /// The directory.
        path: PathBuf,
    },
    /// A running node has locked the directory.
    #[error("a node runs on {}: stop it first", path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory's store has no log.
    #[error("the store in {} is one redb file, which has no log", path.display())]
    NoLog {
        /// The directory.
        path: PathBuf,
    },
    /// The store can't be opened, and a node would fail to start on it.
    #[error(transparent)]
    Unusable(#[from] OpenError),
    /// The disk reported an error.
    #[error("can't read {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
}

/// A store that is locked for inspection.
pub struct Inspection {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    backend: Backend,
    _lock: Box<dyn Send + Sync>,
}

/// The result of [`Inspection::discard_corrupt_rows`].
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct DiscardReport {
    /// The corrupt rows that were removed.
    pub rows: u64,
    /// The data files with a corrupt block that the node had not found yet. Their loss is not accepted: the node must first
    /// try to rebuild it.
    pub corrupt_files: u64,
}

/// The role of a file in a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// A log segment that recovery would replay.
    Log,
    /// A free segment, either preallocated or waiting for reuse.
    SpareLog,
    /// A value log segment: recovery does not need it, but it holds live values.
    Values,
    /// A data file.
    Rows,
}

/// The result of verifying one file.
#[derive(Debug, Clone)]
pub struct FileReport {
    /// The file.
    pub path: PathBuf,
    /// The file's role in the store.
    pub kind: FileKind,
    /// The file's size, in bytes.
    pub bytes: u64,
    /// The number of records or rows verified.
    pub checked: u64,
    /// The first [`FINDINGS_MAX`] problems found.
    pub findings: Vec<String>,
    /// The number of problems beyond those in `findings`.
    pub more_findings: u64,
}

impl FileReport {
    fn new(path: &Path, kind: FileKind, bytes: u64) -> Self {
        Self { path: path.to_owned(), kind, bytes, checked: 0, findings: Vec::new(), more_findings: 0 }
    }

    fn find(&mut self, finding: impl Into<String>) {
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(finding.into());
        } else {
            self.more_findings += 1;
        }
    }

    /// Returns whether no problem was found.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.findings.is_empty()
    }
}

impl Inspection {
    /// Locks a data directory for inspection.
    ///
    /// # Errors
    /// [`InspectError`].
    pub fn open(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<Self, InspectError> {
        // Check first: locking would leave a lock file in an unrelated directory.
        let backend = Backend::found_in(&*disk, data_dir)
            .ok_or_else(|| InspectError::NoStore { path: data_dir.to_owned() })?;
        let lock = disk.lock(data_dir).map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => InspectError::InUse { path: data_dir.to_owned() },
            _ => InspectError::Io { path: data_dir.to_owned(), source },
        })?;
        Ok(Self { disk, data_dir: data_dir.to_owned(), backend, _lock: lock })
    }

    /// Passes each log record that recovery would replay to `seen`, oldest first, until `seen` breaks.
    ///
    /// # Errors
    /// [`InspectError`]. A corrupt log is not an error: the summary reports where it ends.
    pub fn log(
        &self,
        mut seen: impl FnMut(LogRecord) -> std::ops::ControlFlow<()>,
    ) -> Result<LogSummary, InspectError> {
        if self.backend != Backend::Log {
            return Err(InspectError::NoLog { path: self.data_dir.clone() });
        }
        let at = self.store();
        log::Log::find(&self.disk, &at)
            .and_then(|log| log.walk(&mut |_, record| seen(record)))
            .map_err(|error| self.failed(&at, error))
    }

    /// Verifies all checksums, and calls `done` with a report for each file.
    ///
    /// # Errors
    /// [`InspectError`] if a file can't be read at all. Corruption is reported as a finding instead.
    pub fn verify(&self, mut done: impl FnMut(FileReport)) -> Result<(), InspectError> {
        let at = self.store();
        if self.backend == Backend::Redb {
            let report =
                rows::verify(&self.disk, &at, None, None).map_err(|error| self.failed(&at, error))?;
            done(report);
            return Ok(());
        }
        let log = log::Log::find(&self.disk, &at).map_err(|error| self.failed(&at, error))?;
        log.verify(&mut done).map_err(|error| self.failed(&at, error))?;
        let values = log.values(&self.disk, &at).map_err(|error| self.failed(&at, error))?;
        let numbered = |path: PathBuf| Some((number_of(&path)?, path));
        let mut files: Vec<_> = self.list(&at)?.into_iter().filter_map(numbered).collect();
        files.sort_unstable();
        let count = files.last().map_or(1, |(last, _)| (last + 1).next_power_of_two());
        for (number, path) in &files {
            let place = Some((*number as usize, count as usize));
            let report = rows::verify(&self.disk, path, place, values.as_ref());
            done(report.map_err(|error| self.failed(path, error))?);
        }
        Ok(())
    }

    /// Permanently clears all lost ranges, treating their missing rows as never written. Returns the share of the ring
    /// that was lost, in parts per million.
    ///
    /// Use this only for data that no other member has and that can't be restored: this node will report a missing key
    /// as not found, even if other members have it. Of a salvaged file only the record of its lost keys is cleared: the
    /// node still reads the other owners, and restores its indexes.
    ///
    /// # Errors
    /// [`InspectError`]. Ranges cleared before the error stay cleared.
    pub async fn accept_loss(&self, env: &Env) -> Result<u64, InspectError> {
        if self.backend != Backend::Log {
            return Err(InspectError::NoLog { path: self.data_dir.clone() });
        }
        let at = self.store();
        let store = LogStore::open(env, &at, StoreConfig::default()).await?;
        let lacking = store.stats().gap_ppm;
        let recorded = record_loss(&store, lacking > 0);
        store.close().await.and(recorded).map_err(|error| self.failed(&at, error))?;

        let files = StoreFiles::open(&self.disk, &at, &StoreConfig::default(), StoreOptions::default())?;
        let accepted = files.all().iter().try_for_each(|file| {
            let FileLoss { parts: 1.., salvaged, .. } = file.loss()? else { return Ok(()) };
            let transaction = file.begin()?;
            transaction.mark_loss(&FileLoss { parts: salvaged, salvaged, keys: Vec::new() })?;
            transaction.commit()
        });
        accepted.map_err(|error| self.failed(&at, error))?;
        Ok(lacking)
    }

    /// Removes corrupt rows, as if they had never been written, and returns their number.
    ///
    /// Like [`Inspection::accept_loss`], use this only for data that no other member has.
    ///
    /// # Errors
    /// [`InspectError`]. Rows removed before the error stay removed.
    pub async fn remove_damaged(&self, env: &Env) -> Result<u64, InspectError> {
        Ok(self.discard_corrupt_rows(env).await?.rows)
    }

    /// As [`Inspection::remove_damaged`], and also reports the corruption that remains.
    ///
    /// # Errors
    /// [`InspectError`]. Rows removed before the error stay removed.
    pub async fn discard_corrupt_rows(&self, env: &Env) -> Result<DiscardReport, InspectError> {
        if self.backend != Backend::Log {
            return Err(InspectError::NoLog { path: self.data_dir.clone() });
        }
        let at = self.store();
        let store = LogStore::open(env, &at, StoreConfig::default()).await?;
        let removed = store.give_up_damaged().await;
        let recorded = record_loss(&store, removed.as_ref().map_or(true, |report| report.rows > 0));
        store.close().await.and(recorded).and(removed).map_err(|error| self.failed(&at, error))
    }

    fn store(&self) -> PathBuf {
        self.data_dir.join(self.backend.name_in_directory())
    }

    fn list(&self, directory: &Path) -> Result<Vec<PathBuf>, InspectError> {
        let failed = |source| InspectError::Io { path: directory.to_owned(), source };
        self.disk.list(directory).map_err(failed)
    }

    fn failed(&self, path: &Path, error: StoreError) -> InspectError {
        let source = match error {
            StoreError::Io(source) => Arc::try_unwrap(source).unwrap_or_else(io::Error::other),
            other => io::Error::other(other),
        };
        InspectError::Io { path: path.to_owned(), source }
    }
}

#[cfg(test)]
mod tests;

/// Writes [`ACCEPTED_LOSS`](crate::ACCEPTED_LOSS) if rows were given up. Closing the store makes it durable.
fn record_loss(store: &LogStore, is_lost: bool) -> Result<(), StoreError> {
    if is_lost {
        store.apply(vec![crate::Write { at: crate::ACCEPTED_LOSS, value: Some(vec![1].into()) }])?;
    }
    Ok(())
}
