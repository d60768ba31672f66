//! Bulk writes: the coordinator runs the message as usual, and replicates the item in a batch with others.
//!
//! An item that every owner has on disk meets any quorum, and needs no tally, timer or hint. In every other case the write
//! continues as an ordinary [`QuorumWrite`] of the same item, so its message never runs twice.
//!
//! In a load without a coordinator, as in a restore, no node would remember the request. After a lost reply, its retry could
//! bring back a value that another client has replaced.
//!
//! Ordinary writes share datagrams and syncs too, but keep their own messages, since a common reply waits for the slowest
//! row.

use super::{OwnPart, QuorumWrite, Ran, WriteSpec, Written, offer_to_links, submit};
use crate::{
    dispatch::{
        Shared,
        write_batches::{BATCH_TIMEOUT, BatchedWrite, STRAGGLER_TIMEOUT},
    },
    quorum::{Achieved, AskId},
    reply::ReplyTo,
    request::RequestError,
    topology::Topology,
    vnode::lane::job::{Early, Executed, ExecutionResult},
};
use bytes::Bytes;
use futures_util::FutureExt as _;
use rondel_spool::RowCharge;
use std::{sync::Arc, time::Duration};
use tokio::sync::oneshot;

/// The most bytes of a batched key and item. Larger writes gain nothing from sharing a message.
const WRITE_BYTES_MAX: usize = 16 << 10;
/// A write with less time left is not batched, so that a silent owner leaves it time to reach a fallback.
const TIME_LEFT_MIN: Duration = BATCH_TIMEOUT.saturating_mul(4);

/// Runs a bulk write, as an ordinary one if it can't be batched.
pub(super) async fn run(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: &WriteSpec,
    message: u16,
    body: Bytes,
) -> Result<Ran, RequestError> {
    let Some(achieved) = full_quorum(shared, topology, spec).filter(|_| body.len() <= WRITE_BYTES_MAX) else {
        shared.metrics.unbatched_bulk_writes.increment(1);
        return Box::pin(super::run(shared, topology, spec.clone(), message, body, None)).await;
    };

    let slots = topology.slots(topology.partition(spec.at.position));
    let owned = slots.written_slots(topology.me(), spec.quorum.n.into());
    let (reply, mut own_write) = ReplyTo::channel();
    let (done, replicated) = oneshot::channel();
    let early = Early::Callback(Box::new(batch_item(shared.clone(), topology.clone(), spec.clone(), done)));
    submit(shared, topology, spec, (message, body), OwnPart { owned, stand_in: 0, reply }, early, None);

    // A lane that drops a job has stopped, and may have run it before.
    let (executed, mut durable_slots) = replicated.await.map_err(|_| RequestError::Unknown)?;
    let Executed { reply, item, later_write, charge, .. } = match executed {
        Ok(executed) => executed,
        Err(failure) => return Ran::refused(failure),
    };
    let Some(item) = item else {
        return Ok(Ran::Written(Written::nothing(reply, later_write)));
    };

    let are_all = |slots: u16| slots.count_ones() == u32::from(spec.quorum.n);
    let mut own_outcome = (&mut own_write).now_or_never();
    if own_outcome.is_none() && are_all(durable_slots | owned) {
        let until = spec.deadline.min(shared.env.now() + STRAGGLER_TIMEOUT);
        own_outcome = Some(own_write.until(&shared.env, until).await);
    }
    if matches!(own_outcome, Some(Ok(_))) {
        durable_slots |= owned;
    }

    if !are_all(durable_slots) {
        shared.metrics.unbatched_bulk_writes.increment(1);
        let mut write = Box::new(QuorumWrite::new(shared, topology, spec.clone())?);
        write.resume(item, charge, durable_slots);
        return Box::pin(write.complete(reply)).await;
    }
    shared.metrics.batched_bulk_writes.increment(1);
    offer_to_links(shared, spec, &item);
    let durable = achieved.copies();
    Ok(Ran::Written(Written { reply, achieved, durable, later_write: None, row_bytes: item.len() }))
}

/// Returns what a write achieves once all its owners have it. `None` if it should not wait for them, or needs others.
fn full_quorum(shared: &Shared, topology: &Topology, spec: &WriteSpec) -> Option<Achieved> {
    let n = spec.quorum.n;
    let partition = topology.partition(spec.at.position);
    let slots = topology.slots(partition);
    let reach = shared.reach(shared.master.services[spec.service].code);
    let nodes = u8::try_from(slots.distinct_owners(n.into())).ok()?;

    let is_suitable = spec.quorum.waits_for_a_disk()
        && spec.quorum.nodes <= nodes
        && slots.is_stable()
        && topology.is_mine(partition, n)
        && slots.owners(n.into()).all(|owner| reach.up(owner.node) && !reach.demoted(owner.node));
    is_suitable.then_some(Achieved { slots: n, nodes, owners: n })
}

/// Returns the lane's callback, which adds the item to a batch without waking the write's task. `done` receives the
/// lane's result, and the bit mask of the other nodes' slots that have the item on disk.
fn batch_item(
    shared: Arc<Shared>,
    topology: Arc<Topology>,
    spec: WriteSpec,
    done: oneshot::Sender<(ExecutionResult, u16)>,
) -> impl FnOnce(ExecutionResult) {
    let WriteSpec { service, at, quorum, deadline, .. } = spec;
    move |executed| {
        let item = executed.as_ref().ok().and_then(|executed| executed.item.clone());
        let now = shared.env.now();
        let has_time = now + TIME_LEFT_MIN <= deadline && shared.may_batch(now);
        let done: Box<dyn FnOnce(u16) + Send> = Box::new(move |slots| drop(done.send((executed, slots))));
        match item.filter(|item| has_time && at.key.len() + item.len() <= WRITE_BYTES_MAX) {
            Some(item) => {
                shared.replicate_in_batch(BatchedWrite {
                    topology,
                    service,
                    at,
                    n: quorum.n,
                    item,
                    deadline,
                    done,
                });
            }
            None => done(0),
        }
    }
}

impl QuorumWrite {
    /// Counts the owners of `durable_slots` as acknowledged, and sends the item to the other replicas, which may include
    /// this node.
    fn resume(&mut self, item: Bytes, charge: Option<RowCharge>, durable_slots: u16) {
        // The batch's delay would distort the staleness prediction.
        self.trace = None;

        let acked =
            self.tally.unsent().filter(|(_, ask)| ask.stand_in == 0 && ask.owned & !durable_slots == 0);
        let acked: Vec<AskId> = acked.map(|(id, _)| id).collect();
        acked.into_iter().for_each(|id| self.tally.acked(id));
        self.send_to_others(item, charge);
    }
}
