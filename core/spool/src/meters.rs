//! Metrics of a node's memory.

use crate::{RowBudget, RowRole};
use metrics::{Counter, Gauge, Unit, counter, gauge};

/// The metrics that publish a [`RowBudget`], and the store's memory beside it.
#[derive(Clone)]
pub struct MemoryMetrics {
    roles: [Gauge; RowRole::ALL.len()],
    caches: Gauge,
    memtables: Gauge,
    waits: Counter,
    refusals: Counter,
}

impl MemoryMetrics {
    /// Registers the metrics with the thread's current recorder.
    #[must_use]
    pub fn register() -> Self {
        let part = |part: &'static str| {
            gauge!(description: "memory in use, for caches, memtables, transfers and large values",
                unit: Unit::Bytes, "rondel_core_memory_bytes", "part" => part)
        };
        Self {
            roles: ["reads", "updates", "replicas"].map(part),
            caches: part("caches"),
            memtables: part("memtables"),
            waits: counter!(description: "waits for the memory of a large row", unit: Unit::Count, "rondel_core_memory_waits_total"),
            refusals: counter!(description: "requests that got no memory for a large row in time", unit: Unit::Count, "rondel_core_memory_refusals_total"),
        }
    }

    /// Publishes the memory that is in use.
    pub fn publish(&self, budget: &RowBudget, cache_bytes: u64, memtable_bytes: u64) {
        for (gauge, role) in self.roles.iter().zip(RowRole::ALL) {
            gauge.set(budget.used_bytes(role) as f64);
        }
        self.caches.set(cache_bytes as f64);
        self.memtables.set(memtable_bytes as f64);
        self.waits.absolute(budget.waits());
        self.refusals.absolute(budget.refusals());
    }
}
