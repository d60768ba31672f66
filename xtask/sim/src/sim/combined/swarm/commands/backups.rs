//! Backups, restores and rewinds while clients write, through the code of `rondel backup`.
//!
//! A backup must have every write that was acknowledged before it began, and a plan each key that differs between its
//! two backups.

use super::overwrite::{KeyOutcome, Overwrite};
use crate::sim::combined::{
    client::Client,
    disturbances::Disturbance,
    ledger::{Key, Versions},
    site::{CheckResult, eventually, failed},
    swarm::{DataKind, Knob, operator::Operator, oracles::Oracle, plan::Step},
    workloads::{KEYS, Profile, Reading, Workload, parse_key},
};
use rondel_backup::{
    ApplyEvent, CreateOptions, Directory, KeyFate, Moment, PlanOptions, RestoreError, RestoreOptions,
    RewindError, RewindRequest, Selection,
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
    pub(super) directory: Directory,
    /// Every complete backup, also if it has been thinned out since.
    backups: RefCell<Vec<Rc<Saved>>>,
    plans: Cell<u32>,
    /// The names of the backups that plans return to.
    pub(super) targets: RefCell<BTreeSet<String>>,
    /// Held while a command uses the directory, as its lock is.
    pub(super) in_use: tokio::sync::Mutex<()>,
    /// Held while a rewind or restore writes, so that each change of a key has one cause.
    writing: tokio::sync::Mutex<()>,
}

/// A backup, as the operator has noted it.
pub(super) struct Saved {
    pub(super) name: String,
    began: Duration,
    began_unix: Duration,
    /// The versions by workload name and key.
    contents: BTreeMap<(&'static str, Key), Versions>,
}

/// A plan to rewind one bucket.
struct Rewind<'a> {
    workload: &'a Arc<dyn Workload>,
    plan: Directory,
    /// The keys that differ, each with the state that the plan replaces and the state that it writes. After an earlier
    /// plan within the window, a key has one such pair for each state that the plan may have found.
    changes: BTreeMap<Key, Vec<[Versions; 2]>>,
    /// The keys that the planner has left out because of the state that it found, and when it began.
    left_out: BTreeSet<Key>,
    planned_at: Duration,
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

/// Rewinds a bucket to an earlier backup. The operator may then undo that, and rewind the same or a wider window.
pub(crate) async fn rewind(operator: &Operator<'_>, step: &Step) -> CheckResult<bool> {
    let mut rng = step.rng();
    let workload = operator.workload_for(step, &mut rng)?;
    let earlier = operator.shelf.backups.borrow().clone();
    let mut target = rng.index(earlier.len());
    let present = operator.take_backup(rng.chance(FULL_CHANCE)).await?;
    let has_until = rng.chance(0.5);

    for attempt in 0..2 {
        let Some(rewind) = operator.plan_rewind(workload, &earlier[target], &present, has_until).await?
        else {
            return Ok(attempt > 0);
        };
        operator.control.sleep(rng.between(Duration::ZERO, step.lasts / 3)).await;
        let undo = operator.apply(rewind).await?;
        if rng.chance(0.3) {
            match target {
                0 => break,
                _ => target = rng.index(target),
            }
            continue;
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
            targets: RefCell::default(),
            in_use: tokio::sync::Mutex::default(),
            writing: tokio::sync::Mutex::default(),
        })
    }

    pub(super) fn new_plan(&self) -> CheckResult<Directory> {
        self.plans.update(|count| count + 1);
        let path = self.folder.path().join(format!("plan-{}", self.plans.get()));
        Directory::open_or_create(&path).map_err(failed("creating a plan"))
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
    pub(super) fn note_of_shelf(&self, text: &str) {
        let folder = self.shelf.folder.path().to_string_lossy();
        self.control.note(&text.replace(folder.as_ref(), "shelf"));
    }

    pub(crate) async fn take_first_backup(&self) -> CheckResult {
        self.take_backup(false).await.map(drop)
    }

    /// Repeats a backup until it is complete, and checks that it has every write that was acknowledged before it.
    pub(super) async fn take_backup(&self, is_full: bool) -> CheckResult<Rc<Saved>> {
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
        let plan = shelf.new_plan()?;
        let request = RewindRequest {
            selection: selection_of(profile),
            to: Moment::Backup(target.name.clone()),
            present: present.name.clone(),
            until_ms: has_until.then(|| u64::try_from(present.began_unix.as_millis()).unwrap_or(u64::MAX)),
        };

        let _in_use = shelf.in_use.lock().await;
        let cluster = self.site.for_backup_command(&mut self.rng());
        let planned_at = self.now();
        let options = PlanOptions::default();
        shelf.targets.borrow_mut().insert(target.name.clone());
        let saved =
            Box::pin(rondel_backup::plan_rewind_with(&shelf.directory, &cluster, &request, &options, &plan))
                .await;

        let mut planned = BTreeMap::new();
        let on_key = |[.., key]: [&[u8]; 3], fate| _ = parse_key(key).map(|key| planned.insert(key, fate));
        let report = saved.and_then(|saved| saved.visit_keys(on_key).map(|()| saved.report().target.clone()));
        self.note_of_shelf(&format!("the operator plans {request:?}: {report:?}, {planned:?}"));

        let Ok(chosen) = report else { return Ok(None) };
        if chosen != target.name {
            return Err(format!("a rewind takes {chosen} in place of the backup {}", target.name));
        }

        let is_revisited = |it: &&Rc<Saved>| {
            it.name > target.name && it.name < present.name && shelf.targets.borrow().contains(&it.name)
        };
        let revisited = Vec::from_iter(shelf.backups.borrow().iter().filter(is_revisited).cloned());
        let mut changes = BTreeMap::new();
        let mut left_out = BTreeSet::new();
        for key in 0..KEYS {
            let state = |backup: &Saved| backup.contents[&(profile.name, key)].clone();
            let mut steps = vec![[state(present), state(target)]];
            match planned.get(&key) {
                Some(KeyFate::OutsideWindow | KeyFate::Doubtful(_)) if has_until => continue,
                // A touch has given a consistent key a TTL.
                Some(KeyFate::Refused(why)) if why.contains("it expires") => continue,
                None if state(present) == state(target) => continue,
                Some(KeyFate::Revert | KeyFate::Recreate | KeyFate::Delete) => {
                    steps.extend(revisited.iter().map(|backup| [state(backup), state(target)]));
                }
                Some(KeyFate::Conflict) | None => _ = left_out.insert(key),
                fate => return Err(format!("the plan has {fate:?} for key {key}, whose step is {steps:?}")),
            }
            changes.insert(key, steps);
        }
        Ok(Some(Rewind {
            workload,
            plan,
            changes,
            left_out,
            planned_at,
            seen_at: present.began,
            is_undo: false,
        }))
    }

    /// Applies a plan until that succeeds, and judges its effect on each key. Returns the undo.
    async fn apply(&self, rewind: Rewind<'a>) -> CheckResult<Rewind<'a>> {
        let _writing = self.shelf.writing.lock().await;
        let overwrite = Overwrite::begin(self, rewind.workload).await?;
        let began = self.now();
        let bucket = rewind.workload.profile().name;
        let is_plan_current =
            !self.site.run.was_disturbed(Disturbance::Rewind(bucket), rewind.planned_at..=began);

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
        let mut changes = rewind.changes.clone();
        changes.retain(|key, _| {
            !conflicts.contains(key) && !refused.contains(key) && !rewind.left_out.contains(key)
        });
        changes.values_mut().flatten().for_each(|step| step.reverse());

        for outcome in outcomes.iter().filter(|outcome| !refused.contains(&outcome.key)) {
            self.judged(if rewind.is_undo { Oracle::Undo } else { Oracle::Rewind });
            let is_conflict = conflicts.contains(&outcome.key);
            rewind.check(outcome, is_conflict, is_plan_current)?;
        }

        let seen_at = began + Duration::from_nanos(1);
        Ok(Rewind { changes, left_out: BTreeSet::new(), seen_at, is_undo: true, ..rewind })
    }
}

impl Rewind<'_> {
    /// A key must get its planned state if it still holds what the plan saw. Otherwise it keeps what clients have written.
    /// The plan `is_current` unless another rewind or a restore may have written since it was made.
    fn check(&self, outcome: &KeyOutcome, is_conflict: bool, is_current: bool) -> CheckResult {
        let KeyOutcome { key, before, after, last_write_at } = outcome;
        let steps = self.changes.get(key).map_or(&[][..], Vec::as_slice);
        let is_left_out = self.left_out.contains(key);
        let stays = is_conflict || is_left_out || steps.is_empty();

        let has_source = steps.iter().any(|[from, _]| from == before);
        let has_target = steps.iter().any(|[_, to]| to == after);
        let is_untouched = *last_write_at < self.seen_at && steps.iter().all(|[from, _]| from == before);
        let problem = if stays && after != before {
            "changes, although the rewind says that it stays"
        } else if stays && !steps.is_empty() && is_untouched && (is_current || !is_left_out) {
            "stays, although no client has written it"
        } else if stays || has_target && (has_source || after == before) {
            return Ok(());
        } else if has_source {
            "does not get its planned state"
        } else if after == before {
            "stays without a conflict"
        } else {
            "overwrites a later write"
        };

        Err(format!(
            "with undo = {}, key {key} of `{}` {problem}: the plan is {steps:?}, and it goes from {before:?} to {after:?}",
            self.is_undo,
            self.workload.profile().name,
        ))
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
