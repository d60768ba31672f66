//! Durable tasks that come due during each episode, and the check of their attempts.
//!
//! They are not a [`Workload`](super::workloads::Workload), because backups and links don't carry them.

use super::{
    Episode,
    site::{CheckResult, Site, eventually, failed},
};
use rondel_core::{
    Cluster,
    env::Rng,
    task::{Next, Run, Task},
    testing::nemesis::{FaultKind, Schedule},
    vnode::BoxError,
    wire,
};
use std::{cell::RefCell, collections::BTreeMap, sync::Arc, time::Duration};

const PROBES_PER_EPISODE: usize = 4;
/// Long enough for some runs to renew their claim.
const WORK_MS_MAX: u64 = 5_000;

thread_local! {
    /// The history of each task. A handler has no state of its own, and a simulation runs in one thread.
    static HISTORIES: RefCell<BTreeMap<String, History>> = RefCell::default();
}

#[wire]
pub(super) struct Probe {
    work_ms: u64,
    /// The number of attempts that fail on purpose.
    failures: u32,
}

#[derive(Debug, Default)]
struct History {
    attempts: Vec<Run>,
    successes: usize,
    /// Has a clone for each attempt in progress.
    running: Arc<()>,
    has_overlapped: bool,
    was_early: bool,
}

impl Task for Probe {
    const NAME: &'static str = "probes";

    async fn run(self, node: &Cluster, run: &Run) -> Result<Next<Self>, BoxError> {
        let _running = record(run, |history| {
            history.attempts.push(run.clone());
            history.has_overlapped |= Arc::strong_count(&history.running) > 1;
            history.was_early |= node.env().unix_ms() < run.due_ms;
            history.running.clone()
        });
        if run.attempt <= self.failures {
            return Err("a planned failure".into());
        }

        node.env().sleep(Duration::from_millis(self.work_ms)).await;
        record(run, |history| history.successes += 1);
        Ok(Next::Done)
    }
}

fn record<T>(run: &Run, change: impl FnOnce(&mut History) -> T) -> T {
    HISTORIES.with_borrow_mut(|all| change(all.entry(run.name.clone()).or_default()))
}

/// The tasks of the current episode.
pub(super) struct Probes {
    rng: Rng,
    names: Vec<String>,
    has_pause: bool,
    /// The sum of the episode's clock jumps.
    skew: Duration,
}

impl Probes {
    pub(super) fn new(rng: Rng) -> Self {
        HISTORIES.take();
        Self { rng, names: Vec::new(), has_pause: false, skew: Duration::ZERO }
    }

    /// Schedules tasks in a healthy cluster, for times at which the episode has its faults.
    pub(super) async fn schedule(&mut self, site: &Site, episode: Episode) -> CheckResult {
        self.names.clear();
        self.has_pause = false;
        self.skew = Duration::ZERO;
        let within_ms = match episode {
            _ if !site.run.scenario.has_registers => return Ok(()),
            // The run leaves this cluster behind.
            Episode::RestoreIntoNew | Episode::RestoreAndLink => return Ok(()),
            Episode::LoseMajority => 60_000,
            _ if is_faultless(episode) => 1_000,
            _ => 15_000,
        };

        let node = site.first_node().await?.cluster.clone();
        for _ in 0..PROBES_PER_EPISODE {
            let name = format!("{:x}", self.rng.u64());
            let probe = Probe { work_ms: self.rng.below(WORK_MS_MAX), failures: self.rng.chance(0.3).into() };
            let due_ms = node.env().unix_ms() + self.rng.below(within_ms);
            node.tasks().schedule(&name, &probe, due_ms).await.map_err(failed("scheduling a task"))?;
            self.names.push(name);
        }
        Ok(())
    }

    /// Notes the faults under which attempts may overlap.
    pub(super) fn expect(&mut self, faults: &Schedule) {
        for fault in &faults.0 {
            match fault.kind {
                FaultKind::Pause { .. } => self.has_pause = true,
                FaultKind::Clock { skew_ms, .. } => {
                    self.skew += Duration::from_millis(skew_ms.unsigned_abs())
                }
                _ => {}
            }
        }
    }

    /// Waits until the episode's tasks have ended, and checks their attempts.
    pub(super) async fn check(&self, site: &Site, episode: Episode) -> CheckResult {
        let control = &site.run.control;
        let tasks = site.first_node().await?.cluster.tasks::<Probe>();
        // A claim or backoff that was timed by a skewed clock ends that much later.
        let overdue_at = control.elapsed() + self.skew;

        for name in &self.names {
            let has_ended = async || match tasks.get(name).await.map_err(failed("reading a task"))? {
                None => Ok(()),
                Some(status) => Err(format!("a task does not end: {status:?}")),
            };
            while control.elapsed() < overdue_at && eventually(control, has_ended).await.is_err() {}
            eventually(control, has_ended).await?;

            let mut history = HISTORIES.with_borrow_mut(|all| all.remove(name)).unwrap_or_default();
            if let Some(problem) = self.violation(&mut history, episode) {
                return Err(format!("the task {name} {problem}: {history:?}"));
            }
        }

        match HISTORIES.take().into_values().find_map(|mut history| history.attempts.pop()) {
            Some(run) => Err(format!("a task runs again after its end: {run:?}")),
            None => Ok(()),
        }
    }

    fn violation(&self, history: &mut History, episode: Episode) -> Option<&'static str> {
        let is_skewed = !self.skew.is_zero();
        if is_skewed {
            // A claim can be taken over before its attempt has begun.
            history.attempts.sort_by_key(|run| run.token);
        }
        let holds = |rule: fn(&Run, &Run) -> bool| history.attempts.is_sorted_by(rule);

        let rules = [
            (history.successes > 0 || episode == Episode::LoseRange, "is lost"),
            (history.successes == 1 || !is_faultless(episode), "runs twice without a fault"),
            (!history.was_early || is_skewed, "runs early"),
            (!history.has_overlapped || is_skewed || self.has_pause, "runs twice at once"),
            (holds(|run, next| run.id == next.id), "changes its run id"),
            (holds(|run, next| run.token < next.token), "has a token that does not rise"),
            // The survivor of a lost majority has the task, but may lack its claims.
            (
                holds(|run, next| run.attempt < next.attempt) || episode == Episode::LoseMajority,
                "repeats an attempt",
            ),
        ];
        rules.into_iter().find_map(|(is_kept, problem)| (!is_kept).then_some(problem))
    }
}

/// Whether all nodes stay up and connected.
fn is_faultless(episode: Episode) -> bool {
    matches!(
        episode,
        Episode::ChangeRing | Episode::LoseChunk | Episode::RestoreInPlace | Episode::RefreshStaging
    )
}
