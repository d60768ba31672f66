//! The last complete backup of the cluster, for monitoring: `/v1/backups`.
//!
//! A backup runs in a client, which reports its end to one node. Nodes exchange the record, keep the later one, and save it
//! in their data directories. It is not part of the cluster state, since a backup must work without a consensus majority,
//! and a restore must not bring it into another cluster.

use super::{
    authorization::{Authorizer, Resources},
    cluster::{Answer, running},
    methods::{get, post},
    node::NodeAdmin,
    status_rpc::{self, ShareBackup},
};
use crate::api::backup::{BackupHistory, CompletedBackup};
use axum::{
    Json, Router,
    extract::{State, rejection::JsonRejection},
};
use rondel_access::Permission::{Administer, View};
use rondel_core::{
    Cluster,
    env::{Backoff, Env},
};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// Returns the routes.
pub(super) fn router(authorizer: &Authorizer, node: Arc<NodeAdmin>) -> Router {
    Resources::new(authorizer)
        .route(View, "/v1/backups", get(history))
        .route(Administer, "/v1/backups", post(report))
        .with_state(node)
}

async fn history(State(node): State<Arc<NodeAdmin>>) -> Answer<BackupHistory> {
    running(&node)?;
    Ok(Json(BackupHistory { last: node.last_backup().get() }))
}

async fn report(
    State(node): State<Arc<NodeAdmin>>,
    backup: Result<Json<CompletedBackup>, JsonRejection>,
) -> Answer<BackupHistory> {
    let cluster = running(&node)?;
    let Json(backup) = backup?;

    node.last_backup().merge(CompletedBackup { finished_ms: cluster.env().unix_ms(), ..backup });
    node.last_backup().exchange(cluster, usize::MAX).await;
    history(State(node)).await
}

/// A node's record of the last complete backup. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct LastBackup {
    env: Env,
    record: watch::Sender<Option<CompletedBackup>>,
}

impl LastBackup {
    pub(super) fn new(env: &Env) -> Self {
        Self { env: env.clone(), record: watch::Sender::new(None) }
    }

    pub(super) fn get(&self) -> Option<CompletedBackup> {
        *self.record.borrow()
    }

    pub(super) fn age(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.env.unix_ms().saturating_sub(self.get()?.finished_ms)))
    }

    /// Keeps the later of the two records.
    pub(super) fn merge(&self, other: CompletedBackup) {
        let now_ms = self.env.unix_ms();
        self.record.send_if_modified(|record| {
            let is_later = supersedes(&other, record.as_ref(), now_ms);
            if is_later {
                *record = Some(other);
            }
            is_later
        });
    }

    /// Loads the record from the data directory, and then saves each change for as long as the node runs.
    pub(super) async fn persist(self, dir: PathBuf) {
        let path = dir.join(FILE);
        let mut changes = self.record.subscribe();

        let source = path.clone();
        let mut saved = self.env.block(move || load(&source)).await.ok().flatten();
        saved.into_iter().for_each(|saved| self.merge(saved));

        loop {
            let record = *changes.borrow_and_update();
            if let Some(backup) = record.filter(|_| record != saved) {
                let target = path.clone();
                match self.env.block(move || save(&target, &backup)).await.map_err(io::Error::other).flatten()
                {
                    Ok(()) => saved = record,
                    Err(error) => tracing::warn!(%error, "cannot save the time of the last backup"),
                }
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Exchanges the record with a few members for as long as the node runs, so that a node that was down or is new
    /// learns it. The pause doubles, since a starting node may not reach its peers yet.
    pub(super) async fn gossip(self, cluster: Cluster) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            backoff.wait(&self.env).await;
            self.exchange(&cluster, GOSSIP_FANOUT).await;
        }
    }

    async fn exchange(&self, cluster: &Cluster, members: usize) {
        let CompletedBackup { finished_ms, began_ms, incremental, rows, bytes } =
            self.get().unwrap_or_default();
        let own = ShareBackup { finished_ms, began_ms, incremental, rows, bytes };

        let others = status_rpc::of_some_others::<CompletedBackup, _>(cluster, own, members).await;
        others.into_values().for_each(|other| self.merge(other));
    }
}

/// Whether `new` replaces `known`. A record from a clock that was far ahead would otherwise hide all later backups.
fn supersedes(new: &CompletedBackup, known: Option<&CompletedBackup>, now_ms: u64) -> bool {
    let is_plausible =
        |backup: &CompletedBackup| (1..=now_ms + CLOCK_SKEW_MAX_MS).contains(&backup.finished_ms);
    is_plausible(new) && known.is_none_or(|known| !is_plausible(known) || known.finished_ms < new.finished_ms)
}

/// A missing or corrupt file is no error, because the peers have the record too.
fn load(path: &Path) -> Option<CompletedBackup> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn save(path: &Path, backup: &CompletedBackup) -> io::Result<()> {
    let draft = path.with_extension("draft");
    let mut file = File::create(&draft)?;
    file.write_all(&serde_json::to_vec(backup)?)?;
    file.sync_all()?;
    fs::rename(draft, path)
}

const FILE: &str = "last-backup.json";
/// The members of one round. It is fixed, so that a node's idle traffic does not grow with the cluster.
const GOSSIP_FANOUT: usize = 2;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(5);
const CLOCK_SKEW_MAX_MS: u64 = 3_600_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn at(finished_ms: u64) -> CompletedBackup {
        CompletedBackup { finished_ms, rows: 7, ..CompletedBackup::default() }
    }

    #[test]
    fn the_later_record_wins_unless_it_is_from_the_future() {
        let wins = |new, known: Option<u64>| supersedes(&at(new), known.map(at).as_ref(), 100);
        let future = 101 + CLOCK_SKEW_MAX_MS;

        assert!(wins(50, None) && wins(50, Some(49)) && wins(50, Some(future)));
        assert!(!wins(50, Some(50)) && !wins(future, Some(50)));
        assert!(!wins(0, None), "a peer without a record sends 0");
    }

    #[test]
    fn a_saved_record_is_loaded_and_a_corrupt_one_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);

        save(&path, &at(5)).unwrap();
        assert_eq!(load(&path), Some(at(5)));

        fs::write(&path, "{").unwrap();
        assert_eq!(load(&path), None);
    }
}
