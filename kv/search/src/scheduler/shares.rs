//! Fair shares of a limited resource.

use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A semaphore with a limit for each holder.
///
/// A holder's requests beyond its limit wait outside the common queue, so holders are served round-robin.
#[derive(Debug)]
pub struct Shares<K> {
    common: Arc<Semaphore>,
    holders: Mutex<BTreeMap<K, Weak<Semaphore>>>,
    per_holder: usize,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl<K> std::panic::RefUnwindSafe for Shares<K> {}

/// A permit of [`Shares`], which is returned when it is dropped.
#[derive(Debug)]
pub struct Permit {
    _common: OwnedSemaphorePermit,
    _own: OwnedSemaphorePermit,
}

impl<K: Ord> Shares<K> {
    /// Returns `total` permits, of which one holder may have `per_holder`.
    #[must_use]
    pub fn new(total: usize, per_holder: usize) -> Self {
        Self { common: Arc::new(Semaphore::new(total)), holders: Mutex::default(), per_holder }
    }

    /// Waits for a permit.
    pub async fn acquire(&self, holder: K) -> Permit {
        let own = self.semaphore_of(holder).acquire_owned().await.expect("the semaphore is never closed");
        let common = self.common.clone().acquire_owned().await.expect("the semaphore is never closed");
        Permit { _common: common, _own: own }
    }

    /// Returns a permit if that needs no waiting.
    pub fn try_acquire(&self, holder: K) -> Option<Permit> {
        let own = self.semaphore_of(holder).try_acquire_owned().ok()?;
        Some(Permit { _common: self.common.clone().try_acquire_owned().ok()?, _own: own })
    }

    /// Returns the number of free permits.
    pub fn available_permits(&self) -> usize {
        self.common.available_permits()
    }

    fn semaphore_of(&self, holder: K) -> Arc<Semaphore> {
        let mut holders = self.holders.lock();
        if let Some(semaphore) = holders.get(&holder).and_then(Weak::upgrade) {
            return semaphore;
        }

        let semaphore = Arc::new(Semaphore::new(self.per_holder));
        holders.retain(|_, semaphore| semaphore.strong_count() > 0);
        holders.insert(holder, Arc::downgrade(&semaphore));
        semaphore
    }
}
