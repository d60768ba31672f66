//! The backlogs of S3 replication and event notifications, as the admin API reports them.

use super::cached_query::CachedQuery;
use crate::api::s3::Backlog;
use rondel_core::env::Env;
use rondel_s3::{Error, Store};

/// The pause after a query for the status is this multiple of its duration.
const PAUSE_FACTOR: u32 = 10;

/// The backlogs for the cluster's status, which every viewer sees.
#[derive(Debug, Default)]
pub(super) struct BacklogCache(CachedQuery<Vec<Backlog>>);

impl BacklogCache {
    /// Returns the backlogs that are not empty, without bucket names and errors.
    pub(super) async fn latest(&self, env: &Env, store: Option<&Store>) -> Vec<Backlog> {
        let Some(store) = store.cloned() else { return Vec::new() };

        let query = |previous| async move {
            let Ok(backlogs) = store.pending_backlogs().await else { return previous };
            let pending = backlogs.into_iter().map(describe);
            pending.map(|backlog| Backlog { bucket: None, last_error: None, ..backlog }).collect()
        };
        self.0.latest(env, |duration| duration * PAUSE_FACTOR, query).await
    }
}

/// Returns the backlog of each bucket and target.
pub(super) async fn all(store: &Store) -> Result<Vec<Backlog>, Error> {
    Ok(store.backlogs().await?.into_iter().map(describe).collect())
}

fn describe(backlog: rondel_s3::Backlog) -> Backlog {
    Backlog {
        bucket: Some(backlog.bucket),
        target: backlog.target,
        is_replication: backlog.is_replication,
        keys: backlog.keys,
        lag_s: backlog.lag.as_secs(),
        is_failing: backlog.last_error.is_some(),
        last_error: backlog.last_error,
    }
}
