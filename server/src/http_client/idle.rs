//! A connection between two requests. A task closes it as soon as the server does, or once it has been idle for too long.

use super::HttpConnection;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use rondel_core::env::{Env, TaskGuard};
use std::{future::poll_fn, sync::Arc, task::Poll, time::Instant};

/// Dropping it closes the connection.
pub(super) struct IdleConnection {
    /// Empty once the task has closed the connection.
    slot: Arc<Mutex<Option<HttpConnection>>>,
    until: Instant,
    _task: TaskGuard,
}

impl IdleConnection {
    pub(super) fn new(env: &Env, connection: HttpConnection, until: Instant) -> Self {
        let slot = Arc::new(Mutex::new(Some(connection)));
        let task = env.spawn("idle HTTP connection", watch(env.clone(), Arc::clone(&slot), until));
        Self { slot, until, _task: task.abort_on_drop() }
    }

    /// Returns the connection, unless it is closed or too old.
    pub(super) fn take(self, now: Instant) -> Option<HttpConnection> {
        let connection = self.slot.lock().take();
        // The task may be late, as after a stall of the process.
        connection.filter(|connection| now < self.until && !connection.sender.is_closed())
    }
}

async fn watch(env: Env, slot: Arc<Mutex<Option<HttpConnection>>>, until: Instant) {
    // Polling under the lock ensures that this task never replaces the waker of the connection's next user.
    let closed = poll_fn(|context| match &mut *slot.lock() {
        Some(connection) => connection.io.poll_unpin(context),
        None => Poll::Ready(()),
    });
    _ = env.timeout_at(until, closed).await;

    *slot.lock() = None;
}
