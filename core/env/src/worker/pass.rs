//! Detection of hung passes.
//!
//! A pass that works is woken again and again, by replies, timers and finished disk operations. One that deadlocks, waits
//! for a dead disk or blocks its thread is not. Each pass has a waker of its own, so that other work in its task can't
//! hide that.

use futures_util::task::{ArcWake, AtomicWaker, waker_ref};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

/// The time between two calls of [`Env::sample_workers`](crate::Env::sample_workers).
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// A pass hangs after this many samples without a wakeup. Counting samples keeps a pause of the process from counting.
const HUNG_AFTER_SAMPLES: u32 = 300;

pin_project_lite::pin_project! {
    /// A pass under [`Worker::watch`](super::Worker::watch).
    pub(super) struct WatchedPass<F> {
        #[pin]
        pass: F,
        running: RunningPass,
    }
}

/// The passes of one worker. Finished ones lend their entries to later ones, so an idle node allocates nothing.
#[derive(Default)]
pub(super) struct PassTable(Vec<Arc<PassActivity>>);

/// Frees its entry of the table when it is dropped.
pub(super) struct RunningPass(Arc<PassActivity>);

#[derive(Default)]
struct PassActivity {
    is_running: AtomicBool,
    quiet_samples: AtomicU32,
    task: AtomicWaker,
}

impl PassTable {
    pub(super) fn begin(&mut self) -> RunningPass {
        let free = self.0.iter().position(|entry| !entry.is_running.load(Relaxed));
        let index = free.unwrap_or_else(|| {
            self.0.push(Arc::default());
            self.0.len() - 1
        });

        let entry = self.0[index].clone();
        entry.is_running.store(true, Relaxed);
        entry.quiet_samples.store(0, Relaxed);
        RunningPass(entry)
    }

    /// Takes a sample, and returns whether a pass has just begun to hang.
    pub(super) fn sample(&self) -> bool {
        let mut has_begun = false;
        for entry in self.running() {
            let before = entry.quiet_samples.fetch_add(1, Relaxed);
            has_begun |= before + 1 == HUNG_AFTER_SAMPLES;
        }
        has_begun
    }

    /// Returns the time since the last wakeup of the pass that hangs longest, if any hangs.
    pub(super) fn hung_for(&self) -> Option<Duration> {
        let samples = self.running().map(|entry| entry.quiet_samples.load(Relaxed)).max()?;
        (samples >= HUNG_AFTER_SAMPLES).then(|| SAMPLE_INTERVAL * samples)
    }

    fn running(&self) -> impl Iterator<Item = &Arc<PassActivity>> {
        self.0.iter().filter(|entry| entry.is_running.load(Relaxed))
    }
}

impl RunningPass {
    pub(super) fn watch<F>(self, pass: F) -> WatchedPass<F> {
        WatchedPass { pass, running: self }
    }
}

impl Drop for RunningPass {
    fn drop(&mut self) {
        // The table must not keep the task alive.
        self.0.task.take();
        self.0.is_running.store(false, Relaxed);
    }
}

impl<F: Future> Future for WatchedPass<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let activity = &this.running.0;

        activity.task.register(context.waker());
        this.pass.poll(&mut Context::from_waker(&waker_ref(activity)))
    }
}

impl ArcWake for PassActivity {
    fn wake_by_ref(activity: &Arc<Self>) {
        activity.quiet_samples.store(0, Relaxed);
        activity.task.wake();
    }
}
