//! Names: bucket types, buckets and keys, and how they make the key of a row.
//!
//! A row's key is type and bucket, each behind its length, and then the key. So all rows of a bucket, and all of a
//! type, share a prefix. The position on the ring is that of the three parts, by the whole key.

use crate::error::NameError;
use bytes::{BufMut, Bytes, BytesMut};
use rondel_core::{
    proto::{frame::KEY_BYTES_MAX, id::Position},
    ring::position_of,
};

/// The type of a bucket that names none.
pub const DEFAULT_TYPE: &[u8] = b"default";
/// What is kept free in a row's key for rows beside it: hints, and index entries in time.
const RESERVED_BYTES: usize = 2_048;
/// The longest type, bucket and key together, in bytes.
pub const NAME_BYTES_MAX: usize = KEY_BYTES_MAX - RESERVED_BYTES - 2 * LENGTH_BYTES;
const LENGTH_BYTES: usize = 2;
/// The longest name of a type. The bits that its length then leaves free in a row's key may say one day which part of a key
/// chooses its position.
const TYPE_BYTES_MAX: usize = 4_095;

/// A bucket: its type and its name, neither of them empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bucket {
    kind: Bytes,
    name: Bytes,
}

impl Bucket {
    /// A bucket of the default type.
    ///
    /// # Errors
    /// [`NameError::EmptyBucket`] or [`NameError::TooLong`].
    pub fn new(name: impl Into<Bytes>) -> Result<Self, NameError> {
        Self::typed(Bytes::from_static(DEFAULT_TYPE), name)
    }

    /// A bucket of a type.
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

    /// The same with memory of its own: names that a client has sent are slices of its request.
    #[must_use]
    pub fn detached(&self) -> Self {
        let [kind, name] = [&self.kind, &self.name].map(|part| Bytes::copy_from_slice(part));
        Self { kind, name }
    }

    /// Its type.
    #[must_use]
    pub fn kind(&self) -> &Bytes {
        &self.kind
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// What all its rows begin with.
    #[must_use]
    pub fn prefix(&self) -> Vec<u8> {
        let mut prefix = type_prefix(&self.kind);
        put_part(&mut prefix, &self.name);
        prefix
    }

    /// The row of a key in it.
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

/// What all rows of a type begin with.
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

/// How many bytes of a row name its bucket, with its type.
#[must_use]
pub fn bucket_bytes(row: &[u8]) -> usize {
    parts(row).map_or(0, |[.., key]| row.len() - key.len())
}

/// Where the row of a key stands on the ring: what the vnode of a service answers whose keys are in buckets.
#[must_use]
pub fn position(row: &[u8]) -> Position {
    parts(row).map_or_else(|| position_of(&[row]), |parts| position_of(&parts))
}

/// Whether a type can have this name.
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

/// Adds a part of a row behind its length.
///
/// # Panics
/// If it is longer than a name can be.
#[doc(hidden)]
pub fn put_part(out: &mut impl BufMut, part: &[u8]) {
    out.put_u16(u16::try_from(part.len()).expect("names are bounded where they enter"));
    out.put_slice(part);
}

/// Takes the first part off a row, or what is left of one.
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
