//! The coordinator of a register: runs the operations that wait for a key in shared Paxos rounds.

use super::{
    RegisterError, Target,
    batch::{BallotCache, Batch},
    evaluation::{RoundOperation, Verdict},
    large_prepares, lock_queue,
};
use crate::{
    caspaxos::{CallAttempt, message},
    dispatch::{
        Caller, Operation, QueuedOperation, Shared, forwarding::WANTS_ROW_SIZE, request_trace::CallTarget,
    },
    reply::{FailureCode, Outcome},
    request::meter,
    store::RowKey,
    topology::Topology,
    vnode::master::RowRequest,
};
use bytes::{Buf, Bytes};
use rondel_proto::frame::flags;
use std::sync::Arc;

/// Queues an operation that another node has forwarded. Its body starts with the replication factor.
pub fn serve(shared: &Arc<Shared>, topology: &Topology, service: usize, request: RowRequest) {
    let RowRequest { head, key, mut body, deadline, reply } = request;
    let n = body.try_get_u8().unwrap_or(0);
    if n == 0 || n > topology.replicas() {
        return reply.fail(FailureCode::BadRequest);
    }
    let operation =
        Operation { message: head.message, body, frees_room: head.flags & flags::FREES_ROOM != 0 };
    let at = shared.master.row(service, head.position, key);
    if operation.message == message::GET && operation.body == message::QUEUE_PROBE {
        return match shared.registers.locks.has_queue(&at) {
            true => reply.send(Ok(Bytes::new())),
            false => reply.fail(FailureCode::NotReady),
        };
    }

    let caller = match message::is_callers_write(operation.message) {
        true => {
            Caller { sender: shared.sender_of(&head), attempt: CallAttempt::from_request_id(head.request_id) }
        }
        false => Caller::default(),
    };
    let wants_row_size = head.stand_in & WANTS_ROW_SIZE != 0;
    submit(
        shared,
        service,
        at,
        QueuedOperation { wants_row_size, operation, caller, n, deadline, parked_until: None, reply },
    );
}

/// Queues an operation for a round on this node.
pub(super) fn submit(shared: &Arc<Shared>, service: usize, at: RowKey, mut queued: QueuedOperation) {
    queued.reply = shared.trace_local(|| CallTarget::write(service, &at), queued.reply);
    if !queued.operation.frees_room
        && let Err(code) = shared.admits_writes(service, false)
    {
        return queued.reply.fail(code);
    }
    match shared.registers.queues.enqueue(at.clone(), queued) {
        Ok(true) => {
            let rounds = run_rounds(shared.clone(), service, at);
            shared.env.spawn("register", shared.lifecycle.coordination.track(rounds));
        }
        Ok(false) => {}
        Err(reply) => reply.fail(FailureCode::Overloaded),
    }
}

/// Runs a key's rounds, one at a time, until no operation waits.
async fn run_rounds(shared: Arc<Shared>, service: usize, at: RowKey) {
    loop {
        // A store that falls behind slows its writers before it refuses them.
        let delay = shared.durable.write_delay();
        if !delay.is_zero() {
            shared.env.sleep(delay).await;
        }

        let mut queued = shared.registers.queues.next_batch(&at);
        if queued.is_empty() {
            return;
        }
        let _permit = large_prepares::admit(&shared, service, &at, &mut queued).await;
        let turn = shared.registers.locks.join(&at, &mut queued);

        let now = shared.env.now();
        for late in queued.extract_if(.., |queued| queued.deadline <= now) {
            late.reply.send(Err(RegisterError::Unavailable.into_failure()));
        }
        let Some(last) = queued.iter().max_by_key(|queued| queued.deadline) else { continue };
        let target = Target::new(service, at.clone(), last.n, last.deadline);
        let cache = if may_outrun_ping(&shared, service, &queued) {
            BallotCache::Bypassed
        } else {
            BallotCache::Node
        };
        let operations = queued.iter().map(RoundOperation::of).collect();

        match Batch::new(&shared, &target, operations, cache, turn)
            .commit()
            .await
            .map_err(RegisterError::into_failure)
        {
            Ok(evaluated) => {
                let mut blocked = Vec::new();
                for (queued, verdict) in queued.into_iter().zip(evaluated.verdicts) {
                    let row_bytes = queued.wants_row_size.then_some(evaluated.row_bytes);
                    match verdict {
                        Verdict::Done(outcome) => queued.reply.send(sized(outcome, row_bytes)),
                        Verdict::Blocked(outcome) => blocked.push((queued, sized(outcome, row_bytes))),
                    }
                }
                lock_queue::park(&shared, &target, evaluated.locks, blocked);
            }
            Err(failure) => queued.into_iter().for_each(|queued| queued.reply.send(Err(failure.clone()))),
        }
    }
}

fn sized(outcome: Outcome, row_bytes: Option<usize>) -> Outcome {
    match row_bytes {
        Some(row_bytes) => outcome.map(|reply| meter::with_row_size(&reply, row_bytes)),
        None => outcome,
    }
}

/// Whether an application's operation could crash this node before it has answered the transaction's ping. The transaction
/// would then repeat the operation on a second node. Phase 1 gives the answer time to leave.
fn may_outrun_ping(shared: &Shared, service: usize, round: &[QueuedOperation]) -> bool {
    let service = &shared.master.services[service];
    let is_early = |queued: &QueuedOperation| {
        lock_queue::transaction_of(&queued.operation).is_some_and(|holder| holder.is_early())
    };

    service.runs_application()
        && service.registers.as_ref().is_some_and(|operations| !operations.is_empty())
        && round.iter().all(|queued| queued.parked_until.is_none())
        && round.iter().any(is_early)
}
