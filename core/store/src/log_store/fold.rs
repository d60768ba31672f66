//! Key-value separation in memory: the fold task replaces durable values in a memtable with value pointers into the
//! log.

use super::{Log, Taking};
use crate::{
    Lsn, StoreError, files::file_of, log::record_bytes, memtable::Folded, row::Share, stored::Stored,
};
use std::sync::{Arc, atomic::Ordering::Relaxed};

/// The active memtable is folded at `1 / FRESH_SHARE` of the memory limit. Two such memtables and two folded ones fit
/// below the throttling threshold.
const FRESH_SHARE: u64 = 16;

impl Log {
    pub(super) async fn fold(self: Arc<Self>) {
        loop {
            if self.serving.view.taking() != Taking::Yes {
                // The flush task folds the remainder.
                return;
            }
            if !self.is_fold_due() {
                self.fold.notified().await;
                continue;
            }
            let folding = self.folding.lock().await;
            if let Err(error) = self.fold_active().await {
                self.serving.fail(error);
                return;
            }
            drop(folding);
            if self.is_flush_due() {
                self.flush.notify_one();
            }
        }
    }

    pub(super) fn is_fold_due(&self) -> bool {
        self.serving.view.active_bytes() >= (self.serving.config.backlog_bytes_max / FRESH_SHARE).max(1)
    }

    /// Folds everything applied so far, and freezes the result for a flush.
    pub(super) async fn take_folded(&self) -> Result<Option<Arc<Folded>>, StoreError> {
        let _folding = self.folding.lock().await;
        // An interrupted fold has left rows behind, which a flush must not skip.
        if self.serving.view.taking() == Taking::Stopped {
            return Err(StoreError::Stopped);
        }
        self.flush_asked.store(false, Relaxed);
        self.has_unflushed_rows.store(false, Relaxed);
        self.fold_active().await?;
        Ok(self.serving.view.freeze_folded())
    }

    /// Folds everything applied so far.
    async fn fold_active(&self) -> Result<(), StoreError> {
        let Some(frozen) = self.serving.view.freeze() else { return Ok(()) };
        self.hurry();
        self.until_durable(frozen.last).await?;
        let view = Arc::clone(&self.serving.view);
        let configs: Vec<_> =
            self.layouts.lock().iter().map(|layout| self.serving.config.log.for_layout(*layout)).collect();
        let locations = Arc::clone(&self.locations);
        let fold = move || {
            let last =
                frozen.iter().map(|(_, whole)| whole.queued).max().expect("a frozen memtable has rows");
            let locations = locations.lock().take_upto(last);
            view.fold(&frozen, |key, whole| {
                if let Some(patch) = locations.patch(whole.queued) {
                    return Some(patch.clone());
                }

                let value = whole.value.as_ref()?;
                let place = || locations.place(whole.queued, record_bytes(key.len(), value.len()));
                let config = &configs[file_of(key, configs.len())];
                Some(match config.keeps_in_log(key, value).then(place).flatten() {
                    Some(place) => Stored::There(place, Share::of(value)),
                    None => Stored::Here(value.clone()),
                })
            });
            Ok(())
        };
        self.serving.block(fold).await
    }

    /// Waits until `lsn` is durable. Avoids the public progress channel, whose wakeup order is not deterministic.
    pub(super) async fn until_durable(&self, lsn: Lsn) -> Result<(), StoreError> {
        loop {
            let written = self.written.notified();
            if self.serving.progress.borrow().durable >= lsn {
                return Ok(());
            }
            if self.serving.view.taking() == Taking::Stopped {
                return Err(StoreError::Stopped);
            }
            written.await;
        }
    }
}
