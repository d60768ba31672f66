//! Key-value separation in memory: the fold task replaces durable values in a memtable with value pointers into the
//! log.

use super::{Log, Taking};
use crate::{
    Lsn, StoreError,
    log::{record_bytes, writer::Run},
    memtable::Folded,
    row::Share,
    stored::{Place, Stored},
};
use bytes::Bytes;
use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
};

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
        self.fold_active().await?;
        Ok(self.serving.view.freeze_folded())
    }

    /// Folds everything applied so far.
    async fn fold_active(&self) -> Result<(), StoreError> {
        let Some(frozen) = self.serving.view.freeze() else { return Ok(()) };
        self.hurry();
        self.until_durable(frozen.last).await?;
        let (view, config, runs) =
            (Arc::clone(&self.serving.view), self.serving.config.log.clone(), self.runs().clone());
        let fold = move || {
            view.fold(&frozen, |key, whole| {
                let value = whole.value.as_ref()?;
                let place =
                    place_in(&runs, key, value, whole.queued).filter(|_| config.keeps_in_log(key, value));
                Some(match place {
                    Some(place) => Stored::There(place, Share::of(value)),
                    None => Stored::Here(value.clone()),
                })
            });
            Ok(frozen.iter().map(|(_, whole)| whole.queued).max())
        };
        let last = self.serving.block(fold).await?;
        let mut runs = self.runs();
        // Keep the last run of these rows, which may also hold later ones.
        while runs.get(1).zip(last).is_some_and(|(next, last)| next.queued <= last) {
            runs.pop_front();
        }
        Ok(())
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

/// Returns a row's value pointer, given the bytes of records queued before it.
fn place_in(runs: &VecDeque<Run>, key: &[u8], value: &Bytes, queued: u64) -> Option<Place> {
    let run = runs.get(runs.partition_point(|run| run.queued <= queued).checked_sub(1)?)?;
    let offset = u32::try_from(run.at + (queued - run.queued)).ok()?;
    let bytes = u32::try_from(record_bytes(key.len(), value.len())).ok()?;
    Some(Place { segment: run.segment, offset, bytes })
}
