//! Downloads the rows of a backup through one node, and continues at the next node after a failure.
//!
//! Objects and CRDTs come in one response for each range of the ring, all at once, and each range resumes after its last
//! row. The other rows follow in a single response, which starts over, because consistent keys need one snapshot. A node of
//! an earlier release sends all rows in that way.

use super::{
    CreateError, CreateEvent,
    base::Base,
    receive::{Downloaded, RowSink},
};
use crate::{Cluster, ClusterError, directory::Directory, runtime};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hyper::StatusCode;
use rondel_server::backup::RingRange;
use std::time::Duration;

/// The attempts without progress, over all nodes. With [`RETRY_DELAY`] they outlast a failover, which takes seconds.
pub(super) const ATTEMPTS_MAX: usize = 10;
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(3);

/// Downloads the rows that have changed since `base`, or all rows without one.
pub(super) async fn rows(
    directory: &Directory,
    cluster: &Cluster<'_>,
    base: Option<&Base>,
    on_event: &mut (impl FnMut(CreateEvent) + Send),
) -> Result<Downloaded, CreateError> {
    let since_ms = base.map_or(0, |base| base.since_ms);
    let mut download = Download { directory, cluster, base, on_event, attempt: 0 };

    let in_parts = async {
        let ranges = download.ranges(&format!("/v1/backup/range?since_ms={since_ms}")).await?;
        download
            .single(
                &format!("/v1/backup/rest?tables=true&since_ms={since_ms}"),
                &ranges,
                CreateEvent::Resuming,
            )
            .await
    };
    match in_parts.await {
        Err(CreateError::Cluster(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. })) => {}
        result => return result,
    }

    let path = format!(
        "/v1/backup/rows?notices=true&consistent=true&s3=true&tables=true&skip_damaged=true&since_ms={since_ms}"
    );
    download.single(&path, &Downloaded::default(), CreateEvent::Retrying).await
}

struct Download<'a> {
    directory: &'a Directory,
    cluster: &'a Cluster<'a>,
    base: Option<&'a Base>,
    on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    /// Selects the node.
    attempt: usize,
}

impl Download<'_> {
    /// Downloads all ranges. If one fails, all move to the next node.
    async fn ranges(&mut self, path: &str) -> Result<Downloaded, CreateError> {
        let sink = RowSink::new(self.directory, self.base, Downloaded::default(), self.on_event);
        let mut ranges: Vec<Option<RingRange>> = RingRange::all().map(Some).collect();
        let mut failures = 0;
        loop {
            let (client, address) = self.cluster.endpoint(self.attempt)?;
            let pending = FuturesUnordered::new();
            for range in ranges.iter_mut().filter(|range| range.is_some()) {
                pending.push(async {
                    let before = range.clone();
                    let fetched = sink.fetch(&client, &address, path, range.as_mut()).await;
                    range.take_if(|_| fetched.is_ok());
                    fetched.err().map(|error| (error, *range != before))
                });
            }

            sink.report(CreateEvent::DownloadStarted);
            let failure = pending.filter_map(std::future::ready).next().await;
            sink.report(CreateEvent::DownloadEnded);

            let Some((error, has_advanced)) = failure else { return sink.finish() };
            failures = if has_advanced { 1 } else { failures + 1 };
            sink.report(CreateEvent::Resuming(retriable(error, failures)?));
            self.attempt += 1;
            runtime::sleep(RETRY_DELAY).await;
        }
    }

    /// Adds the rows of one complete response to `earlier`.
    async fn single(
        &mut self,
        path: &str,
        earlier: &Downloaded,
        retry_event: fn(ClusterError) -> CreateEvent,
    ) -> Result<Downloaded, CreateError> {
        let mut failures = 0;
        loop {
            let (client, address) = self.cluster.endpoint(self.attempt)?;
            let sink = RowSink::new(self.directory, self.base, earlier.clone(), self.on_event);

            sink.report(CreateEvent::DownloadStarted);
            let fetched = sink.fetch(&client, &address, path, None).await;
            sink.report(CreateEvent::DownloadEnded);

            let Err(error) = fetched else { return sink.finish() };
            failures += 1;
            sink.report(retry_event(retriable(error, failures)?));
            self.attempt += 1;
            runtime::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns the cause of a failure that deserves another attempt, and fails with any other.
fn retriable(error: CreateError, failures: usize) -> Result<ClusterError, CreateError> {
    match error {
        CreateError::Cluster(error) if failures < ATTEMPTS_MAX && error.is_transient() => Ok(error),
        error => Err(error),
    }
}
