//! Detects that another program has deleted files of the store or truncated its log. Once the store has stopped, it
//! restores deleted files, and records a truncation as a loss.
//!
//! All this runs in the flush task. Only that task renames data files and frees segments, so the store's own changes never
//! look like a deletion. The log writer checks its segment itself, before each acknowledgement.
//!
//! Syncs of a deleted file still succeed. So after a cleanup job has emptied `store/log` on all nodes, every later
//! write would be acknowledged, and lost at the next crash.

use super::Log;
use crate::{
    StoreError,
    deleted::{DeletedError, NamedFile},
    files::StoreFiles,
    gaps::FileLoss,
    log::truncation::TruncatedError,
};
use rondel_env::Disk;
use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// Retained segments checked per hold of the lock that the log writer needs. A terabyte has 30,000 of them.
const SEGMENTS_PER_TURN: usize = 256;

impl Log {
    /// Fails if a file that holds data is gone, or a segment that recovery needs is truncated.
    pub(super) async fn check_presence(self: &Arc<Self>, files: &Arc<StoreFiles>) -> Result<(), StoreError> {
        self.check_truncation().await??;

        let log = Arc::clone(self);
        let files = Arc::clone(files);
        let check = move || {
            log.forget_removed_aside(&files);
            log.run_folder.remove_unread();

            let open = log.open_files(&files).into_iter().find(NamedFile::is_deleted);
            let deleted = open.map(|file| file.path).or_else(|| log.missing_retained_segment(&files));
            deleted.map_or(Ok(()), |path| Err(DeletedError(path).into()))
        };
        self.serving.block(check).await
    }

    /// Stops reporting the corrupt files that an operator has removed. Blocks.
    fn forget_removed_aside(&self, files: &StoreFiles) {
        let disk = self.serving.env.disk();
        let mut paths = files.aside().to_vec();
        paths.retain(|path| {
            !disk.open(path, false).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        });

        *self.aside.lock() = paths;
    }

    /// Fails if a segment that recovery needs is gone or truncated.
    pub(super) async fn check_needed_segments(&self) -> Result<(), StoreError> {
        self.check_truncation().await??;

        let needed: Vec<_> = self.segments.lock().needed_files().collect();
        let deleted = self.serving.block(move || Ok(needed.into_iter().find(NamedFile::is_deleted))).await?;
        deleted.map_or(Ok(()), |file| Err(DeletedError(file.path).into()))
    }

    /// Marks the whole store as lost, and fails, if a needed segment is truncated. Recovery could take that for a free
    /// file or a torn tail.
    pub(super) async fn record_truncation(&self, files: &StoreFiles) -> Result<(), StoreError> {
        let Err(truncated) = self.check_truncation().await? else { return Ok(()) };

        for (number, file) in files.all().iter().enumerate() {
            self.keep_gaps(file, number, FileLoss::ALL).await?;
        }
        Err(truncated.into())
    }

    /// Checks the needed segments. The outer error means that the check could not run.
    async fn check_truncation(&self) -> Result<Result<(), TruncatedError>, StoreError> {
        let needed = self.segments.lock().needed_ends();
        self.serving
            .block(move || Ok(needed.iter().try_for_each(|(file, end)| file.check_reaches(*end))))
            .await
    }

    /// Copies back the deleted files that are still open. The next start finds them as after a kill.
    pub(super) async fn restore_deleted(self: &Arc<Self>, files: &Arc<StoreFiles>) -> Result<(), StoreError> {
        let log = Arc::clone(self);
        let files = Arc::clone(files);
        let restore = move || {
            let disk = log.serving.env.disk();
            let mut deleted = log.open_files(&files);
            deleted.extend(log.serving.view.open_retained_segments());
            deleted.retain(NamedFile::is_deleted);
            if deleted.is_empty() || is_wiped(&*disk, files.directory()) {
                return Ok(());
            }

            for file in deleted {
                if let Err(error) = file.restore(&*disk) {
                    tracing::error!(file = %file.path.display(), %error, "cannot restore a deleted file");
                    return Err(DeletedError(file.path).into());
                }
                tracing::warn!(file = %file.path.display(), "restored a deleted file");
            }
            Ok(())
        };
        self.serving.block(restore).await
    }

    /// Returns the files that are always open, in the order in which to restore them. The newest segment is first: after
    /// an interrupted restore, recovery notices that older segments are missing, but not that newer ones are.
    fn open_files(&self, files: &StoreFiles) -> Vec<NamedFile> {
        let mut open: Vec<_> = self.segments.lock().needed_files().rev().collect();
        open.extend(files.named());
        open
    }

    fn missing_retained_segment(&self, files: &StoreFiles) -> Option<PathBuf> {
        let mut next = *self.segments.lock().kept().keys().next()?;
        let listed = self.serving.env.disk().list(&files.directory().join("log")).ok()?;
        let present: BTreeSet<_> = listed.into_iter().map(PathBuf::into_os_string).collect();

        loop {
            let segments = self.segments.lock();
            let mut retained = segments.kept().range(next..);
            let mut paths = retained.by_ref().take(SEGMENTS_PER_TURN).map(|(_, segment)| &segment.path);
            if let Some(missing) = paths.find(|path| !present.contains(path.as_os_str())) {
                return Some(missing.clone());
            }
            next = *retained.next()?.0;
        }
    }
}

/// Returns whether the whole data directory is gone or empty. Without the node's identity a restored store is useless,
/// and would keep the node from rejoining.
fn is_wiped(disk: &dyn Disk, store: &Path) -> bool {
    store.ancestors().take(2).all(|directory| match disk.list(directory) {
        Ok(files) => files.is_empty(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    })
}
