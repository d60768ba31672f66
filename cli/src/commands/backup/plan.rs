//! Shows a saved plan.

use super::{errors::rewind_failure, selection::KeyList};
use crate::{commands::times::utc, output::Report};
use indicatif::HumanCount;
use rondel_backup::{KeyFate, PlanReport, SavedPlan};
use serde::Serialize;
use std::{
    io::{self, Write},
    path::Path,
};

/// The kinds of keys that a plan writes.
const WRITTEN: [&str; 3] = ["revert", "recreate", "delete"];
/// The kinds of keys that stay, with their labels.
const KEPT: [(&str, &str); 6] = [
    ("keep", "keep, as written outside the window"),
    ("conflicts", "keep, as written since the window"),
    ("refused", "keep, as refused"),
    ("doubtful", "keep, although they may be damaged"),
    ("private", "public in the backup, but stay private without --revive-access"),
    ("unreadable", "unreadable"),
];

#[derive(Serialize)]
pub(super) struct PlanOutput {
    plan: String,
    /// The backup with the state that is replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    to: String,
    cluster: String,
    cluster_id: String,
    selections: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    window_ms: Option<[u64; 2]>,
    unchanged: u64,
    #[serde(flatten)]
    pub(super) keys: KeyList,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// Whether the plan was made just now.
    #[serde(skip)]
    pub(super) is_new: bool,
    #[serde(skip)]
    scope: String,
}

impl PlanOutput {
    /// Reads the plan at `path`. With `names_all`, the report has all its keys.
    pub(super) fn read(plan: &SavedPlan<'_>, path: &Path, names_all: bool) -> anyhow::Result<Self> {
        let kinds = Vec::from_iter(WRITTEN.into_iter().chain(KEPT.map(|(kind, _)| kind)));
        let mut keys = KeyList::new(&kinds, names_all);
        let list = |names: [&[u8]; 3], fate| match fate {
            KeyFate::Revert => keys.add("revert", names, None),
            KeyFate::Recreate => keys.add("recreate", names, None),
            KeyFate::Delete => keys.add("delete", names, None),
            KeyFate::OutsideWindow => keys.add("keep", names, None),
            KeyFate::Conflict => keys.add("conflicts", names, None),
            KeyFate::Refused(why) => keys.add("refused", names, Some(&why)),
            KeyFate::Doubtful(why) => keys.add("doubtful", names, Some(&why)),
            KeyFate::StaysPrivate => keys.add("private", names, None),
            _ => keys.add("unreadable", names, None),
        };
        plan.visit_keys(list).map_err(rewind_failure)?;

        let scope = scope_of(plan.report());
        let PlanReport {
            target, present, cluster, lineage, selections, window_ms, unchanged, warnings, ..
        } = plan.report().clone();
        Ok(Self {
            plan: path.display().to_string(),
            from: present,
            to: target,
            cluster,
            cluster_id: lineage,
            selections,
            window_ms,
            unchanged,
            keys,
            warnings,
            is_new: false,
            scope,
        })
    }
}

/// Returns the lines that name a plan's cluster, selection and window.
pub(super) fn scope_of(plan: &PlanReport) -> String {
    let mut lines =
        vec![format!("  cluster: {} ({})", plan.cluster.escape_debug(), plan.lineage.escape_debug())];
    lines.extend(plan.selections.iter().map(|selection| format!("  selection: {selection}")));
    lines.extend(
        plan.window_ms
            .map(|[since_ms, until_ms]| format!("  window: {} to {}", utc(since_ms), utc(until_ms))),
    );
    lines.join("\n")
}

impl Report for PlanOutput {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let from = self.from.as_ref().map(|from| format!(" from {from}")).unwrap_or_default();
        writeln!(out, "the plan {} rewinds{from} to {}\n{}", self.plan, self.to, self.scope)?;

        WRITTEN.iter().try_for_each(|kind| self.keys.write(out, kind, kind))?;
        for (kind, label) in KEPT.into_iter().filter(|(kind, _)| self.keys.count(kind) > 0) {
            self.keys.write(out, kind, label)?;
        }
        writeln!(out, "  unchanged: {}", HumanCount(self.unchanged))?;
        self.warnings.iter().try_for_each(|warning| writeln!(out, "  warning: {warning}"))?;

        if WRITTEN.iter().all(|kind| self.keys.count(kind) == 0) {
            writeln!(out, "the plan changes no key")
        } else if self.is_new {
            writeln!(out, "no key has changed yet: run `rondel backup apply {}`", self.plan)
        } else {
            Ok(())
        }
    }
}
