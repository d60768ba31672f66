//! The run files that no manifest lists: leftovers of interrupted work are deleted, and corrupt files are set aside.

use super::{ASIDE, StoreFiles};
use crate::{
    OpenError,
    gaps::FileLoss,
    runs::{RunFolder, RunShelf},
};
use rondel_env::Disk;
use std::{collections::BTreeSet, io, path::PathBuf, sync::Arc};

impl StoreFiles {
    pub(crate) fn run_folder(&self) -> &Arc<RunFolder> {
        &self.run_folder
    }

    pub(crate) fn run_bytes(&self) -> u64 {
        self.files.iter().filter_map(|file| file.runs()).map(|runs| runs.bytes()).sum()
    }

    /// Returns the run files of data file `number` that are in the directory. Blocks.
    pub(super) fn run_paths(&self, number: usize) -> Result<Vec<PathBuf>, OpenError> {
        let paths = RunShelf::of(&self.run_folder, &self.path(number)).paths();
        paths.map_err(|source| OpenError::Io { path: self.directory.clone(), source })
    }

    fn unlisted_runs(&self, number: usize) -> Result<Vec<PathBuf>, OpenError> {
        let runs = self.files[number].runs().unwrap_or_default();
        let listed: BTreeSet<_> = runs.files().map(|file| &file.handle.path).collect();
        Ok(self.run_paths(number)?.into_iter().filter(|path| !listed.contains(path)).collect())
    }

    /// Deletes the run files that data file `number` does not list. Its list must be durable. Blocks.
    pub(crate) fn remove_unlisted_runs(&self, number: usize) -> Result<(), OpenError> {
        self.unlisted_runs(number)?.iter().for_each(|path| self.run_folder.remove(path));
        Ok(())
    }

    /// Deletes the unlisted run files of all data files. Where rows are lost, the files may hold them, and are set aside
    /// instead. The lists must be durable. Blocks.
    pub(crate) fn clear_unlisted_runs(&mut self, disk: &dyn Disk) -> Result<(), OpenError> {
        let losses = self.gaps().map_err(|error| OpenError::from_store(&self.directory, error))?;
        for (number, loss) in losses.into_iter().enumerate() {
            if loss == FileLoss::default() {
                self.remove_unlisted_runs(number)?;
            } else {
                self.set_runs_aside(disk, self.unlisted_runs(number)?)?;
            }
        }
        Ok(())
    }

    /// Renames run files so that the store ignores them. Returns whether any of them existed. Blocks.
    pub(super) fn set_runs_aside(&mut self, disk: &dyn Disk, paths: Vec<PathBuf>) -> Result<bool, OpenError> {
        let before = self.set_aside.len();
        for path in paths {
            let aside = path.with_added_extension(ASIDE);
            match disk.rename(&path, &aside) {
                Ok(()) => self.set_aside.push(aside),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(OpenError::Io { path, source }),
            }
        }
        Ok(self.set_aside.len() > before)
    }
}
