//! Entities that are called, send to each other, wake and are deleted throughout the faults of a run.
//!
//! They don't implement [`Workload`](super::Workload), because the product's backups and links don't carry them. So each
//! cluster has its own [`history`], which begins anew after the check of an accepted loss.

mod history;
mod journal;
mod rally;

pub(in crate::sim::combined) use journal::Journal;
pub(in crate::sim::combined) use rally::Player;

use super::Failure;
use crate::sim::combined::swarm::DataKind;
use crate::sim::combined::{
    Episode,
    client::{Checked, retry},
    disturbances::Disturbance,
    site::{CheckResult, Site, eventually, failed, within},
};
use futures_util::future::{try_join, try_join_all};
use history::JournalHistory;
use journal::{Append, JournalCalls as _, KEYS};
use rally::Rally;
use rondel_core::{
    entity::{Entities, Entity as _, EntityError},
    env::Rng,
    task::{TaskFilter, TaskState},
};
use std::{cell::Cell, collections::BTreeMap, time::Duration};
use xtask_history::{Operation, Outcome, Request, Version};

const CLIENTS: usize = 2;
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// A client gives up after this time, while its request goes on.
const PATIENCE: Duration = Duration::from_secs(5);
/// How often a call with a request id is tried. Together the attempts outlast a lease.
const ATTEMPTS: usize = 3;
const WAKE_IN_MS_MAX: u64 = 4_000;
/// If a wrong clock has made work due later than this, a client sets the timer again.
const DUE_IN_MAX: Duration = Duration::from_secs(120);
/// Longer than a deleted entity keeps its record.
const RECORD_LIFETIME: Duration = Duration::from_hours(1);

/// The histories of one cluster's journals.
#[derive(Default)]
pub(in crate::sim::combined) struct JournalHistories(BTreeMap<&'static str, JournalHistory>);

/// A client of one journal.
struct JournalClient<'a> {
    site: &'a Site,
    key: &'static str,
    /// The node that gets the requests; `None` for a random one each time.
    entry: Option<u32>,
    patience: Duration,
}

impl Site {
    /// Calls a random entity once through the node `entry`.
    pub(in crate::sim::combined) async fn call_entity(&self, entry: u32, rng: &mut Rng) -> Checked {
        let client = JournalClient { entry: Some(entry), ..self.journal(KEYS[rng.index(KEYS.len())]) };
        client.append(Append::default(), false, 1).await
    }

    /// As [`Site::call_entity`], and waits for longer than a lease.
    pub(in crate::sim::combined) async fn call_entity_patiently(&self, entry: u32, rng: &mut Rng) -> Checked {
        let journal = self.journal(KEYS[rng.index(KEYS.len())]);
        let client = JournalClient { entry: Some(entry), patience: 4 * PATIENCE, ..journal };
        client.append(Append::default(), false, 1).await
    }

    /// Performs a `procedure` that calls the entities itself, and checks them afterwards.
    pub(in crate::sim::combined) async fn with_resting_entities(
        &self,
        procedure: impl Future<Output = CheckResult>,
    ) -> CheckResult {
        if !self.run.scenario.has(DataKind::Entities) {
            return procedure.await;
        }

        // The first use of entities changes the cluster state, and so is no ordinary request.
        let began = self.run.control.elapsed();
        self.on_each_journal(async |client| client.append(Append::default(), false, 1).await).await?;
        procedure.await?;
        self.check_entities(began, Rally::new(self)).await
    }

    /// Performs `procedure` while clients use the entities, and checks them afterwards.
    pub(in crate::sim::combined) async fn with_entities(
        &self,
        episode: Option<Episode>,
        procedure: impl Future<Output = CheckResult>,
    ) -> CheckResult {
        let leaves_cluster = matches!(episode, Some(Episode::RestoreIntoNew | Episode::RestoreAndLink));
        if leaves_cluster || !self.run.scenario.has(DataKind::Entities) {
            return procedure.await;
        }

        let began = self.run.control.elapsed();
        let is_over = Cell::new(false);
        let rally = Rally::new(self);
        let clients = (0..CLIENTS).map(async |_| {
            let mut rng = self.run.entity_rng.lock().fork();
            while !is_over.get() {
                self.journal(KEYS[rng.index(KEYS.len())]).step(&mut rng).await?.ok();
                if rng.chance(0.02) {
                    rally.serve(self).await;
                }
                self.run.control.sleep(rng.between(Duration::ZERO, self.run.pace.heavy(PAUSE_MAX))).await;
            }
            Ok(())
        });
        try_join(async { procedure.await.map(|()| is_over.set(true)) }, try_join_all(clients)).await?;
        self.check_entities(began, rally).await
    }

    async fn check_entities(&self, began: Duration, rally: Rally) -> CheckResult {
        // Timers and sends must finish without the help of a call. A write then supersedes those with unknown outcomes.
        let had_wrong_clock =
            self.run.was_disturbed(Disturbance::WrongClock, began..=self.run.control.elapsed());
        self.drain_entities(had_wrong_clock).await?;
        self.on_each_journal(async |client| client.append(Append::default(), false, 1).await).await?;
        self.drain_entities(had_wrong_clock).await?;

        rally.check(self).await?;
        self.on_each_journal(async |client| Ok(client.read(false).await?.map(drop))).await?;
        let harmed =
            Vec::from_iter(KEYS.into_iter().filter(|key| self.is_harmed(Journal::NAME, key.as_bytes())));
        self.run.control.note(&format!("a loss has harmed the entities {harmed:?}"));
        history::check(&self.journals.lock().0, &harmed)?;

        if !harmed.is_empty() {
            self.delete_entities().await?;
            self.journals.lock().0.clear();
        }
        Ok(())
    }

    /// Deletes all entities, and checks that no record is left some time after `procedure`.
    pub(in crate::sim::combined) async fn with_deleted_entities(
        &self,
        procedure: impl Future<Output = CheckResult>,
    ) -> CheckResult {
        if !self.run.scenario.has(DataKind::Entities) {
            return procedure.await;
        }
        self.delete_entities().await?;
        procedure.await?;
        self.run.control.skip_time(RECORD_LIFETIME);

        let states = self.first_node().await?.cluster.entities::<Journal>().states();
        eventually(&self.run.control, async || {
            let keys = states.stored_keys().await.map_err(failed("a scan of entities"))?;
            keys.is_empty().then_some(()).ok_or_else(|| format!("the deleted entities {keys:?} keep records"))
        })
        .await
    }

    fn journal(&self, key: &'static str) -> JournalClient<'_> {
        JournalClient { site: self, key, entry: None, patience: PATIENCE }
    }

    async fn delete_entities(&self) -> CheckResult {
        self.on_each_journal(async |client| client.delete().await).await
    }

    async fn on_each_journal(&self, request: impl AsyncFn(JournalClient<'_>) -> Checked) -> CheckResult {
        for key in KEYS {
            retry(self, "a request to an entity", async || request(self.journal(key)).await).await?;
        }
        Ok(())
    }

    /// Waits until no entity has a timer or a send.
    async fn drain_entities(&self, had_wrong_clock: bool) -> CheckResult {
        let control = &self.run.control;
        eventually(control, async || {
            let tasks =
                self.first_node().await?.cluster.task_type(Journal::NAME).map_err(failed("a lookup"))?;
            let left = tasks.list(TaskFilter::All, None).await.map_err(failed("listing entities"))?.tasks;
            for task in left.iter().filter(|_| had_wrong_clock) {
                if let TaskState::Scheduled(due_ms) = task.state
                    && Duration::from_millis(due_ms) > control.true_time() + DUE_IN_MAX
                    && let Some(key) = KEYS.into_iter().find(|key| *key == task.name)
                {
                    let wake_now = Append { wake_in_ms: Some(0), ..Append::default() };
                    self.journal(key).append(wake_now, false, 1).await?.ok();
                }
            }
            left.is_empty().then_some(()).ok_or_else(|| format!("entities keep timers or sends: {left:?}"))
        })
        .await
    }
}

impl JournalClient<'_> {
    async fn step(&self, rng: &mut Rng) -> Checked {
        match rng.below(10) {
            0 => self.delete().await,
            1..4 => Ok(self.read(rng.chance(0.7)).await?.map(drop)),
            _ => {
                let receivers = (0..rng.below(3)).map(|_| KEYS[rng.index(KEYS.len())].into()).collect();
                let wake_in_ms = rng.chance(0.3).then(|| rng.below(WAKE_IN_MS_MAX));
                let attempts = if rng.chance(0.4) { ATTEMPTS } else { 1 };
                self.append(Append { value: 0, receivers, wake_in_ms }, rng.chance(0.3), attempts).await
            }
        }
    }

    /// Appends a new value. Several `attempts` share a request id, and are one operation.
    async fn append(&self, append: Append, is_slow: bool, attempts: usize) -> Checked {
        let value = self.site.run.entity_rng.lock().u64();
        let call = |journals: Entities<Journal>| {
            let append = Append { value, ..append.clone() };
            let call = if is_slow {
                journals.append_slowly(self.key, append)
            } else {
                journals.append(self.key, append)
            };
            if attempts > 1 { call.request_id(value.to_be_bytes()) } else { call }
        };

        let invoked = self.site.run.control.elapsed();
        let mut response = self.send(call).await?;
        for _ in 1..attempts {
            if let Err(Failure::Unknown(_)) = response {
                response = self.send(call).await?.or(response);
            }
        }

        let outcome = response.map(|head| Outcome::Incremented { previous: head.map(version_of), token: 0 });
        Ok(self.record(invoked, Request::Increment(value), outcome))
    }

    async fn read(&self, asks_instance: bool) -> Checked<Journal> {
        let invoked = self.site.run.control.elapsed();
        let response = if asks_instance {
            self.send(|journals| journals.lines_of_instance(self.key)).await?
        } else {
            self.send(|journals| journals.stored_lines(self.key)).await?
        };

        Ok(response.and_then(|lines| {
            self.site.journals.lock().0.entry(self.key).or_default().observe(&lines);
            let journal = Journal { lines };
            self.record(invoked, Request::Get, Ok(Outcome::Read(journal.head().map(version_of))))?;
            Ok(journal)
        }))
    }

    async fn delete(&self) -> Checked {
        let seen = match self.read(false).await? {
            Ok(seen) => seen,
            Err(failure) => return Ok(Err(failure)),
        };

        let invoked = self.site.run.control.elapsed();
        let response = self.send(|journals| journals.delete_if(self.key, seen.lines.clone())).await?;
        let outcome =
            response.and_then(|is_deleted| is_deleted.then_some(Outcome::Deleted).ok_or(Failure::Conflict));
        Ok(match seen.head() {
            Some(head) => self.record(invoked, Request::Remove(version_of(head)), outcome),
            None => outcome.map(drop),
        })
    }

    async fn send<T, F>(&self, request: impl FnOnce(Entities<Journal>) -> F) -> Checked<T>
    where
        T: Send + 'static,
        F: IntoFuture<Output = Result<T, EntityError>, IntoFuture: Send + 'static>,
    {
        let run = &self.site.run;
        let Some(node) = self.site.entry_node(self.entry, &mut run.entity_rng.lock()) else {
            return Ok(Err(Failure::refused("no node serves")));
        };

        let request = request(node.cluster.entities()).into_future();
        let response = within(&run.control, self.patience, node.call(async { Ok(request.await?) })).await;
        let response = response.unwrap_or_else(|| Err(Failure::Unknown("the client has given up".into())));

        let report = format!(
            "the entity `{}` through node {}: {:?}",
            self.key,
            node.number,
            response.as_ref().map(drop)
        );
        run.control.note(&report);
        run.count_request(response.is_ok());
        if let Err(Failure::Wrong(_)) = response { Err(report) } else { Ok(response) }
    }

    /// Adds a request to the history, and passes its failure on.
    fn record(
        &self,
        invoked: Duration,
        request: Request,
        response: Result<Outcome, Failure>,
    ) -> Result<(), Failure> {
        let outcome = match response {
            Ok(outcome) => outcome,
            Err(Failure::Unknown(_)) => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        };
        let completed = self.site.run.control.elapsed();
        let operation = Operation { client: 0, invoked, completed, request, ttl: None, outcome };

        self.site.journals.lock().0.entry(self.key).or_default().operations.push(operation);
        response.map(drop)
    }
}

impl From<EntityError> for Failure {
    fn from(error: EntityError) -> Self {
        match error {
            EntityError::Cycle(_)
            | EntityError::NotUpgraded(_)
            | EntityError::RequestIdReused
            | EntityError::AlreadyRan => Self::wrong(error),
            _ if error.nothing_was_done() => Self::refused(error),
            _ => Self::Unknown(error.to_string()),
        }
    }
}

fn version_of((value, count): (u64, u64)) -> Version {
    Version { value, count, token: 0 }
}
