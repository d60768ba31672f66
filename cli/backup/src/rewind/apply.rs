//! Applies a plan, or its reverse, in batches. The journal records each batch before it is sent, so a later run resumes.

use super::{
    RewindError,
    check::{StepCheck, check_steps},
    journal::{BatchRecord, Journal},
    plan::LiveCluster,
    saved::{KeyFate, SavedPlan, Step, names_of},
};
use crate::{
    Cluster, ClusterError,
    cluster::{S3_PATH, query_value},
    compare::s3_object,
    directory::{Directory, DirectoryError, Manifest, Packs},
    restore::upload::{ATTEMPTS_MAX, RETRY_DELAY},
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use rondel_admin::{
    api::backup::Rewound,
    client::{AdminError, Answer},
};
use rondel_server::backup::{Frame, s3::S3Rewind};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read as _,
    iter, slice,
    time::Instant,
};

/// The limits of a batch. A plan's journal depends on them.
pub(super) const BATCH_STEPS: usize = 1_000;
pub(super) const BATCH_BYTES: usize = 2 << 20;
const S3_REQUESTS_AT_ONCE: usize = 16;
const CHUNK_BYTES: u64 = 1 << 20;
/// A register's tombstone lasts this long. A step that has been in doubt for longer may have been applied and then deleted.
const DOUBT_MS_MAX: u64 = 10 * 60 * 1000;

/// The progress of [`apply_rewind`].
#[derive(Debug)]
#[non_exhaustive]
pub enum ApplyEvent<'a> {
    /// This many keys are dealt with.
    Progress(u64),
    /// A client has written the key with this bucket type, bucket and name since the plan, so it stays.
    Conflict([&'a [u8]; 3]),
    /// The cluster has refused to write a key, for this reason.
    Refused([&'a [u8]; 3], &'a str),
    /// A key that was last written outside the window stays, but may have damage for this reason.
    Doubtful([&'a [u8]; 3], &'a str),
    /// An S3 object that is public in the target stays private.
    StaysPrivate([&'a [u8]; 3]),
    /// Some keys are sent again after this error.
    Retrying(&'a ClusterError),
}

/// The result of [`apply_rewind`], over all its runs.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct ApplyReport {
    /// The name of the backup that the plan returns to.
    pub target: String,
    /// The keys that were rewound, or whose rewind was undone.
    pub applied: u64,
    /// The keys that clients have written since.
    pub conflicts: u64,
    /// The keys that the cluster has refused. The next run tries them again, unless the plan has listed them as refused.
    pub refused: u64,
    /// The keys that the plan lacks because a backup could not read them.
    pub unreadable: u64,
    /// The S3 objects that are public in the target, and stay private.
    pub private: u64,
    /// The keys that stay although they may have damage.
    pub doubtful: u64,
    /// The keys of `applied` that this run has written.
    pub applied_now: u64,
}

/// Applies a plan, which must come from [`Directory::open_or_create`]. With `undo`, it instead reverses what the plan has
/// changed, for the keys that still hold its result.
///
/// # Errors
/// [`RewindError`]. Conflicts are no errors: see [`ApplyReport`].
pub async fn apply_rewind(
    plan: &Directory,
    cluster: &Cluster<'_>,
    undo: bool,
    mut on_event: impl FnMut(ApplyEvent<'_>),
) -> Result<ApplyReport, RewindError> {
    let saved = SavedPlan::open(plan)?;
    let manifest = &saved.manifest;
    plan.check_files(manifest)?;
    manifest.packs().try_for_each(|pack| plan.check_hash(&pack.name))?;

    let live = LiveCluster::ask(cluster).await?;
    if !live.is_origin_of(manifest) {
        return Err(RewindError::OtherCluster(plan.path().display().to_string()));
    }
    let settings = live.settings;

    let mut forward = Journal::open(plan.path().join("journal"))?;
    let mut backward = Journal::open(plan.path().join("undo-journal"))?;
    if !undo && backward.began_ms.is_some() {
        return Err(RewindError::Undone);
    }
    let undo_ms = backward.began_ms.unwrap_or(settings.now_ms);
    // Half of the tombstones' retention is a margin for the backup's age and the rewind's duration.
    let is_expired =
        settings.now_ms.saturating_sub(manifest.began_ms) > (settings.remembers_ms / 2).max(DOUBT_MS_MAX);

    // The planner has withheld what must not become public, but that of release 0.1.6 has left it to the nodes.
    let may_publish = saved.report().present.is_some();
    let run = Run { plan, manifest, cluster, clock: (settings.now_ms, cluster.now()) };
    let mut report = ApplyReport { target: saved.report().target.clone(), ..ApplyReport::default() };
    let mut done = 0;
    let mut applied_before = 0;
    for (number, batch) in batches(saved.steps()).enumerate() {
        let batch = batch?;
        let mut record = forward.get(number)?;
        let earlier = if undo { backward.get(number)? } else { record.clone() };
        done += batch.len() as u64;
        let mut reasons = BTreeMap::new();

        let due = match &record {
            // Only the cluster's answer tells whether a difference must be undone.
            Some(record) if undo => record.in_doubt.clone(),
            Some(record) => &record.in_doubt | &record.refused,
            None if undo => continue,
            None => (0..batch.len()).collect(),
        };
        if !due.is_empty() {
            if is_expired && !undo {
                return Err(RewindError::Expired);
            }
            let times = format!("at_ms={}&may_publish={may_publish}", manifest.began_ms);
            reasons = run.send(&mut forward, number, &batch, due, &times, &mut on_event).await?;
            record = forward.get(number)?;
        }

        if undo {
            let due = match backward.get(number)? {
                Some(undone) => &undone.in_doubt | &undone.refused,
                None => record.map(|record| record.applied).unwrap_or_default(),
            };
            let reversed: Vec<Step> = batch.iter().map(|[from, to]| [to.clone(), from.clone()]).collect();
            let times = format!("at_ms={undo_ms}&undoes_ms={}&may_publish={may_publish}", manifest.began_ms);
            let run = Run {
                clock: if backward.began_ms.is_none() { (undo_ms, cluster.now()) } else { run.clock },
                ..run
            };
            reasons = run.send(&mut backward, number, &reversed, due, &times, &mut on_event).await?;
            record = backward.get(number)?;
        }
        report.count(&batch, &record.unwrap_or_default(), &reasons, &mut on_event);
        applied_before += earlier.map_or(0, |earlier| earlier.applied.len() as u64);
        on_event(ApplyEvent::Progress(done));
    }
    report.applied_now = report.applied - applied_before;

    if !undo {
        report.unreadable = saved.record.unreadable;
        saved.visit_kept(|names, fate| report.count_kept(names, &fate, &mut on_event))?;
    }
    Ok(report)
}

impl ApplyReport {
    fn count(
        &mut self,
        batch: &[Step],
        record: &BatchRecord,
        reasons: &BTreeMap<usize, String>,
        on_event: &mut impl FnMut(ApplyEvent<'_>),
    ) {
        for (index, [row, _]) in batch.iter().enumerate() {
            let names = names_of(row);
            if record.conflicts.contains(&index) {
                on_event(ApplyEvent::Conflict(names));
            } else if record.refused.contains(&index) {
                on_event(ApplyEvent::Refused(names, reasons.get(&index).map_or("", String::as_str)));
            }
        }

        self.applied += record.applied.len() as u64;
        self.conflicts += record.conflicts.len() as u64;
        self.refused += record.refused.len() as u64;
    }

    /// Counts a key that the plan leaves as it is.
    fn count_kept(&mut self, names: [&[u8]; 3], fate: &KeyFate, on_event: &mut impl FnMut(ApplyEvent<'_>)) {
        let (count, event) = match fate {
            KeyFate::Conflict => (&mut self.conflicts, ApplyEvent::Conflict(names)),
            KeyFate::Refused(why) => (&mut self.refused, ApplyEvent::Refused(names, why)),
            KeyFate::Doubtful(why) => (&mut self.doubtful, ApplyEvent::Doubtful(names, why)),
            KeyFate::StaysPrivate => (&mut self.private, ApplyEvent::StaysPrivate(names)),
            _ => return,
        };
        *count += 1;
        on_event(event);
    }
}

fn batches(
    mut steps: impl Iterator<Item = Result<Step, DirectoryError>>,
) -> impl Iterator<Item = Result<Vec<Step>, DirectoryError>> {
    let mut next_batch = move || {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_STEPS && bytes < BATCH_BYTES {
            let Some([from, to]) = steps.next().transpose()? else { break };
            bytes += from.item.len() + to.item.len();
            batch.push([from, to]);
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    };
    iter::from_fn(move || next_batch().transpose())
}

#[derive(Clone, Copy)]
struct Run<'a> {
    plan: &'a Directory,
    manifest: &'a Manifest,
    cluster: &'a Cluster<'a>,
    /// The cluster's time at an instant.
    clock: (u64, Instant),
}

/// The outcome of one attempt at a step.
enum StepOutcome {
    Applied,
    Conflict,
    Refused(String),
    Failed(ClusterError),
}

impl Run<'_> {
    /// Sends the `due` steps of a batch until each has an outcome, and records these. Returns the reasons of refusals.
    async fn send(
        &self,
        journal: &mut Journal,
        number: usize,
        batch: &[Step],
        due: BTreeSet<usize>,
        times: &str,
        on_event: &mut impl FnMut(ApplyEvent<'_>),
    ) -> Result<BTreeMap<usize, String>, RewindError> {
        let mut reasons = BTreeMap::new();
        if due.is_empty() {
            return Ok(reasons);
        }

        // The first record of an undo fixes the time of all its dots.
        let elapsed = self.cluster.now().saturating_duration_since(self.clock.1).as_secs() * 1000;
        let now_ms = self.clock.0 + elapsed;
        let earlier = journal.get(number)?;
        let is_new = earlier.is_none();
        let mut record = earlier.unwrap_or(BatchRecord { batch: number, ..BatchRecord::default() });
        if record.in_doubt.is_empty() {
            record.began_ms = now_ms;
        }
        let query = format!("{times}&is_in_doubt={}", now_ms.saturating_sub(record.began_ms) > DOUBT_MS_MAX);
        record.refused.clear();
        if is_new {
            record.conflicts = self.overtaken(batch, &due).await?;
        }
        record.in_doubt = &due - &record.conflicts;
        journal.put(&record)?;

        for attempt in 0.. {
            let query = format!("{query}&is_first={}", is_new && attempt == 0);
            let mut failure = None;
            for (index, outcome) in self.attempt(batch, &record.in_doubt, &query).await? {
                let outcomes = match outcome {
                    StepOutcome::Applied => &mut record.applied,
                    StepOutcome::Conflict => &mut record.conflicts,
                    StepOutcome::Refused(reason) => {
                        reasons.insert(index, reason);
                        &mut record.refused
                    }
                    StepOutcome::Failed(error) => {
                        failure = Some(error);
                        continue;
                    }
                };
                outcomes.insert(index);
                record.in_doubt.remove(&index);
            }
            journal.put(&record)?;

            match failure {
                None => break,
                Some(error) if attempt + 1 >= ATTEMPTS_MAX || !error.is_transient() => {
                    return Err(error.into());
                }
                Some(error) => {
                    on_event(ApplyEvent::Retrying(&error));
                    self.cluster.skip_listener();
                    self.cluster.sleep(RETRY_DELAY).await;
                }
            }
        }
        Ok(reasons)
    }

    /// Returns the steps whose keys a client has written, of those whose results bear no mark of the rewind. After a failed
    /// attempt, a client's equal write would pass for the rewind's, and an undo would reverse it.
    async fn overtaken(
        &self,
        batch: &[Step],
        due: &BTreeSet<usize>,
    ) -> Result<BTreeSet<usize>, ClusterError> {
        let is_unmarked = |index: &usize| {
            let [_, to] = &batch[*index];
            to.table_name().is_some() || !to.is_in_ranges() && to.item.is_empty()
        };
        let indexes = Vec::from_iter(due.iter().copied().filter(is_unmarked));
        let steps = Vec::from_iter(indexes.iter().map(|index| batch[*index].clone()));

        let checks = indexes.into_iter().zip(check_steps(self.cluster, &steps).await?);
        let overtaken = checks.filter(|(_, check)| matches!(check, StepCheck::Reached | StepCheck::Changed));
        Ok(overtaken.map(|(index, _)| index).collect())
    }

    async fn attempt(
        &self,
        batch: &[Step],
        due: &BTreeSet<usize>,
        query: &str,
    ) -> Result<Vec<(usize, StepOutcome)>, RewindError> {
        let (of_s3, others): (Vec<usize>, Vec<usize>) =
            due.iter().partition(|index| batch[**index][0].is_s3_key());
        let mut outcomes = self.post_rows(batch, others, query).await?;

        let requests = of_s3.into_iter().map(async |index| (index, self.post_s3(&batch[index], query).await));
        for (index, outcome) in
            stream::iter(requests).buffer_unordered(S3_REQUESTS_AT_ONCE).collect::<Vec<_>>().await
        {
            outcomes.push((index, outcome?));
        }
        Ok(outcomes)
    }

    async fn post_rows(
        &self,
        batch: &[Step],
        indexes: Vec<usize>,
        query: &str,
    ) -> Result<Vec<(usize, StepOutcome)>, RewindError> {
        let Some(&first) = indexes.first() else { return Ok(Vec::new()) };
        let mut body = BytesMut::new();
        indexes.iter().flat_map(|index| batch[*index].clone()).for_each(|row| Frame::Row(row).put(&mut body));

        let (client, address) = self.cluster.endpoint(0)?;
        let path = format!("/v1/backup/rewind?{query}");
        let answer = self
            .cluster
            .unless_silent(&client, &address, client.post_bytes(&address, &path, body.freeze()))
            .await;
        let mut rewound: Rewound = match parse(answer, address, &path) {
            Ok(rewound) => rewound,
            Err(error) => return Ok(vec![(first, StepOutcome::Failed(error))]),
        };

        let outcome = |(sent, index): (usize, usize)| {
            let refused = rewound.refused.remove(&sent).map(StepOutcome::Refused);
            let failed =
                rewound.left.remove(&sent).map(|why| StepOutcome::Failed(ClusterError::RowsDeferred(why)));
            let decided =
                if rewound.conflicts.contains(&sent) { StepOutcome::Conflict } else { StepOutcome::Applied };
            (index, refused.or(failed).unwrap_or(decided))
        };
        Ok(indexes.into_iter().enumerate().map(outcome).collect())
    }

    async fn post_s3(&self, [from, to]: &Step, query: &str) -> Result<StepOutcome, RewindError> {
        let [_, bucket, key] = from.names().unwrap_or_default().map(String::from_utf8_lossy);
        let (to, data) = s3_object(to).unzip();
        let step = S3Rewind { key: key.into_owned(), from: s3_object(from).map(|(record, _)| record), to };
        let mut line = serde_json::to_vec(&step).map_err(DirectoryError::Json)?;
        line.push(b'\n');

        let mut packs = Packs::new(self.plan, slice::from_ref(self.manifest));
        let mut data = packs.open(data.unwrap_or_default()).map_err(DirectoryError::Io)?;
        let chunks = iter::from_fn(|| {
            let mut chunk = Vec::new();
            let read = data.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk);
            read.map(|count| (count > 0).then(|| Bytes::from(chunk))).transpose()
        });

        let (client, address) = self.cluster.endpoint(0)?;
        let path = format!("{S3_PATH}/rewind?bucket={}&{query}", query_value(&bucket));
        let request = client.post_stream(&address, &path, iter::once(Ok(line.into())).chain(chunks));
        let answer = self.cluster.unless_silent(&client, &address, request).await;
        Ok(match parse(answer, address, &path) {
            Ok(true) => StepOutcome::Applied,
            Ok(false) => StepOutcome::Conflict,
            Err(error @ ClusterError::Refused { status: StatusCode::CONFLICT, .. }) => {
                StepOutcome::Refused(error.to_string())
            }
            Err(error) => StepOutcome::Failed(error),
        })
    }
}

fn parse<T: serde::de::DeserializeOwned>(
    answer: Result<Answer, AdminError>,
    address: String,
    path: &str,
) -> Result<T, ClusterError> {
    match answer.map_err(ClusterError::Transfer)? {
        answer if answer.status.is_success() => {
            answer.json(&address, path).map_err(ClusterError::InvalidResponse)
        }
        answer => Err(ClusterError::refused(address, answer)),
    }
}
