//! The records of a segment in memory, as recovery reads them: past bad sectors, and with repairs written back.

use super::{
    dictionary::Dictionary,
    parity,
    record::{self, Seed},
    segment::{PAGE_BYTES, RECORDS_AT, SegmentFile},
    tail_copy::TailCopy,
};
use crate::reading::{is_of_place, reading};
use std::{collections::BTreeSet, io, ops::Range};

/// After this many bad pages the rest of a segment counts as unreadable, since each may take the disk seconds. It exceeds
/// a record of ZFS, which fails as a whole.
const BAD_PAGES_MAX: usize = 48;
/// Stands in for unreadable bytes. Zeroes would complete a seal that ends in a bad page, which can't then be rewritten.
const FILLER: u8 = 0xa5;

/// Everything after a segment's header. Offsets count from the first record.
pub(super) struct SegmentImage<'a> {
    file: &'a SegmentFile,
    /// Unreadable pages are filled with [`FILLER`].
    pub(super) bytes: Vec<u8>,
    /// The indexes of the unreadable pages, in order.
    bad_pages: Vec<usize>,
    /// The indexes of the pages that are repaired in `bytes`, but not yet in the file.
    repaired_pages: BTreeSet<usize>,
}

impl<'a> SegmentImage<'a> {
    pub(super) fn read(file: &'a SegmentFile) -> io::Result<Self> {
        match file.records() {
            Err(error) if is_of_place(&error) => Self::read_by_page(file),
            bytes => Ok(Self { file, bytes: bytes?, bad_pages: Vec::new(), repaired_pages: BTreeSet::new() }),
        }
    }

    fn read_by_page(file: &'a SegmentFile) -> io::Result<Self> {
        let len = file.bytes.len()?.saturating_sub(RECORDS_AT);
        let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
        let mut bad_pages = Vec::new();

        for (index, page) in bytes.chunks_mut(PAGE_BYTES).enumerate() {
            if bad_pages.len() < BAD_PAGES_MAX {
                match reading(|| file.bytes.read_at(RECORDS_AT + (index * PAGE_BYTES) as u64, page)) {
                    Ok(()) => continue,
                    Err(error) if is_of_place(&error) => {}
                    Err(error) => return Err(error),
                }
            }
            page.fill(FILLER);
            bad_pages.push(index);
        }

        if !bad_pages.is_empty() {
            tracing::error!(file = %file.path().display(), "the log has unreadable sectors; the disk may be failing");
        }
        Ok(Self { file, bytes, bad_pages, repaired_pages: BTreeSet::new() })
    }

    /// Repairs `records` in memory, as [`parity::repair`] does. Returns whether it could.
    pub(super) fn repair(&mut self, codec: (Seed, &Dictionary), records: Range<usize>) -> bool {
        let Some(changed) = parity::repair(&mut self.bytes, codec, records) else { return false };

        self.repaired_pages.extend(changed.start / PAGE_BYTES..changed.end.div_ceil(PAGE_BYTES));
        true
    }

    /// Restores the records of `copy` in memory.
    pub(super) fn restore(&mut self, copy: &TailCopy) {
        let records = &mut self.bytes[copy.end - copy.records.len()..copy.end];
        if *records != *copy.records {
            records.copy_from_slice(&copy.records);
            self.repaired_pages.insert(copy.end / PAGE_BYTES);
        }
    }

    /// Writes the repaired pages to the file, without a sync. Returns whether there were any.
    pub(super) fn write_repairs(&mut self) -> io::Result<bool> {
        if self.repaired_pages.is_empty() {
            return Ok(false);
        }

        while let Some(page) = self.repaired_pages.pop_first() {
            self.rewrite(page)?;
        }
        tracing::error!(file = %self.file.path().display(), "repaired a block of the log; the disk may be failing");
        Ok(true)
    }

    /// Returns whether the disk could read the page of the offset `at`.
    pub(super) fn is_readable(&self, at: usize) -> bool {
        !self.bad_pages.contains(&(at / PAGE_BYTES))
    }

    /// Rewrites the unreadable pages before `end`, up to which all records have passed their checksums. A page that
    /// equals the filler needs no repair, but must still become readable.
    pub(super) fn remap_before(&mut self, end: usize) -> io::Result<()> {
        while let Some(&page) = self.bad_pages.first()
            && (page + 1) * PAGE_BYTES <= end
        {
            self.rewrite(page)?;
            self.file.bytes.sync()?;
        }
        Ok(())
    }

    /// Returns whether unreadable pages may hide groups after `end`. They can't if the last group's padding follows it.
    pub(super) fn may_hide_groups(&self, end: usize) -> bool {
        let padding = end..(end + record::HEADER_BYTES).next_multiple_of(PAGE_BYTES);
        let Some(page) = self.bad_pages.iter().find(|page| **page >= end / PAGE_BYTES) else { return false };
        page * PAGE_BYTES < padding.end || self.bytes[padding].iter().any(|byte| *byte != 0)
    }

    /// Writes a whole page, which makes the disk remap a bad sector. A partial write would have to read it.
    fn rewrite(&mut self, page: usize) -> io::Result<()> {
        let start = page * PAGE_BYTES;
        self.file.bytes.write_at(RECORDS_AT + start as u64, &self.bytes[start..start + PAGE_BYTES])?;
        self.bad_pages.retain(|bad| *bad != page);
        Ok(())
    }
}
