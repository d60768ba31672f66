//! The two-level index of a run file, and its filters.
//!
//! A *section* is a sequence of blocks of one table. The list of sections stays in memory. Each section's block index
//! is read on demand and cached, so memory limits the speed of lookups but not the size of a store.
//!
//! A block's filter is a 16-bit fingerprint of each of its keys. That gives fewer false positives than a Bloom filter
//! of the same size, and identifies the rows of a corrupt block. The second copy of an index has 16 other bits.

use super::{
    encoding::{Decoder, put_number, put_string},
    packing::PackedRow,
};
use crate::stamp::Stamp;
use std::ops::Range;
use twox_hash::xxhash3_64;

/// The number of copies of a file's indexes.
pub(super) const COPIES: usize = 2;

/// Returns a key's fingerprint for each copy of an index. They are persisted, so the hash must never change.
pub(super) fn fingerprints(key: &[u8]) -> [u16; COPIES] {
    let [a, b, c, d, ..] = xxhash3_64::Hasher::oneshot(key).to_le_bytes();
    [u16::from_le_bytes([a, b]), u16::from_le_bytes([c, d])]
}

/// The summary of a section.
#[derive(Default)]
pub(super) struct Section {
    pub(super) first: Box<[u8]>,
    pub(super) last: Box<[u8]>,
    /// The file offset of the first block.
    pub(super) offset: u64,
    /// The location of the block index, relative to the start of a copy.
    pub(super) index: Range<u64>,
    /// The latest timestamp of any row.
    pub(super) stamp: Stamp,
    /// The size of the rows before compression.
    pub(super) row_bytes: u64,
}

impl Section {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_string(out, &self.first);
        put_string(out, &self.last);
        for number in [self.offset, self.index.start, self.index.end, self.stamp.0.into(), self.row_bytes] {
            put_number(out, number);
        }
    }

    /// Decodes a list of at least one section.
    pub(super) fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let mut input = Decoder(bytes);
        let mut sections = Vec::new();
        while sections.is_empty() || !input.0.is_empty() {
            sections.push(Self {
                first: input.string()?.into(),
                last: input.string()?.into(),
                offset: input.number()?,
                index: input.number()?..input.number()?,
                stamp: Stamp(input.number()?),
                row_bytes: input.number()?,
            });
        }
        Some(sections)
    }
}

/// The block index and filters of a section.
pub(super) struct BlockIndex {
    /// The start of each block, and the end of the last.
    starts: Box<[BlockStart]>,
    bounds: Box<[u8]>,
    fingerprints: Box<[u16]>,
}

/// Where a block starts in `bounds`, in `fingerprints` and in its section.
#[derive(Clone, Copy, Default)]
struct BlockStart {
    bound: u32,
    row: u32,
    offset: u32,
    /// The latest timestamp in the previous block.
    previous_stamp: Stamp,
}

impl BlockIndex {
    /// Appends a block's entry to both copies. `bound` is above all earlier keys, and at most the block's first.
    pub(super) fn encode_entry(copies: &mut [Vec<u8>; COPIES], bound: &[u8], bytes: u64, rows: &[PackedRow]) {
        let stamp = rows.iter().map(|row| row.stamp).max().unwrap_or_default();
        for out in &mut *copies {
            put_string(out, bound);
            for number in [bytes, stamp.0.into(), rows.len() as u64] {
                put_number(out, number);
            }
        }
        for row in rows {
            for (out, fingerprint) in copies.iter_mut().zip(fingerprints(&row.key)) {
                out.extend_from_slice(&fingerprint.to_le_bytes());
            }
        }
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut input = Decoder(bytes);
        let mut starts = vec![BlockStart::default()];
        let mut bounds = Vec::new();
        let mut fingerprints = Vec::with_capacity(bytes.len() / 2);
        let mut offset = 0_u32;
        while starts.len() == 1 || !input.0.is_empty() {
            bounds.extend_from_slice(input.string()?);
            offset = offset.checked_add(input.number()?)?;
            let previous_stamp = Stamp(input.number()?);
            let rows = usize::from(input.number::<u8>()?);
            fingerprints.extend(input.take(2 * rows)?.as_chunks().0.iter().copied().map(u16::from_le_bytes));

            let bound = bounds.len().try_into().ok()?;
            starts.push(BlockStart {
                bound,
                row: fingerprints.len().try_into().ok()?,
                offset,
                previous_stamp,
            });
        }
        Some(Self { starts: starts.into(), bounds: bounds.into(), fingerprints: fingerprints.into() })
    }

    /// Returns the number of blocks.
    pub(super) fn len(&self) -> usize {
        self.starts.len() - 1
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.starts) + self.bounds.len() + size_of_val(&*self.fingerprints)
    }

    /// Returns the lower bound of a block's keys.
    pub(super) fn bound(&self, block: usize) -> &[u8] {
        &self.bounds[self.starts[block].bound as usize..self.starts[block + 1].bound as usize]
    }

    /// Returns the only block that can have `key`.
    pub(super) fn block_of(&self, key: &[u8]) -> usize {
        let mut candidates = 0..self.len();
        while candidates.len() > 1 {
            let middle = candidates.start.midpoint(candidates.end);
            if self.bound(middle) <= key {
                candidates.start = middle;
            } else {
                candidates.end = middle;
            }
        }
        candidates.start
    }

    pub(super) fn filter(&self, block: usize) -> &[u16] {
        &self.fingerprints[self.starts[block].row as usize..self.starts[block + 1].row as usize]
    }

    /// Returns the latest timestamp in a block.
    pub(super) fn stamp(&self, block: usize) -> Stamp {
        self.starts[block + 1].previous_stamp
    }

    /// Returns the file offsets of a block.
    pub(super) fn extent(&self, section: &Section, block: usize) -> Range<u64> {
        let offset = |block: usize| section.offset + u64::from(self.starts[block].offset);
        offset(block)..offset(block + 1)
    }
}
