//! Locks that panic once the runtime has taken them and any thread has held them during disk I/O, in either order.
//!
//! Taking such a lock counts as I/O itself, so the check also finds a wait through several locks. The readers of a
//! read-write lock count too, because a waiting writer makes later readers wait for earlier ones.

use crate::disk_waits::{THREAD, fail, note_wait};
use std::{
    fmt,
    ops::{Deref, DerefMut},
    panic::Location,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

/// As `parking_lot::Mutex`.
#[derive(Default)]
pub struct Mutex<T: ?Sized> {
    history: History,
    inner: parking_lot::Mutex<T>,
}

impl<T> Mutex<T> {
    /// Returns an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self { history: History::new(), inner: parking_lot::Mutex::new(value) }
    }

    /// Returns the value.
    pub fn into_inner(self) -> T {
        self.inner.into_inner()
    }
}

impl<T: ?Sized> Mutex<T> {
    /// Waits for the lock.
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        Guard { _hold: self.history.begin_hold(), inner: self.inner.lock() }
    }

    /// Returns the value without locking.
    pub fn get_mut(&mut self) -> &mut T {
        self.inner.get_mut()
    }
}

impl<T> From<T> for Mutex<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T: ?Sized + fmt::Debug> fmt::Debug for Mutex<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(out)
    }
}

/// As `parking_lot::RwLock`.
#[derive(Default)]
pub struct RwLock<T: ?Sized> {
    history: History,
    inner: parking_lot::RwLock<T>,
}

impl<T> RwLock<T> {
    /// Returns an unlocked lock.
    pub const fn new(value: T) -> Self {
        Self { history: History::new(), inner: parking_lot::RwLock::new(value) }
    }

    /// Returns the value.
    pub fn into_inner(self) -> T {
        self.inner.into_inner()
    }
}

impl<T: ?Sized> RwLock<T> {
    /// Waits for shared access.
    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        Guard { _hold: self.history.begin_hold(), inner: self.inner.read() }
    }

    /// Waits for exclusive access.
    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        Guard { _hold: self.history.begin_hold(), inner: self.inner.write() }
    }

    /// Returns the value without locking.
    pub fn get_mut(&mut self) -> &mut T {
        self.inner.get_mut()
    }
}

impl<T> From<T> for RwLock<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T: ?Sized + fmt::Debug> fmt::Debug for RwLock<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(out)
    }
}

/// As `parking_lot::Condvar`.
#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

impl Condvar {
    /// Returns a condition variable without waiters.
    #[must_use]
    pub const fn new() -> Self {
        Self(parking_lot::Condvar::new())
    }

    /// Wakes all waiters.
    pub fn notify_all(&self) {
        self.0.notify_all();
    }

    /// Waits for as long as `condition` holds.
    pub fn wait_while<T>(&self, guard: &mut MutexGuard<'_, T>, condition: impl FnMut(&mut T) -> bool) {
        self.0.wait_while(&mut guard.inner, condition);
    }

    /// As [`wait_while`](Self::wait_while), for at most `timeout`.
    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        condition: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) {
        self.0.wait_while_for(&mut guard.inner, condition, timeout);
    }
}

/// As `parking_lot::MutexGuard`.
pub type MutexGuard<'a, T> = Guard<'a, parking_lot::MutexGuard<'a, T>>;
/// As `parking_lot::RwLockReadGuard`.
pub type RwLockReadGuard<'a, T> = Guard<'a, parking_lot::RwLockReadGuard<'a, T>>;
/// As `parking_lot::RwLockWriteGuard`.
pub type RwLockWriteGuard<'a, T> = Guard<'a, parking_lot::RwLockWriteGuard<'a, T>>;

/// A guard of `parking_lot` that notices disk I/O during its life.
#[must_use]
#[clippy::has_significant_drop]
pub struct Guard<'a, G> {
    inner: G,
    _hold: Hold<'a>,
}

impl<G: Deref> Deref for Guard<'_, G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.inner
    }
}

impl<G: DerefMut> DerefMut for Guard<'_, G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.inner
    }
}

impl<G: fmt::Debug> fmt::Debug for Guard<'_, G> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(out)
    }
}

impl<G: fmt::Display> fmt::Display for Guard<'_, G> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(out)
    }
}

type Site = &'static Location<'static>;

/// How one lock has been used.
#[derive(Default)]
struct History {
    taken_by_runtime: AtomicBool,
    /// Where a thread first took the lock and then waited for a disk.
    held_during_io: OnceLock<Site>,
}

impl History {
    const fn new() -> Self {
        Self { taken_by_runtime: AtomicBool::new(false), held_during_io: OnceLock::new() }
    }

    #[track_caller]
    fn begin_hold(&self) -> Hold<'_> {
        let site = Location::caller();
        if let Some(holder) = self.held_during_io.get()
            && note_wait()
        {
            fail(format_args!("the runtime takes a lock at {site} that {holder} holds during disk I/O"));
        }

        THREAD.with(|thread| {
            if thread.is_runtime.get() {
                self.taken_by_runtime.store(true, Relaxed);
            }
            Hold { history: self, site, waits_before: thread.waits.get() }
        })
    }
}

/// One period in which a thread holds a lock.
struct Hold<'a> {
    history: &'a History,
    site: Site,
    waits_before: u64,
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        if THREAD.with(|thread| thread.waits.get()) == self.waits_before {
            return;
        }

        let site = self.site;
        self.history.held_during_io.get_or_init(|| site);
        if self.history.taken_by_runtime.load(Relaxed) {
            fail(format_args!("{site} holds a lock during disk I/O that the runtime also takes"));
        }
    }
}
