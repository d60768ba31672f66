//! Blocks: runs of adjacent rows that are compressed together, and stored as one B-tree entry under their last key.
//!
//! A block is `checksum (4) | length (4) | LZ4 data`, little-endian. The checksum covers the B-tree key too, which also
//! serves as the LZ4 dictionary. The data expands to `length` bytes of rows, each `key length | value length | key |
//! value`. A length takes one byte if it is below 255, and is otherwise 255 followed by four bytes.
//!
//! A lookup that falls between two blocks verifies both, so that a corrupt key never makes a row look absent.

use lz4_flex::block::{compress_into_with_dict, decompress_with_dict, get_maximum_output_size};

/// Bytes of rows per block, unless it has only one row. A lookup expands a whole block, and a page holds several.
const BLOCK_BYTES_MAX: usize = 2048;
const HEADER_BYTES: usize = 8;
/// Introduces a length of four bytes.
const LONG: u8 = u8::MAX;

/// Appends a row to the uncompressed rows of a block.
pub(super) fn push_row(rows: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    for len in [key.len(), value.len()] {
        let short = u8::try_from(len).unwrap_or(LONG);
        rows.push(short);
        if short == LONG {
            rows.extend_from_slice(&length(len));
        }
    }
    rows.extend_from_slice(key);
    rows.extend_from_slice(value);
}

/// Splits off the first row. Returns its key, its value and the remaining rows.
pub(super) fn split_row(rows: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (key_len, rest) = split_length(rows)?;
    let (value_len, rest) = split_length(rest)?;
    let (key, rest) = rest.split_at_checked(key_len)?;
    let (value, rest) = rest.split_at_checked(value_len)?;
    Some((key, value, rest))
}

/// Splits rows at `key`. Returns the rows before it, its value if it is there, and the rows after it.
pub(super) fn split_at_key<'a>(rows: &'a [u8], key: &[u8]) -> (&'a [u8], Option<&'a [u8]>, &'a [u8]) {
    let mut rest = rows;
    loop {
        let before = &rows[..rows.len() - rest.len()];
        match split_row(rest) {
            Some((own, _, after)) if own < key => rest = after,
            Some((own, value, after)) if own == key => return (before, Some(value), after),
            _ => return (before, None, rest),
        }
    }
}

/// Divides rows into blocks of similar sizes. Yields the last key and the rows of each.
pub(super) fn divide(mut rows: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (mut last, _, mut rest) = split_row(rows)?;
        let even = rows.len() / rows.len().div_ceil(BLOCK_BYTES_MAX);
        while rows.len() - rest.len() < even
            && let Some((key, _, after)) = split_row(rest)
            && rows.len() - after.len() <= BLOCK_BYTES_MAX
        {
            (last, rest) = (key, after);
        }
        let block = &rows[..rows.len() - rest.len()];
        rows = rest;
        Some((last, block))
    })
}

/// Compresses the rows of one block, whose last key is `last`.
pub(super) fn encode(last: &[u8], rows: &[u8]) -> Vec<u8> {
    let mut out = vec![0; HEADER_BYTES + get_maximum_output_size(rows.len())];
    let len =
        compress_into_with_dict(rows, &mut out[HEADER_BYTES..], last).expect("the buffer fits any output");
    out.truncate(HEADER_BYTES + len);
    out[4..HEADER_BYTES].copy_from_slice(&length(rows.len()));
    let checksum = checksum(last, &out[4..]);
    out[..4].copy_from_slice(&checksum);
    out
}

/// Verifies a block and returns its rows.
pub(super) fn decode(last: &[u8], block: &[u8]) -> Result<Vec<u8>, redb::Error> {
    let (len, data) = verify(last, block)?.split_first_chunk().ok_or_else(corrupt)?;
    decompress_with_dict(data, u32::from_le_bytes(*len) as usize, last).map_err(|_| corrupt())
}

/// Verifies a block, and returns the bytes after its checksum.
pub(super) fn verify<'a>(last: &[u8], block: &'a [u8]) -> Result<&'a [u8], redb::Error> {
    let verified = block.split_first_chunk().filter(|(sum, rest)| **sum == checksum(last, rest));
    verified.map(|(_, rest)| rest).ok_or_else(corrupt)
}

fn corrupt() -> redb::Error {
    redb::Error::Corrupted("the checksum of a block does not match".to_owned())
}

fn checksum(last: &[u8], rest: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(last);
    hasher.update(rest);
    hasher.finalize().to_le_bytes()
}

fn length(len: usize) -> [u8; 4] {
    u32::try_from(len).expect("a row is far below 4 GiB").to_le_bytes()
}

fn split_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match bytes.split_first()? {
        (&LONG, rest) => {
            rest.split_first_chunk().map(|(len, rest)| (u32::from_le_bytes(*len) as usize, rest))
        }
        (&len, rest) => Some((len.into(), rest)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_env::Rng;

    #[test]
    fn a_block_of_format_5_decodes() {
        // Three literals, a match of four bytes in the dictionary, and five literals.
        let checked = b"\x0c\0\0\0\x30\x05\x05a\x07\0\x50value";
        let checksum = crc32fast::hash(&[&b"a key"[..], checked].concat()).to_le_bytes();
        let rows = decode(b"a key", &[&checksum[..], checked].concat()).unwrap();
        assert_eq!(split_row(&rows), Some((&b"a key"[..], &b"value"[..], &[][..])));
    }

    #[test]
    fn a_flipped_bit_in_a_block_or_its_key_is_detected() {
        let mut rows = Vec::new();
        (0..10).for_each(|number| push_row(&mut rows, format!("key {number}").as_bytes(), b"a value"));
        let stored = [&b"key 9"[..], &encode(b"key 9", &rows)].concat();
        assert_eq!(decode(&stored[..5], &stored[5..]).unwrap(), rows);
        for bit in 0..stored.len() * 8 {
            let mut stored = stored.clone();
            stored[bit / 8] ^= 1 << (bit % 8);
            decode(&stored[..5], &stored[5..]).unwrap_err();
        }
    }

    #[test]
    fn random_bytes_are_no_block_and_split_within_their_bounds() {
        let mut rng = Rng::from_seed(1);
        for _ in 0..5_000 {
            let bytes: Vec<u8> = (0..rng.index(40)).map(|_| [0, 1, 3, LONG][rng.index(4)]).collect();
            decode(b"key", &bytes).unwrap_err();
            let (before, _, after) = split_at_key(&bytes, &[1]);
            assert!(bytes.starts_with(before) && bytes.ends_with(after));
        }
    }
}
