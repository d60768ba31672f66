//! The pools of worker processes that run scripts.
//!
//! Jobs and hooks have separate pools, so that no job delays a write. A worker starts on first use, ends when it has been
//! idle for a minute, and is never used again after a failure.

use crate::{HookError, HookFailure, HookGuard, JobId, metrics::Metrics};
use futures_util::future::BoxFuture;
use metrics::Recorder;
use parking_lot::Mutex;
use rondel_core::env::Env;
use rondel_script::{Function, Request, Response};
use rondel_search::scheduler::{ClientId, Shares};
use std::{
    fmt, io,
    sync::{Arc, OnceLock, Weak},
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// The limits of the workers of jobs, and of those of hooks.
const OF_JOBS: Limits =
    Limits { workers: 8, budget: Duration::from_secs(5), patience: Duration::from_secs(55) };
const OF_HOOKS: Limits = Limits { workers: 4, budget: HOOK_BUDGET, patience: Duration::from_secs(10) };
/// The CPU time of one call of a hook.
pub(crate) const HOOK_BUDGET: Duration = Duration::from_millis(250);
/// The most failures of hooks that a node keeps for `rondel hook list`.
const HOOK_FAILURES_MAX: usize = 32;
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Calls that are repeated one by one end after this many bytes of results.
const REPEATED_BYTES_MAX: usize = 1 << 20;
/// How long a node reports a failure of its hooks or workers.
const TROUBLE_SHOWN_FOR: Duration = Duration::from_secs(600);

/// Starts workers. Only the binary can start processes, and simulations run a stand-in.
pub trait Launcher: Send + Sync + 'static {
    /// Starts a worker, with a low CPU priority if `is_background`.
    ///
    /// # Errors
    /// The operating system's.
    fn launch(&self, is_background: bool) -> io::Result<Box<dyn Worker>>;
}

/// A process that runs a [`rondel_script::Engine`]. Dropping it kills the process.
pub trait Worker: Send {
    /// Sends a request, and returns the response. An error says how the worker has died.
    fn exchange(&mut self, request: Request) -> BoxFuture<'_, io::Result<Response>>;
}

struct Limits {
    workers: usize,
    /// The CPU time of one call.
    budget: Duration,
    /// The real time after which a worker that has not responded is killed.
    patience: Duration,
}

/// Identifies a loaded function. Calls with the same scope may share a worker's state, and no others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Phase { job: u64, phase: u32 },
    Hook { script: blake3::Hash, bucket: blake3::Hash },
}

/// The holder of a fair share of a pool.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Tenant {
    Client(ClientId),
    Bucket([u8; 32]),
}

/// A function, and the circumstances in which it is called.
pub(crate) struct Invocation {
    scope: Scope,
    function: Arc<Function>,
    now_ms: u64,
}

impl Invocation {
    pub(crate) fn of_phase(job: u64, phase: u32, code: &[u8], arg: &str, now_ms: u64) -> Self {
        let function = Arc::new(Function { code: code.into(), arg: arg.into() });
        Self { scope: Scope::Phase { job, phase }, function, now_ms }
    }

    /// Each bucket has its own scope, so that a hook can't carry data from one to another.
    pub(crate) fn of_hook(script: blake3::Hash, bucket: &[u8], function: Arc<Function>, now_ms: u64) -> Self {
        Self { scope: Scope::Hook { script, bucket: blake3::hash(bucket) }, function, now_ms }
    }
}

#[derive(Debug)]
pub(crate) struct ScriptError {
    /// The index of the call that has failed, if one has.
    pub(crate) call: Option<usize>,
    pub(crate) why: String,
}

/// Runs the scripts of a node's jobs and hooks. Cheap to clone.
#[derive(Clone)]
pub struct Scripts(Arc<Inner>);

impl fmt::Debug for Scripts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Scripts").finish_non_exhaustive()
    }
}

struct Inner {
    env: Env,
    launcher: Option<Arc<dyn Launcher>>,
    metrics: Metrics,
    of_jobs: Pool,
    of_hooks: Pool,
    /// The workers that each job may still take.
    job_shares: Shares<u64>,
    trouble: Mutex<Option<(Instant, String)>>,
    /// Newest first.
    hook_failures: Mutex<Vec<(Instant, HookFailure)>>,
    hook_guard: OnceLock<Weak<dyn HookGuard>>,
}

struct Pool {
    limits: Limits,
    permits: Shares<Tenant>,
    idle: Mutex<Idle>,
}

#[derive(Default)]
struct Idle {
    /// Each worker with its scope and the end of its last call, oldest first.
    workers: Vec<(Box<dyn Worker>, Scope, Instant)>,
    is_swept: bool,
}

impl Pool {
    fn new(limits: Limits, workers_per_tenant: usize) -> Self {
        Self { permits: Shares::new(limits.workers, workers_per_tenant), limits, idle: Mutex::default() }
    }

    /// Takes an idle worker, and says whether it has the function loaded. The caller holds a permit.
    fn take(&self, scope: Scope) -> Option<(Box<dyn Worker>, bool)> {
        let workers = &mut self.idle.lock().workers;
        let loaded = workers.iter().rposition(|(_, loaded, _)| *loaded == scope);
        // Hooks alternate with every write, so each gets its own worker while there is room.
        let has_room =
            matches!(scope, Scope::Hook { .. }) && workers.len() <= self.permits.available_permits();
        let index = loaded.or((!has_room && !workers.is_empty()).then_some(0))?;
        Some((workers.remove(index).0, loaded.is_some()))
    }
}

impl Scripts {
    /// Returns the scripts of a node with this many job threads. Without a launcher, it refuses to run any.
    #[must_use]
    pub fn new(
        env: &Env,
        launcher: Option<Arc<dyn Launcher>>,
        threads: usize,
        recorder: &dyn Recorder,
    ) -> Self {
        Self::within(env, launcher, threads, u64::MAX, recorder)
    }

    /// As [`Scripts::new`], with no more workers than fit into half of a node's memory, but one each for jobs and hooks.
    #[must_use]
    pub fn within(
        env: &Env,
        launcher: Option<Arc<dyn Launcher>>,
        threads: usize,
        memory_bytes: u64,
        recorder: &dyn Recorder,
    ) -> Self {
        let affordable =
            usize::try_from(memory_bytes / 2).unwrap_or(usize::MAX) / rondel_script::MEMORY_BYTES_MAX;
        let hook_workers = (affordable / 3).clamp(1, OF_HOOKS.workers);
        let job_workers = affordable.saturating_sub(hook_workers).clamp(1, OF_JOBS.workers);
        let share = job_workers.div_ceil(2);

        Self(Arc::new(Inner {
            env: env.clone(),
            launcher,
            metrics: Metrics::new(recorder),
            hook_guard: OnceLock::new(),
            of_jobs: Pool::new(Limits { workers: job_workers, ..OF_JOBS }, threads.max(2).min(share)),
            of_hooks: Pool::new(Limits { workers: hook_workers, ..OF_HOOKS }, hook_workers),
            job_shares: Shares::new(Semaphore::MAX_PERMITS, threads.clamp(1, share)),
            trouble: Mutex::default(),
            hook_failures: Mutex::default(),
        }))
    }

    /// Subjects all hooks to a guard. Only the first call counts. The reference is weak because a guard reads through the
    /// client that runs the hooks, and no hook runs once the guard is dropped.
    pub fn guard_hooks(&self, guard: Weak<dyn HookGuard>) {
        self.0.hook_guard.get_or_init(|| guard);
    }

    pub(crate) fn hook_guard(&self) -> Result<Option<Arc<dyn HookGuard>>, HookError> {
        self.0.hook_guard.get().map(|guard| guard.upgrade().ok_or(HookError::Stopping)).transpose()
    }

    /// Returns the latest failure of a hook or of a worker's start, if it is recent.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        let trouble = self.0.trouble.lock().clone();
        trouble.filter(|(at, _)| self.0.env.now() < *at + TROUBLE_SHOWN_FOR).map(|(_, what)| what)
    }

    pub(crate) fn note_trouble(&self, what: String) {
        if self.trouble().is_none() {
            tracing::warn!(what, "a script has failed");
        }
        *self.0.trouble.lock() = Some((self.0.env.now(), what));
    }

    /// Returns the latest failure of each hook in each bucket within the last ten minutes, newest first.
    #[must_use]
    pub fn hook_failures(&self) -> Vec<HookFailure> {
        let mut failures = self.0.hook_failures.lock();
        failures.retain(|(at, _)| self.0.env.now() < *at + TROUBLE_SHOWN_FOR);
        failures.iter().map(|(_, failure)| failure.clone()).collect()
    }

    pub(crate) fn note_hook_failure(&self, failure: HookFailure) {
        let mut failures = self.0.hook_failures.lock();
        failures.retain(|(_, earlier)| earlier.bucket != failure.bucket || earlier.hook != failure.hook);
        failures.insert(0, (self.0.env.now(), failure));
        failures.truncate(HOOK_FAILURES_MAX);
    }

    pub(crate) fn env(&self) -> &Env {
        &self.0.env
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub(crate) fn launcher(&self) -> Result<&dyn Launcher, String> {
        self.0
            .launcher
            .as_deref()
            .ok_or_else(|| "a node runs no scripts: see the setting `scripts.enabled`".into())
    }

    /// Calls a function with each list of arguments, and returns the results of the first calls, at least one. Without
    /// calls, it only compiles the function.
    pub(crate) async fn call(
        &self,
        invocation: &Invocation,
        calls: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>, ScriptError> {
        let _job_share = match invocation.scope {
            Scope::Phase { job, .. } => Some(self.0.job_shares.acquire(job).await),
            Scope::Hook { .. } => None,
        };
        let (pool, tenant) = match invocation.scope {
            Scope::Phase { job, .. } => (&self.0.of_jobs, Tenant::Client(JobId(job).client())),
            Scope::Hook { bucket, .. } => (&self.0.of_hooks, Tenant::Bucket(bucket.into())),
        };
        let _permit = pool.permits.acquire(tenant).await;

        let failed = |first: usize, Response { results, error }: Response| match error {
            Some(why) => Err(ScriptError { call: (!calls.is_empty()).then_some(first + results.len()), why }),
            None => Ok(results),
        };
        if let Ok(response) = self.exchange(pool, invocation, &calls).await? {
            return failed(0, response);
        }
        // The worker has died. Repeating the calls one by one finds the culprit, or overcomes an accident.
        let (mut results, mut bytes) = (Vec::new(), 0);
        for index in 0..calls.len().max(1) {
            let response =
                self.exchange(pool, invocation, calls.get(index..=index).unwrap_or_default()).await?;
            let response = response.unwrap_or_else(|why| Response { results: Vec::new(), error: Some(why) });
            results.extend(failed(index, response)?);
            bytes += results.last().map_or(0, Vec::len);
            if bytes > REPEATED_BYTES_MAX {
                break;
            }
        }
        Ok(results)
    }

    /// Sends one request. The inner error says how the worker has died.
    async fn exchange(
        &self,
        pool: &Pool,
        Invocation { scope, function, now_ms }: &Invocation,
        calls: &[Vec<u8>],
    ) -> Result<Result<Response, String>, ScriptError> {
        let (mut worker, is_loaded) = match pool.take(*scope) {
            Some(idle) => idle,
            None => (self.launch(*scope).map_err(|why| ScriptError { call: None, why })?, false),
        };
        let (function, budget) = ((!is_loaded).then(|| Function::clone(function)), pool.limits.budget);
        let request = Request { function, now_ms: *now_ms, budget, calls: calls.to_vec() };
        let died = match self.0.env.timeout(pool.limits.patience, worker.exchange(request)).await {
            Ok(Ok(response)) => {
                if response.error.is_none() {
                    self.put_back(pool, worker, *scope);
                }
                return Ok(Ok(response));
            }
            Ok(Err(error)) => format!("the function's worker process has ended: {error}"),
            Err(_) => {
                format!("the function's worker process did not respond within {:?}", pool.limits.patience)
            }
        };
        self.0.metrics.workers_lost.increment(1);
        Ok(Err(died))
    }

    fn launch(&self, scope: Scope) -> Result<Box<dyn Worker>, String> {
        let worker = self.launcher()?.launch(matches!(scope, Scope::Phase { .. })).map_err(|error| {
            let why = format!("a node cannot start a worker process: {error}");
            self.note_trouble(why.clone());
            why
        })?;
        self.0.metrics.workers_started.increment(1);
        Ok(worker)
    }

    fn put_back(&self, pool: &Pool, worker: Box<dyn Worker>, scope: Scope) {
        let mut idle = pool.idle.lock();
        idle.workers.push((worker, scope, self.0.env.now()));
        if !std::mem::replace(&mut idle.is_swept, true) {
            self.0.env.spawn("script-workers", self.clone().sweep(matches!(scope, Scope::Hook { .. })));
        }
    }

    /// Ends a pool's idle workers, until it has none.
    async fn sweep(self, of_hooks: bool) {
        let (env, pool) = (&self.0.env, if of_hooks { &self.0.of_hooks } else { &self.0.of_jobs });
        loop {
            env.sleep(IDLE_MAX / 4).await;
            let mut idle = pool.idle.lock();
            idle.workers.retain(|(_, _, since)| env.now() < *since + IDLE_MAX);
            idle.is_swept = !idle.workers.is_empty();
            if !idle.is_swept {
                return;
            }
        }
    }
}
