//! Corruption handling: replaces corrupt data files and persists lost ranges.
//!
//! Unflushed rows are still in the memtables and the log, so a replacement lacks only what could not be read from the
//! corrupt file. Until that range is rebuilt, an absent row in it must be treated as unknown. The range is therefore
//! marked lost before the replacement becomes readable.

use super::upkeep::Upkeep;
use super::{Filled, Log, LogStore, Taking};
use crate::{
    RowKey, Store as _, StoreError, Write,
    files::StoreFiles,
    gaps::FileLoss,
    inspect::DiscardReport,
    key,
    row::{Notes, Row},
    scrub::{ScrubPlace, Scrubbed},
    sequence::REBUILT_MARK,
    stamp::Stamp,
    tables::Tables,
    until_durable,
};
use bytes::Bytes;
use rondel_env::BoxFuture;
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// How often a read checks whether a corrupt file has been replaced.
const REPLACEMENT_POLL: Duration = Duration::from_millis(20);

impl LogStore {
    /// Accepts the loss in all corrupt rows: removes unreadable rows, and marks partial rows as complete.
    pub(crate) async fn give_up_damaged(&self) -> Result<DiscardReport, StoreError> {
        let mut place = Some(ScrubPlace::default());
        let mut report = DiscardReport::default();
        while let Some(at) = place.take() {
            let file = at.file();
            let Scrubbed { damaged, next, .. } = match self.log.serving.scrub(at, None).await {
                // Salvage finds what this file has lost. The node must first try to rebuild that.
                Err(StoreError::Damaged(_)) => {
                    report.corrupt_files += 1;
                    place = Some(ScrubPlace::of_file(file + 1));
                    continue;
                }
                scrubbed => scrubbed?,
            };
            place = next;
            let rows: Vec<RowKey> = damaged.iter().filter_map(key::decode).collect();
            if rows.is_empty() {
                continue;
            }
            let held = self.read(rows.clone()).await?;
            let left = |(at, held): (RowKey, Option<Bytes>)| Write {
                value: held.and_then(|row| as_whole(&at, &row)),
                at,
            };
            report.rows += rows.len() as u64;
            let written = self.apply(rows.into_iter().zip(held).map(left).collect())?;
            until_durable(self, written).await?;
        }
        Ok(report)
    }
}

/// Re-encodes a row without its partial flag. Returns `None` if it can't be decoded.
fn as_whole(at: &RowKey, bytes: &Bytes) -> Option<Bytes> {
    let row = Row::decode(at, bytes).ok()?;
    Some(Row { tag: row.tag.with_partial(false), ..row }.encode_with(at, Notes::of(bytes)))
}

impl Log {
    /// Runs a read, and repeats it after each corrupt file that it meets has been replaced.
    ///
    /// With `reads_items` the read fails if rows are lost by then: its caller may have checked for lost ranges before.
    pub(super) fn read_past_corruption<T: Send + 'static>(
        self: &Arc<Self>,
        reads_items: bool,
        read: impl Fn(&Self) -> BoxFuture<Result<T, StoreError>> + Send + 'static,
    ) -> BoxFuture<Result<T, StoreError>> {
        let log = Arc::clone(self);
        Box::pin(async move {
            let mut retries = 0;
            loop {
                let error = match read(&log).await {
                    Err(error @ StoreError::Damaged(_)) if retries < log.gaps.files() => error,
                    result => return result,
                };
                retries += 1;

                // The flush task either replaces the file or stops the store.
                while log.serving.view.has_corrupt_file() {
                    if log.serving.view.taking() != Taking::Yes {
                        return Err(error);
                    }
                    log.serving.report(&error, true);
                    log.serving.env.sleep(REPLACEMENT_POLL).await;
                }
                if reads_items && log.gaps.is_any() {
                    return Err(error);
                }
            }
        })
    }

    /// Replaces the corrupt data files, one of which caused `error`.
    ///
    /// # Errors
    /// `error` itself, if replacing a file does not let the store continue. A failed replacement stops the store.
    pub(super) async fn mend(
        &self,
        files: &mut Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        error: StoreError,
    ) -> Result<(), StoreError> {
        if !matches!(error, StoreError::Damaged(_)) || !files.is_damaged() {
            return Err(error);
        }

        while let Some(number) = files.first_corrupt() {
            let replaced = self.replace_file(files, upkeep, number, error.clone()).await;
            if let Some(bases) = &self.bases {
                bases.forget_all();
            }
            // The open file may have been renamed, so that a restart would not find what is written to it.
            if !replaced.inspect_err(|failure| self.serving.fail(failure.clone()))? {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Replaces one corrupt file. Returns `false` if the store can't do without it.
    async fn replace_file(
        &self,
        files: &mut Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        number: usize,
        why: StoreError,
    ) -> Result<bool, StoreError> {
        let maintenance = upkeep.forget(number);
        let disk = self.serving.env.disk();
        let old = Arc::clone(files);
        let replace = move || {
            drop(maintenance);
            let Some(new) = old.replace_corrupt(&*disk, number, &why)? else { return Ok(None) };
            Ok(Some((new.all()[number].loss()?, Arc::new(new))))
        };
        let Some((loss, new)) = self.serving.block(replace).await? else { return Ok(false) };

        self.gaps.replace(number, loss);
        self.count_runs(&new);
        self.serving.counts.file_bytes.store(new.bytes(), Relaxed);
        *self.aside.lock() = new.aside().to_vec();

        let old = std::mem::replace(files, Arc::clone(&new));
        let view = Arc::clone(&self.serving.view);
        let install = move || {
            match new.snapshots() {
                // The replacement of the next corrupt file installs both.
                Err(StoreError::Damaged(_)) if new.is_damaged() => {}
                snapshots => view.lose_tables(snapshots?),
            }
            // Closing a file blocks on the disk.
            drop(old);
            Ok(true)
        };
        self.serving.block(install).await
    }

    /// Persists pending `lose_all` requests in every data file. Returns whether there were any.
    pub(super) async fn note_lost(&self, files: &Arc<StoreFiles>) -> Result<bool, StoreError> {
        let losers = std::mem::take(&mut *self.losers.lock());
        if losers.is_empty() {
            return Ok(false);
        }
        for (number, file) in files.all().iter().enumerate() {
            self.keep_gaps(file, number, FileLoss::ALL).await?;
        }
        for noted in losers {
            let _ = noted.send(Ok(()));
        }
        Ok(true)
    }

    pub(super) async fn keep_gaps(
        &self,
        file: &Arc<Tables>,
        number: usize,
        loss: FileLoss,
    ) -> Result<(), StoreError> {
        let file = Arc::clone(file);
        let sequence_number = self.serving.view.sequence_number();
        let note = move || {
            let transaction = file.begin()?;
            if loss.parts == 0 && sequence_number > 0 {
                transaction.mark(REBUILT_MARK, Stamp::of_number(sequence_number).0.into())?;
            }
            transaction.mark_loss(&loss)?;
            transaction.commit().map(|()| loss)
        };
        self.gaps.set(number, self.serving.block(note).await?);
        Ok(())
    }

    /// Durably clears the rebuilt ranges in their data files. Returns whether there were any.
    pub(super) async fn note_filled(&self, files: &Arc<StoreFiles>) -> Result<bool, StoreError> {
        let filled = std::mem::take(&mut *self.filled.lock());
        if filled.is_empty() {
            return Ok(false);
        }
        let gaps: Vec<_> = filled.iter().flat_map(|filled| filled.gaps.iter().copied()).collect();
        for (number, file) in files.all().iter().enumerate() {
            let Some(left) = self.gaps.without(number, &gaps) else { continue };
            self.keep_gaps(file, number, left).await?;
        }
        for Filled { noted, .. } in filled {
            // The caller may have stopped waiting.
            let _ = noted.send(Ok(()));
        }
        Ok(true)
    }
}
