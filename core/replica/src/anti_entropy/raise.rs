//! Raises the N that this node's rows record. The owners of the further slots then fetch them by anti-entropy.

use super::compare::stored_digest;
use crate::{
    dispatch::Shared,
    handoff::turn,
    reply::{Failure, FailureCode, ReplyTo},
    store::{RangeQuery, RowKey, ScanSlice, ScannedRow},
    vnode::service::items_table,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rondel_proto::id::Position;
use std::{sync::Arc, time::Duration};

const SLICE_ROWS_MAX: usize = 1_024;
const SLICE_BYTES_MAX: usize = 1 << 20;
/// Rows rewritten concurrently. Each holds its value in memory until the disk has it.
const WRITTEN_AT_ONCE: usize = 32;
const DEADLINE: Duration = Duration::from_secs(30);

/// Gives each row of a service, including hints and stray replicas, at least the N that `n_of` returns for its key.
pub async fn raise_rows(
    shared: &Shared,
    service: usize,
    n_of: &(dyn Fn(&[u8]) -> Option<u8> + Sync),
) -> Result<(), Failure> {
    let of = &shared.master.services[service];
    let store = shared.store(of.storage);
    // A corrupt row gets its N with its repair.
    let wanted_n = |at: &RowKey, row: &ScannedRow| {
        let held = match row {
            ScannedRow::Value(bytes) => of.row(at, bytes, false).ok()?.n_val,
            ScannedRow::Skipped { .. } => stored_digest(at, row)?.0,
        };
        n_of(&at.key).filter(|wanted| *wanted > held)
    };

    let mut after = None;
    loop {
        turn::comes(&shared.env, &**store).await;
        let began = shared.env.now();
        let query = RangeQuery {
            table: items_table(of.code),
            first: Position(0),
            last: Position(u64::MAX),
            after: after.take(),
            rows_max: SLICE_ROWS_MAX,
            bytes_max: SLICE_BYTES_MAX,
        };
        let slice = store.scan(query, Arc::new(|_, _| false)).await;
        let ScanSlice { rows, end } =
            slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
        after = rows.last().map(|(at, _)| (at.position, at.key.clone()));

        let low = Vec::from_iter(rows.iter().filter_map(|(at, row)| Some((at.clone(), wanted_n(at, row)?))));
        let raised = stream::iter(low).map(Ok);
        raised.try_for_each_concurrent(WRITTEN_AT_ONCE, |(at, n)| raise_row(shared, service, at, n)).await?;
        if end {
            return Ok(());
        }
        shared.yield_to_clients(began).await;
    }
}

async fn raise_row(shared: &Shared, service: usize, at: RowKey, n: u8) -> Result<(), Failure> {
    let topology = shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
    let (reply, answer) = ReplyTo::channel();
    let row = (service, topology.partition(at.position), at);
    shared.master.raise_n(row, n, shared.env.now() + DEADLINE, reply);
    answer.await.map(drop)
}
