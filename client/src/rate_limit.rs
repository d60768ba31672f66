//! Waiting for a user's rate limit. A request that the limit refuses has had no effect, so it can always be repeated.

use crate::{ConnectionError, runtime};
use parking_lot::Mutex;
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// The mean pause, which is half of a server's burst: a longer one would leave part of the limit unused.
const PAUSE: Duration = Duration::from_millis(500);
const NOTICE_INTERVAL: Duration = Duration::from_secs(60);

/// Lets bulk work wait for a rate limit for as long as it takes. Clones share their state.
#[derive(Clone)]
pub struct RateLimitWaiter(Arc<Shared>);

struct Shared {
    notices: Mutex<Notices>,
    waits: AtomicU64,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for Shared {}

struct Notices {
    notify: Box<dyn Fn(&str) + Send>,
    last_at: Option<Instant>,
}

impl RateLimitWaiter {
    /// Returns a waiter that passes the server's message to `notify` at the first wait, and then once a minute.
    pub fn new(notify: impl Fn(&str) + Send + 'static) -> Self {
        let notices = Mutex::new(Notices { notify: Box::new(notify), last_at: None });
        Self(Arc::new(Shared { notices, waits: AtomicU64::new(0) }))
    }

    /// Returns how often requests have waited.
    #[must_use]
    pub fn waits(&self) -> u64 {
        self.0.waits.load(Ordering::Relaxed)
    }

    /// Records a rate limit's refusal with this message, and returns the pause before the next attempt. Returns `None`
    /// for a limit of 0, which no pause can satisfy.
    #[must_use]
    pub fn backoff(&self, message: &str) -> Option<Duration> {
        // Servers state the limit only in the text.
        if message.contains(" 0 requests a second") || message.contains(" 0 bytes a second") {
            return None;
        }
        self.0.waits.fetch_add(1, Ordering::Relaxed);

        let now = runtime::now();
        let mut notices = self.0.notices.lock();
        if notices.last_at.is_none_or(|at| now >= at + NOTICE_INTERVAL) {
            notices.last_at = Some(now);
            (notices.notify)(message);
        }
        Some(PAUSE / 2 + runtime::jitter(PAUSE))
    }

    /// Sleeps for the [backoff](Self::backoff), and returns whether the request is to be repeated.
    pub async fn wait(&self, message: &str) -> bool {
        let Some(pause) = self.backoff(message) else { return false };
        runtime::sleep(pause).await;
        true
    }

    /// As [`Self::wait`], if `error` comes from a rate limit.
    pub(crate) async fn wait_after(&self, error: &ConnectionError) -> bool {
        error.is_throttled() && self.wait(&error.to_string()).await
    }
}

impl fmt::Debug for RateLimitWaiter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RateLimitWaiter").field("waits", &self.waits()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Client, RetryPolicy,
        messages::{RpbErrorResp, RpbGetReq, RpbGetResp},
        test_server::{TestServer, frame, run},
    };

    #[test]
    fn only_the_refused_request_is_repeated_and_uses_no_attempt() {
        run(async {
            let requests = Arc::new(AtomicU64::new(0));
            let received = requests.clone();
            let refusal =
                RpbErrorResp { errmsg: "overload: ann may send 10 requests a second".into(), errcode: 0 };
            let server = TestServer::start(move |_| match received.fetch_add(1, Ordering::Relaxed) {
                1 | 3 => Some(frame(&refusal)),
                _ => Some(frame(&RpbGetResp::default())),
            });
            let server = server.await;
            let client = Client::new([&server.address])
                .persisting(RetryPolicy { attempts: 1, despite_refusals: false })
                .with_rate_limit_waiter(Some(RateLimitWaiter::new(|_| {})));

            let two_reads = client.converse(async |connection, _| {
                connection.get(&RpbGetReq::default()).await?;
                connection.get(&RpbGetReq::default()).await
            });
            two_reads.await.unwrap();
            assert_eq!(requests.load(Ordering::Relaxed), 3);

            client.bucket("b").get("k").await.unwrap();
        });
    }
}
