//! Rate limiting for background I/O. Handoff, rebuild, anti-entropy, removal, scrubbing and compaction share one limit,
//! which can be changed while they run.

use super::Env;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// How soon a waiting task notices that the limit was raised.
const RECHECK_EVERY: Duration = Duration::from_secs(5);

/// A rate limit for background work, in bytes per second. Clones share one budget.
#[derive(Debug, Clone)]
pub struct Pace(Arc<Budget>);

#[derive(Debug)]
struct Budget {
    bytes_per_s: AtomicU64,
    /// When all bytes charged so far will have been paid off.
    paid_at: Mutex<Option<Instant>>,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for Budget {}

impl Default for Pace {
    /// No limit.
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl Pace {
    /// Creates an independent rate limit.
    #[must_use]
    pub fn new(bytes_per_s: u64) -> Self {
        Self(Arc::new(Budget { bytes_per_s: AtomicU64::new(bytes_per_s), paid_at: Mutex::new(None) }))
    }

    /// Returns the budget in bytes per second.
    #[must_use]
    pub fn bytes_per_s(&self) -> u64 {
        self.0.bytes_per_s.load(Ordering::Relaxed)
    }

    /// Changes the limit for all clones.
    pub fn set(&self, bytes_per_s: u64) {
        // The debt of a very low limit could outlast that limit by hours.
        if self.0.bytes_per_s.swap(bytes_per_s, Ordering::Relaxed) < bytes_per_s {
            *self.0.paid_at.lock() = None;
        }
    }

    /// Charges `bytes`, and waits until earlier charges are paid off.
    #[doc(hidden)]
    pub async fn take(&self, env: &Env, bytes: u64) {
        let limit = self.bytes_per_s();
        let mut wait = self.charge(env, bytes);
        while !wait.is_zero() && self.bytes_per_s() <= limit {
            let step = wait.min(RECHECK_EVERY);
            env.sleep(step).await;
            wait -= step;
        }
    }

    /// Charges `bytes` without waiting, which delays later callers. Returns the time until earlier charges are paid
    /// off.
    #[doc(hidden)]
    pub fn charge(&self, env: &Env, bytes: u64) -> Duration {
        let now = env.now();
        let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_s().max(1) as f64);
        let mut paid_at = self.0.paid_at.lock();
        let from = paid_at.map_or(now, |paid| paid.max(now));
        *paid_at = Some(from + cost);
        from.saturating_duration_since(now)
    }
}
