//! Schema migration: rewrites rows of earlier schema versions (layouts) in the current one.
//!
//! Afterwards the program no longer needs the earlier versions, and the digests stored beside the rows have the same form on
//! all owners again.

use crate::{
    dispatch::Shared,
    handoff::turn,
    reply::{Failure, FailureCode, ReplyTo},
    store::{
        RowKey, TableId, Write,
        row::{Body, Row},
    },
    table_pages::TablePages,
    vnode::service::{items_table, quarantine_table},
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use std::{sync::Arc, time::Duration};

const SLICE_ROWS_MAX: usize = 1024;
const SLICE_BYTES_MAX: usize = 1 << 20;
/// Rows rewritten concurrently. Each such group waits for the disk.
const WRITTEN_AT_ONCE: usize = 256;
/// Timeout for rewriting one row.
const ROW_DEADLINE: Duration = Duration::from_secs(30);

/// Migrates all rows of a service once. Returns how many had another schema version.
pub(crate) async fn pass(shared: &Arc<Shared>, service: usize) -> Result<u64, Failure> {
    let of = &shared.master.services[service];
    let (mut slices, mut found) = (Slices::new(shared, service, items_table(of.code)), 0);
    let layout = of.layouts.tag().layout();
    while let Some(rows) = slices.next().await? {
        let is_other = |(at, bytes): &(RowKey, Bytes)| match Row::decode(at, bytes) {
            Ok(Row { body: Body::Hole, .. }) => false,
            Ok(row) => row.tag.layout() != layout,
            // A corrupt row is repaired from the other owners, in the current schema version.
            Err(_) => true,
        };
        let others: Vec<RowKey> = rows.into_iter().filter(is_other).map(|(at, _)| at).collect();
        found += others.len() as u64;
        stream::iter(others).for_each_concurrent(WRITTEN_AT_ONCE, |at| renew(shared, service, at)).await;
    }
    let mut slices = Slices::new(shared, service, quarantine_table(of.code));
    while let Some(rows) = slices.next().await? {
        let renewed = rows.into_iter().filter_map(|(at, value)| {
            let (n, item) = of.layouts.decode_quarantined(&value)?;
            let renewed = of.layouts.aside(n, &item);
            (renewed != value).then_some(Write { at, value: Some(renewed) })
        });
        let renewed: Vec<Write> = renewed.collect();
        found += renewed.len() as u64;
        let written = shared.store(of.storage).apply(renewed);
        written.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
    }
    Ok(found)
}

async fn renew(shared: &Arc<Shared>, service: usize, at: RowKey) {
    let Some(topology) = shared.topology() else { return };
    let (reply, answer) = ReplyTo::channel();
    let deadline = shared.env.now() + ROW_DEADLINE;
    shared.master.sum(service, topology.partition(at.position), at, deadline, reply);
    // The next pass retries failed rows.
    let _ = answer.await;
}

/// A cursor that reads a table in slices, within the transfer rate limit.
struct Slices<'a> {
    shared: &'a Arc<Shared>,
    service: usize,
    pages: TablePages,
}

impl<'a> Slices<'a> {
    fn new(shared: &'a Arc<Shared>, service: usize, table: TableId) -> Self {
        let pages = TablePages::all(table).with_page_size(SLICE_ROWS_MAX, SLICE_BYTES_MAX);
        Self { shared, service, pages }
    }

    async fn next(&mut self) -> Result<Option<Vec<(RowKey, Bytes)>>, Failure> {
        if self.pages.is_done() {
            return Ok(None);
        }

        let store = self.shared.store(self.shared.master.services[self.service].storage);
        turn::comes(&self.shared.env, &**store).await;
        let rows = self.pages.next_unpaced(&**store).await;
        let rows = rows.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;

        let bytes: usize = rows.iter().flatten().map(|(_, row)| row.len()).sum();
        self.shared.handoff.transfer_limit.take(&self.shared.env, bytes as u64).await;
        Ok(rows)
    }
}
