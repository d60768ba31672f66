//! The segments of a part, with the sum of their rows' digests in each cell.

use super::{
    CELLS, Fault, cell_of,
    files::{CheckedFile, ListedSegment},
};
use bytes::Bytes;
use rondel_fulltext::{Deleted, LiveSegment, Segment, SegmentError};
use std::{ops::Range, sync::Arc};

/// A segment in memory or in a file.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) number: u64,
    pub(super) live: LiveSegment,
    pub(super) storage: Storage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Memory,
    File {
        checksum: u64,
    },
    /// Shared with another generation until a merge has copied it. An open file stays readable after its removal.
    Borrowed,
}

impl Entry {
    pub(super) fn in_memory(number: u64, bytes: Bytes) -> Result<Self, SegmentError> {
        let live =
            LiveSegment { segment: Arc::new(Segment::open(Arc::new(bytes))?), deleted: Arc::default() };
        Ok(Self { number, live, storage: Storage::Memory })
    }

    pub(super) fn in_file(number: u64, file: CheckedFile, deleted: Deleted) -> Result<Self, SegmentError> {
        let storage = Storage::File { checksum: file.checksum() };
        let live =
            LiveSegment { segment: Arc::new(Segment::open(Arc::new(file))?), deleted: Arc::new(deleted) };
        Ok(Self { number, live, storage })
    }

    pub(super) fn live_docs(&self) -> u64 {
        u64::from(self.live.segment.docs()).saturating_sub(self.live.deleted.len() as u64)
    }
}

/// Returns the first document of each row that is not deleted.
pub(super) fn live_rows(live: &LiveSegment) -> impl Iterator<Item = u32> {
    (0..live.segment.docs()).filter(|doc| live.segment.starts_row(*doc) && !live.deleted.contains(*doc))
}

/// The place of a row.
pub(super) struct Location {
    entry: usize,
    docs: Range<u32>,
    pub(super) digest: u64,
}

/// All segments of a part. At most one of them has a live row for a key.
pub(super) struct Segments {
    entries: Vec<Entry>,
    sums: Vec<u64>,
    documents: u64,
}

impl Segments {
    pub(super) fn new() -> Self {
        Self { entries: Vec::new(), sums: vec![0; CELLS], documents: 0 }
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the wrapping sum of the digests of the live rows in a cell.
    pub(super) fn sum(&self, cell: u16) -> u64 {
        self.sums[usize::from(cell)]
    }

    /// Returns the number of documents that a search can find, expired ones included.
    pub(super) fn documents(&self) -> u64 {
        self.documents
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.entries
            .iter()
            .filter(|entry| entry.storage == Storage::Memory)
            .map(|entry| entry.live.segment.bytes())
            .sum()
    }

    pub(super) fn snapshot(&self) -> Arc<[LiveSegment]> {
        self.entries.iter().filter(|entry| entry.live_docs() > 0).map(|entry| entry.live.clone()).collect()
    }

    /// Returns the segments that are files, as the manifest lists them.
    pub(super) fn listed(&self) -> Vec<ListedSegment> {
        let listed = |entry: &Entry| {
            let Storage::File { checksum } = entry.storage else { return None };
            let deleted = entry.live.deleted.to_bytes().to_vec();
            Some(ListedSegment { number: entry.number, checksum, deleted })
        };
        self.entries.iter().filter_map(listed).collect()
    }

    /// Adds a segment whose keys have no live row in another one.
    pub(super) fn add(&mut self, entry: Entry) {
        let LiveSegment { segment, deleted } = &entry.live;
        for doc in (0..segment.docs()).filter(|doc| !deleted.contains(*doc)) {
            self.documents += u64::from(!segment.is_placeholder(doc));
            if segment.starts_row(doc) {
                let sum = &mut self.sums[usize::from(cell_of(segment.position(doc)))];
                *sum = sum.wrapping_add(segment.digest(doc));
            }
        }
        self.entries.push(entry);
    }

    /// Returns the live row of a key. The location is valid until a segment is removed.
    pub(super) fn find(&self, key: &[u8]) -> Result<Option<Location>, SegmentError> {
        for (entry, Entry { live, .. }) in self.entries.iter().enumerate().rev() {
            let docs = live.segment.find(key)?;
            if !docs.is_empty() && !live.deleted.contains(docs.start) {
                return Ok(Some(Location { entry, digest: live.segment.digest(docs.start), docs }));
            }
        }
        Ok(None)
    }

    pub(super) fn delete(&mut self, Location { entry, docs, digest }: Location) {
        let LiveSegment { segment, deleted } = &mut self.entries[entry].live;
        let sum = &mut self.sums[usize::from(cell_of(segment.position(docs.start)))];
        *sum = sum.wrapping_sub(digest);
        for doc in docs {
            self.documents -= u64::from(!segment.is_placeholder(doc));
            Arc::make_mut(deleted).insert(doc);
        }
    }

    /// Replaces the inputs of a merge, as they were when it began, by its output. `None` if they had no live rows.
    pub(super) fn replace(&mut self, inputs: &[Entry], mut output: Option<Entry>) -> Result<(), Fault> {
        let input_of = |entry: &Entry| inputs.iter().find(|input| input.number == entry.number);
        if let Some(Entry { live: merged, .. }) = &mut output {
            // Rows that were replaced during the merge are deleted only in its inputs so far.
            for (now, then) in
                self.entries.iter().filter_map(|entry| Some((&entry.live, &input_of(entry)?.live)))
            {
                if Arc::ptr_eq(&now.deleted, &then.deleted) {
                    continue;
                }
                for doc in live_rows(then).filter(|doc| now.deleted.contains(*doc)) {
                    for doc in merged.segment.find(&then.segment.key(doc)?)? {
                        Arc::make_mut(&mut merged.deleted).insert(doc);
                    }
                }
            }
        }
        self.entries.retain(|entry| input_of(entry).is_none());
        // `find` tries the last segment first, and new ones are the likeliest to have a key.
        self.entries.splice(..0, output);
        Ok(())
    }
}
