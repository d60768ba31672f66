//! Downloads the S3 buckets of a cluster into a catalog and packs.
//!
//! Keys are read in batches. If a response breaks off, the next node is asked for the keys that are not complete yet, and
//! the data of an unfinished version stays in the pack unused.

use super::{
    CreateError, CreateEvent,
    download::{ATTEMPTS_MAX, RETRY_DELAY},
};
use crate::{
    Cluster, ClusterError,
    cluster::{S3_PATH, query_value},
    directory::{Directory, DirectoryError, Entry, Extent, Manifest, Packs, S3Files, S3Writer},
    runtime,
};
use bytes::BytesMut;
use hyper::StatusCode;
use rondel_server::backup::{
    BadFrame, Row, Skipped,
    s3::{BucketRecord, KeyPage, KeyRequest, ReadRequest, S3Frame, Serial, VersionRecord},
};
use rustc_hash::FxHashMap;
use serde::de::DeserializeOwned;
use std::{
    collections::{BTreeSet, VecDeque},
    mem,
};

/// The versions of one key whose data is in the packs.
type Stored = Vec<(Serial, Extent)>;

/// The S3 data that a chain has.
#[derive(Debug, Default)]
pub(super) struct S3Base {
    /// By the hash of the bucket's id and the key.
    keys: FxHashMap<[u8; 16], Stored>,
    /// The size of the chain's packs.
    bytes: u64,
}

impl S3Base {
    /// Reads the newest catalog of a chain, which is newest first.
    pub(super) fn load(directory: &Directory, chain: &[Manifest]) -> Result<Self, DirectoryError> {
        let (mut base, mut id) =
            (Self { bytes: Packs::new(directory, chain).total_bytes(), ..Self::default() }, 0);
        for entry in chain.iter().take(1).flat_map(|newest| directory.catalog(newest)) {
            match entry? {
                Entry::Bucket(bucket) => id = bucket.id,
                Entry::Version { record, data } if record.size > 0 => {
                    let stored =
                        base.keys.entry(hash(id, &record.key)).or_insert_with(|| Vec::with_capacity(1));
                    stored.push((record.serial, data));
                }
                Entry::Version { .. } => {}
            }
        }
        Ok(base)
    }
}

fn hash(bucket: u64, key: &str) -> [u8; 16] {
    Row::mark_of(&[&bucket.to_be_bytes(), key.as_bytes()].concat())
}

/// Downloads all buckets and versions, except the data that `base` has. Returns `None` if the cluster has no S3 bucket.
/// Adds the damaged keys and versions to `skipped`.
pub(super) async fn buckets(
    directory: &Directory,
    cluster: &Cluster<'_>,
    base: &S3Base,
    skipped: &mut BTreeSet<Skipped>,
    on_event: &mut (impl FnMut(CreateEvent) + Send),
) -> Result<Option<S3Files>, CreateError> {
    let writer = S3Writer::new(directory, base.bytes)?;
    let mut download = Download { writer, skipped, on_event, versions: 0, listener: 0, failures: 0 };
    let page: Vec<BucketRecord> = match download.get(cluster, "buckets").await {
        // S3 can't be enabled while any member runs a release without it.
        Err(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. }) => return Ok(None),
        page => page?,
    };
    if page.is_empty() {
        return Ok(None);
    }
    (download.on_event)(CreateEvent::DownloadStarted);
    let downloaded = download.all_buckets(cluster, base, page).await;
    (download.on_event)(CreateEvent::DownloadEnded);
    downloaded?;
    Ok(Some(download.writer.finish()?))
}

struct Download<'a> {
    writer: S3Writer<'a>,
    skipped: &'a mut BTreeSet<Skipped>,
    on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    /// The number of versions in the catalog.
    versions: u64,
    /// Selects the admin listener, and advances with each failure.
    listener: usize,
    /// The number of failures since the last progress.
    failures: usize,
}

/// The state of one response.
#[derive(Default)]
struct Response {
    /// The received part of an incomplete frame.
    buffer: BytesMut,
    /// The complete versions of the current key.
    versions: Vec<(VersionRecord, Extent)>,
    /// The damaged versions of the current key.
    skipped: Vec<Skipped>,
    /// The version whose data is arriving, its offset, and how many bytes of it are still to come.
    open: Option<(VersionRecord, u64, u64)>,
}

/// A reason to abort a response.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error(transparent)]
    Frame(#[from] BadFrame),
    #[error(transparent)]
    Write(#[from] DirectoryError),
    #[error("{0}")]
    Failed(String),
}

impl Download<'_> {
    /// Downloads the buckets of the first page, and those of all later pages.
    async fn all_buckets(
        &mut self,
        cluster: &Cluster<'_>,
        base: &S3Base,
        mut page: Vec<BucketRecord>,
    ) -> Result<(), CreateError> {
        while let Some(last) = page.last() {
            let next = format!("buckets?after={}", query_value(&last.name));
            for bucket in page {
                self.bucket(cluster, base, bucket).await?;
            }
            page = self.get(cluster, &next).await?;
        }
        Ok(())
    }

    async fn bucket(
        &mut self,
        cluster: &Cluster<'_>,
        base: &S3Base,
        bucket: BucketRecord,
    ) -> Result<(), CreateError> {
        let (name, id, mut next) = (bucket.name.clone(), bucket.id, Some(String::new()));
        self.writer.put_entry(&Entry::Bucket(bucket)).map_err(CreateError::WriteRow)?;
        while let Some(after) = next {
            let resource =
                format!("keys?bucket={}&id={id}&after={}", query_value(&name), query_value(&after));
            let page: KeyPage = self.get(cluster, &resource).await?;
            let with_stored = |key: String| {
                let stored = base.keys.get(&hash(id, &key)).cloned().unwrap_or_default();
                (key, stored)
            };
            let mut keys: VecDeque<_> = page.keys.into_iter().map(with_stored).collect();
            while !keys.is_empty() {
                match self.read(cluster, &name, id, &mut keys).await {
                    Err(CreateError::Cluster(error)) => self.pause_after(error).await?,
                    read => read?,
                }
            }
            next = page.next;
        }
        Ok(())
    }

    async fn get<T: DeserializeOwned>(
        &mut self,
        cluster: &Cluster<'_>,
        resource: &str,
    ) -> Result<T, ClusterError> {
        loop {
            match cluster.get(&format!("{S3_PATH}/{resource}")).await {
                Err(error) => self.pause_after(error).await?,
                answer => {
                    self.failures = 0;
                    return answer;
                }
            }
        }
    }

    /// Waits before the next attempt, or returns the error if there is to be none.
    async fn pause_after(&mut self, error: ClusterError) -> Result<(), ClusterError> {
        (self.failures, self.listener) = (self.failures + 1, self.listener + 1);
        let is_transient = error.is_transient() || matches!(error, ClusterError::Unreachable(_));
        if self.failures >= ATTEMPTS_MAX || !is_transient {
            return Err(error);
        }
        (self.on_event)(CreateEvent::Resuming(error));
        runtime::sleep(RETRY_DELAY).await;
        Ok(())
    }

    /// Asks one node for `keys`, and removes each that is complete.
    async fn read(
        &mut self,
        cluster: &Cluster<'_>,
        bucket: &str,
        id: u64,
        keys: &mut VecDeque<(String, Stored)>,
    ) -> Result<(), CreateError> {
        let (client, address) = cluster.endpoint(self.listener)?;
        let key_request = |(key, stored): &(String, Stored)| KeyRequest {
            key: key.clone(),
            known: stored.iter().map(|(serial, _)| *serial).collect(),
        };
        let request =
            ReadRequest { bucket: bucket.to_owned(), id, keys: keys.iter().map(key_request).collect() };
        let (mut response, mut failure) = (Response::default(), None);
        let mut sink = |chunk: bytes::Bytes| {
            response.buffer.extend_from_slice(&chunk);
            self.receive(&mut response, keys).map_err(|error| failure.insert(error).to_string().into())
        };
        let path = format!("{S3_PATH}/versions?skip_damaged=true");
        let answer = client.stream_with_body(&address, &path, &request, &mut sink).await;
        let error = match (failure, answer) {
            (Some(StreamError::Write(error)), _) => return Err(CreateError::WriteRow(error)),
            (Some(StreamError::Failed(reason)), _) => ClusterError::ScanFailed(reason),
            (_, Err(error)) => ClusterError::Transfer(error),
            (_, Ok(answer)) if !answer.status.is_success() => ClusterError::refused(address, answer),
            _ if !keys.is_empty() => ClusterError::IncompleteDownload(address),
            _ => return Ok(()),
        };
        Err(error.into())
    }

    fn receive(
        &mut self,
        response: &mut Response,
        keys: &mut VecDeque<(String, Stored)>,
    ) -> Result<(), StreamError> {
        loop {
            if response.buffer.first() == Some(&Skipped::TAG) {
                let Some(skipped) = Skipped::take(&mut response.buffer)? else { return Ok(()) };
                response.skipped.push(skipped);
                response.open = None;
                continue;
            }

            let Some(frame) = S3Frame::take(&mut response.buffer)? else { return Ok(()) };
            let (key, stored) = keys.front_mut().ok_or(BadFrame)?;
            match (frame, response.open.take()) {
                (S3Frame::Version(record), None) if record.key == *key => {
                    match stored.iter().find(|(serial, _)| *serial == record.serial) {
                        Some((_, data)) => response.versions.push((*record, *data)),
                        None if record.size == 0 => response.versions.push((*record, Extent::default())),
                        None => {
                            let size = record.size;
                            response.open = Some((*record, self.writer.offset(), size));
                        }
                    }
                }
                (S3Frame::Data(bytes), Some((record, offset, left))) => {
                    let left = left.checked_sub(bytes.len() as u64).ok_or(BadFrame)?;
                    self.writer.put_data(&bytes)?;
                    if left > 0 {
                        response.open = Some((record, offset, left));
                        continue;
                    }
                    let data = Extent { offset, bytes: self.writer.offset() - offset };
                    stored.push((record.serial, data));
                    response.versions.push((record, data));
                }
                (S3Frame::Restart, _) => {
                    response.versions.clear();
                    response.skipped.clear();
                }
                (S3Frame::KeyEnd, None) => {
                    self.put_key(mem::take(&mut response.versions))?;
                    self.skipped.extend(response.skipped.drain(..));
                    keys.pop_front();
                }
                (S3Frame::Failed(reason), _) => return Err(StreamError::Failed(reason)),
                _ => return Err(BadFrame.into()),
            }
        }
    }

    /// Adds the versions of a key to the catalog, in the order of their restore. Delete markers come last, because a lifecycle
    /// rule may remove a marker that is its key's only version.
    fn put_key(&mut self, mut versions: Vec<(VersionRecord, Extent)>) -> Result<(), DirectoryError> {
        versions.sort_by_key(|(record, _)| record.is_delete_marker());
        for (record, data) in versions {
            self.writer.put_entry(&Entry::Version { record, data })?;
            self.versions += 1;
            (self.on_event)(CreateEvent::Downloaded(self.versions));
        }
        self.failures = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::tests::copy;
    use std::{io, slice};

    fn version(serial: &str, size: u64) -> S3Frame {
        let record = serde_json::json!({ "key": "k", "serial": serial, "is_null": false, "modified_ms": 1, "etag": "", "size": size });
        S3Frame::Version(serde_json::from_value(record).unwrap())
    }

    #[test]
    fn a_key_that_is_read_again_has_its_new_versions_and_reuses_the_data_that_was_complete() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let empty = directory.manifest(&copy(&directory, 1, None, Vec::new())).unwrap();
        let writer = S3Writer::new(&directory, 0).unwrap();
        let skipped = &mut BTreeSet::new();
        let mut download =
            Download { writer, skipped, on_event: &mut drop, versions: 0, listener: 0, failures: 0 };
        let (mut response, mut keys) =
            (Response::default(), VecDeque::from([("k".to_owned(), Stored::new())]));
        let data = |text: &'static str| S3Frame::Data(text.into());
        let first =
            [version("2", 4), data("ke"), data("pt"), version("1", 9), data("gone"), S3Frame::Restart];
        for frame in first.into_iter().chain([version("3", 3), data("new"), version("2", 4), S3Frame::KeyEnd])
        {
            response.buffer.extend(frame.encode());
            download.receive(&mut response, &mut keys).unwrap();
        }
        assert!(keys.is_empty());
        let manifest = Manifest { s3: Some(download.writer.finish().unwrap()), ..empty };
        let mut packs = Packs::new(&directory, slice::from_ref(&manifest));
        let read = |entry: Result<Entry, _>| match entry.unwrap() {
            Entry::Version { data, .. } => io::read_to_string(packs.open(data).unwrap()).unwrap(),
            other => panic!("{other:?}"),
        };
        assert_eq!(directory.catalog(&manifest).map(read).collect::<Vec<_>>(), ["new", "kept"]);
    }
}
