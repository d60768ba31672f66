//! Failures of the application's asynchronous handlers: how core catches them, and when it retries.

use crate::{
    env::{Backoff, Callback, Env, panic_text},
    vnode::BoxError,
};
use futures_util::FutureExt as _;
use std::{panic::AssertUnwindSafe, time::Duration};

const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Bounds the text of a failure, which is logged and may be stored.
const ERROR_CHARS_MAX: usize = 1000;

/// Runs a future that borrows from its caller, and returns its error or its panic as text.
pub(crate) async fn catch_failure<T>(
    handler: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, String> {
    let error = match AssertUnwindSafe(handler).catch_unwind().await {
        Ok(Ok(output)) => return Ok(output),
        Ok(Err(error)) => error.to_string(),
        Err(panic) => format!("panicked: {}", panic_text(&*panic)),
    };
    Err(shortened(&error))
}

/// Runs an application's handler behind its boundary, and returns its error or its panic as text.
pub(crate) async fn run_handler<T: Send + 'static>(
    callback: &Callback,
    subject: String,
    handler: impl Future<Output = Result<T, BoxError>> + Send + 'static,
) -> Result<T, String> {
    // The error's `Display` is the application's code too.
    let handler = handler.map(|outcome| outcome.map_err(|error| shortened(&error.to_string())));
    callback.run(Some(subject), handler).await.map_err(|panic| format!("panicked: {}", panic.message))?
}

/// Cuts the text of a failure to its limit.
pub(crate) fn shortened(error: &str) -> String {
    error.chars().take(ERROR_CHARS_MAX).collect()
}

/// Returns the pause after consecutive `failures`. It doubles from 1 s to `max`, and jitter takes off up to half.
pub(crate) fn backoff(env: &Env, failures: u32, max: Duration) -> Duration {
    Backoff::new(BACKOFF_MIN, max).jittered_after(failures, &mut env.rng())
}
