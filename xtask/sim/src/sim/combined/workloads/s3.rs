//! The S3 workload: inline, chunked and multipart objects, with and without conditions.

use super::{Failure, Profile, Quorum, Reading, Receipt, Update, Workload, group_of, parse_key};
use crate::sim::combined::{
    Episode,
    archive::Archive,
    backup::Backup,
    ledger::{Key, Semantics, Version, Versions},
    node::Node,
    site::{CheckResult, Site, eventually, failed},
    swarm::DataKind,
};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{TryStreamExt as _, future::LocalBoxFuture, stream};
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use rondel_backup::RowContent;
use rondel_s3::{
    Attributes, Body, Bucket, Completion, Conditions, Error, ListRequest, Owner, Store, VersionId,
    WriteOptions,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

pub(in crate::sim::combined) const BUCKET: &str = "photos";
const PART_BYTES: usize = 100;
/// The size of an object and whether it is uploaded in parts, by its version. The last has so many parts that its head
/// does not list them.
const LAYOUTS: [(usize, bool); 9] = [
    (200, false),
    (600, false),
    (250, true),
    (1_100, false),
    (150, true),
    (350, false),
    (10, false),
    (350, true),
    (1_750, true),
];
/// After this time, the collector aborts the uploads of puts that have died.
const ABANDONED_AFTER: Duration = Duration::from_hours(48);

#[derive(Default)]
pub(super) struct S3Objects {
    /// The version of each ETag that a put may have produced.
    etags: Mutex<BTreeMap<String, Version>>,
}

#[async_trait]
impl Workload for S3Objects {
    fn profile(&self) -> Profile {
        Profile {
            name: BUCKET,
            bucket_type: Some("s3"),
            data: DataKind::S3,
            semantics: Semantics::Linearizable,
            n_val: 3,
            has_blind_puts: true,
            has_queries: true,
        }
    }

    async fn create(&self, node: &Node) -> CheckResult {
        node.s3().enable().await.map_err(failed("enabling S3"))?;
        let created = node.s3().create_bucket(BUCKET, owner(), BTreeMap::new()).await;
        created.map(drop).map_err(failed("creating a bucket"))
    }

    async fn read(&self, node: &Node, key: Key, _: Quorum) -> Result<Reading, Failure> {
        let bucket = node.s3().bucket(BUCKET).await?;
        let key = key.to_string();
        let stored = match node.s3().version(&bucket, &key, None).await {
            Err(Error::NoSuchKey) => return Ok(Reading::default()),
            stored => stored?,
        };
        let object =
            stored.object.as_ref().ok_or(Failure::wrong("an unversioned key has a delete marker"))?;

        let download = node.s3().read(&bucket, &key, &stored, 0..object.size).await?;
        let bytes = download.map_ok(|bytes| bytes.to_vec()).try_concat().await?;
        let versions = [version_of(&bytes)?].into();
        Ok(Reading { versions, context: Some(object.etag.clone().into()), ..Reading::default() })
    }

    async fn write(&self, node: &Node, update: Update, _: Quorum) -> Result<Receipt, Failure> {
        let bucket = node.s3().bucket(BUCKET).await?;
        let key = update.key.to_string();
        let mut conditions = Conditions::default();
        match update.read.map(|read| read.context) {
            Some(Some(etag)) => conditions.if_match = Some(String::from_utf8_lossy(&etag).into()),
            Some(None) => conditions.if_none_match = Some("*".into()),
            None => {}
        }

        match update.version {
            Some(version) => {
                let is_multipart = layout(version).1;
                self.etags.lock().insert(etag_of(&payload(version), is_multipart), version);
                let options = WriteOptions { conditions, request: update.request_id.map(|_| version.into()) };
                put(
                    node.s3(),
                    &bucket,
                    &key,
                    &payload(version),
                    is_multipart,
                    Attributes::default(),
                    options,
                )
                .await?;
                Ok(Receipt::Stored(None))
            }
            None => {
                node.s3().delete(&bucket, &key, None, conditions).await?;
                Ok(Receipt::DeletedOrAbsent)
            }
        }
    }

    fn is_repeatable(&self, update: &Update) -> bool {
        update.version.is_none_or(|version| !layout(version).1)
    }

    async fn list(&self, node: &Node, group: Option<u32>) -> Result<Vec<Key>, Failure> {
        let bucket = node.s3().bucket(BUCKET).await?;
        let items = node.s3().list_objects(&bucket, &everything()).await?.items;
        if !items.is_sorted_by(|one, next| one.key < next.key) {
            return Err(Failure::Wrong(format!("the keys are out of order: {items:?}")));
        }

        let mut keys = Vec::new();
        for item in items {
            let version = self.etags.lock().get(&item.etag).copied();
            let version = version.filter(|version| layout(*version).0 as u64 == item.size);
            let version = version.ok_or_else(|| Failure::Wrong(format!("no client has written {item:?}")))?;
            if group.is_none_or(|group| group == group_of(version)) {
                keys.push(parse_key(item.key.as_bytes())?);
            }
        }
        Ok(keys)
    }

    fn backed_up(&self, backup: &Backup, key: Key) -> Result<Versions, Failure> {
        backup.s3_objects(BUCKET, key).map(version_of).collect()
    }

    fn saved(&self, _: &RowContent, data: &[u8]) -> Result<Versions, Failure> {
        Ok([version_of(data)?].into())
    }

    async fn maintain(&self, node: &Node) -> Result<(), Failure> {
        node.s3().sweep(true).await?;
        Ok(())
    }

    /// Checks that a full garbage collection spares all objects, and that no chunk outlives their deletion.
    fn audit<'a>(&'a self, site: &'a Site) -> LocalBoxFuture<'a, CheckResult> {
        Box::pin(async move {
            site.with_archive(Archive::audit).await?;

            let control = &site.run.control;
            let node = site.first_node().await?;
            control.skip_time(ABANDONED_AFTER);

            eventually(control, async || {
                collect_all(node.s3(), BUCKET).await.map_err(failed("garbage collection"))
            })
            .await?;
            let damaged = eventually(control, async || damaged_keys(&node).await).await?;
            if !damaged.is_empty() {
                return Err(format!("after garbage collection, the S3 objects {damaged:?} are damaged"));
            }
            match eventually(control, async || delete_all(node.s3()).await.map_err(failed("deleting")))
                .await?
            {
                chunks if chunks <= entries_of_lost_chunks(site).await? => Ok(()),
                chunks => Err(format!("{chunks} chunks remain after all S3 objects were deleted")),
            }
        })
    }
}

/// Returns the keys that `rondel s3 check` reports.
pub(in crate::sim::combined) async fn damaged_keys(node: &Node) -> CheckResult<Vec<Key>> {
    let bucket = node.s3().bucket(BUCKET).await.map_err(failed("reading the bucket"))?;
    let page = node.s3().check(&bucket, "").await.map_err(failed("checking the bucket"))?;
    page.defects.iter().map(|defect| defect.key.parse().map_err(failed("parsing a key"))).collect()
}

/// Counts the index entries that [`Episode::LoseChunk`] has left without their rows, which a sweep takes for chunks.
async fn entries_of_lost_chunks(site: &Site) -> CheckResult<u64> {
    let mut keys = BTreeSet::new();
    if site.run.scenario.episodes.contains(&Episode::LoseChunk) {
        for number in site.cluster.nodes() {
            keys.extend(
                site.node(number).await?.cluster.stray_entries().await.map_err(failed("listing entries"))?,
            );
        }
    }
    Ok(keys.len() as u64)
}

pub(in crate::sim::combined) fn owner() -> Owner {
    Owner { name: "ada".into(), id: 1 }
}

pub(in crate::sim::combined) async fn put(
    store: &Store,
    bucket: &Arc<Bucket>,
    key: &str,
    bytes: &[u8],
    is_multipart: bool,
    attributes: Attributes,
    options: WriteOptions,
) -> Result<VersionId, Error> {
    if !is_multipart {
        let staged = store.stage(bucket, key, bytes.len() as u64, &mut body(bytes), options).await?;
        return Ok(store.commit(staged, attributes).await?.id());
    }

    let upload = store.create_upload(bucket, key, attributes).await?;
    let mut parts = Vec::new();
    for (number, part) in (1..).zip(bytes.chunks(PART_BYTES)) {
        let staged =
            store.stage_part(bucket, key, (upload, number), part.len() as u64, &mut body(part)).await?;
        parts.push((number, store.commit_part(staged, None).await?.etag()));
    }
    match store.prepare_completion(bucket, key, upload, &parts).await? {
        Completion::Done(version) => Ok(version.id()),
        Completion::Pending(pending) => Ok(store.complete(bucket, pending, None, options).await?.id()),
    }
}

/// Aborts all uploads of a bucket, and deletes all data that no object needs.
pub(in crate::sim::combined) async fn collect_all(store: &Store, name: &str) -> Result<(), Error> {
    let bucket = store.bucket(name).await?;
    for (key, upload) in store.list_uploads(&bucket, &everything(), None).await?.items {
        store.abort_upload(&bucket, &key, upload.id).await?;
    }
    // A forced sweep also resumes the collector after an accepted loss.
    store.sweep(true).await?;
    store.collect_garbage(true).await.map(drop)
}

/// Deletes all objects, and returns the number of chunks that the collector leaves behind.
async fn delete_all(store: &Store) -> Result<u64, Error> {
    let bucket = store.bucket(BUCKET).await?;
    for key in store.list_keys(&bucket, &everything()).await?.items {
        store.delete(&bucket, &key, None, Conditions::default()).await?;
    }
    store.collect_garbage(true).await?;
    Ok(store.sweep(false).await?.chunks)
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            // No run removes a master key before its rotation has ended.
            _ if error.is_missing_key() => Self::wrong(error),
            Error::PreconditionFailed | Error::NoSuchKey | Error::Replaced => Self::Conflict,
            Error::Unavailable(_) | Error::Overloaded | Error::DiskFull | Error::NotEnabled => {
                Self::refused(error)
            }
            Error::Unknown => Self::Unknown(error.to_string()),
            Error::MissingData(_) => Self::Damaged(error.to_string()),
            _ => Self::wrong(error),
        }
    }
}

pub(in crate::sim::combined) fn is_multipart(version: Version) -> bool {
    layout(version).1
}

fn layout(version: Version) -> (usize, bool) {
    LAYOUTS[version as usize % LAYOUTS.len()]
}

fn payload(version: Version) -> Vec<u8> {
    sized_payload(version, layout(version).0)
}

/// Returns the data of a version: its number, and then random bytes.
pub(in crate::sim::combined) fn sized_payload(version: Version, size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    fastrand::Rng::with_seed(version.into()).fill(&mut bytes);
    bytes[..size_of::<Version>()].copy_from_slice(&version.to_le_bytes());
    bytes
}

fn version_of(bytes: &[u8]) -> Result<Version, Failure> {
    let version = bytes.first_chunk().copied().map(Version::from_le_bytes);
    version
        .filter(|version| payload(*version) == bytes)
        .ok_or(Failure::wrong("no client has written this data"))
}

pub(in crate::sim::combined) fn etag_of(bytes: &[u8], is_multipart: bool) -> String {
    if !is_multipart {
        return hex::encode(Md5::digest(bytes));
    }
    let md5s: Vec<u8> = bytes.chunks(PART_BYTES).flat_map(Md5::digest).collect();
    format!("{}-{}", hex::encode(Md5::digest(&md5s)), bytes.len().div_ceil(PART_BYTES))
}

/// Returns a body whose frames don't align with chunks.
pub(in crate::sim::combined) fn body(bytes: &[u8]) -> impl Body + use<> {
    stream::iter(bytes.chunks(300).map(|frame| Ok(Bytes::copy_from_slice(frame))).collect::<Vec<_>>())
}

fn everything() -> ListRequest {
    ListRequest { limit: usize::MAX, ..ListRequest::default() }
}
