//! Conversion: rewrites the B-tree of an earlier format as sorted runs.
//!
//! A conversion copies rows in key order, one slice at a time, between flushes. A flush updates the old file as usual,
//! and also the range already copied to the new file. When the copy is complete, the new manifest is synced and renamed
//! over the old file. Until then nothing depends on it, and the next open deletes whatever a crash left of it.

mod rows;

use super::{
    OpenError, StoreError,
    files::StoreFiles,
    memtable::Folded,
    serving::Serving,
    stamp::Stamp,
    stored::InFile,
    tables::{Rows, Tables},
};
use bytes::Bytes;
use rondel_env::Disk;
use rows::ConvertedRows;
use std::{ops::Bound, sync::Arc};

/// A conversion of one data file, in progress.
pub(super) struct Conversion {
    /// The number of the data file.
    pub(super) number: usize,
    old: Arc<Tables>,
    new: Tables,
    /// The last key copied to the new file.
    copied: Option<Bytes>,
    converted: ConvertedRows,
}

/// Why a conversion has not begun, or was abandoned.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConversionError {
    /// The disk lacks the space for the new file. Nothing was written.
    #[error("{lacking_bytes} more bytes must be free")]
    NoRoom { lacking_bytes: u64 },
    /// The new file could not be created.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Reading or writing failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Conversion {
    /// Creates the new file, if it fits beside the reserve and the flush of the memtables. Blocks.
    pub(super) fn begin(
        disk: &dyn Disk,
        files: &StoreFiles,
        number: usize,
        reserve_bytes: u64,
        memtable_bytes: u64,
    ) -> Result<Self, ConversionError> {
        let old = Arc::clone(&files.all()[number]);
        let new_bytes = old.live_bytes().unwrap_or_else(|| old.file_bytes());

        let free = files.free_bytes(disk)?;
        // On a full disk, deletes free space only through conversion, so a nearly empty file may use the reserve.
        let frees_full_disk = free < reserve_bytes && new_bytes <= old.file_bytes() / 4;
        let kept_bytes =
            if frees_full_disk { reserve_bytes / 4 } else { reserve_bytes.saturating_add(memtable_bytes) };
        let lacking_bytes = new_bytes.saturating_add(kept_bytes).saturating_sub(free);
        if lacking_bytes > 0 {
            return Err(ConversionError::NoRoom { lacking_bytes });
        }

        let headroom_bytes = free.saturating_sub(reserve_bytes).saturating_sub(memtable_bytes);
        let converted = ConvertedRows::new(rows::can_move_values(files, headroom_bytes)?);
        files.remove_unfinished(disk, number)?;
        let new = files.successor(disk, number)?;
        Ok(Self { number, old, new, copied: None, converted })
    }

    /// Returns whether a conversion has kept the pointers of values that belong in the runs.
    pub(super) fn leaves_small_values(&self) -> bool {
        self.converted.leaves_small_values
    }

    /// Copies one slice of rows, and returns whether more may remain. Blocks.
    pub(super) fn copy(&mut self, rows_max: usize, serving: &Serving) -> Result<bool, StoreError> {
        let bytes_max = serving.config.log.flush_slice_bytes;
        let snapshot = self.old.snapshot()?;
        let after = self.copied.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut rows = self.old.noted(Rows::new(&snapshot, after, Bound::Unbounded))?;
        let (mut slice, mut bytes) = (Vec::new(), 0);
        while slice.len() < rows_max && bytes < bytes_max {
            let Some((key, value)) = self.old.noted(rows.next())? else { break };
            // In the new file, nothing would show that a corrupt key has taken the place of another row.
            if self.old.filter().is_some_and(|filter| filter.denies(&key)) {
                return self
                    .old
                    .noted(Err(StoreError::Damaged("it has a key that was never written".to_owned())));
            }
            bytes += (key.len() + value.len()) as u64;
            if self.converted.moves_values {
                bytes += value
                    .with(|stored| InFile::decode(&key, stored).place())
                    .map_or(0, |place| u64::from(place.bytes));
            }
            slice.push((key, value.copy()));
        }
        let Some((last, _)) = slice.last() else { return Ok(false) };
        drop(rows);
        self.copied = Some(last.clone());
        // Charge the rate limit without waiting for it, because flushes wait for this task.
        serving.config.background.charge(&serving.env, bytes);

        self.converted.extend(slice, &serving.view, &serving.config)?;
        let written_bytes = self.new.runs().unwrap_or_default().bytes();
        if self.converted.bytes >= self.new.shelf().folder.file_bytes_max(written_bytes) {
            self.converted.write(&self.new)?;
        }
        Ok(true)
    }

    /// Applies a flushed memtable to the range that has already been copied. Blocks.
    pub(super) fn follow(&mut self, files: &StoreFiles, moved: &Folded) -> Result<(), StoreError> {
        let Some(copied) = &self.copied else { return Ok(()) };
        self.converted.write(&self.new)?;
        let moved = moved.of_file(self.number, files.all().len(), None);
        self.new.change_in_parts(
            moved.take_while(|(key, _)| *key <= copied),
            &|_| Stamp::OLDEST,
            files.part_rows(),
        )?;
        rows::merge_followers(&self.new)
    }

    /// Syncs and truncates the new file, after all rows have been copied. Blocks.
    pub(super) fn finish(mut self, disk: &dyn Disk, files: &StoreFiles) -> Result<Tables, ConversionError> {
        self.converted.write(&self.new)?;
        self.new.take_marks(&self.old)?;
        // Closing the file truncates its free tail.
        drop(self.new);
        Ok(files.successor(disk, self.number)?)
    }
}
