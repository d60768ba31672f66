//! The records of S3 buckets and versions in a backup.
//!
//! Their JSON is the disk format, so they mirror the types of `rondel-s3` instead of reusing them. A new field needs a
//! default. Unknown fields are refused, so that no release restores a record in part.

use super::AccessSetting;
use crate::delegation::RuleKind;
use rondel_s3::{
    Attributes, Bucket, Checksum, CurrentRecord, Expiry, LifecycleRule, Lock, ObjectPart, Retention,
    RetentionMode, Settings, VersionState, Versioning,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    num::{NonZeroU64, ParseIntError},
};

/// The documents that make a bucket's record extended.
const EXTENDED_DOCUMENTS: [&str; 3] = [Settings::DOCUMENT, "public-access-block", "policy-extended"];

/// A bucket and its settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketRecord {
    /// The name.
    pub name: String,
    /// The id in the cluster that was backed up. It tells the bucket from earlier ones of the same name.
    pub id: u64,
    pub(super) owner: String,
    pub(super) owner_id: u64,
    /// Whether the owner had been removed. A later user of that name must not get the bucket.
    pub(super) is_orphaned: bool,
    pub(super) created_ms: u64,
    versioning: VersioningRecord,
    lifecycle: Vec<RuleRecord>,
    pub(super) documents: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum VersioningRecord {
    Off,
    Enabled,
    Suspended,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleRecord {
    id: String,
    prefix: String,
    tags: Vec<(String, String)>,
    size_above: Option<u64>,
    size_below: Option<u64>,
    expiry_days: Option<u32>,
    expiry_date_ms: Option<u64>,
    removes_expired_markers: bool,
    noncurrent_days: Option<u32>,
    noncurrent_kept: u32,
    abort_days: Option<u32>,
}

/// Identifies a write among all writes of its key. In JSON it is 32 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Serial(pub(super) u128);

/// A version of a key, without its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VersionRecord {
    /// The key.
    pub key: String,
    /// The write. Unless this is the null version, it is also the version id.
    pub serial: Serial,
    pub(super) is_null: bool,
    pub(super) modified_ms: u64,
    /// `None` for a delete marker.
    etag: Option<String>,
    /// The size of the data in bytes; 0 for a delete marker.
    pub size: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) tags: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checksum: Option<ChecksumRecord>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_public: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    parts: Vec<PartRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retention: Option<RetentionRecord>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_legal_hold: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_encrypted: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_replica: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tags_revision: Option<NonZeroU64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    current: Option<CurrentText>,
}

/// A key's current record, in its text form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct CurrentText(pub(crate) CurrentRecord);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RetentionRecord {
    is_compliance: bool,
    until_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ChecksumRecord {
    algorithm: String,
    value: String,
    is_composite: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PartRecord {
    number: u16,
    size: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checksum: Option<String>,
}

impl BucketRecord {
    /// Whether the record is [extended](super).
    #[must_use]
    pub fn is_extended(&self) -> bool {
        EXTENDED_DOCUMENTS.iter().any(|name| self.documents.contains_key(*name))
    }

    /// Whether the bucket encrypts its objects by default.
    #[must_use]
    pub fn encrypts(&self) -> bool {
        Settings::of(&self.documents).encrypts
    }

    /// Removes the notification and replication rules, and returns whether there were any.
    pub fn remove_targets(&mut self) -> bool {
        if !self.has_targets() {
            return false;
        }

        for kind in RuleKind::ALL {
            AccessSetting::Rules(kind).copy(&BTreeMap::new(), &mut self.documents);
        }
        true
    }

    /// Turns the record into that of a private copy under another name. Only versioning and encryption stay.
    pub fn make_copy(&mut self, name: &str) {
        let mut settings = Settings::of(&BTreeMap::new());
        settings.encrypts = self.encrypts();

        name.clone_into(&mut self.name);
        self.lifecycle.clear();
        self.documents.clear();
        settings.store(&mut self.documents);
    }

    pub(super) fn new(bucket: &Bucket, is_orphaned: bool) -> Self {
        Self {
            name: bucket.name.clone(),
            id: bucket.id,
            owner: bucket.owner.name.clone(),
            owner_id: bucket.owner.id,
            is_orphaned,
            created_ms: bucket.created_ms,
            versioning: match bucket.versioning {
                Versioning::Off => VersioningRecord::Off,
                Versioning::Enabled => VersioningRecord::Enabled,
                Versioning::Suspended => VersioningRecord::Suspended,
            },
            lifecycle: bucket.lifecycle.iter().cloned().map(RuleRecord::from).collect(),
            documents: bucket.documents.clone(),
        }
    }

    pub(super) fn versioning(&self) -> Versioning {
        match self.versioning {
            VersioningRecord::Off => Versioning::Off,
            VersioningRecord::Enabled => Versioning::Enabled,
            VersioningRecord::Suspended => Versioning::Suspended,
        }
    }

    pub(super) fn lifecycle(&self) -> Vec<LifecycleRule> {
        self.lifecycle.iter().cloned().map(RuleRecord::into_rule).collect()
    }
}

impl From<LifecycleRule> for RuleRecord {
    fn from(rule: LifecycleRule) -> Self {
        // No `..`, so that a new field of the rule can't be forgotten here.
        let LifecycleRule {
            id,
            prefix,
            tags,
            size_above,
            size_below,
            expiry,
            removes_expired_markers,
            noncurrent_days,
            noncurrent_kept,
            abort_days,
        } = rule;
        let (expiry_days, expiry_date_ms) = match expiry {
            Some(Expiry::Days(days)) => (Some(days), None),
            Some(Expiry::Date(ms)) => (None, Some(ms)),
            None => (None, None),
        };
        Self {
            id,
            prefix,
            tags,
            size_above,
            size_below,
            expiry_days,
            expiry_date_ms,
            removes_expired_markers,
            noncurrent_days,
            noncurrent_kept,
            abort_days,
        }
    }
}

impl RuleRecord {
    fn into_rule(self) -> LifecycleRule {
        LifecycleRule {
            id: self.id,
            prefix: self.prefix,
            tags: self.tags,
            size_above: self.size_above,
            size_below: self.size_below,
            expiry: self.expiry_days.map(Expiry::Days).or(self.expiry_date_ms.map(Expiry::Date)),
            removes_expired_markers: self.removes_expired_markers,
            noncurrent_days: self.noncurrent_days,
            noncurrent_kept: self.noncurrent_kept,
            abort_days: self.abort_days,
        }
    }
}

impl From<Serial> for String {
    fn from(Serial(serial): Serial) -> Self {
        format!("{serial:032x}")
    }
}

impl From<Serial> for u128 {
    fn from(Serial(serial): Serial) -> Self {
        serial
    }
}

impl From<u128> for Serial {
    fn from(serial: u128) -> Self {
        Self(serial)
    }
}

impl TryFrom<String> for Serial {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u128::from_str_radix(&text, 16).map(Self)
    }
}

impl From<CurrentText> for String {
    fn from(CurrentText(record): CurrentText) -> Self {
        record.to_string()
    }
}

impl TryFrom<String> for CurrentText {
    type Error = rondel_s3::ParseRecordError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

impl VersionRecord {
    /// Whether the version is a delete marker.
    #[must_use]
    pub fn is_delete_marker(&self) -> bool {
        self.etag.is_none()
    }

    /// Whether the version's ACL is `public-read`.
    #[must_use]
    pub fn is_public(&self) -> bool {
        self.is_public
    }

    /// Whether the version has an id of its own, unlike a null version.
    #[must_use]
    pub fn has_version_id(&self) -> bool {
        !self.is_null
    }

    /// Whether the record is [extended](super).
    #[must_use]
    pub fn is_extended(&self) -> bool {
        self.state() != VersionState::default()
    }

    /// Whether the version comes with its key's current record, which earlier releases can't read.
    #[must_use]
    pub fn has_current_record(&self) -> bool {
        self.current.is_some()
    }

    /// Removes the key's current record. Returns false if a restore would then make an object current that is set aside.
    #[must_use]
    pub fn remove_current_record(&mut self) -> bool {
        let current = self.current.take();
        self.is_delete_marker() || current.is_none_or(|CurrentText(record)| !record.sets_aside(self.serial.0))
    }

    /// Whether a user has made an older version current, or none.
    #[must_use]
    pub fn is_set_aside(&self) -> bool {
        self.current.is_some_and(|CurrentText(record)| record.sets_aside(self.serial.0))
    }

    /// Removes the ACL and the lock, for a [private copy](BucketRecord::make_copy) of the bucket.
    pub fn make_copy(&mut self) {
        self.is_public = false;
        self.retention = None;
        self.has_legal_hold = false;
        self.is_replica = false;
    }

    pub(crate) fn modified_ms(&self) -> u64 {
        self.modified_ms
    }

    /// Returns a hash of all that a restore brings back, except the version's id and time.
    pub(crate) fn content_mark(&self) -> [u8; 16] {
        let content = serde_json::json!([self.exact_content(), self.retention, self.is_encrypted]);
        crate::backup::Row::mark_of(content.to_string().as_bytes())
    }

    /// Whether this version has the content of `other`. It may be protected better, since a bucket's defaults can demand that.
    pub(super) fn has_content_of(&self, other: &Self, now_ms: u64) -> bool {
        let covers = |wanted: RetentionRecord| {
            self.retention.is_some_and(|own| {
                own.until_ms >= wanted.until_ms && (own.is_compliance || !wanted.is_compliance)
            })
        };
        self.exact_content() == other.exact_content()
            && (self.is_encrypted || !other.is_encrypted)
            && other.retention.filter(|retention| retention.until_ms > now_ms).is_none_or(covers)
    }

    fn exact_content(&self) -> impl PartialEq + Serialize {
        (
            &self.etag,
            self.size,
            &self.headers,
            &self.tags,
            &self.checksum,
            self.is_public,
            self.has_legal_hold,
        )
    }

    /// Makes the version private unless the key's `present` object is public. Returns whether the ACL has changed.
    pub fn narrow_acl_to(&mut self, present: Option<&Self>) -> bool {
        let was_public = self.is_public;
        self.is_public &= present.is_some_and(|present| present.is_public);
        was_public != self.is_public
    }

    /// Whether the cluster stores the version encrypted. A backup receives its plain text.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    pub(crate) fn new(key: &str, record: rondel_s3::VersionRecord, state: VersionState) -> Self {
        let rondel_s3::VersionRecord { serial, is_null, modified_ms, etag, size, attributes, parts } = record;
        let Attributes { headers, tags, checksum, is_public } = attributes;
        let checksum = checksum.map(|Checksum { algorithm, value, is_composite }| ChecksumRecord {
            algorithm,
            value,
            is_composite,
        });
        let part = |ObjectPart { number, size, checksum }| PartRecord { number, size, checksum };
        let retention = state.lock.retention.map(|Retention { mode, until_ms }| RetentionRecord {
            is_compliance: mode == RetentionMode::Compliance,
            until_ms,
        });

        Self {
            key: key.to_owned(),
            serial: Serial(serial),
            is_null,
            modified_ms,
            etag,
            size,
            headers,
            tags,
            checksum,
            is_public,
            parts: parts.into_iter().map(part).collect(),
            retention,
            has_legal_hold: state.lock.has_legal_hold,
            is_encrypted: state.is_encrypted,
            is_replica: state.is_replica,
            revision: NonZeroU64::new(state.revision),
            tags_revision: NonZeroU64::new(state.tags_revision),
            current: state.current.map(CurrentText),
        }
    }

    pub(crate) fn state(&self) -> VersionState {
        let retention = self.retention.map(|RetentionRecord { is_compliance, until_ms }| Retention {
            mode: if is_compliance { RetentionMode::Compliance } else { RetentionMode::Governance },
            until_ms,
        });

        let mut state = VersionState::default();
        state.lock = Lock { retention, has_legal_hold: self.has_legal_hold };
        state.is_encrypted = self.is_encrypted;
        state.is_replica = self.is_replica;
        state.revision = self.revision.map_or(0, NonZeroU64::get);
        state.tags_revision = self.tags_revision.map_or(0, NonZeroU64::get);
        state.current = self.current.map(|CurrentText(record)| record);
        state
    }

    pub(crate) fn to_stored(&self) -> rondel_s3::VersionRecord {
        let Self {
            serial, is_null, modified_ms, etag, size, headers, tags, checksum, is_public, parts, ..
        } = self.clone();
        let checksum = checksum.map(|ChecksumRecord { algorithm, value, is_composite }| Checksum {
            algorithm,
            value,
            is_composite,
        });
        let part = |PartRecord { number, size, checksum }| ObjectPart { number, size, checksum };
        let (attributes, parts) =
            (Attributes { headers, tags, checksum, is_public }, parts.into_iter().map(part).collect());
        rondel_s3::VersionRecord { serial: serial.0, is_null, modified_ms, etag, size, attributes, parts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Backups on users' disks have this text.
    #[test]
    fn the_format_of_a_version_never_changes_and_keeps_every_field() {
        let text = concat!(
            r#"{"key":"a/b","serial":"800000000000000000000000000000ff","is_null":true,"modified_ms":7,"#,
            r#""etag":"e-1","size":5,"headers":[["content-type","text/plain"]],"tags":[["t","1"]],"#,
            r#""checksum":{"algorithm":"CRC32","value":"v","is_composite":true},"is_public":true,"#,
            r#""parts":[{"number":3,"size":5,"checksum":"p"}]}"#
        );
        let stored = serde_json::from_str::<VersionRecord>(text).unwrap().to_stored();
        assert_eq!(stored.serial, 1 << 127 | 255);
        assert_eq!(
            serde_json::to_string(&VersionRecord::new("a/b", stored, VersionState::default())).unwrap(),
            text
        );
        assert!(serde_json::from_str::<VersionRecord>(&text.replace("tags", "unknown")).is_err());
    }

    #[test]
    fn the_format_of_an_extended_version_never_changes() {
        let text = concat!(
            r#"{"key":"k","serial":"800000000000000000000000000000ff","is_null":false,"modified_ms":7,"etag":"e","#,
            r#""size":5,"retention":{"is_compliance":true,"until_ms":9},"has_legal_hold":true,"is_encrypted":true,"#,
            r#""is_replica":true,"revision":3,"tags_revision":2}"#
        );
        let record: VersionRecord = serde_json::from_str(text).unwrap();
        assert!(record.is_extended());
        assert_eq!(
            serde_json::to_string(&VersionRecord::new("k", record.to_stored(), record.state())).unwrap(),
            text
        );
    }

    #[test]
    fn a_current_record_keeps_its_format_and_is_needed_only_for_an_object_that_it_sets_aside() {
        let text = |serial: &str| {
            let current = "000000000000000000000000000000ff:1:0000000000000000000000000000000a:7:object:own";
            let version = r#""is_null":false,"modified_ms":7,"etag":"e","size":5"#;
            format!(r#"{{"key":"k","serial":"{serial:0>32}",{version},"current":"{current}"}}"#)
        };
        for (serial, is_removable) in [("a", true), ("ff", false)] {
            let mut record: VersionRecord = serde_json::from_str(&text(serial)).unwrap();
            let rewritten = VersionRecord::new("k", record.to_stored(), record.state());
            assert_eq!(serde_json::to_string(&rewritten).unwrap(), text(serial));
            assert_eq!(record.remove_current_record(), is_removable);
        }
    }

    #[test]
    fn the_format_of_a_bucket_never_changes_and_keeps_its_rules() {
        let text = concat!(
            r#"{"name":"b","id":1,"owner":"ann","owner_id":2,"is_orphaned":false,"created_ms":3,"#,
            r#""versioning":"suspended","lifecycle":[{"id":"r","prefix":"p","tags":[["t","1"]],"size_above":4,"#,
            r#""size_below":5,"expiry_days":null,"expiry_date_ms":6,"removes_expired_markers":true,"#,
            r#""noncurrent_days":7,"noncurrent_kept":8,"abort_days":9}],"documents":{"acl":"public-read"}}"#
        );
        let record: BucketRecord = serde_json::from_str(text).unwrap();
        assert_eq!(record.versioning(), Versioning::Suspended);
        let lifecycle = record.lifecycle().into_iter().map(RuleRecord::from).collect();
        assert_eq!(serde_json::to_string(&BucketRecord { lifecycle, ..record }).unwrap(), text);
    }
}
