//! Expiry of register values: an owner has a value deleted once it has held it for its time to live.
//!
//! Time is measured on the store's uptime clock, so wall clocks play no part; [`late_expiry`] makes up for outages. The delete is an ordinary round, which
//! makes the value disappear for all readers at once.
//!
//! Transfers carry the remaining time. So a value never expires early for a client that counts from when it sent the
//! write.

use super::{
    due::{self, TURN_MS},
    late_expiry,
};
use crate::{
    dispatch::Shared,
    env::{BoxFuture, TaskGuard},
    request::register,
    store::RowKey,
    topology::Topology,
    vnode::{entries::DueRow, time::wake::PARTS},
    worker_names,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use rondel_proto::id::NodeId;
use rustc_hash::FxHashSet;
use std::{ops::ControlFlow, sync::Arc, time::Duration};

/// The polling interval, and thus the precision of an expiry.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The pause before the next scan once all running expiries have ended.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// A lease with the default time to live ends within this time of its holder's return.
const JUST_BACK_FOR: Duration = Duration::from_secs(10);
const EXPIRED_AT_ONCE: usize = 256;

struct Expiry {
    shared: Arc<Shared>,
    /// The registers that are being expired.
    keys: FxHashSet<RowKey>,
    running: FuturesUnordered<BoxFuture<RowKey>>,
    /// The latest sweep for late timers, and how far passed time was ahead of the uptime clock when it began.
    sweep: Option<(TaskGuard, u64)>,
}

/// Expires values for as long as the node runs.
pub(crate) async fn run(shared: Arc<Shared>) {
    shared.until_registers_are_used().await;
    for service in shared.master.register_services() {
        shared.master.services[service].wake.iter().for_each(|timers| timers.schedule_all_checks());
    }

    let mut expiry = Expiry {
        shared: shared.clone(),
        keys: FxHashSet::default(),
        running: FuturesUnordered::new(),
        sweep: None,
    };
    let _inherited =
        shared.env.spawn("inherited-leases", late_expiry::expire_inherited(shared.clone())).abort_on_drop();
    let mut schedule_check = shared.env.now();
    loop {
        tokio::select! {
            biased;
            Some(at) = expiry.running.next() => {
                expiry.keys.remove(&at);
                if expiry.keys.is_empty() {
                    schedule_check = schedule_check.min(shared.env.now() + PAUSE_MIN);
                }
            }
            () = shared.env.sleep_until(schedule_check) => {
                expiry.look().await;
                schedule_check = shared.env.now() + LOOK_EVERY;
            }
        }
    }
}

impl Expiry {
    async fn look(&mut self) {
        let shared = self.shared.clone();
        let Ok(topology) = shared.topology_for_requests() else { return };
        let now_ms = shared.gc.uptime.now_ms();
        self.sweep_after_outage(now_ms);

        for service in shared.master.register_services() {
            let of = &shared.master.services[service];
            let Some(timers) = of.wake.as_ref().filter(|_| !of.schedules_work()) else { continue };
            for part in 0..PARTS {
                if self.is_full() || !timers.take(part, now_ms) {
                    continue;
                }
                let scan = due::scan(&shared, service, part, now_ms, |_, row| {
                    self.start(&topology, service, row, now_ms);
                    if self.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                });
                let next_ms = shared.env.worker(worker_names::REGISTER_EXPIRY).run_pass(scan).await;
                timers.schedule_check(part, next_ms.unwrap_or(now_ms + TURN_MS));
            }
        }
    }

    /// Sweeps at the start, and again whenever the cluster confirms time that the uptime clock has missed.
    fn sweep_after_outage(&mut self, uptime_ms: u64) {
        let lead_ms = self.shared.env.passed_ms().saturating_sub(uptime_ms);
        if self.sweep.as_ref().is_none_or(|(_, swept_ms)| lead_ms >= swept_ms + late_expiry::LATE_MIN_MS) {
            let sweep = self.shared.env.spawn("late-expiry", late_expiry::sweep(self.shared.clone()));
            self.sweep = Some((sweep.abort_on_drop(), lead_ms));
        }
    }

    fn is_full(&self) -> bool {
        self.keys.len() >= EXPIRED_AT_ONCE
    }

    /// Starts an expiry if it is this node's turn, and a majority is up.
    fn start(&mut self, topology: &Topology, service: usize, row: DueRow, now_ms: u64) {
        let shared = self.shared.clone();
        let target = due::target(&shared, service, &row);
        let mut order = register::coordinators(&shared, topology, &target);
        order.retain(|node| !has_late_timers(&shared, *node));
        let has_turn = due::has_turn(&shared, topology, &target, &order, now_ms.saturating_sub(row.after_ms));

        if has_turn && self.keys.insert(target.at.clone()) {
            self.running.push(Box::pin(async move {
                expire(&shared, service, &row).await;
                target.at
            }));
        }
    }
}

/// Whether a peer is just back. Its clock has stood still, so waiting for its turn would only prolong the leases that it held.
fn has_late_timers(shared: &Shared, peer: NodeId) -> bool {
    let came_back = shared.peers().get(&peer).and_then(|peer| peer.came_back);
    came_back.is_some_and(|back| shared.env.now() < back + JUST_BACK_FOR)
}

/// Has the local row's write deleted, unless it was replaced since the scan. A failure is retried by a later scan.
async fn expire(shared: &Arc<Shared>, service: usize, row: &DueRow) -> Option<()> {
    let item = late_expiry::local_item(shared, service, row).await?.to_owned();
    let is_due = item.due_ms? <= shared.gc.uptime.now_ms();
    let write = item.recent.last().filter(|_| is_due && item.payload.is_some())?.id;
    register::expire(shared, &due::target(shared, service, row), Some(write)).await.ok()
}
