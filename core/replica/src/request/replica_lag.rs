//! Replica lag tracking: which owners lack acknowledged writes that are still in flight or stored as hints.
//!
//! A quorum acknowledges a write before every owner has it. Before a coverage query relies on a single owner, it asks
//! every member that may coordinate or hold such writes which owners they have not reached. An owner that no member
//! names has every write that was acknowledged before the query.
//!
//! A member also names itself while it is possibly stale or uncompared, since the strict writes that it has missed left no
//! hints.

use super::{
    ask,
    holders::{Holders, check_versions, encode_versions},
};
use crate::{
    dispatch::{Arc256, Shared, arc_of},
    reply::{Failure, FailureCode, Outcome},
    ring::{Arcs, Partition},
    topology::Topology,
    vnode::master::core_message,
};
use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use rondel_proto::{Msg, Wire, boxed, id::NodeId, wire};
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

/// The timeout for a member's report. After a timeout, one owner is not enough.
const ANSWER_MAX: Duration = Duration::from_millis(250);

/// How long a write still counts as in flight after a hint has replaced it. The fallback may have reported before it
/// had the hint, and the coordinator afterwards.
pub(super) const HINT_UNKNOWN_MAX: Duration = ANSWER_MAX.saturating_mul(2);

/// The owners that lack writes, with the affected ring ranges.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct Lacking(BTreeMap<NodeId, Vec<Arc256>>);

impl Lacking {
    /// Returns whether `owner` may lack writes in the partition.
    pub(super) fn has(&self, owner: NodeId, of: Partition) -> bool {
        let arcs = arc_of(of.first())..=arc_of(of.last());
        self.0.get(&owner).is_some_and(|lacks| lacks.iter().any(|arc| arcs.contains(arc)))
    }
}

/// For this long after a restart, the node assumes that any owner may lack the writes that it had in flight. By then
/// the other owners know that themselves: see [`has_ended`](crate::vnode::MissedWrites::has_ended).
const UNKNOWN_AFTER_START: Duration = Duration::from_secs(10);

/// Returns the owners that lack this node's writes or have hints here, including this node where it may be stale. A
/// lost range may have held hints for any owner.
fn lacking(shared: &Shared, topology: &Topology) -> Lacking {
    let mut owners: BTreeMap<NodeId, Vec<Arc256>> = BTreeMap::new();
    for (owner, arc) in shared.requests.late_writes.all() {
        owners.entry(owner).or_default().push(arc);
    }
    for (owner, kept) in shared.handoff.hints.arcs_by_node(topology) {
        owners.entry(owner).or_default().extend(kept.iter());
    }
    let missed = &shared.handoff.missed_writes;
    owners.entry(shared.me).or_default().extend(missed.incomplete(shared.env.now()).iter());
    let gaps = shared.durable.gaps();
    let mut forgotten: Vec<Arcs> = gaps.iter().map(|gap| Arcs::between(gap.first, gap.last)).collect();
    if missed.has_started_anew_within(UNKNOWN_AFTER_START, shared.env.now()) {
        forgotten.push(Arcs::ALL);
    }
    for owner in topology.members.keys().filter(|_| !forgotten.is_empty()) {
        owners.entry(*owner).or_default().extend(forgotten.iter().flat_map(|arcs| arcs.iter()));
    }
    Lacking(owners)
}

/// Replies unless the requester has a later epoch: a member that has left since may have held hints.
pub fn serve(shared: &Shared, topology: &Topology, mut body: Bytes) -> Outcome {
    if body.try_get_u64_le().is_ok_and(|epoch| epoch > topology.epoch.0) {
        return Err(Failure::because(FailureCode::NotReady, "this node does not know the members yet"));
    }
    check_versions(topology, body)?;
    Ok(lacking(shared, topology).encode())
}

/// Returns whether `node` confirms that it knows no newer version of these partitions than `topology` has.
pub(super) async fn confirms_versions(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    node: NodeId,
    partitions: &[Partition],
    until: Instant,
) -> bool {
    let versions = encode_versions(topology, partitions);
    if node == shared.me {
        return shared.topology().is_some_and(|now| check_versions(&now, versions).is_ok());
    }

    // With epoch 0, a node that is behind answers too.
    let body = Bytes::from([&0_u64.to_le_bytes()[..], &versions[..]].concat());
    ask(shared, service, node, core_message::LATE, body, until).await.is_ok()
}

/// Collects the reports of `holders`. Returns `None` unless all of them respond.
#[boxed]
pub(super) async fn ask_all(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: usize,
    holders: &Holders,
) -> Option<Lacking> {
    let until = shared.env.now() + ANSWER_MAX;
    let others = holders.nodes.iter().filter(|node| **node != shared.me);
    let body = &Bytes::from([&topology.epoch.0.to_le_bytes()[..], &holders.versions[..]].concat());
    let answers = join_all(others.map(|node| async move {
        let answer = ask(shared, service, *node, core_message::LATE, body.clone(), until);
        let answer = shared.unless_silent(*node, service, answer).await;
        let answer = answer.ok_or_else(|| Failure::new(FailureCode::Unreachable))??;
        let answer = Msg::<Lacking>::from_bytes(answer);
        answer.map(|answer| answer.to_owned()).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))
    }));
    let mut all = lacking(shared, topology);
    for answer in answers.await {
        for (owner, arcs) in answer.ok()?.0 {
            all.0.entry(owner).or_default().extend(arcs);
        }
    }
    Some(all)
}
