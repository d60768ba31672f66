//! Supervision of a node's background work.
//!
//! A task that runs for as long as its node runs under a [`Worker`], so that no panic ends it unnoticed. The worker's
//! [kind](WorkerKind) decides what follows a panic. Work that returns has finished, and is not started again.
//!
//! A worker that [watches](Worker::watch) its passes is also reported if one of them hangs.
//!
//! All clones of an [`Env`] share one registry of workers, from which the node's status and metrics are derived.

mod pass;
mod status;
#[cfg(test)]
mod tests;

pub use status::{WorkerFailure, WorkerHealth, WorkerKind, WorkerStatus};

use crate::{Backoff, BoxFuture, Env, TaskHandle};
use futures_util::{FutureExt as _, future::BoxFuture as ScopedFuture};
use parking_lot::{Mutex, MutexGuard};
use status::WorkerRecord;
use std::{collections::BTreeMap, fmt::Display, panic::AssertUnwindSafe, time::Duration};
use tokio::sync::watch;

/// The longest pause before a restart. A run that has lasted this long resets the backoff.
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(60);
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), RESTART_PAUSE_MAX);
/// Bounds the text of a panic or an error, which members send to each other.
const MESSAGE_CHARS_MAX: usize = 300;

/// A named piece of background work on one node. Several tasks may share a name, and are then reported together.
#[derive(Debug, Clone)]
pub struct Worker {
    env: Env,
    name: &'static str,
}

/// A panic that has ended a run of a worker.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the worker `{worker}` has panicked: {message}")]
#[non_exhaustive]
pub struct WorkerPanicError {
    /// The worker's name.
    pub worker: &'static str,
    /// The beginning of the panic's text.
    pub message: String,
}

#[derive(Default)]
pub(crate) struct WorkerRegistry {
    records: Mutex<BTreeMap<&'static str, WorkerRecord>>,
    /// The first panic of an essential worker.
    essential_panic: watch::Sender<Option<WorkerPanicError>>,
}

impl Env {
    /// Returns the worker of this name, which operators see in the node's status, logs and metrics.
    #[must_use]
    pub fn worker(&self, name: &'static str) -> Worker {
        Worker { env: self.clone(), name }
    }

    /// Returns the workers that have been started, sorted by name.
    #[must_use]
    pub fn workers(&self) -> Vec<WorkerStatus> {
        let now = self.now();
        self.worker_records().iter().map(|(name, record)| record.status(name, now)).collect()
    }

    /// Looks for hung passes. The node calls it once a second.
    #[doc(hidden)]
    pub fn sample_workers(&self) {
        for (name, record) in self.worker_records().iter() {
            if record.passes.sample() {
                tracing::warn!(
                    worker = name,
                    "a worker hangs: its pass has made no progress for five minutes"
                );
            }
        }
    }

    /// Completes once an [essential](WorkerKind::Essential) worker has panicked.
    pub async fn essential_panic(&self) -> WorkerPanicError {
        let mut panics = self.0.workers.essential_panic.subscribe();
        let first = panics.wait_for(Option::is_some).await.ok().and_then(|panic| panic.clone());
        first.expect("the environment owns the sender")
    }

    fn worker_records(&self) -> MutexGuard<'_, BTreeMap<&'static str, WorkerRecord>> {
        self.0.workers.records.lock()
    }
}

impl Worker {
    /// Spawns `work`, and starts it again with a new clone of `context` after each panic.
    ///
    /// A run **must** be able to follow one that has ended at any point: it finds unfinished work in durable or shared
    /// state, and trusts no flag that an earlier run has left set.
    pub fn spawn<C, Fut>(&self, context: C, work: impl Fn(C) -> Fut + Send + 'static) -> TaskHandle
    where
        C: Clone + Send + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.env.spawn(self.name, self.run(context, work))
    }

    /// As [`spawn`](Self::spawn), for a `pass` that follows each `pause`. See [`run_pass`](Self::run_pass).
    pub fn spawn_periodic<C, Fut, E>(&self, pause: Duration, context: C, pass: fn(C) -> Fut) -> TaskHandle
    where
        C: Clone + Send + 'static,
        Fut: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        self.spawn((self.clone(), context), move |(worker, context)| async move {
            loop {
                worker.env.sleep(pause).await;
                let _ = worker.run_pass(pass(context.clone())).await;
            }
        })
    }

    /// Spawns work that the node depends on, and that can't be restarted. A panic takes the node out of service.
    pub fn spawn_essential(&self, work: impl Future<Output = ()> + Send + 'static) -> TaskHandle {
        self.env.spawn(self.name, self.run_essential(work).map(drop))
    }

    /// Spawns work that can't be restarted, and that the node does not depend on. A panic is only reported.
    pub fn spawn_once(&self, work: impl Future<Output = ()> + Send + 'static) -> TaskHandle {
        self.env.spawn(self.name, self.attempt(WorkerKind::Once, Box::pin(work)).map(drop))
    }

    /// As [`spawn`](Self::spawn), but returns the future, for example to give it a thread of its own.
    pub fn run<C, Fut>(&self, context: C, work: impl Fn(C) -> Fut + Send + 'static) -> BoxFuture
    where
        C: Clone + Send + 'static,
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.clone().restart_after_panics(Box::new(move || Box::pin(work(context.clone()))))
    }

    /// As [`spawn_essential`](Self::spawn_essential), but returns the future, so that the caller can clean up.
    pub fn run_essential<'a>(
        &self,
        work: impl Future<Output = ()> + Send + 'a,
    ) -> ScopedFuture<'a, Result<(), WorkerPanicError>> {
        self.attempt(WorkerKind::Essential, Box::pin(work))
    }

    /// Runs restartable work once and reports its panic, for a caller that starts the next run itself.
    pub fn run_attempt<'a>(
        &self,
        work: impl Future<Output = ()> + Send + 'a,
    ) -> ScopedFuture<'a, Result<(), WorkerPanicError>> {
        self.attempt(WorkerKind::Restartable, Box::pin(work))
    }

    /// Runs a pass. The worker is [hung](WorkerHealth::Hung) while nothing has woken the pass for five minutes, so a pass
    /// **must not** sleep that long, or wait for new work.
    pub fn watch<F: Future>(&self, pass: F) -> impl Future<Output = F::Output> + use<F> {
        self.update(|record| record.passes.begin()).watch(pass)
    }

    /// [Watches](Self::watch) a pass, and [reports](Self::report) its outcome.
    pub fn run_pass<F, T, E>(&self, pass: F) -> impl Future<Output = Result<T, E>> + use<F, T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: Display,
    {
        let worker = self.clone();
        self.watch(pass).inspect(move |outcome| worker.report(outcome))
    }

    /// Records and logs the outcome of one pass. Errors that last make the worker [failing](WorkerHealth::Failing).
    pub fn report<T>(&self, outcome: &Result<T, impl Display>) {
        match outcome {
            Ok(_) => self.report_success(),
            Err(error) => self.report_error(error),
        }
    }

    /// As [`report`](Self::report), for a pass that has succeeded.
    pub fn report_success(&self) {
        let now = self.env.now();
        if self.update(|record| record.succeed(now)) {
            tracing::info!(worker = self.name, "a worker succeeds again");
        }
    }

    /// As [`report`](Self::report), for a pass that has failed.
    pub fn report_error(&self, error: &dyn Display) {
        let now = self.env.now();
        let message = shortened(&error.to_string());

        // Single errors are routine while members restart, so only the error that makes the worker failing is a warning.
        if self.update(|record| record.fail(now, message)) {
            tracing::warn!(worker = self.name, %error, "a worker keeps failing");
        } else {
            tracing::debug!(worker = self.name, %error, "a worker has failed; retrying");
        }
    }

    fn restart_after_panics(self, mut start: Box<dyn FnMut() -> BoxFuture + Send>) -> BoxFuture {
        Box::pin(async move {
            let mut backoff = RESTART_BACKOFF;
            loop {
                let began = self.env.now();
                // `start` is called inside the attempt, because it may panic too.
                if self.run_attempt(async { start().await }).await.is_ok() {
                    return;
                }

                if self.env.now() >= began + RESTART_PAUSE_MAX {
                    backoff.reset();
                }
                backoff.wait(&self.env).await;
            }
        })
    }

    fn attempt<'a>(
        &self,
        kind: WorkerKind,
        work: ScopedFuture<'a, ()>,
    ) -> ScopedFuture<'a, Result<(), WorkerPanicError>> {
        self.update(|record| record.start(kind));

        let worker = self.clone();
        let run = self.env.0.backend.run_worker(kind, work);
        Box::pin(run.map(move |panic| panic.map_or(Ok(()), |text| Err(worker.record_panic(kind, &text)))))
    }

    fn record_panic(&self, kind: WorkerKind, text: &str) -> WorkerPanicError {
        let now = self.env.now();
        let panic = WorkerPanicError { worker: self.name, message: shortened(text) };
        self.update(|record| record.panic(now, kind, panic.message.clone()));

        let consequence = if kind == WorkerKind::Restartable { "restarts" } else { "has stopped" };
        tracing::error!(
            worker = self.name,
            panic = panic.message,
            "a worker has panicked, and {consequence}"
        );

        if kind == WorkerKind::Essential {
            self.env.0.workers.essential_panic.send_modify(|first| _ = first.get_or_insert(panic.clone()));
        }
        panic
    }

    fn update<T>(&self, change: impl FnOnce(&mut WorkerRecord) -> T) -> T {
        change(self.env.worker_records().entry(self.name).or_default())
    }
}

/// Runs `work`, and returns the text of its panic.
pub(crate) async fn catch_panic(work: ScopedFuture<'_, ()>) -> Option<String> {
    let panic = AssertUnwindSafe(work).catch_unwind().await.err()?;
    Some(panic_text(&*panic).to_owned())
}

/// Returns the message with which a panic was raised.
#[doc(hidden)]
#[must_use]
pub fn panic_text(panic: &dyn std::any::Any) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

/// Makes one short line of a text, which may contain a user's key and is shown in terminals.
pub(crate) fn shortened(text: &str) -> String {
    text.chars()
        .take(MESSAGE_CHARS_MAX)
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .collect()
}
