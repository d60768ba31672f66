//! Row key encoding of bucket types, buckets and keys.
//!
//! A row key is the type and the bucket, each prefixed with its length, followed by the key. All rows of a bucket or
//! type therefore share a prefix. The ring position is a hash of all three parts.

use crate::error::NameError;
use bytes::{BufMut, Bytes, BytesMut};
use rondel_core::{
    proto::{frame::KEY_BYTES_MAX, id::Position},
    ring::position_of,
};

/// The name of the default bucket type.
pub const DEFAULT_TYPE: &[u8] = b"default";
/// Bytes of a row key reserved for derived rows, such as hints and index entries.
const RESERVED_BYTES: usize = 2_048;
/// The limit on the combined length of type, bucket and key, in bytes.
pub const NAME_BYTES_MAX: usize = KEY_BYTES_MAX - RESERVED_BYTES - 2 * LENGTH_BYTES;
const LENGTH_BYTES: usize = 2;
/// The longest type name. The unused bits of its length field are reserved for selecting which part of a key determines
/// its position.
const TYPE_BYTES_MAX: usize = 4_095;

/// A bucket: its type and its name, neither of them empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bucket {
    kind: Bytes,
    name: Bytes,
}

impl Bucket {
    /// Returns a bucket of the default type.
    ///
    /// # Errors
    /// [`NameError::EmptyBucket`] or [`NameError::TooLong`].
    pub fn new(name: impl Into<Bytes>) -> Result<Self, NameError> {
        Self::typed(Bytes::from_static(DEFAULT_TYPE), name)
    }

    /// Returns a bucket of the type `kind`.
    ///
    /// # Errors
    /// [`NameError::EmptyType`], [`NameError::EmptyBucket`] or [`NameError::TooLong`].
    pub fn typed(kind: impl Into<Bytes>, name: impl Into<Bytes>) -> Result<Self, NameError> {
        let (kind, name) = (kind.into(), name.into());
        check_type(&kind)?;
        if name.is_empty() {
            return Err(NameError::EmptyBucket);
        }
        check_length(kind.len() + name.len())?;
        Ok(Self { kind, name })
    }

    /// Returns a deep copy. Names from a client are slices of its request, and would keep that alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        let [kind, name] = [&self.kind, &self.name].map(|part| Bytes::copy_from_slice(part));
        Self { kind, name }
    }

    /// Returns the bucket type.
    #[must_use]
    pub fn kind(&self) -> &Bytes {
        &self.kind
    }

    /// Returns the bucket's name.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// Returns the prefix of all row keys in the bucket.
    #[must_use]
    pub fn prefix(&self) -> Vec<u8> {
        let mut prefix = type_prefix(&self.kind);
        put_part(&mut prefix, &self.name);
        prefix
    }

    /// Returns the row key for `key` in this bucket.
    ///
    /// # Errors
    /// [`NameError::EmptyKey`] or [`NameError::TooLong`].
    pub fn row(&self, key: &[u8]) -> Result<Bytes, NameError> {
        if key.is_empty() {
            return Err(NameError::EmptyKey);
        }
        check_length(self.kind.len() + self.name.len() + key.len())?;
        let mut row =
            BytesMut::with_capacity(2 * LENGTH_BYTES + self.kind.len() + self.name.len() + key.len());
        put_part(&mut row, &self.kind);
        put_part(&mut row, &self.name);
        row.put_slice(key);
        Ok(row.freeze())
    }
}

/// Returns the prefix of all row keys of a bucket type.
#[doc(hidden)]
#[must_use]
pub fn type_prefix(kind: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(LENGTH_BYTES + kind.len());
    put_part(&mut prefix, kind);
    prefix
}

/// Splits a row key ([`Bucket::row`]) into bucket type, bucket and key; `None` if it is malformed.
#[must_use]
pub fn parts(row: &[u8]) -> Option<[&[u8]; 3]> {
    let (kind, rest) = take_part(row)?;
    let (bucket, key) = take_part(rest)?;
    Some([kind, bucket, key])
}

/// Returns the index field under which a service lists the keys of the bucket type `kind`. It begins with a zero byte,
/// which no other field of the service may do.
#[must_use]
pub fn keys_field(kind: &[u8]) -> Vec<u8> {
    [&[0], kind].concat()
}

/// Returns the index term of a key under [`keys_field`]. The terms of a bucket are adjacent, and sorted by key.
#[must_use]
pub fn key_term(bucket: &[u8], key: &[u8]) -> Vec<u8> {
    let mut term = Vec::with_capacity(LENGTH_BYTES + bucket.len() + key.len());
    put_part(&mut term, bucket);
    term.put_slice(key);
    term
}

/// Returns the length of a row key's bucket prefix, including the type.
#[must_use]
pub fn bucket_bytes(row: &[u8]) -> usize {
    parts(row).map_or(0, |[.., key]| row.len() - key.len())
}

/// Returns the ring position of a row key. Services with buckets use it as their vnode's `position`.
#[must_use]
pub fn position(row: &[u8]) -> Position {
    parts(row).map_or_else(|| position_of(&[row]), |parts| position_of(&parts))
}

/// Validates the name of a bucket type.
pub(crate) fn check_type(kind: &[u8]) -> Result<(), NameError> {
    match kind.len() {
        0 => Err(NameError::EmptyType),
        len if len > TYPE_BYTES_MAX => Err(NameError::TooLong { len, max: TYPE_BYTES_MAX }),
        _ => Ok(()),
    }
}

fn check_length(len: usize) -> Result<(), NameError> {
    if len > NAME_BYTES_MAX {
        return Err(NameError::TooLong { len, max: NAME_BYTES_MAX });
    }
    Ok(())
}

/// Appends a length-prefixed part of a row key.
///
/// # Panics
/// If the part exceeds 65,535 bytes.
#[doc(hidden)]
pub fn put_part(out: &mut impl BufMut, part: &[u8]) {
    out.put_u16(u16::try_from(part.len()).expect("names are bounded where they enter"));
    out.put_slice(part);
}

/// Splits off the first length-prefixed part, and returns it with the remainder.
#[doc(hidden)]
#[must_use]
pub fn take_part(row: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = row.split_first_chunk::<LENGTH_BYTES>()?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn rows_and_positions_never_change() {
        let row = Bucket::new("bucket").unwrap().row(b"key").unwrap();
        assert_eq!(&row[..], b"\x00\x07default\x00\x06bucketkey");
        assert_eq!(position(&row), Position(0x5658_d90c_68b0_f927));
    }

    #[test]
    fn names_have_bounds() {
        assert_eq!(Bucket::new(""), Err(NameError::EmptyBucket));
        assert_eq!(Bucket::typed("", "b"), Err(NameError::EmptyType));
        let bucket = Bucket::typed("t", "b").unwrap();
        assert_eq!(bucket.row(b""), Err(NameError::EmptyKey));
        assert!(bucket.row(&vec![0; NAME_BYTES_MAX - 2]).is_ok());
        let too_long = Err(NameError::TooLong { len: NAME_BYTES_MAX + 1, max: NAME_BYTES_MAX });
        assert_eq!(bucket.row(&vec![0; NAME_BYTES_MAX - 1]), too_long);
    }

    proptest! {
        #[test]
        fn a_row_gives_back_its_parts(
            kind in prop::collection::vec(any::<u8>(), 1..40),
            name in prop::collection::vec(any::<u8>(), 1..300),
            key in prop::collection::vec(any::<u8>(), 1..300),
        ) {
            let bucket = Bucket::typed(kind.clone(), name.clone()).unwrap();
            let row = bucket.row(&key).unwrap();
            prop_assert_eq!(parts(&row), Some([&kind[..], &name[..], &key[..]]));
            prop_assert!(row.starts_with(&bucket.prefix()) && row.starts_with(&type_prefix(&kind)));
            prop_assert_eq!(position(&row), position_of(&[&kind, &name, &key]));
        }

        #[test]
        fn any_row_has_a_position(row: Vec<u8>) {
            let _ = (parts(&row), position(&row));
        }
    }
}
