//! The table of steps, durations and test counts that ends a run.

use super::TimeBudget;
use std::{
    fmt,
    path::PathBuf,
    time::{Duration, Instant},
};
use xtask::cargo::Stopped;

/// The outcomes of all steps that have run.
pub(crate) struct Report {
    began: Instant,
    outcomes: Vec<Outcome>,
    budget: TimeBudget,
}

/// How one step ended.
pub(super) struct Outcome {
    pub(super) name: String,
    pub(super) took: Duration,
    pub(super) cpu: Duration,
    /// Whichever of the two times counts against the budget.
    pub(super) cost: Duration,
    /// The number of tests that passed in the step.
    pub(super) passed: usize,
    pub(super) log: PathBuf,
    pub(super) result: anyhow::Result<()>,
}

impl Report {
    pub(super) fn new(began: Instant) -> Self {
        Self { began, outcomes: Vec::new(), budget: TimeBudget::default() }
    }

    pub(crate) fn compare_with(&mut self, budget: TimeBudget) {
        self.budget = budget;
    }

    /// Returns how long the step usually takes.
    pub(super) fn budget_of(&self, step: &str) -> Option<Duration> {
        self.budget.of(step)
    }

    pub(super) fn extend(&mut self, outcomes: Vec<Outcome>) {
        self.outcomes.extend(outcomes);
    }

    /// The names of the steps that failed.
    pub(crate) fn failed(&self) -> impl Iterator<Item = &str> {
        self.outcomes.iter().filter(|outcome| outcome.result.is_err()).map(|outcome| &*outcome.name)
    }

    /// Removes the last step from the report if its timeout killed it, and returns whether it did.
    pub(crate) fn discard_timed_out(&mut self) -> bool {
        let timed_out = |error: &anyhow::Error| matches!(error.downcast_ref(), Some(Stopped::TimedOut(_)));
        self.outcomes.pop_if(|outcome| outcome.result.as_ref().is_err_and(timed_out)).is_some()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "{:<24} {:>7} {:>7} {:>7} {:>6}", "step", "time", "CPU", "budget", "tests")?;
        for Outcome { name, took, cpu, cost, passed, result, .. } in &self.outcomes {
            let passed = if *passed > 0 { passed.to_string() } else { String::new() };
            let verdict = match result {
                Err(_) => "FAILED",
                Ok(()) if self.budget.is_exceeded(name, *cost) => "ok, but over budget",
                Ok(()) => "ok",
            };
            let budget = self.budget.of(name).map(minutes).unwrap_or_default();
            writeln!(
                out,
                "{name:<24} {:>7} {:>7} {budget:>7} {passed:>6}  {verdict}",
                minutes(*took),
                minutes(*cpu)
            )?;
        }
        write!(out, "{:<24} {:>7}", "wall clock", minutes(self.began.elapsed()))?;
        for Outcome { name, log, result, .. } in &self.outcomes {
            if let Err(error) = result {
                write!(out, "\n\n{name}: {error:#}\n  its output is in {}", log.display())?;
            }
        }
        Ok(())
    }
}

/// The sum of passed tests over all of libtest's summary lines in `output`.
pub(super) fn tests_passed(output: &str) -> usize {
    let count = |line: &str| -> Option<usize> {
        let (_, counts) = line.strip_prefix("test result: ")?.split_once(". ")?;
        counts.split_once(" passed")?.0.parse().ok()
    };
    output.lines().filter_map(count).sum()
}

pub(super) fn minutes(duration: Duration) -> String {
    format!("{}:{:02}", duration.as_secs() / 60, duration.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passed_tests_are_summed_over_all_executables() {
        let output = "test a ... ok\ntest result: ok. 12 passed; 0 failed; 1 ignored\n\
                      test result: FAILED. 3 passed; 1 failed\ntest result: ok. 0 passed; 0 failed\n";
        assert_eq!(tests_passed(output), 15);
    }
}
