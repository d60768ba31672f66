//! The log record format: `checksum (4) | length (4) | number (8) | kind (1) | body (length)`, little-endian.
//!
//! A record is either a physical write of one row or a seal, the commit record that ends a group commit. Recovery
//! ignores a group without a seal. Checksums are seeded per segment, so stale records in a reused file are invalid: the
//! CRC-32 of the same bytes always differs between two seeds.
//!
//! A compressed change is `checksum (4) | fields (4) | LZ4 data`, and expands to the key followed by the value. From the
//! lowest bit, the fields are the lengths of the data and of the key and the low bits of the batch number (10 bits each),
//! whether there is a value, and a set bit that no plain record's length has.

use super::{bases::Patches, dictionary::Dictionary};
use crate::memtable::Change;
use bytes::Bytes;
use lz4_flex::block::{compress_into_with_dict, decompress_into_with_dict, get_maximum_output_size};

/// Bytes before a record's body.
pub(super) const HEADER_BYTES: usize = 17;
const SEAL_BYTES: usize = HEADER_BYTES + 8;

const PUT: u8 = 1;
const REMOVE: u8 = 2;
const SEAL: u8 = 3;
const PATCH: u8 = 4;

/// The most bytes of key and value in a compressed record.
pub(super) const COMPRESSIBLE_BYTES_MAX: usize = 1023;
const FIELD_MASK: u64 = COMPRESSIBLE_BYTES_MAX as u64;
const COMPRESSED: u32 = 1 << 31;
const HAS_VALUE: u32 = 1 << 30;

/// The initial CRC value for a segment's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Seed(pub(super) u32);

impl Seed {
    /// Derives the seed from the log id and the segment number, which is never reused.
    pub(super) fn new(log: u128, segment: u64) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&log.to_le_bytes());
        hasher.update(&segment.to_le_bytes());
        Self(hasher.finalize())
    }

    /// Fills in the checksum of a record.
    fn sign(self, record: &mut [u8]) {
        let checksum = self.checksum(&record[4..]);
        record[..4].copy_from_slice(&checksum.to_le_bytes());
    }

    fn checksum(self, bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(bytes);
        hasher.finalize()
    }
}

/// The content of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Body<'a> {
    /// The row's new value, or `None` for a removal.
    Change { key: &'a [u8], value: Option<&'a [u8]> },
    /// The row's new value as a value pointer and a patch, encoded as in a data file.
    Patch { key: &'a [u8], stored: &'a [u8] },
    /// The end of a group. All batches up to `durable` were durable when it was written.
    Seal { durable: u64 },
}

/// The buffer into which a compressed record is expanded.
pub(super) type Scratch = [u8; COMPRESSIBLE_BYTES_MAX];

/// A record that borrows from its buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record<'a> {
    /// The batch number. For a seal, the last batch of its group.
    pub(super) number: u64,
    pub(super) body: Body<'a>,
    /// The encoded size of the record.
    pub(super) bytes: usize,
}

/// Appends the uncompressed record of a change.
pub(super) fn write_change(out: &mut Vec<u8>, seed: Seed, number: u64, (key, value): &Change) {
    let key_len = u32::try_from(key.len()).expect("a key is far below 4 GiB");
    let value_len = value.as_ref().map_or(0, Bytes::len);
    let kind = if value.is_some() { PUT } else { REMOVE };
    write(out, seed, number, kind, 4 + key.len() + value_len, |out| {
        out.extend_from_slice(&key_len.to_le_bytes());
        out.extend_from_slice(key);
        out.extend_from_slice(value.as_deref().unwrap_or_default());
    });
}

/// Appends the uncompressed record of a put, except for its value, which must follow it in the file.
pub(super) fn write_put_prefix(out: &mut Vec<u8>, seed: Seed, number: u64, key: &[u8], value: &[u8]) {
    let start = out.len();
    let key_len = u32::try_from(key.len()).expect("a key is far below 4 GiB");
    write(out, seed, number, PUT, 4 + key.len() + value.len(), |out| {
        out.extend_from_slice(&key_len.to_le_bytes());
        out.extend_from_slice(key);
    });

    // The CRC of a prefix is the initial value for the CRC of the rest.
    let checksum = out[start..].first_chunk_mut().expect("a record starts with its checksum");
    *checksum = Seed(u32::from_le_bytes(*checksum)).checksum(value).to_le_bytes();
}

/// Appends the compressed record of a change, whose key and value are `joined`. Returns `false`, and appends nothing,
/// if there is no dictionary or the data does not shrink.
pub(super) fn write_compressed(
    out: &mut Vec<u8>,
    (seed, dictionary): (Seed, &Dictionary),
    number: u64,
    (key, value): &Change,
    joined: &[u8],
) -> bool {
    if dictionary.sample().is_empty() || joined.len() > COMPRESSIBLE_BYTES_MAX {
        return false;
    }
    let mut data = [0; get_maximum_output_size(COMPRESSIBLE_BYTES_MAX)];
    let compressed = compress_into_with_dict(joined, &mut data, dictionary.sample());
    let Some(len) = compressed.ok().filter(|len| *len <= joined.len()) else { return false };
    let flags = if value.is_some() { COMPRESSED | HAS_VALUE } else { COMPRESSED };
    let fields = u64::from(flags) | (number & FIELD_MASK) << 20 | (key.len() as u64) << 10 | len as u64;
    let start = out.len();
    out.extend_from_slice(&(fields << 32).to_le_bytes());
    out.extend_from_slice(&data[..len]);
    dictionary.seed(seed).sign(&mut out[start..]);
    true
}

/// Appends the record of a patch.
pub(super) fn write_patch(out: &mut Vec<u8>, seed: Seed, number: u64, key: &[u8], stored: &[u8]) {
    let key_len = u32::try_from(key.len()).expect("a key is far below 4 GiB");
    let body = [&key_len.to_le_bytes(), key, stored].concat();
    write(out, seed, number, PATCH, body.len(), |out| out.extend_from_slice(&body));
}

/// Appends the seal of a group.
pub(super) fn write_seal(out: &mut Vec<u8>, seed: Seed, last: u64, durable: u64) {
    write(out, seed, last, SEAL, 8, |out| out.extend_from_slice(&durable.to_le_bytes()));
}

/// Returns the uncompressed size of a change.
fn change_bytes((key, value): &Change) -> u64 {
    record_bytes(key.len(), value.as_ref().map_or(0, Bytes::len))
}

/// Returns the uncompressed size of a change with these key and value lengths.
pub(crate) fn record_bytes(key_bytes: usize, value_bytes: usize) -> u64 {
    (HEADER_BYTES + 4 + key_bytes + value_bytes) as u64
}

/// Returns the uncompressed size of a group, including its seal.
pub(super) fn group_bytes<'a>(changes: impl Iterator<Item = &'a Change>, patches: &Patches) -> u64 {
    let records = changes.enumerate().map(|(index, change @ (key, _))| match patches.get(&index) {
        Some(patch) => record_bytes(key.len(), patch.encode(key).as_ref().len()),
        None => change_bytes(change),
    });
    records.sum::<u64>() + SEAL_BYTES as u64
}

/// Decodes the record at the start of `bytes`. Returns `None` if it is truncated or invalid. A compressed record gets
/// the first batch number from `number_min` on that has its low bits.
pub(super) fn read<'a>(
    bytes: &'a [u8],
    (seed, dictionary): (Seed, &Dictionary),
    number_min: u64,
    scratch: &'a mut Scratch,
) -> Option<Record<'a>> {
    let (checksum, checked) = split_u32(bytes)?;
    let (fields, rest) = split_u32(checked)?;
    if fields & COMPRESSED == 0 {
        return read_plain(bytes, seed);
    }
    let [len, key_len, low] = [0, 10, 20].map(|shift| (fields >> shift) as usize & COMPRESSIBLE_BYTES_MAX);
    let data = rest.get(..len)?;
    if dictionary.seed(seed).checksum(&checked[..4 + len]) != checksum {
        return None;
    }
    let expanded = decompress_into_with_dict(data, scratch, dictionary.sample()).ok()?;
    let (key, value) = scratch[..expanded].split_at_checked(key_len)?;
    let number = number_min.checked_add((low as u64).wrapping_sub(number_min) & FIELD_MASK)?;
    let body = Body::Change { key, value: (fields & HAS_VALUE != 0).then_some(value) };
    Some(Record { number, body, bytes: 8 + len })
}

fn read_plain(bytes: &[u8], seed: Seed) -> Option<Record<'_>> {
    let (checksum, checked) = split_u32(bytes)?;
    let (len, rest) = split_u32(checked)?;
    let len = usize::try_from(len).ok()?;
    let (number, rest) = split_u64(rest)?;
    let (&kind, rest) = rest.split_first()?;
    let body = rest.get(..len)?;
    if seed.checksum(&checked[..HEADER_BYTES - 4 + len]) != checksum {
        return None;
    }
    let body = match kind {
        PUT | REMOVE | PATCH => {
            let (key_len, rest) = split_u32(body)?;
            let (key, value) = rest.split_at_checked(usize::try_from(key_len).ok()?)?;
            match kind {
                PATCH => Body::Patch { key, stored: value },
                _ => Body::Change { key, value: (kind == PUT).then_some(value) },
            }
        }
        SEAL => Body::Seal { durable: split_u64(body)?.0 },
        _ => return None,
    };
    Some(Record { number, body, bytes: HEADER_BYTES + len })
}

/// Returns the XOR of the stored and the actual checksum of the record at the start of `bytes`, and the record's size.
pub(super) fn syndrome(bytes: &[u8], (seed, dictionary): (Seed, &Dictionary)) -> Option<(u32, usize)> {
    let (checksum, checked) = split_u32(bytes)?;
    let (fields, _) = split_u32(checked)?;
    let seed = if fields & COMPRESSED == 0 { seed } else { dictionary.seed(seed) };
    let len = claimed_bytes(bytes)?;
    Some((checksum ^ seed.checksum(bytes.get(4..len)?), len))
}

/// Returns the unverified size of the record at the start of `bytes`, from its first eight bytes.
pub(super) fn claimed_bytes(bytes: &[u8]) -> Option<usize> {
    let (fields, _) = split_u32(bytes.get(4..)?)?;
    Some(match fields & COMPRESSED {
        0 => HEADER_BYTES + fields as usize,
        _ => 8 + (fields as usize & COMPRESSIBLE_BYTES_MAX),
    })
}

/// A seal that follows an unreadable record.
pub(super) struct FoundSeal {
    /// The offset after the seal.
    pub(super) end: usize,
    /// The last batch of its group.
    pub(super) last: u64,
    /// The last batch that was durable when it was written.
    pub(super) durable: u64,
}

/// Returns the seals in `bytes`, starting at the offset `from`.
///
/// Tries every offset, because the length of an unreadable record can't be trusted.
pub(super) fn find_seals(bytes: &[u8], from: usize, seed: Seed) -> impl Iterator<Item = FoundSeal> {
    bytes[from..].windows(SEAL_BYTES).enumerate().filter_map(move |(at, window)| {
        // Check the kind and length first, which rejects almost every offset.
        if window[16] != SEAL || window[4..8] != 8_u32.to_le_bytes() {
            return None;
        }
        let record = read_plain(window, seed)?;
        let Body::Seal { durable } = record.body else { return None };
        Some(FoundSeal { end: from + at + SEAL_BYTES, last: record.number, durable })
    })
}

/// Returns the highest batch that any seal in `bytes` reports as durable.
pub(super) fn greatest_claim(bytes: &[u8], seed: Seed) -> Option<u64> {
    find_seals(bytes, 0, seed).map(|seal| seal.durable).max()
}

fn write(out: &mut Vec<u8>, seed: Seed, number: u64, kind: u8, len: usize, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    let len = i32::try_from(len).expect("a row is far below 2 GiB");
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(&number.to_le_bytes());
    out.push(kind);
    body(out);
    seed.sign(&mut out[start..]);
}

fn split_u32(bytes: &[u8]) -> Option<(u32, &[u8])> {
    bytes.split_first_chunk().map(|(value, rest)| (u32::from_le_bytes(*value), rest))
}

fn split_u64(bytes: &[u8]) -> Option<(u64, &[u8])> {
    bytes.split_first_chunk().map(|(value, rest)| (u64::from_le_bytes(*value), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn write_batch(out: &mut Vec<u8>, seed: Seed, number: u64, changes: &[Change]) {
        changes.iter().for_each(|change| write_change(out, seed, number, change));
    }

    #[test]
    fn a_compressed_record_of_format_5_decodes_only_intact_and_in_its_segment() {
        let (seed, dictionary, mut scratch) = (Seed(7), Dictionary::new(b"some key"), [0; _]);
        // A match of the dictionary's eight bytes, and five literals.
        let mut bytes = *b"\0\0\0\0\x09\x20\0\xc0\x04\x08\0\x50value";
        Seed(7 ^ crc32fast::hash(b"some key")).sign(&mut bytes);
        let body = Body::Change { key: b"some key", value: Some(b"value") };
        let expected = Record { number: 2048, body, bytes: bytes.len() };
        assert_eq!(read(&bytes, (seed, &dictionary), 2047, &mut scratch), Some(expected));
        assert_eq!(read(&bytes, (Seed(8), &dictionary), 0, &mut scratch), None);
        assert_eq!(read(&bytes, (seed, &Dictionary::new(b"some kex")), 0, &mut scratch), None);
        for bit in 0..bytes.len() * 8 {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&bytes, (seed, &dictionary), 0, &mut scratch), None);
        }
    }

    #[test]
    fn compressed_changes_of_any_size_round_trip_and_their_mutations_do_not_panic() {
        let (mut rng, dictionary) = (rondel_env::Rng::from_seed(1), Dictionary::new(&[1; 100]));
        let (codec, mut scratch) = ((Seed(7), &dictionary), [0; _]);
        for len in 100..=COMPRESSIBLE_BYTES_MAX + 1 {
            let joined: Bytes = (0..len).map(|_| u8::from(rng.chance(0.9))).collect();
            for at in [0, rng.index(len), len] {
                let change = (joined.slice(..at), (at < len || rng.chance(0.5)).then(|| joined.slice(at..)));
                let (mut out, number) = (Vec::new(), rng.u64() / 2 + 1);
                assert_eq!(write_compressed(&mut out, codec, number, &change, &joined), len < 1024);
                let body = Body::Change { key: &change.0, value: change.1.as_deref() };
                let expected = (len < 1024).then_some(Record { number, body, bytes: out.len() });
                assert_eq!(read(&out, codec, number - 1, &mut scratch), expected);
                if expected.is_some() {
                    let at = rng.index(out.len());
                    out[at] = rng.u64().to_le_bytes()[0];
                    dictionary.seed(codec.0).sign(&mut out);
                    assert!(read(&out, codec, 0, &mut scratch).is_none_or(|found| found.bytes <= out.len()));
                }
            }
        }
    }

    fn changes() -> Vec<Change> {
        vec![
            (Bytes::from_static(b"k1"), Some(Bytes::from_static(b"value"))),
            (Bytes::from_static(b"k2"), None),
        ]
    }

    #[test]
    fn bytes_on_disk_are_what_they_have_always_been() {
        let (mut out, seed) = (Vec::new(), Seed::new(7, 1 << 32));
        write_batch(&mut out, seed, 5, &changes());
        write_seal(&mut out, seed, 5, 4);
        assert_eq!(
            hex(&out),
            "851bbabc0b000000050000000000000001020000006b3176616c75651361225706000000050000000000000002020000006b32090590d3080000000500000000000000030400000000000000"
        );
        assert_eq!(out.len() as u64, group_bytes(changes().iter(), &Patches::new()));
    }

    #[test]
    fn records_read_as_they_were_written() {
        let (mut out, seed) = (Vec::new(), Seed::new(7, 3));
        write_batch(&mut out, seed, 5, &changes());
        write_seal(&mut out, seed, 5, 4);
        let put = read_plain(&out, seed).unwrap();
        assert_eq!((put.number, put.body), (5, Body::Change { key: b"k1", value: Some(b"value") }));
        let remove = read_plain(&out[put.bytes..], seed).unwrap();
        assert_eq!((remove.number, remove.body), (5, Body::Change { key: b"k2", value: None }));
        let seal = read_plain(&out[put.bytes + remove.bytes..], seed).unwrap();
        assert_eq!((seal.number, seal.body), (5, Body::Seal { durable: 4 }));
        assert_eq!(put.bytes + remove.bytes + seal.bytes, out.len());
        assert_eq!(greatest_claim(&out[1..], seed), Some(4));
        assert_eq!(greatest_claim(&out[1..], Seed::new(7, 4)), None);
    }

    proptest! {
        #[test]
        fn a_record_of_another_segment_is_never_valid(one: u64, other: u32, value: Vec<u8>) {
            // Segment numbers of one incarnation differ only in their lower 32 bits, which CRC-32 always detects.
            let (one, other) = (Seed::new(9, one), Seed::new(9, one & !0xffff_ffff | u64::from(other)));
            prop_assume!(one != other);
            let mut out = Vec::new();
            write_batch(&mut out, one, 1, &[(Bytes::from_static(b"k"), Some(value.into()))]);
            prop_assert!(read_plain(&out, one).is_some());
            prop_assert_eq!(read_plain(&out, other), None);
        }

        #[test]
        fn any_flipped_bit_is_seen(value in proptest::collection::vec(any::<u8>(), 0..50), bit: prop::sample::Index) {
            let (mut out, seed) = (Vec::new(), Seed::new(1, 2));
            write_batch(&mut out, seed, 1, &[(Bytes::from_static(b"key"), Some(value.into()))]);
            let bit = bit.index(out.len() * 8);
            out[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(read_plain(&out, seed), None);
        }

        #[test]
        fn no_bytes_panic(bytes: Vec<u8>, seed: u32) {
            let _ = (read_plain(&bytes, Seed(seed)), greatest_claim(&bytes, Seed(seed)));
        }
    }
}
