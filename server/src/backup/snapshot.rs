//! The backup scan of consistent objects and tables, under one [`Snapshot`] so that it has each transaction wholly or not at all.
//!
//! A cluster has one snapshot at a time. The scan therefore runs in its own task, which can release the snapshot even if the
//! client has stopped reading.
//!
//! If the snapshot expires, the stream fails before its end marker, so a client of any release discards the rows. A
//! backup holds no intents or transaction records.

use super::{changes::ChangeScope, tables};
use crate::services::{RowStream, ServiceRegistry};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rondel_core::{
    Cluster,
    request::RequestError,
    transaction::{Snapshot, SnapshotError},
};
use rondel_dynamodb::TableStore;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::sync::{mpsc, oneshot};

/// The longest that a client may stop reading while the scan holds the snapshot. It allows for a slow upload to an S3 server.
const STALL_MAX: Duration = Duration::from_secs(5 * 60);
/// The longest wait for the snapshot of another backup. It outlasts a stalled one.
const WAIT_MAX: Duration = STALL_MAX.saturating_mul(2);
/// The pause between attempts to take the snapshot.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The pages that the scan reads ahead of its client. Each has at most one object.
const BUFFERED_PAGES: usize = 16;

type Page = Result<Vec<(Bytes, Bytes)>, RequestError>;

/// Streams the objects of all consistent bucket types, and then the tables. The stream ends with an error unless the snapshot was valid throughout.
pub(super) fn scan(registry: ServiceRegistry, changes: Option<ChangeScope>) -> RowStream {
    let has_tables = registry.tables().is_some_and(TableStore::is_enabled);
    if !has_tables
        && !registry.kv().buckets().types().iter().any(|kind| kind.active && kind.props.is_consistent())
    {
        return Box::pin(stream::empty());
    }

    let (sender, mut pages) = mpsc::channel(BUFFERED_PAGES);
    let (report, outcome) = oneshot::channel();
    let env = registry.cluster().env().clone();
    env.spawn("backup snapshot", async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            outcome = send_pages(&registry, changes, &sender) => drop(report.send(outcome)),
        }
    });

    let last =
        async { outcome.await.unwrap_or_else(|_| Err(aborted("the node is stopping"))).map(|()| Vec::new()) };
    Box::pin(stream::poll_fn(move |context| pages.poll_recv(context)).chain(stream::once(last)))
}

async fn send_pages(
    registry: &ServiceRegistry,
    changes: Option<ChangeScope>,
    sender: &mpsc::Sender<Page>,
) -> Result<(), RequestError> {
    let cluster = registry.cluster();
    let snapshot = Arc::new(wait_for_snapshot(cluster).await?);

    // Changes are listed after the snapshot has begun. A write that it hides therefore follows the backup's cursors.
    let objects: RowStream = match &changes {
        Some(changes) => registry.kv().back_up_changes(&snapshot, |plan| changes.restrict(plan))?,
        None => Box::pin(registry.kv().back_up_snapshot(&snapshot)),
    };
    let tables: RowStream = match (registry.tables().filter(|store| store.is_enabled()), changes) {
        (Some(store), Some(changes)) => tables::scan_changes(store.clone(), snapshot.clone(), changes),
        (Some(store), None) => tables::scan(store.clone(), snapshot.clone()),
        (None, _) => Box::pin(stream::empty()),
    };
    let mut pages = objects.chain(tables);
    while let Some(page) = pages.next().await {
        if page.as_ref().is_err_and(|error| error.corrupt_key().is_none()) {
            return page.map(drop);
        }

        // Without transactions, the snapshot is free and a client may take any time.
        let mut send = pin!(sender.send(page));
        while cluster.env().timeout(STALL_MAX, &mut send).await.is_err() {
            if cluster.uses_transactions() {
                return Err(aborted(format!("the client has read nothing for {} s", STALL_MAX.as_secs())));
            }
        }
    }

    snapshot.finish().await.map_err(request_error)
}

async fn wait_for_snapshot(cluster: &Cluster) -> Result<Snapshot, RequestError> {
    let env = cluster.env();
    let deadline = env.now() + WAIT_MAX;
    while env.now() < deadline {
        match cluster.snapshot().await {
            Err(SnapshotError::Busy) => env.sleep(RETRY_DELAY).await,
            outcome => return outcome.map_err(request_error),
        }
    }
    Err(aborted(format!("another backup has held the cluster's snapshot for {} s", WAIT_MAX.as_secs())))
}

fn request_error(error: SnapshotError) -> RequestError {
    match error {
        SnapshotError::Register(error) => error.into_request_error(),
        error => aborted(error.to_string()),
    }
}

fn aborted(reason: impl Into<String>) -> RequestError {
    RequestError::NotServing(reason.into())
}
