//! The consistent cut of a backup, in which no send is lost or repeated.
//!
//! A backup reads a sender and its receiver at different times. A send that runs and leaves the outbox in between would
//! be in neither record. So while a backup runs, an entity keeps an image of its record from before the first step that
//! rests on another entity, and the backup saves that image. Each shard has a marker, so that sends depend on the
//! backup's own lease only while a backup runs.
//!
//! The backup takes a marker lease in each shard, waits until no host has a marker's absence cached, and then takes its
//! own lease. An instance reads its marker only *after* it has loaded its record and observed the other entity. The
//! backup is valid only if it has held all leases to the end.
//!
//! No entity runs until a restore is complete, or a receiver would drop the receipt of a sender that is not restored
//! yet. `xtask/models/src/entity_backups.rs` checks these rules.

use super::record::{BackupImage, EntityRecord};
use crate::{
    Cluster,
    caspaxos::Payload,
    env::wake_in_order,
    lease::{Lease, LeaseError},
    register::RegisterError,
    transaction::SnapshotError,
};
use futures_util::future::{try_join, try_join_all};
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The lease whose token identifies the running backup.
const BACKUP_LEASE: &str = "rondel-entities-backup";
/// How long a host relies on a marker's absence.
const CACHED_FOR: Duration = Duration::from_secs(1);
/// How long a backup waits for those caches, with a margin for clocks that run at different rates.
const CACHE_WAIT: Duration = Duration::from_millis(1500);

/// A lease in one shard, which a backup holds from before its start until after its end.
pub(super) struct BackupMarker {
    lease: String,
    absent_until: Mutex<Option<Instant>>,
}

impl BackupMarker {
    pub(super) fn new(lease: String) -> Self {
        Self { lease, absent_until: Mutex::default() }
    }

    /// Returns the id of the backup that is reading entities.
    pub(super) async fn running_backup(&self, node: &Cluster) -> Result<Option<u64>, RegisterError> {
        let now = node.env().now();
        if self.absent_until.lock().is_some_and(|until| now < until) {
            return Ok(None);
        }
        if node.lease_token(&self.lease).await?.is_some() {
            return node.lease_token(BACKUP_LEASE).await;
        }

        *self.absent_until.lock() = Some(now + CACHED_FOR);
        Ok(None)
    }
}

impl EntityRecord {
    /// Saves the record's image unless the running backup has one, and drops that of an earlier backup.
    pub(super) fn keep_image_for(&mut self, backup: Option<u64>) {
        let kept = self.image.take().filter(|image| Some(image.backup) == backup);
        self.image = kept.or_else(|| {
            let backup = backup?;
            let Payload { schema, bytes, .. } = self.to_payload();
            Some(BackupImage { backup, schema, record: bytes.0.into() })
        });
    }
}

/// Returns what a backup saves of a record, or `None` if the entity did not exist at the cut.
pub(crate) fn at_cut(payload: &Payload, backup: u64) -> Result<Option<Payload>, RegisterError> {
    let mut record = EntityRecord::parse(payload.schema, &payload.bytes)?;
    if let Some(image) = record.image.take().filter(|image| image.backup == backup) {
        record = EntityRecord::parse(image.schema, &image.record)?;
    }
    Ok((!record.is_vacant()).then(|| record.to_payload()))
}

/// Runs `read` with the id of a new backup. What it has read is valid only if this succeeds.
pub(crate) async fn with_cut<Fut: Future>(
    node: &Cluster,
    read: impl FnOnce(u64) -> Fut,
) -> Result<Fut::Output, SnapshotError> {
    let names: Vec<&str> =
        node.entity_host().shards.iter().map(|shard| shard.marker.lease.as_str()).collect();
    // One marker comes first, so that one of two concurrent backups gets all of them.
    let mut markers = vec![acquire(node, names[0]).await?];
    let others: Vec<_> = names[1..].iter().map(|name| acquire(node, name)).collect();
    markers.extend(try_join_all(others).await?);

    let (reading, ended) = watch::channel(());
    let mut holds = Vec::new();
    for (name, marker) in names.into_iter().zip(markers) {
        let mut ended = ended.clone();
        holds.push(hold(node, name, marker, async move { _ = wake_in_order(ended.changed()).await }));
    }

    let work = async {
        let _reading = reading;
        node.env().sleep(CACHE_WAIT).await;
        let lease = acquire(node, BACKUP_LEASE).await?;
        let read = read(lease.token());
        hold(node, BACKUP_LEASE, lease, read).await
    };
    Ok(try_join(work, try_join_all(holds)).await?.0)
}

async fn acquire(node: &Cluster, name: &str) -> Result<Lease, SnapshotError> {
    match node.lease(name).try_acquire().await {
        Ok(Some(lease)) => Ok(lease),
        Err(LeaseError::Register(error)) => Err(error.into()),
        Ok(None) | Err(_) => Err(SnapshotError::Busy),
    }
}

/// Holds a lease during `work`. A final read proves that it has not expired during a pause of this process.
async fn hold<T>(
    node: &Cluster,
    name: &str,
    lease: Lease,
    work: impl Future<Output = T>,
) -> Result<T, SnapshotError> {
    let held = lease.hold(|token| async move {
        let output = work.await;
        if node.lease_token(name).await? == Some(token) { Ok(output) } else { Err(SnapshotError::Expired) }
    });
    held.await.unwrap_or(Err(SnapshotError::Expired))
}
