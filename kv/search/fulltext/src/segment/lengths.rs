//! The number of words that each document has in one field, for BM25's length normalization.
//!
//! A length takes one byte, in Lucene's encoding: exact up to 40, then rounded down by at most an eighth.

use parking_lot::Mutex;
use tantivy::fieldnorm::FieldNormReader;

/// The encoded lengths of one field in one segment. Zero means that the document has no word in the field.
pub(crate) struct Lengths {
    layout: Layout,
    totals: Mutex<Option<CachedTotals>>,
}

/// The number of partition bits of the last query, and the totals of its non-empty partitions.
type CachedTotals = (u8, Vec<(u16, Total)>);

/// A count of documents that have words in a field, and the sum of their lengths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Total {
    pub(crate) docs: u64,
    pub(crate) words: u64,
}

/// Sparse storage keeps a schema-free index with many rare fields from growing with fields times documents.
enum Layout {
    Dense(Vec<u8>),
    Sparse(Vec<(u32, u8)>),
}

impl Lengths {
    /// Encodes the lengths of a segment of `docs` documents. `entries` ascend by doc id.
    pub(super) fn encode(entries: &[(u32, u8)], docs: u32) -> Vec<u8> {
        if entries.len() * 5 < docs as usize {
            return entries
                .iter()
                .flat_map(|&(doc, code)| doc.to_le_bytes().into_iter().chain([code]))
                .collect();
        }
        let mut codes = vec![0; docs as usize];
        entries.iter().for_each(|&(doc, code)| codes[doc as usize] = code);
        codes
    }

    pub(super) fn decode(bytes: &[u8], docs: u32) -> Self {
        let entry = |&[a, b, c, d, code]: &[u8; 5]| (u32::from_le_bytes([a, b, c, d]), code);
        let layout = if bytes.len() == docs as usize {
            Layout::Dense(bytes.to_vec())
        } else {
            Layout::Sparse(bytes.as_chunks().0.iter().map(entry).collect())
        };
        Self { layout, totals: Mutex::default() }
    }

    /// The encoded length of `doc`.
    #[inline]
    pub(crate) fn code(&self, doc: u32) -> u8 {
        match &self.layout {
            Layout::Dense(codes) => codes.get(doc as usize).copied().unwrap_or(0),
            Layout::Sparse(entries) => {
                entries.binary_search_by_key(&doc, |entry| entry.0).map_or(0, |index| entries[index].1)
            }
        }
    }

    /// Calls `visit` with the id and encoded length of each document that has words in the field.
    pub(super) fn for_each(&self, mut visit: impl FnMut(u32, u8)) {
        match &self.layout {
            Layout::Dense(codes) => {
                codes
                    .iter()
                    .zip(0..)
                    .filter(|(code, _)| **code > 0)
                    .for_each(|(&code, doc)| visit(doc, code));
            }
            Layout::Sparse(entries) => entries.iter().for_each(|&(doc, code)| visit(doc, code)),
        }
    }

    /// Adds all documents, even deleted ones, to `totals`, which has an element for each partition.
    ///
    /// Only the first call scans the lengths, and the first after the number of partitions has changed.
    pub(crate) fn add_totals(&self, segment: &super::Segment, partition_bits: u8, totals: &mut [Total]) {
        let scan = || {
            let mut dense = vec![Total::default(); 1 << partition_bits];
            self.for_each(|doc, code| {
                let total = &mut dense[usize::from(segment.partition(doc, partition_bits))];
                total.docs += 1;
                total.words += u64::from(FieldNormReader::id_to_fieldnorm(code));
            });
            (0..=u16::MAX).zip(dense).filter(|(_, total)| total.docs > 0).collect::<Vec<_>>()
        };
        let mut cached = self.totals.lock();
        cached.take_if(|(bits, _)| *bits != partition_bits);
        for &(partition, total) in &cached.get_or_insert_with(|| (partition_bits, scan())).1 {
            totals[usize::from(partition)].docs += total.docs;
            totals[usize::from(partition)].words += total.words;
        }
    }
}
