//! The copy of a segment's last, partly filled page, which the parity does not cover.
//!
//! The format is `end (8) | last batch (8) | records | checksum (4)`, little-endian. It is masked, so that no release
//! finds seals in it. A copy is written only after its records are synced, so it also proves that they were durable.
//! Later groups leave it true, since they only append, until they overwrite it.
//!
//! Without the copy, a block that goes bad long after the node's last write would pass for a torn tail. Copying in
//! every commit would double the pages that a small group writes. So the log copies after a second, at a clean stop and
//! on leaving a segment, if the disk has room.

use super::{parity::xor, record::Seed, segment::PAGE_BYTES};

/// From the copied page to its copy. This skips the parity page and the next, to which the parity moves. The copy thus
/// outlasts the group that fills its page, whose seal may begin in that page and be lost with it.
const DISTANCE_BYTES: usize = 3 * PAGE_BYTES;
/// The most bytes that padding, parity and copy take after a segment's records.
pub(super) const TRAILER_BYTES_MAX: u64 = (DISTANCE_BYTES + 2 * PAGE_BYTES) as u64;
const HEADER_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 4;

/// The durable end of a segment. Offsets count from the first record.
pub(super) struct TailCopy {
    /// The offset after the last seal.
    pub(super) end: usize,
    /// The last batch before `end`.
    pub(super) last: u64,
    /// The bytes from the last page boundary to `end`.
    pub(super) records: Vec<u8>,
}

impl TailCopy {
    /// Returns the newest intact copy in a segment, if it reaches beyond the offset `after`.
    pub(super) fn find(bytes: &[u8], after: usize, seed: Seed) -> Option<Self> {
        let mask = mask(seed);
        let mut offsets = (after.next_multiple_of(PAGE_BYTES)..bytes.len()).step_by(PAGE_BYTES).rev();
        offsets.find_map(|at| Self::decode(bytes, at, &mask)).filter(|copy| copy.end > after)
    }

    /// Returns the offset at which the copy is stored.
    pub(super) fn offset(&self) -> usize {
        self.end - self.records.len() + DISTANCE_BYTES
    }

    /// Returns whole pages, because a partial write would make the page cache read the rest.
    pub(super) fn encode(&self, seed: Seed) -> Vec<u8> {
        let mut out =
            [&(self.end as u64).to_le_bytes()[..], &self.last.to_le_bytes(), &self.records].concat();
        out.extend(crc32fast::hash(&out).to_le_bytes());

        let len = out.len();
        xor(&mut out, &mask(seed)[..len]);
        out.resize(len.next_multiple_of(PAGE_BYTES), 0);
        out
    }

    fn decode(bytes: &[u8], at: usize, mask: &[u8]) -> Option<Self> {
        // The position rejects almost every page, including the copies from a file's earlier use.
        let end = u64::from_le_bytes(*bytes[at..].first_chunk()?) ^ u64::from_le_bytes(*mask.first_chunk()?);
        let end = usize::try_from(end).ok()?;
        if end / PAGE_BYTES * PAGE_BYTES != at.checked_sub(DISTANCE_BYTES)? {
            return None;
        }

        let len = HEADER_BYTES + end % PAGE_BYTES + CHECKSUM_BYTES;
        let mut plain = bytes.get(at..at + len)?.to_vec();
        xor(&mut plain, &mask[..len]);

        let (checked, checksum) = plain.split_last_chunk()?;
        let (last, records) = checked[8..].split_first_chunk()?;
        let is_intact = crc32fast::hash(checked) == u32::from_le_bytes(*checksum);
        is_intact.then(|| Self { end, last: u64::from_le_bytes(*last), records: records.to_vec() })
    }
}

fn mask(seed: Seed) -> Vec<u8> {
    let mut mask = vec![0; HEADER_BYTES + PAGE_BYTES + CHECKSUM_BYTES];
    blake3::Hasher::new().update(b"tail copy").update(&seed.0.to_le_bytes()).finalize_xof().fill(&mut mask);
    mask
}
