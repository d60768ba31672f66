//! Sends the values that a write has touched to the other replicas, or as hints to fallbacks [Dynamo §4.6].
//!
//! Merging is idempotent, so a value may be sent again after any failure. That goes on after the reply to the caller.

use crate::{
    dispatch::{Outgoing, Shared},
    quorum::{Ask, AskId, Tally, Verdict},
    reply::{Failure, FailureCode},
    request::{
        Plan, RequestError, causes,
        first_replica::{ASK_AGAIN, SlotOwner, owners_of},
    },
    ring::{ActiveList, Use},
    topology::Topology,
    vnode::stateful::message::{ReplicatedReply, StateEntry, StateRequest, bytes_of, decode},
};
use bytes::Bytes;
use futures_util::{
    StreamExt as _,
    future::{join, join_all},
    stream::FuturesUnordered,
};
use rondel_proto::{frame::Head, id::NodeId};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// How long an owner has to merge a write, and then each fallback to store its hint.
const COPY_TIME: Duration = Duration::from_secs(3);
/// The entries of one message. A single entry may be larger.
const MESSAGE_BYTES: usize = 1 << 20;

/// A write that its runner has, on its way to the other replicas.
struct Replication {
    shared: Arc<Shared>,
    plan: Plan,
    runner: SlotOwner,
    entries: Vec<StateEntry>,
    list: ActiveList,
}

struct Progress {
    tally: Tally,
    failures: Vec<(NodeId, Failure)>,
}

/// Returns the tally of a write, unless the nodes that are up can't meet its quorum.
pub(super) fn tally(shared: &Shared, plan: &Plan) -> Result<Tally, RequestError> {
    Tally::new(plan.quorum, &list_of(shared, &plan.topology, plan)).map_err(|unmet| {
        RequestError::unmet(
            unmet,
            causes::owners_down(shared, &plan.topology, plan.at.position, plan.quorum.n),
        )
    })
}

/// Replicates the entries in a write's reply, and returns the handler's reply once the quorum has them.
pub(super) async fn replicate(
    shared: &Arc<Shared>,
    plan: &Plan,
    mut tally: Tally,
    (runner, reply): (SlotOwner, Bytes),
) -> Result<Bytes, RequestError> {
    let ReplicatedReply { reply, mut entries } =
        decode(reply).map_err(|failure| RequestError::BadAnswer(failure.to_string()))?;
    entries.retain(|entry| entry.value.is_some());
    if entries.is_empty() {
        return Ok(reply.into());
    }

    // The write has run, so it goes to the other replicas even if its quorum has become impossible.
    let topology = shared.topology().unwrap_or_else(|| plan.topology.clone());
    let list = list_of(shared, &topology, plan);
    _ = tally.follow(&list);

    let (sender, mut progress) = watch::channel(Progress { tally, failures: Vec::new() });
    let plan = Plan { topology, ..plan.clone() };
    let replication = Replication { shared: shared.clone(), plan: plan.clone(), runner, entries, list };
    shared.env.spawn("replicate", shared.lifecycle.coordination.track(replication.run(sender)));

    let is_decided = |progress: &Progress| progress.tally.verdict() != Verdict::Waiting;
    let decided = async { progress.wait_for(is_decided).await.map(drop) };
    _ = shared.env.timeout_at(plan.deadline, decided).await;

    let Progress { tally, failures } = &*progress.borrow();
    match tally.verdict() {
        Verdict::Satisfied(_) => Ok(reply.into()),
        Verdict::Impossible(unmet) => {
            Err(RequestError::unmet(unmet, causes::named(&plan.topology, failures.clone())))
        }
        Verdict::Waiting => {
            Err(RequestError::Timeout { need: plan.quorum.need, have: tally.achieved().copies() })
        }
    }
}

fn list_of(shared: &Shared, topology: &Topology, plan: &Plan) -> ActiveList {
    let reach = shared.reach(shared.master.services[plan.service].code);
    let preferences = topology.preference_list(topology.partition(plan.at.position)).as_filled();
    match plan.quorum.strict {
        true => preferences.strict(plan.quorum.n.into(), Use::Read, |node| reach.up(node)),
        false => preferences.active(plan.quorum.n.into(), Use::Read, |node| reach.up(node)),
    }
}

impl Replication {
    /// Runs until each slot has the entries or a hint, or no node is left to try.
    async fn run(self, progress: watch::Sender<Progress>) {
        let mut pending = FuturesUnordered::new();
        let mut hinted = Vec::new();
        let mut finished: Option<(AskId, Result<(), Failure>)> = None;
        loop {
            let mut unsent = Vec::new();
            // A failure and its hedges are one change, or the caller would see an impossible quorum in between.
            progress.send_modify(|progress| {
                if let Some((id, outcome)) = finished.take() {
                    progress.record(id, outcome);
                }
                self.hedge(progress, &mut hinted);
                unsent.extend(progress.tally.unsent().map(|(id, ask)| (id, *ask)));
                unsent.iter().for_each(|(id, _)| progress.tally.sent(*id));
            });

            pending.extend(unsent.into_iter().map(|(id, ask)| self.send(id, ask)));
            finished = pending.next().await;
            if finished.is_none() {
                break;
            }
        }

        // A strict quorum counts no hints, but they bring the write to an owner as soon as it returns.
        let missed = if self.plan.quorum.strict { progress.borrow().tally.open_slots() } else { 0 };
        for slot in self.slots(missed & !(1 << self.runner.slot)) {
            _ = hint(&self.shared, (self.plan.service, slot), &self.entries, self.shared.me).await;
        }
    }

    /// Chooses a holder for the hint of each slot whose requests have failed: a fallback, and at last this node.
    fn hedge(&self, Progress { tally, failures }: &mut Progress, hinted: &mut Vec<(u8, NodeId)>) {
        let Self { shared, plan, list, .. } = self;
        let reach = shared.reach(shared.master.services[plan.service].code);
        let preferences = plan.topology.preference_list(list.partition());
        let failed = Vec::from_iter(failures.iter().map(|(node, _)| *node));
        // An owner that is merely slow gets no second copy on the network.
        let is_slow = |(_, failure): &(NodeId, Failure)| {
            matches!(failure.code, FailureCode::Expired | FailureCode::Overloaded)
        };

        for slot in self.slots(tally.lost_slots()) {
            let fallback = preferences.next_fallback(list, slot, &failed, |node| reach.up(node));
            let fallback = fallback.filter(|_| !failures.last().is_some_and(is_slow));
            let mut holders = fallback.into_iter().chain([shared.me]);
            if let Some(holder) = holders.find(|holder| !hinted.contains(&(slot, *holder))) {
                hinted.push((slot, holder));
                tally.hedge(slot, holder);
            }
        }
    }

    async fn send(&self, id: AskId, ask: Ask) -> (AskId, Result<(), Failure>) {
        let Self { shared, plan, runner, entries, .. } = self;
        let deadline = shared.env.now() + COPY_TIME;
        let written = if ask.node == runner.node { 1 << runner.slot } else { 0 };

        let merges = self
            .slots(ask.owned & !written)
            .map(|slot| merge_into(shared, (plan.service, slot), entries, deadline));
        let hints =
            self.slots(ask.stand_in).map(|slot| hint(shared, (plan.service, slot), entries, ask.node));
        let (merged, hinted) = join(join_all(merges), join_all(hints)).await;

        let merged = merged.into_iter().map(|merged| merged.map(drop).map_err(|(_, failure)| failure));
        (id, merged.chain(hinted).collect())
    }

    fn slots(&self, mask: u16) -> impl Iterator<Item = u8> + use<> {
        (0..self.plan.quorum.n).filter(move |slot| mask >> slot & 1 == 1)
    }
}

impl Progress {
    fn record(&mut self, id: AskId, outcome: Result<(), Failure>) {
        match outcome {
            Ok(()) => self.tally.acked(id),
            Err(failure) => {
                self.failures.push((self.tally.ask(id).node, failure));
                self.tally.failed(id);
            }
        }
    }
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

/// Returns how many of the first entries make one message.
fn message_len(entries: &[StateEntry]) -> usize {
    let mut bytes = 0;
    let fits = |entry: &&StateEntry| {
        bytes += bytes_of(std::slice::from_ref(entry));
        bytes <= MESSAGE_BYTES
    };
    entries.iter().take_while(fits).count().max(1)
}
