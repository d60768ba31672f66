//! Panic-safe dropping of redb handles.

use super::guarded;
use crate::StoreError;
use std::ops::{Deref, DerefMut};

/// Wraps a redb handle and catches panics from dropping it, which a corrupt file can cause.
pub(super) struct Closing<T>(Option<T>);

impl<T> Closing<T> {
    pub(super) fn new(held: T) -> Self {
        Self(Some(held))
    }

    /// Returns the handle, for an operation that consumes it.
    pub(super) fn into_inner(mut self) -> T {
        self.0.take().expect(HELD)
    }
}

const HELD: &str = "it is held until it is dropped";

impl<T> Deref for Closing<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect(HELD)
    }
}

impl<T> DerefMut for Closing<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect(HELD)
    }
}

impl<T> Drop for Closing<T> {
    fn drop(&mut self) {
        let Some(held) = self.0.take() else { return };
        if let Err(StoreError::Damaged(what)) = guarded(|| {
            drop(held);
            Ok(())
        }) {
            tracing::error!(what, "a corrupt data file did not close cleanly; no durable data is lost");
        }
    }
}
