//! What the cluster state records: the progress of a restore, and the time of the last backup.
//!
//! A cluster awaits a restore from its founding or never, so the application's work need only be held back before it starts.

use super::{BackupSummary, RestoreError};
use crate::{
    Cluster,
    consensus::{PropertySet, RESTORE, RestoreState},
    node::{ChangeError, NodeConfig},
};
use rondel_proto::boxed;
use std::time::Duration;

const STATE: &str = "state";
/// The namespace whose only property set is the time of the last backup.
const BACKUP: &str = "rondel-backup";
const LAST: &str = "last";
/// How often work that is held back checks whether the restore is complete.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the state as this node knows it, or `None` in a cluster that was not founded for a restore.
pub(super) fn current(cluster: &Cluster) -> Option<RestoreState> {
    cluster.properties_of(RESTORE).current().get(STATE).and_then(RestoreState::of_set)
}

/// Commits the next state, unless another restore has changed the expected one.
pub(super) async fn advance(
    cluster: &Cluster,
    expected: RestoreState,
    next: RestoreState,
) -> Result<(), RestoreError> {
    let swap = |held: Option<&PropertySet>| match held.and_then(RestoreState::of_set) {
        Some(held) if held == expected || held == next => Ok(Some(next.to_set())),
        _ => Err(RestoreError::Superseded),
    };
    cluster.properties_of(RESTORE).change(STATE, swap).await
}

impl NodeConfig {
    /// Makes the cluster that this node bootstraps wait for a [restore](Cluster::restore). Until that is complete, no member
    /// runs tasks, timers, change handlers, singletons or other background work of the application.
    ///
    /// It has no effect on a node that joins a cluster, or already belongs to one.
    pub fn found_for_restore(&mut self) {
        self.found_with_of(RESTORE, STATE, RestoreState::Awaited.to_set());
    }
}

impl Cluster {
    /// Whether the cluster was [founded for a restore](NodeConfig::found_for_restore) that is not complete. The program
    /// must send no requests meanwhile. The result is valid once the node [serves](Cluster::serving).
    #[must_use]
    pub fn awaits_restore(&self) -> bool {
        self.shared().topology().is_some_and(|topology| topology.awaits_restore())
    }

    /// Waits while the cluster [awaits a restore](Cluster::awaits_restore).
    pub async fn restored(&self) {
        while self.awaits_restore() {
            self.env().sleep(POLL_INTERVAL).await;
        }
    }

    /// Records that a backup is safely stored, for [`Cluster::last_backup_ms`] on all members.
    ///
    /// # Errors
    /// [`ChangeError`]. The backup is valid nevertheless.
    #[boxed]
    pub async fn record_backup(&self, backup: &BackupSummary) -> Result<(), ChangeError> {
        let set = PropertySet::new(1, backup.began_ms.to_le_bytes().into());
        self.properties_of(BACKUP).change(LAST, |_| Ok(Some(set.clone()))).await
    }

    /// Returns when the last [recorded](Cluster::record_backup) backup began, in Unix milliseconds.
    #[must_use]
    pub fn last_backup_ms(&self) -> Option<u64> {
        let sets = self.properties_of(BACKUP).current();
        sets.get(LAST)?.properties.first_chunk().copied().map(u64::from_le_bytes)
    }
}
