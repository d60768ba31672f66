//! Incremental merges of adjacent runs.
//!
//! A merge advances through the keys in steps. Each step adds one file to the output, which sits just below the inputs,
//! and raises the inputs' floor past that file. Input files below the floor are deleted at once. So a merge needs little
//! free space, and resumes after a restart.

use super::{
    cursor::{MergedRows, ScanMode},
    file::RunFile,
    folder::RunShelf,
    packing::PackedRow,
    set::{Run, RunSet},
    writer::RunWriter,
};
use crate::StoreError;
use bytes::Bytes;
use rondel_env::give_way;
use std::{
    ops::{Bound, Range},
    sync::Arc,
};

/// Rows merged before yielding the CPU; about a hundred microseconds of work.
const ROWS_PER_TURN: u64 = 128;
/// A step whose inputs are mostly garbage ends after reading this many files' worth, to free their space.
const READ_FILES_MAX: u64 = 8;

/// One step of a merge, in progress. Flushes may add runs meanwhile, but no other step may change the same set.
pub(crate) struct MergeStep {
    inputs: Range<usize>,
    rows: MergedRows,
    /// The runs in which a removal marker may still hide a row.
    older: RunSet,
    writer: RunWriter,
    read_bytes_max: u64,
    dropped_marker_bytes: u64,
    has_oldest: bool,
}

impl MergeStep {
    /// Starts or continues the merge of `inputs`. Blocks.
    pub(crate) fn begin(shelf: &RunShelf, runs: &RunSet, inputs: Range<usize>) -> Result<Self, StoreError> {
        let file_bytes_max = shelf.folder.file_bytes_max(runs.bytes());
        let merged = RunSet(runs.0[inputs.clone()].to_vec());
        let rows = MergedRows::new(&merged, Bound::Unbounded, Bound::Unbounded, ScanMode::Copy)?;
        Ok(Self {
            older: RunSet(runs.0[..inputs.start].to_vec()),
            has_oldest: inputs.start == usize::from(merged.0[0].is_merging()),
            inputs,
            writer: RunWriter::new(shelf, file_bytes_max),
            read_bytes_max: rows.read_bytes() + file_bytes_max * READ_FILES_MAX,
            rows,
            dropped_marker_bytes: 0,
        })
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.writer.has_complete_file()
            || self.rows.read_bytes() >= self.read_bytes_max
            || self.rows.next_key().is_none()
    }

    /// Merges about `bytes` of input, or completes the step. Returns the bytes read. Blocks.
    pub(crate) fn advance(&mut self, bytes: u64, yields: bool) -> Result<u64, StoreError> {
        let before = self.rows.read_bytes();
        let mut row = PackedRow::default();
        let mut count = 0_u64;
        while !self.writer.has_complete_file() && self.rows.next(&mut row)? {
            if row.is_removal() && !self.older.may_have(&row.key)? {
                self.dropped_marker_bytes += row.bytes();
            } else {
                self.writer.push(&mut row)?;
            }

            count += 1;
            if count.is_multiple_of(ROWS_PER_TURN) {
                if self.rows.read_bytes() - before >= bytes {
                    break;
                }
                if yields {
                    give_way();
                }
            }
        }
        Ok(self.rows.read_bytes() - before)
    }

    /// Makes the step's output durable. Blocks.
    pub(crate) fn finish(self) -> Result<MergeOutput, StoreError> {
        Ok(MergeOutput {
            inputs: self.inputs,
            has_oldest: self.has_oldest,
            files: self.writer.finish()?,
            floor: self.rows.next_key().map(Bytes::copy_from_slice),
            dropped_bytes: self.dropped_marker_bytes + self.rows.hidden_bytes,
        })
    }
}

/// The result of a step, which no list names yet.
pub(crate) struct MergeOutput {
    inputs: Range<usize>,
    /// Whether the merge includes the oldest run.
    pub(crate) has_oldest: bool,
    pub(crate) files: Vec<Arc<RunFile>>,
    /// The first key that is not merged yet, or `None` after the last step.
    floor: Option<Bytes>,
    dropped_bytes: u64,
}

impl MergeOutput {
    pub(crate) fn is_last(&self) -> bool {
        self.floor.is_none()
    }

    /// Applies the step to the current runs, and returns the files that they no longer need.
    pub(crate) fn apply(&self, RunSet(runs): &mut RunSet) -> Vec<Arc<RunFile>> {
        let mut inputs: Vec<Run> = runs.drain(self.inputs.clone()).collect();
        let continues = inputs[0].is_merging();
        let at = self.inputs.start - usize::from(continues);
        let mut output = if continues { runs.remove(at) } else { Run::default() };
        output.append(&self.files);

        let mut obsolete = Vec::new();
        for input in &mut inputs {
            let passed = self.floor.as_ref().map_or(input.files.len(), |floor| input.seek(floor));
            obsolete.extend_from_slice(&input.files[..passed]);
            input.files = input.files[passed..].into();
            input.floor = self.floor.clone().unwrap_or_default();
            output.garbage_bytes += std::mem::take(&mut input.garbage_bytes);
        }
        output.garbage_bytes = output.garbage_bytes.saturating_sub(self.dropped_bytes);

        if !self.is_last() {
            runs.splice(at..at, [output].into_iter().chain(inputs));
        } else if !output.files.is_empty() {
            // The oldest run hides nothing, so errors of the estimate end here.
            let garbage_bytes = if at == 0 { 0 } else { output.garbage_bytes };
            runs.insert(at, Run { garbage_bytes, ..output });
        }
        obsolete
    }
}
