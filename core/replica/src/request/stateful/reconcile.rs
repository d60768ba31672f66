//! The quorum of a read: merges the replicas' values of a key, and repairs those that differ.

use super::replicate::merge_into;
use crate::{
    dispatch::Outgoing,
    env::Priority,
    overload::weight_of,
    reply::{Failure, FailureCode},
    request::{
        RequestError, Requirement,
        first_replica::{ASK_AGAIN, Command, SlotOwner, may_lack_writes},
    },
    topology::Topology,
    vnode::stateful::message::{StateEntry, StateRequest, decode},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rondel_proto::id::NodeId;
use std::time::Duration;

/// How long a sloppy read waits for further owners, once one has answered.
const PATIENCE: Duration = Duration::from_secs(1);

type Value = Option<Vec<u8>>;

#[derive(Default)]
struct Responses {
    values: Vec<(SlotOwner, Value)>,
    failures: Vec<(NodeId, Failure)>,
}

/// Returns the slots whose vnodes now have all that a quorum has of the command's key.
pub(super) async fn reconcile(command: &Command<'_>) -> Result<u16, RequestError> {
    let Command { shared, plan, .. } = *command;
    let values = read_quorum(command).await?;
    let of = &shared.master.services[plan.service];
    let merge = of.stateful.as_ref().and_then(|state| state.merge).expect("the service has replicas");

    let mut merged: Value = None;
    for value in values.iter().filter_map(|(_, value)| value.as_ref()) {
        let held = merged.get_or_insert_with(|| value.clone());
        if held != value {
            let both = shared.env.callback(of.name, "merge").call(|| merge(held, value));
            let both = both.map_err(|panic| RequestError::Refused(panic.to_string()))?;
            *held = both.map_err(|bad| RequestError::BadAnswer(bad.to_string()))?.into();
        }
    }

    let (current, mut stale): (Vec<_>, Vec<_>) = values.into_iter().partition(|(_, value)| *value == merged);
    let mut slots = current.iter().fold(0, |slots, (owner, _)| slots | 1 << owner.slot);
    let weight = weight_of(merged.as_ref().map_or(0, Vec::len));
    let entry = [StateEntry { position: plan.at.position, key: plan.at.key.to_vec(), value: merged }];

    if slots == 0 {
        let (owner, _) = stale.swap_remove(0);
        let repaired = merge_into(shared, (plan.service, owner.slot), &entry, plan.deadline).await;
        repaired.map_err(|(_, failure)| RequestError::of(failure))?;
        slots = 1 << owner.slot;
    }
    for (owner, _) in stale {
        if !shared.affords(&shared.overload.read_repairs, weight, Priority::High) {
            break;
        }
        let shared = shared.clone();
        let entry = entry.clone();
        let slot = (plan.service, owner.slot);
        shared.env.clone().spawn("read-repair", async move {
            if merge_into(&shared, slot, &entry, shared.env.now() + PATIENCE).await.is_ok() {
                shared.metrics.read_repairs.increment(1);
                shared.overload.read_repairs.refund(weight);
            }
        });
    }
    Ok(slots)
}

/// Returns the values of R owners. Unless the quorum is strict, those that answer suffice.
async fn read_quorum(command: &Command<'_>) -> Result<Vec<(SlotOwner, Value)>, RequestError> {
    let Command { shared, plan, .. } = *command;
    let least = if plan.quorum.strict { plan.quorum.need } else { plan.quorum.owners.max(1) };
    let mut topology = plan.topology.clone();
    loop {
        let Responses { values, failures } = ask_owners(command, &topology, least).await?;
        let have = u8::try_from(values.len()).unwrap_or(u8::MAX);
        if have >= plan.quorum.need {
            return Ok(values);
        }

        let mut newer = None;
        for (node, failure) in &failures {
            newer = newer.or(shared.follow(&topology, plan.at.position, *node, failure, plan.deadline).await);
        }
        if let Some(newer) = newer {
            topology = newer;
            continue;
        }
        if have >= least {
            return Ok(values);
        }

        let is_soon_ready = failures.iter().any(|(_, failure)| failure.code == FailureCode::NotReady);
        if !is_soon_ready || shared.env.now() + 2 * ASK_AGAIN >= plan.deadline {
            let failures = crate::request::causes::named(&topology, failures);
            return Err(RequestError::Unmet { requirement: Requirement::Need, need: least, have, failures });
        }
        shared.env.sleep(ASK_AGAIN).await;
    }
}

async fn ask_owners(
    command: &Command<'_>,
    topology: &Topology,
    least: u8,
) -> Result<Responses, RequestError> {
    let Command { shared, plan, .. } = *command;
    let owners = command.owners(topology, u16::MAX)?;
    let reach = shared.reach(shared.master.services[plan.service].code);
    // While hints are on their way, an acknowledged write may be on one owner only.
    let is_any_behind = owners.iter().any(|owner| may_lack_writes(&reach, owner.node));
    let wanted = if is_any_behind { owners.len() } else { plan.quorum.need.into() };

    let ask = |owner: SlotOwner| {
        let slot = (plan.service, plan.at.position, owner.slot);
        let request = shared.state_request(topology, slot, &StateRequest::Get, plan.deadline);
        let reply = shared.ask(owner.node, plan.service, Outgoing { key: plan.at.key.clone(), ..request });
        async move { (owner, reply.await.and_then(decode::<Value>)) }
    };
    let mut pending = FuturesUnordered::from_iter(owners.into_iter().map(ask));

    let mut responses = Responses::default();
    let mut until = plan.deadline;
    while responses.values.len() < wanted
        && let Ok(Some((owner, value))) = shared.env.timeout_at(until, pending.next()).await
    {
        match value {
            Ok(value) => responses.values.push((owner, value)),
            Err(failure) => responses.failures.push((owner.node, failure)),
        }
        if responses.values.len() >= least.into() {
            until = until.min(shared.env.now() + PATIENCE);
        }
    }
    Ok(responses)
}
