//! Encodes the log's changes: decides which to compress, and samples them for the next segment's dictionary.

use super::{
    dictionary::{Dictionary, SAMPLE_BYTES},
    record::{self, COMPRESSIBLE_BYTES_MAX, Seed},
};
use crate::memtable::Change;

/// A segment's compressed records expand to at most this multiple of its size, which bounds the memory of recovery and
/// garbage collection.
const EXPANSION_MAX: u64 = 4;

/// The compression state of a log writer.
pub(super) struct Encoder {
    compresses: bool,
    /// The keys and values of the latest small changes.
    recent: Vec<u8>,
    /// Bytes of keys and values that may still be compressed in this segment.
    budget: u64,
}

impl Encoder {
    /// Creates an encoder. It compresses nothing before [`Encoder::begin_segment`].
    pub(super) fn new(compresses: bool) -> Self {
        Self { compresses, recent: Vec::new(), budget: 0 }
    }

    /// Returns the dictionary for a new segment.
    pub(super) fn begin_segment(&mut self, segment_bytes: u64) -> Dictionary {
        self.budget = segment_bytes.saturating_mul(EXPANSION_MAX);
        Dictionary::new(&self.recent)
    }

    /// Keeps the changes so far out of later dictionaries.
    pub(super) fn forget_sample(&mut self) {
        self.recent.clear();
    }

    /// Appends the record of a change of batch `number`.
    pub(super) fn write(
        &mut self,
        out: &mut Vec<u8>,
        (seed, dictionary): (Seed, &Dictionary),
        number: u64,
        change: &Change,
    ) {
        let (key, value) = (&change.0, change.1.as_deref().unwrap_or_default());
        let len = key.len() + value.len();
        if self.compresses && len <= COMPRESSIBLE_BYTES_MAX {
            if self.recent.len() >= 8 * SAMPLE_BYTES {
                self.recent.drain(..self.recent.len() - SAMPLE_BYTES);
            }
            self.recent.extend_from_slice(key);
            self.recent.extend_from_slice(value);
            let joined = &self.recent[self.recent.len() - len..];
            if let Some(left) = self.budget.checked_sub(len as u64)
                && record::write_compressed(out, (seed, dictionary), number, change, joined)
            {
                self.budget = left;
                return;
            }
        }
        record::write_change(out, seed, number, change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn compression_stops_at_the_expansion_limit_of_a_segment() {
        let (mut encoder, change) = (Encoder::new(true), (Bytes::from(vec![7; 500]), None));
        encoder.write(&mut Vec::new(), (Seed(1), &Dictionary::default()), 1, &change);
        let dictionary = encoder.begin_segment(1000);
        let is_compressed = |number: &u64| {
            let mut out = Vec::new();
            encoder.write(&mut out, (Seed(2), &dictionary), *number, &change);
            out.len() < 500
        };
        assert_eq!((2..100).filter(is_compressed).count(), 8);
    }
}
