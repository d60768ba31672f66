//! Timers of registers, for expiry and for tasks: the scan for those that are due, and the owners' turns to act on them.

use crate::{
    dispatch::Shared,
    request::register::Target,
    store::{RowKey, StoreError},
    topology::Topology,
    vnode::{
        entries::{DueRow, behind, wakes_ms, wakes_until},
        time::wake::PARTS,
    },
};
use futures_util::{Stream, StreamExt as _, stream};
use rondel_proto::id::NodeId;
use std::{ops::ControlFlow, time::Duration};

/// How long each owner leaves a timer to the one before it. Also the pause before a retry.
pub(crate) const TURN_MS: u64 = 1_000;
/// The timeout of a request for a timer's register.
const DEADLINE: Duration = Duration::from_secs(10);
const ENTRIES_AT_ONCE: usize = 256;

/// Visits the index entries of the due timers in one part of the ring. Returns when to scan that part again.
pub(crate) async fn scan(
    shared: &Shared,
    service: usize,
    part: usize,
    now_ms: u64,
    mut visit: impl FnMut(&RowKey, DueRow) -> ControlFlow<()>,
) -> Result<u64, StoreError> {
    let (from, upto) = wakes_until(now_ms);
    let code = shared.master.services[service].code;
    let shards = shared.maintenance.indexed.shards(service);
    let in_part = shards.count() / PARTS;

    let mut next_ms = u64::MAX;
    for shard in part * in_part..(part + 1) * in_part {
        let first = shards.range(shard).0;
        let mut after = Some((first, from.clone()));
        while let Some(place) = after.take() {
            let slice = shared.durable.range(behind(code, place, ENTRIES_AT_ONCE)).await?;
            let later = slice.rows.iter().find(|(at, _)| at.key >= upto);
            next_ms = next_ms.min(later.and_then(|(at, _)| wakes_ms(&at.key)).unwrap_or(u64::MAX));
            let last = slice.rows.last().filter(|_| later.is_none() && !slice.end);
            after = last.map(|(at, _)| (first, at.key.clone()));

            for (at, value) in slice.rows.iter().take_while(|(at, _)| at.key < upto) {
                next_ms = next_ms.min(now_ms + TURN_MS);
                if DueRow::read(&at.key, value).is_some_and(|due| visit(at, due).is_break()) {
                    return Ok(now_ms);
                }
            }
        }
    }
    Ok(next_ms)
}

/// Returns the timers of the whole ring that are due by `until_ms`, a page at a time. It skips a shard that can't be read.
pub(crate) fn all(shared: &Shared, service: usize, until_ms: u64) -> impl Stream<Item = DueRow> {
    let code = shared.master.services[service].code;
    let shards = shared.maintenance.indexed.shards(service);

    stream::iter(0..shards.count()).flat_map(move |shard| {
        let first = shards.range(shard).0;
        let pages = stream::unfold(Some(wakes_until(until_ms).0), move |after| async move {
            let slice = shared.durable.range(behind(code, (first, after?), ENTRIES_AT_ONCE)).await.ok()?;
            let (_, upto) = wakes_until(until_ms);
            let last = slice.rows.last().filter(|(at, _)| at.key < upto && !slice.end);

            let due = slice.rows.iter().take_while(|(at, _)| at.key < upto);
            let due: Vec<DueRow> = due.filter_map(|(at, value)| DueRow::read(&at.key, value)).collect();
            Some((stream::iter(due), last.map(|(at, _)| at.key.clone())))
        });
        pages.flatten()
    })
}

/// Returns the register of a timer.
pub(crate) fn target(shared: &Shared, service: usize, due: &DueRow) -> Target {
    let at = shared.master.row(service, due.position, due.key.clone());
    Target::new(service, at, due.n, shared.env.now() + DEADLINE)
}

/// Whether this node owns the register, a majority is up, and the nodes before this one in `order` have had their turns.
pub(crate) fn has_turn(
    shared: &Shared,
    topology: &Topology,
    target: &Target,
    order: &[NodeId],
    overdue_ms: u64,
) -> bool {
    let reach = shared.reach(shared.master.services[target.service].code);
    let turn = order.iter().position(|node| *node == shared.me);

    turn.is_some_and(|turn| overdue_ms >= turn as u64 * TURN_MS)
        && topology.is_mine(topology.partition(target.at.position), target.n)
        && target.quorums(topology).can_accept(|node| reach.up(node))
}
