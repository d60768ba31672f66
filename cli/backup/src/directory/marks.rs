//! Marks: empty files that record what was done with the directory. Earlier releases ignore them.

use super::{Directory, DirectoryError, FILES, owner};
use std::{collections::BTreeSet, fs::File, io};

/// What a mark says about its subject.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Mark {
    /// Consistent types were restored into the cluster with this id. It may be lost before its first backup, and only this
    /// mark then tells the next restore to begin with higher fencing tokens.
    RestoredInto,
    /// Retention spares the backup with this name.
    Pinned,
    /// A rewind to the backup with this name was planned, so keys may have its contents again.
    RewoundTo,
}

impl Mark {
    /// Returns the subject, if a file with this name is such a mark.
    pub(super) fn subject_in(self, file: &str) -> Option<&str> {
        file.strip_prefix(self.prefix())
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::RestoredInto => "restored-into-",
            Self::Pinned => "pinned-",
            Self::RewoundTo => "rewound-to-",
        }
    }
}

impl Directory {
    /// Adds a mark durably. It needs no lock.
    pub(crate) fn mark(&self, mark: Mark, subject: &str) -> io::Result<()> {
        let name = format!("{}{subject}", mark.prefix());
        if let Some(bucket) = &self.bucket {
            return bucket.client.put(&format!("{FILES}/{name}"), &[]);
        }

        let files = self.path.join(FILES);
        let file = match File::create_new(self.file_path(&name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
            created => created?,
        };
        owner::inherit(&file, &files);
        file.sync_all()?;
        File::open(files)?.sync_all()
    }

    pub(crate) fn unmark(&self, mark: Mark, subject: &str) -> io::Result<()> {
        match self.remove(FILES, &format!("{}{subject}", mark.prefix())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Returns the subjects that have a mark.
    pub(crate) fn marked(&self, mark: Mark) -> io::Result<BTreeSet<String>> {
        let entries = match self.entries(FILES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries?,
        };
        Ok(entries.iter().filter_map(|name| mark.subject_in(name)).map(str::to_owned).collect())
    }

    /// Makes retention spare a backup and its bases, or ends that. The directory must come from [`Directory::open_or_create`].
    ///
    /// # Errors
    /// The backup can't be read, or the directory can't be written.
    pub fn set_pinned(&self, name: &str, is_pinned: bool) -> Result<(), DirectoryError> {
        let changed = match is_pinned {
            true => self.chain(name).map(|_| self.mark(Mark::Pinned, name))?,
            false => self.unmark(Mark::Pinned, name),
        };
        changed.map_err(DirectoryError::writing(&self.path))
    }

    /// Records a restore into the cluster `lineage`.
    pub(crate) fn record_restore(&self, lineage: &str) -> io::Result<()> {
        self.mark(Mark::RestoredInto, &subject_of(lineage))
    }

    /// Counts the recorded clusters other than `lineage`.
    pub(crate) fn restores_into_others(&self, lineage: &str) -> io::Result<u64> {
        let mut clusters = self.marked(Mark::RestoredInto)?;
        clusters.remove(&subject_of(lineage));
        Ok(clusters.len() as u64)
    }
}

fn subject_of(lineage: &str) -> String {
    lineage.chars().filter(char::is_ascii_alphanumeric).collect()
}
