//! Reports callbacks that hold their thread.
//!
//! Each thread publishes its current call in an atomic, which one thread of the process samples. So a call reads no
//! clock, and a call that never returns is reported too.

#![expect(
    clippy::disallowed_methods,
    reason = "the watchdog must run while all threads of a node are blocked"
)]

use super::CallbackRecord;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc, Once, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

const SAMPLE_EVERY: Duration = Duration::from_millis(500);
/// A call that this many further samples have seen has lasted for over a second.
const BLOCKED_AFTER_SAMPLES: u32 = 2;
const IDLE: u64 = 0;

/// The callbacks of all nodes in this process. A callback's number is its index plus one.
static CALLBACKS: Mutex<Vec<Weak<CallbackRecord>>> = Mutex::new(Vec::new());
static THREADS: Mutex<Vec<WatchedThread>> = Mutex::new(Vec::new());

thread_local! {
    static CALLS: Arc<ThreadCalls> = {
        let calls = Arc::default();
        THREADS.lock().push(WatchedThread { calls: Arc::downgrade(&calls), sampled: IDLE, repeats: 0 });
        calls
    };
}

/// Only the owning thread writes these.
#[derive(Default)]
struct ThreadCalls {
    count: AtomicU64,
    /// The count of calls in the upper half, and the callback's number in the lower half.
    current: AtomicU64,
}

struct WatchedThread {
    calls: Weak<ThreadCalls>,
    sampled: u64,
    repeats: u32,
}

/// Ends the watch of a call when it is dropped.
pub(super) struct WatchedCall {
    outer: u64,
}

/// Returns the number under which a callback's calls are watched.
pub(super) fn register(callback: Weak<CallbackRecord>) -> u32 {
    static START: Once = Once::new();
    START.call_once(|| {
        if let Err(error) = thread::Builder::new().name("callback-watchdog".into()).spawn(watch) {
            tracing::warn!(%error, "cannot start the thread that reports blocking callbacks");
        }
    });

    let mut callbacks = CALLBACKS.lock();
    callbacks.push(callback);
    u32::try_from(callbacks.len()).unwrap_or(u32::MAX)
}

pub(super) fn enter(number: u32) -> WatchedCall {
    let outer = CALLS.try_with(|calls| {
        let outer = calls.current.load(Relaxed);
        let count = calls.count.load(Relaxed) + 1;
        calls.count.store(count, Relaxed);
        calls.current.store(count << 32 | u64::from(number), Relaxed);
        outer
    });
    WatchedCall { outer: outer.unwrap_or(IDLE) }
}

impl Drop for WatchedCall {
    fn drop(&mut self) {
        _ = CALLS.try_with(|calls| calls.current.store(self.outer, Relaxed));
    }
}

fn watch() {
    loop {
        thread::sleep(SAMPLE_EVERY);
        for call in sample() {
            let index = usize::try_from(call & u64::from(u32::MAX)).unwrap_or(0).wrapping_sub(1);
            let Some(record) = CALLBACKS.lock().get(index).and_then(Weak::upgrade) else { continue };

            record.blocks.fetch_add(1, Relaxed);
            tracing::warn!(
                owner = record.owner,
                callback = record.name,
                "a callback has blocked its thread for over a second"
            );
        }
    }
}

/// Returns the calls that have just become blocked.
fn sample() -> Vec<u64> {
    let mut blocked = Vec::new();
    THREADS.lock().retain_mut(|thread| {
        let Some(calls) = thread.calls.upgrade() else { return false };
        let current = calls.current.load(Relaxed);
        thread.repeats = if current == thread.sampled { thread.repeats.saturating_add(1) } else { 0 };
        thread.sampled = current;

        if current != IDLE && thread.repeats == BLOCKED_AFTER_SAMPLES {
            blocked.push(current);
        }
        true
    });
    blocked
}
