//! The stored forms of versions, objects and uploads.

use crate::{CurrentRecord, Lock, Retention, encryption::WrappedKey};
use rondel_core::wire;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The id of a version, as clients see it: `null`, or 32 hexadecimal digits.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum VersionId {
    /// The version that is written while versioning is off or suspended.
    Null,
    /// A version that was written while versioning was enabled.
    Unique(u128),
}

/// The id of an upload: 32 hexadecimal digits. Ids sort by the time at which their uploads began.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct UploadId(pub(crate) u128);

impl VersionId {
    pub(crate) fn serial(self) -> Option<u128> {
        if let Self::Unique(serial) = self { Some(serial) } else { None }
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => out.write_str("null"),
            Self::Unique(id) => write!(out, "{id:032x}"),
        }
    }
}

impl FromStr for VersionId {
    type Err = hex::FromHexError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "null" { Ok(Self::Null) } else { parse_id(text).map(Self::Unique) }
    }
}

impl fmt::Display for UploadId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:032x}", self.0)
    }
}

impl FromStr for UploadId {
    type Err = hex::FromHexError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_id(text).map(Self)
    }
}

fn parse_id(text: &str) -> Result<u128, hex::FromHexError> {
    hex::FromHex::from_hex(text).map(u128::from_be_bytes)
}

/// A version of a key: an object, or a delete marker.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Version {
    /// Orders the versions of a key: a hybrid logical clock in the upper half, and random bits in the lower.
    pub(crate) serial: u128,
    pub(crate) is_null: bool,
    /// See [`WriteOptions::request`](crate::WriteOptions::request), and for a restored version
    /// [`RequestOptions::backup_id`](crate::RequestOptions::backup_id).
    pub(crate) request: Option<u64>,
    /// The time of the write, in Unix milliseconds.
    pub modified_ms: u64,
    /// The object, or `None` for a delete marker.
    pub object: Option<Object>,
    pub(crate) extension: Extension,
}

/// The fields of a version or upload that the first schema of heads lacks.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub(crate) struct Extension {
    pub(crate) lock: Lock,
    /// The key of the data, if that is encrypted.
    pub(crate) data_key: Option<WrappedKey>,
    pub(crate) is_replica: bool,
    /// Whether a write has queued the version for replication.
    pub(crate) is_replicated: bool,
    /// See [`VersionState::revision`].
    pub(crate) revision: u64,
    /// See [`VersionState::tags_revision`].
    pub(crate) tags_revision: u64,
    pub(crate) remote_lock: RemoteLock,
}

/// The parts of a version's lock that replication has placed. It can lift only those.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq, Default)]
pub(crate) struct RemoteLock {
    /// The latest revision that the source has sent. Unlike the version's revision, no local change raises it.
    pub(crate) revision: u64,
    pub(crate) has_retention: bool,
    pub(crate) has_legal_hold: bool,
    /// The source's retention, if it is either longer or stricter than the one that this cluster has placed. Both bind.
    pub(crate) second_retention: Option<Retention>,
}

impl Extension {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the retentions that bind the version, unless they have ended.
    pub(crate) fn retentions(&self) -> impl Iterator<Item = Retention> {
        self.lock.retention.into_iter().chain(self.remote_lock.second_retention)
    }

    /// Whether the version has a retention that is at least as long and as strict as `other`.
    pub(crate) fn retains(&self, other: Retention) -> bool {
        self.retentions().any(|held| held.covers(other))
    }

    pub(crate) fn revise(&mut self, now_ms: u64) {
        self.revision = self.revision.saturating_add(1).max(now_ms);
    }
}

/// A version's protection and origin. With a [`VersionRecord`](crate::VersionRecord) it describes the version fully.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct VersionState {
    /// The retention and legal hold.
    pub lock: Lock,
    /// Whether the data is stored encrypted.
    pub is_encrypted: bool,
    /// Whether the version came from another bucket by replication.
    pub is_replica: bool,
    /// A hybrid logical clock that orders the changes of tags and lock. It stays 0 for a version that is not locked,
    /// encrypted or replicated.
    pub revision: u64,
    /// The revision at which the tags last changed.
    pub tags_revision: u64,
    /// The current record of the version's key, where a backup or another cluster gives one. [`Version::state`] has none.
    #[serde(skip)]
    pub current: Option<CurrentRecord>,
}

/// The lower half of the serial of a lifecycle rule's delete marker. The upper half is that of the expired object, so the
/// marker hides no later version that has yet to arrive from another cluster.
pub(crate) const EXPIRY_NONCE: u128 = u64::MAX as u128;

impl Version {
    /// Returns the [request](crate::WriteOptions::request) that has written the version.
    #[doc(hidden)]
    #[must_use]
    pub fn request(&self) -> Option<u64> {
        self.request
    }

    /// Whether this is a delete marker that a lifecycle rule has added.
    #[must_use]
    pub fn is_expiry_marker(&self) -> bool {
        self.object.is_none() && self.serial & EXPIRY_NONCE == EXPIRY_NONCE
    }

    /// Returns the version's id.
    #[must_use]
    pub fn id(&self) -> VersionId {
        if self.is_null { VersionId::Null } else { VersionId::Unique(self.serial) }
    }

    /// Returns a number that identifies this write among all writes of its key. Unlike the id, it also tells null
    /// versions apart. Data never changes under one serial; tags, lock and the public flag may.
    #[must_use]
    pub fn serial(&self) -> u128 {
        self.serial
    }

    /// Returns the version's protection and origin.
    #[must_use]
    pub fn state(&self) -> VersionState {
        let Extension { lock, is_replica, revision, tags_revision, .. } = self.extension;
        VersionState {
            lock,
            is_encrypted: self.extension.data_key.is_some(),
            is_replica,
            revision,
            tags_revision,
            current: None,
        }
    }

    /// Returns the upload whose chunks hold the version's data.
    pub(crate) fn upload(&self) -> Option<UploadId> {
        self.object.as_ref()?.content.upload()
    }
}

/// An object: its metadata, and the location of its data.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Object {
    /// The size in bytes.
    pub size: u64,
    /// The ETag, without quotes.
    pub etag: String,
    /// The number of parts, or 0 unless a multipart upload has created the object.
    pub parts: u16,
    /// The metadata.
    pub attributes: Attributes,
    pub(crate) content: Content,
}

/// The metadata that a client stores with an object.
#[wire(released = none)]
#[derive(PartialEq, Eq, Default)]
pub struct Attributes {
    /// Response headers by lower-case name, such as `content-type` and `x-amz-meta-colour`.
    pub headers: Vec<(String, String)>,
    /// The tags.
    pub tags: Vec<(String, String)>,
    /// The checksum. In an open upload, its value is empty.
    pub checksum: Option<Checksum>,
    /// Whether anonymous clients may read the object.
    pub is_public: bool,
}

/// A checksum that the client has asked for. This crate stores it, and its caller verifies it.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Checksum {
    /// S3's name of the algorithm, such as `CRC32`.
    pub algorithm: String,
    /// The value, as S3 sends it.
    pub value: String,
    /// Whether it is a checksum of the parts' checksums, as opposed to one of the data.
    pub is_composite: bool,
}

/// Where an object's data is.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub(crate) enum Content {
    /// In the head.
    Inline(Vec<u8>),
    /// In these pieces, in order.
    Pieces(UploadId, Vec<Piece>),
    /// In the pieces that this piece lists, as an encoded `Vec<Piece>`.
    Manifest(UploadId, Piece),
}

impl Content {
    pub(crate) fn upload(&self) -> Option<UploadId> {
        match self {
            Self::Inline(_) => None,
            Self::Pieces(upload, _) | Self::Manifest(upload, _) => Some(*upload),
        }
    }
}

/// The data of one request, in chunks that never change.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) id: u64,
    /// The size of each chunk but the last.
    pub(crate) chunk_bytes: u32,
    pub(crate) part: ObjectPart,
}

/// A part of a completed object.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct ObjectPart {
    /// The part number, or 0 for the only piece of a plain put.
    pub number: u16,
    /// The size in bytes.
    pub size: u64,
    /// The part's checksum, in the algorithm of its upload.
    pub checksum: Option<String>,
}

/// An open upload.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Upload {
    /// The id.
    pub id: UploadId,
    /// When the upload began, in Unix milliseconds.
    pub started_ms: u64,
    /// The metadata of the future object.
    pub attributes: Attributes,
    /// Otherwise the upload is a plain put, which clients can't see.
    pub(crate) is_multipart: bool,
    /// The number of part uploads that have begun.
    pub(crate) parts_begun: u64,
    /// The lock and the data key of a multipart upload's future version.
    pub(crate) extension: Extension,
}

impl Upload {
    /// Returns the lock that the upload's creation has asked for.
    #[must_use]
    pub fn lock(&self) -> Lock {
        self.extension.lock
    }

    /// Whether the upload's parts are encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.extension.data_key.is_some()
    }
}

/// A completely written part of an open upload.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct Part {
    pub(crate) piece: Piece,
    /// Of two parts with one number, the one with the greater sequence number counts.
    pub(crate) sequence: u64,
    pub(crate) md5: [u8; 16],
    /// When the part was written, in Unix milliseconds.
    pub modified_ms: u64,
}

impl Part {
    /// Returns the part's number, size and checksum.
    #[must_use]
    pub fn info(&self) -> &ObjectPart {
        &self.piece.part
    }

    /// Returns the ETag, without quotes.
    #[must_use]
    pub fn etag(&self) -> String {
        hex::encode(self.md5)
    }
}
