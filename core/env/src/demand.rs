//! Client load detection, so that background work can yield to client requests.

use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Below this rate, requests rarely overlap with background work.
const REQUESTS_PER_S_MIN: f64 = 50.0;

/// The recent rate of the requests that clients wait for.
#[derive(Debug, Default)]
pub struct Demand {
    requests: AtomicU64,
    looked: Mutex<Option<Look>>,
}

#[derive(Debug, Clone, Copy)]
struct Look {
    at: Instant,
    requests: u64,
    is_high: bool,
}

impl Demand {
    /// Counts a request that a client is waiting for.
    pub fn note(&self) {
        self.requests.fetch_add(1, Relaxed);
    }

    /// Returns whether the recent request rate is high. The first call returns `true`.
    pub fn is_high(&self, now: Instant) -> bool {
        let mut looked = self.looked.lock();
        // Under the lock, the count can't be lower than that of the last look.
        let requests = self.requests.load(Relaxed);
        let since = |look: &Look| now.saturating_duration_since(look.at);
        if let Some(look) = looked.filter(|look| since(look) < LOOK_EVERY) {
            return look.is_high;
        }
        let is_many =
            |look: &Look| (requests - look.requests) as f64 >= REQUESTS_PER_S_MIN * since(look).as_secs_f64();
        let is_high = looked.as_ref().is_none_or(is_many);
        *looked = Some(Look { at: now, requests, is_high });
        is_high
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_requests_are_a_high_demand_until_they_end() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let start = runtime.block_on(async { crate::Env::production().now() });
        let (demand, after) = (Demand::default(), |ms| start + Duration::from_millis(ms));
        assert!(demand.is_high(start));
        assert!(!demand.is_high(after(100)));
        (0..20).for_each(|_| demand.note());
        assert!(!demand.is_high(after(150)), "it has looked a moment ago");
        assert!(demand.is_high(after(300)));
        (0..20).for_each(|_| demand.note());
        assert!(!demand.is_high(after(1_300)));
    }
}
