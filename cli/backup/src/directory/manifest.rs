//! The manifest of a backup: the JSON file that names its data files and the backup on which it builds.
//!
//! The field names are the disk format. A new field needs a default, so that the manifests of earlier releases stay
//! readable.
//!
//! From format 2 on, the last field is `checksum`: the BLAKE3 hash of all bytes before that field. A manifest of format 1
//! has no checksum. It is accepted only if it has no unknown field.
//!
//! Format 3 adds `highest_token`. Only backups with a strongly consistent bucket type have this format, so that earlier releases refuse
//! these and still read the others. Likewise, format 4 adds `s3`, and only backups with an S3 bucket have it.
//! Format 5 adds `skipped`, and only backups that have skipped a damaged key have it. Format 6 adds fields to the
//! S3 catalog. Format 7 is the [envelope](super::encryption) of an encrypted manifest, which has one of the other formats.
//! Format 10 is an incremental backup in which every row supersedes its earlier versions, or the plan of a rewind.

use super::{DirectoryError, Pack, S3Files};
use crate::{create::SavedCursors, rewind::PlanRecord};
use rondel_server::backup::{Gap, Settings, Skipped, TableRecord};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, path::Path};

/// The format version of a backup without strongly consistent bucket types.
pub(crate) const FORMAT: u32 = 2;
/// The format version of a backup with such a type.
pub(crate) const FORMAT_CONSISTENT: u32 = 3;
/// The format version of a backup with an S3 bucket.
pub(crate) const FORMAT_S3: u32 = 4;
/// The format version of a backup that has skipped damaged keys.
pub(crate) const FORMAT_SKIPPED: u32 = 5;
/// The format version of a backup with an [extended](rondel_server::backup::s3) S3 bucket or version.
pub(crate) const FORMAT_S3_EXTENDED: u32 = 6;
/// The format version of an encrypted backup.
pub(super) const FORMAT_ENCRYPTED: u32 = 7;
/// The format version of a backup with the current record of an S3 key.
pub(crate) const FORMAT_S3_CURRENT: u32 = 8;
/// The format version of a backup with a DynamoDB table.
pub(crate) const FORMAT_TABLES: u32 = 9;
/// The format version of a backup that has the changes since its base. An empty item says that a key is gone.
pub(crate) const FORMAT_CHANGES: u32 = 10;
/// The newest format of backups that this release reads.
pub const FORMAT_MAX: u32 = FORMAT_CHANGES;
/// The length of what follows the checksummed bytes: see [`trailer`].
const TRAILER_BYTES: usize = 84;

/// The description of one full or incremental backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    pub(crate) format: u32,
    /// The cluster's name, which need not be unique.
    pub(crate) cluster: String,
    /// The cluster's unique id.
    pub(crate) lineage: String,
    /// The backup has every write that was acknowledged before this time, in milliseconds since the Unix epoch.
    pub(crate) began_ms: u64,
    /// The backup has the writes of linked clusters only up to this earlier time. `None` if no link was lagging, or unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) synced_ms: Option<u64>,
    /// The name of the backup on which this one builds, if this one is incremental.
    pub(crate) after: Option<String>,
    /// The ids of the cluster's members; empty if unknown.
    #[serde(default)]
    pub(crate) members: BTreeSet<String>,
    /// The ids of the nodes that were unreachable during a backup of release 0.1.5 or earlier. Without it, those releases
    /// build no backup on this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) away: Option<BTreeSet<String>>,
    /// The name of the file that holds the cluster's settings.
    pub(crate) settings: String,
    pub(crate) files: Vec<DataFile>,
    /// The buckets that the backup has only in part. No backup builds on one that has gaps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) gaps: Vec<Gap>,
    /// An upper bound on the fencing tokens of the backup's consistent keys, of those that were deleted before it began,
    /// and of its S3 keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) highest_token: Option<u64>,
    /// The files of the S3 buckets, if the cluster had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) s3: Option<S3Files>,
    /// The damaged keys that the backup could not read.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) skipped: BTreeSet<Skipped>,
}

/// The content of a backup's settings file. Unlike a manifest, it can gain fields without a new format.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SettingsFile {
    #[serde(flatten)]
    pub(crate) settings: Settings,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) uses_transactions: bool,
    /// The tables of which the backup has all items.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) tables: Vec<TableRecord>,
    /// Whether the backup has items of a table that was deleted while it was read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_stray_items: bool,
    /// The backup has no write after this time, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended_ms: Option<u64>,
    /// `None` if no backup can build on this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cursors: Option<SavedCursors>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) plan: Option<PlanRecord>,
}

impl From<Settings> for SettingsFile {
    fn from(settings: Settings) -> Self {
        Self {
            settings,
            uses_transactions: false,
            tables: Vec::new(),
            has_stray_items: false,
            ended_ms: None,
            cursors: None,
            plan: None,
        }
    }
}

/// A manifest's entry for one file of rows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct DataFile {
    /// The BLAKE3 hash of the file, in hexadecimal.
    pub(crate) name: String,
    /// Whether the file holds objects; otherwise it holds values of data types.
    pub(crate) has_objects: bool,
    pub(crate) rows: u64,
    /// The compressed size.
    pub(crate) bytes: u64,
}

impl Manifest {
    /// The names of the all files.
    pub(super) fn file_names(&self) -> impl Iterator<Item = &str> {
        self.sized_files().map(|(name, _)| name).chain([&*self.settings])
    }

    /// The names and sizes of all files but that of the settings.
    pub(crate) fn sized_files(&self) -> impl Iterator<Item = (&str, u64)> {
        let packs = self.packs().map(|pack| (&*pack.name, pack.bytes));
        self.row_files().map(|file| (&*file.name, file.bytes)).chain(packs)
    }

    /// The data files, and the files of the S3 catalog.
    pub(crate) fn row_files(&self) -> impl Iterator<Item = &DataFile> {
        self.files.iter().chain(self.s3.iter().flat_map(|s3| &s3.catalog))
    }

    pub(crate) fn packs(&self) -> impl Iterator<Item = &Pack> {
        self.s3.iter().flat_map(|s3| &s3.packs)
    }

    /// Whether an incremental backup may build on this one. It would miss the old objects that this one could not read.
    pub(crate) fn can_be_base(&self) -> bool {
        self.gaps.is_empty() && !self.skipped.iter().any(|skipped| skipped.is_object)
    }

    /// Whether this backup has read what a later one has skipped, provided that it existed.
    pub(crate) fn has_read(&self, damaged: &Skipped) -> bool {
        let [bucket_type, bucket, _] = damaged.names();
        let mut whole_key = damaged.clone();
        whole_key.version = None;

        let mut of_key = self.skipped.range(whole_key..).take_while(|own| own.names() == damaged.names());
        let is_skipped =
            of_key.any(|own| own.version.is_none() || damaged.version.is_none() || own == damaged);
        !is_skipped && !self.gaps.iter().any(|gap| gap.overlaps(Some(&bucket_type), Some(&bucket)))
    }

    /// Whether both backups come from one cluster. Unsafe recovery gives a cluster a new lineage but keeps some of its
    /// members, so a shared member counts too.
    pub(crate) fn is_of_same_cluster(&self, other: &Self) -> bool {
        self.lineage == other.lineage || !self.members.is_disjoint(&other.members)
    }
}

/// Parses the manifest or envelope at `path`. The format version is checked before the checksum, so that a newer format is
/// not reported as corruption.
pub(super) fn decode(path: &Path, text: &[u8]) -> Result<serde_json::Value, DirectoryError> {
    let corrupt = |source| DirectoryError::CorruptManifest { path: path.to_owned(), source };
    let mut json: serde_json::Value = serde_json::from_slice(text).map_err(corrupt)?;
    let format = json["format"].as_u64();
    if let Some(format) = format.filter(|format| *format > u64::from(FORMAT_MAX)) {
        return Err(DirectoryError::NewerFormat { path: path.to_owned(), format });
    }

    if format != Some(1) {
        let (body, end) = text.split_at(text.len().saturating_sub(TRAILER_BYTES));
        if end != trailer(body).as_bytes() {
            return Err(DirectoryError::CorruptFile(path.to_owned()));
        }
        json.as_object_mut().and_then(|fields| fields.remove("checksum"));
    }
    Ok(json)
}

/// Returns the text of a manifest or envelope of this format.
pub(super) fn encode(content: &impl Serialize, format: u32) -> serde_json::Result<Vec<u8>> {
    let mut text = serde_json::to_vec_pretty(content)?;
    if format > 1 {
        text.truncate(text.len() - "\n}".len());
        text.extend(trailer(&text).into_bytes());
    }
    Ok(text)
}

/// The end of a manifest's JSON object: the checksum of `body`, and the closing brace.
fn trailer(body: &[u8]) -> String {
    format!(",\n  \"checksum\": \"{}\"\n}}", blake3::hash(body).to_hex())
}
