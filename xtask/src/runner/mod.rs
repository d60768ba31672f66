//! Runs the steps of a tier of checks, and reports how long each one took.
//!
//! A stage has three lanes that run side by side. The foreground and parallel lanes have the tests, which often wait for real
//! processes. The background lane has work that only computes, at the lowest priority, so it uses the idle CPU time.
//! A failed step does not stop the others, and no step is retried.

mod console;
mod report;
mod time_budget;

pub(crate) use report::Report;
pub(crate) use time_budget::TimeBudget;

use anyhow::{Context, ensure};
use console::Console;
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike as _,
};
use report::{Outcome, tests_passed};
use std::{
    cell::{Cell, RefCell},
    fs::{self, File},
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;
use xtask::{
    cargo::{Stopped, show, target_dir, wait_within},
    ends::Ends,
};

/// Pause between two reads of the running steps' logs.
const PRINT_INTERVAL: Duration = Duration::from_millis(100);

/// With less free space than this, a failed step is blamed on the disk. The linker reports it as a "bus error".
const SPARE_BYTES: u64 = 1 << 30;

/// One command of a tier.
pub(crate) struct Step {
    name: String,
    command: Command,
    lane: StepLane,
    tests: TestCount,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StepLane {
    Foreground,
    /// A second lane at normal priority.
    Parallel,
    Background,
}

/// How many tests a step must pass. A filter that matches nothing would otherwise succeed.
#[derive(Clone, Copy)]
pub(crate) enum TestCount {
    /// The step is not a test run.
    Unchecked,
    AtLeastOne,
    Exactly(usize),
}

impl Step {
    pub(crate) fn new(name: impl Into<String>, command: Command) -> Self {
        Self { name: name.into(), command, lane: StepLane::Foreground, tests: TestCount::Unchecked }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn expecting(self, tests: TestCount) -> Self {
        Self { tests, ..self }
    }

    /// Runs the step beside the foreground lane, at the same priority.
    pub(crate) fn in_parallel(self) -> Self {
        Self { lane: StepLane::Parallel, ..self }
    }

    /// Moves the step to the background lane.
    pub(crate) fn in_background(self) -> Self {
        let mut command = Command::new("nice");
        command.args(["-n", "19"]).arg(self.command.get_program()).args(self.command.get_args());
        for (name, value) in self.command.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if let Some(dir) = self.command.get_current_dir() {
            command.current_dir(dir);
        }
        Self { command, lane: StepLane::Background, ..self }
    }
}

/// Runs stages, and collects the outcomes of their steps.
pub(crate) struct Runner {
    runtime: Runtime,
    logs: PathBuf,
    report: Report,
    /// The CPU time of the child processes that had ended when a stage last began or a step last ended.
    counted_cpu: Cell<Duration>,
    /// The number of the next step and of all steps, once they are known.
    position: Cell<Option<(usize, usize)>>,
}

impl Runner {
    /// A runner that keeps each step's output in `target/logs/STEP.log`.
    pub(crate) fn new() -> anyhow::Result<Self> {
        Self::with_logs_in(target_dir()?.join("logs"))
    }

    pub(crate) fn with_logs_in(logs: PathBuf) -> anyhow::Result<Self> {
        fs::create_dir_all(&logs).with_context(|| format!("cannot make {}", logs.display()))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(Self {
            runtime,
            logs,
            report: Report::new(now()),
            counted_cpu: Cell::default(),
            position: Cell::default(),
        })
    }

    /// Runs all stages, also after a failure, and numbers their steps.
    pub(crate) fn run_all(&mut self, stages: Vec<Vec<Step>>, timeout: Duration) -> anyhow::Result<()> {
        self.position.set(Some((1, stages.iter().map(Vec::len).sum())));
        for steps in stages {
            self.stage(steps, timeout)?;
        }
        Ok(())
    }

    /// Runs the steps of each lane in order, and kills a step that exceeds `timeout`. Returns whether all passed.
    ///
    /// # Errors
    /// A signal has interrupted the run, or a log cannot be written.
    pub(crate) fn stage(&mut self, steps: Vec<Step>, timeout: Duration) -> anyhow::Result<bool> {
        let (foreground, others): (_, Vec<_>) =
            steps.into_iter().partition(|step| step.lane == StepLane::Foreground);
        let (parallel, background) = others.into_iter().partition(|step| step.lane == StepLane::Parallel);

        self.take_cpu_time()?;
        let console = RefCell::new(Console::new(now()));
        let (foreground, parallel, background) = self.runtime.block_on(async {
            let lanes = async {
                tokio::join!(
                    self.lane(foreground, timeout, &console),
                    self.lane(parallel, timeout, &console),
                    self.lane(background, timeout, &console)
                )
            };
            tokio::select! {
                outcomes = lanes => outcomes,
                never = print_continuously(&console) => match never {},
            }
        });
        console.borrow_mut().print_new_output(now());
        let outcomes: Vec<Outcome> = foreground?.into_iter().chain(parallel?).chain(background?).collect();
        let passed = outcomes.iter().all(|outcome| outcome.result.is_ok());
        self.report.extend(outcomes);
        Ok(passed)
    }

    pub(crate) fn report(&mut self) -> &mut Report {
        &mut self.report
    }

    async fn lane(
        &self,
        steps: Vec<Step>,
        timeout: Duration,
        console: &RefCell<Console>,
    ) -> anyhow::Result<Vec<Outcome>> {
        let mut ends = Ends::listen()?;
        let mut outcomes = Vec::new();
        for Step { name, mut command, tests, lane } in steps {
            let log = self.logs.join(format!("{name}.log"));
            let file = File::create(&log).with_context(|| format!("cannot write {}", log.display()))?;
            command.stdout(file.try_clone()?).stderr(file);
            let began = now();
            let heading = format!("\n=== {}\n$ {}\n", self.next_title(&name), show(&command));
            console.borrow_mut().begin(&name, heading, File::open(&log)?, began);
            let result = wait_within(command, timeout, &mut ends).await;
            let cpu = self.take_cpu_time()?;
            console.borrow_mut().end(&name);
            if result.as_ref().is_err_and(|error| error.downcast_ref() == Some(&Stopped::Interrupted)) {
                return Err(anyhow::Error::new(Stopped::Interrupted).context(format!("step `{name}`")));
            }
            let passed = tests_passed(&String::from_utf8_lossy(&fs::read(&log)?));
            let result =
                result.and_then(|()| tests.check(passed)).map_err(|error| self.blame_a_full_disk(error));

            // A background step waits for the foreground, so only its CPU time is its own.
            let took = began.elapsed();
            let cost = if lane == StepLane::Background { cpu } else { took };
            outcomes.push(Outcome { name, took, cpu, cost, passed, log, result });
        }
        Ok(outcomes)
    }

    /// Counts a step as begun, and returns its name with its number and its usual duration.
    fn next_title(&self, step: &str) -> String {
        let mut title = step.to_owned();
        if let Some((number, count)) = self.position.get() {
            title += &format!(", step {number} of {count}");
            self.position.set(Some((number + 1, count)));
        }
        if let Some(usual) = self.report.budget_of(step) {
            title += &format!(", about {}", report::minutes(usual));
        }
        title
    }

    /// Returns the CPU time of the processes that were reaped since the last call. The lanes share a thread, so right
    /// after a step, these are exactly the step's processes.
    fn take_cpu_time(&self) -> anyhow::Result<Duration> {
        let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
        let micros = (usage.user_time() + usage.system_time()).num_microseconds();
        let total = Duration::from_micros(micros.try_into()?);
        Ok(total.saturating_sub(self.counted_cpu.replace(total)))
    }

    fn blame_a_full_disk(&self, error: anyhow::Error) -> anyhow::Error {
        match fs4::available_space(&self.logs) {
            Ok(free) if free < SPARE_BYTES => error.context(format!(
                "the disk of {} has only {} MB left",
                self.logs.display(),
                free / 1_000_000
            )),
            _ => error,
        }
    }
}

impl TestCount {
    fn check(self, passed: usize) -> anyhow::Result<()> {
        match self {
            Self::Unchecked => {}
            Self::AtLeastOne => ensure!(passed > 0, "the command matched no test"),
            Self::Exactly(named) => {
                ensure!(passed == named, "the step names {named} tests, but {passed} ran")
            }
        }
        Ok(())
    }
}

#[expect(clippy::disallowed_methods, reason = "a development task runs in real time")]
async fn print_continuously(console: &RefCell<Console>) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(PRINT_INTERVAL).await;
        console.borrow_mut().print_new_output(now());
    }
}

#[expect(clippy::disallowed_methods, reason = "a development task runs in real time")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_mins(10);

    /// Runs shell scripts as one stage in an empty folder. Returns the names of the failed steps, and the report.
    fn run(
        steps: impl FnOnce(&dyn Fn(&str, &str) -> Step) -> Vec<Step>,
        timeout: Duration,
    ) -> (Vec<String>, String) {
        let folder = tempfile::tempdir().unwrap();
        let script = |name: &str, script: &str| {
            let mut command = Command::new("sh");
            command.args(["-c", script]).current_dir(folder.path()).env("GREETING", "hello");
            Step::new(name, command)
        };
        let mut runner = Runner::with_logs_in(folder.path().join("logs")).unwrap();
        let passed = runner.stage(steps(&script), timeout).unwrap();
        let failed: Vec<String> = runner.report().failed().map(str::to_owned).collect();
        assert_eq!(passed, failed.is_empty());
        (failed, runner.report().to_string())
    }

    #[test]
    fn a_failed_step_is_reported_and_the_next_one_still_runs() {
        let (failed, report) = run(|step| vec![step("first", "exit 3"), step("second", "exit 4")], LONG);
        assert_eq!(failed, ["first", "second"]);
        assert!(report.contains("exit status: 3") && report.contains("first.log"), "{report}");
    }

    #[test]
    fn the_lanes_run_side_by_side_with_the_step_s_environment() {
        let waits = "touch began; until test -e hello; do sleep 0.01; done";
        let relays = "until test -e began; do sleep 0.01; done; touch relayed; until test -e hello; do sleep 0.01; done";
        let answers = "until test -e relayed; do sleep 0.01; done; touch \"$GREETING\"";
        let (failed, _) = run(
            |step| {
                vec![
                    step("waits", waits),
                    step("relays", relays).in_parallel(),
                    step("answers", answers).in_background(),
                ]
            },
            LONG,
        );
        assert_eq!(failed, [""; 0]);
    }

    #[test]
    fn a_test_step_fails_if_its_filter_matches_no_test() {
        let (failed, report) = run(|step| vec![step("none", "true").expecting(TestCount::AtLeastOne)], LONG);
        assert_eq!(failed, ["none"]);
        assert!(report.contains("matched no test"), "{report}");
        assert!(TestCount::Exactly(2).check(1).is_err() && TestCount::Exactly(2).check(2).is_ok());
    }

    #[test]
    fn a_step_that_hangs_fails_with_a_timeout() {
        let (failed, report) = run(|step| vec![step("hangs", "sleep 600")], Duration::from_millis(50));
        assert_eq!(failed, ["hangs"]);
        assert!(report.contains("timed out"), "{report}");
    }
}
