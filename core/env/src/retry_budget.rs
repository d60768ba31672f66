//! Token buckets for extra work, after gRPC's retry throttling.
//!
//! An attempt that turns out to help gets its tokens back. So the detours around one fault never run out, while the same
//! attempts in a cluster that is slow everywhere soon stop.

use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Instant,
};

/// The size and the income of a [`RetryBudget`].
#[derive(Debug, Clone, Copy)]
pub struct BudgetLimits {
    burst: f64,
    /// Tokens for each unit of ordinary work.
    per_request: f64,
    /// Tokens for each second, divided by the node's slowdown.
    per_second: f64,
}

impl BudgetLimits {
    /// Copies of a write for a fallback, and forwards to a further coordinator.
    pub const WRITE_HEDGES: Self = Self { burst: 200.0, per_request: 0.02, per_second: 2.0 };
    pub const READ_HEDGES: Self = Self { burst: 200.0, per_request: 0.05, per_second: 2.0 };
    pub const READ_REPAIRS: Self = Self { burst: 2_000.0, per_request: 0.0, per_second: 20.0 };
    /// Handshakes from a fresh port or through a relay, for each transport.
    pub const DETOURS: Self = Self { burst: 64.0, per_request: 0.0, per_second: 8.0 };
    /// Probes outside the failure detector's schedule.
    pub const PROBES: Self = Self { burst: 64.0, per_request: 0.0, per_second: 10.0 };
    pub const HINT_DISCOVERY: Self = Self { burst: 128.0, per_request: 0.0, per_second: 8.0 };

    /// No request costs more than a quarter of the burst, or a large one could never be afforded.
    fn cost(self, weight: u32) -> f64 {
        f64::from(weight).min(self.burst / 4.0)
    }
}

/// How much of a budget an attempt may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// It only saves time, or has little chance. It leaves half of the burst to the others.
    Low,
    High,
}

#[derive(Debug)]
pub struct RetryBudget {
    limits: BudgetLimits,
    /// The ordinary work that the balance does not include yet. Counting it takes no lock.
    earned: AtomicU64,
    denials: AtomicU64,
    balance: Mutex<Balance>,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for RetryBudget {}

#[derive(Debug)]
struct Balance {
    tokens: f64,
    refilled_at: Option<Instant>,
}

impl RetryBudget {
    pub fn new(limits: BudgetLimits) -> Self {
        let balance = Mutex::new(Balance { tokens: limits.burst, refilled_at: None });
        Self { limits, earned: AtomicU64::new(0), denials: AtomicU64::new(0), balance }
    }

    /// Credits the budget for an ordinary request.
    pub fn earn(&self, weight: u32) {
        self.earned.fetch_add(weight.into(), Relaxed);
    }

    /// Pays for an attempt. Returns false if the caller must not make it.
    #[expect(clippy::cast_precision_loss, reason = "the balance is capped far below 2^52")]
    pub fn spend(&self, weight: u32, priority: Priority, now: Instant, slowdown: u32) -> bool {
        let BudgetLimits { burst, per_request, per_second } = self.limits;
        let mut balance = self.balance.lock();
        let elapsed = now.saturating_duration_since(balance.refilled_at.replace(now).unwrap_or(now));
        let earned = self.earned.swap(0, Relaxed) as f64;
        let income = earned * per_request + elapsed.as_secs_f64() * per_second / f64::from(slowdown);
        balance.tokens = (balance.tokens + income).min(burst);

        let left = balance.tokens - self.limits.cost(weight);
        let reserve = if priority == Priority::Low { burst / 2.0 } else { 0.0 };
        if left < reserve {
            self.denials.fetch_add(1, Relaxed);
            return false;
        }
        balance.tokens = left;
        true
    }

    /// Returns the tokens of an attempt that has helped, or was not made.
    pub fn refund(&self, weight: u32) {
        let mut balance = self.balance.lock();
        balance.tokens = (balance.tokens + self.limits.cost(weight)).min(self.limits.burst);
    }

    /// Returns how often [`Self::spend`] has refused.
    pub fn denials(&self) -> u64 {
        self.denials.load(Relaxed)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need any instant")]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn attempts_are_bounded_by_the_burst_the_requests_and_the_time() {
        let began = Instant::now();
        let budget = RetryBudget::new(BudgetLimits::WRITE_HEDGES);
        let afforded = |priority, seconds, slowdown| {
            let now = began + Duration::from_secs(seconds);
            (0..10_000).filter(|_| budget.spend(1, priority, now, slowdown)).count()
        };

        assert_eq!(afforded(Priority::Low, 0, 1), 100);
        assert_eq!(afforded(Priority::High, 0, 1), 100);
        budget.earn(1_000);
        assert_eq!(afforded(Priority::High, 0, 1), 20);
        assert_eq!(afforded(Priority::High, 10, 1), 20);
        assert_eq!(afforded(Priority::High, 20, 4), 5);
        assert_eq!(afforded(Priority::High, 9_000, 1), 200);
    }

    #[test]
    fn attempts_that_help_never_run_out_whatever_their_size() {
        let now = Instant::now();
        let budget = RetryBudget::new(BudgetLimits::WRITE_HEDGES);
        for _ in 0..1_000 {
            assert!(budget.spend(u32::MAX, Priority::Low, now, 1));
            budget.refund(u32::MAX);
        }
    }
}
