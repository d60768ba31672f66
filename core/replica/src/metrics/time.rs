//! Metrics of cluster time.

use metrics::{Gauge, Unit, describe_gauge, gauge};

#[derive(Clone)]
pub struct TimeMetrics {
    pub unconfirmed_seconds: Gauge,
    pub jump_seconds: Gauge,
    pub future_timestamp_seconds: Gauge,
}

impl TimeMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub(super) fn register() -> Self {
        describe_gauge!(
            "rondel_core_clock_unconfirmed_seconds",
            Unit::Seconds,
            "how far most voters' clocks are ahead of steady time, after a jump or an outage; negative if behind"
        );
        describe_gauge!(
            "rondel_core_clock_jump_seconds",
            Unit::Seconds,
            "how far most voters' clocks have jumped ahead, until the node believes it; negative if back"
        );
        describe_gauge!(
            "rondel_core_future_timestamp_seconds",
            Unit::Seconds,
            "how far the latest timestamp that this node has met since its start is in the future"
        );

        Self {
            unconfirmed_seconds: gauge!("rondel_core_clock_unconfirmed_seconds"),
            jump_seconds: gauge!("rondel_core_clock_jump_seconds"),
            future_timestamp_seconds: gauge!("rondel_core_future_timestamp_seconds"),
        }
    }
}
