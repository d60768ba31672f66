//! A clock that runs on while the machine is suspended, as a lease does. Linux's monotonic clock stops then.

use crate::rt;
use nix::time::ClockId;
use std::{
    future::poll_fn,
    io,
    pin::pin,
    task::Poll,
    time::{Duration, Instant},
};

/// Timers don't count a suspension, so a waiter reads the clock this often.
pub(super) const CHECK_INTERVAL_MS: u16 = 100;

/// The monotonic clock, plus the suspensions since the start.
pub(super) struct Stopwatch {
    suspended_at_start: Duration,
}

impl Stopwatch {
    pub(super) fn start() -> Self {
        Self { suspended_at_start: suspended_since_boot() }
    }

    pub(super) fn now(&self) -> Instant {
        rt::now() + self.suspended()
    }

    /// Returns the monotonic clock's reading at which this one reads `time`.
    pub(super) fn as_monotonic(&self, time: Instant) -> Instant {
        time.checked_sub(self.suspended()).unwrap_or_else(rt::now)
    }

    pub(super) async fn sleep_until(&self, deadline: Instant) {
        let mut sleeping = pin!(async {
            while let Some(left) = deadline.checked_duration_since(self.now()) {
                rt::sleep(left.min(Duration::from_millis(CHECK_INTERVAL_MS.into()))).await;
            }
        });

        // The task may wake for a consequence of the deadline, such as the watchdog's kill, before its timer fires.
        poll_fn(
            |context| if self.now() >= deadline { Poll::Ready(()) } else { sleeping.as_mut().poll(context) },
        )
        .await;
    }

    fn suspended(&self) -> Duration {
        suspended_since_boot().saturating_sub(self.suspended_at_start)
    }
}

/// Returns the time since the machine's start, with its suspensions.
pub(super) fn uptime() -> io::Result<Duration> {
    #[cfg(target_os = "linux")]
    let clock = ClockId::CLOCK_BOOTTIME;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::CLOCK_MONOTONIC;
    Ok(clock.now()?.into())
}

fn suspended_since_boot() -> Duration {
    // In this order, a pause between the two reads can't pass for a suspension.
    let uptime = uptime().unwrap_or_default();
    let awake = ClockId::CLOCK_MONOTONIC.now().map_or(uptime, Duration::from);
    uptime.saturating_sub(awake)
}
