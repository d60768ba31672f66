//! Listings of tasks, and the requests of an operator, who knows a type of task only by its name.

use super::{
    Task, TaskState, TaskStatus, Tasks,
    record::{FAILED, Record},
    transitions::RetryNow,
};
use crate::{
    Cluster,
    caspaxos::Item,
    entity::{self, EntityBacklog, PendingWork},
    register::{RegisterError, Registers, scan::ItemScan, versioned},
    request::{IndexEntry, IndexPage, IndexQuery, register},
};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rondel_proto::boxed;
use std::collections::BTreeMap;

/// The most tasks in a page. All their payloads are in memory at once.
const PAGE_TASKS_MAX: usize = 100;

/// The tasks that a listing includes, by their [state](TaskState).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskFilter {
    /// All tasks that have not ended.
    All,
    /// The tasks that wait for their time, or for the end of a backoff.
    Scheduled,
    /// The tasks that a node has claimed.
    Running,
    /// The tasks that have used all their attempts.
    Failed,
}

/// A page of [`Tasks::list`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskPage<T> {
    /// The tasks, sorted by name.
    pub tasks: Vec<TaskStatus<T>>,
    /// The `after` of the next page, or `None` on the last one.
    pub next: Option<String>,
}

/// A handle to the tasks of one type, without their payloads: see [`Cluster::task_types`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct UntypedTasks {
    name: &'static str,
    records: Registers<Record>,
}

/// The program has no type of task with this name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no task type `{}`; there are: {}", name.escape_debug(), if known.is_empty() { "none".into() } else { known.join(", ") })]
pub struct UnknownTaskTypeError {
    name: String,
    known: Vec<&'static str>,
}

impl Cluster {
    /// Returns a handle for each type of task or entity that was added to the builder, sorted by name. An entity with a
    /// timer or undelivered sends counts as one task, whose name is its key.
    #[must_use]
    pub fn task_types(&self) -> Vec<UntypedTasks> {
        let services = self.shared().master.services.iter().filter(|service| service.schedules_work());
        let mut names: Vec<&'static str> = services.map(|service| service.name).collect();
        names.sort_unstable();
        names.into_iter().map(|name| UntypedTasks { name, records: self.registers_named(name) }).collect()
    }

    /// Returns the handle for a [`Task::NAME`].
    ///
    /// # Errors
    /// If no such type was added to the builder.
    pub fn task_type(&self, name: &str) -> Result<UntypedTasks, UnknownTaskTypeError> {
        let types = self.task_types();
        let found = types.iter().find(|tasks| tasks.name == name).cloned();
        found.ok_or_else(|| UnknownTaskTypeError {
            name: name.into(),
            known: types.iter().map(UntypedTasks::name).collect(),
        })
    }
}

impl<T: Task> Tasks<T> {
    /// Returns up to 100 tasks whose names follow `after`. Only failed tasks have an index, so with any other filter each
    /// page scans the names of all tasks of the type.
    ///
    /// # Errors
    /// [`RegisterError`], if any partition has no majority.
    pub async fn list(&self, filter: TaskFilter, after: Option<&str>) -> Result<TaskPage<T>, RegisterError> {
        let untyped = UntypedTasks { name: T::NAME, records: self.records.clone() };
        Ok(untyped.page(filter, after).await?.decoded(Record::task))
    }
}

impl UntypedTasks {
    /// Returns the type's [`Task::NAME`].
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// As [`Tasks::list`]. Each [`TaskStatus::task`] is `None`.
    ///
    /// # Errors
    /// As [`Tasks::list`].
    pub async fn list(&self, filter: TaskFilter, after: Option<&str>) -> Result<TaskPage<()>, RegisterError> {
        Ok(self.page(filter, after).await?.decoded(|_| None))
    }

    /// Counts the failed tasks in one index query, whose [limit](IndexQuery::limit) is `max`.
    ///
    /// # Errors
    /// As [`Tasks::list`].
    pub async fn count_failed(&self, max: usize) -> Result<usize, RegisterError> {
        Ok(self.failed_names(None, max).await?.entries.len())
    }

    /// As [`Tasks::retry_now`].
    ///
    /// # Errors
    /// [`RegisterError`].
    #[boxed]
    pub async fn retry(&self, name: &str) -> Result<bool, RegisterError> {
        if self.holds_entities() {
            return entity::operator::retry(&self.records.cluster, self.name, name, None).await;
        }
        self.records.alter(name, &RetryNow {}).await
    }

    /// As [`Tasks::cancel`]. An entity keeps its state, and drops the timers and sends that have used all their attempts.
    /// Without any, it drops the one whose error [`UntypedTasks::list`] shows.
    ///
    /// # Errors
    /// [`RegisterError`].
    #[boxed]
    pub async fn cancel(&self, name: &str) -> Result<bool, RegisterError> {
        if self.holds_entities() {
            return entity::operator::cancel(&self.records.cluster, self.name, name, None, false).await;
        }
        self.records.delete(name).await
    }

    /// As [`UntypedTasks::cancel`]. An entity also drops the sends that wait behind a failed one.
    ///
    /// # Errors
    /// [`RegisterError`].
    #[boxed]
    pub async fn cancel_with_backlog(&self, name: &str) -> Result<bool, RegisterError> {
        match self.holds_entities() {
            true => entity::operator::cancel(&self.records.cluster, self.name, name, None, true).await,
            false => self.cancel(name).await,
        }
    }

    /// Lists the timers and the undelivered sends of an entity. A type of task has none.
    ///
    /// # Errors
    /// [`RegisterError`].
    #[boxed]
    pub async fn pending(&self, key: &str) -> Result<Vec<PendingWork>, RegisterError> {
        let item =
            register::read(&self.records.service.shared, &self.records.target(key.as_bytes())?).await?;
        let payload = item.and_then(|item| item.payload).filter(|_| self.holds_entities());
        payload.map_or(Ok(Vec::new()), |payload| entity::operator::pending(&self.records.cluster, &payload))
    }

    /// Makes one [timer or send](Self::pending) of an entity due, with all its attempts. Returns whether it was failing.
    ///
    /// # Errors
    /// [`RegisterError::NotUpgraded`] in a cluster that is not finalized.
    #[boxed]
    pub async fn retry_work(&self, key: &str, id: u128) -> Result<bool, RegisterError> {
        Ok(self.holds_entities()
            && entity::operator::retry(&self.records.cluster, self.name, key, Some(id)).await?)
    }

    /// Drops one [timer or send](Self::pending) of an entity, and `with_backlog` the later sends to the same receiver. Returns
    /// whether the entity had it. An attempt that is under way may still succeed.
    ///
    /// # Errors
    /// As [`UntypedTasks::retry_work`].
    #[boxed]
    pub async fn cancel_work(&self, key: &str, id: u128, with_backlog: bool) -> Result<bool, RegisterError> {
        let cancel = entity::operator::cancel(&self.records.cluster, self.name, key, Some(id), with_backlog);
        Ok(self.holds_entities() && cancel.await?)
    }

    /// Measures the states and outboxes of a type of entity, in an index query. Returns `None` for a type of task.
    ///
    /// # Errors
    /// As [`Tasks::list`].
    #[boxed]
    pub async fn backlog(&self) -> Result<Option<EntityBacklog>, RegisterError> {
        match self.holds_entities() {
            true => entity::backlog::survey(&self.records.cluster, self.name).await.map(Some),
            false => Ok(None),
        }
    }

    fn holds_entities(&self) -> bool {
        self.records.service.shared.master.services[self.records.service.index].holds_entities
    }

    fn record_in(&self, item: &Item) -> Result<Option<Record>, RegisterError> {
        match self.holds_entities() {
            true => Ok(item.payload.as_ref().and_then(entity::operator::as_task)),
            false => Ok(versioned(item)?.map(|found| found.value)),
        }
    }

    async fn get(&self, name: &[u8]) -> Result<Option<Record>, RegisterError> {
        let item = register::read(&self.records.service.shared, &self.records.target(name)?).await?;
        self.record_in(&item.unwrap_or_default())
    }

    #[boxed]
    async fn page(&self, filter: TaskFilter, after: Option<&str>) -> Result<RecordPage, RegisterError> {
        if filter == TaskFilter::Failed {
            return self.failed_page(after).await;
        }

        // The scan is in ring order, so the page keeps the first names that it has seen so far.
        let mut page = RecordPage::default();
        let mut scan = ItemScan::new(&self.records.cluster, self.records.service.index, None);
        loop {
            let is_wanted = |key: &[u8]| {
                after.is_none_or(|after| key > after.as_bytes())
                    && page.next.as_deref().is_none_or(|last| key < last)
            };
            let Some((target, item)) = scan.next(&is_wanted).await? else { return Ok(page) };

            if let Some(record) = self.record_in(&item)?.filter(|record| filter.includes(record)) {
                page.records.insert(target.at.key, record);
            }
            if page.records.len() > PAGE_TASKS_MAX {
                page.records.pop_last();
                page.next = page.records.keys().next_back().cloned();
            }
        }
    }

    async fn failed_page(&self, after: Option<&str>) -> Result<RecordPage, RegisterError> {
        let IndexPage { entries, more } = self.failed_names(after, PAGE_TASKS_MAX).await?;
        let next = entries.last().filter(|_| more).map(|entry| entry.key.clone());

        let found = try_join_all(entries.iter().map(|entry| self.get(&entry.key))).await?;
        let records = entries.into_iter().zip(found).filter_map(|(entry, found)| Some((entry.key, found?)));
        Ok(RecordPage {
            records: records.filter(|(_, record)| TaskFilter::Failed.includes(record)).collect(),
            next,
        })
    }

    #[boxed]
    async fn failed_names(&self, after: Option<&str>, limit: usize) -> Result<IndexPage, RegisterError> {
        let after = after.map(|name| IndexEntry { term: Bytes::new(), key: name.to_owned().into() });
        let field = if self.holds_entities() { entity::operator::FAILED } else { FAILED };
        Ok(self
            .records
            .query(&IndexQuery { field: field.into(), after, limit, ..IndexQuery::default() })
            .await?)
    }
}

impl TaskFilter {
    fn includes(self, record: &Record) -> bool {
        let exact = match state_of(record) {
            TaskState::Scheduled(_) => Self::Scheduled,
            TaskState::Running => Self::Running,
            TaskState::Failed => Self::Failed,
        };
        self == Self::All || self == exact
    }
}

/// A [`TaskPage`] whose payloads are still encoded.
#[derive(Default)]
struct RecordPage {
    records: BTreeMap<Bytes, Record>,
    next: Option<Bytes>,
}

impl RecordPage {
    fn decoded<T>(self, decode: fn(&Record) -> Option<T>) -> TaskPage<T> {
        let name = |key: Bytes| String::from_utf8_lossy(&key).into_owned();
        let tasks = self.records.into_iter().map(|(key, record)| TaskStatus {
            name: name(key),
            task: decode(&record),
            state: state_of(&record),
            attempts: record.attempts,
            error: record.error,
        });
        TaskPage { tasks: tasks.collect(), next: self.next.map(name) }
    }
}

pub(super) fn state_of(record: &Record) -> TaskState {
    match record.wake_ms {
        None => TaskState::Failed,
        Some(_) if record.claim.is_some() => TaskState::Running,
        Some(wake_ms) => TaskState::Scheduled(wake_ms),
    }
}
