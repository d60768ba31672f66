//! Patches: the stored form of a row whose base is already in the value log.
//!
//! The body of a row with a tail is `base | tail | tail length (4)`. A patch is `base length (4)` followed by the row
//! without its base. It is stored beside a value pointer to an earlier, whole version of the row that has the same base.
//! Each patch replaces the previous one, so a read needs one log record. The row's checksum covers the reassembled row.
//!
//! A patch keeps its base's segment alive, until garbage collection writes the row whole.

use crate::row::{self, RowTag, Share};
use bytes::Bytes;
use std::ops::Range;

/// A patch, as a log record or a data file holds it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patch<'a>(pub(crate) &'a [u8]);

impl<'a> Patch<'a> {
    /// Encodes the patch of a row whose base is at `base`.
    pub(crate) fn encode(row: &[u8], base: Range<usize>) -> Option<Bytes> {
        let base_bytes = u32::try_from(base.len()).ok()?.to_le_bytes();
        Some([&base_bytes, &row[..base.start], &row[base.end..]].concat().into())
    }

    /// Reassembles the row from the earlier version. If either is malformed, the result fails its checksum.
    pub(crate) fn apply(self, earlier: &[u8]) -> Bytes {
        let reassemble = || {
            let (_, rest) = self.split();
            let (header, tail) = rest.split_at_checked(row::body_offset(rest)?)?;
            Some([header, &earlier[base_of(earlier)?], tail].concat().into())
        };
        reassemble().unwrap_or_default()
    }

    /// Returns the row's contribution to its hash tree leaf.
    pub(crate) fn share(self) -> Share {
        Share::of(self.split().1)
    }

    /// Returns the length of the reassembled row.
    pub(crate) fn row_bytes(self) -> u64 {
        let (base_bytes, rest) = self.split();
        u64::from(base_bytes) + rest.len() as u64
    }

    fn split(self) -> (u32, &'a [u8]) {
        self.0.split_first_chunk().map_or((0, &[]), |(len, rest)| (u32::from_le_bytes(*len), rest))
    }
}

/// Returns the row, given the value at its pointer and its patch, if it has one.
pub(crate) fn patched(value: Bytes, patch: Option<&Bytes>) -> Bytes {
    match patch {
        Some(patch) => Patch(patch).apply(&value),
        None => value,
    }
}

/// Returns where the base is in an encoded row, if the row has a tail.
pub(crate) fn base_of(row: &[u8]) -> Option<Range<usize>> {
    if row.first() != Some(&RowTag::ITEM_WITH_TAIL.number()) {
        return None;
    }

    let start = row::body_offset(row)?;
    let (base, _) = split_body(row.get(start..)?)?;
    Some(start..start + base.len())
}

/// Splits the body of a row with a tail into base and tail.
pub(crate) fn split_body(body: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, tail_bytes) = body.split_last_chunk()?;
    rest.split_at_checked(rest.len().checked_sub(u32::from_le_bytes(*tail_bytes) as usize)?)
}
