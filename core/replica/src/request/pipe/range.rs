//! An owner's side of a stage's scan: reads one slice of a partition in storage order, and runs the stage on it.
//!
//! The answer covers every item from the request's cursor to its own. If one of them is in doubt, the request fails.

use super::owner::{
    CALL_BYTES_MAX, CALL_INPUTS_MAX, Fence, OUTPUT_BYTES_MAX, WORK_MAX, YIELD_EVERY, check, on_job_thread,
};
use crate::{
    dispatch::{RawInput, RawOutputs, Shared, StageFn, StageId},
    reply::{Failure, FailureCode, Outcome},
    store::{
        RangeQuery, RowKey, Slice,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::{ErasedService, service::items_table},
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire as _, id::Position, wire};
use std::{sync::Arc, time::Instant};

/// The most rows in a slice. Each slice costs a seek in every sorted run.
const SLICE_ROWS_MAX: usize = 4_096;

/// A point between two rows. Cursors sort in storage order.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cursor {
    pub(super) position: u64,
    /// The key that the cursor follows. `None` precedes all keys of the position.
    pub(super) after: Option<Vec<u8>>,
}

impl Cursor {
    pub(super) fn before(position: Position) -> Self {
        Self { position: position.0, after: None }
    }

    pub(super) fn behind(position: Position, key: &[u8]) -> Self {
        Self { position: position.0, after: Some(key.to_vec()) }
    }
}

/// Asks for a stage's outputs for the items with a key prefix, from a cursor through the position `last`.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct RangeRequest {
    pub(super) message: u16,
    pub(super) shape: u64,
    pub(super) stage: Vec<u8>,
    pub(super) fence: Fence,
    pub(super) prefix: Vec<u8>,
    pub(super) from: Cursor,
    pub(super) last: u64,
}

#[wire(crate = rondel_proto, released = none)]
pub(super) struct RangeAnswer {
    pub(super) outputs: Vec<Vec<u8>>,
    /// Where the outputs end, or `None` at the end of the range.
    pub(super) reached: Option<Cursor>,
}

/// Answers another node's request.
pub async fn serve(shared: Arc<Shared>, service: usize, body: Bytes, deadline: Instant) -> Outcome {
    let request = Msg::<RangeRequest>::from_bytes(body)
        .map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    let _admitted =
        shared.stages.admitted.try_acquire().map_err(|_| Failure::new(FailureCode::Overloaded))?;

    let answered = shared.env.timeout_at(deadline, answer(&shared, service, request.to_owned())).await;
    Ok(answered.map_err(|_| Failure::new(FailureCode::Expired))??.encode())
}

/// Runs a request on a job thread.
pub(super) async fn answer(
    shared: &Arc<Shared>,
    service: usize,
    request: RangeRequest,
) -> Result<RangeAnswer, Failure> {
    let code = shared.master.services[service].code;
    let id = StageId { service: code, message: request.message, shape: request.shape };
    let run = shared.stages.get(id).ok_or_else(|| Failure::new(FailureCode::Unsupported))?;

    let owner = shared.clone();
    on_job_thread(shared, service, async move { run_slice(&owner, service, &*run, request).await }).await
}

async fn run_slice(
    shared: &Shared,
    service: usize,
    run: &StageFn,
    request: RangeRequest,
) -> Result<RangeAnswer, Failure> {
    let of = &shared.master.services[service];
    let query = RangeQuery {
        table: items_table(of.code),
        first: Position(request.from.position),
        last: Position(request.last),
        after: request.from.after.clone().map(|key| (Position(request.from.position), key.into())),
        rows_max: SLICE_ROWS_MAX,
        bytes_max: CALL_BYTES_MAX,
    };

    check_range(shared, service, &request)?;
    let load = || async {
        let slice = shared.store(of.storage).range(query.clone()).await;
        slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))
    };
    let bytes_of = |slice: &Slice| slice.rows.iter().map(|(_, row)| row.len()).sum();
    let (slice, _charge) = super::memory::load_charged(shared, load, bytes_of).await?;
    // Rows may have been lost or handed off during the read.
    let topology = check_range(shared, service, &request)?;
    let items = items_of(of, &topology, &slice, &request.prefix, shared.env.unix_ms())?;

    let stage = Bytes::from(request.stage);
    let until = shared.env.now() + WORK_MAX;
    let reached =
        slice.rows.last().filter(|_| !slice.end).map(|(at, _)| Cursor::behind(at.position, &at.key));
    let mut answer = RangeAnswer { outputs: Vec::new(), reached };
    let mut done = 0;
    let mut bytes = 0;
    while done < items.len() {
        if done > 0 && (bytes >= OUTPUT_BYTES_MAX || shared.env.now() >= until) {
            let (at, _) = items[done - 1];
            answer.reached = Some(Cursor::behind(at.position, &at.key));
            break;
        }

        let inputs = items[done..]
            .iter()
            .take(CALL_INPUTS_MAX)
            .map(|(at, item)| RawInput { key: at.key.clone(), data: Bytes::new(), item: Some(item.clone()) })
            .collect();
        let RawOutputs { inputs, outputs } = run(stage.clone(), inputs, true).await?;
        done += inputs;
        bytes += outputs.iter().map(Bytes::len).sum::<usize>();
        answer.outputs.extend(outputs.into_iter().map(Vec::from));
    }
    Ok(answer)
}

/// Returns the topology if this node holds all rows of the request's range.
fn check_range(shared: &Shared, service: usize, request: &RangeRequest) -> Result<Arc<Topology>, Failure> {
    check(shared, service, &[request.fence])?;

    // After a ring split, the fence's partition number stands for other positions.
    let ends = [request.from.position, request.last];
    let is_fenced = |topology: &Arc<Topology>| {
        ends.iter().all(|end| topology.partition(Position(*end)).index() == request.fence.partition)
    };
    shared.topology().filter(is_fenced).ok_or_else(|| Failure::new(FailureCode::NotReady))
}

/// Returns the visible items of a slice whose keys start with `prefix`.
fn items_of<'a>(
    of: &ErasedService,
    topology: &Topology,
    slice: &'a Slice,
    prefix: &[u8],
    now_ms: u64,
) -> Result<Vec<(&'a RowKey, Bytes)>, Failure> {
    let mut items = Vec::new();
    // A row costs far less here than after a lookup, so the thread yields less often.
    for (at, stored) in slice.rows.chunks(16 * YIELD_EVERY).inspect(|_| crate::env::give_way()).flatten() {
        // A key that does not match its position is corrupt, and may have had the prefix.
        if !at.key.starts_with(prefix) && (of.position)(&at.key) == at.position {
            continue;
        }

        let Ok(Row { tag, n_val, body: Body::Item(item), .. }) = of.row(at, stored, false) else {
            return Err(Failure::new(FailureCode::Corrupt));
        };
        let is_stray = n_val != 0 && !topology.is_mine(topology.partition(at.position), n_val);
        if tag.is_partial() || is_stray {
            return Err(Failure::because(FailureCode::NotReady, "a row may lack writes"));
        }
        items.extend(of.shown(item, now_ms).map(|item| (at, item)));
    }
    Ok(items)
}
