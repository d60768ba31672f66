//! Cooperative preemption: long loops pass checkpoints, at which the caller may pause or interrupt them.
//!
//! An interruption unwinds the stack, so it also leaves the callbacks of parsers and sorts. Code must hold no lock at
//! a checkpoint. Outside of [`interruptible`], checkpoints do nothing.

use std::{
    cell::{Cell, RefCell},
    ops::ControlFlow,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

/// Runs `work`, and calls `hook` at its checkpoints. Returns `None` if the hook has interrupted it.
pub fn interruptible<T>(
    hook: impl FnMut() -> ControlFlow<()> + 'static,
    work: impl FnOnce() -> T,
) -> Option<T> {
    let outer = HOOK.replace(Some(Box::new(hook)));
    let outcome = catch_unwind(AssertUnwindSafe(work));
    HOOK.set(outer);

    match outcome {
        Ok(output) => Some(output),
        Err(payload) if payload.is::<Interrupted>() => None,
        Err(panic) => resume_unwind(panic),
    }
}

/// Lets the scheduler pause or interrupt the current computation.
pub fn checkpoint() {
    if HOOK.with_borrow_mut(|hook| hook.as_mut().is_some_and(|hook| hook().is_break())) {
        resume_unwind(Box::new(Interrupted));
    }
}

/// Like [`checkpoint`], for a loop whose iterations may take less time than reading a clock.
#[inline]
pub fn sampled_checkpoint() {
    let calls = CALLS.get().wrapping_add(1);
    CALLS.set(calls);
    if calls.is_multiple_of(SAMPLE_EVERY) {
        checkpoint();
    }
}

/// The payload with which an interrupted computation unwinds.
pub(crate) struct Interrupted;

type Hook = Box<dyn FnMut() -> ControlFlow<()>>;

thread_local! {
    static HOOK: RefCell<Option<Hook>> = const { RefCell::new(None) };
    static CALLS: Cell<u32> = const { Cell::new(0) };
}

const SAMPLE_EVERY: u32 = 32;
