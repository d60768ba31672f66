//! Finds the steps of a plan: compares the two backups, and checks each difference against the cluster.

use super::{
    RewindError,
    check::{StepCheck, check_steps},
    guards::BucketGuards,
    saved::{KeyFate, Step},
    window::{Window, Written},
    writer::PlanWriter,
};
use crate::{
    Cluster, KeyChange,
    compare::{BackupState, compare, s3_object, s3_row},
    directory::{DirectoryError, identity},
};
use bytes::Bytes;
use rondel_server::backup::{Row, s3::VersionRecord};
use rustc_hash::FxHashMap;

/// The rows that are held in memory while they are paired. A larger plan takes several passes over the backups.
const PAIRED_BYTES_MAX: usize = 256 << 20;
/// The memory of a row beyond its item.
const ROW_OVERHEAD_BYTES: usize = 200;

/// The [identity] of a row.
type RowId = [u8; 16];

/// The backups of one selection.
pub(super) struct WindowBackups<'a> {
    pub(super) target: BackupState<'a>,
    pub(super) present: BackupState<'a>,
    /// The targets of earlier plans within the window, newest first.
    pub(super) revisited: Vec<BackupState<'a>>,
}

/// The numbers of keys that a planner has met.
#[derive(Debug, Default)]
pub(super) struct KeyCounts {
    pub(super) compared: u64,
    pub(super) unchanged: u64,
    pub(super) unreadable: u64,
    /// The steps of keys that have no write time.
    pub(super) untimed: u64,
    /// The steps that the cluster could not check, and the last reason.
    pub(super) unchecked: u64,
    pub(super) why_unchecked: String,
    /// Whether a link carries any selected key that differs.
    pub(super) has_linked_keys: bool,
}

pub(super) struct Planner<'a> {
    pub(super) cluster: &'a Cluster<'a>,
    pub(super) writer: PlanWriter<'a>,
    /// Keys that were last written outside it stay.
    pub(super) window: Option<Window>,
    pub(super) revives_access: bool,
    pub(super) counts: KeyCounts,
}

impl Planner<'_> {
    /// Adds the keys of one selection to the plan.
    pub(super) async fn add(&mut self, backups: &WindowBackups<'_>) -> Result<(), RewindError> {
        let guards = BucketGuards::ask(self.cluster, &backups.target, self.revives_access).await?;
        let (keys, bytes) = self.find_changes(backups, &guards)?;

        let passes = bytes.div_ceil(PAIRED_BYTES_MAX) as u128;
        for pass in 0..passes {
            let is_due = |key: &RowId| u128::from_le_bytes(*key) % passes == pass && keys.contains_key(key);
            let mut steps = pair(rows_of(&backups.present, is_due)?, rows_of(&backups.target, is_due)?);

            let is_late = |[row, _]: &mut Step| keys[&identity(row)] == Written::AfterUnlessUndone;
            let late = Vec::from_iter(steps.extract_if(.., is_late));
            steps.extend(self.retain_undone(late).await?);

            let steps = self.withhold_access(steps)?;
            let changed = self.add_checked(steps, backups).await?;
            let changed = self.add_withheld(changed, &backups.target).await?;
            self.add_revisited(changed, backups).await?;
        }
        Ok(())
    }

    /// Returns the keys that may have changed in the window, and the memory that their rows take.
    fn find_changes(
        &mut self,
        backups: &WindowBackups<'_>,
        guards: &BucketGuards,
    ) -> Result<(FxHashMap<RowId, Written>, usize), DirectoryError> {
        let mut keys = FxHashMap::default();
        let mut bytes = 0;
        let mut saved = Ok(());

        let unchanged = compare(&backups.target, &backups.present, |row, change, row_bytes| {
            self.counts.compared += 1;
            self.counts.has_linked_keys |= row.is_in_ranges();

            let written = self.window.map_or(Written::Within, |window| window.place(row));
            let fate = match (written, guards.refusal(row)) {
                _ if change == KeyChange::Unreadable => {
                    self.counts.unreadable += 1;
                    KeyFate::Unreadable
                }
                (Written::Outside, _) => KeyFate::OutsideWindow,
                (_, Some(why)) => KeyFate::Refused(why.clone()),
                (Written::Doubtful(why), None) => KeyFate::Doubtful(why.into()),
                (Written::Within | Written::Untimed | Written::AfterUnlessUndone, None) => {
                    self.counts.untimed += u64::from(written == Written::Untimed);
                    keys.insert(identity(row), written);
                    bytes += row_bytes + ROW_OVERHEAD_BYTES;
                    return;
                }
            };
            if saved.is_ok() {
                saved = self.writer.put_kept(row, &fate);
            }
        })?;
        saved?;

        self.counts.compared += unchanged;
        self.counts.unchanged += unchanged;
        Ok((keys, bytes))
    }

    /// Returns the steps of the S3 objects that an undo has written after the window. Those of clients stay.
    async fn retain_undone(&mut self, steps: Vec<Step>) -> Result<Vec<Step>, RewindError> {
        // Without its version, a step is due only if a rewind has written the object.
        let without_version =
            |[from, to]: &Step| Ok([with_record(from, |it| it.serial = 0.into())?, to.clone()]);
        let probes = steps.iter().map(without_version).collect::<Result<Vec<Step>, DirectoryError>>()?;

        let mut undone = Vec::new();
        for (step, check) in steps.into_iter().zip(check_steps(self.cluster, &probes).await?) {
            match check {
                StepCheck::Due => undone.push(step),
                _ => self.writer.put_kept(&step[0], &KeyFate::OutsideWindow)?,
            }
        }
        Ok(undone)
    }

    /// Adds the S3 objects that an earlier plan has rewound but kept private. Returns the other targets.
    async fn add_withheld(
        &mut self,
        mut targets: Vec<Row>,
        backup: &BackupState<'_>,
    ) -> Result<Vec<Row>, RewindError> {
        let is_public = |row: &mut Row| row.s3_record().is_some_and(|record| record.is_public());
        let mut steps = Vec::new();
        for to in targets.extract_if(.., is_public) {
            steps.push([with_record(&to, |record| _ = record.narrow_acl_to(None))?, to]);
        }

        targets.extend(self.add_due(steps, [backup; 2]).await?);
        Ok(targets)
    }

    /// Adds the steps that are due, and returns the targets of the others.
    async fn add_due(
        &mut self,
        steps: Vec<Step>,
        backups: [&BackupState<'_>; 2],
    ) -> Result<Vec<Row>, RewindError> {
        let checks = check_steps(self.cluster, &steps).await?;
        let mut targets = Vec::new();
        for ([from, to], check) in steps.into_iter().zip(checks) {
            match check {
                StepCheck::Due => self.writer.put_step([from, to], backups)?,
                _ => targets.push(to),
            }
        }
        Ok(targets)
    }

    /// Keeps the steps from making S3 objects public, since an administrator may have withdrawn that access on purpose.
    fn withhold_access(&mut self, steps: Vec<Step>) -> Result<Vec<Step>, DirectoryError> {
        let mut narrowed = Vec::with_capacity(steps.len());
        for [from, mut to] in steps {
            let is_public = |row: &Row| row.s3_record().is_some_and(|record| record.is_public());
            if !self.revives_access && is_public(&to) && !is_public(&from) {
                to = with_record(&to, |record| _ = record.narrow_acl_to(None))?;
                self.writer.put_kept(&to, &KeyFate::StaysPrivate)?;
                if from.content(0).map(|content| content.mark())
                    == to.content(0).map(|content| content.mark())
                {
                    continue;
                }
            }
            narrowed.push([from, to]);
        }
        Ok(narrowed)
    }

    /// Adds the steps by the cluster's verdicts. Returns the targets of the keys that have changed since the window.
    async fn add_checked(
        &mut self,
        steps: Vec<Step>,
        backups: &WindowBackups<'_>,
    ) -> Result<Vec<Row>, RewindError> {
        let checks = check_steps(self.cluster, &steps).await?;
        let mut changed = Vec::new();
        for ([from, to], check) in steps.into_iter().zip(checks) {
            match check {
                StepCheck::Due => self.writer.put_step([from, to], [&backups.present, &backups.target])?,
                StepCheck::Reached => self.counts.unchanged += 1,
                StepCheck::Changed => changed.push(to),
                StepCheck::Refused(why) => self.writer.put_kept(&to, &KeyFate::Refused(why))?,
                StepCheck::Unknown(why) => {
                    self.counts.unchecked += 1;
                    self.counts.why_unchecked = why;
                    self.writer.put_step([from, to], [&backups.present, &backups.target])?;
                }
            }
        }
        Ok(changed)
    }

    /// Adds the keys that an earlier rewind has returned to a backup within the window. All others are conflicts.
    async fn add_revisited(
        &mut self,
        mut targets: Vec<Row>,
        backups: &WindowBackups<'_>,
    ) -> Result<(), RewindError> {
        for earlier in &backups.revisited {
            if targets.is_empty() {
                break;
            }
            let by_id = FxHashMap::from_iter(targets.drain(..).map(|row| (identity(&row), row)));
            let steps = pair(rows_of(earlier, |key| by_id.contains_key(key))?, by_id);
            targets = self.add_due(steps, [earlier, &backups.target]).await?;
        }
        Ok(targets.iter().try_for_each(|row| self.writer.put_kept(row, &KeyFate::Conflict))?)
    }
}

/// Returns the row of an S3 object with a changed record.
fn with_record(row: &Row, change: impl FnOnce(&mut VersionRecord)) -> Result<Row, DirectoryError> {
    let Some(((mut record, data), [_, bucket, _])) = s3_object(row).zip(row.names()) else {
        return Ok(row.clone());
    };
    change(&mut record);
    s3_row(&String::from_utf8_lossy(bucket), &record, data)
}

/// Returns some rows of a backup. They keep no buffer of their files alive.
fn rows_of(
    backup: &BackupState<'_>,
    is_wanted: impl Fn(&RowId) -> bool,
) -> Result<FxHashMap<RowId, Row>, DirectoryError> {
    let mut rows = FxHashMap::default();
    backup.visit(|row| {
        let id = identity(&row);
        if is_wanted(&id) {
            let [key, item] = [&row.row, &row.item].map(|bytes| Bytes::copy_from_slice(bytes));
            rows.insert(id, Row { holds: row.holds, row: key, item });
        }
        Ok::<_, DirectoryError>(())
    })?;
    Ok(rows)
}

/// Pairs the rows of each key. An empty item stands for a missing row.
fn pair(from: FxHashMap<RowId, Row>, mut to: FxHashMap<RowId, Row>) -> Vec<Step> {
    let absent = |row: &Row| Row { item: Bytes::new(), ..row.clone() };
    let mut steps = Vec::new();
    for (id, from) in from {
        let to = to.remove(&id).unwrap_or_else(|| absent(&from));
        steps.push([from, to]);
    }
    steps.extend(to.into_values().map(|to| [absent(&to), to]));

    // The writer begins a file at each change of kind.
    steps.sort_unstable_by(|[one, _], [other, _]| (one.holds, &one.row).cmp(&(other.holds, &other.row)));
    steps
}
