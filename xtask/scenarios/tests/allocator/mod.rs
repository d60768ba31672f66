//! The allocator of the release binary, with a count for each thread. A simulation runs on one thread, so other tests do not
//! disturb its count. Simulations allocate so often that the system's allocator would make them much slower.

use mimalloc::MiMalloc;
use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
};

/// What a thread has allocated since it began. A reallocation counts as an allocation of the new size.
#[derive(Clone, Copy)]
pub(crate) struct Allocated {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl Allocated {
    pub(crate) fn by_this_thread() -> Self {
        ALLOCATED.get()
    }

    fn add(size: usize) {
        let Self { count, bytes } = ALLOCATED.get();
        ALLOCATED.set(Self { count: count + 1, bytes: bytes + size as u64 });
    }
}

thread_local! {
    // A constant without a destructor: using it never allocates, and works while the thread ends.
    static ALLOCATED: Cell<Allocated> = const { Cell::new(Allocated { count: 0, bytes: 0 }) };
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

struct CountingAllocator;

// SAFETY: every method passes its arguments to `MiMalloc` unchanged, so the caller's guarantees and mimalloc's carry over.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        Allocated::add(layout.size());
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        Allocated::add(layout.size());
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        Allocated::add(new_size);
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}
