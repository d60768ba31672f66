//! Watches this node's disk and store, and publishes their condition.

use crate::{
    dispatch::StoreCondition,
    node::{Cluster, Node},
    store::Admission,
    vnode::service::items_table,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// A disk hangs after this many samples without progress. The monitor counts samples, so a pause of the process is no hang.
const HUNG_AFTER_SAMPLES: u32 = 10;

pub(crate) struct DiskMonitor {
    reserve_bytes: u64,
    /// Counts the writes of state files. On an idle node, only they reveal a hang.
    writes_begun: AtomicU64,
    writes_ended: AtomicU64,
}

/// Counts the end of a write when it is dropped, since the write's caller may be cancelled.
struct PendingWrite<'a>(&'a AtomicU64);

/// Detects a queue of writes that does not advance.
#[derive(Default)]
struct StallDetector {
    ended: u64,
    stalled_samples: u32,
}

impl DiskMonitor {
    pub(in crate::node) fn new(reserve_bytes: u64) -> Self {
        Self { reserve_bytes, writes_begun: AtomicU64::new(0), writes_ended: AtomicU64::new(0) }
    }

    pub(in crate::node) async fn watch<T>(&self, write: impl Future<Output = T>) -> T {
        self.writes_begun.fetch_add(1, Relaxed);
        let _pending = PendingWrite(&self.writes_ended);
        write.await
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        self.0.fetch_add(1, Relaxed);
    }
}

impl StallDetector {
    fn sample(&mut self, begun: u64, ended: u64) {
        let is_stalled = begun > ended && ended == self.ended;
        self.ended = ended;
        self.stalled_samples = if is_stalled { self.stalled_samples.saturating_add(1) } else { 0 };
    }
}

impl Cluster {
    /// Whether this node stores no writes, because its disk hangs. It forwards its clients' requests until the disk recovers.
    #[must_use]
    pub fn has_stepped_aside(&self) -> bool {
        self.0.shared.has_stepped_aside()
    }
}

impl Node {
    pub(in crate::node) fn store_condition(&self) -> StoreCondition {
        *self.shared.lifecycle.store.borrow()
    }

    /// Returns the free space beyond the reserve, or 0 if it is unknown.
    pub(in crate::node) async fn spare_bytes(&self) -> u64 {
        let data = self.data.clone();
        let free_bytes =
            self.shared.env.block(move || data.disk().free_bytes(data.path()).unwrap_or(0)).await;
        free_bytes.unwrap_or(0).saturating_sub(self.disk.reserve_bytes)
    }

    pub(in crate::node) async fn run_disk_monitor(self: Arc<Self>) {
        let shared = &self.shared;
        let store = &shared.durable;
        let mut log = StallDetector::default();
        let mut files = StallDetector::default();

        loop {
            // An empty batch returns the last LSN. Lazy writes may rest for long, so ask for a sync before calling it a hang.
            let is_suspect = log.stalled_samples >= HUNG_AFTER_SAMPLES / 2;
            let applied = if is_suspect { store.apply(Vec::new()) } else { store.apply_lazily(Vec::new()) };
            log.sample(applied.unwrap_or_default().0, store.progress().borrow().durable.0);
            files.sample(self.disk.writes_begun.load(Relaxed), self.disk.writes_ended.load(Relaxed));

            let is_hung = log.stalled_samples.max(files.stalled_samples) >= HUNG_AFTER_SAMPLES;
            match (shared.lifecycle.is_disk_hung.swap(is_hung, Relaxed), is_hung) {
                (false, true) => tracing::error!("the disk hangs: no sync has finished for 10 s"),
                (true, false) => tracing::info!("the disk works again"),
                _ => {}
            }

            let condition = self.examine_store();
            if shared.lifecycle.store.send_replace(condition) != condition {
                shared.peers.gossip_due.notify_one();
            }
            shared.env.sleep(SAMPLE_EVERY).await;
        }
    }

    pub(super) fn examine_store(self: &Arc<Self>) -> StoreCondition {
        let shared = &self.shared;
        let store = &shared.durable;
        let with_registers = shared.topology().filter(|topology| topology.registers().is_some());

        StoreCondition {
            is_hung: shared.lifecycle.is_disk_hung.load(Relaxed),
            is_full: store.admission() == Admission::DiskFull,
            is_rebuilding: store.has_gaps()
                || with_registers.is_some_and(|topology| !self.lost_partitions(&topology).is_empty()),
            is_replaceable: Cluster(self.clone()).replacement_policy().after.is_some()
                && !self.may_have_sole_replicas(),
        }
    }

    fn may_have_sole_replicas(&self) -> bool {
        // A failed store can't tell, but it accepts no more items, so the last sample holds.
        if self.shared.durable.progress().borrow().failed.is_some() {
            return !self.store_condition().is_replaceable;
        }

        self.shared.master.services.iter().filter(|service| service.is_durable()).any(|service| {
            self.shared.durable.n_vals(items_table(service.code)).is_none_or(|n_vals| n_vals.contains(&1))
        })
    }
}
