//! The requests with which an application schedules, inspects and cancels tasks.

use super::{
    Task,
    operator::state_of,
    record::{FAILED, Record},
    transitions::{Retry, RetryNow, ScheduleAfterRun},
};
use crate::{
    Cluster,
    register::{RegisterError, Registers},
    request::{IndexEntry, IndexQuery},
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use std::{fmt, marker::PhantomData};

/// The most tasks in a page of [`Tasks::failed`], which reads them concurrently.
const PAGE_TASKS_MAX: usize = 100;

/// A handle to the tasks of one type: see [`Cluster::tasks`]. Cheap to clone.
pub struct Tasks<T> {
    node: Cluster,
    pub(super) records: Registers<Record>,
    of: PhantomData<fn() -> T>,
}

/// A task that has not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskStatus<T> {
    /// The task's name.
    pub name: String,
    /// The payload, or `None` if it has a shape that this program can't convert.
    pub task: Option<T>,
    /// What the task waits for.
    pub state: TaskState,
    /// The attempts that have begun since the task was scheduled or retried, or last succeeded.
    pub attempts: u32,
    /// Why the last attempt has failed, in at most 1,000 characters.
    pub error: Option<String>,
}

/// The state of a task that has not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskState {
    /// The next attempt is due at this time, in Unix milliseconds.
    Scheduled(u64),
    /// A node has claimed the task.
    Running,
    /// The task has used all its [attempts](Task::ATTEMPTS).
    Failed,
}

/// A page of [`Tasks::failed`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedPage<T> {
    /// The tasks, sorted by name.
    pub tasks: Vec<TaskStatus<T>>,
    /// The `after` of the next page, or `None` on the last one.
    pub next: Option<String>,
}

impl Cluster {
    /// Returns the tasks of a type that was added to the builder.
    ///
    /// # Panics
    /// If the type was not added, like [`Cluster::service`].
    #[must_use]
    pub fn tasks<T: Task>(&self) -> Tasks<T> {
        assert!(
            self.has_service(T::NAME),
            "task `{}` was not given to the builder: add `.task::<…>()`",
            T::NAME
        );
        Tasks { node: self.clone(), records: self.registers_named(T::NAME), of: PhantomData }
    }
}

impl<T: Task> Tasks<T> {
    /// Schedules a task for `at_ms`, in Unix milliseconds. A past time means now. It replaces any task of that name, as
    /// if that were [cancelled](Self::cancel).
    ///
    /// # Errors
    /// After [`RegisterError::Unknown`] the task may run, so repeating the call may run it twice.
    pub async fn schedule(&self, name: &str, task: &T, at_ms: u64) -> Result<(), RegisterError> {
        self.records.set(name, &Record::new(self.node.env(), task, at_ms)?).await.map(drop)
    }

    /// As [`Tasks::schedule`], but keeps an existing task of that name, and then returns false.
    ///
    /// # Errors
    /// As [`Tasks::schedule`].
    pub async fn schedule_if_absent(&self, name: &str, task: &T, at_ms: u64) -> Result<bool, RegisterError> {
        match self.records.create(name, &Record::new(self.node.env(), task, at_ms)?).await {
            Err(RegisterError::Conflict) => Ok(false),
            created => created.map(|_| true),
        }
    }

    /// Makes sure that a run of `task` begins after this call, without overlapping another run of that name. Call it from a
    /// [change handler](crate::node::Builder::on_change), so that a change during a run is handled too.
    ///
    /// A run that has begun first finishes, with all its retries. A task that only waits, or has failed, is replaced, and
    /// so is a [`Next::At`](super::Next::At). Several calls thus cause one run, with the last payload and the earliest time.
    ///
    /// # Errors
    /// [`RegisterError`]. A retry is safe, and at worst causes one more run.
    pub async fn schedule_after_run(&self, name: &str, task: &T, at_ms: u64) -> Result<(), RegisterError> {
        let task = storable(&self.records, &Record::new(self.node.env(), task, at_ms)?)?;
        match self.records.alter(name, &ScheduleAfterRun { task }).await? {
            true => Ok(()),
            false => Err(RegisterError::NotUpgraded(
                "a node with an earlier release of Rondel is running the task: try again after that run"
                    .into(),
            )),
        }
    }

    /// Deletes a task, and returns whether it existed. A run in progress is dropped within seconds, and its result is
    /// ignored.
    ///
    /// # Errors
    /// [`RegisterError`].
    pub async fn cancel(&self, name: &str) -> Result<bool, RegisterError> {
        self.records.delete(name).await
    }

    /// Makes a [failed](Self::failed) task due, with all its attempts. Returns false if no failed task has that name.
    ///
    /// # Errors
    /// [`RegisterError`].
    pub async fn retry(&self, name: &str) -> Result<bool, RegisterError> {
        self.records.alter(name, &Retry {}).await
    }

    /// As [`Tasks::retry`], and also ends the backoff of a task that has attempts left.
    ///
    /// # Errors
    /// [`RegisterError`].
    pub async fn retry_now(&self, name: &str) -> Result<bool, RegisterError> {
        self.records.alter(name, &RetryNow {}).await
    }

    /// Returns a task, or `None` if it is done, was cancelled or never existed.
    ///
    /// # Errors
    /// [`RegisterError`]. A retry is always safe.
    pub async fn get(&self, name: &str) -> Result<Option<TaskStatus<T>>, RegisterError> {
        let record = self.records.get(name).await?.map(|found| found.value);
        Ok(record.map(|record| TaskStatus {
            name: name.into(),
            task: record.task(),
            state: state_of(&record),
            attempts: record.attempts,
            error: record.error,
        }))
    }

    /// Returns up to 100 tasks that have used all their attempts, and whose names follow `after`.
    ///
    /// # Errors
    /// [`RegisterError`], if any partition has no majority.
    #[doc(alias = "dead letter queue")]
    pub async fn failed(&self, after: Option<&str>) -> Result<FailedPage<T>, RegisterError> {
        let after = after.map(|name| IndexEntry { term: Bytes::new(), key: name.to_owned().into() });
        let query =
            IndexQuery { field: FAILED.into(), after, limit: PAGE_TASKS_MAX, ..IndexQuery::default() };
        let page = self.records.query(&query).await?;
        let mut names: Vec<String> =
            page.entries.iter().map(|entry| String::from_utf8_lossy(&entry.key).into()).collect();

        let found = try_join_all(names.iter().map(|name| self.get(name))).await?;
        let tasks = found.into_iter().flatten().filter(|task| task.state == TaskState::Failed).collect();
        Ok(FailedPage { tasks, next: names.pop().filter(|_| page.more) })
    }
}

/// Converts a task for an operation's message to the shape that the cluster uses.
pub(super) fn storable(records: &Registers<Record>, record: &Record) -> Result<Record, RegisterError> {
    Ok(Record::of_payload(&records.storable(record)?).expect("the payload was encoded from a record"))
}

impl<T> Clone for Tasks<T> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), records: self.records.clone(), of: PhantomData }
    }
}

impl<T: Task> fmt::Debug for Tasks<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Tasks({})", T::NAME)
    }
}
