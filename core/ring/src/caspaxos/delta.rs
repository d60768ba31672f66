//! Binary deltas: a value, expressed by its differences from a base that the reader has.
//!
//! A delta is `length | checksum (8) | length of the edits, or 0 | edits`, and the edits are compressed with LZ4 unless that
//! length is 0. An edit is `literal length | seek | copy length | literal`. Numbers are LEB128, and the seek is zigzag-coded.
//! The reader appends the literal, skips as many bytes of the base, seeks, and copies from there.
//!
//! A short literal without a seek is stored as its bytewise difference from the base. An insertion into an archive changes all
//! relative pointers across it by the same amount, so their edits repeat, and compress.

use bytes::{Buf, BufMut};
use twox_hash::xxhash3_64;

/// A smaller value is sent whole.
pub const VALUE_BYTES_MIN: usize = 512;
/// The most that a delta may expand to.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// The size of the base's blocks, by which a moved part is found.
const BLOCK_BYTES: usize = 8;
/// A shorter match costs more as a copy than as a literal.
const COPY_BYTES_MIN: usize = 6;
const DIFFERENCE_BYTES_MAX: usize = 4;
/// How far ahead two alignments are compared.
const WINDOW_BYTES: usize = 64;
const COMPRESSED_FROM_BYTES: usize = 48;
/// The most blocks in an index, which then takes 4 MiB. A larger base is sampled.
const INDEXED_BLOCKS_MAX: usize = 1 << 19;

/// Returns the delta from `base` to `value`, unless it would exceed half of the value.
pub fn diff(base: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    let edits = Differ { base, value, blocks: None, edits: Vec::new(), written: 0, cursor: 0 }.run()?;
    let compressed = (edits.len() >= COMPRESSED_FROM_BYTES).then(|| lz4_flex::block::compress(&edits));
    let compressed = compressed.filter(|compressed| compressed.len() < edits.len());

    let mut delta = Vec::new();
    put_number(&mut delta, value.len());
    delta.put_u64_le(xxhash3_64::Hasher::oneshot(value));
    put_number(&mut delta, if compressed.is_some() { edits.len() } else { 0 });
    delta.extend(compressed.unwrap_or(edits));
    (delta.len() <= value.len() / 2).then_some(delta)
}

/// Returns the value of a delta, or `None` if the delta is malformed or has another base.
pub fn apply(base: &[u8], mut delta: &[u8]) -> Option<Vec<u8>> {
    let value_bytes = take_number(&mut delta).filter(|bytes| *bytes <= VALUE_BYTES_MAX)?;
    let checksum = delta.try_get_u64_le().ok()?;
    let decompressed;
    let mut edits = match take_number(&mut delta).filter(|bytes| *bytes <= value_bytes)? {
        0 => delta,
        edit_bytes => {
            decompressed = lz4_flex::block::decompress(delta, edit_bytes).ok()?;
            &decompressed[..]
        }
    };

    let mut value = Vec::with_capacity(value_bytes);
    let mut cursor: usize = 0;
    while !edits.is_empty() && value.len() <= value_bytes {
        let literal_bytes = take_number(&mut edits)?;
        let seek = take_number(&mut edits)?;
        let copy_bytes = take_number(&mut edits)?;
        let literal = edits.split_off(..literal_bytes)?;

        match is_difference(literal_bytes, seek) {
            true => {
                value.extend((cursor..).zip(literal).map(|(at, byte)| byte.wrapping_add(byte_at(base, at))))
            }
            false => value.extend_from_slice(literal),
        }
        let aligned = cursor + literal_bytes;
        let from =
            if seek % 2 == 0 { aligned.checked_add(seek / 2)? } else { aligned.checked_sub(seek / 2 + 1)? };
        cursor = from.checked_add(copy_bytes)?;
        value.extend_from_slice(base.get(from..cursor)?);
    }
    (value.len() == value_bytes && xxhash3_64::Hasher::oneshot(&value) == checksum).then_some(value)
}

/// Returns the length of a delta's value.
pub fn value_bytes(mut delta: &[u8]) -> Option<usize> {
    take_number(&mut delta)
}

struct Differ<'a> {
    base: &'a [u8],
    value: &'a [u8],
    /// Built at the first change that is more than a few bytes in place.
    blocks: Option<BlockIndex>,
    edits: Vec<u8>,
    /// The bytes of the value that the edits cover.
    written: usize,
    /// The end of the last copy in the base.
    cursor: usize,
}

impl Differ<'_> {
    fn run(mut self) -> Option<Vec<u8>> {
        let mut at = 0;
        while at < self.value.len() {
            let gap = at - self.written;
            if self.edits.len() + gap > self.value.len() / 4 * 3 {
                return None;
            }

            let aligned = self.cursor + gap;
            if self.matching(at, aligned) >= COPY_BYTES_MIN {
                at = self.copy(at, aligned);
            } else if let Some(moved) = (gap >= 2).then(|| self.find_moved(at, aligned)).flatten() {
                at = self.copy(at, moved);
            } else {
                // New data is crossed in growing steps. They are odd, so that they meet every phase of the blocks.
                at += (gap / 256) | 1;
            }
        }

        if self.written < self.value.len() {
            self.push_edit(self.value.len(), 0, 0);
        }
        (self.edits.len() <= self.value.len()).then_some(self.edits)
    }

    /// Returns a place in the base that continues the value better than `aligned` does.
    fn find_moved(&mut self, at: usize, aligned: usize) -> Option<usize> {
        let block = self.value.get(at..)?.first_chunk()?;
        let found = self.blocks.get_or_insert_with(|| BlockIndex::of(self.base)).get(block);
        let is_better = self.matching(at, found) >= BLOCK_BYTES
            && self.similarity(at, found) > self.similarity(at, aligned) + DIFFERENCE_BYTES_MAX;
        is_better.then_some(found)
    }

    /// Adds the edit for a match, extended in both directions, and returns its end in the value.
    fn copy(&mut self, at: usize, from: usize) -> usize {
        let before = self.value[self.written..at].iter().rev().zip(self.base[..from].iter().rev());
        let earlier = before.take_while(|(own, other)| own == other).count();
        self.push_edit(at - earlier, from - earlier, earlier + self.matching(at, from));
        self.written
    }

    fn push_edit(&mut self, at: usize, from: usize, copy_bytes: usize) {
        let literal = &self.value[self.written..at];
        let aligned = self.cursor + literal.len();
        let seek = if from >= aligned { 2 * (from - aligned) } else { 2 * (aligned - from) - 1 };
        for number in [literal.len(), seek, copy_bytes] {
            put_number(&mut self.edits, number);
        }

        let differences =
            (self.cursor..).zip(literal).map(|(at, byte)| byte.wrapping_sub(byte_at(self.base, at)));
        match is_difference(literal.len(), seek) {
            true => self.edits.extend(differences),
            false => self.edits.extend_from_slice(literal),
        }
        self.written = at + copy_bytes;
        self.cursor = from + copy_bytes;
    }

    /// Returns the length of the match between the value at `at` and the base at `from`.
    fn matching(&self, at: usize, from: usize) -> usize {
        let value = &self.value[at..];
        let base = self.base.get(from..).unwrap_or_default();
        let chunks = value.as_chunks::<32>().0.iter().zip(base.as_chunks::<32>().0);
        let whole = 32 * chunks.take_while(|(own, other)| own == other).count();
        whole + value[whole..].iter().zip(&base[whole..]).take_while(|(own, other)| own == other).count()
    }

    fn similarity(&self, at: usize, from: usize) -> usize {
        let pairs = self.value[at..].iter().zip(self.base.get(from..).unwrap_or_default());
        pairs.take(WINDOW_BYTES).filter(|(own, other)| own == other).count()
    }
}

/// A direct-mapped table of the numbers of a base's blocks. Of equal blocks it has the first.
struct BlockIndex(Vec<u32>);

impl BlockIndex {
    fn of(base: &[u8]) -> Self {
        let blocks = base.as_chunks().0;
        let sample = blocks.iter().enumerate().step_by(blocks.len().div_ceil(INDEXED_BLOCKS_MAX).max(1));

        let mut index = Self(vec![0; (2 * sample.len()).next_power_of_two()]);
        for (number, block) in sample.rev() {
            let slot = index.slot(block);
            index.0[slot] = u32::try_from(number).unwrap_or(0);
        }
        index
    }

    /// Returns the offset of a block that may be equal.
    fn get(&self, block: &[u8; BLOCK_BYTES]) -> usize {
        self.0[self.slot(block)] as usize * BLOCK_BYTES
    }

    fn slot(&self, block: &[u8; BLOCK_BYTES]) -> usize {
        let product = u64::from_le_bytes(*block).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        usize::try_from(product.unbounded_shr(u64::BITS - self.0.len().ilog2())).unwrap_or(0)
    }
}

fn is_difference(literal_bytes: usize, seek: usize) -> bool {
    seek == 0 && literal_bytes <= DIFFERENCE_BYTES_MAX
}

fn byte_at(base: &[u8], at: usize) -> u8 {
    base.get(at).copied().unwrap_or(0)
}

fn put_number(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

fn take_number(input: &mut &[u8]) -> Option<usize> {
    let mut number = 0;
    for shift in [0, 7, 14, 21] {
        let byte = input.try_get_u8().ok()?;
        number |= usize::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_proto::Wire as _;

    fn noise(rng: &mut fastrand::Rng, bytes: usize) -> Vec<u8> {
        (0..bytes).map(|_| rng.u8(..)).collect()
    }

    #[track_caller]
    fn delta_bytes(base: &[u8], value: &[u8]) -> usize {
        let delta = diff(base, value).unwrap();
        assert!(apply(base, &delta).unwrap() == value);
        delta.len()
    }

    #[test]
    fn a_delta_has_the_size_of_the_change() {
        let mut rng = fastrand::Rng::with_seed(1);
        let base = noise(&mut rng, 200_000);
        let new = noise(&mut rng, 1_000);

        assert!(delta_bytes(&base, &base) < 20);
        assert!(delta_bytes(&base, &[&base[..777], &[1], &base[778..]].concat()) < 30);
        assert!(delta_bytes(&base, &[&base[..777], &new, &base[777..]].concat()) < 1_040);
        assert!(delta_bytes(&base, &[&base[150_001..], &base[3..], &base[..]].concat()) < 50);
        assert_eq!(diff(&base, &noise(&mut rng, 200_000)), None);
    }

    #[test]
    fn a_sampled_index_finds_what_has_moved_at_the_end_of_a_large_base() {
        let mut base = vec![0; 3 * INDEXED_BLOCKS_MAX * BLOCK_BYTES];
        fastrand::Rng::with_seed(1).fill(&mut base);
        let (head, tail) = base.split_at(base.len() - 100_003);

        assert_eq!(BlockIndex::of(&base).0.len(), 2 * INDEXED_BLOCKS_MAX);
        assert!(delta_bytes(&base, &[tail, head].concat()) < 100);
    }

    #[test]
    fn the_pointers_of_an_archive_that_has_shifted_cost_little() {
        let mut rng = fastrand::Rng::with_seed(1);
        let entries: Vec<(u128, Vec<u8>)> =
            (0..10_000).map(|_| (rng.u128(..), noise(&mut rng, 20))).collect();
        let archive = |from: usize, to: usize| entries[from..to].to_vec().encode();

        let base = archive(0, 9_999);
        assert!(delta_bytes(&base, &archive(0, 10_000)) < base.len() / 40);
        assert!(delta_bytes(&base, &archive(64, 9_999)) < base.len() / 40);
    }

    #[test]
    fn random_changes_are_reproduced_and_damaged_deltas_are_refused() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut deltas = 0;
        for _ in 0..2_000 {
            let alphabet = rng.u8(1..);
            let base: Vec<u8> = (0..rng.usize(..2_000)).map(|_| rng.u8(..=alphabet)).collect();
            let mut value = base.clone();
            for _ in 0..rng.usize(..8) {
                let from = rng.usize(..=value.len());
                let to = value.len().min(from + rng.usize(..20));
                let inserted = rng.usize(..20);
                value.splice(from..to, noise(&mut rng, inserted));
            }

            let Some(mut delta) = diff(&base, &value) else { continue };
            deltas += 1;
            assert_eq!(apply(&base, &delta).as_ref(), Some(&value));
            assert_eq!(apply(&noise(&mut rng, base.len()), &delta), None);

            let at = rng.usize(..delta.len());
            delta[at] = rng.u8(..);
            assert!(apply(&base, &delta).is_none_or(|applied| applied == value));
        }
        assert!(deltas > 1_500, "{deltas}");
    }

    #[test]
    fn a_stored_delta_keeps_its_meaning() {
        let value = b"world, Hello!";
        let checksum = xxhash3_64::Hasher::oneshot(value).to_le_bytes();
        let edits: [&[u8]; 4] = [&[0, 12, 5], &[2, 25, 0], b", ", &[1, 0, 4, 0xE0, 1, 11, 0, b'!']];
        let delta = [&[13][..], &checksum, &[0], &edits.concat()].concat();
        assert_eq!(apply(b"hello world", &delta).unwrap(), value);
    }
}
