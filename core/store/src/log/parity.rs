//! The parity page of a log segment, from which recovery repairs one bad block or burst of damage.
//!
//! The page after the one in which the records end holds the XOR of all full pages of records. A group that fills a page
//! overwrites the old parity and appends the new one, in the same write. Readers that know nothing of parity take it for
//! the stale contents of a reused file.
//!
//! The parity has no checksum, and may be torn or absent. A repair counts only if all records then pass their own.
//!
//! Parity repairs any damage within one page, or a burst of up to 2 KiB across two, but not damage in two places. It
//! costs 4 KiB for each group that fills a page.

use super::{
    dictionary::Dictionary,
    record::{self, Seed},
    segment::PAGE_BYTES,
};
use std::ops::Range;

/// The largest record whose pages are all tried. Each try checksums the record, which adds up to seconds at this size.
const SEARCHED_BYTES_MAX: usize = 8 << 20;

/// The running parity of a segment's records.
pub(super) struct Parity {
    page: Vec<u8>,
    /// The records after the last full page.
    pending: Vec<u8>,
}

impl Parity {
    pub(super) fn new(seed: Seed) -> Self {
        // Without a mask, the parity of a single page would be a copy of it, with valid seals.
        let mut page = vec![0; PAGE_BYTES];
        blake3::Hasher::new().update(&seed.0.to_le_bytes()).finalize_xof().fill(&mut page);
        Self { page, pending: Vec::new() }
    }

    /// Adds the segment's next bytes.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        let (head, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - self.pending.len()));
        self.pending.extend_from_slice(head);
        if self.pending.len() < PAGE_BYTES {
            return;
        }

        let (pages, rest) = rest.as_chunks::<PAGE_BYTES>();
        xor(&mut self.page, &self.pending);
        pages.iter().for_each(|page| xor(&mut self.page, page));
        rest.clone_into(&mut self.pending);
    }

    pub(super) fn page(&self) -> &[u8] {
        &self.page
    }

    /// Returns the records after the last full page, which the parity does not cover.
    pub(super) fn pending(&self) -> &[u8] {
        &self.pending
    }
}

/// Repairs `records`, which reach from the first unreadable record in `bytes` through the last seal. Returns the range
/// that may have changed, or `None` if `bytes` are unchanged.
///
/// There is no partial repair: it could make the rest of the damage look like a torn tail.
pub(super) fn repair(
    bytes: &mut [u8],
    codec: (Seed, &Dictionary),
    records: Range<usize>,
) -> Option<Range<usize>> {
    let covered = records.end / PAGE_BYTES * PAGE_BYTES;
    let mut parity = Parity::new(codec.0);
    parity.push(bytes.get(covered + PAGE_BYTES..covered + 2 * PAGE_BYTES)?);
    parity.push(&bytes[..covered]);

    // The syndrome gives the damaged bits, but not their page. The damage begins within the first record.
    let syndrome = parity.page();
    let claimed_bytes = record::syndrome(&bytes[records.clone()], codec).map(|(_, len)| len);
    let searched_bytes = claimed_bytes.filter(|len| *len <= SEARCHED_BYTES_MAX).unwrap_or(PAGE_BYTES);
    let search_start = records.start / PAGE_BYTES * PAGE_BYTES;
    let search_end = covered.min(records.start + searched_bytes);

    for column in [0, burst_start(syndrome)] {
        let errors = [&syndrome[column..], &syndrome[..column]].concat();
        for start in (search_start + column..search_end).step_by(PAGE_BYTES) {
            // Earlier records are intact, and are not verified again.
            let window = start.max(records.start)..covered.min(start + PAGE_BYTES);
            let errors = &errors[window.start - start..window.end - start];

            xor(&mut bytes[window.clone()], errors);
            if is_intact(&bytes[records.clone()], codec) {
                return Some(window);
            }
            xor(&mut bytes[window], errors);
        }
    }
    None
}

/// Returns the offset in its page at which a burst across a page boundary begins: after the longest undamaged run.
fn burst_start(syndrome: &[u8]) -> usize {
    let damaged: Vec<usize> = (0..PAGE_BYTES).filter(|at| syndrome[*at] != 0).collect();
    damaged.windows(2).max_by_key(|pair| pair[1] - pair[0]).map_or(0, |pair| pair[1])
}

fn is_intact(mut records: &[u8], codec: (Seed, &Dictionary)) -> bool {
    let mut scratch = [0; _];
    while let Some(record) = record::read(records, codec, 0, &mut scratch) {
        records = &records[record.bytes..];
    }
    records.is_empty()
}

/// XORs two slices of the same length, by words so that unoptimized builds keep up.
pub(super) fn xor(into: &mut [u8], from: &[u8]) {
    let (into_words, into_rest) = into.as_chunks_mut();
    let (from_words, from_rest) = from.as_chunks();
    for (into, from) in into_words.iter_mut().zip(from_words) {
        *into = (u64::from_ne_bytes(*into) ^ u64::from_ne_bytes(*from)).to_ne_bytes();
    }
    for (into, from) in into_rest.iter_mut().zip(from_rest) {
        *into ^= from;
    }
}
