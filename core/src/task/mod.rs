//! Durable tasks: work that the cluster runs at a set time, and retries until it succeeds (docs/internals/consensus.md).
//!
//! ```
//! use rondel_core::{prelude::*, register::RegisterError, task::{Next, Run, Task}};
//!
//! #[wire]
//! struct Reminder {
//!     text: String,
//! }
//!
//! impl Task for Reminder {
//!     const NAME: &'static str = "reminders";
//!
//!     async fn run(self, _node: &Cluster, run: &Run) -> Result<Next<Self>, BoxError> {
//!         println!("{}: {}", run.name, self.text);
//!         Ok(Next::Done)
//!     }
//! }
//!
//! async fn remind(node: &Cluster) -> Result<(), RegisterError> {
//!     let reminder = Reminder { text: "the tea is ready".into() };
//!     node.tasks().schedule("ada", &reminder, node.env().unix_ms() + 180_000).await
//! }
//! ```
//!
//! Add the type to every node with [`Builder::task`]. Each task is a [register](crate::register), and one of its owners
//! runs it.

mod handle;
mod import;
mod legacy;
#[cfg(test)]
mod model;
mod operator;
pub(crate) mod queue;
pub(crate) mod record;
mod service;
mod transitions;
mod worker;

pub use handle::{FailedPage, TaskState, TaskStatus, Tasks};
pub use operator::{TaskFilter, TaskPage, UnknownTaskTypeError, UntypedTasks};

use crate::{
    Cluster,
    node::{Builder, Role},
    register::EarlierValue,
    vnode::{BoxError, Layouts},
};
use rondel_proto::Wire;
use worker::Worker;

/// The maximum size of an encoded task. Each claim and renewal rewrites it.
pub const TASK_BYTES_MAX: usize = 256 << 10;
const WORKERS_DEFAULT: usize = 16;

/// The payload and the handler of a type of durable tasks.
#[doc(alias = "job")]
#[doc(alias = "cron")]
pub trait Task: Wire {
    /// The service's name: `[a-z0-9-]`, at most 32 characters. It is used on the wire, so it must never change.
    const NAME: &'static str;

    /// After this many consecutive attempts have failed, a task waits in [`Tasks::failed`]. An attempt that its node's end has
    /// interrupted counts only from the third in a row, when the task runs apart from other interrupted tasks.
    const ATTEMPTS: u32 = 20;

    /// Does the work, at least once. It **must** be idempotent.
    ///
    /// The node drops the future when it loses its claim: the task was cancelled or replaced, or has no majority. A node that
    /// stops gives it 5 s to finish. There is no other time limit, so set one with `Env::timeout`.
    ///
    /// # Errors
    /// After an error or a panic, the task is retried with a backoff that doubles from 1 s to 10 min.
    fn run(self, node: &Cluster, run: &Run) -> impl Future<Output = Result<Next<Self>, BoxError>> + Send;

    /// Declares the types of earlier releases, like [`Register::layouts`](crate::register::Register::layouts). A node claims
    /// only the tasks that it can decode.
    #[doc(alias = "schema version")]
    fn layouts(on: &mut Layouts<Self>) {
        let _ = on;
    }

    /// Converts a task that was scheduled with another schema, like
    /// [`Register::migrate`](crate::register::Register::migrate). Prefer [`Task::layouts`].
    #[must_use]
    fn migrate(earlier: &EarlierValue<'_>) -> Option<Self> {
        let _ = earlier;
        None
    }
}

/// What follows a successful run.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Next<T> {
    /// The task is deleted.
    Done,
    /// The task runs again at this time in Unix milliseconds, with this payload and a new [`Run::id`].
    At(u64, T),
}

/// One attempt at a task.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Run {
    /// The task's name.
    pub name: String,
    /// A random id that all retries share. Use it as an idempotency key.
    pub id: u128,
    /// The time for which the run was scheduled, in Unix milliseconds.
    pub due_ms: u64,
    /// The number of this attempt, from 1.
    pub attempt: u32,
    /// The fencing token, which is higher for each attempt under this name.
    pub token: u64,
}

impl Builder {
    /// Adds a type of durable [tasks](crate::task), of which this node runs up to 16 at once.
    #[must_use]
    pub fn task<T: Task>(self) -> Self {
        self.task_with_workers::<T>(WORKERS_DEFAULT)
    }

    /// As [`Builder::task`], with another bound. With 0 this node runs none, and leaves each task to its other owners.
    ///
    /// A task worker runs one task at a time. It is not one of the node's background workers.
    #[must_use]
    pub fn task_with_workers<T: Task>(self, workers: usize) -> Self {
        self.with(|_| import::with_import::<T>(service::of::<T>())).worker_as(
            Role::Plain,
            T::NAME,
            move |node| Worker::new::<T>(node).run(workers),
        )
    }
}
