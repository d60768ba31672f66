//! Detects that the whole process has stood still, as a paused virtual machine does.
//!
//! Whatever waited in the node's sockets during a stall may be old, so that its sender has given up on it. A stall is a gap
//! between two heartbeats. In production a thread of its own adds heartbeats, so a busy runtime is no stall.

use parking_lot::Mutex;
use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

/// The shortest gap that counts as a stall. A client that gives up sooner has only its fences and its disconnect.
pub const STALL_MIN: Duration = Duration::from_millis(500);
/// How long after a stall the listeners get to read what has waited in their sockets.
const DRAIN_TIME: Duration = Duration::from_millis(100);
const THREAD_HEARTBEAT_EVERY: Duration = Duration::from_millis(200);
/// Stands for the last heartbeat until the first tick, since a node's startup is no stall.
const NOT_STARTED: u64 = u64::MAX;

/// The stall detector of a node.
#[derive(Debug)]
pub struct StallDetector {
    first_tick: OnceLock<Instant>,
    has_threads: bool,
    /// The time of the last heartbeat, in milliseconds since the first tick.
    heartbeat_ms: AtomicU64,
    /// A [`StallPeriod`]. It changes only under the lock of `resumed`.
    period: AtomicU64,
    /// When the last stall ended.
    resumed: Mutex<Option<Instant>>,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for StallDetector {}

/// A stretch of a node's life. A stall begins a period in which the sockets are drained, and then a calm one follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StallPeriod(pub u64);

impl StallPeriod {
    /// Whether input that is read now may have waited across a stall.
    #[must_use]
    pub fn is_draining(self) -> bool {
        self.0 % 2 == 1
    }

    /// Returns the number of stalls so far.
    #[must_use]
    pub fn stalls(self) -> u64 {
        self.0.div_ceil(2)
    }
}

impl StallDetector {
    pub(crate) fn new(has_threads: bool) -> Self {
        Self {
            first_tick: OnceLock::new(),
            has_threads,
            heartbeat_ms: AtomicU64::new(NOT_STARTED),
            period: AtomicU64::new(0),
            resumed: Mutex::new(None),
        }
    }

    /// Returns the last period that is known to have begun. It misses a stall that has only just ended.
    #[must_use]
    pub fn last_period(&self) -> StallPeriod {
        StallPeriod(self.period.load(SeqCst))
    }

    /// Returns the period at `now`, which must be a fresh reading of the clock.
    #[must_use]
    pub fn period_at(&self, now: Instant) -> StallPeriod {
        if self.has_gap(now) {
            self.record_stall(now);
        }
        self.last_period()
    }

    /// Whether a stall has ended within the last `duration`.
    #[must_use]
    pub fn has_resumed_within(&self, duration: Duration, now: Instant) -> bool {
        let resumed = *self.resumed.lock();
        self.has_gap(now) || resumed.is_some_and(|resumed| now < resumed + duration)
    }

    /// Records a heartbeat of the runtime that serves the sockets. One of its tasks must call this several times a second.
    pub fn tick(self: &Arc<Self>, now: Instant) -> StallPeriod {
        self.first_tick.get_or_init(|| now);
        let is_first = self.heartbeat_ms.compare_exchange(NOT_STARTED, self.ms(now), SeqCst, SeqCst).is_ok();
        if is_first && self.has_threads {
            start_heartbeats(Arc::downgrade(self));
        }

        // The caller has queued behind the connections that the stall has left readable, so they have had their turn.
        if self.heartbeat(now).is_draining() {
            let resumed = self.resumed.lock();
            if resumed.is_some_and(|resumed| now >= resumed + DRAIN_TIME) {
                self.period.fetch_add(1, SeqCst);
            }
        }
        self.last_period()
    }

    fn heartbeat(&self, now: Instant) -> StallPeriod {
        let period = self.period_at(now);
        self.heartbeat_ms.fetch_max(self.ms(now), SeqCst);
        period
    }

    fn has_gap(&self, now: Instant) -> bool {
        Duration::from_millis(self.ms(now).saturating_sub(self.heartbeat_ms.load(SeqCst))) >= STALL_MIN
    }

    #[cold]
    fn record_stall(&self, now: Instant) {
        let mut resumed = self.resumed.lock();
        // Another thread may have recorded the same stall.
        if !self.has_gap(now) {
            return;
        }

        // The period changes first, since a thread that finds no gap relies on it.
        *resumed = Some(now);
        self.period.store(self.last_period().stalls() * 2 + 1, SeqCst);
        self.heartbeat_ms.fetch_max(self.ms(now), SeqCst);
    }

    fn ms(&self, now: Instant) -> u64 {
        let elapsed = self.first_tick.get().map(|first| now.saturating_duration_since(*first));
        u64::try_from(elapsed.unwrap_or_default().as_millis()).unwrap_or(NOT_STARTED - 1)
    }
}

/// Adds heartbeats for as long as the detector exists.
#[expect(clippy::disallowed_methods, reason = "the heartbeat must go on while the runtime is busy")]
fn start_heartbeats(detector: Weak<StallDetector>) {
    let beat = move || {
        while detector.upgrade().map(|detector| detector.heartbeat(Instant::now())).is_some() {
            thread::sleep(THREAD_HEARTBEAT_EVERY);
        }
    };
    if let Err(error) = thread::Builder::new().name("stall-detector".into()).spawn(beat) {
        tracing::warn!(%error, "cannot start the thread that tells a busy node from a paused one");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detector() -> (Arc<StallDetector>, impl Fn(u64) -> Instant) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let created = runtime.block_on(async { crate::Env::production().now() });
        (Arc::new(StallDetector::new(false)), move |ms| created + Duration::from_millis(ms))
    }

    #[test]
    fn a_slow_start_is_no_stall() {
        let (detector, at) = detector();

        assert_eq!(detector.period_at(at(60_000)), StallPeriod(0));
        assert_eq!(detector.tick(at(90_000)), StallPeriod(0));
    }

    #[test]
    fn a_stall_is_found_before_the_next_tick_and_drains_until_a_later_one() {
        let (detector, at) = detector();
        detector.tick(at(0));

        assert_eq!(detector.period_at(at(500)), StallPeriod(1));
        assert!(detector.tick(at(599)).is_draining());
        assert!(detector.period_at(at(700)).is_draining());
        assert_eq!(detector.tick(at(700)), StallPeriod(2));
        assert_eq!(detector.last_period().stalls(), 1);
    }

    #[test]
    fn a_stall_while_draining_counts_and_drains_again() {
        let (detector, at) = detector();
        detector.tick(at(0));
        detector.tick(at(1_000));

        let period = detector.tick(at(2_000));
        assert!(period.is_draining());
        assert_eq!(period.stalls(), 2);
    }

    #[test]
    fn a_blocked_runtime_is_no_stall_while_the_thread_runs() {
        let (detector, at) = detector();
        detector.tick(at(0));
        for ms in (200..5_000).step_by(200) {
            detector.heartbeat(at(ms));
        }

        assert_eq!(detector.tick(at(5_000)), StallPeriod(0));
    }
}
