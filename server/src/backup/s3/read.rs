//! Reads S3 buckets, keys and versions for a backup.
//!
//! The versions of a key are read page by page. If the data of one is collected during the read, the key is read
//! again, so that a key that exists throughout a backup is never missing from it.

use super::{BucketRecord, S3BackupError, S3Backups, S3Frame, Serial, VersionRecord};
use crate::backup::Skipped;
use futures_util::{
    Stream, StreamExt as _, TryStreamExt as _,
    future::{join_all, ready},
    stream,
};
use rondel_s3::{Bucket, CurrentRecord, Error, ListRequest, Store, Version, VersionId, VersionPage};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::mpsc;

/// The number of heads or buckets that are read at once.
const READS_AT_ONCE: usize = 16;
/// The number of frames that wait for the client. Each has at most one chunk.
const FRAMES_QUEUED: usize = 8;
/// How often one request reads a key whose versions are replaced while it reads them.
const ATTEMPTS_MAX: usize = 10;
const PAGE_KEYS: usize = 1_000;
const PAGE_BUCKETS: usize = 512;
/// A page of buckets also ends at this size, since the settings of one may take 1 MiB.
const PAGE_BYTES: usize = 4 << 20;

type FrameSender = mpsc::Sender<Result<S3Frame, Skipped>>;

/// A page of a bucket's keys, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyPage {
    /// The keys that have any version.
    pub keys: Vec<String>,
    /// If there are more keys: the one after which they begin.
    pub next: Option<String>,
}

/// The keys to read from one bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRequest {
    /// The bucket's name.
    pub bucket: String,
    /// See [`BucketRecord::id`].
    pub id: u64,
    /// The keys.
    pub keys: Vec<KeyRequest>,
}

/// One key of a [`ReadRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRequest {
    /// The key.
    pub key: String,
    /// The versions whose data the client has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub known: Vec<Serial>,
}

impl S3Backups {
    /// Returns whether the cluster has any S3 bucket.
    ///
    /// # Errors
    /// [`S3BackupError::Unavailable`] if a partition has no majority.
    pub async fn has_buckets(&self) -> Result<bool, S3BackupError> {
        Ok(self.store.is_enabled() && !self.store.list_buckets(None).await?.is_empty())
    }

    /// Returns the first few buckets whose names sort after `after`. After the last bucket it returns none.
    ///
    /// # Errors
    /// [`S3BackupError::Unavailable`] if a partition has no majority.
    pub async fn buckets(&self, after: &str) -> Result<Vec<BucketRecord>, S3BackupError> {
        let (mut records, mut bytes) = (Vec::new(), 0);
        let mut listed =
            if self.store.is_enabled() { self.store.list_buckets(None).await? } else { Vec::new() };
        listed.retain(|summary| summary.name.as_str() > after);
        for batch in listed.chunks(READS_AT_ONCE) {
            for bucket in join_all(batch.iter().map(|summary| self.find_bucket(&summary.name))).await {
                let Some(bucket) = bucket? else { continue };
                let is_orphaned =
                    crate::backup::user_id(&self.cluster, &bucket.owner.name) != Some(bucket.owner.id);
                let record = BucketRecord::new(&bucket, is_orphaned);
                bytes += serde_json::to_vec(&record).map_or(0, |json| json.len());
                records.push(record);
                if bytes >= PAGE_BYTES || records.len() >= PAGE_BUCKETS {
                    return Ok(records);
                }
            }
        }
        Ok(records)
    }

    /// Returns the keys after `after` of the bucket with this name and id. A bucket that has been deleted has none.
    ///
    /// # Errors
    /// [`S3BackupError::Unavailable`] if a partition has no majority.
    pub async fn keys(&self, bucket: &str, id: u64, after: String) -> Result<KeyPage, S3BackupError> {
        let Some(bucket) = self.find_bucket(bucket).await?.filter(|bucket| bucket.id == id) else {
            return Ok(KeyPage::default());
        };
        let request = ListRequest { after, limit: PAGE_KEYS, ..ListRequest::default() };
        let page = self.store.list_keys(&bucket, &request).await?;
        Ok(KeyPage { keys: page.items, next: page.next })
    }

    /// Streams the versions of the keys, in the order of the request and in bounded memory. Each key ends with
    /// [`S3Frame::KeyEnd`], unless the stream ends with [`S3Frame::Failed`].
    pub fn read(&self, request: ReadRequest) -> impl Stream<Item = S3Frame> + Send + use<> {
        self.read_skipping_damaged(request).scan(false, |has_failed, frame| {
            if *has_failed {
                return ready(None);
            }
            *has_failed = frame.is_err();
            let failed =
                |skipped| S3Frame::Failed(format!("{skipped} cannot be read: data of the object is missing"));
            ready(Some(frame.unwrap_or_else(failed)))
        })
    }

    /// As [`S3Backups::read`], but goes on past damaged versions and keys. A [`Skipped`] voids the version whose data is
    /// incomplete, if any.
    pub fn read_skipping_damaged(
        &self,
        request: ReadRequest,
    ) -> impl Stream<Item = Result<S3Frame, Skipped>> + Send + use<> {
        self.read_page(request, None, usize::MAX)
    }

    /// As [`S3Backups::read_skipping_damaged`], for the newest `limit` intact versions of each key that are older than
    /// `below`.
    pub fn read_page(
        &self,
        request: ReadRequest,
        below: Option<Serial>,
        limit: usize,
    ) -> impl Stream<Item = Result<S3Frame, Skipped>> + Send + use<> {
        let below = below.map(|Serial(serial)| serial);
        let (backups, (frames, mut received)) = (self.clone(), mpsc::channel(FRAMES_QUEUED));
        self.cluster.env().spawn("s3-backup", async move {
            let sent = tokio::select! {
                biased;
                () = frames.closed() => return,
                sent = backups.send_keys(request, below, limit, &frames) => sent,
            };
            if let Err(reason) = sent {
                send(&frames, S3Frame::Failed(reason)).await;
            }
        });
        stream::poll_fn(move |context| received.poll_recv(context))
    }

    pub(super) async fn find_bucket(&self, name: &str) -> Result<Option<Arc<Bucket>>, Error> {
        match self.store.bucket(name).await {
            Err(Error::NoSuchBucket) => Ok(None),
            found => found.map(Some),
        }
    }

    async fn send_keys(
        &self,
        request: ReadRequest,
        below: Option<u128>,
        limit: usize,
        frames: &FrameSender,
    ) -> Result<(), String> {
        let ReadRequest { bucket: name, id, keys } = request;
        let found =
            self.find_bucket(&name).await.map_err(|error| format!("s3/{name} cannot be read: {error}"))?;
        let Some(bucket) = found.filter(|bucket| bucket.id == id) else {
            for _ in keys {
                send(frames, S3Frame::KeyEnd).await;
            }
            return Ok(());
        };
        for batch in keys.chunks(READS_AT_ONCE) {
            let pages =
                join_all(batch.iter().map(|request| self.store.version_page(&bucket, &request.key, below)))
                    .await;
            for (KeyRequest { key, known }, page) in batch.iter().zip(pages) {
                let failed = |error| format!("s3/{name}/{} cannot be read: {error}", key.escape_debug());
                let known = known.iter().copied().collect();
                let mut reader =
                    KeyReader { store: &self.store, bucket: &bucket, key, below, limit, known, frames };
                match reader.send_key(page).await {
                    Err(Error::MissingData(_)) => reader.skip(None).await,
                    sent => sent.map_err(failed)?,
                }
                send(frames, S3Frame::KeyEnd).await;
            }
        }
        Ok(())
    }
}

/// Sends the versions of one key.
struct KeyReader<'a> {
    store: &'a Store,
    bucket: &'a Bucket,
    key: &'a str,
    below: Option<u128>,
    limit: usize,
    /// The versions whose data the client has, including those that an earlier attempt has sent.
    known: BTreeSet<Serial>,
    frames: &'a FrameSender,
}

impl KeyReader<'_> {
    async fn send_key(&mut self, mut first_page: Result<VersionPage, Error>) -> Result<(), Error> {
        for _ in 0..ATTEMPTS_MAX {
            match self.send_versions(first_page?).await {
                Err(Error::Replaced) => send(self.frames, S3Frame::Restart).await,
                sent => return sent,
            }
            first_page = self.store.version_page(self.bucket, self.key, self.below).await;
        }
        Err(Error::Replaced)
    }

    async fn send_versions(&mut self, mut page: VersionPage) -> Result<(), Error> {
        let mut sent = 0;
        loop {
            // The ids of a lost page's versions are unknown.
            if page.lost > 0 {
                self.skip(None).await;
            }

            for version in &page.versions {
                if sent == self.limit {
                    return Ok(());
                }
                match self.send_version(version, page.current).await {
                    Ok(()) => sent += 1,
                    Err(Error::MissingData(_)) => self.skip(Some(version.id())).await,
                    Err(error) => return Err(error),
                }
            }

            if page.next.is_none() {
                return Ok(());
            }
            page = self.store.version_page(self.bucket, self.key, page.next).await?;
        }
    }

    async fn send_version(&mut self, version: &Version, current: Option<CurrentRecord>) -> Result<(), Error> {
        let stored = self.store.record(self.bucket, self.key, version).await?;
        let mut state = version.state();
        state.current = current;

        let record = VersionRecord::new(self.key, stored, state);
        let VersionRecord { serial, size, .. } = record;
        send(self.frames, S3Frame::Version(Box::new(record))).await;
        if size == 0 || self.known.contains(&serial) {
            return Ok(());
        }

        let mut data = self.store.read_unmetered(self.bucket, self.key, version, 0..size).await?;
        while let Some(bytes) = data.try_next().await? {
            send(self.frames, S3Frame::Data(bytes)).await;
        }
        self.known.insert(serial);
        Ok(())
    }

    /// Reports one version as damaged, or the whole key.
    async fn skip(&self, version: Option<VersionId>) {
        let _ = self.frames.send(Err(Skipped::of_s3(&self.bucket.name, self.key, version))).await;
    }
}

/// Queues a frame. If the client has gone, [`S3Backups::read`] cancels the task.
async fn send(frames: &FrameSender, frame: S3Frame) {
    let _ = frames.send(Ok(frame)).await;
}
