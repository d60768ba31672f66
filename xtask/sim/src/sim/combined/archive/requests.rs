//! The archive's requests to a store, and the mapping between stored versions and the model's states.

use super::{
    BUCKET, KEYS,
    journal::{Contents, Id},
    model::{Change, State, is_temporary},
};
use crate::sim::combined::{
    ledger::{Key, Version},
    workloads::{Failure, parse_key, s3},
};
use futures_util::{TryStreamExt as _, future::try_join_all};
use rondel_s3::{
    Attributes, Bucket, Conditions, Error, EventKind, ListRequest, RequestOptions, Store, VersionId,
    VersionState, WriteOptions,
};

/// The tag by which the lifecycle rule selects objects.
pub(super) const TEMPORARY: &str = "temporary";
/// The size of an object and whether it is uploaded in parts, by its payload. Four bytes are stored inline.
const LAYOUTS: [(usize, bool); 5] = [(4, false), (40, false), (600, false), (4, false), (150, true)];

#[derive(Debug, Clone, Copy)]
pub(super) enum Action {
    /// Adds an object or a delete marker.
    Put(State),
    /// Copies the version with this serial onto its own key.
    Copy(u128, State),
    Change(u128, Change),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The version with this serial was added, changed or removed.
    Done(u128),
    Locked,
    Absent,
    /// The request has failed without an effect.
    Failed,
    Unknown,
}

impl Action {
    /// Performs the action as the journal's request number `index`.
    pub(super) async fn perform(self, store: Store, key: Key, index: usize) -> Result<Outcome, Failure> {
        let mut options = RequestOptions::default();
        options.principal = index.to_string();
        match self {
            Self::Put(state) => {
                options.lock = state.lock;
                options.encrypts = state.is_encrypted;
            }
            Self::Copy(_, state) => {
                options.lock = state.lock;
                options.created_by = EventKind::Copy;
            }
            Self::Change(_, Change::Delete { bypasses } | Change::Retain { bypasses, .. }) => {
                options.bypasses_governance = bypasses;
            }
            Self::Change(..) => {}
        }

        match (self.call(&store.with(options), &key.to_string()).await, self) {
            (Ok(id), _) => Ok(Outcome::Done(serial_of(id))),
            (Err(Error::NoSuchVersion), Self::Copy(..) | Self::Change(..)) => Ok(Outcome::Absent),
            (Err(error), Self::Change(..)) if error.is_locked() => Ok(Outcome::Locked),
            (Err(error), _) => Err(error.into()),
        }
    }

    async fn call(self, store: &Store, key: &str) -> Result<VersionId, Error> {
        let bucket = store.bucket(BUCKET).await?;
        let options = WriteOptions::default();
        let id = match self {
            Self::Put(_) => None,
            Self::Copy(serial, _) | Self::Change(serial, _) => Some(VersionId::Unique(serial)),
        };

        match self {
            Self::Put(State { payload: Some(number), label, .. }) => {
                s3::put(
                    store,
                    &bucket,
                    key,
                    &payload(number),
                    is_multipart(number),
                    attributes(label),
                    options,
                )
                .await
            }
            Self::Put(_) | Self::Change(_, Change::Delete { .. }) => store
                .delete(&bucket, key, id, Conditions::default())
                .await?
                .version
                .ok_or(Error::NoSuchVersion),
            Self::Copy(_, state) => {
                let source = store.version(&bucket, key, id).await?;
                Ok(store.copy_in_place(&bucket, key, &source, attributes(state.label), options).await?.id())
            }
            Self::Change(_, Change::Retain { retention, .. }) => {
                store.set_retention(&bucket, key, id, retention).await
            }
            Self::Change(_, Change::Hold(is_on)) => store.set_legal_hold(&bucket, key, id, is_on).await,
            Self::Change(_, Change::Tag(label)) => {
                store.annotate(&bucket, key, id, Some(attributes(label).tags), None).await
            }
        }
    }
}

/// Reads the version with this serial, or the latest.
pub(super) async fn get(
    store: Store,
    key: Key,
    serial: Option<u128>,
) -> Result<Option<(Id, State)>, Failure> {
    let bucket = store.bucket(BUCKET).await?;
    match store.version(&bucket, &key.to_string(), serial.map(VersionId::Unique)).await {
        Err(Error::NoSuchKey | Error::NoSuchVersion) => Ok(None),
        version => read(&store, &bucket, key, &version?).await.map(Some),
    }
}

/// Lists all versions in pages of `limit`, and checks their order. Returns for each whether it is marked as the latest.
pub(super) async fn list(store: Store, limit: usize) -> Result<Vec<(Id, bool)>, Failure> {
    let bucket = store.bucket(BUCKET).await?;
    let mut request = ListRequest { limit, ..ListRequest::default() };
    let mut after_version = None;
    let mut listed: Vec<(Id, bool)> = Vec::new();

    loop {
        let page = store.list_versions(&bucket, &request, after_version).await?;
        for item in &page.items {
            listed.push(((parse_key(item.key.as_bytes())?, serial_of(item.id)), item.is_latest));
            after_version = Some(item.id);
        }
        if !listed.is_sorted_by(|(one, _), (next, _)| (one.0, next.1) < (next.0, one.1)) {
            return Err(Failure::Wrong(format!("the versions are out of order: {listed:?}")));
        }

        let Some(next) = page.next else { return Ok(listed) };
        request.after = next;
    }
}

/// Reads all versions of a bucket with their data.
pub(super) async fn read_all(store: Store, name: String) -> Result<Contents, Failure> {
    let bucket = match store.bucket(&name).await {
        Err(Error::NoSuchBucket | Error::NotEnabled) => return Ok(Contents::new()),
        bucket => bucket?,
    };

    let mut contents = Contents::new();
    for key in 0..KEYS {
        let versions = store.versions(&bucket, &key.to_string()).await?;
        let reads: Vec<_> = versions.iter().map(|version| read(&store, &bucket, key, version)).collect();
        contents.extend(try_join_all(reads).await?);
    }
    Ok(contents)
}

async fn read(
    store: &Store,
    bucket: &Bucket,
    key: Key,
    version: &rondel_s3::Version,
) -> Result<(Id, State), Failure> {
    let bytes = download(store, bucket, &key.to_string(), version).await?;
    let state = match &version.object {
        Some(object) => state_of(&bytes, &object.attributes.tags, version.state())?,
        None => State::default(),
    };
    Ok(((key, version.serial()), state))
}

pub(in crate::sim::combined) async fn download(
    store: &Store,
    bucket: &Bucket,
    key: &str,
    version: &rondel_s3::Version,
) -> Result<Vec<u8>, Error> {
    let Some(object) = &version.object else { return Ok(Vec::new()) };
    store.read(bucket, key, version, 0..object.size).await?.map_ok(|bytes| bytes.to_vec()).try_concat().await
}

/// Returns the state of an object, if a client has written exactly these bytes and tags.
pub(super) fn state_of(
    bytes: &[u8],
    tags: &[(String, String)],
    stored: VersionState,
) -> Result<State, Failure> {
    let number =
        bytes.first_chunk().copied().map(Version::from_le_bytes).filter(|number| payload(*number) == bytes);
    let label =
        tags.first().and_then(|tag| tag.1.parse().ok()).filter(|label| attributes(*label).tags == tags);

    match (number, label) {
        (Some(_), Some(label)) => {
            Ok(State { payload: number, label, lock: stored.lock, is_encrypted: stored.is_encrypted })
        }
        _ => Err(Failure::Wrong(format!("no client has written {bytes:?} with the tags {tags:?}"))),
    }
}

pub(super) fn attributes(label: u32) -> Attributes {
    let tags = vec![("label".into(), label.to_string()), (TEMPORARY.into(), is_temporary(label).to_string())];
    Attributes { tags, ..Attributes::default() }
}

pub(super) fn payload(number: Version) -> Vec<u8> {
    s3::sized_payload(number, LAYOUTS[number as usize % LAYOUTS.len()].0)
}

pub(super) fn is_multipart(number: Version) -> bool {
    LAYOUTS[number as usize % LAYOUTS.len()].1
}

/// Returns a version's serial. The archive has no null versions, so the checks reject the serial 0 as never written.
pub(super) fn serial_of(id: VersionId) -> u128 {
    match id {
        VersionId::Unique(serial) => serial,
        VersionId::Null => 0,
    }
}
