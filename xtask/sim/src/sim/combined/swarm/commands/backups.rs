//! Backups, restores and rewinds while clients write, through the code of `rondel backup`.

use super::overwrite::{KeyOutcome, Overwrite};
use crate::sim::combined::{
    client::Client,
    disturbances::Disturbance,
    ledger::{Key, Semantics, Versions},
    site::{CheckResult, eventually, failed},
    swarm::{DataKind, Evidence, Knob, operator::Operator, oracles::Oracle, plan::Step},
    workloads::{KEYS, Profile, Reading, Workload, parse_key, s3},
};
use rondel_backup::{
    ApplyEvent, CreateOptions, Directory, Moment, PlannedChange, RestoreError, RestoreOptions, RewindError,
    RewindRequest, Selection,
};
use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;

/// The share of full backups.
const FULL_CHANCE: f64 = 0.5;
/// A restore reports no retry, but waits at least this long before one.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The operator's backup directory.
pub(crate) struct Shelf {
    folder: TempDir,
    directory: Directory,
    /// Every complete backup, also if it has been thinned out since.
    backups: RefCell<Vec<Rc<Saved>>>,
    plans: Cell<u32>,
    /// Held while a command uses the directory, as its lock is.
    in_use: tokio::sync::Mutex<()>,
    /// Held while a rewind or restore writes, so that each change of a key has one cause.
    writing: tokio::sync::Mutex<()>,
}

/// A backup, as the operator has noted it.
struct Saved {
    name: String,
    began: Duration,
    began_unix: Duration,
    /// The versions by workload name and key.
    contents: BTreeMap<(&'static str, Key), Versions>,
}

/// A plan to rewind one bucket.
struct Rewind<'a> {
    workload: &'a Arc<dyn Workload>,
    plan: Directory,
    /// The keys that the plan changes, each with the state that it replaces and the state that it writes.
    changes: BTreeMap<Key, [Versions; 2]>,
    /// No client has written a key that holds the state to replace since this time, unless the ledger says so.
    seen_at: Duration,
    is_undo: bool,
}

pub(crate) async fn back_up(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    operator.take_backup(step.rng().chance(FULL_CHANCE)).await.map(|_| true)
}

/// Restores a bucket from any earlier backup.
pub(crate) async fn restore(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let mut rng = step.rng();
    let workload = operator.workload_for(step, &mut rng)?;
    let profile = workload.profile();
    let shelf = &operator.shelf;
    let _writing = shelf.writing.lock().await;
    let _in_use = shelf.in_use.lock().await;

    let backups = Vec::from_iter(shelf.backups.borrow().iter().filter(|it| shelf.has(&it.name)).cloned());
    let Some(backup) = rng.choose(&backups) else { return Ok(false) };
    let mut options = RestoreOptions::default();
    options.at = Some(backup.name.clone());
    options.bucket_type = profile.bucket_type.map(str::to_owned);
    options.bucket = Some(profile.name.into());
    options.replace = rng.chance(0.5);

    let overwrite = Overwrite::begin(operator, workload).await?;
    let cluster = operator.site.for_backup_command(&mut rng);
    let began = operator.now();
    let report = Box::pin(rondel_backup::restore(&shelf.directory, &cluster, &options, |_| {})).await;
    let is_clean = operator.now() - began < RETRY_DELAY;
    operator
        .note_of_shelf(&format!("the operator restores `{}` from {}: {report:?}", profile.name, backup.name));

    let is_complete =
        report.as_ref().is_ok_and(|report| report.refused == 0 && report.refused_buckets.is_empty());
    for KeyOutcome { key, before, after, .. } in overwrite.end(is_clean && is_complete).await? {
        let saved = &backup.contents[&(profile.name, key)];
        let expected =
            if saved.is_empty() || !before.is_empty() && !options.replace { &before } else { saved };
        operator.judged(Oracle::Restore);
        if after != *expected {
            return Err(format!(
                "a restore of {saved:?} over {before:?} leaves {after:?} in key {key} of `{}`, with replace = {}",
                profile.name, options.replace
            ));
        }
    }
    Ok(report.is_ok())
}

/// Rewinds a bucket to an earlier backup. The operator may then undo that, and rewind the same window again.
pub(crate) async fn rewind(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let mut rng = step.rng();
    let workload = operator.workload_for(step, &mut rng)?;
    let earlier = operator.shelf.backups.borrow().clone();
    let target = &earlier[rng.index(earlier.len())];
    let present = operator.take_backup(rng.chance(FULL_CHANCE)).await?;
    let has_until = rng.chance(0.5);

    for attempt in 0..2 {
        let Some(rewind) = operator.plan_rewind(workload, target, &present, has_until).await? else {
            return Ok(attempt > 0);
        };
        operator.control.sleep(rng.between(Duration::ZERO, step.lasts / 3)).await;
        let undo = operator.apply(rewind).await?;
        if rng.chance(0.3) {
            break;
        }

        operator.control.sleep(rng.between(Duration::ZERO, step.lasts / 3)).await;
        operator.apply(undo).await?;
    }
    Ok(true)
}

impl Shelf {
    pub(crate) fn new() -> CheckResult<Self> {
        let folder = tempfile::tempdir().map_err(failed("creating a directory"))?;
        let directory = Directory::open_or_create(&folder.path().join("backups"));
        Ok(Self {
            directory: directory.map_err(failed("creating a directory"))?,
            folder,
            backups: RefCell::default(),
            plans: Cell::new(0),
            in_use: tokio::sync::Mutex::default(),
            writing: tokio::sync::Mutex::default(),
        })
    }

    fn has(&self, backup: &str) -> bool {
        rondel_backup::choose(&self.directory, Some(&Moment::Backup(backup.into())))
            .is_ok_and(|it| it.name == backup)
    }

    /// Returns the versions that `rondel backup get` shows.
    fn versions(&self, backup: &str, workload: &dyn Workload, key: Key) -> CheckResult<Versions> {
        let mut selection = selection_of(workload.profile());
        selection.key = Some(key.to_string().into());

        let mut data = Vec::new();
        match rondel_backup::get(&self.directory, &selection, Some(&Moment::Backup(backup.into())), &mut data)
        {
            Ok(found) => {
                workload.saved(&found.contents[0], &data).map_err(|it| format!("in {backup}: {it:?}"))
            }
            Err(RestoreError::NothingSelected { .. }) => Ok(Versions::new()),
            Err(error) => Err(format!("{backup} can't be read: {error}")),
        }
    }
}

impl<'a> Operator<'a> {
    /// Adds a note to the trace. Errors name the shelf's folder, which differs between two runs of a seed.
    fn note_of_shelf(&self, text: &str) {
        let folder = self.shelf.folder.path().to_string_lossy();
        self.control.note(&text.replace(folder.as_ref(), "shelf"));
    }

    pub(crate) async fn take_first_backup(&self) -> CheckResult {
        self.take_backup(false).await.map(drop)
    }

    /// Repeats a backup until it is complete, and checks that it has every write that was acknowledged before it.
    async fn take_backup(&self, is_full: bool) -> CheckResult<Rc<Saved>> {
        let mut options = CreateOptions::default();
        options.full = is_full;
        options.thin = self.plan.knobs.is_on(Knob::Thinning).then_some(Duration::ZERO);

        let shelf = &self.shelf;
        let _in_use = shelf.in_use.lock().await;
        let attempt = async || {
            let began = self.now();
            let began_unix = self.control.true_time();
            let cluster = self.site.for_backup_command(&mut self.rng());
            let report = Box::pin(rondel_backup::create(&shelf.directory, &cluster, &options, |_| {})).await;
            let report = report.map_err(failed("a backup"))?;
            match report.summary.gaps.is_empty() {
                true => Ok(Saved { name: report.name, began, began_unix, contents: BTreeMap::new() }),
                false => Err(format!("the backup {} has gaps", report.name)),
            }
        };
        let mut saved = Box::pin(eventually(self.control, attempt)).await?;

        let node = self.site.first_serving().await?;
        let clients = self.site.clients(&node, self.plan.contract());
        for client in clients.filter(|client| DataKind::SAVED.contains(&client.workload.profile().data)) {
            for key in 0..KEYS {
                let versions = shelf.versions(&saved.name, &**client.workload, key)?;
                check_saved(&client, &saved, key, &versions)?;
                saved.contents.insert((client.workload.profile().name, key), versions);
            }
        }
        self.judged(Oracle::Backup);

        let saved = Rc::new(saved);
        shelf.backups.borrow_mut().push(saved.clone());
        Ok(saved)
    }

    /// Plans a rewind, and checks that the plan has each key that differs. Returns `None` if no plan is possible now.
    async fn plan_rewind(
        &self,
        workload: &'a Arc<dyn Workload>,
        target: &Saved,
        present: &Saved,
        has_until: bool,
    ) -> CheckResult<Option<Rewind<'a>>> {
        let shelf = &self.shelf;
        let profile = workload.profile();
        let path = shelf.folder.path().join(format!("plan-{}", shelf.plans.replace(shelf.plans.get() + 1)));
        let plan = Directory::open_or_create(&path).map_err(failed("creating a plan"))?;
        let request = RewindRequest {
            selection: selection_of(profile),
            to: Moment::Backup(target.name.clone()),
            present: present.name.clone(),
            until_ms: has_until.then(|| u64::try_from(present.began_unix.as_millis()).unwrap_or(u64::MAX)),
        };

        let _in_use = shelf.in_use.lock().await;
        let cluster = self.site.for_backup_command(&mut self.rng());
        let mut planned = BTreeMap::new();
        let on_key =
            |[.., key]: [&[u8]; 3], change| _ = parse_key(key).map(|key| planned.insert(key, change));
        let report = rondel_backup::plan_rewind(&shelf.directory, &cluster, &request, &plan, on_key).await;
        self.note_of_shelf(&format!("the operator plans {request:?}: {report:?}, {planned:?}"));

        let Ok(report) = report else { return Ok(None) };
        if report.target != target.name {
            let is_told = report.warnings.iter().any(|warning| warning.contains(&target.name));
            let state = if shelf.has(&target.name) { "existing" } else { "removed" };
            let violation =
                format!("a rewind takes {} in place of the {state} backup {}", report.target, target.name);
            return if is_told {
                Ok(None)
            } else {
                self.site.excuse_if_known(violation, Evidence::default()).map(|()| None)
            };
        }

        let mut changes = BTreeMap::new();
        for key in 0..KEYS {
            let [from, to] = [present, target].map(|backup| backup.contents[&(profile.name, key)].clone());
            match planned.get(&key) {
                Some(PlannedChange::Keep) if has_until => {}
                Some(PlannedChange::Revert | PlannedChange::Recreate | PlannedChange::Delete) => {
                    changes.insert(key, [from, to]);
                }
                None if from == to => {}
                change => {
                    return Err(format!("the plan has {change:?} for key {key}, from {from:?} to {to:?}"));
                }
            }
        }
        Ok(Some(Rewind { workload, plan, changes, seen_at: present.began, is_undo: false }))
    }

    /// Applies a plan until that succeeds, and judges its effect on each key. Returns the undo.
    async fn apply(&self, rewind: Rewind<'a>) -> CheckResult<Rewind<'a>> {
        let _writing = self.shelf.writing.lock().await;
        let overwrite = Overwrite::begin(self, rewind.workload).await?;
        let began = self.now();
        let bucket = rewind.workload.profile().name;

        let run = &self.site.run;
        for &key in rewind.changes.keys().filter(|_| rewind.is_undo) {
            if run.was_disturbed(Disturbance::Delete(bucket, key), rewind.seen_at..=began) {
                run.note_disturbance(Disturbance::UndoAfterDelete(bucket, key), began..=began);
            }
        }

        let mut conflicts = BTreeSet::new();
        let mut refused = BTreeSet::new();
        let mut is_clean = true;
        let attempt = async || {
            let cluster = self.site.for_backup_command(&mut self.rng());
            let on_event = |event: ApplyEvent<'_>| match event {
                ApplyEvent::Conflict([.., key]) => conflicts.extend(parse_key(key)),
                ApplyEvent::Refused([.., key], _) => refused.extend(parse_key(key)),
                ApplyEvent::Retrying(_) => is_clean = false,
                _ => {}
            };
            let report =
                Box::pin(rondel_backup::apply_rewind(&rewind.plan, &cluster, rewind.is_undo, on_event)).await;
            self.note_of_shelf(&format!(
                "the operator applies a plan with undo = {}: {report:?}",
                rewind.is_undo
            ));
            is_clean &= report.is_ok();
            match report {
                Ok(_) | Err(RewindError::Expired) => Ok(()),
                Err(error) => Err(format!("a rewind keeps failing: {error}")),
            }
        };
        eventually(self.control, attempt).await?;

        let outcomes = overwrite.end(is_clean).await?;
        let mut changes = BTreeMap::new();
        for (key, [from, to]) in &rewind.changes {
            if !conflicts.contains(key) && !refused.contains(key) {
                changes.insert(*key, [to.clone(), from.clone()]);
            }
        }
        for outcome in outcomes.iter().filter(|outcome| !refused.contains(&outcome.key)) {
            self.judged(if rewind.is_undo { Oracle::Undo } else { Oracle::Rewind });
            self.check_rewound(&rewind, outcome, conflicts.contains(&outcome.key))?;
        }

        run.note_disturbance(Disturbance::Rewind(bucket), began..=began);
        let seen_at = began + Duration::from_nanos(1);
        Ok(Rewind { changes, seen_at, is_undo: true, ..rewind })
    }

    /// A key must get its planned state if it still holds what the plan saw. Otherwise it keeps what clients have written.
    fn check_rewound(&self, rewind: &Rewind<'_>, outcome: &KeyOutcome, is_conflict: bool) -> CheckResult {
        let KeyOutcome { key, before, after, last_write_at } = outcome;
        let profile = rewind.workload.profile();
        let is_crdt = profile.semantics == Semantics::Accumulating;
        let change = rewind.changes.get(key);

        let problem = match change {
            Some([from, to])
                if is_conflict
                    && profile.data == DataKind::S3
                    && before == from
                    && from == to
                    && *last_write_at < rewind.seen_at =>
            {
                "has a conflict with the same object"
            }
            Some([from, _]) if is_conflict && before == from && *last_write_at < rewind.seen_at => {
                "has a conflict, although no client has written it"
            }
            _ if after == before && (is_conflict || change.is_none()) => return Ok(()),
            _ if is_conflict || change.is_none() => "changes, although the rewind says that it stays",
            Some([from, to]) if after == to && (before == from || before == to) => return Ok(()),
            Some([from, _]) if is_crdt && before.is_empty() && !from.is_empty() && !after.is_empty() => {
                "revives a CRDT that a client has deleted"
            }
            // A CRDT keeps later updates, and gets the difference.
            Some([from, to])
                if is_crdt && before.is_empty() && after.is_empty() && !from.is_empty() && from != to =>
            {
                return Ok(());
            }
            Some([from, to]) if is_crdt && *after == &(before - &(from - to)) | &(to - from) => return Ok(()),
            Some([from, _]) if before == from || is_crdt => "does not get its planned state",
            _ if after == before => "stays without a conflict",
            _ => "overwrites a later write",
        };

        let has_double =
            profile.data == DataKind::S3 && change.into_iter().flatten().any(|it| s3::looks_like(before, it));
        let violation = format!(
            "with undo = {}, key {key} of `{}` {problem}{}: the plan is {change:?}, and it goes from {before:?} to {after:?}",
            rewind.is_undo,
            profile.name,
            if has_double { ", and has the size of a planned multipart object" } else { "" },
        );
        self.site
            .excuse_if_known(violation, Evidence { bucket: profile.name, key: *key, since: rewind.seen_at })
    }
}

fn check_saved(client: &Client<'_>, backup: &Saved, key: Key, versions: &Versions) -> CheckResult {
    let reading = Reading { versions: versions.clone(), ..Reading::default() };
    client.check_reading(&format!("in the backup, key {key}"), key, &reading, backup.began)
}

fn selection_of(profile: Profile) -> Selection {
    let mut selection = Selection::default();
    selection.bucket_type = profile.bucket_type.map(str::to_owned);
    selection.bucket = Some(profile.name.into());
    selection
}
