//! One node's backoff for one webhook target, which all feeds and S3 events share.
//!
//! After a failure that concerns the target as a whole, the node sends nothing for a while. It then sends one probe, and
//! allows one more concurrent request for each success.

use super::PostError;
use hyper::StatusCode;
use parking_lot::Mutex;
use rondel_core::env::{Backoff, Env};
use std::{
    pin::pin,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A probe is cheap, so the node notices a recovery soon.
const PAUSE_MAX: Duration = Duration::from_secs(15);
const RETRY_AFTER_MAX: Duration = Duration::from_hours(1);
/// After this many [suspect](TargetHealth::Suspect) failures of batches in a row, the target is at fault. Fewer occur when a
/// batch with one bad change is bisected.
const SUSPECT_FAILURES_MAX: u32 = 4;

/// What the outcome of a request says about its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TargetHealth {
    /// The target has accepted or rejected the request's content.
    Up,
    /// The target has not looked at the content, and may have said when to try again.
    Down(Option<Duration>),
    /// Usually the target is at fault, but one change can have the same effect.
    Suspect,
}

#[derive(Default)]
pub(super) struct Throttle {
    state: Mutex<ThrottleState>,
    changed: Notify,
}

#[derive(Default)]
struct ThrottleState {
    /// The number of pauses so far. The outcome of a request from before the last pause is no news.
    pauses: u64,
    /// The number of pauses since the last success.
    pauses_in_a_row: u32,
    suspect_failures: u32,
    /// When the last pause ends, and its reason.
    pause: Option<(Instant, String)>,
    /// The most concurrent requests. `None` until the first pause.
    window: Option<usize>,
    in_flight: usize,
}

/// The permission to send one request.
pub(super) struct ThrottlePermit<'a> {
    throttle: &'a Throttle,
    pauses: u64,
}

impl Throttle {
    /// Returns the error of a request that would begin now, if the target is paused.
    pub(super) fn check(&self, now: Instant) -> Result<(), PostError> {
        self.state.lock().check(now)
    }

    /// Waits for room in the window. Fails while the target is paused, because the request would be outdated afterwards.
    pub(super) async fn admit(&self, env: &Env) -> Result<ThrottlePermit<'_>, PostError> {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            if let Some(permit) = self.try_admit(env.now())? {
                return Ok(permit);
            }
            changed.await;
        }
    }

    fn try_admit(&self, now: Instant) -> Result<Option<ThrottlePermit<'_>>, PostError> {
        let mut state = self.state.lock();
        state.check(now)?;
        if state.window.is_some_and(|window| state.in_flight >= window) {
            return Ok(None);
        }

        state.in_flight += 1;
        Ok(Some(ThrottlePermit { throttle: self, pauses: state.pauses }))
    }
}

impl ThrottlePermit<'_> {
    /// Records the request's outcome. A suspect failure counts only for a batch: a single change is likely to be its cause.
    pub(super) fn finish(self, outcome: &Result<(), PostError>, is_batch: bool, now: Instant) {
        let mut state = self.throttle.state.lock();
        let health = outcome.as_ref().err().map_or(TargetHealth::Up, PostError::target_health);
        let reason = || outcome.as_ref().err().map(ToString::to_string).unwrap_or_default();

        match health {
            TargetHealth::Down(Some(wait)) if self.pauses != state.pauses => {
                state.extend_pause(now, wait, reason())
            }
            _ if self.pauses != state.pauses => {}
            TargetHealth::Up => {
                state.pauses_in_a_row = 0;
                state.suspect_failures = 0;
                state.widen();
            }
            TargetHealth::Down(wait) => state.begin_pause(now, wait, reason()),
            TargetHealth::Suspect if is_batch => {
                state.suspect_failures += 1;
                if state.suspect_failures >= SUSPECT_FAILURES_MAX {
                    state.begin_pause(now, None, reason());
                }
            }
            TargetHealth::Suspect => state.widen(),
        }
    }
}

impl Drop for ThrottlePermit<'_> {
    fn drop(&mut self) {
        self.throttle.state.lock().in_flight -= 1;
        self.throttle.changed.notify_waiters();
    }
}

impl ThrottleState {
    fn check(&self, now: Instant) -> Result<(), PostError> {
        match &self.pause {
            Some((until, reason)) if now < *until => Err(PostError::Paused(reason.clone())),
            _ => Ok(()),
        }
    }

    fn widen(&mut self) {
        self.window = self.window.map(|window| window.saturating_add(1));
    }

    fn begin_pause(&mut self, now: Instant, retry_after: Option<Duration>, reason: String) {
        self.pauses += 1;
        self.pauses_in_a_row = self.pauses_in_a_row.saturating_add(1);
        self.window = Some(1);

        let backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX).pause_after(self.pauses_in_a_row);
        self.extend_pause(now, retry_after.map_or(backoff, |wait| wait.max(PAUSE_MIN)), reason);
    }

    fn extend_pause(&mut self, now: Instant, wait: Duration, reason: String) {
        let until = now + wait.min(RETRY_AFTER_MAX);
        if self.pause.as_ref().is_none_or(|(earlier, _)| *earlier < until) {
            self.pause = Some((until, reason));
        }
    }
}

impl PostError {
    pub(crate) fn target_health(&self) -> TargetHealth {
        match self {
            Self::Connect(_) | Self::Tls(_) | Self::Paused(_) => TargetHealth::Down(None),
            Self::Throttled(_, retry_after) => TargetHealth::Down(*retry_after),
            Self::Status(status) if is_rejection(*status) => TargetHealth::Up,
            _ => TargetHealth::Suspect,
        }
    }
}

/// Whether a status blames the content of a request.
fn is_rejection(status: StatusCode) -> bool {
    status.is_client_error() && !matches!(status.as_u16(), 401 | 403 | 404 | 405 | 408 | 410)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn send(throttle: &Throttle, now: Instant, outcome: &Result<(), PostError>) {
        throttle.try_admit(now).unwrap().unwrap().finish(outcome, true, now);
    }

    fn throttled(retry_after: Option<Duration>) -> Result<(), PostError> {
        Err(PostError::Throttled(StatusCode::TOO_MANY_REQUESTS, retry_after))
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs any instant")]
    fn a_pause_honours_retry_after_and_ends_with_one_probe() {
        let throttle = Throttle::default();
        let start = Instant::now();
        let earlier = throttle.try_admit(start).unwrap().unwrap();
        send(&throttle, start, &throttled(Some(60 * SECOND)));
        earlier.finish(&Ok(()), true, start);
        assert!(throttle.check(start + 59 * SECOND).unwrap_err().to_string().contains("429"));

        let later = start + 60 * SECOND;
        let probe = throttle.try_admit(later).unwrap().unwrap();
        assert!(throttle.try_admit(later).unwrap().is_none());
        probe.finish(&Ok(()), true, later);
        let permits = [(); 3].map(|()| throttle.try_admit(later).unwrap());
        assert_eq!(permits.each_ref().map(Option::is_some), [true, true, false]);
        drop(permits);

        send(&throttle, later, &throttled(Some(Duration::MAX)));
        assert!(throttle.check(later + RETRY_AFTER_MAX).is_ok());
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs any instant")]
    fn only_consecutive_failures_of_batches_blame_the_target() {
        let throttle = Throttle::default();
        let now = Instant::now();
        let not_found = Err(PostError::Status(StatusCode::NOT_FOUND));
        for _ in 0..10 {
            send(&throttle, now, &not_found);
            send(&throttle, now, &Err(PostError::Status(StatusCode::BAD_REQUEST)));
        }
        for _ in 0..10 {
            throttle.try_admit(now).unwrap().unwrap().finish(&not_found, false, now);
        }

        (0..SUSPECT_FAILURES_MAX).for_each(|_| send(&throttle, now, &not_found));
        assert!(throttle.check(now).is_err());
    }
}
