//! Refills a replica that has lost its state, by merging all other replicas into it.
//!
//! The vnode starts as `Copied` if all of them were whole, as `Lost` if none was, and otherwise as `Behind`. Its node
//! counts as rebuilding meanwhile.

use super::PAGE_TIME;
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
    request::{
        first_replica::{SlotOwner, owners_of},
        stateful::{
            merge_into,
            pull::{PullPurpose, ReplicaSet},
        },
    },
    topology::Topology,
    vnode::{
        StateOrigin,
        stateful::{
            LaneOp, SlotCondition, SlotId, StatefulService,
            message::{SyncRequest, bytes_of},
        },
    },
    worker_names,
};
use futures_util::{StreamExt as _, stream};
use std::{sync::Arc, time::Duration};

/// How long a refill waits for an owner that is down. The vnode then starts as `Behind`.
const DOWN_OWNER_WAIT: Duration = Duration::from_secs(30);
const RETRY_AFTER: Duration = Duration::from_millis(250);
const REFILLED_AT_ONCE: usize = 4;

/// Refills the slots of one service for the lifetime of the node.
pub async fn run(shared: Arc<Shared>, service: usize) {
    let Some(service) = shared.master.stateful_service(service) else { return };
    let mut began = shared.env.now();
    loop {
        let conditions = service.board.conditions().clone();
        let due = conditions.into_iter().filter(|(_, condition)| *condition == SlotCondition::Refilling);
        let due = Vec::from_iter(due.map(|(id, _)| id));
        let Some(topology) = shared.topology().filter(|_| !due.is_empty()) else {
            service.board.refill_due.notified().await;
            began = shared.env.now();
            continue;
        };

        // Only this run knows which replicas are stale, and copying them all may take long.
        for id in &due {
            empty_if_stale(&shared, &topology, service, *id).await;
        }

        let skips_down = shared.env.now() >= began + DOWN_OWNER_WAIT;
        let refills =
            Vec::from_iter(due.into_iter().map(|id| refill(&shared, &topology, service, id, skips_down)));
        let worker = shared.env.worker(worker_names::VNODE_REFILL);
        let outcomes: Vec<_> =
            worker.watch(stream::iter(refills).buffer_unordered(REFILLED_AT_ONCE).collect()).await;

        let outcome: Result<(), Failure> = outcomes.into_iter().collect();
        worker.report(&outcome);
        if outcome.is_err() {
            shared.env.sleep(RETRY_AFTER).await;
        }
    }
}

async fn refill(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: &StatefulService,
    id: SlotId,
    skips_down: bool,
) -> Result<(), Failure> {
    if id.partition.bits() != topology.placement().bits {
        return Err(Failure::because(FailureCode::NotReady, "a partition is being split"));
    }
    let reach = shared.reach(shared.master.services[service.index].code);
    let others =
        owners_of(topology, id.partition.first(), service.kind.n).filter(|owner| owner.slot != id.slot);
    let (up, down): (Vec<_>, Vec<_>) = others.partition(|owner| reach.up(owner.node));
    if let Some(owner) = down.first().filter(|_| !skips_down) {
        return Err(Failure::because(FailureCode::Unreachable, topology.name_of(owner.node)));
    }

    empty_if_stale(shared, topology, service, id).await;
    let mut whole = 0;
    for owner in &up {
        match copy(shared, topology, service, id, *owner).await {
            Ok(is_whole) => whole += usize::from(is_whole),
            // A vnode that can't open its files is as good as down.
            Err(failure) if skips_down && failure.code == FailureCode::NotServing => {}
            Err(failure) => return Err(failure),
        }
    }
    let origin = match whole {
        0 => StateOrigin::Lost,
        _ if whole == up.len() + down.len() => StateOrigin::Copied,
        _ => StateOrigin::Behind,
    };
    service.run(id.partition, LaneOp::Refilled(id, origin)).await.map(drop)
}

/// Discards a replica that is an older copy, since it may have keys whose markers have been collected. It stays unless all other
/// owners have their whole state, because it may then have the only copy of some writes.
async fn empty_if_stale(shared: &Arc<Shared>, topology: &Topology, service: &StatefulService, id: SlotId) {
    let position = id.partition.first();
    let owners = owners_of(topology, position, service.kind.n);
    let others = Vec::from_iter(owners.filter(|owner| owner.node != shared.me));
    let is_current = id.partition.bits() == topology.placement().bits;
    if !is_current || others.is_empty() || !service.board.is_stale_slot(id) {
        return;
    }

    let reach = shared.reach(shared.master.services[service.index].code);
    let replicas =
        ReplicaSet { shared, topology, service: service.index, position, purpose: PullPurpose::AntiEntropy };
    for owner in others {
        if !reach.up(owner.node) || !replicas.ask_upgraded(owner, SyncRequest::IsWhole).await.unwrap_or(false)
        {
            return;
        }
    }
    _ = service.run(id.partition, LaneOp::Empty(id)).await;
}

/// Merges another replica into this one, and returns whether that had its whole state.
async fn copy(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: &StatefulService,
    id: SlotId,
    owner: SlotOwner,
) -> Result<bool, Failure> {
    let mut is_whole = true;
    let mut next = Some(Vec::new());
    while let Some(from) = next {
        let deadline = shared.env.now() + PAGE_TIME;
        let page = shared.scan_slot(topology, (service.index, id.partition, owner), from, deadline).await?;
        let merged = merge_into(shared, (service.index, id.slot), &page.entries, deadline).await;
        merged.map_err(|(_, failure)| failure)?;

        let bytes = bytes_of(&page.entries) as u64;
        shared.metrics.refilled_rows.increment(page.entries.len() as u64);
        shared.metrics.refilled_bytes.increment(bytes);
        shared.handoff.transfer_limit.take(&shared.env, bytes).await;
        is_whole &= page.is_whole && !page.has_just_lost;
        next = page.next;
    }
    Ok(is_whole)
}
