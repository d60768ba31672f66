//! Adapters: foreign types that are encoded as a wire type of the application's choice.
//!
//! Validation runs the conversion too, so an archive that has passed [`Wire::check`] always decodes.

use crate::Wire;
use rkyv::{
    Archive, Archived, Deserialize, Place, Portable, Resolver, Serialize,
    bytecheck::{CheckBytes, Verify},
    munge::munge,
    rancor::{Fallible, Source},
};
use std::{
    cmp::Ordering,
    fmt,
    ops::Deref,
    panic::{AssertUnwindSafe, catch_unwind},
};

/// Converts a type with `#[wire(adapted)]` to and from the wire type that represents it.
///
/// ```
/// # extern crate self as rondel_core;
/// # pub extern crate rondel_proto as proto;
/// use rondel_core::proto::{Adapter, Wire, wire};
/// use std::num::{NonZeroU32, TryFromIntError};
///
/// #[wire(adapted)]
/// struct Quantity(NonZeroU32);
///
/// impl Adapter for Quantity {
///     const NAME: &'static str = "quantity";
///     type Repr = u32;
///     type Error = TryFromIntError;
///
///     fn to_wire(&self) -> u32 {
///         self.0.get()
///     }
///
///     fn from_wire(number: u32) -> Result<Self, Self::Error> {
///         number.try_into().map(Self)
///     }
/// }
///
/// # fn main() {
/// assert!(Quantity::check(&3_u32.encode()).is_ok());
/// assert!(Quantity::check(&0_u32.encode()).is_err());
/// # }
/// ```
///
/// For JSON, nest fewer than 128 levels, and enable the feature `float_roundtrip` of `serde_json` if you store fractions:
///
/// ```
/// # extern crate self as rondel_core;
/// # pub extern crate rondel_proto as proto;
/// use rondel_core::proto::{Adapter, wire};
///
/// #[wire(adapted)]
/// struct Json(serde_json::Value);
///
/// impl Adapter for Json {
///     const NAME: &'static str = "json";
///     type Repr = String;
///     type Error = serde_json::Error;
///
///     fn to_wire(&self) -> String {
///         // Equal objects may list their keys in different orders.
///         let mut value = self.0.clone();
///         value.sort_all_objects();
///         value.to_string()
///     }
///
///     fn from_wire(text: String) -> Result<Self, Self::Error> {
///         text.parse().map(Self)
///     }
/// }
/// # fn main() {}
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no conversion to a wire type",
    note = "a type with `#[wire(adapted)]` needs `impl rondel_core::proto::Adapter for {Self}`"
)]
pub trait Adapter: Sized {
    /// The permanent name of the encoding. The type's shape consists of this name and the shape of [`Self::Repr`], so
    /// two adapters with one representation are not mistaken for each other.
    const NAME: &'static str;
    /// The wire type that is sent and stored.
    type Repr: Archive + Wire<View = <Self::Repr as Archive>::Archived>;
    /// Why a representation stands for no value.
    type Error: fmt::Display;

    /// Returns the value's representation.
    ///
    /// **Must** return equal representations for equal values, because replicas compare bytes.
    fn to_wire(&self) -> Self::Repr;

    /// Returns the value that `repr` stands for. It runs during validation, and again for each decoding.
    ///
    /// **Must** depend on `repr` alone, and restore every result of [`Self::to_wire`]. Otherwise the stored value is
    /// unreadable, and decoding it from the [`Msg`](crate::Msg) that encoded it panics.
    ///
    /// # Errors
    /// If `repr` stands for no value. The whole archive then fails validation, as it does if this function panics.
    fn from_wire(repr: Self::Repr) -> Result<Self, Self::Error>;
}

/// The archived view of an [`Adapter`]. It derefs to the view of the representation.
///
/// Comparisons decode both sides, because an archived map is sorted in the order of the values, which the
/// representations need not share.
#[derive(Portable, CheckBytes)]
#[bytecheck(crate = rkyv::bytecheck, verify)]
#[repr(transparent)]
pub struct AdaptedView<T: Adapter>(Archived<T::Repr>);

impl<T: Adapter> AdaptedView<T> {
    /// Decodes the value.
    ///
    /// # Panics
    /// If [`Adapter::from_wire`] breaks its laws.
    #[must_use]
    pub fn to_native(&self) -> T {
        self.convert().expect("an adapter accepts what it has encoded or validated")
    }

    fn convert(&self) -> Result<T, AdapterError> {
        T::from_wire(T::Repr::decode(&self.0))
            .map_err(|error| AdapterError::Refused { name: T::NAME, reason: error.to_string() })
    }
}

// SAFETY: the field has been checked by now, and memory safety depends on no further invariant.
unsafe impl<T: Adapter, C: Fallible<Error: Source> + ?Sized> Verify<C> for AdaptedView<T> {
    fn verify(&self, _: &mut C) -> Result<(), C::Error> {
        // Validation runs on network and storage threads, which a bug in an application's parser must not end.
        catch_unwind(AssertUnwindSafe(|| self.convert().map(drop)))
            .unwrap_or(Err(AdapterError::Panicked { name: T::NAME }))
            .map_err(Source::new)
    }
}

impl<T: Adapter, D: Fallible<Error: Source> + ?Sized> Deserialize<T, D> for AdaptedView<T> {
    fn deserialize(&self, _: &mut D) -> Result<T, D::Error> {
        self.convert().map_err(Source::new)
    }
}

impl<T: Adapter> Deref for AdaptedView<T> {
    type Target = Archived<T::Repr>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T: Adapter> fmt::Debug for AdaptedView<T>
where
    Archived<T::Repr>: fmt::Debug,
{
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl<T: Adapter + PartialEq> PartialEq<T> for AdaptedView<T> {
    fn eq(&self, other: &T) -> bool {
        self.to_native() == *other
    }
}

impl<T: Adapter + PartialEq> PartialEq for AdaptedView<T> {
    fn eq(&self, other: &Self) -> bool {
        self.to_native() == other.to_native()
    }
}

impl<T: Adapter + Eq> Eq for AdaptedView<T> {}

impl<T: Adapter + Ord> PartialOrd for AdaptedView<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: Adapter + Ord> Ord for AdaptedView<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.to_native().cmp(&other.to_native())
    }
}

/// Keeps the representation between rkyv's two passes, so that both see the same one. For `#[wire(adapted)]`.
#[doc(hidden)]
pub struct AdaptedResolver<T: Adapter> {
    repr: T::Repr,
    resolver: Resolver<T::Repr>,
}

impl<T: Adapter> AdaptedResolver<T> {
    /// Writes the out-of-line bytes of `value`.
    pub fn serialize<S: Fallible + ?Sized>(value: &T, serializer: &mut S) -> Result<Self, S::Error>
    where
        T::Repr: Serialize<S>,
    {
        let repr = value.to_wire();
        let resolver = repr.serialize(serializer)?;
        Ok(Self { repr, resolver })
    }

    /// Writes the view.
    pub fn resolve(self, out: Place<AdaptedView<T>>) {
        munge!(let AdaptedView(repr) = out);
        self.repr.resolve(self.resolver, repr);
    }
}

#[derive(Debug, thiserror::Error)]
enum AdapterError {
    #[error("the adapter `{name}` refused the value: {reason}")]
    Refused { name: &'static str, reason: String },
    #[error("the adapter `{name}` panicked")]
    Panicked { name: &'static str },
}
