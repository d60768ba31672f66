//! Expiry of register values: an owner has a value deleted once it has held it for its time to live.
//!
//! Time is measured on the store's uptime clock, so wall clocks play no part. The delete is an ordinary round, which
//! makes the value disappear for all readers at once.

use super::due::{self, TURN_MS};
use crate::{
    caspaxos::Item,
    dispatch::Shared,
    env::BoxFuture,
    lease::LEASES,
    request::register::{self, Target},
    store::{
        RowKey,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::{entries::DueRow, time::wake::PARTS},
    worker_names,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use rondel_proto::Msg;
use rustc_hash::FxHashSet;
use std::{ops::ControlFlow, sync::Arc, time::Duration};

/// The polling interval, and thus the precision of an expiry.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The pause before the next scan once all running expiries have ended.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const EXPIRED_AT_ONCE: usize = 256;
/// A lease that ends later than this after a start is long enough to bear the delay.
const INHERITED_WITHIN_MS: u64 = 300_000;
const INHERITED_MAX: usize = 4_096;

struct Expiry {
    shared: Arc<Shared>,
    /// The registers that are being expired.
    keys: FxHashSet<RowKey>,
    running: FuturesUnordered<BoxFuture<RowKey>>,
}

/// Expires values for as long as the node runs.
pub(crate) async fn run(shared: Arc<Shared>) {
    shared.until_registers_are_used().await;
    for service in shared.master.register_services() {
        shared.master.services[service].wake.iter().for_each(|timers| timers.look_at_all());
    }

    let mut expiry =
        Expiry { shared: shared.clone(), keys: FxHashSet::default(), running: FuturesUnordered::new() };
    let _inherited = shared.env.spawn("inherited-leases", expire_inherited(shared.clone())).abort_on_drop();
    let mut look_at = shared.env.now();
    loop {
        tokio::select! {
            biased;
            Some(at) = expiry.running.next() => {
                expiry.keys.remove(&at);
                if expiry.keys.is_empty() {
                    look_at = look_at.min(shared.env.now() + PAUSE_MIN);
                }
            }
            () = shared.env.sleep_until(look_at) => {
                expiry.look().await;
                look_at = shared.env.now() + LOOK_EVERY;
            }
        }
    }
}

impl Expiry {
    async fn look(&mut self) {
        let shared = self.shared.clone();
        let Ok(topology) = shared.topology_for_requests() else { return };
        let now_ms = shared.gc.uptime.now_ms();
        for service in shared.master.register_services() {
            let of = &shared.master.services[service];
            let Some(timers) = of.wake.as_ref().filter(|_| !of.schedules_work()) else { continue };
            for part in 0..PARTS {
                if self.is_full() || !timers.take(part, now_ms) {
                    continue;
                }
                let scan = due::scan(&shared, service, part, now_ms, |_, row| {
                    self.start(&topology, service, &row, now_ms);
                    if self.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                });
                let next_ms = scan.await;
                shared.env.worker(worker_names::REGISTER_EXPIRY).report(&next_ms);
                timers.look_at(part, next_ms.unwrap_or(now_ms + TURN_MS));
            }
        }
    }

    fn is_full(&self) -> bool {
        self.keys.len() >= EXPIRED_AT_ONCE
    }

    /// Starts an expiry if it is this node's turn, and a majority is up.
    fn start(&mut self, topology: &Topology, service: usize, row: &DueRow, now_ms: u64) {
        let shared = self.shared.clone();
        let target = due::target(&shared, service, row);
        let order = register::coordinators(&shared, topology, &target);
        let has_turn = due::has_turn(&shared, topology, &target, &order, now_ms.saturating_sub(row.after_ms));

        if has_turn && self.keys.insert(target.at.clone()) {
            self.running.push(Box::pin(async move {
                expire(&shared, &target).await;
                target.at
            }));
        }
    }
}

/// Has the local row's write deleted, unless it was replaced since the scan. A failure is retried by a later scan.
async fn expire(shared: &Arc<Shared>, target: &Target) -> Option<()> {
    let item = local_item(shared, target).await?;
    let is_due = item.due_ms? <= shared.gc.uptime.now_ms();
    let write = item.recent.last().filter(|_| is_due && item.payload.is_some())?.id;
    register::expire(shared, target, Some(write)).await.ok()
}

/// Expires the short leases of earlier processes after their time to live. A crash sets the uptime clock back by up to a
/// minute, so after a crash of all owners their timers would be that late.
async fn expire_inherited(shared: Arc<Shared>) {
    let Some(service) = shared.master.services.iter().position(|service| service.name == LEASES) else {
        return;
    };
    let until_ms = shared.gc.uptime.now_ms() + INHERITED_WITHIN_MS;

    let mut rows = Vec::new();
    for part in 0..PARTS {
        let scan = due::scan(&shared, service, part, until_ms, |_, row| {
            rows.push(row);
            if rows.len() < INHERITED_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        // The ordinary timers cover what this misses.
        _ = scan.await;
    }

    let expiries: FuturesUnordered<_> =
        rows.iter().map(|row| expire_after_ttl(&shared, service, row)).collect();
    expiries.count().await;
}

async fn expire_after_ttl(shared: &Arc<Shared>, service: usize, row: &DueRow) -> Option<()> {
    let target = || due::target(shared, service, row);
    let item = local_item(shared, &target()).await?;
    let write = item.recent.last()?;
    shared.env.sleep(Duration::from_millis(item.payload?.ttl_ms?)).await;

    while shared.gc.uptime.now_ms() < row.after_ms
        && local_item(shared, &target()).await?.recent.last() == Some(write)
    {
        _ = register::expire(shared, &target(), Some(write.id)).await;
        shared.env.sleep(Duration::from_millis(TURN_MS)).await;
    }
    Some(())
}

async fn local_item(shared: &Shared, target: &Target) -> Option<Item> {
    let bytes = shared.durable.read(vec![target.at.clone()]).await.ok()?.pop()??;
    let Ok(Row { body: Body::Item(item), .. }) =
        shared.master.services[target.service].row(&target.at, &bytes, false)
    else {
        return None;
    };
    Some(Msg::<Item>::from_bytes(item).ok()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Shape, Sim, TestCluster};

    #[test]
    fn a_restarted_worker_finds_the_expiries_that_its_last_run_had_taken() {
        let sim = Sim::new(1);
        let cluster = TestCluster::new(&sim, Shape::of(1), |node| node.leases());
        sim.run_until(async {
            cluster.form().await;
            let node = cluster.node(0).await;
            let _lease = node.lease("leader").acquire().await.unwrap();
            sim.sleep(Duration::from_secs(1)).await;

            let timers = || node.shared().master.services.iter().filter_map(|service| service.wake.as_ref());
            let is_scheduled = || timers().any(|timers| timers.next_ms() < u64::MAX);
            timers().for_each(|timers| (0..PARTS).for_each(|part| _ = timers.take(part, u64::MAX)));
            sim.sleep(Duration::from_millis(500)).await;
            assert!(!is_scheduled());

            sim.crash_workers(0);
            sim.sleep(Duration::from_millis(500)).await;
            assert!(is_scheduled());
        });
    }
}
