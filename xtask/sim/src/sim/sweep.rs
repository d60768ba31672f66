//! Runs many seeds, on one thread per CPU.

use super::{
    combined::{AttemptCounts, JudgedCounts, LatencyCounts, SweepReach, TimeCounts},
    pairs::Table,
    plan::Plan,
    run::{Report, run},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt, fs, io,
    panic::resume_unwind,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};
use xtask_history::Counts;

/// How often a sweep reports its progress.
const PROGRESS_EVERY: u64 = 50;

/// How far a sweep goes.
pub(super) struct Limits<'a> {
    pub(super) from: u64,
    pub(super) runs: u64,
    pub(super) seconds: Option<u64>,
    /// No new run starts after this many failures.
    pub(super) failures_max: usize,
    /// Turns a seed into a plan.
    pub(super) draw: &'a (dyn Fn(u64) -> anyhow::Result<Plan> + Sync),
}

/// A run and what it cost.
pub(super) struct TimedRun {
    pub(super) report: Report,
    cpu: Duration,
}

impl TimedRun {
    pub(super) fn summary(&self) -> String {
        let Self { report, cpu } = self;
        let (asked, done) = report.answers();
        format!(
            "{asked} operations, {done} of them done; {:.1} simulated seconds in {:.2} s of CPU: {:.0} a second",
            report.elapsed.as_secs_f64(),
            cpu.as_secs_f64(),
            report.elapsed.as_secs_f64() / cpu.as_secs_f64().max(1e-9),
        )
    }
}

/// The result of a sweep.
#[derive(Default)]
pub(super) struct SweepReport {
    pub(super) runs: u64,
    pub(super) failed: Vec<(Plan, Report)>,
    /// The trace of the last seed within the limits, if it has run.
    pub(super) last_trace_hash: Option<[u8; 32]>,
    /// The pairs of faults that were covered.
    pub(super) met: Table,
    pub(super) register_outcomes: Counts,
    pub(super) judged: JudgedCounts,
    pub(super) latency_counts: LatencyCounts,
    pub(super) time_counts: TimeCounts,
    pub(super) attempts: AttemptCounts,
    pub(super) reach: SweepReach,
    operations: usize,
    done: usize,
    cost: Cost,
    /// The CPU time of each seed.
    cpu_times: Vec<Duration>,
    /// By the number of nodes.
    costs: BTreeMap<u32, Cost>,
}

/// The cost of the simulation.
#[derive(Debug, Clone, Copy, Default)]
struct Cost {
    runs: u64,
    simulated: Duration,
    cpu: Duration,
}

impl Cost {
    fn add(&mut self, simulated: Duration, cpu: Duration) {
        self.runs += 1;
        self.simulated += simulated;
        self.cpu += cpu;
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (simulated, cpu) = (self.simulated.as_secs_f64(), self.cpu.as_secs_f64());
        write!(
            out,
            "{simulated:.0} simulated seconds in {cpu:.0} s of CPU: {:.0} a second",
            simulated / cpu.max(1e-9)
        )
    }
}

impl SweepReport {
    /// How many operations were judged in a second of CPU, and what the median seed took.
    pub(super) fn density(&self) -> String {
        let mut times = self.cpu_times.clone();
        times.sort();
        let median = times.get(times.len() / 2).copied().unwrap_or_default();
        let rate = self.operations as f64 / self.cost.cpu.as_secs_f64().max(1e-9);
        format!("{rate:.0} operations for each second of CPU; the median seed takes {median:.1?}")
    }

    /// What simulating took, for each size of cluster.
    pub(super) fn costs(&self) -> impl Iterator<Item = String> {
        self.costs.iter().map(|(nodes, cost)| format!("{} runs of {nodes} nodes: {cost}", cost.runs))
    }
}

impl fmt::Display for SweepReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runs, failed, operations, done, cost, .. } = self;
        write!(
            out,
            "{runs} runs, {} failed; {operations} operations, {done} of them done; {cost}",
            failed.len()
        )
    }
}

/// Runs a plan, and measures the CPU time of this thread.
pub(super) fn timed(plan: &Plan, log: Option<Box<dyn io::Write + Send>>) -> TimedRun {
    let before = cpu_time();
    let report = run(plan, log);
    TimedRun { report, cpu: cpu_time().saturating_sub(before) }
}

/// This thread's CPU time, or zero if the kernel does not report it.
fn cpu_time() -> Duration {
    let text = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = text.split_whitespace().next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.unwrap_or_default())
}

/// Runs seed after seed.
pub(super) fn sweep(
    limits: &Limits<'_>,
    progress: &(dyn Fn(&SweepReport) + Sync),
) -> anyhow::Result<SweepReport> {
    #[expect(clippy::disallowed_methods, reason = "a sweep is bounded in real time")]
    let began = Instant::now();
    let (next, swept) = (AtomicU64::new(0), Mutex::new(SweepReport::default()));
    let go_on = || {
        let failures = swept.lock().failed.len();
        let in_time = limits.seconds.is_none_or(|seconds| began.elapsed().as_secs() < seconds);
        failures < limits.failures_max && in_time
    };
    let work = || {
        while go_on() {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= limits.runs {
                break;
            }
            let plan = (limits.draw)(limits.from.wrapping_add(index))?;
            let timed = timed(&plan, None);
            let mut swept = swept.lock();
            if index + 1 == limits.runs {
                swept.last_trace_hash = Some(timed.report.trace_hash);
            }
            swept.add(plan, timed);
            if swept.runs.is_multiple_of(PROGRESS_EVERY) {
                progress(&swept);
            }
        }
        anyhow::Ok(())
    };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|_| scope.spawn(work)));
        workers.into_iter().try_for_each(|worker| worker.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    let mut swept = swept.into_inner();
    swept.failed.sort_by_key(|(plan, _)| plan.seed);
    Ok(swept)
}

impl SweepReport {
    fn add(&mut self, plan: Plan, TimedRun { report, cpu }: TimedRun) {
        self.runs += 1;
        self.met.add(report.course.met.iter().copied());
        self.judged.merge(&report.course.judged);
        self.latency_counts.merge(&report.course.latency_counts);
        self.time_counts.merge(&report.course.time_counts);
        self.attempts += report.course.attempts;
        self.register_outcomes += report.course.register_outcomes;
        let (asked, done) = report.answers();
        (self.operations, self.done) = (self.operations + asked, self.done + done);
        self.reach.add(plan.seed, &report.course.reach);
        self.cost.add(report.elapsed, cpu);
        self.cpu_times.push(cpu);
        self.costs.entry(plan.shape.nodes).or_default().add(report.elapsed, cpu);
        if !report.violations.is_empty() {
            self.failed.push((plan, report));
        }
    }
}
