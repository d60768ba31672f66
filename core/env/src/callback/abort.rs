//! Records the callback during which a thread aborts, as after a stack overflow or a failed allocation.
//!
//! Updates, merges and index functions are called too often to be written to the journal in advance.

use super::CallbackRecord;
use std::{cell::Cell, mem, ptr};

const SIGNAL_STACK_BYTES: usize = 64 << 10;

thread_local! {
    static SIGNAL_STACK: SignalStack = SignalStack::install();
    static CURRENT: Cell<*const CallbackRecord> = const { Cell::new(ptr::null()) };
}

/// Rust aborts from within its handler of stack overflows, on a stack that may have no room for a second handler.
struct SignalStack(Vec<u8>);

impl SignalStack {
    fn install() -> Self {
        let mut stack = Self(Vec::with_capacity(SIGNAL_STACK_BYTES));
        stack.register(0);
        stack
    }

    fn register(&mut self, flags: libc::c_int) {
        let stack =
            libc::stack_t { ss_sp: self.0.as_mut_ptr().cast(), ss_flags: flags, ss_size: SIGNAL_STACK_BYTES };
        // SAFETY: the memory has this size and no other use, and `drop` disables the stack before it is freed.
        unsafe { libc::sigaltstack(&raw const stack, ptr::null_mut()) };
    }
}

impl Drop for SignalStack {
    fn drop(&mut self) {
        self.register(libc::SS_DISABLE);
    }
}

/// Restores the thread's previous callback when it is dropped.
struct OuterCallback(*const CallbackRecord);

impl Drop for OuterCallback {
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

pub(super) fn record_during<T>(callback: &CallbackRecord, call: impl FnOnce() -> T) -> T {
    _ = SIGNAL_STACK.try_with(|_| ());
    let _outer = OuterCallback(CURRENT.replace(callback));
    call()
}

/// Handles `SIGABRT`, unless the program does so itself.
pub(super) fn install_handler() {
    // SAFETY: zeros are a valid `sigaction`, the pointers are valid or null, and the handler is async-signal-safe.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        if libc::sigaction(libc::SIGABRT, ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_DFL
        {
            action.sa_sigaction = on_abort as extern "C" fn(libc::c_int) as libc::sighandler_t;
            action.sa_flags = libc::SA_RESETHAND;
            libc::sigaction(libc::SIGABRT, &raw const action, ptr::null_mut());
        }
    }
}

extern "C" fn on_abort(signal: libc::c_int) {
    // SAFETY: the pointer is null unless `record_during` still borrows the record, further down this thread's stack.
    if let Some(callback) = unsafe { CURRENT.get().as_ref() }
        && let Some(journal) = callback.journal.get()
    {
        journal.record_abort(callback);
    }

    // SAFETY: `raise` is async-signal-safe. The default action is back, and ends the process once this handler returns.
    unsafe { libc::raise(signal) };
}
