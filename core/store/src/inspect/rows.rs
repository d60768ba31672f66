//! Offline verification of one data file.

use super::{FINDINGS_MAX, FileKind, FileReport};
use crate::{
    StoreConfig, StoreError,
    files::file_of,
    key,
    log::{io_error, values::Values},
    patch::Patch,
    redb_file::Untouched,
    row::Row,
    runs::{self, RunFolder, RunShelf},
    stored::{InFile, Stored},
    tables::{Layout, Rows, Tables},
};
use rondel_env::Disk;
use std::{ops::Bound, path::Path, sync::Arc};

/// Verifies the checksums of the file's pages and rows. `place` is the file's number and the file count. `values`
/// resolves value pointers.
pub(super) fn verify(
    disk: &Arc<dyn Disk>,
    path: &Path,
    place: Option<(usize, usize)>,
    values: Option<&Values>,
) -> Result<FileReport, StoreError> {
    let file = disk.open(path, false).map_err(io_error)?;
    let mut report = FileReport::new(path, FileKind::Rows, file.len().map_err(io_error)?);
    let untouched = Untouched::new(Arc::clone(&file)).map_err(io_error)?;
    match check_pages(untouched, &mut report) {
        Ok(()) => {}
        Err(StoreError::Io(error)) => return Err(StoreError::Io(error)),
        Err(other) => report.find(format!("its pages are corrupt: {other}")),
    }
    // Start afresh: a node would not see the repairs that the page check made in memory.
    let untouched = Untouched::new(file).map_err(io_error)?;
    let folder = RunFolder::new(Arc::clone(disk), path.parent().unwrap_or(path), &StoreConfig::default(), 0);
    match check_rows(untouched, RunShelf::of(&folder, path), place, values, &mut report) {
        Err(StoreError::Io(error)) => return Err(StoreError::Io(error)),
        Err(other) => report.find(other.to_string()),
        Ok(()) => {}
    }
    Ok(report)
}

fn check_pages(file: Untouched, report: &mut FileReport) -> Result<(), StoreError> {
    if !Tables::inspect(file)?.check_pages()? {
        report.find("its pages are corrupt: a checksum does not match");
    }
    Ok(())
}

fn check_rows(
    file: Untouched,
    shelf: RunShelf,
    place: Option<(usize, usize)>,
    values: Option<&Values>,
    report: &mut FileReport,
) -> Result<(), StoreError> {
    let mut tables = Tables::inspect(file)?;
    if tables.layout() == Layout::Runs {
        let findings = runs::verify(&shelf, &tables.listed_runs()?)?;
        if !findings.is_empty() {
            findings.into_iter().for_each(|finding| report.find(finding));
            return Ok(());
        }
        tables.open_runs(shelf)?;
        report.bytes += tables.file_bytes();
    }

    let snapshot = tables.snapshot()?;
    let mut rows = Rows::new(&snapshot, Bound::Unbounded, Bound::Unbounded)?;
    let mut failures_in_a_row = 0;
    while let Some(row) = rows.next().transpose() {
        let (bytes, value) = match row {
            // The scan continues after a corrupt block, but may never get past a corrupt page.
            Err(StoreError::Damaged(why)) if failures_in_a_row < FINDINGS_MAX => {
                if failures_in_a_row == 0 {
                    report.find(format!("rows are unreadable after the first {}: {why}", report.checked));
                }
                failures_in_a_row += 1;
                continue;
            }
            row => row?,
        };
        failures_in_a_row = 0;
        report.checked += 1;
        let Some(at) = key::decode(&bytes) else {
            report.find(format!("a row's key is too short: {}", bytes.escape_ascii()));
            continue;
        };
        let stored = value.with(|stored| InFile::decode(&bytes, stored).copy());
        let row = match (stored, values) {
            (Stored::Here(row), _) => Some(row),
            (Stored::There(place, ..), Some(values)) => values.read(&bytes, place)?,
            (Stored::Patched(place, patch), Some(values)) => {
                values.read(&bytes, place)?.map(|base| Patch(&patch).apply(&base))
            }
            (_, None) => None,
        };
        match row {
            None => report.find(format!("the value of row {at:?} can't be read in the log")),
            Some(row) if at.table.holds_rows() && !Row::is_sound(&at, &row) => {
                report.find(format!("the checksum of row {at:?} does not match"));
            }
            Some(_) => {}
        }
        if place.is_some_and(|(number, count)| file_of(&bytes, count) != number) {
            report.find(format!("row {at:?} belongs to another file"));
        }
    }
    Ok(())
}
