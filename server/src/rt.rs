//! The real tokio runtime, for tests that use real sockets.

#![expect(clippy::disallowed_methods, reason = "the clients of these tests are not simulated")]

use std::{io, time::Duration};
use tokio::runtime::{Builder, Runtime};

/// A runtime on the calling thread.
pub(crate) fn single_threaded() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

pub(crate) async fn sleep(delay: Duration) {
    tokio::time::sleep(delay).await;
}
