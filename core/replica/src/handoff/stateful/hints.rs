//! Hinted handoff for vnodes that own their state: delivers each hint to the current owner of its slot, and then removes it.

use super::PAGE_TIME;
use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
    request::stateful::merge_into,
    ring::Partition,
    store::{RangeQuery, RowKey},
    topology::Topology,
    vnode::{
        service::state_hints_table,
        stateful::{LaneOp, SlotId, StatefulService, decode_hint, holder, message::bytes_of},
    },
    worker_names,
};
use bytes::Bytes;
use rondel_proto::id::{NodeId, Position};
use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

const RETRY_AFTER: Duration = Duration::from_millis(500);
const BATCH_ROWS: usize = 512;
const BATCH_BYTES: usize = 256 << 10;

/// Reads a range of hints in batches.
struct HintScan<'a> {
    shared: &'a Shared,
    query: Option<RangeQuery>,
}

/// Counts the hints of earlier runs, before the node tells its peers whether it holds any.
pub async fn count(shared: &Shared, topology: &Topology) {
    for service in shared.master.stateful.iter().filter(|service| service.kind.is_replicated()) {
        let mut scan = HintScan::new(shared, service, Position(0)..=Position(u64::MAX));
        // A store that fails takes the node out of service.
        while let Ok(Some(rows)) = scan.next().await {
            for (at, _) in rows {
                let slot = at.key.first().copied().unwrap_or(0);
                service.board.hints.add(SlotId { partition: topology.partition(at.position), slot }, 1);
            }
        }
        publish(shared, topology, service);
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
    let mut scan = HintScan::new(shared, service, Partition::positions(id.partition));
    while let Some(mut hints) = scan.next().await? {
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

impl<'a> HintScan<'a> {
    fn new(shared: &'a Shared, service: &StatefulService, positions: RangeInclusive<Position>) -> Self {
        let query = RangeQuery {
            table: state_hints_table(shared.master.services[service.index].code),
            first: *positions.start(),
            last: *positions.end(),
            after: None,
            rows_max: BATCH_ROWS,
            bytes_max: BATCH_BYTES,
        };
        Self { shared, query: Some(query) }
    }

    async fn next(&mut self) -> Result<Option<Vec<(RowKey, Bytes)>>, Failure> {
        let Some(query) = self.query.take() else { return Ok(None) };
        let slice = self.shared.durable.range(query.clone()).await;
        let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;

        let after = slice.rows.last().map(|(at, _)| (at.position, at.key.clone())).or(query.after.clone());
        self.query = (!slice.end).then_some(RangeQuery { after, ..query });
        Ok(Some(slice.rows))
    }
}
