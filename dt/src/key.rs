//! CRDT keys: bucket type, bucket and key, encoded as a row key.
//!
//! `rondel-buckets` defines the encoding and the ring position, so a key has the same preference list in every service.

use bytes::{BufMut, Bytes, BytesMut};
use rondel_buckets::{NAME_BYTES_MAX, put_part};

/// The limit on the combined length of bucket type, bucket and key, in bytes.
pub const KEY_PARTS_BYTES_MAX: usize = NAME_BYTES_MAX;

/// The key of a value: bucket type, bucket and key.
///
/// If the cluster has an active bucket type of that name, its placement applies. Activate such a type before writing
/// under its name, since values that were placed otherwise are not found.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Key {
    row: Bytes,
}

/// Why a key is invalid. Nothing was done.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadKey {
    /// A part is empty.
    #[error("the {0} is empty")]
    Empty(&'static str),
    /// The parts are too long together.
    #[error("bucket type, bucket and key have {len} bytes together; at most {max} are allowed")]
    TooLong {
        /// Their combined length in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
}

impl Key {
    /// Creates a key from a bucket type (`kind`), a bucket and a name.
    ///
    /// # Errors
    /// [`BadKey`].
    pub fn new(
        kind: impl AsRef<[u8]>,
        bucket: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, BadKey> {
        let key = key.as_ref();
        if key.is_empty() {
            return Err(BadKey::Empty("key"));
        }
        let mut row = prefix(kind.as_ref(), Some(bucket.as_ref()), key.len())?;
        row.put_slice(key);
        Ok(Self { row: row.freeze() })
    }

    /// Returns the row key for placement by key. The client re-encodes it for the placement of the bucket type.
    pub(crate) fn unplaced_row(&self) -> &Bytes {
        &self.row
    }
}

/// Returns the row key prefix of a type or bucket. `more` is the number of bytes that will follow.
pub(crate) fn prefix(kind: &[u8], bucket: Option<&[u8]>, more: usize) -> Result<BytesMut, BadKey> {
    let len = kind.len() + bucket.map_or(0, <[u8]>::len) + more;
    if len > KEY_PARTS_BYTES_MAX {
        return Err(BadKey::TooLong { len, max: KEY_PARTS_BYTES_MAX });
    }
    let mut prefix = BytesMut::with_capacity(len + 2 * size_of::<u16>());
    for (part, name) in [(Some(kind), "bucket type"), (bucket, "bucket")] {
        let Some(part) = part else { continue };
        if part.is_empty() {
            return Err(BadKey::Empty(name));
        }
        put_part(&mut prefix, part);
    }
    Ok(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_buckets::{Bucket, position};
    use rondel_core::proto::id::Position;

    #[test]
    fn rows_and_positions_never_change_and_are_those_of_the_bucket() {
        let key = Key::new("default", "bucket", "key").unwrap();
        assert_eq!(&key.unplaced_row()[..], b"\x00\x07default\x00\x06bucketkey");
        assert_eq!(position(key.unplaced_row()), Position(0x5658_d90c_68b0_f927));
        assert_eq!(Bucket::new("bucket").unwrap().row(b"key").unwrap(), key.unplaced_row());
    }

    #[test]
    fn names_have_bounds() {
        assert_eq!(Key::new("", "b", "k"), Err(BadKey::Empty("bucket type")));
        assert_eq!(Key::new("t", "", "k"), Err(BadKey::Empty("bucket")));
        assert_eq!(Key::new("t", "b", ""), Err(BadKey::Empty("key")));
        assert!(Key::new("t", "b", vec![0; KEY_PARTS_BYTES_MAX - 2]).is_ok());
        let len = KEY_PARTS_BYTES_MAX + 1;
        let too_long = BadKey::TooLong { len, max: KEY_PARTS_BYTES_MAX };
        assert_eq!(Key::new("t", "b", vec![0; len - 2]), Err(too_long));
    }
}
