//! Crash-safe replacement of a corrupt data file by its salvaged copy.
//!
//! The copy is complete and durable before the corrupt file is renamed. So a copy without a data file is installed on
//! open, and a copy beside a data file is deleted.

use super::{COUNT_MARK, FILES_MAX, StoreFiles, file_of, number_of};
use crate::{
    OpenError,
    runs::ReplacedRuns,
    tables::{CorruptFile, FileSetup, Pages, Tables},
};
use rondel_env::Disk;
use std::{fmt, io, path::Path};

/// The extension of a complete copy.
const SALVAGED: &str = "salvaged";

impl StoreFiles {
    /// Replaces file `number` by a copy of its readable rows, and sets the original aside. Returns `None`, and changes
    /// nothing, if no row can be located. `identity` stands in for corrupt metadata. Blocks for a long time.
    pub(super) fn salvage(
        &mut self,
        disk: &dyn Disk,
        number: usize,
        identity: Option<&[(&str, u128)]>,
        why: &dyn fmt::Display,
    ) -> Result<Option<Tables>, OpenError> {
        self.remove_unfinished(disk, number)?;
        let copied = self.copy_readable(disk, number, identity);
        let Ok(Some(replaced)) = copied else {
            self.remove_unfinished(disk, number)?;
            return copied.map(|_| None);
        };

        let path = self.path(number);
        let copy = path.with_added_extension(SALVAGED);
        rename(disk, &self.successor_path(number), &copy)?;
        let aside = self.move_aside(disk, number)?;
        rename(disk, &copy, &path)?;
        if self.set_runs_aside(disk, replaced.paths)? && !replaced.is_all {
            // The old manifest is no evidence of the corruption.
            aside.iter().for_each(|manifest| self.run_folder.remove(manifest));
        } else {
            self.set_aside.extend(aside);
        }

        let file = self.open_file(disk, &path)?;
        let lost_key_ranges = file.loss().map_err(|error| OpenError::from_store(&path, error))?.keys.len();
        tracing::error!(file = %path.display(), %why, lost_key_ranges, "salvaged a corrupt data file; the disk may be failing");
        Ok(Some(file))
    }

    /// Writes the copy in the place of a conversion's output. If there is one, returns the run files that it replaces.
    fn copy_readable(
        &self,
        disk: &dyn Disk,
        number: usize,
        identity: Option<&[(&str, u128)]>,
    ) -> Result<Option<ReplacedRuns>, OpenError> {
        let path = self.path(number);
        let io_failed = |source| OpenError::Io { path: path.clone(), source };
        let failed = |error| OpenError::from_store(&path, error);
        let file = match disk.open(&path, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(io_failed)?,
        };

        let read_at = |offset: u64, out: &mut [u8]| file.read_at(offset, out);
        let Some(pages) = Pages::open(&read_at, file.len().map_err(io_failed)?).map_err(failed)? else {
            return Ok(None);
        };
        let Some(corrupt) = CorruptFile::open(pages, identity).map_err(failed)? else { return Ok(None) };
        let count = corrupt.marks.get(COUNT_MARK).and_then(|count| usize::try_from(*count).ok());
        let Some(count) = count
            .filter(|count| count.is_power_of_two() && (number + 1..=FILES_MAX as usize).contains(count))
        else {
            return Ok(None);
        };

        let filter = self.files.get(number).and_then(|open| open.filter());
        let is_plausible =
            |key: &[u8]| file_of(key, count) == number && filter.is_none_or(|filter| !filter.denies(key));
        let setup = FileSetup { layout: corrupt.layout, ..self.setup.clone() };
        let new = Tables::open(disk, &self.successor_path(number), &setup)?;
        corrupt.copy_to(&new, (number, count), &is_plausible).map(Some).map_err(failed)
    }
}

/// Completes or undoes the replacements that a crash has interrupted. Blocks.
pub(super) fn resume(disk: &dyn Disk, directory: &Path) -> Result<(), OpenError> {
    let paths = super::finding::list(disk, directory)?;
    for copy in paths.iter().filter(|path| path.extension().is_some_and(|it| it == SALVAGED)) {
        let path = copy.with_extension("");
        if paths.contains(&path) {
            let removed = disk.remove(copy).and_then(|()| disk.sync_dir(directory));
            removed.map_err(|source| OpenError::Io { path: copy.clone(), source })?;
        } else if number_of(&path).is_some() {
            rename(disk, copy, &path)?;
        }
    }
    Ok(())
}

fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), OpenError> {
    let renamed = disk.rename(from, to).and_then(|()| disk.sync_dir(to.parent().unwrap_or(Path::new("."))));
    renamed.map_err(|source| OpenError::Io { path: to.to_owned(), source })
}
