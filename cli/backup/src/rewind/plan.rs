//! Plans a rewind. It changes nothing in the cluster.

use super::{PlanRecord, RewindError};
use crate::{
    Cluster, KeyChange, Moment, Selection, choose,
    cluster::SETTINGS_PATH,
    compare::{BackupState, compare, gap_warnings, nothing_selected, s3_object, s3_row},
    directory::{
        Directory, DirectoryError, Extent, FORMAT_CHANGES, Manifest, Packs, RowWriter, S3Writer,
        SettingsFile, date_of, identity, name_at,
    },
};
use bytes::Bytes;
use rondel_admin::api::backup::Members;
use rondel_server::backup::{Row, Settings};
use rustc_hash::{FxHashMap, FxHashSet};
use std::{collections::BTreeSet, io::Read as _, time::Duration};

/// The rows that are held in memory while they are paired. A larger plan takes several passes over the backups.
const PAIRED_BYTES_MAX: usize = 256 << 20;
/// The memory of a row beyond its item.
const ROW_OVERHEAD_BYTES: usize = 200;
/// A target that is this much older than the requested time gets a warning.
const EARLY_TARGET_S: u64 = 60;
const CHUNK_BYTES: u64 = 1 << 20;

/// What to rewind.
#[derive(Debug, Clone)]
#[expect(clippy::exhaustive_structs, reason = "a caller must decide on each field")]
pub struct RewindRequest {
    /// The keys. It must name a bucket or a bucket type.
    pub selection: Selection,
    /// The state to return to.
    pub to: Moment,
    /// The name of the backup with the state to replace: a new one, or the [first after the window](first_backup_after).
    pub present: String,
    /// The end of the window, in milliseconds since 1970. Objects that were last written outside the window then stay.
    pub until_ms: Option<u64>,
}

/// What a plan does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::exhaustive_enums, reason = "a report must account for every key")]
pub enum PlannedChange {
    /// It gets its earlier content.
    Revert,
    /// It was deleted, and comes back.
    Recreate,
    /// It was created, and is deleted.
    Delete,
    /// It differs, but was last written outside the window, and stays.
    Keep,
    /// A backup could not read it, so it stays.
    Unreadable,
}

/// The result of [`plan_rewind`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PlanReport {
    /// The name of the backup that the keys return to.
    pub target: String,
    /// The number of selected keys that need no change.
    pub unchanged: u64,
    /// Messages for the operator.
    pub warnings: Vec<String>,
}

/// Returns the name of the first backup that has every write up to a moment.
///
/// # Errors
/// The directory can't be listed.
pub fn first_backup_after(directory: &Directory, until: &Moment) -> Result<Option<String>, DirectoryError> {
    let is_after = |name: &String| match until {
        Moment::Backup(until) => date_of(name) >= date_of(until),
        Moment::Time(until_ms) => *date_of(name) > *name_at(*until_ms),
    };
    Ok(directory.names()?.into_iter().find(is_after))
}

/// Saves a plan in the empty directory `plan`, which must come from [`Directory::open_or_create`]. Calls `on_key` with the
/// bucket type, bucket and key of each key that differs.
///
/// # Errors
/// [`RewindError`], also if the target lacks the selected bucket or type entirely.
pub async fn plan_rewind(
    directory: &Directory,
    cluster: &Cluster<'_>,
    request: &RewindRequest,
    plan: &Directory,
    mut on_key: impl FnMut([&[u8]; 3], PlannedChange),
) -> Result<PlanReport, RewindError> {
    if !plan.names()?.is_empty() {
        return Err(RewindError::PlanExists(plan.path().to_owned()));
    }
    let chosen = choose(directory, Some(&request.to))?;
    let target = BackupState::open(directory, chosen.name, &request.selection)?;
    let present = BackupState::open(directory, request.present.clone(), &request.selection)?;
    check_window(&target, &present)?;

    let settings: Settings = cluster.get(SETTINGS_PATH).await?;
    let Members { members, away } = cluster.members(Duration::ZERO).await?;
    if present.chain[0].lineage != settings.lineage && present.chain[0].members.is_disjoint(&members) {
        return Err(RewindError::OtherCluster(present.name));
    }

    let since_ms = match request.to {
        Moment::Time(to_ms) => to_ms,
        Moment::Backup(_) => 0,
    };
    let mut keys = FxHashSet::default();
    let mut bytes = 0;
    let mut unreadable = 0;
    let mut untimed = 0;
    let mut differing = 0;
    let unchanged = compare(&target, &present, |row, change, row_bytes| {
        let window = request.until_ms.map(|until_ms| since_ms..=until_ms);
        let is_outside = window.zip(row.written_ms()).is_some_and(|(window, at_ms)| !window.contains(&at_ms));
        let planned = match change {
            KeyChange::Unreadable => PlannedChange::Unreadable,
            _ if is_outside => PlannedChange::Keep,
            KeyChange::Added => PlannedChange::Delete,
            KeyChange::Changed => PlannedChange::Revert,
            KeyChange::Removed => PlannedChange::Recreate,
        };
        if planned < PlannedChange::Keep {
            keys.insert(identity(row));
            bytes += row_bytes + ROW_OVERHEAD_BYTES;
            untimed += u64::from(request.until_ms.is_some() && row.written_ms().is_none());
        }
        differing += 1;
        unreadable += u64::from(planned == PlannedChange::Unreadable);
        on_key(row.names().unwrap_or([&row.row, b"", b""]), planned);
    })?;

    if target.options.key.is_some() && unchanged + differing == 0 {
        return Err(nothing_selected(&target).into());
    }

    let mut writer = PlanWriter::new(plan)?;
    let passes = bytes.div_ceil(PAIRED_BYTES_MAX) as u128;
    for pass in 0..passes {
        let is_due = |key: &[u8; 16]| u128::from_le_bytes(*key) % passes == pass && keys.contains(key);
        writer.put_pairs([&present, &target], is_due)?;
    }
    writer.commit(PlanRecord { target: target.name.clone(), unreadable }, settings, members)?;

    let window_s = present.chain[0].began_ms.saturating_sub(target.chain[0].began_ms).div_ceil(1000);
    let wider = format!(
        "keys without a write time: {untimed}. The plan undoes all their changes in the {window_s} s between the two \
         backups, also those before --to and after --until"
    );
    let early_s = since_ms.saturating_sub(target.chain[0].began_ms) / 1000;
    let early = format!(
        "the target began {early_s} s before --to: the keys in the plan also lose their changes of that time"
    );
    let cautions = [
        (early_s >= EARLY_TARGET_S, &*early),
        (untimed > 0, &*wider),
        (!away.is_empty(), "some nodes are down: writes that only they hold need another rewind"),
        (present.chain[0].synced_ms.is_some(), "a link lags: writes that arrive later need another rewind"),
        (!target.chain[0].is_of_same_cluster(&present.chain[0]), "the target is a backup of another cluster"),
    ];
    let cautions =
        cautions.into_iter().filter(|(applies, _)| *applies).map(|(_, caution)| caution.to_owned());
    let warnings =
        chosen.warning.into_iter().chain(gap_warnings([&target, &present])).chain(cautions).collect();
    Ok(PlanReport { target: target.name, unchanged, warnings })
}

fn check_window(target: &BackupState<'_>, present: &BackupState<'_>) -> Result<(), RewindError> {
    if target.options.selected_type().is_none() {
        return Err(RewindError::NoSelection);
    }
    if target.name >= present.name {
        return Err(RewindError::EmptyWindow { target: target.name.clone(), present: present.name.clone() });
    }
    // A misspelt name or a wrong time must not plan the deletion of everything.
    if !target.has_selected_bucket()? {
        return Err(nothing_selected(target).into());
    }
    Ok(())
}

struct PlanWriter<'a> {
    plan: &'a Directory,
    rows: RowWriter<'a>,
    s3: S3Writer<'a>,
    /// The packs of the backups whose hashes are known to be right.
    checked: BTreeSet<String>,
}

impl<'a> PlanWriter<'a> {
    fn new(plan: &'a Directory) -> Result<Self, DirectoryError> {
        Ok(Self {
            plan,
            rows: RowWriter::new(plan),
            s3: S3Writer::new(plan, 0, false)?,
            checked: BTreeSet::new(),
        })
    }

    /// Writes the present row and the target of each key that `is_due`. An empty item stands for a missing row.
    fn put_pairs(
        &mut self,
        [present, target]: [&BackupState<'_>; 2],
        is_due: impl Fn(&[u8; 16]) -> bool,
    ) -> Result<(), DirectoryError> {
        let mut targets = FxHashMap::default();
        target.visit(|row| {
            let key = identity(&row);
            if is_due(&key) {
                targets.insert(key, self.own_copy(target, &row)?);
            }
            Ok::<_, DirectoryError>(())
        })?;

        let absent = |row: &Row| Row { item: Bytes::new(), ..row.clone() };
        present.visit(|row| {
            let key = identity(&row);
            if !is_due(&key) {
                return Ok(());
            }
            let from = self.own_copy(present, &row)?;
            let to = targets.remove(&key).unwrap_or_else(|| absent(&from));
            [from, to].into_iter().try_for_each(|row| self.rows.put(row))
        })?;

        // The writer begins a file at each change of kind.
        let mut rest: Vec<Row> = targets.into_values().collect();
        rest.sort_unstable_by(|one, other| (one.holds, &one.row).cmp(&(other.holds, &other.row)));
        rest.into_iter().flat_map(|to| [absent(&to), to]).try_for_each(|row| self.rows.put(row))
    }

    /// Returns a row that keeps no buffer of its file alive. The data of an S3 object is copied into the plan.
    fn own_copy(&mut self, backup: &BackupState<'_>, row: &Row) -> Result<Row, DirectoryError> {
        let Some(((record, data), [_, bucket, _])) = s3_object(row).zip(row.names()) else {
            return Ok(Row {
                holds: row.holds,
                row: Bytes::copy_from_slice(&row.row),
                item: Bytes::copy_from_slice(&row.item),
            });
        };

        let mut packs = Packs::new(backup.directory, &backup.chain);
        for pack in packs.holding(data)?.filter(|pack| self.checked.insert(pack.name.clone())) {
            backup.directory.check_hash(&pack.name)?;
        }

        let offset = self.s3.offset();
        let mut source = packs.open(data)?;
        let mut chunk = Vec::new();
        while source.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
            self.s3.put_data(&chunk)?;
            chunk.clear();
        }
        s3_row(&String::from_utf8_lossy(bucket), &record, Extent { offset, bytes: self.s3.offset() - offset })
    }

    fn commit(
        self,
        record: PlanRecord,
        settings: Settings,
        members: BTreeSet<String>,
    ) -> Result<(), DirectoryError> {
        // A plan has no use for users and their password hashes.
        let settings = Settings { sets: Vec::new(), ..settings };
        let manifest = Manifest {
            format: FORMAT_CHANGES,
            cluster: settings.cluster.clone(),
            lineage: settings.lineage.clone(),
            began_ms: settings.now_ms,
            synced_ms: None,
            after: None,
            members,
            away: None,
            settings: self.plan.put_settings(&SettingsFile { plan: Some(record), ..settings.into() })?,
            files: self.rows.finish()?,
            gaps: Vec::new(),
            highest_token: None,
            s3: Some(self.s3.finish()?),
            skipped: BTreeSet::new(),
        };
        self.plan.commit(&name_at(manifest.began_ms), &manifest)
    }
}
