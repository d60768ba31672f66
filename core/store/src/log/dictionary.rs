//! The compression dictionary of a log segment.
//!
//! A small record has little redundancy of its own, but shares most of its key and metadata with other records. Each
//! one is therefore compressed against a sample of the records before its segment, and stays readable on its own.
//!
//! The sample follows both copies of the segment header, as `checksum (4) | length (2) | sample`, little-endian.
//!
//! A compressed record's checksum covers the dictionary too. Otherwise a torn or stale one would expand the record to a
//! row that was never written.

use super::record::Seed;
use bytes::Bytes;

/// The size of a sample. LZ4 indexes it anew for each record, so a larger one costs CPU time.
pub(super) const SAMPLE_BYTES: usize = 1024;

/// A segment's LZ4 dictionary. It is empty if the segment has no compressed records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Dictionary {
    sample: Bytes,
    crc: u32,
}

impl Dictionary {
    /// Creates a dictionary from the end of `recent`.
    pub(super) fn new(recent: &[u8]) -> Self {
        let sample = Bytes::copy_from_slice(&recent[recent.len().saturating_sub(SAMPLE_BYTES)..]);
        Self { crc: crc32fast::hash(&sample), sample }
    }

    pub(super) fn sample(&self) -> &[u8] {
        &self.sample
    }

    /// Returns the seed of compressed records, which makes them invalid with any other dictionary.
    pub(super) fn seed(&self, of_segment: Seed) -> Seed {
        Seed(of_segment.0 ^ self.crc)
    }

    /// Encodes the dictionary. An empty one takes no bytes.
    pub(super) fn encode(&self, of_segment: Seed) -> Vec<u8> {
        if self.sample.is_empty() {
            return Vec::new();
        }
        let len = u16::try_from(self.sample.len()).expect("a sample fits in a page");
        [&self.seed(of_segment).0.to_le_bytes()[..], &len.to_le_bytes(), &self.sample].concat()
    }

    /// Decodes the start of `bytes`. Returns `None` unless it is an intact dictionary of this segment.
    pub(super) fn decode(bytes: &[u8], of_segment: Seed) -> Option<Self> {
        let (checksum, rest) = bytes.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let sample = Bytes::copy_from_slice(rest.get(..usize::from(u16::from_le_bytes(*len)))?);
        let found = Self { crc: crc32fast::hash(&sample), sample };
        (found.seed(of_segment).0.to_le_bytes() == *checksum).then_some(found)
    }
}
