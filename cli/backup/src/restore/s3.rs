//! Restores the S3 buckets of a backup, in the order of its catalog.
//!
//! The cluster first says which versions of a batch are absent or damaged, so a repeated restore sends no data. Small
//! versions are then sent together, and each large one is streamed in a request of its own.

use super::{
    Restore, RestoreError, RestoreEvent, RestoreOptions, RestoreReport,
    s3_access::{AccessReview, ReviewedBucket},
    upload,
};
use crate::{
    Cluster, ClusterError,
    cluster::{S3_PATH, query_value},
    directory::{Directory, DirectoryError, Entry, Extent, Manifest, Packs},
};
use bytes::{Bytes, BytesMut};
use hyper::StatusCode;
use rondel_admin::client::{AdminClient, AdminError, Answer};
use rondel_server::backup::s3::{
    BucketOutcome, BucketRecord, S3Frame, VersionAccess, VersionOutcome, VersionRecord,
};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    collections::BTreeSet,
    io::{self, Read},
    iter, mem,
};

/// The bucket type under which options and reports name S3 buckets.
pub(crate) const S3_TYPE: &str = "s3";
const BATCH_VERSIONS: usize = 256;
/// A batch is also closed at this size of data, so that a request holds at most twice as much.
const BATCH_BYTES: u64 = 8 << 20;
/// The size of the chunks in which a version above [`BATCH_BYTES`] is streamed.
const CHUNK_BYTES: u64 = 1 << 20;

impl RestoreOptions {
    /// Whether an S3 bucket is selected: as the bucket `s3/NAME`, or as `NAME` of the type `s3`.
    pub(super) fn includes_s3_bucket(&self, name: &str) -> bool {
        match (self.bucket_type.as_deref(), self.bucket.as_deref()) {
            (None | Some(S3_TYPE), None) => true,
            (Some(S3_TYPE), Some(bucket)) => bucket == name.as_bytes(),
            (None, Some(bucket)) => bucket == format!("{S3_TYPE}/{name}").as_bytes(),
            (Some(_), _) => false,
        }
    }
}

/// Streams the selected entries of a backup's catalog. With a key selected, a bucket is included only if it has that key.
pub(crate) fn selected<'a>(
    directory: &'a Directory,
    options: &'a RestoreOptions,
    chain: &'a [Manifest],
) -> impl Iterator<Item = Result<Entry, DirectoryError>> + 'a {
    let (mut is_selected, mut held_back) = (false, None);
    let entries = directory.catalog(chain).flat_map(move |entry| match &entry {
        Ok(Entry::Bucket(bucket)) => {
            is_selected = options.includes_s3_bucket(&bucket.name);
            held_back = is_selected.then_some(entry);
            [held_back.take_if(|_| options.key.is_none()), None]
        }
        Ok(Entry::Version { record, .. }) => {
            let has_key = options.key.as_ref().is_none_or(|key| key == record.key.as_bytes());
            if is_selected && has_key { [held_back.take(), Some(entry)] } else { [None, None] }
        }
        Err(_) => [Some(entry), None],
    });
    entries.flatten().map(|entry| {
        let mut entry = entry?;
        match (&mut entry, &options.into) {
            (Entry::Bucket(bucket), Some(name)) => bucket.make_copy(&String::from_utf8_lossy(name)),
            (Entry::Version { record, .. }, Some(_)) => record.make_copy(),
            (_, None) => {}
        }
        Ok(entry)
    })
}

/// What the selected buckets and versions need of a cluster.
#[derive(Clone, Copy, Default)]
pub(super) struct Needs {
    extended: bool,
    master_key: bool,
}

/// Checks the hashes of the files that hold the selected S3 data. Returns `None` if there is no such data.
pub(super) fn check(
    directory: &Directory,
    options: &RestoreOptions,
    chain: &[Manifest],
) -> Result<Option<Needs>, DirectoryError> {
    let packs = Packs::new(directory, chain);
    let mut needed_packs = BTreeSet::new();
    let mut needs: Option<Needs> = None;
    for entry in selected(directory, options, chain) {
        let entry = entry?;
        let needs = needs.get_or_insert_default();
        needs.extended |= entry.is_extended();
        match entry {
            Entry::Bucket(bucket) => needs.master_key |= bucket.encrypts(),
            Entry::Version { record, data } => {
                needs.master_key |= record.is_encrypted();
                needed_packs.extend(packs.holding(data)?);
            }
        }
    }

    needed_packs.into_iter().try_for_each(|pack| directory.check_hash(&pack.name))?;
    Ok(needs)
}

/// Enables S3 in the cluster, with the features that the restore needs. A dry run only checks that the node supports them.
pub(super) async fn enable(cluster: &Cluster<'_>, needs: Needs, dry_run: bool) -> Result<(), RestoreError> {
    let resource = if needs.extended { "extend" } else { "enable" };
    let path = format!("{S3_PATH}/{resource}?master_key={}&dry_run={dry_run}", needs.master_key);
    match cluster.post::<serde_json::Value>(&path, &()).await {
        Err(ClusterError::Refused { address, status: StatusCode::NOT_FOUND, .. }) => {
            Err(RestoreError::S3Unsupported(address))
        }
        enabled => Ok(enabled.map(drop)?),
    }
}

/// Returns the cluster's bucket of this name.
pub(super) async fn present_bucket(
    restore: &Restore<'_>,
    name: &str,
) -> Result<Option<BucketRecord>, RestoreError> {
    let Restore { cluster, options, .. } = *restore;
    let mut requests = Requests { cluster, options, backup_id: 0, bucket: name.into(), listener: 0 };
    requests.look_up("present-bucket", &()).await
}

/// Restores the selected buckets and versions, and adds their outcomes to `report`.
pub(super) async fn restore(
    restore: &Restore<'_>,
    report: &mut RestoreReport,
    on_event: &mut dyn FnMut(RestoreEvent),
) -> Result<(), RestoreError> {
    let Restore { directory, cluster, options, chain, is_in_place, .. } = *restore;
    let backup_id = chain[0].began_ms;
    let requests = Requests { cluster, options, backup_id, bucket: String::new(), listener: 0 };
    let packs = Packs::new(directory, chain);
    let review = AccessReview::new(restore)?;
    let mut upload =
        Upload { requests, packs, review, bucket: None, report, on_event, skipped_markers: None };

    let (mut batch, mut batch_bytes, mut outcome) = (Vec::new(), 0_u64, BucketOutcome::Equal);
    for entry in selected(directory, options, chain) {
        match (entry?, &outcome) {
            (Entry::Bucket(mut bucket), _) => {
                upload.batch(mem::take(&mut batch)).await?;
                // A test cluster must not write to the replicas and webhooks of production.
                let omits_targets = !is_in_place && !options.s3_targets && bucket.remove_targets();
                outcome = upload.begin_bucket(bucket).await?;
                upload.note_bucket(&outcome, omits_targets);
            }
            (Entry::Version { .. }, BucketOutcome::Refused(_)) => upload.report.refused += 1,
            (Entry::Version { mut record, .. }, BucketOutcome::Created) if options.dry_run => {
                if let Some(bucket) = &upload.bucket {
                    upload.review.review_version(bucket, &mut record, None)?;
                }
                upload.report.tally.restored += 1;
            }
            (Entry::Version { record, data }, _) => {
                batch_bytes = batch_bytes.saturating_add(record.size);
                batch.push((record, data));
                if batch.len() >= BATCH_VERSIONS || batch_bytes >= BATCH_BYTES {
                    batch_bytes = 0;
                    upload.batch(mem::take(&mut batch)).await?;
                }
            }
        }
    }
    upload.batch(batch).await?;

    upload.review.report_versions(upload.report);
    restore.store_receipts(upload.review.receipts, upload.report).await;

    if let Some((count, example)) = upload.skipped_markers {
        upload.report.warnings.push(format!(
            "delete markers that would hide current S3 objects are left out: {count}, such as that of {example}; \
             --replace restores them"
        ));
    }
    Ok(())
}

struct Upload<'a> {
    requests: Requests<'a>,
    packs: Packs<'a>,
    review: AccessReview<'a>,
    /// The bucket whose versions come next.
    bucket: Option<ReviewedBucket>,
    report: &'a mut RestoreReport,
    on_event: &'a mut dyn FnMut(RestoreEvent),
    /// The number of missing delete markers that the cluster has not taken, and the first one's object.
    skipped_markers: Option<(u64, String)>,
}

impl Upload<'_> {
    /// Restores a bucket with the access that its review leaves.
    async fn begin_bucket(&mut self, record: BucketRecord) -> Result<BucketOutcome, RestoreError> {
        let Requests { cluster, options, .. } = self.requests;
        self.requests.bucket.clone_from(&record.name);
        let was_extended = record.is_extended();
        let present: Option<BucketRecord> = self.requests.look_up("present-bucket", &()).await?;
        let mut bucket = self.review.review_bucket(record, present.as_ref(), self.report);

        // The settings of a later backup may need more of the cluster.
        if bucket.record.is_extended() && !was_extended {
            enable(cluster, Needs { extended: true, master_key: false }, options.dry_run).await?;
        }

        let mut outcome = self.requests.post_json("buckets", &bucket.record).await?;
        if outcome == BucketOutcome::Created {
            bucket.report_creation(self.report);
        }
        let lacked_rules =
            bucket.record.has_targets() && present.is_some_and(|present| !present.has_targets());
        if outcome == BucketOutcome::Equal && lacked_rules {
            self.report.settings.push(format!("{S3_TYPE}/{}", bucket.record.name));
        }
        if outcome == BucketOutcome::Differs
            && options.revive_access
            && self.requests.post_json("revive-access", &bucket.record).await?
        {
            self.report.settings.push(format!("{S3_TYPE}/{}", bucket.record.name));
            outcome = if options.dry_run {
                BucketOutcome::Equal
            } else {
                self.requests.post_json("buckets", &bucket.record).await?
            };
        }

        self.bucket = Some(bucket);
        Ok(outcome)
    }

    /// Removes the access that the versions of a batch have lost since the backup.
    async fn review_versions(&mut self, batch: &mut [(VersionRecord, Extent)]) -> Result<(), RestoreError> {
        let Some(bucket) = &self.bucket else { return Ok(()) };
        let mut records: Vec<_> = batch.iter_mut().map(|(record, _)| record).collect();
        records.retain(|record| record.access(&bucket.tested_tags).is_some());
        if records.is_empty() {
            return Ok(());
        }

        let present: Vec<Option<VersionAccess>> = self.requests.look_up("present-versions", &records).await?;
        for (index, record) in records.into_iter().enumerate() {
            self.review.review_version(bucket, record, present.get(index).and_then(Option::as_ref))?;
        }
        Ok(())
    }

    fn note_bucket(&mut self, outcome: &BucketOutcome, omits_targets: bool) {
        let name = format!("{S3_TYPE}/{}", self.requests.bucket);
        if omits_targets {
            self.report.warnings.push(format!(
                "the notification and replication rules of {name} are left out, because this is another cluster; \
                 --s3-targets restores them"
            ));
        }

        match outcome {
            BucketOutcome::Created => self.report.settings.push(name),
            BucketOutcome::Equal => {}
            BucketOutcome::Differs => self.report.differing_settings.push(name),
            BucketOutcome::Refused(reason) => {
                (self.on_event)(RestoreEvent::Refused(format!("{name}: {reason}")));
                self.report.held_back.push(format!("the objects of {name}, because {reason}"));
                self.report.refused_buckets.push(name.clone());
                self.report.differing_settings.push(name);
            }
        }
    }

    fn note_version(&mut self, record: &VersionRecord, outcome: VersionOutcome) {
        match outcome {
            VersionOutcome::Missing | VersionOutcome::Restored => self.report.tally.restored += 1,
            VersionOutcome::Stays => self.report.tally.stayed += 1,
            VersionOutcome::Refused(reason) => {
                self.report.refused += 1;
                let (bucket, key) = (&self.requests.bucket, record.key.escape_debug());
                (self.on_event)(RestoreEvent::Refused(format!("{S3_TYPE}/{bucket}/{key}: {reason}")));
            }
        }
    }

    /// Restores versions of the current bucket. Only the last can be larger than [`BATCH_BYTES`].
    async fn batch(&mut self, mut batch: Vec<(VersionRecord, Extent)>) -> Result<(), RestoreError> {
        if batch.is_empty() {
            return Ok(());
        }
        self.review_versions(&mut batch).await?;

        let records: Vec<_> = batch.iter().map(|(record, _)| record).collect();
        let outcomes: Vec<VersionOutcome> = self.requests.post_json("match", &records).await?;
        let mut missing = Vec::new();
        for ((record, data), outcome) in batch.into_iter().zip(outcomes) {
            match outcome {
                VersionOutcome::Missing
                    if self.bucket.as_ref().is_some_and(|bucket| self.review.holds_back_data(bucket)) =>
                {
                    self.report.refused += 1
                }
                VersionOutcome::Missing if !self.requests.options.dry_run => missing.push((record, data)),
                outcome => self.note_version(&record, outcome),
            }
        }
        let large = missing.pop_if(|(record, _)| record.size > BATCH_BYTES);
        if !missing.is_empty() {
            self.send_small(&missing).await?;
        }
        if let Some((record, data)) = large {
            self.send_large(&record, data).await?;
        }
        let tally = self.report.tally;
        (self.on_event)(RestoreEvent::Uploaded(tally.restored + tally.stayed + tally.deleted));
        Ok(())
    }

    async fn send_small(&mut self, versions: &[(VersionRecord, Extent)]) -> Result<(), RestoreError> {
        // Packs have a key's versions newest first, and each backward seek would open a pack again.
        let mut loaded: Vec<_> =
            versions.iter().map(|(record, data)| (record, *data, Bytes::new())).collect();
        let mut by_offset: Vec<_> = loaded.iter_mut().collect();
        by_offset.sort_unstable_by_key(|(_, data, _)| data.offset);
        for (record, data, bytes) in by_offset {
            let read = self.packs.open(*data).and_then(|mut data| read_up_to(&mut data, record.size));
            *bytes = read.map_err(DirectoryError::Io)?;
        }

        let mut body = BytesMut::new();
        for (record, _, bytes) in loaded {
            body.extend_from_slice(&S3Frame::Version(Box::new(record.clone())).encode());
            body.extend_from_slice(&S3Frame::Data(bytes).encode());
        }
        let outcomes: Vec<VersionOutcome> = self.requests.post("versions", body.freeze()).await?;
        for ((record, _), outcome) in versions.iter().zip(outcomes) {
            if record.is_delete_marker() && outcome == VersionOutcome::Stays && !self.requests.options.replace
            {
                let object = || format!("{S3_TYPE}/{}/{}", self.requests.bucket, record.key.escape_debug());
                self.skipped_markers.get_or_insert_with(|| (0, object())).0 += 1;
            }
            self.note_version(record, outcome);
        }
        Ok(())
    }

    async fn send_large(&mut self, record: &VersionRecord, data: Extent) -> Result<(), RestoreError> {
        let (packs, header) = (&mut self.packs, S3Frame::Version(Box::new(record.clone())).encode());
        let stream = async |client: &AdminClient, address: &str, path: &str| {
            let mut data = packs.open(data).map_err(|error| AdminError::Sink(error.into()))?;
            let chunks = iter::repeat_with(|| read_up_to(&mut data, CHUNK_BYTES));
            let chunks = chunks.take_while(|chunk| !chunk.as_ref().is_ok_and(Bytes::is_empty));
            client.post_stream(address, path, iter::once(Ok(header.clone())).chain(chunks)).await
        };
        let outcome = self.requests.send("version", stream).await?;
        self.note_version(record, outcome);
        Ok(())
    }
}

fn read_up_to(from: &mut impl Read, bytes: u64) -> io::Result<Bytes> {
    let mut buffer = Vec::new();
    from.take(bytes).read_to_end(&mut buffer)?;
    Ok(buffer.into())
}

/// Sends the requests for one bucket, with retries over all nodes. Each request is idempotent.
struct Requests<'a> {
    cluster: &'a Cluster<'a>,
    options: &'a RestoreOptions,
    /// Lets the cluster recognize the objects that an earlier attempt of this restore has written.
    backup_id: u64,
    bucket: String,
    /// Selects the admin listener, and advances with each failure.
    listener: usize,
}

impl Requests<'_> {
    /// Asks what the cluster holds. The answer is empty if an earlier release lacks the route.
    async fn look_up<T: DeserializeOwned + Default>(
        &mut self,
        resource: &str,
        body: &impl Serialize,
    ) -> Result<T, RestoreError> {
        match self.post_json(resource, body).await {
            Err(RestoreError::Cluster(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. })) => {
                Ok(T::default())
            }
            answer => answer,
        }
    }

    async fn post_json<T: DeserializeOwned>(
        &mut self,
        resource: &str,
        body: &impl Serialize,
    ) -> Result<T, RestoreError> {
        self.post(resource, serde_json::to_vec(body).map_err(DirectoryError::Json)?.into()).await
    }

    async fn post<T: DeserializeOwned>(&mut self, resource: &str, body: Bytes) -> Result<T, RestoreError> {
        self.send(resource, async |client, address, path| {
            client.post_bytes(address, path, body.clone()).await
        })
        .await
    }

    async fn send<T: DeserializeOwned>(
        &mut self,
        resource: &str,
        mut request: impl AsyncFnMut(&AdminClient, &str, &str) -> Result<Answer, AdminError>,
    ) -> Result<T, RestoreError> {
        let bucket = query_value(&self.bucket);
        let RestoreOptions { replace, s3_targets, revive_access, dry_run, .. } = self.options;
        let unnamed = self.options.bucket.is_none();
        let path = format!(
            "{S3_PATH}/{resource}?bucket={bucket}&replace={replace}&dry_run={dry_run}&targets={s3_targets}&backup_id={}\
             &revive_access={revive_access}&unnamed={unnamed}",
            self.backup_id
        );
        let mut attempts = 0;
        loop {
            let (client, address) = self.cluster.endpoint(self.listener)?;
            let error = match request(&client, &address, &path).await {
                Ok(answer) if answer.status.is_success() => {
                    return Ok(answer.json(&address, &path).map_err(ClusterError::InvalidResponse)?);
                }
                Ok(answer) => ClusterError::refused(address, answer),
                Err(AdminError::Sink(error)) => {
                    return Err(DirectoryError::Io(io::Error::other(error)).into());
                }
                Err(error) => ClusterError::Transfer(error),
            };
            (attempts, self.listener) = (attempts + 1, self.listener + 1);
            if attempts >= upload::ATTEMPTS_MAX || !error.is_transient() {
                return Err(error.into());
            }
            self.cluster.sleep(upload::RETRY_DELAY).await;
        }
    }
}
