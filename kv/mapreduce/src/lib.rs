//! Riak's MapReduce, and commit hooks that are stored scripts, on `rondel-kv`.
//!
//! The node that receives a [`Job`] coordinates it. Map and link phases are [pipes](rondel_core::pipe), and run on the
//! owners of their objects. Reduce phases run on the coordinator. JavaScript and WebAssembly run in the worker processes
//! of [`Scripts`]. A job's results are complete, or its stream ends with an error.
//!
//! On a node of 3 GiB or more, jobs and scripts need this much memory in the worst case. A smaller node runs fewer
//! workers.
//!
//! | what | memory of each | at once on a node |
//! |---|---|---|
//! | a job | its JSON, 40 MiB of key filters, and 32 MiB for each reduce phase | 16 run, and 64 wait |
//! | a computation | 100 MiB, or 500 MiB for the largest `reduce_sort` | `node.lanes` + 2, at least 4, for one client, and three times as many in all |
//! | a worker process | 128 MiB plus its input and result; on Linux at most 512 MiB | 8 for jobs, and 4 for hooks |

mod error;
mod hooks;
mod inputs;
mod job;
mod jobs;
mod json;
mod key_filter;
mod map;
mod metrics;
mod number;
mod object;
mod order;
mod permissions;
mod phases;
mod reduce;
mod scan;
mod script_bucket;
mod workers;

pub use error::JobError;
pub use hooks::{
    DurableHook, HookAdmission, HookError, HookFailure, HookGuard, HookResult, HookStage, SCRIPT_BUCKET,
    ScriptName, check_new_hooks, dry_run_hook, is_hook_failure, names_script,
};
pub use job::{JOB_BYTES_MAX, Job};
pub use jobs::{JobId, JobStatus, Jobs};
pub use script_bucket::{ScriptWriteError, check_script_write, is_script_bucket, is_script_key};
pub use workers::{Launcher, Scripts, Worker};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::ready,
    stream::{self, BoxStream},
};
use map::{MapRunner, MapStages};
use permissions::UsedPermissions;
use phases::Execution;
use rondel_access::{Denied, Permission};
use rondel_core::{Cluster, env::BoxFuture};
use rondel_kv::{Bucket, Client};
use rondel_search::{
    Search,
    scheduler::{ClientId, Scheduler},
};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// How often a job reports its progress, if it is asked to.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// The client for which a job runs.
pub trait Requester: Send + Sync + 'static {
    /// Returns the client's user name, or `None` for a guest.
    fn user(&self) -> Option<&str>;

    /// Returns a name for the client, such as a guest's address. Clients get fair shares of a node's jobs.
    fn client(&self) -> String;

    /// Checks that the client has all of these permissions on a bucket. A job asks again for each page.
    ///
    /// # Errors
    /// [`Denied`], which ends the job.
    fn may(&self, needs: &[Permission], bucket: &Bucket) -> Result<(), Denied>;

    /// Charges the client for a page of input keys. The default charges nothing.
    fn count_keys(&self, _keys: u64) {}

    /// Charges the client for values that a phase has read. The default charges nothing.
    fn count_bytes(&self, _bytes: u64) {}

    /// Waits until the node has capacity for the client's next page.
    fn turn(&self) -> BoxFuture;
}

/// An item of a job's stream.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// Some results of a phase that is kept.
    Results {
        /// The phase, counted from 0.
        phase: u32,
        /// A non-empty JSON array.
        values: Bytes,
    },
    /// A periodic report, if the job has asked for it.
    Progress(JobStatus),
}

/// Runs the jobs of a node. Cheap to clone.
#[derive(Clone)]
pub struct MapReduce {
    cluster: Cluster,
    client: Client,
    scripts: Scripts,
    stages: MapStages,
    jobs: Jobs,
    scheduler: Scheduler,
    search: Option<Search>,
}

impl MapReduce {
    /// Prepares a node to coordinate jobs, and to run the map phases of other nodes' jobs.
    #[must_use]
    pub fn new(cluster: &Cluster, client: Client, scripts: Scripts) -> Self {
        let scheduler = Scheduler::new(cluster.env(), cluster.job_threads().count());
        let stages = MapRunner::register(cluster, &scripts, &scheduler);
        let jobs = Jobs::new(cluster.env(), scripts.metrics().clone());
        Self { cluster: cluster.clone(), client, scripts, stages, jobs, scheduler, search: None }
    }

    /// Lets jobs take their inputs from a full-text search. By default such jobs are refused.
    #[must_use]
    pub fn with_search(self, search: Search) -> Self {
        // A client has one share for its jobs and searches together.
        let scheduler = search.scheduler().clone();
        let stages = MapRunner::register(&self.cluster, &self.scripts, &scheduler);
        Self { stages, scheduler, search: Some(search), ..self }
    }

    /// Returns the jobs that this node coordinates.
    #[must_use]
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Parses a job off the request threads. All callers count as one client of [`MapReduce::parse_as`].
    ///
    /// # Errors
    /// [`JobError::Invalid`].
    pub async fn parse(&self, json: Bytes) -> Result<Job, JobError> {
        self.parse_as("", json).await
    }

    /// Parses a job within the fair share of a [client](Requester::client). Dropping the future stops the work.
    ///
    /// # Errors
    /// [`JobError::Invalid`].
    pub async fn parse_as(&self, client: &str, json: Bytes) -> Result<Job, JobError> {
        self.scheduler.run(ClientId::of(client), move || Job::parse(&json)).await?
    }

    /// Starts a job. An error is the stream's last item, and means that results are missing. Dropping the stream
    /// cancels the job.
    ///
    /// # Errors
    /// [`JobError::Busy`].
    pub fn start(
        &self,
        job: Job,
        requester: Arc<dyn Requester>,
    ) -> Result<BoxStream<'static, Result<Event, JobError>>, JobError> {
        let (mut ticket, env) = (self.jobs.enter(&job, &*requester)?, self.cluster.env().clone());
        let (events, mut received) = mpsc::channel(1);
        let execution = Arc::new(Execution {
            node: self.clone(),
            permissions: UsedPermissions::new(requester.clone()),
            requester,
            id: ticket.id,
            now_ms: env.unix_ms(),
            progress: ticket.progress.clone(),
            events,
        });
        let outcome = self.cluster.job_threads().run(async move {
            let (timeout, reports) = (job.timeout, job.reports_progress);
            let (admitted, stopped) = ticket.signals();
            let work = async {
                admitted.await;
                let outcome = execution.clone().run(job).await;
                // An error may quote an object.
                if matches!(outcome, Err(JobError::Failed(_) | JobError::Invalid(_))) {
                    execution.permissions.recheck()?;
                }
                outcome
            };
            let outcome = tokio::select! {
                biased;
                () = stopped => Err(JobError::Stopped),
                () = env.sleep(timeout) => Err(JobError::Timeout(timeout)),
                outcome = work => outcome,
                never = report_progress(&execution), if reports => match never {},
            };
            ticket.finish(&outcome);
            outcome
        });
        let error = outcome.map(|outcome| outcome.unwrap_or_else(|lost| Err(lost.into())).err());
        let error = error.into_stream().filter_map(|error| ready(error.map(Err)));
        Ok(stream::poll_fn(move |cx| received.poll_recv(cx)).map(Ok).chain(error).boxed())
    }
}

async fn report_progress(execution: &Execution) -> Infallible {
    loop {
        execution.node.cluster.env().sleep(PROGRESS_EVERY).await;
        if let Some(status) = execution.node.jobs.status(execution.id) {
            // If the queue is full, the client has results to read and needs no report.
            drop(execution.events.try_send(Event::Progress(status)));
        }
    }
}
