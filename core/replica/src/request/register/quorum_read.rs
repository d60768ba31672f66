//! The read of a register in one round trip, which succeeds if a majority holds the same chosen ballot.

use super::{
    Target,
    phase::{Encoded, Phase},
};
use crate::{
    caspaxos::{Action, Item, Quorums, Report},
    dispatch::Shared,
    env::Priority,
    topology::Topology,
};
use std::{sync::Arc, time::Duration};

/// How long the first majority has to answer before the other owners are asked too.
const HEDGE_AFTER: Duration = Duration::from_millis(20);
/// How long the read then waits before it leaves the key to the coordinator.
const GIVE_UP_AFTER: Duration = Duration::from_millis(250);

/// Returns the register's item if the replicas prove it, with an inner `None` for a key that has no row.
pub(super) async fn read(shared: &Arc<Shared>, topology: &Topology, target: &Target) -> Option<Option<Item>> {
    let (quorums, reach) =
        (target.quorums(topology), shared.reach(shared.master.services[target.service].code));
    let mut owners = quorums.witnesses();
    owners.retain(|(node, _)| reach.up(*node));
    let now = shared.env.now();
    owners.sort_by_key(|(node, _)| {
        (reach.lacking(*node), *node != shared.me, reach.demoted(*node), shared.score(*node).cost(now))
    });
    let is_majority =
        |count: &usize| quorums.can_witness(|node| owners[..*count].iter().any(|(it, _)| *it == node));
    let (majority, others) = owners.split_at((1..=owners.len()).find(is_majority)?);

    let read = |with_item| Encoded::new(target.n, Action::Read { with_item }, false);
    let mut phase = Phase::new(shared, topology, target);
    phase.send(&majority[..1], &read(true));
    phase.send(&majority[1..], &read(false));
    shared.overload.read_hedges.earn(1);
    let mut is_hedged = false;
    for (wait, more) in [(HEDGE_AFTER, others), (GIVE_UP_AFTER, &[])] {
        let until = shared.env.now() + wait;
        while phase.next(until).await {
            if let Some(index) = proven(quorums, &phase) {
                if is_hedged && shared.env.now() + wait < until + HEDGE_AFTER {
                    shared.overload.read_hedges.refund(1);
                }
                return Some(phase.reports.swap_remove(index).1.item);
            }
        }
        if more.is_empty() {
            continue;
        }

        // If the majority has answered and disagrees, the other owners are no hedge.
        let is_late = shared.env.now() >= until;
        is_hedged = is_late && shared.affords(&shared.overload.read_hedges, 1, Priority::Low);
        if is_hedged || !is_late {
            phase.send(more, &read(true));
        }
    }
    None
}

/// Returns the index of a report that has the proven item, or proves that there is none.
fn proven(quorums: Quorums<'_>, phase: &Phase<'_>) -> Option<usize> {
    let reports = &phase.reports;
    let is_complete = |report: &Report| report.item.is_some() || report.header.is_none();
    // The newest value of a majority is not enough. Unless it is chosen, a later read may return an older one.
    reports.iter().position(|(_, report)| is_complete(report) && quorums.prove(reports, report.ballot()))
}
