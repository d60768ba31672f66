//! Handoff for vnodes that own their state: the target's side of a move.
//!
//! [`refill`] copies the other replicas into one that has lost its state, and [`hints`] delivers the writes that one has missed.

pub mod hints;
pub mod refill;

use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
    ring::{Partition, Phase},
    topology::Topology,
    vnode::stateful::{
        LaneOp, SlotCondition, SlotId, StatefulService,
        message::{CopyCursor, CopyPage, StateRequest, bytes_of, decode},
    },
};
use std::{sync::Arc, time::Duration};

/// The timeout for one page.
const PAGE_TIME: Duration = Duration::from_secs(30);

/// Fetches the state of a slot's vnodes from its owner, which is left sealed. A slot that is being filled only gets its records.
pub(super) async fn fetch_slot(
    shared: &Arc<Shared>,
    topology: &Topology,
    partition: Partition,
    slot: u8,
) -> Result<(), Failure> {
    if let Some(lacking) = lacking_service(shared, topology) {
        return Err(lacking);
    }
    let id = SlotId { partition, slot };
    let is_listed = |service: &&StatefulService| {
        slot < service.kind.n && topology.lists_stateful(shared.master.services[service.index].name)
    };
    let services = Vec::from_iter(shared.master.stateful.iter().filter(is_listed));

    if topology.slots(partition).slots[usize::from(slot)].phase == Phase::Fill {
        // Without its record, a settled slot would start as new, and its vnode would hear of no loss.
        for service in services {
            service.run(partition, LaneOp::Wake).await?;
        }
        return Ok(());
    }

    // No service is sealed while another still has much to copy.
    for may_seal in [false, true] {
        for service in &services {
            pull(shared, topology, service, id, may_seal).await?;
        }
    }
    Ok(())
}

/// Returns why this node can't take slots, if it lacks a service that has state in them.
pub(super) fn lacking_service(shared: &Shared, topology: &Topology) -> Option<Failure> {
    let is_known =
        |name: &&str| shared.master.services.iter().any(|of| of.name == *name && of.stateful.is_some());
    let name = topology.stateful_services().map(|(name, _)| name).find(|name| !is_known(name))?;

    let remedy = "start a program that has it, or drop it with `cluster forget-vnodes`";
    Some(Failure::because(
        FailureCode::Unsupported,
        format_args!("this node lacks the vnodes of `{name}`: {remedy}"),
    ))
}

/// Whether the source of a move should abort it, because a seal has lasted too long or the target would drop the state.
pub(super) fn should_abort(shared: &Shared, topology: &Topology, id: SlotId) -> bool {
    let target = topology.slots(id.partition).slots[usize::from(id.slot)].destined().node;
    shared.master.stateful.iter().any(|service| {
        let of = &shared.master.services[service.index];
        let condition = service.board.conditions().get(&id).cloned();
        matches!(condition, Some(SlotCondition::Sealed(until)) if until <= shared.env.now())
            || condition.is_some() && shared.reach(of.code).lacks_service(target)
    })
}

/// Pulls pages until the copy has caught up, or with `may_seal` until it is complete.
async fn pull(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: &StatefulService,
    id: SlotId,
    may_seal: bool,
) -> Result<(), Failure> {
    let ver = topology.ver(id.partition);
    let source = topology.slots(id.partition).slots[usize::from(id.slot)].owner.node;
    loop {
        let next: Option<CopyCursor> = decode(service.run(id.partition, LaneOp::Arrive(id, ver)).await?)?;
        let Some(at) = next else { return Ok(()) };

        let slot = (service.index, id.partition.first(), id.slot);
        let deadline = shared.env.now() + PAGE_TIME;
        let request = shared.state_request(topology, slot, &StateRequest::Pull { at, may_seal }, deadline);
        let page: Option<CopyPage> = match shared.ask_bulk(source, service.index, request).await {
            Err(failure) if failure.code == FailureCode::Forgotten => {
                service.run(id.partition, LaneOp::DiscardCopy(id)).await?;
                continue;
            }
            page => decode(page?)?,
        };

        let entries = page.as_ref().map_or(&[][..], |page| &page.entries);
        let bytes = bytes_of(entries) as u64;
        count(shared, id, entries.len() as u64, bytes);
        let is_sealed = page.as_ref().is_some_and(|page| page.sealed_at == Some(ver));
        let is_last = is_sealed || page.as_ref().is_none_or(|page| page.is_caught_up && !may_seal);
        service.run(id.partition, LaneOp::Import(id, ver, page)).await?;

        if is_last {
            // Commands wait during a seal, and the keys that it must cover grow during a pause before it.
            shared.handoff.transfer_limit.charge(&shared.env, bytes);
            return Ok(());
        }
        shared.handoff.transfer_limit.take(&shared.env, bytes).await;
    }
}

fn count(shared: &Shared, id: SlotId, entries: u64, bytes: u64) {
    shared.metrics.moved_rows.increment(entries);
    shared.metrics.moved_bytes.increment(bytes);
    shared.handoff.incoming_slots.change((id.partition.index(), id.slot), |arrival| {
        arrival.rows += entries;
        arrival.bytes += bytes;
    });
}
