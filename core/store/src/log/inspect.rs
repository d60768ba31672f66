//! Read-only access to log segments, for offline inspection.

use super::{
    record::{self, Body},
    recovery::io_error,
    segment::{Header, RECORDS_AT, SegmentFile, Segments},
    tail_copy::TailCopy,
    walk::SegmentRecords,
};
use crate::{
    StoreError,
    inspect::{LogRecord, Recorded, place},
};
use rondel_env::Disk;
use std::{ops::ControlFlow, path::Path, sync::Arc};

/// A segment file with its parsed header.
pub(crate) struct InspectedSegment {
    file: SegmentFile,
    header: Option<Header>,
}

/// Where the scan of a segment ended.
pub(crate) struct SegmentEnd {
    /// The offset after the last complete group.
    pub(crate) offset: u64,
    /// The highest batch that any seal or tail copy after `offset` reports as durable.
    pub(crate) claim: Option<u64>,
}

/// All files of a log.
pub(crate) fn segments_of(
    disk: &Arc<dyn Disk>,
    directory: &Path,
) -> Result<Vec<InspectedSegment>, StoreError> {
    let segments =
        Segments::find(Arc::clone(disk), directory, 0, 0, |_| false, |_| true).map_err(io_error)?;
    let inspect = |file: &SegmentFile| {
        Ok(InspectedSegment { header: file.header().map_err(io_error)?, file: file.clone() })
    };
    segments.free().iter().chain(segments.unreadable()).map(inspect).collect()
}

impl InspectedSegment {
    /// Returns the log id and the segment number.
    pub(crate) fn header(&self) -> Option<(u128, u64)> {
        self.header.map(|header| (header.log, header.number))
    }

    /// Returns the number of the segment's first batch.
    pub(crate) fn first(&self) -> u64 {
        self.header.map_or(0, |header| header.first)
    }

    pub(crate) fn path(&self) -> &Path {
        self.file.path()
    }

    pub(crate) fn bytes(&self) -> Result<u64, StoreError> {
        self.file.bytes.len().map_err(io_error)
    }

    /// Returns how many header copies are corrupt. A copy that was never written does not count.
    pub(crate) fn damaged_headers(&self) -> Result<usize, StoreError> {
        self.file.damaged_headers().map_err(io_error)
    }

    /// Passes each record to `seen` until it breaks.
    pub(crate) fn walk(
        &self,
        seen: &mut dyn FnMut(LogRecord) -> ControlFlow<()>,
    ) -> Result<SegmentEnd, StoreError> {
        let Some(header) = self.header else { return Ok(SegmentEnd { offset: 0, claim: None }) };
        let (bytes, seed) = (self.file.records().map_err(io_error)?, header.seed());
        let mut end = 0;
        let dictionary = self.file.dictionary(&header).map_err(io_error)?;
        let mut records = SegmentRecords::new(&bytes, (seed, &dictionary), header.first);
        while let Some((at, found)) = records.next() {
            let recorded = match found.body {
                Body::Change { key, value: Some(value) } | Body::Patch { key, stored: value } => {
                    Recorded::Put { at: place(key), value_bytes: value.len() }
                }
                Body::Change { key, value: None } => Recorded::Removed { at: place(key) },
                Body::Seal { durable } => {
                    end = at + found.bytes;
                    Recorded::Sealed { durable }
                }
            };
            let (segment, offset) = (self.path().to_owned(), RECORDS_AT + at as u64);
            if seen(LogRecord { segment, offset, number: found.number, recorded }).is_break() {
                break;
            }
        }
        let claim = record::greatest_claim(bytes.get(end..).unwrap_or_default(), seed);
        let claim = claim.max(TailCopy::find(&bytes, end, seed).map(|copy| copy.last));
        Ok(SegmentEnd { offset: RECORDS_AT + end as u64, claim })
    }
}
