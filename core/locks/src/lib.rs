//! The locks of `parking_lot`, and the check of invariant I10: no thread of the runtime waits for a disk.
//!
//! The workspace depends on this crate under the name `parking_lot`, so no crate can miss the check. Without the feature
//! `check`, or without debug assertions, the locks are those of `parking_lot` itself, and the check costs nothing.
//!
//! Rondel's crates share these items. No release promises them.
//!
//! A panic with `I10:` names a task that calls `Disk` or `File`, or takes a lock that some thread has held during such
//! a call. Move the call into `Env::block`, or release the lock first. The check does not see the locks of `std` or of
//! other projects' crates, and code that uses `std::fs` in a running node must call `disk_waits::note_io` first.
//! `cli/tests/acceptance/hung_disk.rs` hangs the files of a real node: add each new file to its list.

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
