//! A pool of low-priority threads that run one task each, so that a task may block its thread.

use futures_util::{FutureExt as _, task::ArcWake};
use parking_lot::Mutex;
use rondel_core::env::{BoxFuture, Env};
use std::{
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
    thread::{self, Thread},
};
use tokio::sync::oneshot;

/// Threads start on demand, so the caller must bound its tasks. They end when the pool is dropped.
#[derive(Default)]
pub(super) struct ThreadPool(Arc<IdleThreads>);

type IdleThreads = Mutex<Vec<oneshot::Sender<BoxFuture>>>;

impl ThreadPool {
    pub(super) fn spawn(&self, env: &Env, task: BoxFuture) {
        let idle = self.0.lock().pop();
        if let Some(thread) = idle {
            return drop(thread.send(task));
        }

        // A thread inherits its parent's niceness. As the child of a job thread it would be lowered twice, and starve.
        let thread = serve(env.clone(), Arc::downgrade(&self.0), task);
        let parent = env.clone();
        env.spawn("compute-start", async move { drop(parent.spawn_thread("compute", thread)) });
    }
}

/// Blocks the current thread until `future` is ready. Unlike tokio's function, it works inside a task.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    // The enclosing task does not yield, so tokio would never renew its budget.
    let mut future = pin!(tokio::task::unconstrained(future));
    let waker = futures_util::task::waker(Arc::new(Unpark(thread::current())));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

async fn serve(env: Env, pool: Weak<IdleThreads>, mut task: BoxFuture) {
    env.lower_thread_priority();
    loop {
        // The caller learns of a panic by the missing result.
        drop(AssertUnwindSafe(task).catch_unwind().await);

        let (sender, next) = oneshot::channel();
        match pool.upgrade() {
            Some(idle) => idle.lock().push(sender),
            None => return,
        }
        let Ok(next) = next.await else { return };
        task = next;
    }
}

struct Unpark(Thread);

impl ArcWake for Unpark {
    fn wake_by_ref(this: &Arc<Self>) {
        this.0.unpark();
    }
}
