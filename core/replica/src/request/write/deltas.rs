//! Sends a write to a replica as deltas, and as the whole item if the replica can't apply them.

use crate::{
    dispatch::{Outgoing, Shared},
    reply::{Accepted, FailureCode, Outcome, ReplyTo},
    vnode::master::core_message,
};
use bytes::Bytes;
use parking_lot::Mutex;
use rondel_proto::{frame::Head, id::NodeId};
use std::sync::Arc;

/// Sends `interval` in place of the item `whole`. `reply` gets the outcome of the last of the two that is sent.
pub(super) fn send(
    shared: &Arc<Shared>,
    to: NodeId,
    service: usize,
    interval: Bytes,
    (n, whole): (u8, Outgoing),
    mut reply: ReplyTo,
) {
    let head = Head { message: core_message::DELTAS, ..whole.head };
    let deltas = Outgoing { head, body: interval, ..whole.clone() };
    let (deltas_accepted, whole_accepted) = reply.take_accepted().map(either).unzip();

    let sender = shared.clone();
    let on_outcome = move |outcome: Outcome| match outcome {
        Err(failure) if needs_whole_item(failure.code) => {
            sender.metrics.deltas_missed.increment(1);
            // This callback runs inside the transport.
            sender.env.clone().spawn("send-whole", async move {
                sender.send_item(to, service, n, whole, reply.or_accepted(whole_accepted));
            });
        }
        outcome => {
            sender.metrics.deltas_applied.increment(outcome.is_ok().into());
            reply.send(outcome);
        }
    };
    shared.send(to, service, deltas, ReplyTo::new(on_outcome).or_accepted(deltas_accepted));
}

/// Whether the replica lacks earlier writes, runs an earlier release, or has removed this node from the cluster.
fn needs_whole_item(code: FailureCode) -> bool {
    matches!(code, FailureCode::Refused | FailureCode::Unsupported | FailureCode::NotAllowed)
}

/// Returns two callbacks, of which the first to be called runs `accepted`.
fn either(accepted: Accepted) -> (Accepted, Accepted) {
    let slot = Arc::new(Mutex::new(Some(accepted)));
    let once = move || {
        let accepted = slot.lock().take();
        if let Some(accepted) = accepted {
            accepted();
        }
    };
    (Box::new(once.clone()), Box::new(once))
}
