//! Sends the values that a write has touched to the other replicas, or as hints to fallbacks [Dynamo §4.6].
//!
//! Merging is idempotent, so a value may be sent again after any failure. That goes on after the reply to the caller.

use crate::{
    dispatch::{Outgoing, Shared},
    reply::{Failure, FailureCode},
    request::{
        Plan, RequestError, Requirement,
        first_replica::{ASK_AGAIN, SlotOwner, owners_of},
    },
    ring::Use,
    vnode::stateful::message::{ReplicatedReply, StateEntry, StateRequest, bytes_of, decode},
};
use bytes::Bytes;
use rondel_proto::{
    frame::Head,
    id::{NodeId, Position},
};
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// How long an owner has to merge a write, and then each fallback to store its hint.
const COPY_TIME: Duration = Duration::from_secs(3);
/// The entries of one message. A single entry may be larger.
const MESSAGE_BYTES: usize = 1 << 20;

/// Where a slot's copy of a write is.
enum Copy {
    Owner(NodeId),
    Hint(NodeId),
    Failed(NodeId, Failure),
}

/// Replicates the entries in a write's reply, and returns the handler's reply once the quorum has them.
pub(super) async fn replicate(
    shared: &Arc<Shared>,
    plan: &Plan,
    runner: SlotOwner,
    reply: Bytes,
) -> Result<Bytes, RequestError> {
    let ReplicatedReply { reply, mut entries } =
        decode(reply).map_err(|failure| RequestError::BadAnswer(failure.to_string()))?;
    entries.retain(|entry| entry.value.is_some());
    if entries.is_empty() {
        return Ok(reply.into());
    }

    let entries = Arc::<[StateEntry]>::from(entries);
    let (sender, mut copies) = mpsc::unbounded_channel();
    for slot in (0..plan.quorum.n).filter(|slot| *slot != runner.slot) {
        let copy = copy(shared.clone(), (plan.service, slot), entries.clone(), plan.quorum.strict);
        let sender = sender.clone();
        let copy = shared.lifecycle.coordination.track(async move { drop(sender.send(copy.await)) });
        shared.env.spawn("replicate", copy);
    }
    drop(sender);

    let quorum = plan.quorum;
    let mut owners = 1;
    let mut owning_nodes = BTreeSet::from([runner.node]);
    let mut hint_holders = BTreeSet::new();
    let mut failures = Vec::new();
    loop {
        // A hint beside a replica would be lost with it.
        let nodes = u8::try_from(owning_nodes.union(&hint_holders).count()).unwrap_or(u8::MAX);
        let have = owners + u8::try_from(hint_holders.difference(&owning_nodes).count()).unwrap_or(0);
        let requirements = [
            (Requirement::Need, quorum.need, have),
            (Requirement::Owners, quorum.owners, owners),
            (Requirement::Nodes, quorum.nodes, nodes),
        ];
        let Some((requirement, need, have)) = requirements.into_iter().find(|(_, need, have)| have < need)
        else {
            return Ok(reply.into());
        };

        match shared.env.timeout_at(plan.deadline, copies.recv()).await {
            Ok(Some(Copy::Owner(node))) => {
                owners += 1;
                owning_nodes.insert(node);
            }
            Ok(Some(Copy::Hint(node))) => _ = hint_holders.insert(node),
            Ok(Some(Copy::Failed(node, failure))) => failures.push((node, failure)),
            Ok(None) => {
                let failures = crate::request::causes::named(&plan.topology, failures);
                return Err(RequestError::Unmet { requirement, need, have, failures });
            }
            Err(_) => return Err(RequestError::Timeout { need, have }),
        }
    }
}

/// Brings entries to a slot's owner, or else to a fallback. A hint does not count for a `strict` quorum.
async fn copy(shared: Arc<Shared>, slot: (usize, u8), entries: Arc<[StateEntry]>, strict: bool) -> Copy {
    let (owner, failure) = match merge_into(&shared, slot, &entries, shared.env.now() + COPY_TIME).await {
        Ok(owner) => return Copy::Owner(owner),
        Err(failed) => failed,
    };

    // An owner that is merely slow gets no second copy on the network.
    let is_slow = matches!(failure.code, FailureCode::Expired | FailureCode::Overloaded);
    let fallback = fallback(&shared, slot, entries[0].position).filter(|_| !is_slow);
    for holder in fallback.into_iter().chain([shared.me]) {
        if hint(&shared, slot, &entries, holder).await.is_ok() {
            return if strict { Copy::Failed(owner, failure) } else { Copy::Hint(holder) };
        }
    }
    Copy::Failed(owner, failure)
}

/// Merges entries into the vnodes of one slot number, and follows moves and splits. Returns the node that has answered last.
pub async fn merge_into(
    shared: &Arc<Shared>,
    (service, slot): (usize, u8),
    mut entries: &[StateEntry],
    deadline: Instant,
) -> Result<NodeId, (NodeId, Failure)> {
    let mut node = shared.me;
    while let Some(first) = entries.first() {
        let position = first.position;
        let topology = shared.topology().ok_or_else(|| (node, Failure::new(FailureCode::NotServing)))?;
        let owner = owners_of(&topology, position, slot + 1).nth(slot.into());
        node = owner.ok_or_else(|| (node, Failure::new(FailureCode::NotOwner)))?.node;
        if !shared.reach(shared.master.services[service].code).up(node) {
            return Err((node, Failure::new(FailureCode::Unreachable)));
        }

        let partition = topology.partition(position);
        let count = entries.iter().take_while(|entry| partition.contains(entry.position)).count();
        let (sent, rest) = entries.split_at(message_len(&entries[..count]));
        let merge = StateRequest::Merge { entries: sent.to_vec() };
        let request = shared.state_request(&topology, (service, position, slot), &merge, deadline);

        match shared.ask(node, service, request).await {
            Ok(_) => entries = rest,
            Err(failure) if shared.follow(&topology, position, node, &failure, deadline).await.is_some() => {}
            Err(failure) if failure.code == FailureCode::NotReady && shared.env.now() < deadline => {
                shared.env.sleep(ASK_AGAIN).await;
            }
            Err(failure) => return Err((node, failure)),
        }
    }
    Ok(node)
}

async fn hint(
    shared: &Arc<Shared>,
    (service, slot): (usize, u8),
    mut entries: &[StateEntry],
    holder: NodeId,
) -> Result<(), Failure> {
    let topology = shared.topology().ok_or_else(|| Failure::new(FailureCode::NotServing))?;
    while let Some(first) = entries.first() {
        let (sent, rest) = entries.split_at(message_len(entries));
        let merge = StateRequest::Merge { entries: sent.to_vec() };
        let deadline = shared.env.now() + COPY_TIME;
        let request = shared.state_request(&topology, (service, first.position, slot), &merge, deadline);

        let head = Head { slots: 0, stand_in: 1 << slot, ..request.head };
        shared.ask(holder, service, Outgoing { head, ..request }).await?;
        entries = rest;
    }
    Ok(())
}

/// Returns the node that stands in for a slot.
fn fallback(shared: &Shared, (service, slot): (usize, u8), position: Position) -> Option<NodeId> {
    let of = &shared.master.services[service];
    let topology = shared.topology()?;
    let reach = shared.reach(of.code);
    let preferences = topology.preference_list(topology.partition(position));
    let list = preferences.active(of.stateful.as_ref()?.n.into(), Use::Read, |node| reach.up(node));

    let standing_in = list.entries().iter().find(|entry| entry.stand_in >> slot & 1 == 1);
    standing_in
        .map(|entry| entry.node)
        .or_else(|| preferences.next_fallback(&list, slot, &[], |node| reach.up(node)))
}

/// Returns how many of the first entries make one message.
fn message_len(entries: &[StateEntry]) -> usize {
    let mut bytes = 0;
    let fits = |entry: &&StateEntry| {
        bytes += bytes_of(std::slice::from_ref(entry));
        bytes <= MESSAGE_BYTES
    };
    entries.iter().take_while(fits).count().max(1)
}
