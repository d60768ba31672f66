//! The allocator, and what it keeps for threads that rest.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// A node lives on small messages that one thread allocates and another frees.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How often a thread looks whether it rests.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// It rests if it had nothing to do at most so often in between: a busy one waits thousands of times a second.
const PARKED_AT_MOST: u32 = 3_000;

thread_local! {
    /// When this thread has looked last, and how often it had nothing to do since.
    static PARKED: Cell<(Option<Instant>, u32)> = const { Cell::new((None, 0)) };
}

/// Has the system give this process memory in small pages only. The allocator asks for pages of 2 MiB. The system makes them
/// whole again, in the background, where only a part is in use, so a node at rest would grow by what it has given back.
pub(crate) fn in_small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::debug!(%error, "transparent huge pages may be in use, which increases memory usage");
    }
}

/// Called by each thread of a node when it has nothing to do. What others free of a thread's memory is of use to that
/// thread alone, and goes back to the system only when that thread looks for it: one that rests does so here.
pub(crate) fn on_thread_park() {
    #[expect(
        clippy::disallowed_methods,
        reason = "the allocator's affair; no behaviour of a node hangs on it"
    )]
    let now = Instant::now();
    PARKED.with(|parked| {
        let (looked, times) = parked.get();
        if looked.is_some_and(|looked| now - looked < LOOK_EVERY) {
            return parked.set((looked, times.saturating_add(1)));
        }
        parked.set((Some(now), 0));
        if looked.is_some() && times <= PARKED_AT_MOST {
            collect();
        }
    });
}

/// Gives the system what this thread's part of the allocator holds and does not use.
#[expect(unsafe_code, reason = "no library has a safe function for it")]
fn collect() {
    // SAFETY: it has no preconditions, and touches no memory that is in use.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
