//! Correction of a single flipped bit in a log record, by means of its CRC-32.
//!
//! Wider damage to a record of n bits looks like one flipped bit with a chance of n in 2^32. So a corrected row must
//! also pass its own checksum, and other records are corrected only if they are small.

use super::{
    dictionary::Dictionary,
    record::{self, Body, Record, Seed},
};
use crate::{inspect::place, row::Row, stored::is_of_rows};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// The CRC-32 polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0xedb8_8320;
/// The bits of a record's checksum and length. A flip there changes what is compared, so each is tried.
const FRAME_BITS: usize = 64;
/// The largest record that is corrected without a second checksum. One in 500,000 ruined ones would pass.
const UNCONFIRMED_BYTES_MAX: usize = 1024;

/// Corrects the record at the start of `bytes`, which belongs to one of `batches`. Returns the offset of the changed
/// byte, or `None` if `bytes` are unchanged.
pub(super) fn correct_bit(
    bytes: &mut [u8],
    codec: (Seed, &Dictionary),
    batches: &RangeInclusive<u64>,
) -> Option<usize> {
    let located = record::syndrome(bytes, codec).and_then(|(syndrome, len)| locate(syndrome, len));
    let mut scratch = [0; _];

    for bit in located.into_iter().chain(0..FRAME_BITS) {
        *bytes.get_mut(bit / 8)? ^= 1 << (bit % 8);
        let read = record::read(bytes, codec, *batches.start(), &mut scratch);
        if read.is_some_and(|record| batches.contains(&record.number) && is_credible(&record)) {
            return Some(bit / 8);
        }
        bytes[bit / 8] ^= 1 << (bit % 8);
    }
    None
}

/// Returns the bit whose flip changes a record's CRC by `syndrome`. A CRC is linear, so that change depends only on the
/// bit's distance from the end.
fn locate(syndrome: u32, record_bytes: usize) -> Option<usize> {
    let mut change = 1;
    (FRAME_BITS..record_bytes * 8).rev().find(|_| {
        change = (change >> 1) ^ ((change & 1) * POLYNOMIAL);
        change == syndrome
    })
}

fn is_credible(record: &Record<'_>) -> bool {
    match record.body {
        Body::Change { key, value: Some(value) } if is_of_rows(key) => {
            place(key).is_some_and(|at| Row::is_sound(&at, &Bytes::copy_from_slice(value)))
        }
        _ => record.bytes <= UNCONFIRMED_BYTES_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        RowKey, TableId, key,
        row::{self, RowTag},
    };
    use rondel_proto::id::Position;

    const SEED: Seed = Seed(7);

    fn row_key(table: u32) -> RowKey {
        RowKey { table: TableId(table), position: Position(1), key: Bytes::from_static(b"key") }
    }

    #[test]
    fn any_one_bit_of_any_record_is_corrected_and_two_are_not() {
        let dictionary = Dictionary::new(&[1; 50]);
        let codec = (SEED, &dictionary);
        let change = (key::encode(&row_key(1)), Some(Bytes::from_static(&[1; 30])));
        let joined = [&change.0[..], &[1; 30]].concat();
        let mut records = [const { Vec::new() }; 4];
        record::write_change(&mut records[0], SEED, 5, &change);
        record::write_patch(&mut records[1], SEED, 5, &change.0, b"patch");
        record::write_seal(&mut records[2], SEED, 5, 4);
        assert!(record::write_compressed(&mut records[3], codec, 5, &change, &joined));

        for intact in records {
            for bit in 0..intact.len() * 8 {
                let mut bytes = intact.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(correct_bit(&mut bytes, codec, &(6..=9)), None);
                assert_eq!(correct_bit(&mut bytes, codec, &(5..=5)), Some(bit / 8));
                assert_eq!(bytes, intact);

                bytes[bit / 8] ^= 3 << (bit % 7);
                assert_eq!(correct_bit(&mut bytes, codec, &(5..=5)), None);
            }
        }
    }

    #[test]
    fn a_large_record_is_corrected_only_if_the_checksum_of_its_row_agrees() {
        let item = Bytes::from(vec![9; 20_000]);
        let row = Row { tag: RowTag::ITEM, n_val: 3, mine: None, body: row::Body::Item(item.clone()) };
        let cases = [(0, row.encode(&row_key(0)), Some(500)), (0, item.clone(), None), (1, item, None)];

        for (table, value, expected) in cases {
            let mut bytes = Vec::new();
            record::write_change(&mut bytes, SEED, 5, &(key::encode(&row_key(table)), Some(value)));
            bytes[500] ^= 4;
            assert_eq!(correct_bit(&mut bytes, (SEED, &Dictionary::default()), &(5..=5)), expected);
        }
    }
}
