//! Metrics of the vnodes that own their state.

use metrics::{Counter, Gauge, Unit, counter, gauge};

#[derive(Clone)]
pub struct VnodeMetrics {
    pub serving: Gauge,
    pub unavailable: Gauge,
}

impl VnodeMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub(super) fn register() -> Self {
        Self {
            serving: gauge!(description: "vnodes with their own state that serve on this node", unit: Unit::Count, "rondel_core_vnodes_serving"),
            unavailable: gauge!(description: "vnodes with their own state that have failed, or that are copying the other replicas",
                unit: Unit::Count, "rondel_core_vnodes_unavailable"),
        }
    }

    /// Registers the counter that the lanes increment.
    pub(super) fn losses() -> Counter {
        counter!(description: "vnodes that have started without some or all of their acknowledged writes",
            unit: Unit::Count, "rondel_core_vnode_losses_total")
    }
}
