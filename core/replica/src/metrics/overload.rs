//! Metrics of overload, and of what a node does about slowness.

use metrics::{Counter, Gauge, Unit, counter, gauge};

#[derive(Clone)]
pub struct OverloadMetrics {
    pub(crate) shed_requests: Counter,
    pub slowdown: Gauge,
    pub suspicions: Counter,
    pub handshakes: Counter,
    pub denied_attempts: Counter,
}

impl OverloadMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub(super) fn register() -> Self {
        Self {
            shed_requests: counter!(description: "reads and writes that this node has refused because most of its requests were late",
                unit: Unit::Count, "rondel_core_shed_requests_total"),
            slowdown: gauge!(description: "the factor by which this node stretches its timeouts because it lacks CPU time, from 1 to 9",
                unit: Unit::Count, "rondel_core_slowdown"),
            suspicions: counter!(description: "times that this node has begun to suspect a member", unit: Unit::Count, "rondel_core_suspicions_total"),
            handshakes: counter!(description: "handshakes that this node has begun", unit: Unit::Count, "rondel_core_handshakes_total"),
            denied_attempts: counter!(description: "hedges, repairs, detours, probes and queries for hints that a budget has postponed or prevented",
                unit: Unit::Count, "rondel_core_budget_denials_total"),
        }
    }
}
