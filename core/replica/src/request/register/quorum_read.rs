//! The read of a register in one round trip, which succeeds if a majority holds the same chosen ballot.

use super::phase::{Encoded, Phase};
use crate::{
    caspaxos::{Action, Item, Quorums, Report},
    env::Priority,
    topology::Topology,
};
use std::time::Duration;

/// How long the first majority has to answer before the other owners are asked too.
const HEDGE_AFTER: Duration = Duration::from_millis(20);
/// How long the read then waits before it leaves the key to the coordinator.
const GIVE_UP_AFTER: Duration = Duration::from_millis(250);
/// The rate at which a busy owner still loads and sends a large row. A hedge or a round would fetch further copies of it.
const BYTES_PER_MS_MIN: u64 = 4 << 10;

/// Returns the register's item if the replicas prove it, with an inner `None` for a key that has no row. Gives up as soon
/// as a row exceeds the limit of `phase`, which must be new. `large_bytes` is the row's size if it is known to be large.
pub(super) async fn read(
    topology: &Topology,
    phase: &mut Phase<'_>,
    large_bytes: Option<usize>,
) -> Option<Option<Item>> {
    let Phase { shared, target, .. } = *phase;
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
    phase.send(&majority[..1], &read(true));
    phase.send(&majority[1..], &read(false));
    shared.overload.read_hedges.earn(1);

    let transfer = Duration::from_millis(large_bytes.unwrap_or(0) as u64 / BYTES_PER_MS_MIN);
    let transfer = transfer.min(phase.deadline.saturating_duration_since(now) / 2);
    let hedge_at = shared.env.now() + HEDGE_AFTER + transfer;
    while match large_bytes {
        Some(_) => phase.next_unless_silent(hedge_at).await,
        None => phase.next(hedge_at).await,
    } {
        if phase.needed_bytes.is_some() {
            return None;
        }
        if let Some(item) = take_proven(quorums, phase) {
            return Some(item);
        }
    }

    // If the majority has answered and disagrees, the other owners are no hedge.
    let asked_at = shared.env.now();
    let is_late = asked_at >= hedge_at;
    let is_hedged =
        is_late && !others.is_empty() && shared.affords(&shared.overload.read_hedges, 1, Priority::Low);
    if is_hedged || !is_late {
        phase.send(others, &read(true));
    }

    // The owners of a busy key often disagree. If the one that could decide is silent, only a round helps.
    while phase.next_unless_silent(asked_at + GIVE_UP_AFTER + transfer).await {
        if phase.needed_bytes.is_some() {
            return None;
        }
        if let Some(item) = take_proven(quorums, phase) {
            if is_hedged && shared.env.now() < asked_at + HEDGE_AFTER {
                shared.overload.read_hedges.refund(1);
            }
            return Some(item);
        }
    }
    None
}

/// Returns the proven item, with an inner `None` if the reports prove that there is none.
fn take_proven(quorums: Quorums<'_>, phase: &mut Phase<'_>) -> Option<Option<Item>> {
    let reports = &phase.reports;
    let is_complete = |report: &Report| report.item.is_some() || report.header.is_none();
    // The newest value of a majority is not enough. Unless it is chosen, a later read may return an older one.
    let index = reports
        .iter()
        .position(|(_, report)| is_complete(report) && quorums.prove(reports, report.ballot()))?;

    Some(phase.reports.swap_remove(index).1.item)
}
