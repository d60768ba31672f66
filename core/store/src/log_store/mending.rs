//! Corruption handling: replaces corrupt data files and persists lost ranges.
//!
//! Unflushed rows are still in the memtables and the log, so an empty replacement lacks only what the corrupt file
//! held. Until that range is rebuilt, an absent row in it must be treated as unknown. The range is therefore marked
//! lost before the empty file becomes readable.

use super::upkeep::Upkeep;
use super::{Filled, Log, LogStore};
use crate::{
    RowKey, Store as _, StoreError, Write,
    files::StoreFiles,
    gaps::{ALL_GAPS, GAPS_MARK},
    key,
    row::{Notes, Row},
    scrub::{ScrubPlace, Scrubbed},
    tables::Tables,
    until_durable,
};
use bytes::Bytes;
use std::sync::{Arc, PoisonError, atomic::Ordering::Relaxed};

impl LogStore {
    /// Accepts the loss in all corrupt rows: removes unreadable rows, and marks partial rows as complete. Returns their
    /// number.
    pub(crate) async fn give_up_damaged(&self) -> Result<u64, StoreError> {
        let (mut place, mut given_up) = (Some(ScrubPlace::default()), 0);
        while let Some(at) = place.take() {
            let file = at.file();
            let Scrubbed { damaged, next, .. } = match self.log.serving.scrub(at).await {
                // The next start replaces this file.
                Err(StoreError::Damaged(_)) => {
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
            given_up += rows.len() as u64;
            let written = self.apply(rows.into_iter().zip(held).map(left).collect())?;
            until_durable(self, written).await?;
        }
        Ok(given_up)
    }
}

/// Re-encodes a row without its partial flag. Returns `None` if it can't be decoded.
fn as_whole(at: &RowKey, bytes: &Bytes) -> Option<Bytes> {
    let row = Row::decode(at, bytes).ok()?;
    Some(Row { tag: row.tag.with_partial(false), ..row }.encode_with(at, Notes::of(bytes)))
}

impl Log {
    /// Replaces the corrupt data file that caused `error`.
    ///
    /// # Errors
    /// `error` itself, if replacing a file does not let the store continue.
    pub(super) async fn mend(
        &self,
        files: &mut Arc<StoreFiles>,
        upkeep: &mut Upkeep,
        error: StoreError,
    ) -> Result<(), StoreError> {
        let of = Arc::clone(files);
        let lost = self.serving.block(move || Ok(of.lost())).await?;
        let Some(number) = lost.filter(|_| matches!(error, StoreError::Damaged(_))) else {
            return Err(error);
        };
        let begun = upkeep.forget(number);
        self.gaps.lose(number);
        let (disk, of, view) = (self.serving.env.disk(), Arc::clone(files), Arc::clone(&self.serving.view));
        let replace = move || {
            drop(begun);
            let files = of.lose(&*disk, number, &error)?;
            view.lose_tables(files.snapshots()?);
            Ok(files)
        };
        let before = std::mem::replace(files, Arc::new(self.serving.block(replace).await?));
        // Closing a file blocks on the disk.
        let close = move || {
            drop(before);
            Ok(())
        };
        self.serving.block(close).await?;
        self.serving.counts.file_bytes.store(files.bytes(), Relaxed);
        self.aside.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&files.aside().to_vec());
        Ok(())
    }

    /// Persists pending `lose_all` requests in every data file. Returns whether there were any.
    pub(super) async fn note_lost(&self, files: &Arc<StoreFiles>) -> Result<bool, StoreError> {
        let losers = std::mem::take(&mut *self.losers.lock().unwrap_or_else(PoisonError::into_inner));
        if losers.is_empty() {
            return Ok(false);
        }
        for (number, file) in files.all().iter().enumerate() {
            self.keep_gaps(file, number, ALL_GAPS).await?;
        }
        for noted in losers {
            let _ = noted.send(Ok(()));
        }
        Ok(true)
    }

    async fn keep_gaps(&self, file: &Arc<Tables>, number: usize, gaps: u128) -> Result<(), StoreError> {
        let file = Arc::clone(file);
        let note = move || {
            let transaction = file.begin()?;
            transaction.mark(GAPS_MARK, gaps)?;
            transaction.commit()
        };
        self.serving.block(note).await?;
        self.gaps.set(number, gaps);
        Ok(())
    }

    /// Durably clears the rebuilt ranges in their data files. Returns whether there were any.
    pub(super) async fn note_filled(&self, files: &Arc<StoreFiles>) -> Result<bool, StoreError> {
        let filled = std::mem::take(&mut *self.filled.lock().unwrap_or_else(PoisonError::into_inner));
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
