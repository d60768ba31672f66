//! Refills the rows that a node keeps in memory after its restart, from the other owners.
//!
//! Until it has scanned the owners that are up, its memory is a lost range, so no read trusts a missing row. Until it has
//! scanned all of them, it does not count as a replica for a safe stop.

use super::transfer::{Transfer, TransferKind};
use crate::{
    anti_entropy::compare::{Part, Source},
    dispatch::Shared,
    reply::{Failure, FailureCode},
    ring::{Occupant, Partition, REPLICAS_MAX},
    topology::Topology,
    vnode::Storage,
    worker_names,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A service, a partition and another owner of it.
type Scan = (usize, Partition, Occupant);

pub async fn refill(shared: Arc<Shared>) {
    let mut scanned = BTreeSet::new();
    while let Some(topology) = shared.topology() {
        let mut outcome = Ok(());
        let mut is_any_down = false;
        for scan in scans(&shared, &topology) {
            let (service, _, owner) = scan;
            let reach = shared.reach(shared.master.services[service].code);
            if scanned.contains(&scan) || reach.lacks_service(owner.node) {
                continue;
            }
            if !reach.up(owner.node) {
                is_any_down = true;
                continue;
            }

            match shared.env.worker(worker_names::MEMORY_REFILL).watch(fetch(&shared, &topology, scan)).await
            {
                Ok(()) => _ = scanned.insert(scan),
                Err(failure) => outcome = Err(failure),
            }
        }

        shared.env.worker(worker_names::MEMORY_REFILL).report(&outcome);
        if outcome.is_ok() && shared.memory.has_gaps() {
            _ = shared.memory.fill(shared.memory.gaps()).await;
            shared.peers.gossip_due.notify_one();
        }
        if outcome.is_ok() && !is_any_down {
            return shared.handoff.lacks_memory_rows.store(false, Relaxed);
        }
        shared.env.sleep(if shared.memory.has_gaps() { RETRY_AFTER } else { 5 * RETRY_AFTER }).await;
    }
}

fn scans(shared: &Shared, topology: &Topology) -> BTreeSet<Scan> {
    let mut services = shared.master.mergeable(topology);
    services.retain(|service| shared.master.services[*service].storage == Storage::Memory);

    let mut scans = BTreeSet::new();
    for (partition, slots) in
        topology.placement().iter().filter(|(partition, _)| topology.my_slots(*partition) != 0)
    {
        let others =
            slots.slots.iter().filter_map(|slot| slot.read_node()).filter(|owner| *owner != topology.me());
        scans.extend(
            others.flat_map(|owner| services.iter().map(move |service| (*service, partition, owner))),
        );
    }
    scans
}

async fn fetch(
    shared: &Arc<Shared>,
    topology: &Topology,
    (service, partition, owner): Scan,
) -> Result<(), Failure> {
    let own_slots = topology.my_slots(partition);
    let slots = topology.slots(partition).written_slots(owner, REPLICAS_MAX);
    let transfer = Transfer {
        shared,
        topology,
        from: Source { node: owner.node, slots },
        part: Part { service, partition, slot: u8::try_from(own_slots.trailing_zeros()).unwrap_or(0) },
        first: partition.first(),
        last: partition.last(),
        own_slots,
        why: TransferKind::Refill,
    };
    match transfer.run().await {
        // Release 0.1.5 sends its rows in memory only to a comparison.
        Err(failure) if failure.code == FailureCode::BadRequest => {
            Transfer { why: TransferKind::Exchange, ..transfer }.run().await.map(drop)
        }
        fetched => fetched.map(drop),
    }
}
