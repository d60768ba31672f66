//! The threads of asynchronous callbacks: a tokio runtime that the node itself never uses.
//!
//! Each poll takes a thread of that runtime's blocking pool. A callback that waits holds no thread, and one that blocks
//! holds only its own. On a fixed number of workers, a few blocked callbacks would stop all others.

use crate::BoxFuture;
use std::{
    panic::resume_unwind,
    sync::{Arc, LazyLock, OnceLock},
    task::{Context, Poll, Wake, Waker},
};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::Notify,
};

/// The most callbacks that can block at once. Further polls wait for a thread.
const THREADS_MAX: usize = 2048;

/// Its workers serve the sockets, timers and tasks that callbacks create through tokio.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .thread_name("callback")
        .on_thread_start(|| ON_THREAD_START.get().into_iter().for_each(|hook| hook()))
        .max_blocking_threads(THREADS_MAX)
        .enable_all()
        .build()
        .expect("the operating system refuses a runtime: raise the limits on threads and open files")
});

static ON_THREAD_START: OnceLock<fn()> = OnceLock::new();

/// Returns the runtime of callbacks. Its threads begin with `on_thread_start`, unless an earlier call has set another hook.
pub fn callback_runtime(on_thread_start: fn()) -> &'static Handle {
    _ = ON_THREAD_START.set(on_thread_start);
    RUNTIME.handle()
}

pub(super) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // The runtime never shuts down, so only a panic can end the work early.
    RUNTIME.spawn_blocking(work).await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

/// Polls `work` to its end. Dropping the result drops the work, as soon as no thread is polling it.
pub(super) async fn drive<T: Send + 'static>(mut work: BoxFuture<T>) -> T {
    let wakeups = Arc::new(Wakeups::default());
    loop {
        let waker = Waker::from(wakeups.clone());
        let poll = move || match work.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => Ok(output),
            Poll::Pending => Err(work),
        };

        work = match run(poll).await {
            Ok(output) => return output,
            Err(pending) => pending,
        };
        wakeups.0.notified().await;
    }
}

/// Keeps a wakeup that arrives during a poll.
#[derive(Default)]
struct Wakeups(Notify);

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}
