//! Restores the state files that another program has deleted or truncated, from the running node's memory.
//!
//! A cleanup job tends to hit all nodes at once, and none of them could start again.

use crate::{
    cause::Cause,
    durable::{Durable, DurableError, is_missing_or_truncated},
    env::is_shortage,
    node::Node,
    store::Backend,
};
use rondel_proto::{Wire, boxed};
use std::{path::PathBuf, sync::Arc};

impl Node {
    #[boxed]
    pub(in crate::node) async fn restore_state_files(&self) {
        // An operator who empties the whole directory wants it to stay empty.
        let data = self.data.clone();
        if !matches!(
            self.shared.env.block(move || Backend::found_in(&*data.disk(), data.path())).await,
            Ok(Some(_))
        ) {
            return;
        }

        match self.restore_each().await {
            Ok(false) => {}
            Ok(true) => tracing::error!(
                "restored state files that were deleted or truncated: keep cleanup jobs away from the data directory"
            ),
            Err(DurableError::Io { path, source }) if is_shortage(&source) => {
                tracing::error!(file = %path.display(), %source, "cannot restore a lost state file yet: do not stop the node");
            }
            Err(error) => self.fail(&format!("{}: {error}", Cause::DirectoryUnwritable)),
        }
    }

    /// Returns whether any file was lost.
    async fn restore_each(&self) -> Result<bool, DurableError> {
        let data = self.data.clone();
        let mut was_lost = self.shared.env.block(move || data.restore_files()).await.unwrap_or(Ok(false))?;
        was_lost |= self.consensus.driver.restore_files(self).await?;
        was_lost |= self.restore_optional(self.data.layouts_path(), self.disk.layouts.clone()).await?;

        let safeguards = &self.consensus.safeguards;
        let _writing = safeguards.writing.lock().await;
        Ok(self.restore_optional(self.data.safeguards_path(), safeguards.current()).await? || was_lost)
    }

    /// Restores a file whose absence stands for the default record.
    async fn restore_optional<T>(&self, path: PathBuf, record: Arc<T>) -> Result<bool, DurableError>
    where
        T: Wire + Default + PartialEq + Send + Sync + 'static,
    {
        let disk = self.data.disk();
        let restore = move || {
            let is_needed = || *record != T::default() || disk.open(&path, false).is_ok();
            match is_missing_or_truncated(&*disk, &path) && is_needed() {
                true => Durable::create(disk, &path, &*record).map(|_| true),
                false => Ok(false),
            }
        };
        self.shared.env.block(restore).await.unwrap_or(Ok(false))
    }
}
