//! Metrics of cluster time.

use metrics::{Gauge, Unit, gauge};

#[derive(Clone)]
pub struct TimeMetrics {
    pub unconfirmed_seconds: Gauge,
    pub jump_seconds: Gauge,
    pub future_timestamp_seconds: Gauge,
}

impl TimeMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub(super) fn register() -> Self {
        Self {
            unconfirmed_seconds: gauge!(description: "how far most voters' clocks are ahead of steady time, after a jump or an outage; negative if behind",
                unit: Unit::Seconds, "rondel_core_clock_unconfirmed_seconds"),
            jump_seconds: gauge!(description: "how far most voters' clocks have jumped ahead, until the node believes it; negative if back",
                unit: Unit::Seconds, "rondel_core_clock_jump_seconds"),
            future_timestamp_seconds: gauge!(description: "how far the latest timestamp that this node has met since its start is in the future",
                unit: Unit::Seconds, "rondel_core_future_timestamp_seconds"),
        }
    }
}
