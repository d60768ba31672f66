//! Tells the user when a long command makes no progress, since its retries can take minutes before they fail.

use super::Connection;
use crate::rt;
use rondel_client::RateLimitWaiter;
use std::{pin::pin, time::Duration};

/// Longer than the default request timeout, so that a command which fails at its first attempt prints only its error.
const STALL_AFTER: Duration = Duration::from_secs(15);
const NOTICE: &str =
    "no answer from the cluster; still trying (`rondel status` shows the nodes that are down)";

/// Runs `work`, and calls `notify` once for each stall.
///
/// `progress` returns a count that grows with the work, or `None` while the work is not waiting for a server.
pub(super) async fn report_stalls<T>(
    connection: &Connection,
    work: impl Future<Output = T>,
    progress: impl Fn() -> Option<u64>,
    notify: impl Fn(&str),
) -> T {
    // A rate limit's refusal is an answer, and has its own notice.
    let answers = || Some(progress()? + connection.waiter.get().map_or(0, RateLimitWaiter::waits));
    watch(STALL_AFTER, work, answers, notify).await
}

async fn watch<T>(
    period: Duration,
    work: impl Future<Output = T>,
    progress: impl Fn() -> Option<u64>,
    notify: impl Fn(&str),
) -> T {
    let (mut work, mut before, mut was_stalled) = (pin!(work), progress(), false);
    loop {
        if let Ok(result) = rt::timeout(period, &mut work).await {
            return result;
        }
        let now = progress();
        let is_stalled = now.is_some() && now == before;
        if is_stalled && !was_stalled {
            notify(NOTICE);
        }
        (before, was_stalled) = (now, is_stalled);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::{Cell, RefCell};
    use tokio::sync::Notify;

    #[test]
    fn each_stall_is_reported_once_and_idle_input_is_no_stall() {
        let samples = [Some(0), Some(1), Some(1), Some(1), None, None, Some(2), Some(2)];
        let (taken, reported_at, done) = (Cell::new(0), RefCell::new(Vec::new()), Notify::new());
        let progress = || {
            taken.set(taken.get() + 1);
            if taken.get() == samples.len() {
                done.notify_one();
            }
            samples[taken.get() - 1]
        };
        let notify = |_: &str| reported_at.borrow_mut().push(taken.get() - 1);
        rt::single_threaded().unwrap().block_on(watch(Duration::ZERO, done.notified(), progress, notify));
        assert_eq!(reported_at.into_inner(), [2, 7]);
    }
}
