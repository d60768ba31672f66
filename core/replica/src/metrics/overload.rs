//! Metrics of overload, and of what a node does about slowness.

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};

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
        describe_counter!(
            "rondel_core_shed_requests_total",
            Unit::Count,
            "reads and writes that this node has refused because most of its requests were late"
        );
        describe_gauge!(
            "rondel_core_slowdown",
            Unit::Count,
            "the factor by which this node stretches its timeouts because it lacks CPU time, from 1 to 9"
        );
        describe_counter!(
            "rondel_core_suspicions_total",
            Unit::Count,
            "times that this node has begun to suspect a member"
        );
        describe_counter!("rondel_core_handshakes_total", Unit::Count, "handshakes that this node has begun");
        describe_counter!(
            "rondel_core_budget_denials_total",
            Unit::Count,
            "hedges, repairs, detours, probes and queries for hints that a budget has postponed or prevented"
        );

        Self {
            shed_requests: counter!("rondel_core_shed_requests_total"),
            slowdown: gauge!("rondel_core_slowdown"),
            suspicions: counter!("rondel_core_suspicions_total"),
            handshakes: counter!("rondel_core_handshakes_total"),
            denied_attempts: counter!("rondel_core_budget_denials_total"),
        }
    }
}
