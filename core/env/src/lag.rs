//! Measures how late this node's tasks run.
//!
//! A node that lacks CPU time sees every peer as slow. It must wait longer for them, and do less: a starved node that needs
//! 2.1 s for a handshake and gives up after 2 s would never connect. So its *slowdown* multiplies its intervals and timeouts
//! for probes, gossip and dials, and divides the income of its budgets. This extends the local health of \[Lifeguard\].

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

/// Each such amount of lag raises the slowdown by one. A round trip waits for the scheduler about eight times.
const LAG_PER_STEP_US: u32 = 25_000;
const SLOWDOWN_MAX: u32 = 9;
/// A longer delay counts as this much, so that one pause is soon forgotten.
const SAMPLE_MAX_US: u32 = 400_000;

/// The smoothed delay of a periodic task.
#[derive(Debug, Default)]
pub struct SchedulerLag {
    lag_us: AtomicU32,
}

impl SchedulerLag {
    /// Records that a timer has fired this late. One task must call this several times a second.
    pub fn record(&self, late: Duration) {
        let sample_us = u32::try_from(late.as_micros()).unwrap_or(u32::MAX).min(SAMPLE_MAX_US);
        let lag_us = self.lag_us.load(Relaxed);

        // The estimate falls more slowly than it rises, because a throttled process is late only now and then.
        let smoothed_us = match sample_us.checked_sub(lag_us) {
            Some(rise_us) => lag_us + rise_us / 4,
            None => lag_us - (lag_us - sample_us) / 16,
        };
        self.lag_us.store(smoothed_us, Relaxed);
    }

    /// Returns the factor by which the node stretches its timeouts and lowers its rates: 1 if it is healthy, and at most 9.
    #[must_use]
    pub fn slowdown(&self) -> u32 {
        (1 + self.lag_us.load(Relaxed) / LAG_PER_STEP_US).min(SLOWDOWN_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_lag_slows_a_node_down_and_a_pause_is_forgotten() {
        let lag = SchedulerLag::default();
        let after = |samples: usize, late_ms: u64| {
            (0..samples).for_each(|_| lag.record(Duration::from_millis(late_ms)));
            lag.slowdown()
        };

        assert_eq!(after(100, 20), 1);
        assert_eq!(after(100, 60), 3);
        assert_eq!(after(100, 5_000), SLOWDOWN_MAX);
        assert_eq!(after(100, 0), 1);
        assert!(after(1, 60_000) > 1);
        assert_eq!(after(25, 0), 1);
    }
}
