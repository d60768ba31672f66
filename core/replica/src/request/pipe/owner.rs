//! An owner's side of a pipe: loads the items of a batch, and runs the stage on them.

use super::memory::load_charged;
use crate::{
    dispatch::{RawInput, RawOutputs, Shared, StageFn, StageId},
    reply::{Failure, FailureCode, Outcome},
    ring::Partition,
    store::{
        Gap, RowReader,
        row::{Body, Row},
    },
    topology::Topology,
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, id::Ver, wire};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// An answer ends after this much work, or this many bytes of outputs. The coordinator asks again for the rest.
pub(super) const WORK_MAX: Duration = Duration::from_millis(250);
pub(super) const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// One call of a stage gets at most this many inputs, and no more once their items have this many bytes.
pub(super) const CALL_INPUTS_MAX: usize = 512;
pub(super) const CALL_BYTES_MAX: usize = 1 << 20;
/// A job thread yields after this many rows. Its low priority alone would let it finish its time slice first.
pub(super) const YIELD_EVERY: usize = 8;
/// The number of keys whose disk reads overlap.
const READS_AT_ONCE: usize = 64;

/// The inputs of a page that one owner answers for.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct Batch {
    pub(super) message: u16,
    pub(super) shape: u64,
    pub(super) stage: Vec<u8>,
    pub(super) combines: bool,
    pub(super) fences: Vec<Fence>,
    /// Each input's key and data.
    pub(super) inputs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A partition of a batch, with the version and the slots that the owner must have.
#[wire(crate = rondel_proto, released = none)]
#[derive(Copy)]
pub(super) struct Fence {
    pub(super) partition: u16,
    pub ver: Ver,
    pub slots: u16,
}

/// The outputs for the first `inputs` of a batch. If that is 0, the owner can't read the first input's row.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct Answer {
    pub(super) inputs: u32,
    pub(super) outputs: Vec<Vec<u8>>,
}

/// Answers another node's batch.
pub async fn serve(shared: Arc<Shared>, service: usize, body: Bytes, deadline: Instant) -> Outcome {
    let batch =
        Msg::<Batch>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    let _admitted =
        shared.stages.admitted.try_acquire().map_err(|_| Failure::new(FailureCode::Overloaded))?;
    let answered = shared.env.timeout_at(deadline, answer(&shared, service, batch.to_owned())).await;
    let RawOutputs { inputs, outputs } = answered.map_err(|_| Failure::new(FailureCode::Expired))??;
    let inputs = u32::try_from(inputs).expect("a batch fits into a frame");
    Ok(Answer { inputs, outputs: outputs.into_iter().map(Vec::from).collect() }.encode())
}

/// Runs a batch on a job thread.
pub(super) async fn answer(
    shared: &Arc<Shared>,
    service: usize,
    batch: Batch,
) -> Result<RawOutputs, Failure> {
    let id =
        StageId { service: shared.master.services[service].code, message: batch.message, shape: batch.shape };
    let run = shared.stages.get(id).ok_or_else(|| Failure::new(FailureCode::Unsupported))?;
    let owner = shared.clone();
    on_job_thread(shared, service, async move { run_batch(&owner, service, &*run, batch).await }).await
}

pub(super) async fn on_job_thread<T: Send + 'static>(
    shared: &Shared,
    service: usize,
    work: impl Future<Output = Result<T, Failure>> + Send + 'static,
) -> Result<T, Failure> {
    let callback = shared.env.callback(shared.master.services[service].name, "stage");
    let outcome = shared.stages.threads.run(callback.guard(None, Box::pin(work))).await;
    let outcome = outcome.map_err(|lost| Failure::because(FailureCode::Refused, lost))?;
    outcome.map_err(|panic| {
        Failure::because(FailureCode::Refused, format!("the stage has panicked: {}", panic.message))
    })?
}

async fn run_batch(
    shared: &Shared,
    service: usize,
    run: &StageFn,
    batch: Batch,
) -> Result<RawOutputs, Failure> {
    let Batch { stage, combines, fences, inputs, .. } = batch;
    let (stage, until) = (Bytes::from(stage), shared.env.now() + WORK_MAX);
    let inputs: Vec<(Bytes, Bytes)> =
        inputs.into_iter().map(|(key, data)| (key.into(), data.into())).collect();
    let (mut done, mut bytes) = (RawOutputs::default(), 0);
    while done.inputs < inputs.len()
        && bytes < OUTPUT_BYTES_MAX
        && (done.inputs == 0 || shared.env.now() < until)
    {
        check(shared, service, &fences)?;
        let bytes_of =
            |loaded: &Vec<RawInput>| loaded.iter().flat_map(|input| &input.item).map(Bytes::len).sum();
        let (loaded, _charge) =
            load_charged(shared, || load(shared, service, &inputs[done.inputs..]), bytes_of).await?;
        // Rows may have been lost or handed off during the read.
        check(shared, service, &fences)?;
        if loaded.is_empty() {
            break;
        }
        let RawOutputs { inputs, outputs } = run(stage.clone(), loaded, combines).await?;
        bytes += outputs.iter().map(Bytes::len).sum::<usize>();
        done.inputs += inputs;
        done.outputs.extend(outputs);
    }
    Ok(done)
}

/// Fails unless this node holds all rows of the batch's partitions, at the coordinator's versions.
pub(super) fn check(shared: &Shared, service: usize, fences: &[Fence]) -> Result<(), Failure> {
    let gaps = shared.store(shared.master.services[service].storage).gaps();
    let holds = |topology: &Topology, fence: &Fence| {
        Partition::at(fence.partition, topology.placement().bits).is_some_and(|at| {
            let overlaps = |gap: &Gap| gap.first <= at.last() && at.first() <= gap.last;
            let owns = fence.slots & !topology.my_slots(at) == 0 && !topology.is_arriving(at);
            fence.ver == topology.ver(at) && owns && !gaps.iter().any(overlaps)
        })
    };
    let holds_all = shared.topology().is_some_and(|now| fences.iter().all(|fence| holds(&now, fence)));
    match holds_all && !shared.has_withdrawn() {
        true => Ok(()),
        false => Err(Failure::because(FailureCode::NotReady, "it does not hold all rows of the partitions")),
    }
}

/// Loads the items for one call of the stage. It stops before a row that is corrupt or incomplete.
async fn load(shared: &Shared, service: usize, inputs: &[(Bytes, Bytes)]) -> Result<Vec<RawInput>, Failure> {
    let of = &shared.master.services[service];
    let store = shared.store(of.storage);
    let now_ms = shared.env.unix_ms();
    let row_key = |(key, _): &(Bytes, Bytes)| shared.master.row(service, (of.position)(key), key.clone());

    let mut loaded = Vec::new();
    let mut bytes = 0;
    for inputs in inputs.chunks(READS_AT_ONCE).take(CALL_INPUTS_MAX / READS_AT_ONCE) {
        let keys: Vec<_> = inputs.iter().map(row_key).collect();
        let mut rows = RowReader::new(&**store, &keys);
        for (at, (key, data)) in keys.iter().zip(inputs) {
            if loaded.len() % YIELD_EVERY == 0 {
                crate::env::give_way();
            }

            let stored = rows.next_row().await;
            let stored = stored.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
            bytes += stored.as_ref().map_or(0, Bytes::len);
            let item = match stored.map(|stored| of.row(at, &stored, false)) {
                None => None,
                Some(Ok(Row { tag, body: Body::Item(item), .. })) if !tag.is_partial() => {
                    of.shown(item, now_ms)
                }
                Some(_) => return Ok(loaded),
            };

            loaded.push(RawInput { key: key.clone(), data: data.clone(), item });
            if bytes >= CALL_BYTES_MAX {
                return Ok(loaded);
            }
        }
    }
    Ok(loaded)
}
