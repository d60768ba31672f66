//! The store's uptime clock, which measures the age of rows independently of the wall clock.

use crate::env::Env;
use std::time::Instant;

/// The most that a crash can set the clock back. It is far longer than the interval at which the clock is persisted.
const PUT_BACK_MAX_MS: u64 = 600_000;

/// The total time that a store has been open, in milliseconds, less what crashes have lost.
#[derive(Debug)]
#[doc(hidden)]
pub struct Uptime {
    env: Env,
    before_ms: u64,
    opened: Instant,
}

impl Uptime {
    /// Resumes counting from a persisted uptime.
    pub fn resume(env: &Env, before_ms: u64) -> Self {
        Self { env: env.clone(), before_ms, opened: env.now() }
    }

    pub fn now_ms(&self) -> u64 {
        let open = self.env.now().saturating_duration_since(self.opened).as_millis();
        self.before_ms.saturating_add(u64::try_from(open).unwrap_or(u64::MAX))
    }

    /// Returns whether `ms` is a plausible past reading of this clock. If not, the store has lost its uptime with a
    /// data file.
    pub fn has_seen(&self, ms: u64) -> bool {
        ms <= self.now_ms().saturating_add(PUT_BACK_MAX_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sim;

    #[test]
    fn a_reading_is_plausible_only_if_a_crash_can_explain_it() {
        let sim = Sim::new(1);
        let uptime = Uptime::resume(&sim.control().node_env(0), 7_000);

        assert_eq!(uptime.now_ms(), 7_000);
        assert!(uptime.has_seen(60_000) && !uptime.has_seen(7_000_000));
    }
}
