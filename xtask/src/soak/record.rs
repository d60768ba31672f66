//! The record of the soak: its commit, and the last result of each step with the commit that gave it.

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct SoakRecord {
    /// The commit of the checkout. Empty before the first run.
    pub(super) commit: String,
    /// The step that the worker began last, until it has a result.
    pub(super) begun: Option<String>,
    /// The names of the steps of the commit, in their order.
    steps: Vec<String>,
    results: BTreeMap<String, StepResult>,
}

#[derive(Serialize, Deserialize)]
struct StepResult {
    verdict: Verdict,
    commit: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    Passed,
    Failed,
    NeedsInternet,
}

impl SoakRecord {
    pub(super) fn load(path: &Path) -> anyhow::Result<Self> {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            text => text.with_context(|| format!("cannot read {}", path.display()))?,
        };
        serde_json::from_str(&text)
            .with_context(|| format!("{} is damaged; `--restart` replaces it", path.display()))
    }

    /// Replaces the file atomically, so that a power cut costs one step at most.
    pub(super) fn save(&self, path: &Path) -> anyhow::Result<()> {
        let temporary = path.with_extension("new");
        let write = || -> io::Result<()> {
            let mut file = File::create(&temporary)?;
            file.write_all(&serde_json::to_vec_pretty(self)?)?;
            file.sync_all()?;
            fs::rename(&temporary, path)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    pub(super) fn plan(&mut self, steps: Vec<String>) {
        self.steps = steps;
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().map(String::as_str)
    }

    pub(super) fn set(&mut self, step: &str, verdict: Verdict) {
        self.results.insert(step.to_owned(), StepResult { verdict, commit: self.commit.clone() });
        self.begun = None;
    }

    /// Records that a step needs the internet, unless it has a result.
    pub(super) fn skip_offline(&mut self, step: &str) {
        if self.verdict(step).is_none() {
            self.set(step, Verdict::NeedsInternet);
        }
    }

    /// Returns the steps to run.
    ///
    /// A step that has failed on this commit runs only if `only` selects it. An unasked retry could hide a rare fault.
    pub(super) fn due(&self, only: Option<&str>) -> Vec<String> {
        let is_due = |step: &&str| match self.verdict(step) {
            Some(Verdict::Passed) => false,
            Some(Verdict::Failed) => only.is_some(),
            Some(Verdict::NeedsInternet) | None => true,
        };
        self.selected(only.unwrap_or_default()).filter(is_due).map(str::to_owned).collect()
    }

    /// Fails unless each step that begins with `prefix` has passed, or needs the internet.
    pub(super) fn check_complete(&self, prefix: &str) -> anyhow::Result<()> {
        let failed = self.with_verdict(prefix, Some(Verdict::Failed));
        let remaining = self.with_verdict(prefix, None);

        ensure!(self.selected(prefix).next().is_some(), "the soak has run no step; its output says why");
        ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
        ensure!(remaining.is_empty(), "{} steps remain: `cargo xtask soak` resumes", remaining.len());
        Ok(())
    }

    /// Returns a line for each step that begins with `prefix`.
    pub(super) fn table(&self, prefix: &str, is_running: bool) -> String {
        let line = |step: &str| format!("{step:<24} {}\n", self.describe(step, is_running));
        self.selected(prefix).map(line).collect()
    }

    pub(super) fn summary(&self) -> String {
        let count = |verdict| self.with_verdict("", verdict).len();
        format!(
            "on {}: {} passed, {} failed, {} not run without the internet, {} to do",
            short(&self.commit),
            count(Some(Verdict::Passed)),
            count(Some(Verdict::Failed)),
            count(Some(Verdict::NeedsInternet)),
            count(None),
        )
    }

    fn describe(&self, step: &str, is_running: bool) -> String {
        if is_running && self.begun.as_deref() == Some(step) {
            return "running".to_owned();
        }
        let Some(last) = self.results.get(step) else { return "to do".to_owned() };

        let again = if last.commit == self.commit { "" } else { "to do; " };
        match last.verdict {
            Verdict::Passed => format!("passed on {}", short(&last.commit)),
            Verdict::Failed => format!("{again}FAILED on {}", short(&last.commit)),
            Verdict::NeedsInternet => "not run: it needs the internet, and --online".to_owned(),
        }
    }

    /// Returns the step's result. A pass stands on later commits, or each fix would cost another whole soak.
    fn verdict(&self, step: &str) -> Option<Verdict> {
        let stands = |last: &&StepResult| last.verdict == Verdict::Passed || last.commit == self.commit;
        self.results.get(step).filter(stands).map(|last| last.verdict)
    }

    fn with_verdict<'a>(&'a self, prefix: &'a str, verdict: Option<Verdict>) -> Vec<&'a str> {
        self.selected(prefix).filter(|step| self.verdict(step) == verdict).collect()
    }

    fn selected<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        self.names().filter(move |step| step.starts_with(prefix))
    }
}

/// Abbreviates a commit's hash.
pub(super) fn short(commit: &str) -> &str {
    commit.get(..8).unwrap_or(commit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> SoakRecord {
        let mut record = SoakRecord { commit: "one".into(), ..SoakRecord::default() };
        record.plan(["good", "bad", "online", "new"].map(str::to_owned).into());
        record.set("good", Verdict::Passed);
        record.set("bad", Verdict::Failed);
        record.skip_offline("online");
        record
    }

    #[test]
    fn a_resumed_soak_repeats_a_failed_step_only_on_request() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("record.json");
        record().save(&path).unwrap();

        let resumed = SoakRecord::load(&path).unwrap();
        assert_eq!(resumed.due(None), ["online", "new"]);
        assert_eq!(resumed.due(Some("ba")), ["bad"]);
    }

    #[test]
    fn a_new_commit_repeats_the_failed_steps_and_keeps_the_passed_ones() {
        let record = SoakRecord { commit: "two".into(), ..record() };

        assert_eq!(record.due(None), ["bad", "online", "new"]);
        assert!(record.table("good", false).ends_with(" passed on one\n"));
        assert!(record.table("bad", false).ends_with(" to do; FAILED on one\n"));
        record.check_complete("good").unwrap();
        assert!(record.check_complete("bad").is_err());
    }

    #[test]
    fn a_soak_is_complete_only_without_failed_and_remaining_steps() {
        let mut record = record();
        assert_eq!(record.summary(), "on one: 1 passed, 1 failed, 1 not run without the internet, 1 to do");

        record.set("new", Verdict::Passed);
        record.skip_offline("bad");
        assert_eq!(record.check_complete("").unwrap_err().to_string(), "failed: bad");

        record.set("bad", Verdict::Passed);
        record.check_complete("").unwrap();
        assert!(SoakRecord::default().check_complete("").is_err());
    }

    #[test]
    fn the_step_of_a_killed_worker_is_not_shown_as_running() {
        let record = SoakRecord { begun: Some("new".into()), ..record() };

        assert!(record.table("new", true).ends_with(" running\n"));
        assert!(record.table("new", false).ends_with(" to do\n"));
    }
}
