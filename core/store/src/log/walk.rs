//! Iteration over the records of one log segment.

use super::{
    dictionary::Dictionary,
    record::{self, Body, Record, Scratch, Seed},
};

/// Yields records up to the first that is unreadable or out of sequence. Batch numbers are consecutive, and each group
/// ends in a seal.
pub(super) struct SegmentRecords<'a> {
    bytes: &'a [u8],
    codec: (Seed, &'a Dictionary),
    scratch: Scratch,
    at: usize,
    /// The batch of the previous record.
    number: u64,
    /// Whether records have come since the last seal.
    open: bool,
}

impl<'a> SegmentRecords<'a> {
    /// Iterates over `bytes`, the data after a segment header whose first batch is `first`.
    pub(super) fn new(bytes: &'a [u8], codec: (Seed, &'a Dictionary), first: u64) -> Self {
        Self { bytes, codec, scratch: [0; _], at: 0, number: first.saturating_sub(1), open: false }
    }

    /// Starts at `offset` instead, where the group with the first batch begins.
    pub(super) fn starting_at(self, offset: usize) -> Self {
        Self { at: offset, ..self }
    }

    /// Returns the offset after the last record that was read.
    pub(super) fn offset(&self) -> usize {
        self.at
    }

    /// Returns the next record and its offset.
    pub(super) fn next(&mut self) -> Option<(usize, Record<'_>)> {
        let record = record::read(self.bytes.get(self.at..)?, self.codec, self.number, &mut self.scratch)?;
        let goes_on = self.open && record.number == self.number;
        let follows = match record.body {
            Body::Change { .. } | Body::Patch { .. } => goes_on || record.number == self.number + 1,
            Body::Seal { .. } => goes_on,
        };
        if !follows {
            return None;
        }
        let at = self.at;
        self.at += record.bytes;
        self.number = record.number;
        self.open = !matches!(record.body, Body::Seal { .. });
        Some((at, record))
    }
}
