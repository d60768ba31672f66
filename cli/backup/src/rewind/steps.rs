//! Finds the steps of a plan: compares the two backups, and checks each difference against the cluster.

use super::{
    RewindError,
    check::{StepCheck, check_steps},
    saved::{KeyFate, Step},
    writer::PlanWriter,
};
use crate::{
    Cluster, KeyChange,
    compare::{BackupState, compare, s3_object, s3_row},
    directory::{DirectoryError, identity},
};
use bytes::Bytes;
use rondel_server::backup::Row;
use rustc_hash::{FxHashMap, FxHashSet};
use std::ops::RangeInclusive;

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
    /// Keys that were last written outside these times stay.
    pub(super) window_ms: Option<RangeInclusive<u64>>,
    pub(super) revives_access: bool,
    pub(super) counts: KeyCounts,
}

impl Planner<'_> {
    /// Adds the keys of one selection to the plan.
    pub(super) async fn add(&mut self, backups: &WindowBackups<'_>) -> Result<(), RewindError> {
        let (keys, bytes) = self.find_changes(backups)?;

        let passes = bytes.div_ceil(PAIRED_BYTES_MAX) as u128;
        for pass in 0..passes {
            let is_due = |key: &RowId| u128::from_le_bytes(*key) % passes == pass && keys.contains(key);
            let steps = pair(rows_of(&backups.present, is_due)?, rows_of(&backups.target, is_due)?);
            let steps = self.withhold_access(steps)?;
            let changed = self.add_checked(steps, backups).await?;
            self.add_revisited(changed, backups).await?;
        }
        Ok(())
    }

    /// Returns the keys that have changed in the window, and the memory that their rows take.
    fn find_changes(
        &mut self,
        backups: &WindowBackups<'_>,
    ) -> Result<(FxHashSet<RowId>, usize), DirectoryError> {
        let WindowBackups { target, present, .. } = backups;
        let rekeyed = present.tables_rekeyed_since(target);
        let mut keys = FxHashSet::default();
        let mut bytes = 0;
        let mut written = Ok(());

        let unchanged = compare(target, present, |row, change, row_bytes| {
            self.counts.compared += 1;
            self.counts.has_linked_keys |= row.is_in_ranges();

            // A change of tags, or the removal of a newer version, leaves an S3 object with its earlier time.
            let written_ms =
                row.written_ms().filter(|at_ms| !row.is_s3_key() || *at_ms >= target.chain[0].began_ms);
            let window = self.window_ms.as_ref();
            let fate = if change == KeyChange::Unreadable {
                self.counts.unreadable += 1;
                KeyFate::Unreadable
            } else if row.table_name().is_some_and(|table| rekeyed.contains(&table)) {
                KeyFate::Refused("the table has another primary key now; delete it, and restore it".into())
            } else if window.zip(written_ms).is_some_and(|(window, at_ms)| !window.contains(&at_ms)) {
                KeyFate::OutsideWindow
            } else {
                self.counts.untimed += u64::from(window.is_some() && written_ms.is_none());
                keys.insert(identity(row));
                bytes += row_bytes + ROW_OVERHEAD_BYTES;
                return;
            };
            if written.is_ok() {
                written = self.writer.put_kept(row, &fate);
            }
        })?;
        written?;

        self.counts.compared += unchanged;
        self.counts.unchanged += unchanged;
        Ok((keys, bytes))
    }

    /// Keeps the steps from making S3 objects public, since an administrator may have withdrawn that access on purpose.
    fn withhold_access(&mut self, steps: Vec<Step>) -> Result<Vec<Step>, DirectoryError> {
        let mut narrowed = Vec::with_capacity(steps.len());
        for [from, mut to] in steps {
            if !self.revives_access
                && let Some(((mut record, data), [_, bucket, _])) = s3_object(&to).zip(to.names())
                && record.narrow_acl_to(from.s3_record().as_ref())
            {
                to = s3_row(&String::from_utf8_lossy(bucket), &record, data)?;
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

            let checks = check_steps(self.cluster, &steps).await?;
            for ([from, to], check) in steps.into_iter().zip(checks) {
                match check {
                    StepCheck::Due => self.writer.put_step([from, to], [earlier, &backups.target])?,
                    _ => targets.push(to),
                }
            }
        }
        Ok(targets.iter().try_for_each(|row| self.writer.put_kept(row, &KeyFate::Conflict))?)
    }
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
