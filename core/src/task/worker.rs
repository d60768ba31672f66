//! Runs one type of task on a node: claims each due task, calls its handler while renewing the claim, and stores the result.

use super::{
    Next, Run, Task,
    handle::storable,
    queue::{DueTask, Queue},
    record::Record,
    transitions::{AttemptOutcome, Begin, BeginReply, End, Renew, SuspectTurn, retry_time},
};
use crate::{
    Cluster,
    dispatch::Shared,
    env::{BoxFuture, Callback},
    handler::run_handler,
    lease::renewal::{RETRY_PAUSE, Term, retry},
    register::{RegisterError, Registers},
    vnode::BoxError,
};
use futures_util::{StreamExt as _, future::select, stream};
use rondel_proto::boxed;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// How long a claim outlives its last renewal, and thus how long the tasks of a dead node wait.
const CLAIM_TTL_MS: u64 = 10_000;
const CLAIM_TTL: Duration = Duration::from_millis(CLAIM_TTL_MS);
/// How long a suspect keeps its node's turn, for each of its counted attempts. A long task must not hold up all others.
const TURN_PER_ATTEMPT: Duration = Duration::from_mins(1);

/// [`Task::run`] with its type erased. It returns the record of the next run, if any.
type Handler = fn(Cluster, Record, Run) -> BoxFuture<Result<Option<Record>, BoxError>>;

pub(super) struct Worker {
    node: Cluster,
    records: Registers<Record>,
    kind: &'static str,
    attempts_max: u32,
    handler: Handler,
    callback: Callback,
}

impl Worker {
    pub(super) fn new<T: Task>(node: Cluster) -> Arc<Self> {
        let records = node.registers_named(T::NAME).timeout(Term::request_timeout(CLAIM_TTL));
        let callback = node.env().callback(T::NAME, "run");
        Arc::new(Self {
            node,
            records,
            kind: T::NAME,
            attempts_max: T::ATTEMPTS,
            handler: handle::<T>,
            callback,
        })
    }

    /// Runs up to `concurrency` tasks at once. When the node begins to stop, it finishes those that it has claimed.
    #[boxed]
    pub(super) async fn run(self: Arc<Self>, concurrency: usize) {
        if concurrency == 0 {
            return;
        }
        self.shared().until_registers_are_used().await;

        let _delay = self.node.delay_shutdown();
        let queue = Queue::new(self.node.clone(), self.records.service.index);
        let tasks = stream::unfold(queue, |mut queue| async {
            let task = self.node.unless_stopping(queue.next()).await?;
            Some((task, queue))
        });
        tasks.for_each_concurrent(concurrency, |task| self.clone().spawn(task)).await;
    }

    /// Makes an attempt in parallel with the others. Dropping the future cancels it.
    async fn spawn(self: Arc<Self>, task: Arc<DueTask>) {
        let (mut running, ended) = oneshot::channel::<()>();
        self.node.env().clone().spawn(self.kind, async move {
            let attempt = async {
                if let Err(error) = self.attempt(&task).await {
                    tracing::debug!(task = self.kind, %error, "cannot claim or finish a task; it stays scheduled");
                    self.node.env().sleep(RETRY_PAUSE).await;
                }
            };
            select(pin!(running.closed()), pin!(attempt)).await;
        });
        let _ = ended.await;
    }

    async fn attempt(&self, task: &DueTask) -> Result<(), RegisterError> {
        let shared = self.shared();
        let name = &*String::from_utf8_lossy(&task.row.key);
        let claim = shared.env.random_u64();

        let begin = |turn| Term::begin(&shared.env, CLAIM_TTL, move || self.begin(name, claim, turn));
        let mut begun = begin(SuspectTurn::NotAsked).await?;
        let mut turn = None;
        if matches!(begun.1, BeginReply::NeedsTurn) {
            turn = shared.registers.suspect_turn.try_lock().ok();
            begun = begin(if turn.is_some() { SuspectTurn::Held } else { SuspectTurn::Taken }).await?;
        }

        let (term, reply) = begun;
        let (record, token) = match reply {
            BeginReply::Granted { record, token } => (record, token),
            BeginReply::NotDue | BeginReply::NeedsTurn => {
                return task.repair(shared, self.records.service.index).await;
            }
            BeginReply::Failed { attempt, error, is_exhausted } => {
                self.report_failure(name, attempt, &error, is_exhausted);
                return Ok(());
            }
        };

        let run = Run {
            name: name.into(),
            // Retries share the id, so that a handler can deduplicate its effects.
            id: record.run_id,
            due_ms: record.due_ms,
            attempt: record.attempts,
            // The token of the claim's write fences earlier runs. Unlike the attempt number, it never starts again.
            token,
        };
        shared.metrics.task_runs.increment(1);
        let handler =
            run_handler(&self.callback, name.into(), (self.handler)(self.node.clone(), record.clone(), run));

        // The turn covers the outcome's write too, or the next suspect's crash could be charged to this task.
        let mut attempt = pin!(async {
            // Without renewals, a second owner would start a slow task again.
            match term.hold(|| self.renew(name, claim), handler).await {
                Some(outcome) => self.end(name, claim, &record, outcome).await,
                None => Ok(()),
            }
        });
        if let Some(_turn) = turn
            && let Ok(ended) =
                shared.env.timeout(TURN_PER_ATTEMPT * record.charged_attempts(), &mut attempt).await
        {
            return ended;
        }
        attempt.await
    }

    async fn begin(&self, name: &str, claim: u64, turn: SuspectTurn) -> Result<BeginReply, RegisterError> {
        let now_ms = self.node.env().unix_ms();
        let values = self.shared().master.services[self.records.service.index].values.as_deref();
        let begin = Begin {
            claim,
            // The claim checks the due time again, because this node's replica may be stale.
            now_ms,
            // The claim expires, so that another owner takes over after a crash.
            until_ms: now_ms + CLAIM_TTL_MS,
            // The claim counts the attempt. A task that kills its node would otherwise be retried forever.
            attempts_max: self.attempts_max,
            shapes: values.filter(|values| !values.reads_any).map(|values| values.readable.clone()),
            turn,
        };
        self.records.alter(name, &begin).await
    }

    /// Extends the claim unless it is void, so that a slow run can't revive a cancelled task.
    async fn renew(&self, name: &str, claim: u64) -> Result<bool, RegisterError> {
        self.records.alter(name, &Renew { claim, until_ms: self.node.env().unix_ms() + CLAIM_TTL_MS }).await
    }

    /// Records the outcome unless the claim is void, so that a slow run can't delete its successor.
    async fn end(
        &self,
        name: &str,
        claim: u64,
        record: &Record,
        outcome: Result<Option<Record>, String>,
    ) -> Result<(), RegisterError> {
        let records = match outcome {
            Ok(None) => self.records.clone().frees_room(),
            _ => self.records.clone(),
        };
        let outcome = match outcome {
            Ok(next) => AttemptOutcome::Succeeded(next),
            Err(error) => {
                let retry_ms = retry_time(record, self.attempts_max, self.node.env().unix_ms(), claim);
                self.report_failure(name, record.attempts, &error, retry_ms.is_none());
                AttemptOutcome::Failed { error, retry_ms }
            }
        };

        let end = End { claim, outcome };
        retry(self.node.env(), || records.alter(name, &end)).await
    }

    fn report_failure(&self, name: &str, attempt: u32, error: &str, is_exhausted: bool) {
        tracing::warn!(task = self.kind, name, attempt, error, "an attempt at a task has failed");
        self.shared().metrics.task_failures.increment(1);

        if is_exhausted {
            tracing::error!(task = self.kind, name, "a task has used all its attempts: retry or cancel it");
            self.shared().metrics.tasks_exhausted.increment(1);
        }
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.records.service.shared
    }
}

fn handle<T: Task>(node: Cluster, record: Record, run: Run) -> BoxFuture<Result<Option<Record>, BoxError>> {
    Box::pin(async move {
        let task: T = record.task().ok_or("the task has another schema, which its conversion has refused")?;
        let Next::At(due_ms, next) = task.run(&node, &run).await? else { return Ok(None) };

        // A refusal would repeat work that is done. In its new shape, the next run waits for an upgraded owner.
        let next = Record::new(node.env(), &next, due_ms)?;
        Ok(Some(storable(&node.registers_named(T::NAME), &next).unwrap_or(next)))
    })
}
