//! Hinted handoff for vnodes that own their state: delivers each hint to the current owner of its slot, and then removes it.

use super::PAGE_TIME;
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
    request::stateful::merge_into,
    store::Write,
    table_pages::TablePages,
    topology::Topology,
    vnode::{
        service::state_hints_table,
        stateful::{LaneOp, SlotId, StatefulService, decode_hint, holder, message::bytes_of},
    },
    worker_names,
};
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

const RETRY_AFTER: Duration = Duration::from_millis(500);
const BATCH_ROWS: usize = 512;
const BATCH_BYTES: usize = 256 << 10;

/// Counts the hints of earlier runs, before the node tells its peers whether it holds any.
pub async fn count(shared: &Shared, topology: &Topology) {
    for service in shared.master.stateful.iter().filter(|service| service.kind.is_replicated()) {
        let table = state_hints_table(shared.master.services[service.index].code);
        let mut pages = TablePages::all(table).with_page_size(BATCH_ROWS, BATCH_BYTES);
        // A store that fails takes the node out of service.
        while let Ok(Some(rows)) = pages.next_unpaced(&*shared.durable).await {
            for (at, _) in rows {
                let slot = at.key.first().copied().unwrap_or(0);
                service.board.hints.add(SlotId { partition: topology.partition(at.position), slot }, 1);
            }
        }
        publish(shared, topology, service);
    }
}

/// Tells the services with markers that the data directory is an older copy, and removes their hints. Those could bring back a
/// removed key, and their writes are also on the owner that has run them.
pub async fn discard_stale(shared: &Shared) {
    for service in shared.master.stateful.iter().filter(|service| service.kind.has_markers()) {
        service.board.is_stale.store(true, Ordering::Release);

        let table = state_hints_table(shared.master.services[service.index].code);
        let mut pages = TablePages::all(table).with_page_size(BATCH_ROWS, BATCH_BYTES);
        // A store that fails takes the node out of service.
        while let Ok(Some(rows)) = pages.next_unpaced(&*shared.durable).await {
            _ = shared.durable.apply(rows.into_iter().map(|(at, _)| Write { at, value: None }).collect());
        }
    }
}

/// Delivers the hints of one service for the lifetime of the node.
pub async fn run(shared: Arc<Shared>, service: usize) {
    let Some(service) = shared.master.stateful_service(service) else { return };
    loop {
        let Some(topology) = shared.topology() else { return };
        let counts = publish(&shared, &topology, service);
        if counts.is_empty() {
            service.board.hints.added.notified().await;
            continue;
        }

        let reach = shared.reach(shared.master.services[service.index].code);
        let mut has_delivered = false;
        for (id, count) in counts {
            if owner_of(&topology, id).is_some_and(|owner| !reach.up(owner)) {
                continue;
            }
            let worker = shared.env.worker(worker_names::VNODE_HINTS);
            let delivered = worker.run_pass(deliver(&shared, &topology, service, id)).await;
            if delivered.is_ok() {
                service.board.hints.delivered(id, count);
                has_delivered = true;
            }
        }

        if !has_delivered {
            shared.env.sleep(RETRY_AFTER).await;
        }
    }
}

/// Enters the counts into the node's ledger, from which health, gossip and safe stops read them.
fn publish(shared: &Shared, topology: &Topology, service: &StatefulService) -> BTreeMap<SlotId, u64> {
    let counts = service.board.hints.in_ring(topology.placement().bits);
    let mut by_node = BTreeMap::new();
    for (owner, count) in counts.iter().filter_map(|(id, count)| Some((owner_of(topology, *id)?, count))) {
        *by_node.entry(owner).or_default() += count;
    }

    if shared.handoff.hints.set_state_hints(service.index, by_node) {
        shared.peers.gossip_due.notify_one();
    }
    counts
}

fn owner_of(topology: &Topology, id: SlotId) -> Option<NodeId> {
    Some(holder(topology.slots(id.partition).slots.get(usize::from(id.slot))?).node)
}

async fn deliver(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: &StatefulService,
    id: SlotId,
) -> Result<(), Failure> {
    let table = state_hints_table(shared.master.services[service.index].code);
    let mut pages =
        TablePages::new(table, id.partition.positions().into_inner()).with_page_size(BATCH_ROWS, BATCH_BYTES);
    let store_failed = |error| Failure::because(FailureCode::StoreFailed, error);

    while let Some(mut hints) = pages.next_unpaced(&*shared.durable).await.map_err(store_failed)? {
        hints.retain(|(at, _)| at.key.first().copied().unwrap_or(0) == id.slot);
        let entries =
            Vec::from_iter(hints.iter().filter_map(|(at, hint)| decode_hint(&service.kind, at, hint)));
        if entries.len() < hints.len() {
            tracing::warn!(slot = %id, "dropping hints that are corrupt, or whose values have another type");
        }

        if owner_of(topology, id).is_some() {
            let merged =
                merge_into(shared, (service.index, id.slot), &entries, shared.env.now() + PAGE_TIME).await;
            merged.map_err(|(_, failure)| failure)?;
        }
        service.run(id.partition, LaneOp::ForgetHints(hints)).await?;
        shared.handoff.transfer_limit.take(&shared.env, bytes_of(&entries) as u64).await;
    }
    Ok(())
}
