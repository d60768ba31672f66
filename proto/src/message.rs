//! Zero-copy serialization of typed messages with rkyv: encoded once, validated once, read in place.
//!
//! All rkyv generics and all of its unsafe code are confined to this file and [`crate::adapter`]. A [`Msg`] owns a
//! slice of a receive buffer (or of a stored row) that has passed validation and derefs to the archived view; archives
//! are unaligned, so nothing is copied to read it.

use bytes::Bytes;
use rkyv::{
    Archive, Archived, Deserialize, Portable, Serialize,
    api::high::{HighDeserializer, HighSerializer, HighValidator, to_bytes_in},
    bytecheck::CheckBytes,
    rancor::Error as RkyvError,
    ser::{Positional, Writer, allocator::ArenaHandle},
};
use std::{fmt, marker::PhantomData, ops::Deref};

use crate::{
    schema::Schema,
    shared_bytes::{SHARED_ARCHIVE_BYTES_MIN, share_archive},
};

/// The bytes are not a valid archive of the expected type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("bytes are not a valid {name}: {reason}")]
pub struct BadArchive {
    /// The type that was expected.
    pub name: &'static str,
    /// What the validator found.
    pub reason: String,
}

/// A type that can be sent between nodes or stored on disk. Implement it with `#[wire]`, never by hand.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot travel between Rondel nodes",
    label = "not a wire type",
    note = "for a type of your own, put `#[wire]` on its definition, or `#[message(..)]` if it is a request",
    note = "for a `SystemTime`, use `rondel_core::proto::Timestamp`",
    note = "for a type of another crate, wrap it in a struct with `#[wire(adapted)]` and implement \
            `rondel_core::proto::Adapter` for that struct",
    note = "`HashMap` and `HashSet` have no fixed order: use `BTreeMap` or `BTreeSet`",
    note = "`usize` and `isize` differ between machines: use `u64` or `i64`",
    note = "the documentation of `#[wire]` lists all wire types"
)]
pub trait Wire: Schema + Sized + Send + Sync + 'static {
    /// The archived form, read in place.
    type View: Portable + fmt::Debug + Send + Sync + 'static;

    /// Encodes the value as an archive.
    fn encode(&self) -> Bytes;

    /// Validates bytes as an archive of this type.
    ///
    /// # Errors
    /// [`BadArchive`] with the validator's reason. No input causes a panic.
    fn check(bytes: &[u8]) -> Result<(), BadArchive>;

    /// The archived view of bytes.
    ///
    /// # Safety
    /// The bytes have passed [`Wire::check`] of the same type and have not changed since.
    unsafe fn view(bytes: &[u8]) -> &Self::View;

    /// Decodes a view into an owned value.
    fn decode(view: &Self::View) -> Self;
}

/// The initial buffer size, which holds most messages without reallocation.
const ARCHIVE_BYTES: usize = 128;

/// The output of [`Wire::encode`]. It grows by somewhat more than a write needs, because an archive's root follows its
/// data: a plain vector would copy a large value again to append the root.
#[doc(hidden)]
#[derive(Debug)]
pub struct ArchiveBuffer(Vec<u8>);

impl Positional for ArchiveBuffer {
    #[inline]
    fn pos(&self) -> usize {
        self.0.len()
    }
}

impl<E> Writer<E> for ArchiveBuffer {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), E> {
        if bytes.len() > self.0.capacity() - self.0.len() {
            self.0.reserve(bytes.len() + (bytes.len() / 16).max(2 * ARCHIVE_BYTES));
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl<T> Wire for T
where
    T: Schema + Archive + Send + Sync + 'static,
    T: for<'a> Serialize<HighSerializer<ArchiveBuffer, ArenaHandle<'a>, RkyvError>>,
    T::Archived: fmt::Debug + Send + Sync + 'static,
    T::Archived:
        for<'a> CheckBytes<HighValidator<'a, RkyvError>> + Deserialize<T, HighDeserializer<RkyvError>>,
{
    type View = Archived<T>;

    fn encode(&self) -> Bytes {
        let archive = ArchiveBuffer(Vec::with_capacity(ARCHIVE_BYTES));
        to_bytes_in::<_, RkyvError>(self, archive).expect("archiving into memory does not fail").0.into()
    }

    fn check(bytes: &[u8]) -> Result<(), BadArchive> {
        match rkyv::access::<Archived<T>, RkyvError>(bytes) {
            Ok(_) => Ok(()),
            Err(error) => Err(BadArchive { name: std::any::type_name::<T>(), reason: error.to_string() }),
        }
    }

    unsafe fn view(bytes: &[u8]) -> &Archived<T> {
        // SAFETY: the caller has checked these bytes as this type; archives have no alignment (feature `unaligned`).
        unsafe { rkyv::access_unchecked::<Archived<T>>(bytes) }
    }

    fn decode(view: &Archived<T>) -> T {
        rkyv::deserialize::<T, RkyvError>(view).expect("a checked archive deserialises")
    }
}

/// A checked, immutable, cheaply cloned archive of `T` that derefs to its view.
///
/// The view of `State` is `ArchivedState`. You can match on the view, decode the message, or derive a comparison
/// between the two types:
///
/// ```
/// # extern crate self as rondel_core;
/// # pub extern crate rondel_proto as proto;
/// use rondel_core::proto::{Msg, wire};
///
/// #[wire]
/// #[derive(PartialEq)]
/// #[rkyv(compare(PartialEq))]
/// enum State {
///     Open,
///     Paid,
/// }
///
/// #[wire]
/// struct Order {
///     state: State,
/// }
///
/// # fn main() {
/// let order = Msg::new(&Order { state: State::Paid });
/// assert!(matches!(order.state, ArchivedState::Paid));
/// assert!(Msg::to_owned(&order).state == State::Paid);
/// assert!(order.state == State::Paid); // Only this line needs `compare`.
/// # }
/// ```
///
/// The view of a number, a `Timestamp` or an adapted type returns its value from `to_native()`. A `u8` or `i8` is its
/// own view.
pub struct Msg<T: Wire> {
    bytes: Bytes,
    of: PhantomData<fn() -> T>,
}

impl<T: Wire> Msg<T> {
    /// Archives a value.
    #[must_use]
    pub fn new(value: &T) -> Self {
        Self { bytes: value.encode(), of: PhantomData }
    }

    /// Archives a borrowing twin of `T`, declared with `#[rkyv(as = ..)]`, into a buffer of `capacity` bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn from_borrowed<B>(value: &B, capacity: usize) -> Self
    where
        B: Archive<Archived = T::View>
            + for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, RkyvError>>,
    {
        let archive = to_bytes_in::<_, RkyvError>(value, Vec::with_capacity(capacity));
        Self { bytes: archive.expect("archiving into memory does not fail").into(), of: PhantomData }
    }

    /// Validates untrusted bytes and wraps them.
    ///
    /// # Errors
    /// [`BadArchive`] if they are not a valid archive of `T`.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, BadArchive> {
        T::check(&bytes)?;
        Ok(Self { bytes, of: PhantomData })
    }

    /// The archive itself, to be sent or stored as it is.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Decodes the archive into an owned value.
    #[must_use]
    pub fn to_owned(&self) -> T {
        if self.bytes.len() >= SHARED_ARCHIVE_BYTES_MIN {
            return share_archive(&self.bytes, || T::decode(self));
        }
        T::decode(self)
    }
}

impl<T: Wire> Clone for Msg<T> {
    fn clone(&self) -> Self {
        Self { bytes: self.bytes.clone(), of: PhantomData }
    }
}

impl<T: Wire> Deref for Msg<T> {
    type Target = T::View;

    fn deref(&self) -> &T::View {
        // SAFETY: all constructors make sure that the bytes are a valid archive of `T`; `Bytes` are immutable.
        unsafe { T::view(&self.bytes) }
    }
}

impl<T: Wire> fmt::Debug for Msg<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(out)
    }
}

impl<T: Wire> PartialEq for Msg<T> {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

/// A request with a typed reply and a permanent message id.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a Rondel message",
    note = "put `#[message(id = .., reply = ..)]` on the definition of `{Self}`"
)]
pub trait Message: Wire {
    /// Its number within the service, below 0xFF00.
    const ID: u16;
    /// Its name, for logs, metrics and errors.
    const NAME: &'static str;
    /// Whether it may change the item of its key.
    const WRITE: bool = false;
    /// The type of its reply.
    type Reply: Wire;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{message, wire};

    #[wire(crate = rondel_proto)]
    #[derive(PartialEq)]
    struct Pair {
        name: String,
        values: Vec<u64>,
    }

    #[message(id = 7, reply = Pair, write, crate = rondel_proto)]
    struct Ask {
        depth: u32,
    }

    #[test]
    fn a_message_reads_in_place_at_any_alignment() {
        let pair = Pair { name: "n".into(), values: vec![1, u64::MAX] };
        let encoded = pair.encode();
        for shift in 0..8 {
            let mut shifted = vec![0; shift];
            shifted.extend_from_slice(&encoded);
            let msg = Msg::<Pair>::from_bytes(Bytes::from(shifted).slice(shift..)).expect("valid");
            assert_eq!(msg.name.as_str(), "n");
            assert_eq!(msg.to_owned(), pair);
        }
    }

    #[test]
    fn an_attribute_gives_number_name_and_schema() {
        assert_eq!((Ask::ID, Ask::NAME, Ask::WRITE), (7, "Ask", true));
        assert_ne!(Ask::HASH, Pair::HASH);
        assert_eq!(Msg::new(&Ask { depth: 3 }).depth, 3);
    }

    #[test]
    fn the_root_does_not_double_the_buffer_of_a_large_value() {
        let archive = Vec::from(vec![7_u8; 1 << 20].encode());
        assert!(archive.capacity() < archive.len() * 9 / 8, "{}", archive.capacity());
    }

    #[test]
    fn hostile_bytes_are_an_error() {
        assert!(Msg::<Pair>::from_bytes(Bytes::from_static(&[0xFF; 40])).is_err());
        assert!(Msg::<Pair>::from_bytes(Bytes::new()).is_err());
    }
}
