//! The program's own state, such as a client or a pool, which handlers get from their node.

use super::{Builder, Cluster};
use std::any::{Any, type_name};

/// One value for each type. A program has only a few.
#[derive(Default)]
pub(super) struct Contexts(Vec<Box<dyn Any + Send + Sync>>);

impl Builder {
    /// Gives the node a value that its handlers get from [`Cluster::context`]. It replaces an earlier value of the same
    /// type, so a test can substitute a fake.
    #[doc(alias = "state")]
    #[must_use]
    pub fn context<T: Send + Sync + 'static>(mut self, value: T) -> Self {
        self.contexts.0.retain(|earlier| !earlier.is::<T>());
        self.contexts.0.push(Box::new(value));
        self
    }

    /// Returns the state of one of core's optional features, and adds it at the first use.
    pub(crate) fn context_or_default<T: Default + Send + Sync + 'static>(&mut self) -> &mut T {
        let values = &mut self.contexts.0;
        if !values.iter().any(|value| value.is::<T>()) {
            values.push(Box::new(T::default()));
        }
        values.iter_mut().find_map(|value| value.downcast_mut()).expect("the value was just added")
    }
}

impl Cluster {
    /// Returns the value of this type that was passed to [`Builder::context`].
    ///
    /// # Panics
    /// If the builder got no such value, like [`Cluster::service`].
    #[must_use]
    pub fn context<T: Send + Sync + 'static>(&self) -> &T {
        self.try_context().unwrap_or_else(|| {
            panic!("no `{}` was given to the builder: add `.context(…)`", type_name::<T>())
        })
    }

    pub(crate) fn try_context<T: 'static>(&self) -> Option<&T> {
        self.0.contexts.0.iter().find_map(|value| value.downcast_ref())
    }
}
