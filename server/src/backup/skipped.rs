//! The record of a damaged key that a backup has skipped, as a backup stream and a manifest hold it.
//!
//! An incremental backup keeps its base's copy of a skipped key, except for a table's item. If even the names of keys
//! are lost, the backup fails.

use super::{BadFrame, Holds, Row};
use bytes::{Bytes, BytesMut};
use rondel_access::S3_TYPE;
use rondel_buckets::{escaped, unescaped};
use rondel_s3::VersionId;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A frame begins with its tag and a 32-bit length.
const HEADER_BYTES: usize = 5;
/// More than the record of the longest key takes.
const JSON_BYTES_MAX: usize = 1 << 20;

/// A key, or one version of an S3 key, that a backup could not read because it is damaged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Skipped {
    /// The bucket type, percent-encoded. S3 buckets have the type `s3`.
    pub bucket_type: String,
    /// The bucket, percent-encoded.
    pub bucket: String,
    /// The key, percent-encoded.
    pub key: String,
    /// The id of the S3 version, unless the whole key was skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The percent-encoded [`Row::row`] of a [`Holds::Value`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_row: Option<String>,
    /// Whether it is a [`Holds::Object`], as opposed to a value or an S3 key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_object: bool,
}

impl Skipped {
    /// The first byte of the frame. No other frame of a backup stream begins with it.
    pub const TAG: u8 = 252;

    /// Returns the bucket type, bucket and key.
    #[must_use]
    pub fn names(&self) -> [Bytes; 3] {
        [&self.bucket_type, &self.bucket, &self.key].map(|name| unescaped(name).unwrap_or_default())
    }

    /// Returns the [`Row::row`] of a skipped [`Holds::Value`].
    #[must_use]
    pub fn value_row(&self) -> Option<Bytes> {
        unescaped(self.value_row.as_ref()?)
    }

    /// Returns the encoded frame.
    ///
    /// # Panics
    /// If the key is longer than any that a store takes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let json = serde_json::to_vec(self).expect("the record has only text and flags");
        let length = u32::try_from(json.len()).expect("keys are bounded where they enter");
        [&[Self::TAG][..], &length.to_le_bytes(), &json].concat().into()
    }

    /// Removes the frame with which `from` begins and returns it, or `None` if it is incomplete.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn take(from: &mut BytesMut) -> Result<Option<Self>, BadFrame> {
        let Some(&[tag, a, b, c, d]) = from.first_chunk() else { return Ok(None) };
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if tag != Self::TAG || length > JSON_BYTES_MAX {
            return Err(BadFrame);
        }
        if from.len() < HEADER_BYTES + length {
            return Ok(None);
        }

        let frame = from.split_to(HEADER_BYTES + length);
        serde_json::from_slice(&frame[HEADER_BYTES..]).map(Some).map_err(|_| BadFrame)
    }

    pub(super) fn of_row(row: &Row) -> Option<Self> {
        let [bucket_type, bucket, key] = row.names()?.map(escaped);
        let is_object = row.holds == Holds::Object;
        let value_row = (!is_object).then(|| escaped(&row.row));
        Some(Self { bucket_type, bucket, key, version: None, value_row, is_object })
    }

    pub(super) fn of_s3(bucket: &str, key: &str, version: Option<VersionId>) -> Self {
        let [bucket_type, bucket, key] = [S3_TYPE, bucket.as_bytes(), key.as_bytes()].map(escaped);
        let version = version.map(|id| id.to_string());
        Self { bucket_type, bucket, key, version, value_row: None, is_object: false }
    }
}

impl fmt::Display for Skipped {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |name: Bytes| match str::from_utf8(&name) {
            Ok(text) => text.escape_debug().to_string(),
            Err(_) => name.escape_ascii().to_string(),
        };
        out.write_str(&self.names().map(shown).join("/"))?;
        self.version.iter().try_for_each(|version| write!(out, " (version {version})"))
    }
}
