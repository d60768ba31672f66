//! The boundary around an application's code (docs/building/deploying.md).
//!
//! A node calls each function of its application through a [`Callback`], which turns a panic into an error, logs it and
//! counts it. In production, asynchronous callbacks run on the [`pool`], the [`watchdog`] reports a call that holds its
//! thread, and the [`journal`] names the calls that were running when the process ended.

mod abort;
mod journal;
mod pool;
#[cfg(test)]
mod tests;
mod watchdog;

pub use pool::callback_runtime;

use crate::{BoxFuture, Env, panic_text, worker::shortened};
use journal::CallJournal;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    future::poll_fn,
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};

/// One function of an application, such as the index function of a table. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Callback(Arc<CallbackRecord>);

/// A panic that has ended one call of a [`Callback`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{callback}` of `{owner}` panicked: {message}")]
#[non_exhaustive]
pub struct CallbackPanicError {
    /// The name of the table, register type, task type or handler.
    pub owner: &'static str,
    /// The name of the function.
    pub callback: &'static str,
    /// The beginning of the panic's text, on one line.
    pub message: String,
}

/// A call is put off, because it seems to crash the process.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the process has repeatedly ended in this call, so the next one waits {} s, or for a new build", delay.as_secs())]
#[non_exhaustive]
pub struct CallQuarantinedError {
    /// The time until the next try.
    pub delay: Duration,
}

/// The faults of one callback since its node started.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallbackFaults {
    /// The name of the table, register type, task type or handler.
    pub owner: &'static str,
    /// The name of the function.
    pub callback: &'static str,
    /// The number of calls that have panicked.
    pub panics: u64,
    /// The number of times that a call has held its thread for over a second.
    pub blocks: u64,
    /// The number of calls that were on a thread when the node's previous process ended.
    pub crashes: u64,
    /// The text of the last panic.
    pub last_panic: Option<String>,
}

#[derive(Default)]
pub(crate) struct CallbackRegistry {
    callbacks: Mutex<BTreeMap<(&'static str, &'static str), Callback>>,
    journal: Arc<OnceLock<CallJournal>>,
}

#[derive(Debug)]
struct CallbackRecord {
    owner: &'static str,
    name: &'static str,
    /// The watchdog's number for this callback. `None` in a simulation, which has one thread.
    number: Option<u32>,
    journal: Arc<OnceLock<CallJournal>>,
    panics: AtomicU64,
    blocks: AtomicU64,
    last_panic: Mutex<Option<String>>,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for CallbackRecord {}

impl Env {
    /// Returns the boundary around the function `name` of `owner`. Operators see both names in logs and metrics.
    #[must_use]
    pub fn callback(&self, owner: &'static str, name: &'static str) -> Callback {
        let registry = &self.0.callbacks;
        let create = || {
            Callback(Arc::new_cyclic(|record| CallbackRecord {
                owner,
                name,
                number: self.0.backend.has_threads().then(|| watchdog::register(record.clone())),
                journal: registry.journal.clone(),
                panics: AtomicU64::new(0),
                blocks: AtomicU64::new(0),
                last_panic: Mutex::default(),
            }))
        };
        registry.callbacks.lock().entry((owner, name)).or_insert_with(create).clone()
    }

    /// Returns the callbacks that have panicked, blocked or crashed, sorted by name.
    #[must_use]
    pub fn callback_faults(&self) -> Vec<CallbackFaults> {
        let callbacks = self.0.callbacks.callbacks.lock();
        let faults = callbacks.values().map(Callback::faults);
        faults.filter(|faults| faults.panics + faults.blocks + faults.crashes > 0).collect()
    }

    /// Reports the calls that the previous process left in the file `path`, and records running calls there from now on.
    ///
    /// # Errors
    /// If the file can't be read or written. Callbacks then run without a record.
    #[doc(hidden)]
    pub async fn open_call_journal(&self, path: PathBuf) -> io::Result<()> {
        if !self.0.backend.has_threads() {
            return Ok(());
        }

        let env = self.clone();
        let opened = self.block(move || CallJournal::open(&path, env.program_id(), env.now())).await;
        _ = self.0.callbacks.journal.set(opened.map_err(io::Error::other)??);
        abort::install_handler();
        Ok(())
    }

    /// Runs work that calls callbacks on a thread that the node does not need.
    #[doc(hidden)]
    pub async fn on_callback_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if self.0.backend.has_threads() { pool::run(work).await } else { work() }
    }
}

impl Callback {
    /// Calls a synchronous function on the current thread.
    ///
    /// # Errors
    /// [`CallbackPanicError`] if the function has panicked. The panic is already logged and counted.
    pub fn call<T>(&self, function: impl FnOnce() -> T) -> Result<T, CallbackPanicError> {
        let _watched = self.0.number.map(watchdog::enter);
        abort::record_during(&self.0, || catch_unwind(AssertUnwindSafe(function)))
            .map_err(|panic| self.report_panic("", panic_text(&*panic)))
    }

    /// As [`call`](Self::call), with the key or name that the call concerns. If the process ends during the call, the next
    /// start names it. That record takes two writes to a file, without a sync.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub fn call_for<T>(&self, subject: &str, function: impl FnOnce() -> T) -> Result<T, CallbackPanicError> {
        let _recorded = self.0.journal.get().map(|journal| journal.enter(&self.0, subject));
        let _watched = self.0.number.map(watchdog::enter);
        catch_unwind(AssertUnwindSafe(function))
            .map_err(|panic| self.report_panic(subject, panic_text(&*panic)))
    }

    /// Runs a future on threads that the node does not need, so that a blocking call in it delays nothing else. With a
    /// `subject`, each poll is recorded as in [`call_for`](Self::call_for).
    pub fn run<T: Send + 'static>(
        &self,
        subject: Option<String>,
        work: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<Result<T, CallbackPanicError>> {
        let guarded = self.guard(subject, Box::pin(work));
        if self.0.number.is_some() { Box::pin(pool::drive(guarded)) } else { guarded }
    }

    /// As [`run`](Self::run), for the work of a [`Worker`](crate::Worker): a panic continues in the caller, which
    /// supervises the work.
    pub async fn run_supervised(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Err(panic) = self.run(Some(String::new()), work).await {
            resume_unwind(Box::new(panic.message));
        }
    }

    /// As [`run`](Self::run), on whichever thread polls the result.
    pub fn guard<T: 'static>(
        &self,
        subject: Option<String>,
        mut work: BoxFuture<T>,
    ) -> BoxFuture<Result<T, CallbackPanicError>> {
        let callback = self.clone();
        Box::pin(poll_fn(move |context| {
            let poll = || work.as_mut().poll(context);
            let polled = match &subject {
                Some(subject) => callback.call_for(subject, poll),
                None => callback.call(poll),
            };
            polled.map_or_else(|panic| Poll::Ready(Err(panic)), |polled| polled.map(Ok))
        }))
    }

    /// Checks that the call for `subject` may be made now.
    ///
    /// # Errors
    /// [`CallQuarantinedError`] if this node's last processes have ended during the call.
    pub fn check_quarantine(&self, env: &Env, subject: &str) -> Result<(), CallQuarantinedError> {
        let delay = self.0.journal.get().and_then(|journal| journal.quarantine(&self.0, subject, env.now()));
        delay.map_or(Ok(()), |delay| Err(CallQuarantinedError { delay }))
    }

    /// Logs and counts a panic that the caller has caught itself.
    pub fn report_panic(&self, subject: &str, text: &str) -> CallbackPanicError {
        let record = &self.0;
        let message = shortened(text);
        record.panics.fetch_add(1, Relaxed);
        *record.last_panic.lock() = Some(message.clone());

        tracing::error!(
            owner = record.owner,
            callback = record.name,
            subject = (!subject.is_empty()).then_some(subject),
            panic = message,
            "a callback has panicked"
        );
        CallbackPanicError { owner: record.owner, callback: record.name, message }
    }

    fn faults(&self) -> CallbackFaults {
        let record = &self.0;
        CallbackFaults {
            owner: record.owner,
            callback: record.name,
            panics: record.panics.load(Relaxed),
            blocks: record.blocks.load(Relaxed),
            crashes: record.journal.get().map_or(0, |journal| journal.crashes_of(record)),
            last_panic: record.last_panic.lock().clone(),
        }
    }
}
