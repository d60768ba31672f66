//! The global allocator, and the release of memory cached by idle threads.

use mimalloc::MiMalloc;
use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

#[global_allocator]
static ALLOCATOR: NodeAllocator = NodeAllocator;

/// Whether the node has too little memory to keep free pages.
static IS_SMALL: AtomicBool = AtomicBool::new(false);
/// A small node returns the pages of a larger block at once.
const KEPT_BLOCK_BYTES_MAX: usize = 128 << 10;

/// How often a thread checks whether it is idle.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// How often a thread of a small node releases its memory, however busy it is.
const SMALL_LOOK_EVERY: Duration = Duration::from_secs(1);
/// A thread is idle if it parked at most this often between checks. A busy one parks thousands of times a second.
const PARKED_AT_MOST: u32 = 3_000;

thread_local! {
    /// The time of this thread's last check, and how often it has parked since.
    static PARKED: Cell<(Option<Instant>, u32)> = const { Cell::new((None, 0)) };
}

/// mimalloc, which suits a node's pattern of small messages that one thread allocates and another frees.
///
/// It keeps a few megabytes for each size of block and thread while one such block is in use, and the blocks that other threads
/// free until their owner next looks. So the copies of a large value would add up although they do not exist at once.
struct NodeAllocator;

#[expect(unsafe_code, reason = "an allocator is unsafe to implement")]
// SAFETY: each call goes to mimalloc with the caller's own guarantees.
unsafe impl GlobalAlloc for NodeAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.realloc(block, layout, bytes) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as above. The caller gives up the block, so nothing reads its content again.
        unsafe {
            if layout.size() > KEPT_BLOCK_BYTES_MAX && IS_SMALL.load(Relaxed) {
                discard_pages(block, layout.size());
            }
            MiMalloc.dealloc(block, layout);
        }
    }
}

/// Returns the whole pages of a block to the system. The block stays mapped.
///
/// # Safety
/// The caller owns the block, and no longer needs its content.
#[cold]
#[expect(unsafe_code, reason = "no library has a safe function for it")]
unsafe fn discard_pages(block: *mut u8, bytes: usize) {
    // SAFETY: the call only reads a constant of the system.
    let Ok(page_bytes) = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }) else { return };
    let skipped = block.addr().next_multiple_of(page_bytes) - block.addr();
    let Some(rest) = bytes.checked_sub(skipped) else { return };
    let length = rest / page_bytes * page_bytes;

    // SAFETY: the range lies within the block. After a failure, the pages only stay until mimalloc purges them.
    unsafe { libc::madvise(block.add(skipped).cast(), length, libc::MADV_DONTNEED) };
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
    const AMPLE_MEMORY_BYTES: u64 = 2 << 30;

    let is_small = memory_bytes.is_some_and(|bytes| bytes < AMPLE_MEMORY_BYTES);
    IS_SMALL.store(is_small, Relaxed);
    let delay_ms = if is_small { 0 } else { 10_000 };

    // SAFETY: the call stores one integer, before the node starts its threads.
    unsafe { libmimalloc_sys::mi_option_set_default(libmimalloc_sys::mi_option_purge_delay, delay_ms) }
}

/// The park hook of a node's threads. Memory freed by other threads returns to the allocating thread's heap, and only
/// that thread can release it to the system. An idle thread does so here.
pub(crate) fn on_thread_park() {
    #[expect(
        clippy::disallowed_methods,
        reason = "the allocator's affair; no behaviour of a node hangs on it"
    )]
    let now = Instant::now();
    let is_small = IS_SMALL.load(Relaxed);
    let look_every = if is_small { SMALL_LOOK_EVERY } else { LOOK_EVERY };

    PARKED.with(|parked| {
        let (looked, times) = parked.get();
        if looked.is_some_and(|looked| now - looked < look_every) {
            return parked.set((looked, times.saturating_add(1)));
        }
        parked.set((Some(now), 0));
        if looked.is_some() && (is_small || times <= PARKED_AT_MOST) {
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
