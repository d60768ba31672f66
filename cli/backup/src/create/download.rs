//! Downloads the rows of a backup through one node, and continues at the next node after a failure.
//!
//! Objects and CRDTs come in one response for each range of the ring, all at once, and each range resumes after its last
//! row. The other rows follow in a single response, which starts over, because consistent keys need one snapshot. A node of
//! an earlier release sends all rows in that way.
//!
//! An incremental backup asks for the changes of each part. Where the cluster can't list them, it compares all rows of that
//! part with its base.

use super::{
    CreateError, CreateEvent,
    base::Base,
    compare::BaseRows,
    receive::{Downloaded, RowSink, RowSource, S3_KEY_BYTES_MAX},
};
use crate::{
    Cluster, ClusterError,
    directory::{Directory, catalog_chain},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use hyper::StatusCode;
use rondel_admin::api::backup::BackupPart;
use rondel_server::backup::{Cursors, RingRange, TableRecord};
use std::{collections::BTreeMap, time::Duration};

/// The attempts without progress, over all nodes. With [`RETRY_DELAY`] they outlast a failover, which takes seconds.
pub(super) const ATTEMPTS_MAX: usize = 10;
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The most rows in the S3 deltas of a chain. A reader of its catalog remembers their keys, in about 50 bytes each.
const S3_DELTA_ROWS_MAX: u64 = 4_000_000;

const RANGE_PATH: &str = "/v1/backup/range";
const REST_PATH: &str = "/v1/backup/rest?tables=true";
const ROWS_PATH: &str = "/v1/backup/rows?notices=true&consistent=true&s3=true&tables=true&skip_damaged=true";

pub(super) struct Download<'a> {
    directory: &'a Directory,
    cluster: &'a Cluster<'a>,
    on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    /// Selects the node.
    attempt: usize,
}

impl<'a> Download<'a> {
    pub(super) fn new(
        directory: &'a Directory,
        cluster: &'a Cluster<'a>,
        on_event: &'a mut (dyn FnMut(CreateEvent) + Send),
    ) -> Self {
        Self { directory, cluster, on_event, attempt: 0 }
    }

    pub(super) async fn all_rows(mut self) -> Result<Downloaded, CreateError> {
        let in_parts = async {
            let ranges = self.ranges(RowSource::All(RANGE_PATH), None).await?;
            self.single(RowSource::All(REST_PATH), None, &ranges, CreateEvent::Resuming).await
        };
        match in_parts.await {
            Err(CreateError::Cluster(ClusterError::Refused { status: StatusCode::NOT_FOUND, .. })) => {}
            result => return result,
        }
        self.single(RowSource::All(ROWS_PATH), None, &Downloaded::default(), CreateEvent::Retrying).await
    }

    /// Downloads the rows that differ from `base`. Returns `None` if the backup must be full.
    pub(super) async fn changes(
        mut self,
        base: &Base,
        since: &Cursors,
    ) -> Result<Option<Downloaded>, CreateError> {
        let ranges = match base.recheck {
            Some(why) => Err(why.to_owned()),
            None => listed(self.ranges(RowSource::Changes(since, None), None).await)?,
        };
        let ranges = match ranges {
            Ok(ranges) => ranges,
            Err(why) => {
                let Some(rows) = self.base_rows(base, true, why)? else { return Ok(None) };
                self.ranges(RowSource::All(RANGE_PATH), Some(&rows)).await?
            }
        };

        let rest = self.changed_part(base, since, BackupPart::Rest, &ranges).await?.and_then(|rest| {
            let is_kept = |old: &TableRecord| rest.tables.iter().any(|table| table.id == old.id);
            let is_whole = base.tables.iter().all(is_kept) && !rest.has_stray_items();
            if is_whole { Ok(rest) } else { Err("a table has been deleted".to_owned()) }
        });
        let rows = match rest {
            Ok(rest) => rest,
            Err(why) => {
                let Some(rows) = self.base_rows(base, false, why)? else { return Ok(None) };
                self.single(RowSource::All(REST_PATH), Some(&rows), &ranges, CreateEvent::Resuming).await?
            }
        };

        Ok(Some(self.changed_s3_keys(base, since, &rows).await?.unwrap_or_else(|why| {
            if base.chain[0].s3.is_some() {
                (self.on_event)(CreateEvent::Comparing { what: "S3 keys", why });
            }
            Downloaded { has_scanned: true, ..rows }
        })))
    }

    /// Adds the changed S3 keys to `earlier`, or returns why all keys must be read.
    async fn changed_s3_keys(
        &mut self,
        base: &Base,
        since: &Cursors,
        earlier: &Downloaded,
    ) -> Result<Result<Downloaded, String>, CreateError> {
        let earlier = Downloaded { s3_keys: Some(BTreeMap::new()), ..earlier.clone() };
        let listed = self.changed_part(base, since, BackupPart::S3Keys, &earlier).await?;

        let catalogs = catalog_chain(&base.chain).iter().filter_map(|manifest| manifest.s3.as_ref());
        let delta_rows: u64 =
            catalogs.filter(|s3| s3.is_delta).flat_map(|s3| &s3.catalog).map(|file| file.rows).sum();
        Ok(listed.and_then(|listed| {
            let is_small = listed.s3_key_bytes <= S3_KEY_BYTES_MAX && delta_rows <= S3_DELTA_ROWS_MAX;
            if is_small { Ok(listed) } else { Err("millions of keys have changed".to_owned()) }
        }))
    }

    /// Adds the changes of one part to `earlier`, or returns why they can't be listed.
    async fn changed_part(
        &mut self,
        base: &Base,
        since: &Cursors,
        part: BackupPart,
        earlier: &Downloaded,
    ) -> Result<Result<Downloaded, String>, CreateError> {
        if let Some(why) = base.recheck {
            return Ok(Err(why.to_owned()));
        }
        listed(
            self.single(RowSource::Changes(since, Some(&part)), None, earlier, CreateEvent::Resuming).await,
        )
    }

    fn base_rows<'b>(
        &mut self,
        base: &'b Base,
        is_of_ranges: bool,
        why: String,
    ) -> Result<Option<BaseRows<'b>>, CreateError>
    where
        'a: 'b,
    {
        let rows = BaseRows::load(self.directory, &base.chain, is_of_ranges)?;
        let what = if is_of_ranges { "objects and CRDTs" } else { "consistent keys and tables" };
        (self.on_event)(match rows {
            Some(_) => CreateEvent::Comparing { what, why },
            None => CreateEvent::Full(format!("there are too many {what} to compare, and {why}")),
        });
        Ok(rows)
    }

    /// Downloads all ranges. If one fails, all move to the next node.
    async fn ranges(
        &mut self,
        source: RowSource<'_>,
        base: Option<&BaseRows<'_>>,
    ) -> Result<Downloaded, CreateError> {
        let sink = RowSink::new(self.directory, base, Downloaded::default(), self.on_event);
        let mut ranges: Vec<Option<RingRange>> = RingRange::all().map(Some).collect();
        let mut failures = 0;
        loop {
            let (client, address) = self.cluster.endpoint(self.attempt)?;
            let pending = FuturesUnordered::new();
            for range in ranges.iter_mut().filter(|range| range.is_some()) {
                pending.push(async {
                    let before = range.clone();
                    let fetched = sink.fetch(&client, &address, source, range.as_mut()).await;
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
            self.cluster.sleep(RETRY_DELAY).await;
        }
    }

    /// Adds the rows of one complete response to `earlier`.
    async fn single(
        &mut self,
        source: RowSource<'_>,
        base: Option<&BaseRows<'_>>,
        earlier: &Downloaded,
        retry_event: fn(ClusterError) -> CreateEvent,
    ) -> Result<Downloaded, CreateError> {
        let mut failures = 0;
        loop {
            let (client, address) = self.cluster.endpoint(self.attempt)?;
            let sink = RowSink::new(self.directory, base, earlier.clone(), self.on_event);

            sink.report(CreateEvent::DownloadStarted);
            let fetched = sink.fetch(&client, &address, source, None).await;
            sink.report(CreateEvent::DownloadEnded);

            let Err(error) = fetched else { return sink.finish() };
            failures += 1;
            sink.report(retry_event(retriable(error, failures)?));
            self.attempt += 1;
            self.cluster.sleep(RETRY_DELAY).await;
        }
    }
}

/// Separates the reason why changes can't be listed from other errors.
fn listed(downloaded: Result<Downloaded, CreateError>) -> Result<Result<Downloaded, String>, CreateError> {
    match downloaded {
        Err(CreateError::Cluster(ClusterError::Untracked(why))) => Ok(Err(why)),
        downloaded => downloaded.map(Ok),
    }
}

/// Returns the cause of a failure that deserves another attempt, and fails with any other.
fn retriable(error: CreateError, failures: usize) -> Result<ClusterError, CreateError> {
    match error {
        CreateError::Cluster(error) if failures < ATTEMPTS_MAX && error.is_transient() => Ok(error),
        error => Err(error),
    }
}
