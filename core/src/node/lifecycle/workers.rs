//! The node's own background workers: which exist, when each starts, and which the node can't serve without.
//!
//! A worker is essential if it keeps protocol state in memory, or if a pause would break a guarantee. Every other
//! worker finds its work again in the store and the cluster state, as it does after a restart of the node.
//! docs/reference/metrics.md lists the names.

use crate::{
    anti_entropy::{self, exchange},
    consensus::FORMAT_OF_DELIVERY,
    env::{TaskHandle, WorkerPanicError},
    gc::tombstones,
    handoff::{hinted, memory, ownership, refill, stateful},
    maintenance::{expired, leases, timers},
    node::{Cluster, Node},
    reindex,
    request::missed,
    request::register::collection,
    transaction::sweeper,
    worker_names as names,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

const GOSSIP: &str = "gossip";

impl Node {
    /// Starts the workers that a node needs to become a member and to stay one.
    pub(super) fn start_membership_workers(self: &Arc<Self>, upgrade_after: Duration) {
        self.start_essential("voter-confirmation", self.clone().run_confirmation());
        self.start_essential("fork-detection", self.clone().run_forks());
        self.start_worker("decommission", Self::run_leaving);
        self.start_worker(names::SCHEMA_UPGRADE, move |node| node.run_upgrades(upgrade_after));
        self.start_essential("uptime-record", self.clone().run_alive());
        self.start_essential("cluster-time", self.clone().run_time_polls());
        self.start_essential("clock-bound", self.clone().run_clock());
        self.start_essential("store-monitor", self.clone().run_store_watch());
        self.start_essential("disk-monitor", self.clone().run_disk_monitor());
        self.start_essential("disk-probe", self.clone().run_disk_probe());
        self.start_essential("failure-detector", self.clone().run_liveness());
        self.start_essential(GOSSIP, self.clone().run_gossip());
        self.start_worker("hint-discovery", |node| missed::run(node.shared.clone()));
    }

    /// Starts the workers that move, repair and collect data. The node's data must have passed its startup checks.
    pub(super) fn start_data_workers(self: &Arc<Self>) {
        let corrupt_rows = refill::RepairQueue::default();

        self.start_vnodes();
        self.start_hinted_handoff();
        self.start_worker(names::REBUILD, move |node| {
            refill::run(node.shared.clone(), node.catalog.subscribe(), corrupt_rows.clone())
        });
        self.start_worker(names::OWNERSHIP_HANDOFF, |node| ownership::run(node.shared.clone()));
        self.start_worker(names::ANTI_ENTROPY, |node| exchange::run(node.shared.clone()));
        self.start_worker(names::TOMBSTONE_GC, |node| {
            tombstones::run(node.shared.clone(), node.links.neighbours.clone())
        });
        self.start_worker(names::AUTO_REPLACE, |node| Cluster(node).run_automation());
        self.start_worker(names::DRAINING, Self::run_draining);
        self.start_worker(names::GC_HORIZON, Self::run_gc_horizon);
        self.start_worker(names::FEED_MARKS, |node| Cluster(node).run_feeds());
        self.start_essential("feed-loss-monitor", Cluster(self.clone()).watch_majorities());
        self.start_worker(names::SECONDARY_INDEXES, |node| reindex::run(node.shared.clone()));
        self.start_worker(names::EXPIRY_COUNT, |node| expired::run(node.shared.clone()));
        self.start_worker(names::TIMERS, |node| timers::run(node.shared.clone()));
        self.start_worker(names::SCHEMA_MIGRATION, Self::run_renewing);

        let is_earlier =
            self.shared.topology().is_some_and(|topology| topology.format() < FORMAT_OF_DELIVERY);
        if is_earlier && self.leaves_earlier_formats {
            self.start_worker(names::SCHEMA_MIGRATION, Self::leave_earlier_formats);
        }

        if self.shared.master.register_services().next().is_some() {
            self.start_worker(names::SCHEMA_MIGRATION, Self::run_value_migration);
            self.start_worker(names::REGISTER_REBUILD, Self::run_register_rebuild);
            self.start_worker(names::REGISTER_GC, |node| collection::run(node.shared.clone()));
            self.start_worker(names::REGISTER_EXPIRY, |node| leases::run(node.shared.clone()));
            self.start_worker(names::INTENT_SWEEPER, |node| sweeper::run(node.shared.clone()));
            self.start_worker(names::INTENT_SWEEPER, |node| Cluster(node).run_record_generations());
        }
    }

    /// Lets the vnodes open, and starts the workers that only some services need.
    fn start_vnodes(self: &Arc<Self>) {
        let master = &self.shared.master;
        let node = Arc::downgrade(self);
        master.open_vnodes(move || Some(Box::new(Cluster(node.upgrade()?))));

        if self.shared.memory.has_gaps() {
            self.shared.handoff.lacks_memory_rows.store(true, Ordering::Relaxed);
            self.start_worker(names::MEMORY_REFILL, |node| memory::refill(node.shared.clone()));
        }
        if !master.stateful.is_empty() {
            self.start_worker(names::VNODE_LISTING, Self::list_vnodes);
        }
        for service in master.stateful.iter().filter(|service| service.kind.is_replicated()) {
            let index = service.index;
            self.start_worker(names::VNODE_HINTS, move |node| {
                stateful::hints::run(node.shared.clone(), index)
            });
            self.start_worker(names::VNODE_REFILL, move |node| {
                stateful::refill::run(node.shared.clone(), index)
            });
            self.start_worker(names::VNODE_REPAIR, move |node| {
                anti_entropy::vnodes::run(node.shared.clone(), index)
            });
            if service.kind.has_markers() {
                self.start_worker(names::VNODE_MARKERS, move |node| {
                    anti_entropy::markers::run(node.shared.clone(), index)
                });
            }
        }
    }

    pub(in crate::node) fn start_hinted_handoff(self: &Arc<Self>) {
        self.start_worker(names::HINTED_HANDOFF, |node| hinted::run(node.shared.clone()));
        self.start_worker(names::STRAY_CLEANUP, |node| hinted::run_stray_cleanup(node.shared.clone()));
    }

    /// Runs `work` until the node shuts down, and restarts it after a panic.
    pub(in crate::node) fn start_worker<Fut>(
        self: &Arc<Self>,
        name: &'static str,
        work: impl Fn(Arc<Self>) -> Fut + Send + 'static,
    ) where
        Fut: Future<Output = ()> + Send + 'static,
    {
        self.abort_at_shutdown(self.shared.env.worker(name).spawn(self.clone(), work));
    }

    /// Runs `work` until the node shuts down. A panic takes the node out of service.
    pub(in crate::node) fn start_essential(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.abort_at_shutdown(self.shared.env.worker(name).spawn_essential(work));
    }

    pub(super) fn abort_at_shutdown(&self, task: TaskHandle) {
        self.tasks.lock().push(task);
    }

    pub(super) fn fail_after_panic(self: &Arc<Self>, panic: &WorkerPanicError) {
        self.fail(&format!("{panic}. Restart the node, and report the bug"));

        // Without gossip, the other members would go on believing that this node serves.
        if panic.worker == GOSSIP {
            self.start_worker(GOSSIP, Self::run_gossip);
        }
    }
}
