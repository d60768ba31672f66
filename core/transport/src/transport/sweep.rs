//! Request timeouts: one task expires all requests in flight, and sleeps until the earliest deadline.
//!
//! A sweep scans every request in flight, which is cheap because there are few. Sweeps are rare because a new deadline
//! is usually later than the earliest known one, and then the task is not woken.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};
use tokio::sync::Notify;

use crate::env::Env;

/// Minimum interval between sweeps.
const SWEEP_INTERVAL: Duration = Duration::from_millis(5);
const NEVER: u64 = u64::MAX;

/// The earliest deadline.
pub(super) struct Sweep {
    origin: Instant,
    next_us: AtomicU64,
    bell: Notify,
}

impl Sweep {
    pub(super) fn new(env: &Env) -> Self {
        Self { origin: env.now(), next_us: AtomicU64::new(NEVER), bell: Notify::new() }
    }

    /// Schedules a sweep soon after `deadline`. Call it after the request has been registered.
    pub(super) fn note(&self, deadline: Instant) {
        let at = self.micros(deadline);
        if self.next_us.load(Ordering::SeqCst) > at && self.next_us.fetch_min(at, Ordering::SeqCst) > at {
            self.bell.notify_one();
        }
    }

    /// Runs sweeps forever. `expire` fails the requests that are due at an instant, and returns the next deadline.
    pub(super) async fn run(&self, env: &Env, expire: impl Fn(Instant) -> Option<Instant>) {
        let mut earliest = self.origin;
        loop {
            let next = self.next_us.load(Ordering::SeqCst);
            if next == NEVER {
                self.bell.notified().await;
                continue;
            }
            let due = earliest.max(self.origin + Duration::from_micros(next));
            if env.now() < due {
                // An earlier deadline wakes the task. In either case, check again.
                let _ = env.timeout_at(due, self.bell.notified()).await;
                continue;
            }
            // Reset before the scan: a request added in between is either scanned or wakes the task.
            self.next_us.store(NEVER, Ordering::SeqCst);
            let now = env.now();
            if let Some(next) = expire(now) {
                self.next_us.fetch_min(self.micros(next), Ordering::SeqCst);
            }
            earliest = now + SWEEP_INTERVAL;
        }
    }

    /// Rounded up: a sweep is never too early.
    fn micros(&self, at: Instant) -> u64 {
        let micros = at.saturating_duration_since(self.origin).as_micros() + 1;
        u64::try_from(micros).unwrap_or(NEVER - 1)
    }
}
