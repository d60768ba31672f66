//! Charges the jobs on large rows to the node's memory budget.
//!
//! Fetches and replica writes wait for their charge in their key's queue, and so keep their order. An update is refused with
//! the row's size instead, and its coordinator submits it again once it has the memory.

use super::{
    Lane,
    batch::Loaded,
    job::{Early, Executed, ExecutionResult, Job, Op},
    key_rows::{After, KeyRows},
};
use crate::{
    reply::ReplyTo,
    store::row::{Body, Row},
    vnode::row_memory::{JobMemory, too_large},
};
use bytes::Bytes;
use rondel_spool::{RowCharge, RowRole};

impl Lane {
    /// Returns a large job if it has the memory to run. Otherwise refuses it, or parks it until it has.
    #[cold]
    pub(super) fn charge(&mut self, mut job: Job, row_bytes: usize) -> Option<Job> {
        if !job.memory.limit.allows(row_bytes) {
            job.fail(too_large(row_bytes));
            return None;
        }
        let bytes = job.op.bytes() + row_bytes;
        if bytes <= job.memory.bytes_max() {
            return Some(job);
        }

        // Waiting for more while holding some could deadlock.
        job.memory.charge = None;
        let role =
            if matches!(job.op, Op::Coordinate { .. }) { RowRole::Coordinator } else { RowRole::Replica };
        job.memory.charge = self.context.row_budget.try_charge(role, job.memory.client, bytes);
        match (&job.memory.charge, role) {
            (Some(_), _) => return Some(job),
            // In its key's queue it would hold up the replica writes for which other nodes' coordinators keep their memory.
            (None, RowRole::Coordinator) => job.fail(too_large(bytes)),
            (None, _) => self.wait_for_memory(job, bytes),
        }
        None
    }

    /// Parks a job, and so all later ones on its key, until it has memory or its deadline has passed.
    fn wait_for_memory(&mut self, job: Job, bytes: usize) {
        let budget = self.context.row_budget.clone();
        let at = job.at.clone();
        let Job { deadline, memory: JobMemory { client, .. }, .. } = job;

        let side = self.side(self.context.services[job.service].storage);
        side.parked.hold(job);
        side.loads.push(Box::pin(async move {
            let charge = budget.charge(RowRole::Replica, client, bytes, deadline).await;
            Loaded::Memory { at, charge: charge.ok() }
        }));
    }
}

/// Returns a responder that keeps a charge until it has replied. Until then the written row is only in memory.
#[cold]
pub(super) fn keep_until_reply(charge: RowCharge, mut reply: ReplyTo) -> ReplyTo {
    let accepted = reply.take_accepted();
    let keeping = ReplyTo::new(move |outcome| {
        drop(charge);
        reply.send(outcome);
    });
    keeping.or_accepted(accepted)
}

/// The result of an update, which waits for the row that takes over its item's buffer.
pub(super) struct PostponedResult(Early, Executed);

/// Passes an update's result to its coordinator, unless the new row and the other replicas can share a large item.
pub(super) fn send_unless_large(
    early: Early,
    executed: ExecutionResult,
    charge: Option<RowCharge>,
    rows: &KeyRows,
) -> Option<Box<PostponedResult>> {
    let is_shared = charge.is_some() && matches!(rows.after, After::Item(_)) && rows.form.tailed.is_none();
    match executed.map(|executed| Executed { charge, ..executed }) {
        Ok(executed) if is_shared => {
            return Some(Box::new(PostponedResult(early, Executed { item: None, ..executed })));
        }
        executed => early.send(executed),
    }
    None
}

impl PostponedResult {
    /// Sends the result with the item of the staged row. Without one, the outcome would be unknown to the coordinator.
    pub(super) fn send(self, row: Option<&Bytes>) {
        if let Some(Ok(Row { body: Body::Item(item), .. })) = row.map(Row::decode_sound) {
            self.0.send(Ok(Executed { item: Some(item), ..self.1 }));
        }
    }
}
