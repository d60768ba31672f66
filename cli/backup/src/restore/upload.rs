//! Groups rows into batches, and uploads each batch with retries over all nodes.
//!
//! Restoring a row twice changes nothing, so a batch whose response was lost is simply sent again.

use crate::{Cluster, ClusterError, directory::DirectoryError};
use bytes::BytesMut;
use hyper::StatusCode;
use rondel_admin::api::backup::{Taken, Trial};
use rondel_server::backup::{Frame, Row};
use std::time::Duration;

/// A batch is closed once it has this many bytes.
const BATCH_BYTES: usize = 2 << 20;
/// The attempts for one batch, over all nodes.
pub(crate) const ATTEMPTS_MAX: usize = 40;
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Groups a stream of rows into batches. It ends after the first error.
pub(super) struct Batches<R> {
    rows: R,
    has_ended: bool,
}

impl<R> Batches<R> {
    pub(super) fn new(rows: R) -> Self {
        Self { rows, has_ended: false }
    }
}

impl<R: Iterator<Item = Result<Row, DirectoryError>>> Iterator for Batches<R> {
    type Item = Result<Vec<Row>, DirectoryError>;

    fn next(&mut self) -> Option<Self::Item> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while !self.has_ended && bytes < BATCH_BYTES {
            match self.rows.next() {
                Some(Ok(row)) => {
                    bytes += row.row.len() + row.item.len();
                    batch.push(row);
                }
                Some(Err(error)) => {
                    self.has_ended = true;
                    return Some(Err(error));
                }
                None => self.has_ended = true,
            }
        }
        (!batch.is_empty()).then_some(Ok(batch))
    }
}

/// Uploads a batch, and resends the rows that the cluster defers until each one is accepted or refused.
pub(crate) async fn send(
    cluster: &Cluster<'_>,
    Trial { replace, dry_run, keep_history }: Trial,
    mut rows: Vec<Row>,
) -> Result<Taken, ClusterError> {
    let resource = if keep_history { "history" } else { "rows" };
    let mut path =
        format!("/v1/backup/{resource}?replace={replace}&dry_run={dry_run}&keep_history={keep_history}");

    // Only the audit log reads these parameters.
    let first_table = rows.first().and_then(Row::table_name);
    if let Some(table) = first_table.filter(|_| rows.iter().all(|row| row.table_name() == first_table)) {
        path += &format!("&type=dynamodb&bucket={}", crate::cluster::query_value(table));
    }

    let (mut total, mut attempts, batch_rows) = (Taken::default(), 0, rows.len());
    loop {
        let (client, address) = cluster.endpoint(attempts)?;
        attempts += 1;
        let mut body = BytesMut::new();
        rows.iter().for_each(|row| Frame::Row(row.clone()).put(&mut body));
        let error = match client.post_bytes(&address, &path, body.freeze()).await {
            Ok(answer) if answer.status.is_success() => {
                let taken: Taken = answer.json(&address, &path).map_err(ClusterError::InvalidResponse)?;
                total.tally += taken.tally;
                total.refused.extend(taken.refused);
                let deferred = rows.into_iter().enumerate().filter(|(index, _)| taken.left.contains(index));
                rows = deferred.map(|(_, row)| row).collect();
                match taken.why.filter(|_| !rows.is_empty()) {
                    None => return Ok(total),
                    // The cluster accepted other rows, so the fault lies with these: all their replicas may be corrupt.
                    Some(reason) if attempts >= ATTEMPTS_MAX && rows.len() < batch_rows => {
                        total.refused.extend(rows.iter().map(|row| format!("{}: {reason}", row.told())));
                        return Ok(total);
                    }
                    Some(reason) => ClusterError::RowsDeferred(reason),
                }
            }
            Ok(answer) if answer.status == StatusCode::NOT_FOUND => ClusterError::EarlierRelease(address),
            Ok(answer) => ClusterError::refused(address, answer),
            Err(error) => ClusterError::Transfer(error),
        };
        if attempts >= ATTEMPTS_MAX || !error.is_transient() {
            return Err(error);
        }
        cluster.sleep(RETRY_DELAY).await;
    }
}
