//! The rows that a conversion has copied, and the runs that they become.
//!
//! The copied rows form the oldest run, and each flush during the copy adds a newer one. With enough room, every value is
//! read once from the log, and a small one moves into the run. That frees nothing until the last data file is converted,
//! because each segment has values of all. So with less room the run gets only the value pointers.

use crate::{
    StoreConfig, StoreError,
    files::StoreFiles,
    patch::base_of,
    runs::{
        MergeStep,
        policy::{MergeGoal, tier_from},
    },
    stamp::Stamp,
    stored::{InFile, Stored},
    tables::{Layout, Tables},
    view::View,
};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The default size below which values move from the log into sorted runs.
const INLINE_BYTES: u64 = 1024;
/// Moved values may take `1 / HEADROOM_SHARE` of the free space. The rest is for client writes.
const HEADROOM_SHARE: u64 = 2;

/// Returns whether the small values of all remaining B-trees fit in sorted runs. Blocks.
pub(super) fn can_move_values(files: &StoreFiles, headroom_bytes: u64) -> Result<bool, StoreError> {
    let mut needed_bytes = 0;
    for file in files.all().iter().filter(|file| file.layout() != Layout::Runs) {
        let mut values = BTreeMap::new();
        file.add_live_values(&mut values);
        needed_bytes += values.values().sum::<u64>().min(file.row_count()?.saturating_mul(INLINE_BYTES));
        needed_bytes += file.live_bytes().unwrap_or(file.file_bytes());
    }
    Ok(needed_bytes <= headroom_bytes / HEADROOM_SHARE)
}

/// The copied rows that are not yet in a run file.
#[derive(Default)]
pub(super) struct ConvertedRows {
    rows: Vec<(Bytes, Option<Stored>)>,
    pub(super) bytes: u64,
    /// Whether small values move from the log into the run.
    pub(super) moves_values: bool,
    /// Whether any small value has stayed in the log for lack of room.
    pub(super) leaves_small_values: bool,
}

impl ConvertedRows {
    pub(super) fn new(moves_values: bool) -> Self {
        Self { moves_values, ..Self::default() }
    }

    /// Adds entries of a B-tree. Blocks.
    pub(super) fn extend(
        &mut self,
        entries: Vec<(Bytes, Bytes)>,
        view: &View,
        config: &StoreConfig,
    ) -> Result<(), StoreError> {
        let pointer = |(key, stored): &(Bytes, Bytes)| match InFile::decode(key, stored) {
            InFile::There(place, _) => Some((key.clone(), place)),
            InFile::Here(_) | InFile::Patched(..) => None,
        };
        let mut pointers: Vec<_> = entries.iter().filter_map(pointer).collect();
        if !self.moves_values {
            let small_bytes = config.log.value_bytes_min as u64;
            self.leaves_small_values |=
                pointers.iter().any(|(key, place)| place.value_bytes(key) < small_bytes);
            pointers.clear();
        }
        let mut values = view.values_at(&pointers)?.into_iter();

        for (key, stored) in entries {
            let mut stored = InFile::decode(&key, &stored).copy();
            // An unreadable value keeps its pointer, for the scrubber to find.
            if let Stored::There(place, share) = stored
                && let Some(value) = values.next().flatten()
            {
                // A later patch may refer to the record of a row with a tail, so its segment must stay alive.
                stored = match config.log.keeps_in_log(&key, &value) || base_of(&value).is_some() {
                    true => Stored::There(place, share),
                    false => Stored::Here(value),
                };
            }
            self.bytes += key.len() as u64 + stored.bytes();
            self.rows.push((key, Some(stored)));
        }
        Ok(())
    }

    /// Moves the rows to the oldest run of `new`. Blocks.
    pub(super) fn write(&mut self, new: &Tables) -> Result<(), StoreError> {
        let rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        if rows.is_empty() {
            return Ok(());
        }
        new.commit_appended(
            new.stage_run(rows.iter().map(|(key, stored)| (key, stored)), &|_| Stamp::OLDEST)?,
        )
    }
}

/// Merges the runs that flushes have added to `new`. After a long conversion, their number would stop writes. Blocks.
pub(super) fn merge_followers(new: &Tables) -> Result<(), StoreError> {
    let Some(mut inputs) = new.runs().and_then(|runs| tier_from(&runs, 1, MergeGoal::Throughput)) else {
        return Ok(());
    };

    // The first step inserts the output below the inputs.
    let later_inputs = inputs.start + 1..inputs.end + 1;
    loop {
        let mut step = MergeStep::begin(new.shelf(), &new.runs().unwrap_or_default(), inputs)?;
        step.advance(u64::MAX, false)?;
        let output = step.finish()?;
        new.commit_merge(&output)?;
        if output.is_last() {
            return Ok(());
        }
        inputs = later_inputs.clone();
    }
}
