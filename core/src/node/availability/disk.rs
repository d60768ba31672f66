//! Watches this node's disk and store, and publishes their condition.

use crate::{
    dispatch::StoreCondition,
    node::{Node, Operator},
    store::Admission,
    vnode::{schema::layout_book::LayoutBook, service::items_table},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::{Mutex, oneshot};

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// A disk hangs after this many samples without progress. The monitor counts samples, so a pause of the process is no hang.
const HUNG_AFTER_SAMPLES: u32 = 10;
const PROBE_EVERY: Duration = Duration::from_secs(5);
/// A disk that takes longer for a test sync can't stand in for a stopped member.
pub(super) const TEST_SYNC_MAX: Duration = Duration::from_secs(3);

pub(crate) struct DiskMonitor {
    reserve_bytes: u64,
    /// The schema versions at the node's start. Later changes only forget versions, so this copy can replace a lost file.
    pub(super) layouts: Arc<LayoutBook>,
    /// The writes of state files. On an idle node, only they reveal a hung sync.
    pub(in crate::node) writes: OperationCounter,
    probes: OperationCounter,
    /// Held during a test sync, so that repeated tests of a hung disk block only one thread.
    test_sync: Arc<Mutex<()>>,
}

#[derive(Default)]
pub(in crate::node) struct OperationCounter {
    begun: AtomicU64,
    ended: AtomicU64,
}

/// Counts the end of an operation when it is dropped, since its caller may be cancelled.
struct PendingOperation<'a>(&'a AtomicU64);

/// Detects a queue of operations that does not advance.
#[derive(Default)]
struct StallDetector {
    ended: u64,
    stalled_samples: u32,
}

impl DiskMonitor {
    pub(in crate::node) fn new(reserve_bytes: u64, layouts: LayoutBook) -> Self {
        Self {
            reserve_bytes,
            layouts: Arc::new(layouts),
            writes: OperationCounter::default(),
            probes: OperationCounter::default(),
            test_sync: Arc::default(),
        }
    }
}

impl OperationCounter {
    pub(in crate::node) async fn watch<T>(&self, operation: impl Future<Output = T>) -> T {
        self.begun.fetch_add(1, Relaxed);
        let _pending = PendingOperation(&self.ended);
        operation.await
    }

    fn report_to(&self, detector: &mut StallDetector) {
        detector.sample(self.begun.load(Relaxed), self.ended.load(Relaxed));
    }
}

impl Drop for PendingOperation<'_> {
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

impl Operator<'_> {
    /// Whether this node stores no writes, because its disk hangs. It forwards its clients' requests until the disk recovers.
    #[must_use]
    pub fn has_stepped_aside(self) -> bool {
        self.0.shared.refuses_durable_writes()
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

    /// Syncs the data directory and the store's log, and returns whether that has ended in time. The monitor needs ten
    /// seconds to notice a hang.
    pub(in crate::node) async fn syncs_promptly(self: &Arc<Self>) -> bool {
        let env = &self.shared.env;
        let test = async {
            let turn = self.disk.test_sync.clone().lock_owned().await;
            let (sender, synced) = oneshot::channel();
            let node = self.clone();
            // The sync outlasts a caller that gives up, so that the monitor sees it hang.
            env.spawn("test-sync", async move {
                node.disk.writes.watch(node.sync_directory_and_log()).await;
                drop(turn);
                let _ = sender.send(());
            });
            synced.await
        };
        env.timeout(TEST_SYNC_MAX, test).await.is_ok()
    }

    /// Errors are of no interest here, since a member reports a failed or full store in its condition.
    async fn sync_directory_and_log(&self) {
        let data = self.data.clone();
        let _ = self.shared.env.block(move || data.disk().sync_dir(data.path())).await;

        let store = &self.shared.durable;
        let applied = store.apply(Vec::new()).unwrap_or_default();
        let mut progress = store.progress();
        let _ = progress.wait_for(|progress| progress.durable >= applied || progress.failed.is_some()).await;
    }

    pub(in crate::node) async fn run_disk_monitor(self: Arc<Self>) {
        let shared = &self.shared;
        let store = &shared.durable;
        let mut log = StallDetector::default();
        let mut files = StallDetector::default();
        let mut probes = StallDetector::default();

        loop {
            // An empty batch returns the last LSN. Lazy writes may rest for long, so ask for a sync before calling it a hang.
            let is_suspect = log.stalled_samples >= HUNG_AFTER_SAMPLES / 2;
            let applied = if is_suspect { store.apply(Vec::new()) } else { store.apply_lazily(Vec::new()) };
            log.sample(applied.unwrap_or_default().0, store.progress().borrow().durable.0);
            self.disk.writes.report_to(&mut files);
            self.disk.probes.report_to(&mut probes);

            let is_hung =
                [&log, &files, &probes].iter().any(|queue| queue.stalled_samples >= HUNG_AFTER_SAMPLES);
            match (shared.lifecycle.is_disk_hung.swap(is_hung, Relaxed), is_hung) {
                (false, true) => tracing::error!(
                    "the disk hangs: its syncs or reads have stalled for 10 s, or another program has filled it"
                ),
                (true, false) => tracing::info!("the disk works again"),
                _ => {}
            }

            let condition = self.examine_store();
            if shared.lifecycle.store.send_replace(condition) != condition {
                shared.peers.gossip_due.notify_one();
            }

            // This loop never waits for the disk or a peer, so it can watch the workers that do.
            shared.env.sample_workers();
            shared.env.sleep_to_tick(SAMPLE_EVERY).await;
        }
    }

    /// Reveals what no write does: blocked reader threads, and lost state files.
    pub(in crate::node) async fn run_disk_probe(self: Arc<Self>) {
        let env = &self.shared.env;
        loop {
            env.sleep_to_tick(PROBE_EVERY).await;
            self.disk.probes.watch(self.restore_state_files()).await;
            self.disk.probes.watch(self.shared.durable.read_progress()).await;
        }
    }

    pub(super) fn examine_store(self: &Arc<Self>) -> StoreCondition {
        let shared = &self.shared;
        let store = &shared.durable;
        let with_registers = shared.topology().filter(|topology| topology.registers().is_some());
        let last = self.store_condition();
        let has_failed = store.progress().borrow().failed.is_some();
        let has_sole_replicas = self.has_sole_replicas().filter(|_| !has_failed);

        StoreCondition {
            is_hung: shared.lifecycle.is_disk_hung.load(Relaxed),
            is_full: store.admission() == Admission::DiskFull,
            is_rebuilding: store.has_gaps()
                || shared.memory.has_gaps()
                || self.refills_vnodes()
                || with_registers.is_some_and(|topology| !self.lost_partitions(&topology).is_empty()),
            has_sole_replicas: has_sole_replicas.unwrap_or(last.has_sole_replicas),
            // A failed store can't tell, but it accepts no more items, so the last sample holds.
            is_replaceable: if has_failed { last.is_replaceable } else { has_sole_replicas == Some(false) },
        }
    }

    /// Returns whether any item has an `n_val` of 1, or `None` while the store's hashes are unknown.
    fn has_sole_replicas(&self) -> Option<bool> {
        for service in self.shared.master.services.iter().filter(|service| service.is_durable()) {
            if service.stateful.as_ref().is_some_and(|state| state.n == 1)
                || self.shared.durable.n_vals(items_table(service.code))?.contains(&1)
            {
                return Some(true);
            }
        }
        Some(false)
    }
}
