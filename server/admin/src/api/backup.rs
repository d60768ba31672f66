//! Backup and restore: `/v1/backup/…`.

use bytes::{BufMut as _, BytesMut};
use rondel_server::backup::{BadFrame, Cursors, Gap, RingRange, Setting, s3::Serial};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::AddAssign,
};

/// The response to `GET /v1/backups`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupHistory {
    /// The last complete backup of the cluster, if the node knows of one.
    pub last: Option<CompletedBackup>,
}

/// A backup that has skipped nothing. `POST /v1/backups` reports one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CompletedBackup {
    /// When the backup ended, in milliseconds since 1970. The node that receives the report sets it.
    pub finished_ms: u64,
    /// When the backup began, in milliseconds since 1970. It has the writes up to then.
    pub began_ms: u64,
    /// Whether it builds on an earlier backup.
    pub incremental: bool,
    /// The number of rows that it has added.
    pub rows: u64,
    /// The compressed size of its data files.
    pub bytes: u64,
}

/// The query of `GET /v1/backup/rows`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) struct RowsQuery {
    /// Objects that were written before this time, in milliseconds since 1970, are left out.
    #[serde(default)]
    pub(crate) since_ms: u64,
    /// Whether the client understands a [`Notice`]. Clients of earlier releases do not.
    #[serde(default)]
    pub(crate) notices: bool,
    /// Whether the client can store strongly consistent types. Clients of earlier releases can't.
    #[serde(default)]
    pub(crate) consistent: bool,
    /// Whether the client also backs up S3 buckets. Clients of earlier releases would omit them.
    #[serde(default)]
    pub(crate) s3: bool,
}

/// A part of the queries of `GET /v1/backup/rows` and `GET /v1/backup/s3/versions`.
#[derive(Debug, Deserialize)]
pub(crate) struct SkipQuery {
    /// Whether the client records damaged keys. Otherwise such a key fails the backup.
    #[serde(default)]
    pub(crate) skip_damaged: bool,
}

/// The query of `/v1/backup/tables`, and a part of those of `GET /v1/backup/rows` and `GET /v1/backup/rest`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TablesQuery {
    /// Whether the client can store tables. Clients of earlier releases can't.
    pub(crate) tables: bool,
    pub(crate) name: Option<String>,
    /// Asks for the names of the table's key attributes.
    pub(crate) keys: bool,
    /// As [`S3RestoreQuery::unnamed`].
    pub(crate) unnamed: bool,
}

/// The query of `GET /v1/backup/s3/buckets`.
#[derive(Debug, Deserialize)]
pub(crate) struct S3BucketsQuery {
    /// The last name of the previous page.
    #[serde(default)]
    pub(crate) after: String,
    /// Whether the client can store extended records.
    #[serde(default)]
    pub(crate) extended: bool,
}

/// The query of `GET /v1/backup/s3/versions`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct S3VersionsQuery {
    /// Whether the client can store extended records.
    pub(crate) extended: bool,
    /// Whether the client can store the current records of keys.
    pub(crate) current: bool,
    /// The last version of the previous page.
    pub(crate) below: Option<Serial>,
    /// The most versions of each key.
    pub(crate) limit: Option<usize>,
}

/// The query of `GET /v1/backup/s3/keys`.
#[derive(Debug, Deserialize)]
pub(crate) struct S3KeysQuery {
    pub(crate) bucket: String,
    pub(crate) id: u64,
    /// The `next` of the previous page.
    #[serde(default)]
    pub(crate) after: String,
}

/// The query of a `POST` under `/v1/backup/s3/`. `replace` and `dry_run` are those of [`Trial`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct S3RestoreQuery {
    pub(crate) bucket: String,
    pub(crate) replace: bool,
    pub(crate) dry_run: bool,
    /// Whether the restore has encrypted buckets or versions.
    pub(crate) master_key: bool,
    /// Whether an existing bucket gets the notification and replication rules that it lacks.
    pub(crate) targets: bool,
    /// Whether existing versions get back the public ACLs of the backup.
    pub(crate) revive_access: bool,
    /// Whether the operator has not named the bucket. `replace` then does not extend to another user's later bucket of its name.
    pub(crate) unnamed: bool,
}

/// A message between the frames of `GET /v1/backup/rows?notices=true`: a tag byte, a 32-bit length, and JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::exhaustive_enums, reason = "a client must handle every notice that it asks for")]
pub enum Notice {
    /// The buckets in which the rows are incomplete, if any. It precedes the end marker, and in a range also the rows
    /// that follow a gap.
    Gaps(Vec<Gap>),
    /// The scan has failed for this reason. No end marker follows.
    Failed(String),
}

/// A further message in the response to `GET /v1/backup/changes`, in the encoding of a [`Notice`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::exhaustive_enums, reason = "a client must handle every notice that it asks for")]
pub enum ChangeNotice {
    /// The ids of members that must keep their old cursors. It precedes the rows that they had no part in.
    Absent(BTreeSet<String>),
    /// Only all rows can show the changes, for this reason. No end marker follows.
    Untracked(String),
    /// A notice that other responses have too.
    #[serde(untagged)]
    Other(Notice),
}

impl ChangeNotice {
    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_notice(self, out);
    }

    /// As [`Notice::take`].
    ///
    /// # Errors
    /// [`BadFrame`]: the bytes are not a notice.
    pub fn take(from: &mut BytesMut) -> Result<Option<Self>, BadFrame> {
        take_notice(from)
    }
}

/// The body of `GET /v1/backup/changes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::exhaustive_structs, reason = "a client must give each field")]
pub struct ChangesRequest {
    /// The cursors of the previous backup.
    pub since: Cursors,
    /// The rows to list.
    pub part: BackupPart,
}

/// A part of a cluster's rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BackupPart {
    /// The objects and CRDTs in a range of the ring.
    Range(RingRange),
    /// Consistent keys, tables and the rows of further services.
    Rest,
    /// The names of S3 keys.
    S3Keys,
}

/// The response to `POST /v1/backup/rewind` and `GET /v1/backup/rewind-check`. Steps are named by their indexes in the
/// request. All others were applied, or would be.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rewound {
    /// The keys that a client has written since the plan.
    pub conflicts: BTreeSet<usize>,
    /// The steps that have failed and may be retried, with their errors.
    pub left: BTreeMap<usize, String>,
    /// The steps that a retry would not help, with the reasons.
    pub refused: BTreeMap<usize, String>,
    /// The keys that a check has found to have their targets already.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub reached: BTreeSet<usize>,
}

impl Notice {
    /// The first byte of a notice. No frame begins with it.
    pub const TAG: u8 = 253;
    /// More than the names of all buckets with properties take.
    const BYTES_MAX: usize = 16 << 20;

    pub(crate) fn put(&self, out: &mut BytesMut) {
        put_notice(self, out);
    }

    /// Takes the notice with which `from` begins, if all of it is there.
    ///
    /// # Errors
    /// [`BadFrame`]: the bytes are not a notice.
    pub fn take(from: &mut BytesMut) -> Result<Option<Self>, BadFrame> {
        take_notice(from)
    }
}

fn put_notice(notice: &impl Serialize, out: &mut BytesMut) {
    let json = serde_json::to_vec(notice).expect("a notice has only text and flags");
    out.put_u8(Notice::TAG);
    out.put_u32_le(u32::try_from(json.len()).expect("the properties of a cluster are bounded"));
    out.put_slice(&json);
}

fn take_notice<T: serde::de::DeserializeOwned>(from: &mut BytesMut) -> Result<Option<T>, BadFrame> {
    let Some(&[tag, a, b, c, d]) = from.first_chunk() else { return Ok(None) };
    let length = u32::from_le_bytes([a, b, c, d]) as usize;
    if tag != Notice::TAG || length > Notice::BYTES_MAX {
        return Err(BadFrame);
    }
    if from.len() < 5 + length {
        return Ok(None);
    }
    serde_json::from_slice(&from.split_to(5 + length)[5..]).map(Some).map_err(|_| BadFrame)
}

/// The query of `GET /v1/backup/belated`, `/v1/backup/range` and `/v1/backup/rest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Since {
    /// The earliest time of interest, in milliseconds since 1970; 0 for everything.
    #[serde(default)]
    pub since_ms: u64,
}

/// Late writes, which arrived long after they were made: `GET /v1/backup/belated`. Nodes now always answer 0, so that a
/// client of an earlier release makes a full backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Belated {
    /// The write time of the oldest such row, in milliseconds since 1970; none if there is no such row.
    pub written_ms: Option<u64>,
}

/// The query of `GET /v1/backup/members`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Within {
    /// How far back to look for absences.
    #[serde(default)]
    pub within_ms: u64,
}

/// The members and their recent absences: `GET /v1/backup/members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The IDs of all members.
    pub members: BTreeSet<String>,
    /// The IDs of nodes that were unreachable in the period and may have taken writes alone, former members included.
    pub away: BTreeSet<String>,
}

/// The body of `POST /v1/backup/origin`, which precedes the rows of another cluster's backup. `GET` returns the
/// origin of a backup that begins now; its time allows for the lag of links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The lineage of the cluster that was backed up.
    pub lineage: String,
    /// When the backup began, in milliseconds since 1970.
    pub began_ms: u64,
}

/// The fencing tokens of strongly consistent keys: the response to `GET /v1/backup/tokens`, and the body of `POST`, which
/// precedes a backup's consistent types and their rows.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Tokens {
    /// An upper bound on the tokens that the cluster had issued. From `GET`, it covers only keys that no longer exist.
    pub highest_token: u64,
    /// The consistent bucket types that the restore writes to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub types: Vec<Setting>,
    /// Whether the backup was made of the cluster that it is restored into.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_place: bool,
    /// Whether to raise the tokens for S3 buckets instead of `types`. S3 must be enabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub for_s3: bool,
    /// From `GET`: whether the cluster uses transactions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_transactions: bool,
    /// Whether to only validate the request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// The query of `POST /v1/backup/rows`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// Whether to overwrite keys that have a value.
    #[serde(default)]
    pub replace: bool,
    /// Whether to only report what would happen.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether the rows come from another cluster, and keep their causal history where they can.
    #[serde(default)]
    pub keep_history: bool,
}

/// Counts of restored rows, by outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tally {
    /// Rows that were written.
    pub restored: u64,
    /// Rows that were skipped because the key has a value.
    pub stayed: u64,
    /// Rows that were tombstones in the backup, or have expired since.
    pub deleted: u64,
}

/// The response to `POST /v1/backup/rows`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Taken {
    /// The rows that were processed.
    #[serde(flatten)]
    pub tally: Tally,
    /// The indexes, in the request, of rows that failed and may be retried.
    pub left: BTreeSet<usize>,
    /// The error of one row in `left`.
    pub why: Option<String>,
    /// Rows that can never be restored, each with its name and the reason.
    pub refused: Vec<String>,
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.restored += other.restored;
        self.stayed += other.stayed;
        self.deleted += other.deleted;
    }
}

/// The response to `GET /v1/backup/origin`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OwnOrigin {
    /// The origin of a backup that begins now.
    #[serde(flatten)]
    pub origin: Origin,
    /// A Unix time that has passed even if the cluster's clocks have jumped ahead. Earlier releases report none.
    pub passed_ms: Option<u64>,
    /// The ids of the other clusters whose backups were restored into this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restored_from: Vec<String>,
}

/// The response to `POST /v1/backup/settings`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Adopted {
    /// The settings that the cluster did not have before.
    pub new: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_server::backup::Frame;

    #[test]
    fn a_notice_is_taken_only_when_it_is_complete_and_is_no_frame() {
        let (notice, mut bytes) = (Notice::Failed("node3 is down".into()), BytesMut::new());
        notice.put(&mut bytes);
        for length in 0..bytes.len() {
            assert_eq!(Notice::take(&mut BytesMut::from(&bytes[..length])), Ok(None));
        }
        assert_eq!(Frame::take(&mut bytes.clone()), Err(BadFrame));
        assert_eq!((Notice::take(&mut bytes), bytes.len()), (Ok(Some(notice)), 0));
        assert_eq!(Notice::take(&mut BytesMut::from(&[Notice::TAG, 0, 0, 0, 128][..])), Err(BadFrame));
    }
}
