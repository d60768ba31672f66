//! Durable tasks that come due during each episode, and the check of their attempts.
//!
//! They are not a [`Workload`](super::workloads::Workload), because backups and links don't carry them.
//!
//! A task may be lost only with all its replicas, and may succeed twice only if a fault can have kept its node from
//! recording the first success. Its attempts share a run id and get rising tokens. They may overlap only while a node
//! is paused or a clock is wrong, and start early only while a clock is wrong.

use super::{
    Episode,
    disturbances::Disturbance,
    site::{CheckResult, DETECTION, Site, eventually, failed},
};
use crate::sim::combined::swarm::DataKind;
use rondel_core::{
    Cluster,
    env::Rng,
    task::{Next, Run, Task},
    testing::Control,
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
    /// The simulator, by whose time the handlers record events.
    static CONTROL: RefCell<Option<Control>> = RefCell::default();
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
    /// When attempts have succeeded.
    successes: Vec<Duration>,
    /// Has a clone for each attempt in progress.
    running: Arc<()>,
    /// When an attempt began during another.
    overlaps: Vec<Duration>,
    /// When an attempt began before the task was due, by the time of its node.
    early_starts: Vec<Duration>,
}

impl Task for Probe {
    const NAME: &'static str = "probes";

    async fn run(self, node: &Cluster, run: &Run) -> Result<Next<Self>, BoxError> {
        let _running = record(run, |history, now| {
            history.attempts.push(run.clone());
            if Arc::strong_count(&history.running) > 1 {
                history.overlaps.push(now);
            }
            if node.env().unix_ms() < run.due_ms {
                history.early_starts.push(now);
            }
            history.running.clone()
        });
        if run.attempt <= self.failures {
            return Err("a planned failure".into());
        }

        node.env().sleep(Duration::from_millis(self.work_ms)).await;
        record(run, |history, now| history.successes.push(now));
        Ok(Next::Done)
    }
}

fn record<T>(run: &Run, change: impl FnOnce(&mut History, Duration) -> T) -> T {
    let now = CONTROL.with_borrow(|control| control.as_ref().map(Control::elapsed)).unwrap_or_default();
    HISTORIES.with_borrow_mut(|all| change(all.entry(run.name.clone()).or_default(), now))
}

/// The tasks of the current episode.
pub(super) struct Probes {
    rng: Rng,
    names: Vec<String>,
    /// The sum of the episode's clock jumps.
    skew: Duration,
}

impl Probes {
    pub(super) fn new(control: Control) -> Self {
        let rng = control.rng("tasks");
        HISTORIES.take();
        CONTROL.set(Some(control));
        Self { rng, names: Vec::new(), skew: Duration::ZERO }
    }

    /// Schedules tasks in a healthy cluster, for times at which the episode has its faults.
    pub(super) async fn schedule(&mut self, site: &Site, episode: Episode) -> CheckResult {
        self.names.clear();
        self.skew = Duration::ZERO;
        let within_ms = match episode {
            _ if !site.run.scenario.has(DataKind::Tasks) => return Ok(()),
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

    /// Notes that a clock jumps by `skew` in this episode.
    pub(super) fn expect_skew(&mut self, skew: Duration) {
        self.skew += skew;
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
            if let Some(problem) = self.violation(site, name, &mut history, episode) {
                return Err(format!("the task {name} {problem}: {history:?}"));
            }
        }

        match HISTORIES.take().into_values().find_map(|mut history| history.attempts.pop()) {
            Some(run) => Err(format!("a task runs again after its end: {run:?}")),
            None => Ok(()),
        }
    }

    fn violation(
        &self,
        site: &Site,
        name: &str,
        history: &mut History,
        episode: Episode,
    ) -> Option<&'static str> {
        if !self.skew.is_zero() {
            // A claim can be taken over before its attempt has begun.
            history.attempts.sort_by_key(|run| run.token);
        }
        let holds = |rule: fn(&Run, &Run) -> bool| history.attempts.is_sorted_by(rule);

        let is_harmed = site.is_harmed(Probe::NAME, name.as_bytes());
        let has_wrong_clock = |at: &Duration| site.run.was_disturbed(Disturbance::WrongClock, *at..=*at);
        let has_pause = |at: &Duration| site.run.was_disturbed(Disturbance::Pause, *at..=*at);
        // Only a fault can keep a node from recording a success.
        let may_be_unrecorded = |at: &Duration| {
            let period = at.saturating_sub(DETECTION)..=*at + DETECTION;
            has_subtle_faults(episode)
                || !is_faultless(episode) && site.run.was_disturbed(Disturbance::Outage, period)
        };

        let rules = [
            (!history.successes.is_empty() || is_harmed && episode == Episode::LoseRange, "is lost"),
            (history.successes.iter().rev().skip(1).all(may_be_unrecorded), "runs twice without a fault"),
            (history.early_starts.iter().all(has_wrong_clock), "runs early"),
            (history.overlaps.iter().all(|at| has_wrong_clock(at) || has_pause(at)), "runs twice at once"),
            (holds(|run, next| run.id == next.id), "changes its run id"),
            (holds(|run, next| run.token < next.token), "has a token that does not rise"),
            // The survivor of a lost majority has the task, but may lack its claims.
            (
                holds(|run, next| run.attempt < next.attempt)
                    || is_harmed && episode == Episode::LoseMajority,
                "repeats an attempt",
            ),
        ];
        rules.into_iter().find_map(|(is_kept, problem)| (!is_kept).then_some(problem))
    }
}

impl Drop for Probes {
    fn drop(&mut self) {
        CONTROL.take();
    }
}

/// Whether writes may fail while all members serve and are connected, because of their disks, workers or lost majorities.
fn has_subtle_faults(episode: Episode) -> bool {
    use Episode::*;
    matches!(
        episode,
        Swarm | UpgradeApplication | HangDisk | CorruptBlocks | LoseRange | LoseMajority | Recover
    )
}

/// Whether all nodes stay up and connected.
fn is_faultless(episode: Episode) -> bool {
    matches!(episode, Episode::LoseChunk | Episode::RestoreInPlace | Episode::RefreshStaging)
}
