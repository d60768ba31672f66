//! A byte string that is not copied when its message is cloned or decoded.

use crate::Schema;
use bytes::Bytes;
use rkyv::{
    Archive, Deserialize, Place, Serialize,
    rancor::Fallible,
    ser::{Allocator, Writer},
    vec::{ArchivedVec, VecResolver},
};
use std::{cell::RefCell, ops::Deref};

/// A smaller archive may be a slice of a receive buffer, all of which a shared part would keep.
pub(crate) const SHARED_ARCHIVE_BYTES_MIN: usize = 128 << 10;

thread_local! {
    /// The large archive that this thread is decoding. [`Wire::decode`](crate::Wire::decode) is given only its view.
    static ARCHIVE: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// A `Vec<u8>` on the wire and in schema hashes. If it is most of a large [`Msg`](crate::Msg), it shares that buffer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedBytes(pub Bytes);

/// Runs `decode`, in which a [`SharedBytes`] may refer to `archive`.
#[cold]
pub(crate) fn share_archive<T>(archive: &Bytes, decode: impl FnOnce() -> T) -> T {
    let outer = ARCHIVE.replace(Some(archive.clone()));
    let decoded = decode();
    ARCHIVE.set(outer);
    decoded
}

impl<T: Into<Bytes>> From<T> for SharedBytes {
    fn from(bytes: T) -> Self {
        Self(bytes.into())
    }
}

impl Deref for SharedBytes {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.0
    }
}

impl Schema for SharedBytes {
    const HASH: u64 = Vec::<u8>::HASH;
    const SHAPE: u64 = Vec::<u8>::SHAPE;
}

impl Archive for SharedBytes {
    type Archived = ArchivedVec<u8>;
    type Resolver = VecResolver;

    fn resolve(&self, resolver: VecResolver, out: Place<ArchivedVec<u8>>) {
        self.0.resolve(resolver, out);
    }
}

impl<S: Fallible + Allocator + Writer + ?Sized> Serialize<S> for SharedBytes {
    fn serialize(&self, serializer: &mut S) -> Result<VecResolver, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<D: Fallible + ?Sized> Deserialize<SharedBytes, D> for ArchivedVec<u8> {
    fn deserialize(&self, _: &mut D) -> Result<SharedBytes, D::Error> {
        let is_most_of = |archive: &&Bytes| {
            self.len() > archive.len() / 2 && archive.as_ptr_range().contains(&self.as_ptr())
        };
        let shared =
            ARCHIVE.with_borrow(|archive| Some(archive.as_ref().filter(is_most_of)?.slice_ref(self)));
        Ok(SharedBytes(shared.unwrap_or_else(|| Bytes::copy_from_slice(self))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Msg, Wire as _};

    fn shares(part: &SharedBytes, archive: &Bytes) -> bool {
        archive.as_ptr_range().contains(&part.as_ptr())
    }

    #[test]
    fn the_encoding_and_the_hashes_are_those_of_a_vector() {
        let vector = b"value".to_vec();
        assert_eq!(SharedBytes::from(vector.clone()).encode(), vector.encode());
        assert_eq!((SharedBytes::HASH, SharedBytes::SHAPE), (Vec::<u8>::HASH, Vec::<u8>::SHAPE));
    }

    #[test]
    fn only_the_greater_part_of_a_large_archive_shares_its_buffer() {
        for (bytes, is_shared) in [(SHARED_ARCHIVE_BYTES_MIN, true), (SHARED_ARCHIVE_BYTES_MIN / 2, false)] {
            let parts = vec![SharedBytes::from(vec![1; bytes]), SharedBytes::from(vec![2; 100])];
            let message = Msg::new(&parts);
            let decoded = message.to_owned();

            assert!(decoded == parts);
            assert_eq!(shares(&decoded[0], message.bytes()), is_shared);
            assert!(!shares(&decoded[1], message.bytes()));
            assert!(ARCHIVE.with_borrow(Option::is_none));
        }
    }
}
