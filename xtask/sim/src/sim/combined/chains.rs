//! Incremental backups and rewinds, through the code of `rondel backup` and the admin routes.
//!
//! Backups are taken throughout every episode. At each checkpoint, the chain must hold what a full backup holds. In a script, an
//! interrupted rewind must give the keys of an earlier backup, and its undo must bring the later ones back.

use super::{
    driver::Driver,
    site::{CheckResult, Site, eventually, failed, within},
};
use rondel_backup::{
    ApplyEvent, Cluster, CreateEvent, CreateOptions, Directory, KeyChange, Moment, RestoreError, RewindError,
    RewindRequest, Selection,
};
use rondel_core::{env::Rng, testing::Control};
use std::{cell::Cell, collections::BTreeMap, sync::Arc, time::Duration};
use tempfile::TempDir;

/// The backups during one episode, and the longest pause before each.
const BACKUPS_PER_EPISODE: usize = 4;
const PAUSE_MS_MAX: u64 = 15_000;

/// The keys that differ, by name.
type Differences = BTreeMap<String, KeyChange>;

/// The backup directory of a run.
pub(super) struct Chains {
    folder: TempDir,
    directory: Directory,
    rng: Rng,
    /// The backups of the present cluster at the checkpoints so far.
    checkpoints: Vec<String>,
}

impl Chains {
    pub(super) fn new(control: &Control) -> CheckResult<Self> {
        let folder = tempfile::tempdir().map_err(failed("creating a directory"))?;
        let directory = Directory::open_or_create(&folder.path().join("backups"))
            .map_err(failed("creating a directory"))?;
        Ok(Self { folder, directory, rng: control.rng("chains"), checkpoints: Vec::new() })
    }

    /// Takes backups at random times until `is_over`. They may fail.
    pub(super) async fn keep_backing_up(&mut self, site: &Arc<Site>, is_over: &Cell<bool>) {
        let control = &site.run.control;
        for _ in 0..BACKUPS_PER_EPISODE {
            let pause = Duration::from_millis(self.rng.below(PAUSE_MS_MAX));
            let attempt = async {
                control.sleep(pause).await;
                if let Err(error) = self.back_up(site, false).await {
                    control.note(&error);
                }
            };
            let end = async {
                while !is_over.get() {
                    control.sleep(Duration::from_millis(500)).await;
                }
            };
            // The command may be killed at any point.
            tokio::select! {
                biased;
                () = end => return,
                () = Box::pin(attempt) => {}
            }
        }
    }

    /// Checks that one more incremental backup of the settled cluster completes the chain.
    pub(super) async fn check(&mut self, site: &Arc<Site>, is_new_cluster: bool) -> CheckResult {
        let incremental = self.complete_backup(site, false).await?;
        let full = self.complete_backup(site, true).await?;
        let mut missed = self.differences(&incremental, &full, &Selection::default())?;
        self.remove(&full)?;

        // Lifecycle rules write even at a checkpoint. What they wrote between the two backups, the next one has.
        if !missed.is_empty() {
            let next = self.complete_backup(site, false).await?;
            let written = self.differences(&incremental, &next, &Selection::default())?;
            missed.retain(|key, _| !written.contains_key(key) || !is_written_in_background(key));
        }
        if let Some((key, change)) = missed.first_key_value() {
            return Err(format!(
                "{} keys differ from the chain {incremental} to a full backup: {key} is {change:?}",
                missed.len()
            ));
        }

        if is_new_cluster {
            self.checkpoints.clear();
        }
        self.checkpoints.push(incremental);
        Ok(())
    }

    /// Rewinds each bucket type to a random checkpoint, and back.
    async fn check_rewinds(&mut self, site: &Arc<Site>) -> CheckResult {
        let target = self.checkpoints[self.rng.index(self.checkpoints.len())].clone();
        let present = self.complete_backup(site, false).await?;
        let changed = self.differences(&target, &present, &Selection::default())?;

        let mut types: Vec<&str> = changed.keys().filter_map(|key| key.split('/').next()).collect();
        types.dedup();
        let mut plans = Vec::new();
        for kind in types {
            let mut selection = Selection::default();
            selection.bucket_type = Some(kind.to_owned());
            plans.extend(self.plan(site, selection, &target, &present).await?);
        }

        for (undo, expected) in [(false, &target), (true, &present)] {
            let mut listed = Vec::new();
            for (plan, _) in &plans {
                listed.extend(self.apply(site, plan, undo).await?);
            }
            site.settle().await?;

            let result = self.complete_backup(site, false).await?;
            for (_, selection) in &plans {
                let mut wrong = self.differences(expected, &result, selection)?;
                wrong.retain(|key, _| !listed.contains(key) && !is_written_in_background(key));
                if let Some((key, change)) = wrong.first_key_value() {
                    return Err(format!(
                        "after a rewind with undo = {undo}, {key} is {change:?} since {expected}"
                    ));
                }
            }
        }
        Ok(())
    }

    async fn plan(
        &mut self,
        site: &Arc<Site>,
        selection: Selection,
        target: &str,
        present: &str,
    ) -> CheckResult<Option<(Directory, Selection)>> {
        let path =
            self.folder.path().join(format!("plan-{}", selection.bucket_type.as_deref().unwrap_or_default()));
        let plan = Directory::open_or_create(&path).map_err(failed("creating a plan"))?;
        let to = Moment::Backup(target.to_owned());
        let request =
            RewindRequest { selection: selection.clone(), to, present: present.to_owned(), until_ms: None };

        let cluster = self.cluster(site);
        match rondel_backup::plan_rewind(&self.directory, &cluster, &request, &plan, |_, _| {}).await {
            // The type was created after the target.
            Err(RewindError::Restore(RestoreError::NothingSelected { .. })) => Ok(None),
            planned => planned.map(|_| Some((plan, selection))).map_err(failed("planning a rewind")),
        }
    }

    /// Applies a plan after an interrupted attempt, and returns the keys that were refused. No client writes meanwhile.
    async fn apply(&mut self, site: &Arc<Site>, plan: &Directory, undo: bool) -> CheckResult<Vec<String>> {
        let control = &site.run.control;
        let cluster = self.cluster(site);
        let lifetime = Duration::from_micros(self.rng.below(8_000));
        let _ =
            within(control, lifetime, Box::pin(rondel_backup::apply_rewind(plan, &cluster, undo, |_| {})))
                .await;
        control.sleep(Duration::from_secs(1)).await;

        let mut refused = Vec::new();
        let mut conflicts = Vec::new();
        let note = |event: ApplyEvent<'_>| match event {
            ApplyEvent::Refused(names, _) | ApplyEvent::StaysPrivate(names) => refused.push(name_of(names)),
            ApplyEvent::Conflict(names) => conflicts.push(name_of(names)),
            _ => {}
        };
        Box::pin(rondel_backup::apply_rewind(plan, &cluster, undo, note))
            .await
            .map_err(failed("a rewind"))?;

        match conflicts.into_iter().find(|key| !is_written_in_background(key)) {
            Some(key) => {
                Err(format!("a rewind with undo = {undo} has a conflict at {key}, which nobody has written"))
            }
            None => Ok(refused),
        }
    }

    async fn complete_backup(&mut self, site: &Arc<Site>, full: bool) -> CheckResult<String> {
        let attempt = async || match self.back_up(site, full).await? {
            (name, true) => Ok(name),
            (name, false) => Err(format!("the backup {name} has gaps")),
        };
        Box::pin(eventually(&site.run.control, attempt)).await
    }

    /// Returns the name of a new backup, and whether it has no gaps.
    async fn back_up(&mut self, site: &Arc<Site>, full: bool) -> CheckResult<(String, bool)> {
        let control = site.run.control.clone();
        let note = move |event| {
            if matches!(
                event,
                CreateEvent::Full(_) | CreateEvent::Comparing { .. } | CreateEvent::Resuming(_)
            ) {
                control.note(&format!("backup: {event:?}"));
            }
        };
        let mut options = CreateOptions::default();
        options.full = full;

        let cluster = self.cluster(site);
        let report = Box::pin(rondel_backup::create(&self.directory, &cluster, &options, note)).await;
        let report = report.map_err(failed("a backup"))?;
        site.run.control.note(&format!(
            "backup {}: {} rows after {:?}",
            report.name, report.summary.rows, report.summary.base
        ));
        Ok((report.name, report.summary.gaps.is_empty()))
    }

    fn differences(&self, from: &str, to: &str, selection: &Selection) -> CheckResult<Differences> {
        let [from, to] = [from, to].map(|name| Moment::Backup(name.to_owned()));
        let mut differences = Differences::new();
        let note = |names: [&[u8]; 3], change| _ = differences.insert(name_of(names), change);
        rondel_backup::diff(&self.directory, selection, (&from, Some(&to)), note)
            .map_err(failed("comparing backups"))?;

        differences.retain(|_, change| *change != KeyChange::Unreadable);
        Ok(differences)
    }

    /// Removes the newest backup, so that the next one continues the chain before it.
    fn remove(&self, name: &str) -> CheckResult {
        let manifest = self.folder.path().join(format!("backups/copies/{name}.json"));
        std::fs::remove_file(manifest).map_err(failed("removing a backup"))
    }

    fn cluster(&mut self, site: &Arc<Site>) -> Cluster<'static> {
        site.for_backup_command(&mut self.rng)
    }
}

impl Driver {
    /// It leaves keys with new versions, so it is the last check that knows of them.
    pub(super) async fn check_rewinds(&mut self, chains: &mut Chains) -> CheckResult {
        self.site.settle().await?;
        chains.check_rewinds(&self.site).await.map_err(|violation| format!("in the rewinds: {violation}"))
    }
}

fn name_of(names: [&[u8]; 3]) -> String {
    names.map(|name| name.escape_ascii().to_string()).join("/")
}

/// Lifecycle rules and replication change S3 objects without a client.
fn is_written_in_background(key: &str) -> bool {
    key.starts_with("s3/")
}
