//! ReplicateObject, the request that carries a version to another cluster.
//!
//! ```text
//! POST /BUCKET/replica?record-bytes=LENGTH&record-hash=BLAKE3&rondel-replica=MODE
//! ```
//!
//! The body is the version's record in the JSON of backups, and for [`PUT`] then its data. The signature covers the
//! record's hash, and the record has the data's ETag. The key is in the record, where no proxy normalizes it.
//!
//! The modes that begin with `mirror` also carry the key's current record. The previous release answers them with 501.
//!
//! A server that ignores the parameters sees a plain POST to an object, which is no operation of S3 and stores nothing.
//! Whatever the status, only [`OUTCOME_HEADER`] acknowledges a request.

use crate::backup::s3::{CurrentText, VersionRecord as JsonRecord};
use bytes::Bytes;
use rondel_s3::{CurrentRecord, VersionRecord, VersionState};
use serde::{Deserialize, Serialize};

/// The parameter that selects the operation. Its value is one of the next five constants.
pub const MODE: &str = "rondel-replica";
/// Stores a version.
pub const PUT: &str = "put";
/// Updates the tags and lock of a version, if the bucket has it.
pub const UPDATE: &str = "update";
/// As [`PUT`], with the key's current record.
pub const MIRROR_PUT: &str = "mirror-put";
/// As [`UPDATE`], with the key's current record.
pub const MIRROR_UPDATE: &str = "mirror-update";
/// Carries only a key and its current record.
pub const MIRROR: &str = "mirror";
/// The parameter with the length of the record.
pub const RECORD_BYTES: &str = "record-bytes";
/// The parameter with the hash of the record.
pub const RECORD_HASH: &str = "record-hash";
/// The record of an object with 10,000 parts and their checksums has less than half of this.
pub const RECORD_BYTES_MAX: usize = 2 << 20;

/// The response header with [`STORED`] or [`MISSING`].
pub const OUTCOME_HEADER: &str = "x-rondel-replica";
/// The bucket has the version.
pub const STORED: &str = "stored";
/// An update has not found the version, or has found its data damaged.
pub const MISSING: &str = "missing";

/// The body of a [`MIRROR`] request.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyRecord {
    key: String,
    current: CurrentText,
}

/// Returns the key and its current record from the body of a [`MIRROR`] request.
///
/// # Errors
/// As [`decode_record`].
pub fn decode_current(json: &[u8]) -> serde_json::Result<(String, CurrentRecord)> {
    let KeyRecord { key, current: CurrentText(record) } = serde_json::from_slice(json)?;
    Ok((key, record))
}

pub(super) fn encode_current(key: &str, record: CurrentRecord) -> Bytes {
    let record = KeyRecord { key: key.to_owned(), current: CurrentText(record) };
    serde_json::to_vec(&record).expect("a record has only text").into()
}

/// Returns the key, metadata and state of a version.
///
/// # Errors
/// The record is malformed, or has a field of a later release.
pub fn decode_record(json: &[u8]) -> serde_json::Result<(String, VersionRecord, VersionState)> {
    let record: JsonRecord = serde_json::from_slice(json)?;
    Ok((record.key.clone(), record.to_stored(), record.state()))
}

pub(super) fn encode_record(key: &str, record: VersionRecord, state: VersionState) -> Bytes {
    let record = JsonRecord::new(key, record, state);
    serde_json::to_vec(&record).expect("a record has only text and numbers").into()
}

/// Returns the path and query of a request, in the canonical form of Signature Version 4.
pub(super) fn request_target(bucket: &str, mode: &str, record: &[u8]) -> String {
    let hash = blake3::hash(record);
    format!("/{bucket}/replica?{RECORD_BYTES}={}&{RECORD_HASH}={hash}&{MODE}={mode}", record.len())
}
