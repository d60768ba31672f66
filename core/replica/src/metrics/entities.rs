//! Metrics of entities.

use metrics::{Counter, Gauge, Unit, counter, gauge};

#[derive(Clone)]
pub struct EntityMetrics {
    pub turns_ok: Counter,
    pub turns_rejected: Counter,
    pub turns_failed: Counter,
    pub commits: Counter,
    pub refusals: Counter,
    pub evictions: Counter,
    pub leases_lost: Counter,
    pub instances: Gauge,
    pub memory_bytes: Gauge,
}

impl EntityMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub(super) fn register() -> Self {
        let turns = |outcome: &'static str| {
            counter!(description: "methods of entities that this node has run: ok, rejected by the method, or failed",
                unit: Unit::Count, "rondel_core_entity_turns_total", "outcome" => outcome)
        };
        Self {
            turns_ok: turns("ok"),
            turns_rejected: turns("rejected"),
            turns_failed: turns("failed"),
            commits: counter!(description: "register writes of this node's entities", unit: Unit::Count, "rondel_core_entity_commits_total"),
            refusals: counter!(description: "requests to entities that this node has refused as overloaded", unit: Unit::Count, "rondel_core_entity_refusals_total"),
            evictions: counter!(description: "instances that this node has dropped for lack of memory", unit: Unit::Count, "rondel_core_entity_evictions_total"),
            leases_lost: counter!(description: "shards whose instances this node has dropped because it could not renew their lease",
                unit: Unit::Count, "rondel_core_entity_leases_lost_total"),
            instances: gauge!(description: "entities that are live on this node", unit: Unit::Count, "rondel_core_entity_instances"),
            memory_bytes: gauge!(description: "estimated memory of this node's instances, without their live state",
                unit: Unit::Bytes, "rondel_core_entity_memory_bytes"),
        }
    }
}
