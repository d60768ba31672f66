//! The input of a register type's or task type's conversion function.

use bytes::Bytes;
use rondel_proto::{Msg, Wire};
use std::{
    panic::catch_unwind,
    sync::{Mutex, PoisonError},
};

/// A stored value whose schema is not the register type's. See `Register::migrate`.
#[derive(Debug)]
pub struct EarlierValue<'a> {
    schema: u64,
    bytes: &'a [u8],
    /// Collects the shapes that `migrate` tries. Unlike the mutex of `parking_lot`, this one may cross `catch_unwind`.
    tried: Option<&'a Mutex<Vec<u64>>>,
}

impl<'a> EarlierValue<'a> {
    #[doc(hidden)]
    pub fn new(schema: u64, bytes: &'a [u8]) -> Self {
        Self { schema, bytes, tried: None }
    }

    /// Decodes the value if it was written as a `T`.
    #[must_use]
    pub fn decode<T: Wire>(&self) -> Option<T> {
        if let Some(tried) = self.tried {
            tried.lock().unwrap_or_else(PoisonError::into_inner).push(T::SHAPE);
        }

        let bytes = (self.schema == T::SHAPE).then(|| Bytes::copy_from_slice(self.bytes))?;
        Some(Msg::<T>::from_bytes(bytes).ok()?.to_owned())
    }

    /// Returns the shapes that `migrate` converts, and whether it also has a result for any other shape.
    pub(crate) fn shapes_of<T>(migrate: fn(&EarlierValue<'_>) -> Option<T>) -> (Vec<u64>, bool) {
        let tried = Mutex::default();
        let unknown = EarlierValue { schema: 0, bytes: &[], tried: Some(&tried) };

        // The function may unwrap its last attempt.
        let has_fallback = catch_unwind(|| migrate(&unknown).is_some()).unwrap_or(false);
        (tried.into_inner().unwrap_or_else(PoisonError::into_inner), has_fallback)
    }
}
