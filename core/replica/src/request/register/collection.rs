//! Garbage collection of register tombstones.
//!
//! A tombstone is removed once it is chosen and every owner holds it, while no slot of the partition is moving. An
//! owner that is down therefore delays it, since a later read would find that owner's older value. The tombstone leaves
//! its round in the partition's bounds, so that a late message can't bring the value back.

use crate::{
    caspaxos::{Action, Item},
    dispatch::Shared,
    request::register::{
        self, Target,
        phase::{Encoded, Phase},
    },
    store::StoreError,
    vnode::entries::{DueRow, behind, due_until},
    worker_names,
};
use futures_util::{StreamExt, stream};
use std::{sync::Arc, time::Duration};

/// The pause between two passes.
const PASS_EVERY: Duration = Duration::from_secs(60);
/// How long each owner leaves a tombstone to the one before it, which may have no row for the key.
const TURN_MS: u64 = 180_000;
/// The timeout for one tombstone.
const DEADLINE: Duration = Duration::from_secs(10);
const ENTRIES_AT_ONCE: usize = 1_024;
const COLLECTED_AT_ONCE: usize = 32;

/// Collects tombstones for as long as the node runs.
pub async fn run(shared: Arc<Shared>) {
    shared.until_registers_are_used().await;

    // All nodes get here together. An owner that reads during another's removal would write the tombstone back.
    let stagger = Duration::from_micros((shared.me.0 % 1_000_000) as u64);
    loop {
        shared.env.sleep(PASS_EVERY.saturating_sub(stagger)).await;

        let worker = shared.env.worker(worker_names::REGISTER_GC);
        let mut outcome = Ok(());
        for service in shared.master.register_services() {
            outcome = outcome.and(worker.watch(pass(&shared, service)).await);
        }
        worker.report(&outcome);
    }
}

async fn pass(shared: &Arc<Shared>, service: usize) -> Result<(), StoreError> {
    let (code, shards) = (shared.master.services[service].code, shared.maintenance.indexed.shards(service));
    let (from, upto) = due_until(shared.gc.uptime.now_ms());
    for shard in 0..shards.count() {
        let first = shards.range(shard).0;
        let mut after = Some((first, from.clone()));
        while let Some(place) = after.take() {
            let (began, slice) =
                (shared.env.now(), shared.durable.range(behind(code, place, ENTRIES_AT_ONCE)).await?);
            let last = slice.rows.last().filter(|(at, _)| !slice.end && at.key < upto);
            after = last.map(|(at, _)| (first, at.key.clone()));
            let due = slice.rows.iter().take_while(|(at, _)| at.key < upto);
            let due: Vec<DueRow> = due.filter_map(|(at, value)| DueRow::read(&at.key, value)).collect();
            stream::iter(due)
                .for_each_concurrent(COLLECTED_AT_ONCE, |due| collect(shared, service, due))
                .await;
            shared.yield_to_clients(began).await;
        }
    }
    Ok(())
}

async fn collect(shared: &Arc<Shared>, service: usize, due: DueRow) {
    let Ok(topology) = shared.topology_for_requests() else { return };
    let (partition, n) = (topology.partition(due.position), due.n);
    let at = shared.master.row(service, due.position, due.key);
    let target = Target::new(service, at, n, shared.env.now() + DEADLINE);
    let (quorums, reach) = (target.quorums(&topology), shared.reach(shared.master.services[service].code));
    // A majority is not enough: an owner that has missed the delete would bring the value back.
    let owners = quorums.acceptors();
    let Some(turn) = owners.iter().position(|(node, _)| *node == shared.me) else { return };
    let is_turn = shared.gc.uptime.now_ms() >= due.after_ms.saturating_add(turn as u64 * TURN_MS);
    if !is_turn || !topology.slots(partition).is_stable() || !owners.iter().all(|(node, _)| reach.up(*node)) {
        return;
    }
    if shared.master.marks().retain(&target.at).await.unwrap_or(true) {
        return;
    }

    let mut read = Phase::new(shared, &topology, &target);
    read.send(&owners, &Encoded::new(n, Action::Read { with_item: true }, false));
    read.finish().await;
    let own =
        read.reports.iter().find(|(node, _)| *node == shared.me).and_then(|(_, report)| report.item.as_ref());
    let Some(&Item { ballot, token, due_ms: Some(0), payload: None, .. }) = own else { return };
    let limit = topology.registers().unwrap_or_default().token_limit(topology.ver(partition));
    if read.reports.len() < owners.len() || token > limit {
        return;
    }
    let all_hold_it = read.reports.iter().all(|(_, report)| report.ballot() == Some(ballot));
    if !all_hold_it || !quorums.prove(&read.reports, Some(ballot)) {
        // A round brings all owners up to date, and the next pass tries again.
        return drop(register::expire(shared, &target, None).await);
    }
    let mut removal = Phase::new(shared, &topology, &target);
    removal.send(&owners, &Encoded::new(n, Action::Collect(ballot), false));
    removal.finish().await;
    shared.metrics.settled_items.increment(removal.has_agreed(shared.me).into());
}
