//! Lowering a key's replication factor, and removing its surplus replicas.
//!
//! Every row records its N. All owners record the smaller N together. Those that no longer have a slot for the key then
//! hand off and remove their row like any stray replica (`handoff::hinted::strays`).
//!
//! No request may still look for a surplus replica. So the move must have ended, and all members must have been up for twice
//! the longest deadline.

use super::Plan;
use crate::{
    dispatch::{Outgoing, Shared},
    reply::Outcome,
    ring::{Occupant, REPLICAS_MAX},
    vnode::{
        Digest, StalenessReport,
        fetch::{self, ABSENT, DIGEST},
        master::{core_message, lower_body},
    },
};
use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use rondel_proto::{
    boxed,
    frame::{Head, flags},
};
use std::sync::Arc;

/// Lowers N to that of `plan`. Returns `false` if an owner can't report its item now, or a remaining one lacks it.
#[boxed]
pub(super) async fn keep(shared: &Arc<Shared>, plan: &Plan, service: usize) -> bool {
    let topology = &plan.topology;
    let slots = topology.slots(topology.partition(plan.at.position));
    if !slots.is_stable() {
        return false;
    }
    let mut owners: Vec<Occupant> = slots.owners(REPLICAS_MAX).collect();
    owners.sort_unstable();
    owners.dedup();
    let asker = &Asker { shared, plan, service };
    let asked = owners.into_iter().map(async |owner| {
        let owned = slots.written_slots(owner, REPLICAS_MAX);
        let held = asker.ask(owner, owned, core_message::FETCH, Bytes::new()).await;
        Some((owner, owned, held_of(held.ok()?)?))
    });
    let Some(held) = join_all(asked).await.into_iter().collect::<Option<Vec<_>>>() else { return false };
    if held.iter().all(|(_, _, held)| held.is_none()) {
        return true;
    }
    let stays = |owned: u16| owned.trailing_zeros() < u32::from(plan.quorum.n);
    if held.iter().any(|(_, owned, held)| held.is_none() && stays(*owned)) {
        return false;
    }

    // Lower the remaining owners first, or they would take the greater N back from another owner.
    for is_kept in [true, false] {
        let owners = held.iter().filter(|(_, owned, _)| stays(*owned) == is_kept);
        let holders = owners.filter_map(|(owner, owned, held)| Some((*owner, *owned, (*held)?)));
        let lowered = holders.map(async |(owner, owned, digest)| {
            let answer =
                asker.ask(owner, owned, core_message::LOWER, lower_body(plan.quorum.n, digest)).await;
            // A busy key changes all the time on the remaining owners, and each write records the smaller N.
            answer.is_ok_and(|answer| is_kept || answer.first() == Some(&1))
        });
        if !join_all(lowered).await.into_iter().all(|is_lowered| is_lowered) {
            return false;
        }
    }
    true
}

/// Decodes an owner's digest. The outer `None` means that the owner can't be sure of what it holds.
fn held_of(mut answer: Bytes) -> Option<Option<Digest>> {
    let lack = fetch::take_lack(&mut answer).ok()?;
    match answer.try_get_u8().ok()? {
        _ if lack != StalenessReport::default() => None,
        ABSENT => Some(None),
        DIGEST => Some(Some(Digest(answer.try_get_u64_le().ok()?))),
        _ => None,
    }
}

struct Asker<'a> {
    shared: &'a Arc<Shared>,
    plan: &'a Plan,
    service: usize,
}

impl Asker<'_> {
    async fn ask(&self, owner: Occupant, slots: u16, message: u16, body: Bytes) -> Outcome {
        let Self { shared, plan, service } = self;
        let head = Head {
            flags: flags::DIGEST | flags::HEEDFUL,
            slots,
            ver: plan.topology.ver(plan.topology.partition(plan.at.position)),
            position: plan.at.position,
            ..shared.head(*service, message)
        };
        let outgoing = Outgoing { head, key: plan.at.key.clone(), body, deadline: plan.deadline };
        shared.ask(owner.node, *service, outgoing).await
    }
}
