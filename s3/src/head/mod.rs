//! The head of a key: the register that holds its versions, its open uploads, its outbox and its garbage.

mod client;
mod command;
mod conditions;
mod confirmations;
mod current;
mod effects;
mod index;
mod lock;
mod operations;
mod outbox;
mod pages;
mod repair;
mod salvage;
pub(crate) mod v1;
pub(crate) mod v2;

pub(crate) use client::ATTEMPTS_MAX;
pub(crate) use command::{Command, Context, Failure, Outcome, Scope};
pub use conditions::Conditions;
pub(crate) use current::{ReplicationStep, StoredRecord};
pub(crate) use effects::Subscription;
pub(crate) use index::{
    Field, decode_outbox_term, decode_summary, key_of_term, listing_prefix, outbox_prefix,
};
pub(crate) use lock::{Authority, LockChange, SavedLock, StateUpdate};
pub(crate) use operations::{Change, NewVersion, Source};
pub(crate) use outbox::{EventPage, EventQueue, Outbox, OutboxChange, PendingRange, RANGES_MAX};
pub(crate) use pages::{Blob, Page, PageSwap, Recall};

use crate::{
    Config, Error, KEY_BYTES_MAX, Store, Upload, UploadId, Version, VersionId,
    object::Extension,
    outbox::{BucketOrigin, KeepOrigin},
};
use confirmations::Confirmations;
use rondel_core::{
    Cluster,
    causal::is_future,
    proto::Msg,
    register::{
        DowngradedValue, EarlierValue, LostWrite, Operations, Register, RegisterError, SalvageOutcome,
    },
    vnode::Index,
    wire,
};
use std::time::Duration;

/// The maximum number of versions in a head. A delete may add one marker beyond it. Older versions move to pages, so this
/// limits a key only while the cluster has members of a release without pages.
pub const VERSIONS_MAX: usize = 1_000;
/// The maximum number of open uploads of a key.
const UPLOADS_MAX: usize = 1_000;
/// The maximum size of an encoded head. Deletes are exempt.
const HEAD_BYTES_MAX: usize = 2 << 20;
/// Older garbage is due at once, so that the head of a frequently overwritten key stays small.
const DELAYED_GARBAGE_MAX: usize = 100;

/// The row key of a head: the bucket's id, and the object's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeadKey {
    bucket: u64,
    key: String,
}

impl HeadKey {
    pub(crate) fn new(bucket: u64, key: &str) -> Result<Self, Error> {
        match key.len() {
            0 => Err(Error::Invalid("the key is empty".into())),
            1..=KEY_BYTES_MAX => Ok(Self { bucket, key: key.to_owned() }),
            _ => Err(Error::KeyTooLong),
        }
    }

    pub(crate) fn decode(row: &[u8]) -> Option<Self> {
        let (bucket, key) = row.split_first_chunk()?;
        Self::new(u64::from_be_bytes(*bucket), str::from_utf8(key).ok()?).ok()
    }

    fn encode(&self) -> Vec<u8> {
        [&self.bucket.to_be_bytes(), self.key.as_bytes()].concat()
    }

    pub(crate) fn bucket(&self) -> u64 {
        self.bucket
    }

    pub(crate) fn key(&self) -> &str {
        &self.key
    }
}

/// The state of a key. An empty head is deleted.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Head {
    /// Newest first.
    pub(crate) versions: Vec<Version>,
    pub(crate) uploads: Vec<Upload>,
    /// Oldest first.
    pub(crate) garbage: Vec<Garbage>,
    /// The remaining versions, newest first.
    pub(crate) pages: Vec<Page>,
    pub(crate) outbox: Outbox,
    /// The current record, unless the versions imply it.
    pub(crate) record: Option<StoredRecord>,
    pub(crate) confirmations: Confirmations,
    /// Set only in the row under a bucket's id alone, which is no key's head.
    pub(crate) deleted_bucket: Option<BucketOrigin>,
}

/// A reminder that an upload may have chunks that are not needed.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub(crate) struct Garbage {
    pub(crate) upload: UploadId,
    /// Whether the upload was aborted or its last version removed. Otherwise it was completed, and may have unused parts,
    /// or it is a page with dead versions. An upload gets at most one entry of each kind.
    pub(crate) is_released: bool,
    /// When readers lost access to the data, in Unix milliseconds. 0 makes the entry due at once.
    pub(crate) since_ms: u64,
}

impl Head {
    /// Returns the version with this id, or the current one.
    pub(crate) fn version(&self, id: Option<VersionId>) -> Option<&Version> {
        self.position(id).map(|at| &self.versions[at])
    }

    fn position(&self, id: Option<VersionId>) -> Option<usize> {
        self.versions.iter().position(|version| match (id, &self.record) {
            (Some(id), _) => version.id() == id,
            (None, Some(stored)) => stored.record.shows(version),
            (None, None) => true,
        })
    }

    pub(crate) fn version_by_serial(&self, serial: u128) -> Option<&Version> {
        self.versions
            .binary_search_by(|version| serial.cmp(&version.serial))
            .ok()
            .map(|at| &self.versions[at])
    }

    fn versions_not_in<'a>(&'a self, other: &Self) -> impl Iterator<Item = &'a Version> {
        self.versions.iter().filter(|version| other.version_by_serial(version.serial).is_none())
    }

    pub(crate) fn upload(&self, id: UploadId) -> Option<&Upload> {
        self.uploads.iter().find(|upload| upload.id == id)
    }

    /// Returns the oldest version whose data is in this upload. A copy of an object onto itself shares its upload.
    pub(crate) fn version_of_upload(&self, id: UploadId) -> Option<&Version> {
        self.versions.iter().rfind(|version| version.upload() == Some(id))
    }

    /// Removes the versions that `is_removed` selects, and records the uploads that no version in the head needs any more.
    pub(crate) fn remove_versions(&mut self, now_ms: u64, mut is_removed: impl FnMut(&Version) -> bool) {
        let removed: Vec<Version> = self.versions.extract_if(.., |version| is_removed(version)).collect();
        for upload in removed.iter().filter_map(Version::upload) {
            if self.version_of_upload(upload).is_none() {
                self.release(upload, now_ms);
            }
        }
        self.garbage.iter_mut().rev().skip(DELAYED_GARBAGE_MAX).for_each(|garbage| garbage.since_ms = 0);
    }

    /// Records an upload as garbage. A version in a page may share the upload, so this can happen again. The entry then
    /// gets a later time, which a collector that has seen only the earlier one does not remove.
    fn release(&mut self, upload: UploadId, mut since_ms: u64) {
        for earlier in self.garbage.extract_if(.., |entry| entry.upload == upload && entry.is_released) {
            since_ms = since_ms.max(earlier.since_ms + 1);
        }
        self.garbage.push(Garbage { upload, is_released: true, since_ms });
    }

    /// Aborts the uploads that `is_aborted` selects.
    pub(crate) fn abort_uploads(&mut self, mut is_aborted: impl FnMut(&Upload) -> bool) {
        let aborted = self.uploads.extract_if(.., |upload| is_aborted(upload));
        self.garbage.extend(aborted.map(|upload| Garbage {
            upload: upload.id,
            is_released: true,
            since_ms: 0,
        }));
    }

    /// Returns a version without an object that is newer than all others. `nonce` must be random.
    pub(crate) fn next_version(&self, now_ms: u64, nonce: u64, is_null: bool) -> Version {
        let latest = self.versions.first();
        let highest = latest.map(Version::serial).max(self.record.map(|stored| stored.record.stamp));
        let clock = highest.map_or(0, |serial| (serial >> 64) + 1).max(u128::from(now_ms) << 16);
        // Dates keep their order despite a small skew between coordinators, but a wrong date is not inherited.
        let inherited_ms = latest.map(|latest| latest.modified_ms).filter(|ms| !is_future(*ms, now_ms));
        let modified_ms = inherited_ms.unwrap_or(0).max(now_ms);
        Version {
            serial: clock << 64 | u128::from(nonce),
            is_null,
            request: None,
            modified_ms,
            object: None,
            extension: Extension::default(),
        }
    }

    /// Inserts a version in order. A null version replaces the previous one.
    pub(crate) fn insert_version(&mut self, version: Version, now_ms: u64) {
        let (serial, is_null) = (version.serial, version.is_null);
        let at = self.versions.partition_point(|other| other.serial > serial);
        self.versions.insert(at, version);
        self.remove_versions(now_ms, |other| is_null && other.is_null && other.serial != serial);
    }
}

impl Register for Head {
    const NAME: &'static str = "s3-heads";
    const IS_BUILT_IN: bool = true;
    const INDEX_VERSION: u32 = 1;

    fn operations(on: &mut Operations<Self>) {
        on.add::<v1::Edit>();
        on.add::<v1::Repair>();
        on.add::<v2::Execute>();
        on.add::<command::Execute>();
        on.add::<KeepOrigin>();
    }

    fn migrate(earlier: &EarlierValue<'_>) -> Option<Self> {
        earlier.decode::<v1::Head>().map(Self::from).or_else(|| earlier.decode::<v2::Head>().map(Self::from))
    }

    fn downgrade(&self) -> Option<DowngradedValue> {
        match self.to_first_schema() {
            Some(first) => Some(DowngradedValue::new(&first)),
            None => self.to_second_schema().as_ref().map(DowngradedValue::new),
        }
    }

    fn ttl(&self) -> Option<Duration> {
        self.deleted_bucket.as_ref().map(|_| BucketOrigin::TTL)
    }

    fn prefix_len(key: &[u8]) -> usize {
        key.len().min(size_of::<u64>())
    }

    fn index(key: &[u8], head: &Msg<Self>, out: &mut Index) {
        match HeadKey::decode(key) {
            Some(key) => index::add_entries(&key, &head.to_owned(), out),
            None => out.exclude_from_totals(),
        }
    }

    async fn salvage(cluster: &Cluster, lost: LostWrite<Self>) -> Result<SalvageOutcome, RegisterError> {
        Store::without_gc(cluster, Config::default(), None).salvage_head(lost).await
    }
}
