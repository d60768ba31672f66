//! Sequential verification of one segment, for the scrubber.
//!
//! Any error only shortens the part that counts as intact. The scrubber reads the remaining values through their
//! pointers, and that path repairs or reports what is wrong.

use super::{
    record::Body,
    segment::{KeptSegment, RECORDS_AT, SegmentFile},
    walk::SegmentRecords,
};
use crate::{
    row::{self, Row},
    stored::is_of_rows,
};
use rondel_env::{Disk, give_way};

/// Records verified before yielding the CPU.
const RECORDS_PER_TURN: usize = 64;

/// A segment that is being read into memory.
pub(crate) struct SegmentCheck {
    number: u64,
    extent: KeptSegment,
    file: Option<SegmentFile>,
    records: Vec<u8>,
}

impl SegmentCheck {
    pub(crate) fn new(number: u64, extent: KeptSegment) -> Self {
        Self { number, extent, file: None, records: Vec::new() }
    }

    /// Reads up to `bytes_max` further bytes, and returns their number. Blocks.
    pub(crate) fn read(&mut self, disk: &dyn Disk, bytes_max: u64) -> u64 {
        self.file = self.file.take().or_else(|| SegmentFile::open(disk, &self.extent.path).ok());
        let Some(file) = &self.file else { return 0 };
        file.bytes.disable_read_ahead();

        let start = self.records.len();
        let bytes = (self.extent.bytes - start as u64).min(bytes_max);
        self.records.resize(start + usize::try_from(bytes).unwrap_or(0), 0);
        if file.bytes.read_at(RECORDS_AT + start as u64, &mut self.records[start..]).is_err() {
            self.records.truncate(start);
        }
        (self.records.len() - start) as u64
    }

    /// Returns the file offset of the first record that is unreadable, or whose row needs a repair. Blocks.
    pub(crate) fn intact_end(&self) -> u32 {
        self.intact_bytes().and_then(|bytes| u32::try_from(RECORDS_AT + bytes as u64).ok()).unwrap_or(0)
    }

    fn intact_bytes(&self) -> Option<usize> {
        let file = self.file.as_ref()?;
        let header = file.header().ok()?.filter(|header| header.number == self.number)?;
        let dictionary = file.dictionary(&header).ok()?;

        let mut records = SegmentRecords::new(&self.records, (header.seed(), &dictionary), header.first);
        for count in 1_usize.. {
            let Some((at, record)) = records.next() else { break };
            if let Body::Change { key, value: Some(value) } = record.body
                && is_of_rows(key)
                && (Row::is_partial(value) || row::without_checksum(key, value).is_none())
            {
                return Some(at);
            }
            if count % RECORDS_PER_TURN == 0 {
                give_way();
            }
        }
        Some(records.offset())
    }
}
