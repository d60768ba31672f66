//! Commits the [garbage collection horizon](crate::gc::horizon) to the consensus log.

use super::{ChangeError, Cluster, Node};
use crate::{consensus::PropertySet, gc::horizon, topology::GC_HORIZON, worker_names};
use std::sync::{Arc, atomic::Ordering};

impl Cluster {
    /// Returns the garbage collection horizon in Unix milliseconds, or 0 if the cluster has never collected anything.
    ///
    /// No tombstone and no overwritten version from after this time has been collected. Merging older data into the
    /// cluster may resurrect deleted keys.
    #[doc(alias = "garbage collection horizon")]
    #[must_use]
    pub fn collected_until_ms(&self) -> u64 {
        horizon::current_ms(&self.0.shared)
    }
}

impl Node {
    /// Proposes the horizon that garbage collection waits for, for as long as the node runs.
    pub(super) async fn run_gc_horizon(self: Arc<Self>) {
        let (service, name) = GC_HORIZON;
        let properties = Cluster(self.clone()).properties_of(service);
        loop {
            self.shared.gc.horizon_wanted.notified().await;
            let wanted_ms = self.shared.gc.wanted_horizon_ms.load(Ordering::Relaxed);
            let advanced = |held: Option<&PropertySet>| {
                let ms = held.and_then(PropertySet::number).unwrap_or(0).max(wanted_ms);
                Ok::<_, ChangeError>(Some(PropertySet::new(1, ms.to_le_bytes().to_vec())))
            };
            let worker = self.shared.env.worker(worker_names::GC_HORIZON);
            let _ = worker.run_pass(properties.change(name, advanced)).await;
        }
    }
}
