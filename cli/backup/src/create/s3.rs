//! Downloads the S3 buckets of a cluster into a catalog and packs.
//!
//! Keys are read in batches. If a response breaks off, the next node is asked for the keys that are not complete yet, and
//! the data of an unfinished version stays in the pack unused. A response has one page of each key's versions, and
//! each further page takes a request of its own.

use super::{
    CreateError, CreateEvent,
    download::{ATTEMPTS_MAX, RETRY_DELAY},
};
use crate::{
    Cluster, ClusterError,
    cluster::{S3_PATH, query_value},
    directory::{
        DataFile, Directory, DirectoryError, Entry, Extent, FORMAT_S3, FORMAT_S3_CURRENT, FORMAT_S3_EXTENDED,
        Manifest, Packs, S3Files, S3Writer, StoredVersions,
    },
};
use bytes::BytesMut;
use hyper::StatusCode;
use rondel_server::backup::{
    BadFrame, Skipped,
    s3::{BucketRecord, KeyPage, KeyRequest, ReadRequest, S3Frame, Serial, VersionRecord},
};
use serde::de::DeserializeOwned;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::Arc,
};

/// Releases that read only [`FORMAT_S3`] keep at most this many versions of a key.
const BASIC_VERSIONS_MAX: usize = 1_000;
/// The versions in a page. Nodes without paging never fill one, because it exceeds [`BASIC_VERSIONS_MAX`].
const PAGE_VERSIONS: usize = 2_000;
/// The stored versions that are named for one page. The excess allows for those that have been deleted since.
const PAGE_KNOWN_MAX: usize = 4 * PAGE_VERSIONS;
/// The changed keys that are read in one request.
const PAGE_KEYS: usize = 1_000;
/// A request takes no further key once it names this many stored versions.
const REQUEST_KNOWN_MAX: usize = 100_000;

/// The S3 data that a chain has, and what has changed since.
#[derive(Debug, Default)]
pub(super) struct S3Base {
    /// For each catalog of the chain, newest first.
    catalogs: Vec<Arc<StoredVersions>>,
    /// The size of the chain's packs.
    bytes: u64,
    /// The changed keys by the id of their bucket, or `None` to read all keys.
    changed: Option<BTreeMap<u64, Vec<String>>>,
}

impl S3Base {
    /// Reads the catalogs of a chain, which is newest first, unless no key has changed.
    pub(super) fn load(
        directory: &Directory,
        chain: &[Manifest],
        changed: Option<BTreeMap<u64, Vec<String>>>,
    ) -> Result<Self, DirectoryError> {
        let is_idle = changed.as_ref().is_some_and(BTreeMap::is_empty);
        let catalogs = if is_idle { Vec::new() } else { directory.stored_versions(chain)? };
        Ok(Self { catalogs, bytes: Packs::new(directory, chain).total_bytes(), changed })
    }

    fn versions(&self, bucket: u64, key: &str) -> Result<Vec<(Serial, Extent)>, DirectoryError> {
        let mut found = self.catalogs.iter().map(|catalog| catalog.get(bucket, key));
        found.find(|versions| !versions.as_ref().is_ok_and(Vec::is_empty)).unwrap_or(Ok(Vec::new()))
    }
}

/// A key whose next page of versions is still to be read.
#[derive(Default)]
struct PendingKey {
    key: String,
    /// The last version of the previous page.
    below: Option<Serial>,
    /// The base's versions under `below`, oldest first.
    base: Vec<(Serial, Extent)>,
    /// The data of the page that has arrived, also in failed attempts.
    received: BTreeMap<Serial, Extent>,
    /// The catalog files of the previous pages, oldest version first.
    newer: Vec<DataFile>,
}

impl PendingKey {
    fn request(&self) -> KeyRequest {
        let known = self.base_of_page().iter().map(|(serial, _)| serial).chain(self.received.keys());
        KeyRequest { key: self.key.clone(), known: known.copied().collect() }
    }

    /// Returns the data of a version that the node does not send again.
    fn stored(&self, serial: Serial) -> Option<Extent> {
        let base = self.base_of_page();
        let index = base.binary_search_by_key(&serial, |(serial, _)| *serial).ok();
        index.map(|index| base[index].1).or_else(|| self.received.get(&serial).copied())
    }

    fn base_of_page(&self) -> &[(Serial, Extent)] {
        &self.base[self.base.len().saturating_sub(PAGE_KNOWN_MAX)..]
    }
}

/// Removes the keys of the next request: some first pages, or one later page.
fn take_batch(keys: &mut VecDeque<PendingKey>) -> VecDeque<PendingKey> {
    let mut known = 0;
    let first_pages = keys.iter().take_while(|key| {
        known += key.base_of_page().len();
        key.below.is_none() && known <= REQUEST_KNOWN_MAX
    });
    let count = first_pages.count().max(1);
    keys.drain(..count).collect()
}

/// Downloads all buckets, and the versions of all or of the changed keys, except the data that `base` has.
/// Returns the files and the format that they need,
/// or `None` if the cluster has no S3 bucket. Adds the damaged keys and versions to `skipped`.
pub(super) async fn buckets(
    directory: &Directory,
    cluster: &Cluster<'_>,
    base: &S3Base,
    skipped: &mut BTreeSet<Skipped>,
    on_event: &mut (impl FnMut(CreateEvent) + Send),
) -> Result<Option<(S3Files, u32)>, CreateError> {
    let writer = S3Writer::new(directory, base.bytes, base.changed.is_some())?;
    let mut download = Download::new(writer, skipped, on_event);
    let page: Vec<BucketRecord> = match download.get(cluster, "buckets?extended=true").await {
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

    if download.encrypted > 0 && !directory.is_encrypted() {
        (download.on_event)(CreateEvent::PlainText(download.encrypted));
    }
    let format = match (download.has_current_records, download.is_extended) {
        (true, _) => FORMAT_S3_CURRENT,
        (false, true) => FORMAT_S3_EXTENDED,
        (false, false) => FORMAT_S3,
    };
    Ok(Some((download.writer.finish()?, format)))
}

struct Download<'a> {
    writer: S3Writer<'a>,
    skipped: &'a mut BTreeSet<Skipped>,
    on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    /// The number of versions in the catalog.
    versions: u64,
    /// The number of versions that the cluster stores encrypted.
    encrypted: u64,
    /// Whether the catalog needs [`FORMAT_S3_EXTENDED`].
    is_extended: bool,
    /// Whether the catalog needs [`FORMAT_S3_CURRENT`].
    has_current_records: bool,
    /// The keys that wait for a request.
    queue: VecDeque<PendingKey>,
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

impl<'a> Download<'a> {
    fn new(
        writer: S3Writer<'a>,
        skipped: &'a mut BTreeSet<Skipped>,
        on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    ) -> Self {
        Self {
            writer,
            skipped,
            on_event,
            versions: 0,
            encrypted: 0,
            is_extended: false,
            has_current_records: false,
            queue: VecDeque::new(),
            listener: 0,
            failures: 0,
        }
    }

    /// Downloads the buckets of the first page, and those of all later pages.
    async fn all_buckets(
        &mut self,
        cluster: &Cluster<'_>,
        base: &S3Base,
        mut page: Vec<BucketRecord>,
    ) -> Result<(), CreateError> {
        while let Some(last) = page.last() {
            let next = format!("buckets?extended=true&after={}", query_value(&last.name));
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
        self.is_extended |= bucket.is_extended();
        self.writer.put_entry(&Entry::Bucket(bucket)).map_err(CreateError::WriteRow)?;
        let mut changed =
            base.changed.as_ref().map(|all| all.get(&id).map_or(&[][..], Vec::as_slice).chunks(PAGE_KEYS));
        while let Some(after) = next {
            let mut page = KeyPage::default();
            match &mut changed {
                Some(pages) => {
                    page.keys = pages.next().unwrap_or_default().to_vec();
                    page.next = (!page.keys.is_empty()).then(String::new);
                }
                None => {
                    let resource =
                        format!("keys?bucket={}&id={id}&after={}", query_value(&name), query_value(&after));
                    page = self.get(cluster, &resource).await?;
                }
            }
            for key in page.keys {
                let base = base.versions(id, &key)?;
                self.queue.push_back(PendingKey { key, base, ..PendingKey::default() });
            }

            while !self.queue.is_empty() {
                let mut keys = take_batch(&mut self.queue);
                while !keys.is_empty() {
                    match self.read(cluster, &name, id, &mut keys).await {
                        Err(CreateError::Cluster(error)) => self.pause_after(cluster, error).await?,
                        read => read?,
                    }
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
                Err(error) => self.pause_after(cluster, error).await?,
                answer => {
                    self.failures = 0;
                    return answer;
                }
            }
        }
    }

    /// Waits before the next attempt, or returns the error if there is to be none.
    async fn pause_after(&mut self, cluster: &Cluster<'_>, error: ClusterError) -> Result<(), ClusterError> {
        (self.failures, self.listener) = (self.failures + 1, self.listener + 1);
        let is_transient = error.is_transient() || matches!(error, ClusterError::Unreachable(_));
        if self.failures >= ATTEMPTS_MAX || !is_transient {
            return Err(error);
        }
        (self.on_event)(CreateEvent::Resuming(error));
        cluster.sleep(RETRY_DELAY).await;
        Ok(())
    }

    /// Asks one node for `keys`, and removes each whose page is complete.
    async fn read(
        &mut self,
        cluster: &Cluster<'_>,
        bucket: &str,
        id: u64,
        keys: &mut VecDeque<PendingKey>,
    ) -> Result<(), CreateError> {
        let (client, address) = cluster.endpoint(self.listener)?;
        let mut path =
            format!("{S3_PATH}/versions?skip_damaged=true&extended=true&current=true&limit={PAGE_VERSIONS}");
        if let Some(below) = keys.front().and_then(|key| key.below) {
            path += &format!("&below={}", String::from(below));
        }

        let request = ReadRequest {
            bucket: bucket.to_owned(),
            id,
            keys: keys.iter().map(PendingKey::request).collect(),
        };
        let (mut response, mut failure) = (Response::default(), None);
        let mut sink = |chunk: bytes::Bytes| {
            response.buffer.extend_from_slice(&chunk);
            self.receive(&mut response, keys).map_err(|error| failure.insert(error).to_string().into())
        };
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
        keys: &mut VecDeque<PendingKey>,
    ) -> Result<(), StreamError> {
        loop {
            if response.buffer.first() == Some(&Skipped::TAG) {
                let Some(skipped) = Skipped::take(&mut response.buffer)? else { return Ok(()) };
                response.skipped.push(skipped);
                response.open = None;
                continue;
            }

            let Some(frame) = S3Frame::take(&mut response.buffer)? else { return Ok(()) };
            let pending = keys.front_mut().ok_or(BadFrame)?;
            match (frame, response.open.take()) {
                (S3Frame::Version(record), None) if record.key == pending.key => {
                    match pending.stored(record.serial) {
                        Some(data) => response.versions.push((*record, data)),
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
                    pending.received.insert(record.serial, data);
                    response.versions.push((record, data));
                }
                (S3Frame::Restart, _) => {
                    response.versions.clear();
                    response.skipped.clear();
                }
                (S3Frame::KeyEnd, None) => {
                    self.put_page(mem::take(pending), mem::take(&mut response.versions))?;
                    self.skipped.extend(response.skipped.drain(..));
                    keys.pop_front();
                }
                (S3Frame::Failed(reason), _) => return Err(StreamError::Failed(reason)),
                _ => return Err(BadFrame.into()),
            }
        }
    }

    /// Adds a page of versions, newest first, to the catalog, and queues the key again if the page is full.
    ///
    /// The catalog has the order of a restore. A key's newest object comes first, so that clients and lifecycle rules never
    /// take an old one for current. The other versions follow oldest first, so that the store only appends to its pages.
    fn put_page(
        &mut self,
        mut key: PendingKey,
        mut versions: Vec<(VersionRecord, Extent)>,
    ) -> Result<(), DirectoryError> {
        self.failures = 0;
        self.is_extended |= versions.len() > BASIC_VERSIONS_MAX;
        for (record, _) in &versions {
            self.is_extended |= record.is_extended();
            self.has_current_records |= record.has_current_record();
            self.encrypted += u64::from(record.is_encrypted());
            self.versions += 1;
            (self.on_event)(CreateEvent::Downloaded(self.versions));
        }

        let next =
            versions.last().filter(|_| versions.len() >= PAGE_VERSIONS).map(|(record, _)| record.serial);
        let entry = |(record, data)| Entry::Version { record, data };
        if key.below.is_none() {
            self.writer.put_key(key.key.clone().into())?;
        }
        if key.below.is_none()
            && let Some(newest) = versions.iter().position(|(record, _)| !record.is_delete_marker())
        {
            self.writer.put_entry(&entry(versions.remove(newest)))?;
        }

        let entries: Vec<_> = versions.into_iter().rev().map(entry).collect();
        let Some(below) = next else {
            entries.iter().try_for_each(|entry| self.writer.put_entry(entry))?;
            return self.writer.put_files(key.newer);
        };

        key.newer.splice(..0, self.writer.set_aside(&entries)?);
        key.base.truncate(key.base.partition_point(|(serial, _)| *serial < below));
        key.below = next;
        key.received.clear();
        self.queue.push_front(key);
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
        let writer = S3Writer::new(&directory, 0, false).unwrap();
        let skipped = &mut BTreeSet::new();
        let on_event = &mut drop;
        let mut download = Download::new(writer, skipped, on_event);
        let mut response = Response::default();
        let mut keys = VecDeque::from([PendingKey { key: "k".into(), ..PendingKey::default() }]);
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
        assert_eq!(directory.own_catalog(&manifest).map(read).collect::<Vec<_>>(), ["new", "kept"]);
    }

    #[test]
    fn pages_reuse_the_data_of_the_base_and_are_cataloged_oldest_first_after_the_newest_version() {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open_or_create(dir.path()).unwrap();
        let empty = directory.manifest(&copy(&directory, 1, None, Vec::new())).unwrap();
        let stored = |offset| (Serial::try_from(format!("{offset:x}")).unwrap(), Extent { offset, bytes: 1 });
        let base: Vec<_> = (0..).map(stored).take(PAGE_KNOWN_MAX + 2).collect();
        let skipped = &mut BTreeSet::new();
        let on_event = &mut drop;
        let mut download = Download::new(S3Writer::new(&directory, 0, false).unwrap(), skipped, on_event);
        download.queue.push_back(PendingKey { key: "k".into(), base: base.clone(), ..PendingKey::default() });

        for page in base.rchunks(PAGE_VERSIONS) {
            let mut keys = take_batch(&mut download.queue);
            let mut response = Response::default();
            let versions = page.iter().rev().map(|(serial, _)| version(&String::from(*serial), 1));
            response.buffer.extend(versions.chain([S3Frame::KeyEnd]).map(|frame| frame.encode()));
            download.receive(&mut response, &mut keys).unwrap();
        }
        assert!(download.queue.is_empty() && download.is_extended);

        let manifest = Manifest { s3: Some(download.writer.finish().unwrap()), ..empty };
        let found = directory.own_catalog(&manifest).map(|entry| match entry.unwrap() {
            Entry::Version { record, data } => (record.serial, data),
            other => panic!("{other:?}"),
        });
        let (newest, older) = base.split_last().unwrap();
        assert!(found.eq([newest].into_iter().chain(older).copied()));
    }
}
