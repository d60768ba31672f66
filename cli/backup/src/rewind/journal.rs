//! The journal of a plan: which batches were sent, and which of their steps were not applied. It has no keys or values.

use crate::directory::{DirectoryError, owner};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

/// The state of one batch. Steps are named by their indexes in it. Each line of the file is one of these in JSON, and
/// replaces the earlier ones of its batch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct BatchRecord {
    pub(super) batch: usize,
    /// The cluster's time when the batch was first sent.
    pub(super) began_ms: u64,
    /// The steps that may or may not have been applied.
    pub(super) in_doubt: BTreeSet<usize>,
    pub(super) conflicts: BTreeSet<usize>,
    /// The steps that the cluster has refused. They are tried again by the next run.
    pub(super) refused: BTreeSet<usize>,
    /// The steps that were applied.
    pub(super) applied: BTreeSet<usize>,
}

pub(super) struct Journal {
    path: PathBuf,
    /// The byte range of each batch's last line.
    lines: BTreeMap<usize, (u64, usize)>,
    /// The time of the first record.
    pub(super) began_ms: Option<u64>,
}

impl Journal {
    pub(super) fn open(path: PathBuf) -> Result<Self, DirectoryError> {
        let mut journal = Self { path, lines: BTreeMap::new(), began_ms: None };
        let file = match File::open(&journal.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(journal),
            opened => opened?,
        };

        let mut offset = 0;
        for line in io::BufRead::split(io::BufReader::new(file), b'\n') {
            let line = line?;
            // A torn line was never acted on.
            if let Ok(record) = serde_json::from_slice(&line) {
                journal.index(&record, offset, line.len());
            }
            offset += line.len() as u64 + 1;
        }
        Ok(journal)
    }

    pub(super) fn get(&self, batch: usize) -> Result<Option<BatchRecord>, DirectoryError> {
        let Some(&(offset, bytes)) = self.lines.get(&batch) else { return Ok(None) };
        let mut line = vec![0; bytes];
        std::os::unix::fs::FileExt::read_exact_at(&File::open(&self.path)?, &mut line, offset)?;
        Ok(Some(serde_json::from_slice(&line)?))
    }

    /// Appends a record durably.
    pub(super) fn put(&mut self, record: &BatchRecord) -> Result<(), DirectoryError> {
        let line = serde_json::to_vec(record)?;
        let mut file = File::options().append(true).create(true).mode(0o600).open(&self.path)?;
        self.path.parent().into_iter().for_each(|plan| owner::inherit(&file, plan));
        let offset = fs::metadata(&self.path)?.len() + 1;

        // The line break comes first, because it also ends a torn line.
        file.write_all(&[b"\n", &line[..]].concat())?;
        file.sync_all()?;
        if let Some(parent) = self.path.parent().filter(|_| self.lines.is_empty()) {
            File::open(parent)?.sync_all()?;
        }

        self.index(record, offset, line.len());
        Ok(())
    }

    fn index(&mut self, record: &BatchRecord, offset: u64, bytes: usize) {
        self.began_ms.get_or_insert(record.began_ms);
        self.lines.insert(record.batch, (offset, bytes));
    }
}
