//! The locks of `parking_lot`, and the check of invariant I10: no thread of the runtime waits for a disk.
//!
//! The workspace depends on this crate under the name `parking_lot`, so no crate can miss the check. Without the feature
//! `check`, or without debug assertions, the locks are those of `parking_lot` itself, and the check costs nothing.
//!
//! Rondel's crates share these items. No release promises them.

#![doc(hidden)]

#[cfg(any(test, all(feature = "check", debug_assertions)))]
mod checked;
pub mod disk_waits;
#[cfg(test)]
mod tests;

#[cfg(any(test, all(feature = "check", debug_assertions)))]
pub use checked::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
#[cfg(not(any(test, all(feature = "check", debug_assertions))))]
pub use parking_lot::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
