//! The global allocator, and the release of memory cached by idle threads.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

/// mimalloc suits a node's pattern of small messages that one thread allocates and another frees.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How often a thread checks whether it is idle.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// A thread is idle if it parked at most this often between checks. A busy one parks thousands of times a second.
const PARKED_AT_MOST: u32 = 3_000;

thread_local! {
    /// The time of this thread's last check, and how often it has parked since.
    static PARKED: Cell<(Option<Instant>, u32)> = const { Cell::new((None, 0)) };
}

/// Disables transparent huge pages. The allocator requests 2 MiB pages, and the kernel reassembles partly used ones in
/// the background, so an idle node would regain the memory that it has released.
pub(crate) fn in_small_pages() {
    #[cfg(target_os = "linux")]
    if let Err(error) = nix::sys::prctl::set_thp_disable(true) {
        tracing::debug!(%error, "transparent huge pages may be in use, which increases memory usage");
    }
}

/// Sets how long the allocator keeps free pages. Each purge makes the buffers of large values fault their pages in again,
/// which costs ten times as much as filling them. But kept pages can double the memory of a burst, for which a small node
/// has no room. `MIMALLOC_PURGE_DELAY` overrides this.
#[expect(unsafe_code, reason = "no library has a safe function for it")]
pub(crate) fn set_purge_delay(memory_bytes: Option<u64>) {
    /// `mi_option_purge_delay` of `mimalloc.h`, which the bindings omit.
    const OPTION: libmimalloc_sys::mi_option_t = 15;
    const AMPLE_MEMORY_BYTES: u64 = 2 << 30;

    let is_small = memory_bytes.is_some_and(|bytes| bytes < AMPLE_MEMORY_BYTES);
    let delay_ms = if is_small { 10 } else { 10_000 };

    // SAFETY: the call stores one integer, before the node starts its threads.
    unsafe { libmimalloc_sys::mi_option_set_default(OPTION, delay_ms) }
}

/// The park hook of a node's threads. Memory freed by other threads returns to the allocating thread's heap, and only
/// that thread can release it to the system. An idle thread does so here.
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

/// Releases the unused memory of this thread's heap to the system.
#[expect(unsafe_code, reason = "no library has a safe function for it")]
fn collect() {
    // SAFETY: it has no preconditions, and touches no memory that is in use.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
