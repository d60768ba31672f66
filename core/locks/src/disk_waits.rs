//! Tracks whether a thread runs a task of the runtime, and when it waits for a disk.
//!
//! A few threads run all tasks. One that waits for a hung disk stops requests that need no disk, and can stop the timers
//! and sockets of the whole node. The check needs no slow disk and no race: it panics at an operation that could wait.

use std::{cell::Cell, panic::Location};

const IS_CHECKED: bool = cfg!(any(test, all(feature = "check", debug_assertions)));

thread_local! {
    pub(crate) static THREAD: ThreadState = const { ThreadState { is_runtime: Cell::new(false), waits: Cell::new(0) } };
}

pub(crate) struct ThreadState {
    pub(crate) is_runtime: Cell<bool>,
    /// The operations so far that could have waited for a disk, directly or through a lock.
    pub(crate) waits: Cell<u64>,
}

/// Restores the thread's earlier role when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct RoleGuard {
    was_runtime: bool,
}

/// Marks the current thread as one of the runtime, for one poll of a task.
#[inline]
pub fn enter_runtime() -> RoleGuard {
    RoleGuard { was_runtime: IS_CHECKED && THREAD.with(|thread| thread.is_runtime.replace(true)) }
}

impl Drop for RoleGuard {
    #[inline]
    fn drop(&mut self) {
        if IS_CHECKED {
            THREAD.with(|thread| thread.is_runtime.set(self.was_runtime));
        }
    }
}

/// Records that the current thread is about to do I/O that a hung disk would block.
///
/// # Panics
/// In a task of the runtime.
#[inline]
#[track_caller]
pub fn note_io() {
    if IS_CHECKED && note_wait() {
        let io = Location::caller();
        fail(format_args!("a task of the runtime waits for the disk at {io}: move that into `Env::block`"));
    }
}

/// Counts a wait, and returns whether the runtime would suffer it.
pub(crate) fn note_wait() -> bool {
    THREAD.with(|thread| {
        thread.waits.set(thread.waits.get() + 1);
        thread.is_runtime.get()
    })
}

#[cold]
#[inline(never)]
pub(crate) fn fail(violation: std::fmt::Arguments<'_>) {
    // A second panic would abort the process.
    assert!(std::thread::panicking(), "I10: {violation}");
}
