//! The read quorum of a command: brings one replica what a quorum has of the keys that the command reads.
//!
//! The coordinator asks R owners for the hash of those keys. If the hashes differ, it pulls into the best owner, where
//! the command then runs, and repairs the others in the background.

use super::pull::{NodeFailure, PullPurpose, ReplicaSet};
use crate::{
    env::Priority,
    overload::weight_of,
    reply::FailureCode,
    request::{
        RequestError, Requirement, causes,
        first_replica::{ASK_AGAIN, Command, SlotOwner, may_lack_writes},
    },
    topology::Topology,
    vnode::{ReadSet, stateful::message::KeyRange},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use std::{sync::Arc, time::Duration};

/// How long a command waits for further owners, once enough have answered.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Responses {
    /// The owners that have answered, best first, each with the sum of its digests.
    sums: Vec<(SlotOwner, u64)>,
    failures: Vec<NodeFailure>,
}

/// Returns the slots whose vnodes now have all that R owners had.
///
/// Those that answer suffice for a sloppy read, but not for a write that declares its reads: it would acknowledge a removal of
/// what it has not seen.
pub(super) async fn reconcile(command: &Command<'_>) -> Result<u16, RequestError> {
    let Command { shared, plan, kind, .. } = *command;
    let needs_quorum = plan.quorum.strict || kind.is_write && kind.reads.is_some();
    let least = if needs_quorum { plan.quorum.need } else { plan.quorum.owners.max(1) };
    let range = match kind.reads {
        Some(ReadSet::Key) if !kind.is_for_partition => KeyRange::of_key(&plan.at.key),
        Some(ReadSet::PrefixOf(prefix_of)) => KeyRange::of_prefix(&prefix_of(&plan.at.key)),
        _ => KeyRange::of_prefix(&plan.at.key),
    };
    let reconnected_by = plan.deadline.min(shared.env.now() + PATIENCE);
    let mut topology = plan.topology.clone();
    let mut slots = u16::MAX;
    loop {
        let replicas = ReplicaSet {
            shared,
            topology: &topology,
            service: plan.service,
            position: plan.at.position,
            purpose: PullPurpose::Command(plan.deadline),
        };
        let owners = command.owners(&topology, slots)?;
        let Responses { sums, failures } = ask_owners(command, replicas, &owners, &range, least).await;
        let have = u8::try_from(sums.len()).unwrap_or(u8::MAX);

        if have < plan.quorum.need
            && let Some(newer) = follow(command, &topology, &failures).await
        {
            topology = newer;
            continue;
        }
        // A node that resumes after a pause finds its connections closed, although the other owners are up.
        let is_reconnecting = failures.iter().any(|(_, failure)| failure.code == FailureCode::Disconnected);
        if have < plan.quorum.need && is_reconnecting && shared.env.now() + 2 * ASK_AGAIN < reconnected_by {
            shared.env.sleep(ASK_AGAIN).await;
            continue;
        }
        if have < least {
            let is_soon_ready = failures.iter().any(|(_, failure)| failure.code == FailureCode::NotReady);
            if !is_soon_ready || shared.env.now() + 2 * ASK_AGAIN >= plan.deadline {
                let failures = causes::named(&topology, failures);
                return Err(RequestError::Unmet {
                    requirement: Requirement::Need,
                    need: least,
                    have,
                    failures,
                });
            }
            shared.env.sleep(ASK_AGAIN).await;
            continue;
        }

        let failed = match converge(command, replicas, &topology, &sums, &range).await {
            Ok(slots) => return Ok(slots),
            Err(failed) => [failed],
        };
        if let Some(newer) = follow(command, &topology, &failed).await {
            topology = newer;
            continue;
        }

        // The other owners may be a quorum too.
        let [(node, failure)] = failed;
        let before = slots;
        slots &= !mask_of(owners.iter().filter(|owner| owner.node == node));
        if slots == before || mask_of(&owners) & slots == 0 || shared.env.now() >= plan.deadline {
            return Err(RequestError::of(failure));
        }
    }
}

async fn ask_owners(
    command: &Command<'_>,
    replicas: ReplicaSet<'_>,
    owners: &[SlotOwner],
    range: &KeyRange,
    least: u8,
) -> Responses {
    let Command { shared, plan, kind, .. } = *command;
    let reach = shared.reach(shared.master.services[plan.service].code);
    // While hints are on their way, an acknowledged write may be on one owner only.
    let is_any_behind = owners.iter().any(|owner| may_lack_writes(&reach, owner.node));
    let wanted = if is_any_behind { owners.len() } else { plan.quorum.need.into() };

    let ask = |owner: SlotOwner| async move { (owner, replicas.sum(owner, range).await) };
    let mut pending = FuturesUnordered::from_iter(owners.iter().copied().map(ask));

    let mut responses = Responses::default();
    let mut until = plan.deadline;
    // In a healthy cluster, the first owner runs all writes.
    let mut awaits_first = kind.is_write;
    let mut unanswered = owners.to_vec();
    while responses.sums.len() < wanted || awaits_first {
        let next = shared.env.timeout_at(until, pending.next());
        // Beyond the quorum, an owner is worth waiting for only while it answers probes.
        let has_quorum = responses.sums.len() >= plan.quorum.need.max(least).into();
        let next = match unanswered.first() {
            Some(awaited) if has_quorum => shared.unless_silent(awaited.node, plan.service, next).await,
            _ => Some(next.await),
        };
        let Some(Ok(Some((owner, sum)))) = next else { break };

        unanswered.retain(|other| *other != owner);
        awaits_first &= owners.first() != Some(&owner);
        match sum {
            Ok(sum) => responses.sums.push((owner, sum)),
            Err(failure) => responses.failures.push(failure),
        }
        if responses.sums.len() >= least.into() {
            until = until.min(shared.env.now() + PATIENCE);
        }
    }

    responses.sums.sort_by_key(|(owner, _)| owners.iter().position(|other| other == owner));
    responses
}

/// Brings the best owner what the others have. Returns the slots that have everything.
async fn converge(
    command: &Command<'_>,
    replicas: ReplicaSet<'_>,
    topology: &Arc<Topology>,
    sums: &[(SlotOwner, u64)],
    range: &KeyRange,
) -> Result<u16, NodeFailure> {
    let (best, held) = sums[0];
    let differing = Vec::from_iter(sums.iter().filter(|(_, sum)| *sum != held).map(|(owner, _)| *owner));
    if differing.is_empty() {
        return Ok(mask_of(sums.iter().map(|(owner, _)| owner)));
    }

    for source in &differing {
        replicas.pull(best, *source, range.clone()).await?;
    }
    for target in differing {
        repair(command, topology, (target, best), range.clone());
    }
    Ok(1 << best.slot)
}

/// Starts a read repair, if the node can afford one.
fn repair(
    command: &Command<'_>,
    topology: &Arc<Topology>,
    (target, source): (SlotOwner, SlotOwner),
    range: KeyRange,
) {
    let Command { shared, plan, .. } = *command;
    let weight = weight_of(0);
    if !shared.affords(&shared.overload.read_repairs, weight, Priority::High) {
        return;
    }

    let shared = shared.clone();
    let topology = topology.clone();
    let service = plan.service;
    let position = plan.at.position;
    shared.env.clone().spawn("read-repair", async move {
        let purpose = PullPurpose::Command(shared.env.now() + PATIENCE);
        let replicas = ReplicaSet { shared: &shared, topology: &topology, service, position, purpose };
        if let Ok(pulled) = replicas.pull(target, source, range).await {
            shared.metrics.read_repairs.increment((pulled > 0).into());
            shared.overload.read_repairs.refund(weight);
        }
    });
}

/// Returns the newer topology that one of the failures has named.
async fn follow(command: &Command<'_>, known: &Topology, failures: &[NodeFailure]) -> Option<Arc<Topology>> {
    let Command { shared, plan, .. } = *command;
    for (node, failure) in failures {
        if let Some(newer) = shared.follow(known, plan.at.position, *node, failure, plan.deadline).await {
            return Some(newer);
        }
    }
    None
}

fn mask_of<'a>(owners: impl IntoIterator<Item = &'a SlotOwner>) -> u16 {
    owners.into_iter().fold(0, |slots, owner| slots | 1 << owner.slot)
}
