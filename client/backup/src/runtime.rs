//! The clock and timers of this crate.

#![expect(
    clippy::disallowed_methods,
    reason = "a backup client is no part of a node, and is never simulated"
)]

use std::time::{Duration, Instant};

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) async fn sleep(delay: Duration) {
    tokio::time::sleep(delay).await;
}
