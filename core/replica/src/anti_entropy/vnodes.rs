//! Anti-entropy for vnodes that own their state: each replica pulls what the others have.
//!
//! Each service has a worker of its own, since hashing a large state for the first time must not delay the repair of rows.

use crate::{
    dispatch::Shared,
    reply::{Failure, FailureCode},
    request::{
        first_replica::{SlotOwner, owners_of},
        stateful::pull::{NodeFailure, PullPurpose, ReplicaSet},
    },
    ring::{Arcs, Partition},
    topology::Topology,
    vnode::stateful::{StatefulService, message::KeyRange},
    worker_names,
};
use futures_util::FutureExt as _;
use rondel_proto::id::NodeId;
use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

/// How soon the comparisons that a round could not complete are tried again.
const RETRY_AFTER: Duration = Duration::from_secs(2);

type Pairs = BTreeSet<(NodeId, Partition)>;

/// Compares the replicas of one service at each round of anti-entropy, for the lifetime of the node.
pub async fn run(shared: Arc<Shared>, service: usize) {
    let Some(service) = shared.master.stateful_service(service) else { return };
    let mut left = Pairs::new();
    loop {
        let due = service.board.comparison_due.notified();
        let is_retry = match left.is_empty() {
            true => due.map(|()| false).await,
            false => shared.env.timeout(RETRY_AFTER, due).await.is_err(),
        };

        let Some(topology) = shared.topology() else { return };
        let all = pairs(&shared, &topology, service);
        left = if is_retry { &left & &all } else { all };
        let round = round(&shared, &topology, service, &mut left);
        _ = shared.env.worker(worker_names::VNODE_REPAIR).run_pass(round).await;
    }
}

/// Starts a round of each service, and returns the comparisons with other nodes on which it will report.
pub(super) fn start_rounds(shared: &Shared, topology: &Topology) -> Vec<(usize, Partition, NodeId)> {
    let mut comparisons = Vec::new();
    for service in &shared.master.stateful {
        service.board.comparison_due.notify_one();
        let remote = pairs(shared, topology, service).into_iter().filter(|(node, _)| *node != shared.me);
        comparisons.extend(remote.map(|(node, partition)| (service.index, partition, node)));
    }
    comparisons
}

/// Returns the ranges in which a replica of this node may lack what the owners that are up had at `since`.
pub(super) fn uncompared_since(shared: &Shared, topology: &Topology, since: Instant) -> Arcs {
    let mut ranges = Arcs::NONE;
    for service in &shared.master.stateful {
        let comparisons = shared.anti_entropy.comparisons.all();
        let reach = shared.reach(shared.master.services[service.index].code);
        for (node, partition) in pairs(shared, topology, service) {
            let comparison = comparisons.get(&(service.index, partition, node));
            if node != shared.me && reach.up(node) && comparison.is_none_or(|it| it.complete_at < Some(since))
            {
                ranges.add(Arcs::of(partition));
            }
        }
    }
    ranges
}

/// Returns each node with which this one shares replicas of a stable partition. That is this node too, if it has two.
fn pairs(shared: &Shared, topology: &Topology, service: &StatefulService) -> Pairs {
    let mut pairs = Pairs::new();
    if !service.kind.is_replicated() || !topology.lists_stateful(shared.master.services[service.index].name) {
        return pairs;
    }

    for (partition, _) in topology.placement().iter().filter(|(_, slots)| slots.is_stable()) {
        let owners = owners_of(topology, partition.first(), service.kind.n);
        if let Some(own) = owners.clone().find(|owner| owner.node == shared.me) {
            pairs.extend(owners.filter(|owner| *owner != own).map(|owner| (owner.node, partition)));
        }
    }
    pairs
}

/// Removes from `left` the pairs that it has compared, and those whose node is down.
async fn round(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: &StatefulService,
    left: &mut Pairs,
) -> Result<(), String> {
    let of = &shared.master.services[service.index];
    let mut outcome = Ok(());
    // Hints are about to bring what these nodes have missed.
    let mut skipped = shared.exchanging_hints(topology);

    for pair @ (node, partition) in left.clone() {
        if !shared.reach(of.code).up(node) {
            left.remove(&pair);
            continue;
        }
        if skipped.contains(&node) {
            continue;
        }

        let began = shared.env.now();
        match pull_from(shared, topology, service, pair).await {
            // A peer whose release has no such anti-entropy relies on hints alone.
            Ok(()) | Err((_, Failure { code: FailureCode::Unsupported, .. })) => {
                left.remove(&pair);
                if node != shared.me {
                    let compared = (service.index, partition, node);
                    shared.anti_entropy.comparisons.note(compared, began, 0);
                    shared.anti_entropy.comparisons.note_complete([compared].into_iter(), began);
                }
            }
            // A replica is being refilled or has moved.
            Err((
                _,
                Failure { code: FailureCode::NotReady | FailureCode::Stale | FailureCode::NotOwner, .. },
            )) => {}
            Err((failed, failure)) => {
                // Each further partition would wait for the timeout too.
                if failure.code == FailureCode::Expired {
                    skipped.insert(node);
                }
                let index = partition.index();
                let name = topology.name_of(failed);
                outcome =
                    Err(format!("cannot compare partition {index} of `{}` on {name}: {failure}", of.name));
            }
        }
    }
    outcome
}

/// Brings each of this node's replicas of a partition what those of `node` have.
async fn pull_from(
    shared: &Arc<Shared>,
    topology: &Topology,
    service: &StatefulService,
    (node, partition): (NodeId, Partition),
) -> Result<(), NodeFailure> {
    let position = partition.first();
    let replicas =
        ReplicaSet { shared, topology, service: service.index, position, purpose: PullPurpose::AntiEntropy };
    let slots_of = |node: NodeId| -> Vec<SlotOwner> {
        owners_of(topology, position, service.kind.n).filter(|owner| owner.node == node).collect()
    };

    for target in slots_of(shared.me) {
        for source in slots_of(node) {
            if source != target {
                replicas.pull(target, source, KeyRange::default()).await?;
            }
        }
    }
    Ok(())
}
