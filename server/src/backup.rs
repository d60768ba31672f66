//! Backup and restore: a cluster's objects, CRDTs and tables, and its bucket, user, search and feed settings.
//!
//! Core's scan includes every write that was acknowledged before it began.
//!
//! Rows are encoded as frames, both between a node and the backup command and in the backup's files. S3 buckets have
//! their own module, [`s3`].

mod changes;
mod consistent;
mod content;
mod dependencies;
mod feeds;
mod origin;
mod range;
mod rewind;
mod rows;
pub mod s3;
mod skipped;
mod snapshot;
mod tables;

pub use changes::Cursors;
pub use consistent::TOKEN_MARGIN;
pub use content::RowContent;
pub(crate) use origin::Origin;
pub use range::RingRange;
pub use rewind::{RewindOptions, RewindVerdict};
pub use rows::{Gap, Rows};
pub use skipped::Skipped;
pub use tables::TableRecord;

use crate::services::{BackupMode, BucketService, RestoreOptions, ServiceRegistry};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use rondel_access::{DYNAMODB_TYPE, S3_TYPE};
use rondel_buckets::{PropsError, SERVICE, parts, put_part, take_part, type_of_set, unescaped};
use rondel_core::{
    Cluster,
    consensus::PropertySet,
    node::{ChangeError, LinkStatus, LinkWay, Properties},
    request::RequestError,
    vnode::Vnode as _,
};
use rondel_dt::{DtVnode, UpdateError};
use rondel_dynamodb::TableStore;
use rondel_kv::{Client, KvVnode, PutError, Restored};
use rondel_proto::boxed;
use rondel_search::Definitions;
use serde::{Deserialize, Serialize};

/// Begins the row key of any service but `rondel-kv` and `rondel-dt`; the service's name and its own row key follow.
///
/// The marker reads as an empty bucket type, which no bucket has. So such a row never collides with an object or a value,
/// and a release that does not know the marker refuses the row.
const SERVICE_MARKER: [u8; 2] = [0, 0];
/// The service whose settings are users and grants.
const ACCESS: &str = "access";
/// The property set of `access` with the security mode, which a restore does not carry over.
const SWITCH: &str = "switch";
/// The number of rows that are restored at once, where each needs a request of its own.
const RESTORED_AT_ONCE: usize = 64;

/// What a row holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holds {
    /// An object, or a row of another service with [incremental](BackupMode::Incremental) backups.
    Object = 0,
    /// A CRDT, or a row of another service with [full](BackupMode::Full) backups.
    Value = 1,
    /// A value that is unchanged since the previous backup. The row holds only its [hash](Row::mark_of).
    AsBefore = 2,
}

impl Holds {
    fn of_service(service: &dyn BucketService) -> Self {
        match service.backup_mode() {
            BackupMode::Incremental => Self::Object,
            BackupMode::Full => Self::Value,
        }
    }

    /// Returns the service of a row that has no [`SERVICE_MARKER`].
    fn default_service(self) -> &'static str {
        match self {
            Self::Object => KvVnode::NAME,
            Self::Value | Self::AsBefore => DtVnode::NAME,
        }
    }
}

/// A key and its stored item, as a backup holds them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The kind of row.
    pub holds: Holds,
    /// The bucket type, bucket and key: see [`Bucket::row`](rondel_buckets::Bucket::row). Unless the row is an object
    /// or a CRDT, the name of its service precedes them. [`Row::names`] reads both forms.
    pub row: Bytes,
    /// The encoded item. Among [changes](Rows::changed_since), an empty one says that the key is gone.
    pub item: Bytes,
}

impl Row {
    /// Returns the 128-bit hash that identifies a row key or an item.
    #[must_use]
    pub fn mark_of(bytes: &[u8]) -> [u8; 16] {
        *blake3::hash(bytes).as_bytes().first_chunk().expect("a hash has 32 bytes")
    }

    /// Returns the bucket type, bucket and key, or `None` if the row key is malformed.
    #[must_use]
    pub fn names(&self) -> Option<[&[u8]; 3]> {
        parts(self.service_and_key().1)
    }

    /// Returns the bucket type, bucket and key for display.
    #[must_use]
    pub fn told(&self) -> String {
        let parts = self.names().unwrap_or([&self.row, b"", b""]);
        parts.map(|part| part.escape_ascii().to_string()).join("/")
    }

    fn of_service(service: &dyn BucketService, row: Bytes, item: Bytes) -> Self {
        // The rows of tables come in the scan of consistent objects, and name their own service.
        if row.starts_with(&SERVICE_MARKER) {
            return Self { holds: Holds::Value, row, item };
        }
        let holds = Holds::of_service(service);
        if service.name() == holds.default_service() {
            return Self { holds, row, item };
        }
        let mut marked = SERVICE_MARKER.to_vec();
        put_part(&mut marked, service.name().as_bytes());
        marked.put_slice(&row);
        Self { holds, row: marked.into(), item }
    }

    /// Returns the name of the row's service, and the row key within that service.
    fn service_and_key(&self) -> (&[u8], &[u8]) {
        let marked = self.row.strip_prefix(&SERVICE_MARKER).and_then(take_part);
        marked.unwrap_or((self.holds.default_service().as_bytes(), &self.row))
    }
}

/// One unit of a backup stream or file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// A row.
    Row(Row),
    /// The end marker, with the number of preceding rows. A stream without it is incomplete.
    End(u64),
    /// A keepalive from a node that is still scanning.
    Alive,
}

const END: u8 = u8::MAX;
const ALIVE: u8 = END - 1;

/// The bytes are not a valid frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed backup data")]
pub struct BadFrame;

impl Frame {
    /// Appends the encoded frame to `out`.
    ///
    /// # Panics
    /// If a row is larger than any that a store takes.
    pub fn put(&self, out: &mut BytesMut) {
        match self {
            Self::End(rows) => {
                out.put_u8(END);
                out.put_u64_le(*rows);
            }
            Self::Alive => out.put_u8(ALIVE),
            Self::Row(Row { holds, row, item }) => {
                out.put_u8(*holds as u8);
                for part in [row, item] {
                    out.put_u32_le(u32::try_from(part.len()).expect("rows are bounded where they enter"));
                    out.put_slice(part);
                }
            }
        }
    }

    /// Removes the next frame from `from` and returns it, or `None` if it is incomplete.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn take(from: &mut BytesMut) -> Result<Option<Self>, BadFrame> {
        let holds = match from.first() {
            None => return Ok(None),
            Some(&END) if from.len() < 9 => return Ok(None),
            Some(&END) => {
                from.advance(1);
                return Ok(Some(Self::End(from.get_u64_le())));
            }
            Some(&ALIVE) => {
                from.advance(1);
                return Ok(Some(Self::Alive));
            }
            Some(0) => Holds::Object,
            Some(1) => Holds::Value,
            Some(2) => Holds::AsBefore,
            Some(_) => return Err(BadFrame),
        };
        let length = |at: usize| {
            let bytes = from.get(at..)?.first_chunk::<4>()?;
            usize::try_from(u32::from_le_bytes(*bytes)).ok()
        };
        let Some(row) = length(1) else { return Ok(None) };
        let Some(item) = length(5 + row) else { return Ok(None) };
        if from.len() < 9 + row + item {
            return Ok(None);
        }
        let mut frame = from.split_to(9 + row + item).freeze();
        frame.advance(5);
        let row = frame.split_to(row);
        frame.advance(4);
        Ok(Some(Self::Row(Row { holds, row, item: frame })))
    }
}

/// The settings in a backup: the property sets of buckets, users and search, and the identity of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's identifier, which differs between clusters of the same name.
    pub lineage: String,
    /// When the settings were read, in milliseconds since 1970.
    pub now_ms: u64,
    /// The least time for which the cluster keeps tombstones.
    pub remembers_ms: u64,
    /// The property sets, by service and name.
    pub sets: Vec<Setting>,
}

/// One property set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The service that owns the set.
    pub service: String,
    /// The set's name within its service.
    pub name: String,
    /// The replication factor of the data that the set governs.
    pub n_val: u8,
    /// The properties, as JSON.
    pub properties: String,
}

impl Setting {
    /// Whether the set belongs to access control.
    #[must_use]
    pub fn is_of_users(&self) -> bool {
        self.service == ACCESS
    }

    /// Returns the bucket type that the set belongs to, if any.
    #[must_use]
    pub fn bucket_type(&self) -> Option<Bytes> {
        type_of_set(&self.name).filter(|_| self.service == SERVICE)
    }

    /// Returns a bucket's properties for a copy of it under another name, which has no commit hooks.
    #[must_use]
    pub fn of_copy(&self, bucket: &[u8]) -> Option<Self> {
        let (kind, _) = self.name.strip_prefix("bucket/")?.split_once('/')?;
        let mut json: serde_json::Value = serde_json::from_str(&self.properties).ok()?;
        if let Some(props) = json.get_mut("props").and_then(serde_json::Value::as_object_mut) {
            props.retain(|name, _| !["precommit", "postcommit"].contains(&name.as_str()));
        }
        let name = format!("bucket/{kind}/{}", rondel_buckets::escaped(bucket));
        Some(Self { name, properties: json.to_string(), ..self.clone() })
    }

    /// The bucket whose own properties it holds; `None` for those of a type, and for other services.
    #[must_use]
    pub fn bucket(&self) -> Option<Bytes> {
        let (_, bucket) = self.name.strip_prefix("bucket/")?.split_once('/')?;
        unescaped(bucket).filter(|_| self.service == SERVICE)
    }
}

/// Why a row was not restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// Writing an object failed.
    #[error(transparent)]
    Object(#[from] PutError),
    /// Writing a CRDT, or a row of another service, failed.
    #[error(transparent)]
    Value(#[from] UpdateError),
    /// The row's bucket type is missing or unusable in this cluster.
    #[error(transparent)]
    Props(#[from] PropsError),
    /// The row is malformed, or cannot be restored by this node.
    #[error("{0}")]
    Bad(String),
}

/// Lets any service report a failed request so that [`RestoreError::may_pass`] classifies it.
impl From<RequestError> for RestoreError {
    fn from(error: RequestError) -> Self {
        Self::Value(error.into())
    }
}

impl RestoreError {
    /// Whether a retry may succeed, as when too few nodes are up.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        let (Self::Object(PutError::Request(error)) | Self::Value(UpdateError::Request(error))) = self else {
            return false;
        };
        let is_for_good = matches!(
            error,
            RequestError::Refused(_)
                | RequestError::Unsatisfiable { .. }
                | RequestError::TooFewReplicas { .. }
                | RequestError::KeyTooLong { .. }
                | RequestError::TooLarge { .. }
        );
        !is_for_good
    }
}

/// Backs up and restores a node's cluster. Cheap to clone.
#[derive(Clone)]
pub struct Backups {
    registry: ServiceRegistry,
}

impl Backups {
    /// Backs up objects and CRDTs. [`Backups::from_registry`] backs up further services.
    #[must_use]
    pub fn new(cluster: &Cluster, kv: Client) -> Self {
        Self::from_registry(&ServiceRegistry::new(cluster, kv))
    }

    /// Backs up and restores the rows and settings of all registered services.
    #[must_use]
    pub fn from_registry(registry: &ServiceRegistry) -> Self {
        Self { registry: registry.clone() }
    }

    /// Returns the cluster that is backed up.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        self.registry.cluster()
    }

    /// Returns the rows of a backup: first those written since `since_ms` (milliseconds since 1970) in services with
    /// incremental backups, such as objects; then all rows of the other services, such as CRDTs. Deleted keys are
    /// included. The rows have each transaction wholly or not at all.
    #[must_use]
    pub fn rows(&self, since_ms: u64) -> Rows {
        Rows::new(&self.registry, since_ms)
    }

    /// Restores a row through its service: see [`BucketService::restore`]. [`Backups::raise_tokens`] must precede the rows
    /// of consistent types. A [table's record](Row::table_record) goes to [`Backups::restore_table`] instead.
    ///
    /// # Errors
    /// [`RestoreError`], also if the row's service is not registered; trying again is harmless.
    pub async fn restore(&self, row: Row, replace: bool, is_trial: bool) -> Result<Restored, RestoreError> {
        self.restore_with(row, RestoreOptions { replace, dry_run: is_trial, ..RestoreOptions::default() })
            .await
    }

    /// As [`Backups::restore`], with all options.
    ///
    /// # Errors
    /// As [`Backups::restore`].
    pub async fn restore_with(&self, row: Row, options: RestoreOptions) -> Result<Restored, RestoreError> {
        if row.holds == Holds::AsBefore {
            return Err(RestoreError::Bad("its value is in the previous backup".to_owned()));
        }
        if let Some(table) = row.table_name() {
            return self.restore_item(table, &row.item, options).await;
        }
        let (name, key) = row.service_and_key();
        let Some(service) = self.registry.named(name) else {
            return Err(RestoreError::Bad(format!("this node has no service `{}`", name.escape_ascii())));
        };
        self.check_consistency_of(&row)?;
        let key = row.row.slice_ref(key);
        service.restore(key, row.item, options).await
    }

    /// Restores many rows, and returns the outcome of each. With [`RestoreOptions::keep_history`], those whose keys the
    /// cluster has never known are merged in batches.
    #[boxed]
    pub async fn restore_all(
        &self,
        rows: &[Row],
        options: RestoreOptions,
    ) -> Vec<Result<Restored, RestoreError>> {
        let mut outcomes: Vec<Option<Result<Restored, RestoreError>>> = rows.iter().map(|_| None).collect();
        for service in self.registry.all().filter(|_| options.keep_history && !options.dry_run) {
            let of_service = |(index, row): (usize, &Row)| {
                let (name, key) = row.service_and_key();
                let is_of_service = row.holds != Holds::AsBefore
                    && name == service.name().as_bytes()
                    && !row.is_consistent()
                    && self.check_consistency_of(row).is_ok();
                is_of_service.then(|| (index, (row.row.slice_ref(key), row.item.clone())))
            };
            let (indexes, own): (Vec<usize>, Vec<_>) = rows.iter().enumerate().filter_map(of_service).unzip();
            if !own.is_empty() {
                for (index, outcome) in indexes.into_iter().zip(service.restore_absent(&own).await) {
                    outcomes[index] = outcome.map(Ok);
                }
            }
        }
        let left: Vec<usize> = (0..rows.len()).filter(|index| outcomes[*index].is_none()).collect();
        let restore = |index: usize| {
            async move { (index, self.restore_with(rows[index].clone(), options).await) }.boxed()
        };
        let mut restored = stream::iter(left).map(restore).buffer_unordered(RESTORED_AT_ONCE);
        while let Some((index, outcome)) = restored.next().await {
            outcomes[index] = Some(outcome);
        }
        outcomes.into_iter().flatten().collect()
    }

    /// The time up to which this cluster has the writes of all clusters that replicate to it, in milliseconds since 1970. A
    /// backup that begins now may lack their later deletes.
    pub async fn synced_ms(&self) -> u64 {
        let cluster = self.registry.cluster();
        let now_ms = cluster.env().unix_ms();
        let links =
            if cluster.operator().has_links() { cluster.operator().links().await } else { Vec::new() };
        let incoming = links.iter().filter(|link| link.cluster.is_some() && link.way != LinkWay::Gives);
        let lag_ms = |link: &LinkStatus| link.lag.and_then(|lag| u64::try_from(lag.as_millis()).ok());
        now_ms.saturating_sub(incoming.map(|link| lag_ms(link).unwrap_or(now_ms)).max().unwrap_or(0))
    }

    /// Records that a backup of the cluster `lineage` ([`Settings::lineage`]), complete up to `began_ms` (see
    /// [`Backups::synced_ms`]), is about to be restored here. A later replication link to a cluster that shares that
    /// one's history is refused if it would resurrect deleted keys.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn record_origin(&self, lineage: &str, began_ms: u64) -> Result<(), ChangeError> {
        Origin::record(self.registry.cluster(), lineage, began_ms).await
    }

    /// Returns 0: a write of any age may have arrived since `since_ms`.
    #[deprecated(since = "0.1.6", note = "`Rows::changed_since` finds changes whenever they were made")]
    #[expect(deprecated, reason = "both methods are released")]
    pub async fn late_writes_since(&self, since_ms: u64) -> Option<u64> {
        self.registry.cluster().operator().late_writes_since(since_ms).await
    }

    /// The earlier name of [`late_writes_since`](Self::late_writes_since).
    #[deprecated(since = "0.1.4", note = "renamed to `late_writes_since`")]
    #[expect(deprecated, reason = "both names are released")]
    pub async fn belated_since(&self, since_ms: u64) -> Option<u64> {
        self.late_writes_since(since_ms).await
    }

    /// Returns the property sets that belong to a backup, by service. Those of `rondel-kv` are the bucket properties.
    fn properties(&self) -> Vec<(&'static str, Properties)> {
        let services = self.registry.all().map(|service| service.name()).chain([
            ACCESS,
            Definitions::SERVICE,
            rondel_s3::LIMITS_SERVICE,
        ]);
        services.map(|service| (service, self.registry.cluster().properties_of(service))).collect()
    }

    /// Returns the cluster's current settings, for a backup.
    #[must_use]
    pub fn settings(&self) -> Settings {
        let cluster = self.registry.cluster();
        let status = cluster.status();
        let mut sets = Vec::new();
        for (service, properties) in self.properties() {
            let told = |(name, set): (&str, &PropertySet)| Setting {
                service: service.to_owned(),
                name: name.to_owned(),
                n_val: set.n_val,
                properties: {
                    let reopened = rondel_buckets::reopened_type(name, set).filter(|_| service == SERVICE);
                    String::from_utf8_lossy(&reopened.as_ref().unwrap_or(set).properties).into_owned()
                },
            };
            sets.extend(
                properties.current().iter().filter(|(name, _)| is_backed_up(service, name)).map(told),
            );
        }
        sets.extend(feeds::settings(cluster));
        Settings {
            cluster: status.cluster.unwrap_or_default(),
            lineage: status.lineage.map(|lineage| lineage.to_string()).unwrap_or_default(),
            now_ms: cluster.env().unix_ms(),
            remembers_ms: u64::try_from(cluster.reap_after().as_millis()).unwrap_or(u64::MAX),
            sets,
        }
    }

    /// Restores the property sets that this cluster lacks, and returns their names. Existing sets are kept.
    /// A change feed is restored as expired.
    ///
    /// # Errors
    /// [`ChangeError`]; some sets may have been committed. `Refused` also if a bucket type is strongly consistent in only
    /// one of the backup and the cluster, or if the backup has search indexes or types with a placement and a member may run
    /// a release without them, or if it has a bucket type `s3` or `dynamodb` and that API is enabled.
    pub async fn adopt(&self, settings: &[Setting]) -> Result<Vec<String>, ChangeError> {
        self.check_consistent_types(settings)?;
        self.check_reserved_type(settings)?;
        self.prepare_placed_types(settings).await?;
        self.enable_consistent_types(settings).await?;
        if settings.iter().any(|setting| setting.service == Definitions::SERVICE) {
            self.registry.cluster().operator().exclude_releases_without_coverage().await?;
        }
        let mut new = Vec::new();
        for (service, properties) in self.properties() {
            let properties = rondel_access::JournaledProperties::new(service, properties);
            for setting in settings
                .iter()
                .filter(|setting| setting.service == service && is_backed_up(service, &setting.name))
            {
                if properties.current().get(&setting.name).is_some() {
                    continue;
                }
                let set = self.fitted(setting);
                let to =
                    |held: Option<&PropertySet>| Ok::<_, ChangeError>(Some(held.unwrap_or(&set).clone()));
                properties.change(&setting.name, to).await?;
                new.push(format!("{service}/{}", setting.name));
            }
        }

        for setting in settings.iter().filter(|setting| setting.is_feed()) {
            if feeds::restore(self.registry.cluster(), setting).await? {
                new.push(format!("{}/{}", setting.service, setting.name));
            }
        }
        Ok(new)
    }

    /// Refuses a bucket type whose name grants and quotas use for S3 buckets or tables.
    fn check_reserved_type(&self, settings: &[Setting]) -> Result<(), ChangeError> {
        let reserved = [
            (S3_TYPE, "S3", self.registry.s3().is_some_and(rondel_s3::Store::is_enabled)),
            (DYNAMODB_TYPE, "tables", self.registry.tables().is_some_and(TableStore::is_enabled)),
        ];
        for (name, feature, is_enabled) in reserved {
            if is_enabled && settings.iter().filter_map(Setting::bucket_type).any(|kind| kind == name) {
                return Err(ChangeError::Refused(format!(
                    "the backup has a bucket type `{}`, which a cluster with {feature} can't have; select the other types with --type",
                    name.escape_ascii()
                )));
            }
        }
        Ok(())
    }

    /// Excludes earlier releases if the restore creates a bucket type with a placement. A type that the cluster has keeps
    /// its own placement, and its rows are re-encoded.
    async fn prepare_placed_types(&self, settings: &[Setting]) -> Result<(), ChangeError> {
        let current = self.registry.cluster().properties_of(SERVICE).current();
        for setting in settings.iter().filter(|setting| setting.service == SERVICE) {
            let set = current.get(&setting.name).cloned().unwrap_or_else(|| self.fitted(setting));
            self.registry.kv().buckets().prepare_for_set(&set).await?;
        }
        Ok(())
    }
}

fn user_id(cluster: &Cluster, name: &str) -> Option<u64> {
    let sets = cluster.properties_of(ACCESS).current();
    let set = sets.get(&format!("role/{name}"))?;
    let role: serde_json::Value = serde_json::from_slice(&set.properties).ok()?;
    role["id"].as_u64().filter(|_| role["is_group"] != true)
}

fn is_backed_up(service: &str, setting: &str) -> bool {
    (service, setting) != (ACCESS, SWITCH)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A bucket that holds counters in this cluster refuses objects on every retry.
    #[test]
    fn what_the_cluster_refuses_does_not_pass() {
        let may_pass = |error: RequestError| {
            let (put, update) = (PutError::Request(error.clone()), UpdateError::Request(error));
            [RestoreError::from(put).may_pass(), RestoreError::from(update).may_pass()]
        };
        assert_eq!(may_pass(RequestError::Refused("this bucket holds counters".to_owned())), [false; 2]);
        assert_eq!(may_pass(RequestError::TooFewReplicas { n: 5, replicas: 3 }), [false; 2]);
        assert_eq!(may_pass(RequestError::Timeout { need: 2, have: 1 }), [true; 2]);
        assert!(!RestoreError::from(PutError::TooManySiblings { max: 100 }).may_pass());
    }

    proptest! {
        #[test]
        fn frames_come_back_however_they_are_cut(rows in prop::collection::vec((any::<bool>(), any::<Vec<u8>>(), any::<Vec<u8>>()), 0..5), cut: prop::sample::Index) {
            let frame = |(is_object, row, item): (bool, Vec<u8>, Vec<u8>)| {
                let holds = if is_object { Holds::Object } else { Holds::Value };
                Frame::Row(Row { holds, row: row.into(), item: item.into() })
            };
            let frames: Vec<Frame> = rows.into_iter().map(frame).chain([Frame::Alive, Frame::End(7)]).collect();
            let mut bytes = BytesMut::new();
            frames.iter().for_each(|frame| frame.put(&mut bytes));
            let rest = bytes.split_off(cut.index(bytes.len()));
            let mut found = Vec::new();
            while let Some(frame) = Frame::take(&mut bytes).unwrap() {
                found.push(frame);
            }
            bytes.unsplit(rest);
            while let Some(frame) = Frame::take(&mut bytes).unwrap() {
                found.push(frame);
            }
            prop_assert_eq!(found, frames);
        }

        #[test]
        fn any_bytes_are_frames_or_not(bytes: Vec<u8>) {
            let mut bytes = BytesMut::from(&bytes[..]);
            while let Ok(Some(_)) = Frame::take(&mut bytes) {}
        }
    }
}
