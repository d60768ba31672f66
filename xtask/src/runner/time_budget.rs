//! The time that each step of CI may take, from `xtask/seconds.toml`.
//!
//! Machines differ by a factor of two, so an excess of seconds is only marked in the report. A step without a
//! budget fails the run, so that nobody adds one unmeasured.

use anyhow::{Context, ensure};
use serde::Deserialize;
use std::{collections::BTreeMap, fs, time::Duration};
use xtask::cargo::root;

const FILE: &str = "xtask/seconds.toml";
/// Short steps vary by more than any percentage.
const TOLERANCE_MIN: Duration = Duration::from_secs(10);

#[derive(Clone, Default, Deserialize)]
pub(crate) struct TimeBudget {
    #[serde(flatten)]
    seconds: BTreeMap<String, u64>,
}

impl TimeBudget {
    pub(crate) fn load() -> anyhow::Result<Self> {
        let text = fs::read_to_string(root()?.join(FILE)).context(FILE)?;
        toml::from_str(&text).context(FILE)
    }

    pub(crate) fn check_covers<'a>(&self, steps: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
        let missing: Vec<&str> = steps.filter(|step| self.of(step).is_none()).collect();
        ensure!(
            missing.is_empty(),
            "add the measured seconds of these steps to {FILE}: {}",
            missing.join(", ")
        );
        Ok(())
    }

    /// Returns a step's budget. The replayed schedules share one entry, because the soak adds them.
    pub(super) fn of(&self, step: &str) -> Option<Duration> {
        let entry = if step.starts_with("replay-") { "replay" } else { step };
        self.seconds.get(entry).copied().map(Duration::from_secs)
    }

    /// Whether `cost` exceeds the step's budget by more than a quarter.
    pub(super) fn is_exceeded(&self, step: &str, cost: Duration) -> bool {
        self.of(step).is_some_and(|budget| cost > budget + TOLERANCE_MIN.max(budget / 4))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget() -> TimeBudget {
        toml::from_str("tests = 100\nreplay = 5").unwrap()
    }

    #[test]
    fn a_step_needs_a_budget_and_may_exceed_it_by_a_quarter() {
        let budget = budget();
        let is_exceeded = |seconds| budget.is_exceeded("tests", Duration::from_secs(seconds));
        assert_eq!([125, 126].map(is_exceeded), [false, true]);

        let error = budget.check_covers(["tests", "replay-pairs-7", "new"].into_iter()).unwrap_err();
        assert!(error.to_string().ends_with(": new"), "{error}");
    }
}
