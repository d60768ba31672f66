//! The primitives of run files: LEB128 numbers, strings with a length, and frames with a checksum.

use crate::StoreError;
use twox_hash::xxhash3_64;

/// The bytes that a frame adds to its payload.
pub(super) const CHECKSUM_BYTES: usize = 8;

pub(crate) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

pub(crate) fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// The unread part of a buffer. Its methods return `None` for malformed input.
pub(crate) struct Decoder<'a>(pub(crate) &'a [u8]);

impl<'a> Decoder<'a> {
    pub(crate) fn number<N: TryFrom<u64>>(&mut self) -> Option<N> {
        let mut number = 0;
        let mut shift = 0;
        loop {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7F).checked_shl(shift)?;
            if byte & 0x80 == 0 {
                return N::try_from(number).ok();
            }
            shift += 7;
        }
    }

    pub(super) fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(taken)
    }

    pub(crate) fn string(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        self.take(len)
    }
}

/// Appends a frame. Its checksum depends on the file's id and the offset, so a misdirected read or write is detected.
pub(crate) fn put_frame(out: &mut Vec<u8>, file_id: u64, offset: u64, payload: &[u8]) {
    out.extend_from_slice(&checksum(file_id, offset, payload));
    out.extend_from_slice(payload);
}

/// Returns the payload of an intact frame.
pub(crate) fn open_frame(file_id: u64, offset: u64, frame: &[u8]) -> Option<&[u8]> {
    let (sum, payload) = frame.split_first_chunk()?;
    (*sum == checksum(file_id, offset, payload)).then_some(payload)
}

fn checksum(file_id: u64, offset: u64, payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    xxhash3_64::Hasher::oneshot_with_seed(file_id.rotate_left(32) ^ offset, payload).to_le_bytes()
}

/// Turns corruption into `None`, and passes other errors on.
pub(super) fn unless_corrupt<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(StoreError::Damaged(_)) => Ok(None),
        result => result.map(Some),
    }
}
