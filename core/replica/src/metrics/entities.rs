//! Metrics of entities.

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};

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
        describe_counter!(
            "rondel_core_entity_turns_total",
            Unit::Count,
            "methods of entities that this node has run, by outcome"
        );
        describe_counter!(
            "rondel_core_entity_commits_total",
            Unit::Count,
            "register writes of this node's entities"
        );
        describe_counter!(
            "rondel_core_entity_refusals_total",
            Unit::Count,
            "requests to entities that this node has refused as overloaded"
        );
        describe_counter!(
            "rondel_core_entity_evictions_total",
            Unit::Count,
            "instances that this node has dropped for lack of memory"
        );
        describe_counter!(
            "rondel_core_entity_leases_lost_total",
            Unit::Count,
            "shards whose instances this node has dropped because it could not renew their lease"
        );
        describe_gauge!("rondel_core_entity_instances", Unit::Count, "entities that are live on this node");
        describe_gauge!(
            "rondel_core_entity_memory_bytes",
            Unit::Bytes,
            "estimated memory of this node's instances, without their live state"
        );

        let turns = |outcome: &'static str| counter!("rondel_core_entity_turns_total", "outcome" => outcome);
        Self {
            turns_ok: turns("ok"),
            turns_rejected: turns("rejected"),
            turns_failed: turns("failed"),
            commits: counter!("rondel_core_entity_commits_total"),
            refusals: counter!("rondel_core_entity_refusals_total"),
            evictions: counter!("rondel_core_entity_evictions_total"),
            leases_lost: counter!("rondel_core_entity_leases_lost_total"),
            instances: gauge!("rondel_core_entity_instances"),
            memory_bytes: gauge!("rondel_core_entity_memory_bytes"),
        }
    }
}
