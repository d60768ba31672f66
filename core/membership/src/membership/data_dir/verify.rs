//! Offline verification of a data directory's state files: the files beside the store that a node needs to start.

use super::{BOOT, Boot, DECIDED, DECIDED_LOG, IDENTITY, JOIN_SECRET, LAYOUTS, SAFEGUARDS};
use crate::{
    consensus::file::verify_log,
    durable::{self, Durable, DurableError},
    env::Disk,
};
use std::{
    io,
    path::{Path, PathBuf},
};

/// The result of verifying one state file.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StateFileReport {
    /// The file.
    pub path: PathBuf,
    /// The file's size, in bytes.
    pub bytes: u64,
    /// The number of readable records.
    pub records: u64,
    /// What is wrong with the file, if anything.
    pub finding: Option<String>,
}

/// Verifies the state files of a stopped node, and changes nothing. Blocks on the disk.
#[must_use]
pub fn verify_state_files(disk: &dyn Disk, data_dir: &Path) -> Vec<StateFileReport> {
    let is_member = Durable::<Boot>::read(disk, &data_dir.join(BOOT)).is_ok_and(|boot| boot.took_part);
    let mut reports = Vec::new();
    for name in [IDENTITY, BOOT, LAYOUTS, SAFEGUARDS, JOIN_SECRET, DECIDED] {
        let path = data_dir.join(name);
        let is_required = [IDENTITY, BOOT].contains(&name) || (name == DECIDED && is_member);
        let verified = durable::is_intact(disk, &path).map(|is_intact| (1, is_intact));
        if is_required || !verified.as_ref().is_err_and(is_missing) {
            reports.push(report(disk, path, verified));
        }
    }

    let log = verify_log(disk, &data_dir.join(DECIDED));
    reports.extend(log.map(|verified| report(disk, data_dir.join(DECIDED_LOG), verified)));
    reports
}

/// `verified` has the number of records, and whether the file needs no repair.
fn report(disk: &dyn Disk, path: PathBuf, verified: Result<(usize, bool), DurableError>) -> StateFileReport {
    let bytes = disk.open(&path, false).and_then(|file| file.len()).unwrap_or(0);
    let records = verified.as_ref().map_or(0, |(records, _)| *records as u64);
    let finding = match verified {
        Ok((_, true)) => None,
        Ok((_, false)) => {
            Some("a redundant part is corrupt: nothing is lost, and the node repairs it".to_owned())
        }
        Err(error) if is_missing(&error) => Some("it is missing".to_owned()),
        Err(DurableError::Damaged { what, .. }) => Some(what),
        Err(error) => Some(error.to_string()),
    };
    StateFileReport { path, bytes, records, finding }
}

fn is_missing(error: &DurableError) -> bool {
    matches!(error, DurableError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
}
