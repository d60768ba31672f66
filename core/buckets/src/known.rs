//! A cache of one value that is read often and replaced rarely.

use parking_lot::RwLock;
use std::sync::Arc;

/// The cached value, shared by all clones.
#[derive(Debug)]
pub struct Known<T>(Arc<RwLock<Option<Arc<T>>>>);

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl<T> std::panic::RefUnwindSafe for Known<T> {}
impl<T> std::panic::UnwindSafe for Known<T> {}

impl<T> Clone for Known<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Default for Known<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Known<T> {
    /// Returns the cached value if `holds` confirms that it is still valid.
    pub fn get(&self, holds: impl Fn(&T) -> bool) -> Option<Arc<T>> {
        let known = self.0.read();
        known.as_ref().filter(|known| holds(known)).cloned()
    }

    /// Replaces the cached value, and returns the new one.
    pub fn set(&self, new: T) -> Arc<T> {
        let new = Arc::new(new);
        *self.0.write() = Some(new.clone());
        new
    }
}
