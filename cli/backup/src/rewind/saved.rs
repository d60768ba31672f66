//! A saved plan: what it records beside its steps, and how it is read back.
//!
//! The rows of its manifest come in pairs: the content that a key must have, and then its target. The keys that stay are in
//! further files, each with its [`KeyFate`] in JSON.

use super::{PlannedChange, RewindError};
use crate::directory::{DataFile, Directory, DirectoryError, Manifest};
use rondel_server::backup::Row;
use serde::{Deserialize, Serialize};
use std::iter;

/// The content that a key must have, and its target.
pub(super) type Step = [Row; 2];

/// What a plan does with a key that differs from the target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum KeyFate {
    /// It gets its earlier content.
    Revert,
    /// It was deleted, and comes back.
    Recreate,
    /// It was created, and is deleted.
    Delete,
    /// It was last written outside the window, and stays.
    OutsideWindow,
    /// A backup could not read it, so it stays.
    Unreadable,
    /// It has been written since the window, and stays.
    Conflict,
    /// It stays, because the cluster would refuse the write for this reason.
    Refused(String),
    /// It was last written outside the window, and stays, but may have damage for this reason.
    Doubtful(String),
    /// The S3 object is public only in the target, and does not become public. Its other changes have an entry of their own.
    StaysPrivate,
}

/// The description of a plan.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PlanReport {
    /// The name of the backup that the keys return to.
    pub target: String,
    /// The name of the backup that ends the window. Plans of release 0.1.6 record none.
    pub present: Option<String>,
    /// The name of the cluster.
    pub cluster: String,
    /// The id of the cluster.
    pub lineage: String,
    /// The selected keys, as text.
    pub selections: Vec<String>,
    /// The start and the end of the window, in milliseconds since 1970.
    pub window_ms: Option<[u64; 2]>,
    /// The number of keys that the plan writes.
    pub steps: u64,
    /// The number of selected keys that need no change.
    pub unchanged: u64,
    /// Messages for the operator.
    pub warnings: Vec<String>,
}

/// The part of a settings file that makes it that of a plan.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PlanRecord {
    #[serde(flatten)]
    pub(super) report: PlanReport,
    /// The number of selected keys that a backup could not read.
    pub(super) unreadable: u64,
    /// The files of the keys that stay.
    #[serde(default)]
    pub(super) kept: Vec<DataFile>,
    /// The time at which the contents were compared. Values may expire later.
    #[serde(default)]
    pub(super) compared_ms: Option<u64>,
}

/// A plan that [`plan_rewind`](super::plan_rewind) has saved.
#[derive(Debug)]
pub struct SavedPlan<'a> {
    pub(super) directory: &'a Directory,
    pub(super) manifest: Manifest,
    pub(super) record: PlanRecord,
}

impl<'a> SavedPlan<'a> {
    /// Reads the description of the plan in a directory.
    ///
    /// # Errors
    /// [`RewindError::NotAPlan`], or the plan can't be read.
    pub fn open(directory: &'a Directory) -> Result<Self, RewindError> {
        let not_a_plan = || RewindError::NotAPlan(directory.path().to_owned());
        directory.check_keys()?;
        let manifest = directory.manifest(directory.names()?.first().ok_or_else(not_a_plan)?)?;
        let mut record = directory.settings_file(&manifest)?.plan.ok_or_else(not_a_plan)?;

        let report = &mut record.report;
        report.cluster.clone_from(&manifest.cluster);
        report.lineage.clone_from(&manifest.lineage);
        report.steps = manifest.files.iter().map(|file| file.rows).sum::<u64>() / 2;
        if report.present.is_none() {
            let warning = "release 0.1.6 has made this plan, and has compared no ACLs or locks of S3 objects. If it has \
                           also applied the plan, an undo keeps its consistent keys and S3 objects";
            report.warnings.push(warning.into());
        }
        Ok(Self { directory, manifest, record })
    }

    /// Returns its description.
    #[must_use]
    pub fn report(&self) -> &PlanReport {
        &self.record.report
    }

    /// Calls `on_key` with the bucket type, bucket and key of each key that differs from the target.
    ///
    /// # Errors
    /// The plan can't be read.
    pub fn visit_keys(&self, mut on_key: impl FnMut([&[u8]; 3], KeyFate)) -> Result<(), RewindError> {
        let compared_ms = self.record.compared_ms.unwrap_or(self.manifest.began_ms);
        for step in self.steps() {
            let step = step?;
            let fate = match step.each_ref().map(|row| row.content(compared_ms).is_some()) {
                [false, _] => KeyFate::Recreate,
                [_, false] => KeyFate::Delete,
                _ => KeyFate::Revert,
            };
            on_key(names_of(&step[0]), fate);
        }
        Ok(self.visit_kept(on_key)?)
    }

    pub(super) fn visit_kept(
        &self,
        mut on_key: impl FnMut([&[u8]; 3], KeyFate),
    ) -> Result<(), DirectoryError> {
        for row in self.directory.rows_of(&self.record.kept) {
            let row = row?;
            on_key(names_of(&row), serde_json::from_slice(&row.item)?);
        }
        Ok(())
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = Result<Step, DirectoryError>> {
        let mut rows = self.directory.rows_of(&self.manifest.files);
        iter::from_fn(move || {
            let from = rows.next()?;
            let to = rows.next().unwrap_or(Err(DirectoryError::TooFewRows));
            Some(from.and_then(|from| Ok([from, to?])))
        })
    }
}

impl KeyFate {
    /// Returns what [`plan_rewind`](super::plan_rewind) reports for it.
    pub(super) fn to_change(&self) -> Option<PlannedChange> {
        match self {
            Self::Revert => Some(PlannedChange::Revert),
            Self::Recreate => Some(PlannedChange::Recreate),
            Self::Delete => Some(PlannedChange::Delete),
            Self::OutsideWindow | Self::Conflict | Self::Refused(_) | Self::Doubtful(_) => {
                Some(PlannedChange::Keep)
            }
            Self::Unreadable => Some(PlannedChange::Unreadable),
            Self::StaysPrivate => None,
        }
    }
}

pub(super) fn names_of(row: &Row) -> [&[u8]; 3] {
    row.names().unwrap_or([&row.row, b"", b""])
}
