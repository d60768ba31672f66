//! Plans a rewind. It changes nothing in the cluster.

use super::{
    RewindError,
    saved::{PlanRecord, PlanReport, SavedPlan},
    steps::{KeyCounts, Planner, WindowBackups},
    window::Window,
    writer::PlanWriter,
};
use crate::{
    ChosenBackup, Cluster, Moment, Selection, choose,
    cluster::SETTINGS_PATH,
    compare::{BackupState, gap_warnings, nothing_selected},
    create::own_origin,
    directory::{Directory, DirectoryError, Manifest, Mark, date_of, name_at},
};
use rondel_admin::api::backup::Members;
use rondel_server::backup::Settings;
use std::{collections::BTreeSet, iter, time::Duration};

/// A target that is this much older than the requested time gets a warning.
const EARLY_TARGET_S: u64 = 60;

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

/// The further options of [`plan_rewind_with`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct PlanOptions<'a> {
    /// Further keys to rewind. No key may be in two selections that differ in more than their spelling.
    pub more_selections: Vec<Selection>,
    /// Makes the S3 objects public again that were so in the target.
    pub revive_access: bool,
    /// The directory that has [`RewindRequest::present`], if it is not that of the target.
    pub present_directory: Option<&'a Directory>,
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
    /// It differs, but stays: it was last written outside the window, or the cluster would refuse it.
    Keep,
    /// A backup could not read it, so it stays.
    Unreadable,
}

/// Returns the name of the first backup that has every write up to a moment.
///
/// # Errors
/// The directory can't be listed.
pub fn first_backup_after(directory: &Directory, until: &Moment) -> Result<Option<String>, DirectoryError> {
    let is_after = |name: &String| match until {
        Moment::Backup(until) => date_of(name) >= date_of(until),
        Moment::Named(until) => name == until,
        // A name has no fraction of a second.
        Moment::Time(until_ms) if *date_of(name) == *name_at(*until_ms) => {
            directory.manifest(name).is_ok_and(|manifest| manifest.began_ms >= *until_ms)
        }
        Moment::Time(until_ms) => *date_of(name) > *name_at(*until_ms),
    };
    Ok(directory.names()?.into_iter().find(is_after))
}

/// Checks what it can of a rewind before the backup of the present state exists, and changes nothing. Returns whether that
/// backup may go into `directory`, which is so if its newest backup is of this cluster.
///
/// # Errors
/// As [`plan_rewind`].
pub async fn check_rewind(
    directory: &Directory,
    cluster: &Cluster<'_>,
    selections: &[Selection],
    to: &Moment,
) -> Result<bool, RewindError> {
    let target = choose_target(directory, to)?;
    let live = LiveCluster::ask(cluster).await?;
    let is_own = live.has_newest_of(directory)?;

    let saved = directory.manifest(&target.name)?;
    if !is_own && !live.is_origin_of(&saved) {
        let restored_from = own_origin(cluster).await?.map(|own| own.restored_from).unwrap_or_default();
        if !restored_from.contains(&saved.lineage) {
            return Err(RewindError::OtherCluster(target.name));
        }
    }

    open_targets(directory, &target.name, selections)?;
    Ok(is_own)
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
    let saved = plan_rewind_with(directory, cluster, request, &PlanOptions::default(), plan).await?;
    saved.visit_keys(|names, fate| fate.to_change().into_iter().for_each(|change| on_key(names, change)))?;
    Ok(saved.record.report)
}

/// As [`plan_rewind`], with further options. The result tells what the plan does with each key, and why.
///
/// # Errors
/// As [`plan_rewind`].
pub async fn plan_rewind_with<'a>(
    directory: &Directory,
    cluster: &Cluster<'_>,
    request: &RewindRequest,
    options: &PlanOptions<'_>,
    plan: &'a Directory,
) -> Result<SavedPlan<'a>, RewindError> {
    if !plan.names()?.is_empty() {
        return Err(RewindError::PlanExists(plan.path().to_owned()));
    }
    let chosen = choose_target(directory, &request.to)?;
    let windows = open_windows(directory, &chosen.name, request, options)?;
    let [target, present] = [&windows[0].target, &windows[0].present].map(|backup| &backup.chain[0]);
    if chosen.name >= request.present && target.began_ms >= present.began_ms {
        return Err(RewindError::EmptyWindow { target: chosen.name, present: request.present.clone() });
    }

    let live = LiveCluster::ask(cluster).await?;
    if !live.is_origin_of(present) {
        return Err(RewindError::OtherCluster(request.present.clone()));
    }

    let since_ms = if let Moment::Time(to_ms) = request.to { Some(to_ms) } else { None };
    let mut planner = Planner {
        cluster,
        writer: PlanWriter::new(plan)?,
        window: request.until_ms.map(|until_ms| Window {
            target_ms: target.began_ms,
            since_ms: since_ms.unwrap_or(0),
            until_ms,
        }),
        revives_access: options.revive_access,
        counts: KeyCounts::default(),
    };
    for backups in &windows {
        planner.add(backups).await?;
    }
    let Planner { writer, counts, .. } = planner;
    if counts.compared == 0 && windows[0].target.selection.names_keys() {
        return Err(nothing_selected(&windows[0].target).into());
    }

    let window_ms =
        [since_ms.unwrap_or(target.began_ms), request.until_ms.unwrap_or(u64::MAX).min(present.began_ms)];
    let mut warnings = Vec::from_iter(chosen.warning);
    warnings.extend(warnings_of_backups(&windows)?);
    warnings.extend(warnings_of_plan(&windows[0], window_ms, &counts, &live));

    // A later plan with a wider window must recognize the contents that this one writes.
    if live.has_newest_of(directory)? && directory.mark(Mark::RewoundTo, &chosen.name).is_err() {
        warnings
            .push("the backup directory can't record this plan: undo it before you widen its window".into());
    }

    let report = PlanReport {
        target: chosen.name,
        present: Some(request.present.clone()),
        selections: windows.iter().map(|backups| backups.target.describe_selection()).collect(),
        window_ms: Some(window_ms),
        unchanged: counts.unchanged,
        warnings,
        ..PlanReport::default()
    };
    let compared_ms = Some(target.began_ms.max(present.began_ms));
    let record = PlanRecord { report, unreadable: counts.unreadable, kept: Vec::new(), compared_ms };
    writer.commit(record, live.settings, live.members.members)?;
    SavedPlan::open(plan)
}

/// What a cluster says of itself.
pub(super) struct LiveCluster {
    pub(super) settings: Settings,
    members: Members,
}

impl LiveCluster {
    pub(super) async fn ask(cluster: &Cluster<'_>) -> Result<Self, RewindError> {
        let settings = cluster.get(SETTINGS_PATH).await?;
        Ok(Self { settings, members: cluster.members(Duration::ZERO).await? })
    }

    /// Whether a backup or plan was made of this cluster.
    pub(super) fn is_origin_of(&self, saved: &Manifest) -> bool {
        saved.lineage == self.settings.lineage || !saved.members.is_disjoint(&self.members.members)
    }

    fn has_newest_of(&self, directory: &Directory) -> Result<bool, DirectoryError> {
        Ok(directory.readable_manifests()?.next().is_some_and(|(_, newest)| self.is_origin_of(&newest)))
    }
}

/// A rewind deletes keys, so no older backup may stand in for a name.
fn choose_target(directory: &Directory, to: &Moment) -> Result<ChosenBackup, RewindError> {
    let to = match to {
        Moment::Backup(name) => &Moment::Named(name.clone()),
        other => other,
    };
    Ok(choose(directory, Some(to))?)
}

/// Opens the target once for each distinct selection.
fn open_targets<'a>(
    directory: &'a Directory,
    name: &str,
    selections: &[Selection],
) -> Result<Vec<BackupState<'a>>, RewindError> {
    let mut targets = Vec::new();
    let mut described = BTreeSet::new();
    for selection in selections {
        let target = BackupState::open_resolved(directory, name.to_owned(), selection)?;
        if target.options.selected_type().is_none() {
            return Err(RewindError::NoSelection);
        }
        if target.selection.prefix.is_some() && target.selects_tables() {
            return Err(RewindError::PrefixOfTable);
        }
        // A misspelt name or a wrong time must not plan the deletion of everything.
        if !target.has_selected_bucket()? {
            return Err(nothing_selected(&target).into());
        }

        if described.insert(target.describe_selection()) {
            targets.push(target);
        }
    }
    Ok(targets)
}

fn open_windows<'a>(
    directory: &'a Directory,
    target: &str,
    request: &RewindRequest,
    options: &PlanOptions<'a>,
) -> Result<Vec<WindowBackups<'a>>, RewindError> {
    let mut revisited = directory.marked(Mark::RewoundTo).map_err(DirectoryError::Io)?;
    revisited.retain(|name| **name > *target && *name < request.present && directory.contains(name));

    let selections = Vec::from_iter(iter::once(&request.selection).chain(&options.more_selections).cloned());
    let mut windows = Vec::new();
    for target in open_targets(directory, target, &selections)? {
        let open = |directory, name: &String| BackupState::open(directory, name.clone(), &target.selection);
        let present = open(options.present_directory.unwrap_or(directory), &request.present)?;
        let revisited = revisited.iter().rev().filter_map(|name| open(directory, name).ok()).collect();
        windows.push(WindowBackups { target, present, revisited });
    }
    Ok(windows)
}

fn warnings_of_backups(windows: &[WindowBackups<'_>]) -> Result<Vec<String>, DirectoryError> {
    let mut warnings = Vec::new();
    let mut versions = 0;
    for WindowBackups { target, present, .. } in windows {
        warnings.extend(gap_warnings([target, present]));
        versions += present.count_versions_gone_since(target)?;
    }

    if versions > 0 {
        warnings.push(format!(
            "S3 versions that were deleted for good: {versions}. A rewind returns only each key's current object, and \
             `rondel backup restore` brings back the versions"
        ));
    }
    Ok(warnings)
}

fn warnings_of_plan(
    backups: &WindowBackups<'_>,
    [since_ms, until_ms]: [u64; 2],
    counts: &KeyCounts,
    live: &LiveCluster,
) -> Vec<String> {
    let [target, present] = [&backups.target, &backups.present].map(|backup| &backup.chain[0]);
    let mut warnings = Vec::new();

    let early_s = since_ms.saturating_sub(target.began_ms) / 1000;
    if early_s >= EARLY_TARGET_S {
        warnings.push(format!(
            "the target began {early_s} s before --to: the keys in the plan also lose their changes of that time"
        ));
    }
    if counts.untimed > 0 {
        let window_s = present.began_ms.saturating_sub(target.began_ms).div_ceil(1000);
        warnings.push(format!(
            "keys without a write time: {}. The plan undoes all their changes in the {window_s} s between the two \
             backups, also those before --to and after --until",
            counts.untimed
        ));
    }
    if counts.unchecked > 0 {
        let KeyCounts { unchecked, why_unchecked, .. } = counts;
        warnings.push(format!(
            "keys that the cluster could not check, and may keep: {unchecked}; {why_unchecked}"
        ));
    }

    let unknown = (backups.target.selection.keys.len() as u64).saturating_sub(counts.compared);
    if unknown > 0 {
        warnings.push(format!("listed keys that neither backup has: {unknown}"));
    }
    if !live.members.away.is_empty() {
        warnings.push("some nodes are down: writes that only they hold need another rewind".into());
    }

    let lag_s = present.synced_ms.map_or(0, |synced_ms| until_ms.saturating_sub(synced_ms) / 1000);
    if counts.has_linked_keys && lag_s > 0 {
        warnings.push(format!(
            "a link has not delivered the window's last {lag_s} s: writes that arrive later need another rewind"
        ));
    }
    if !target.is_of_same_cluster(present) {
        warnings.push("the target is a backup of another cluster".into());
    }
    warnings
}
