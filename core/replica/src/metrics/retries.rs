//! Metrics of stalls, and of the writes that their senders may have given up on.

use crate::origin::AbandonedError;
use metrics::{Counter, Unit, counter};

#[derive(Clone)]
pub struct RetryMetrics {
    pub stalls: Counter,
    pub(crate) repeated_forwards: Counter,
    after_stall: Counter,
    after_disconnect: Counter,
    behind_fence: Counter,
}

impl RetryMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub(super) fn register() -> Self {
        let abandoned = |cause: &'static str| {
            counter!(description: "writes that this node has not started because their sender may have given up",
                unit: Unit::Count, "rondel_core_abandoned_writes_total", "cause" => cause)
        };
        Self {
            stalls: counter!(description: "times that this node's process has stood still for half a second or more", unit: Unit::Count, "rondel_core_stalls_total"),
            repeated_forwards: counter!(description: "writes sent to a further coordinator because the outcome at the previous one was unknown",
                unit: Unit::Count, "rondel_core_repeated_forwards_total"),
            after_stall: abandoned("stall"),
            after_disconnect: abandoned("disconnect"),
            behind_fence: abandoned("fence"),
        }
    }

    pub fn count_abandoned(&self, error: AbandonedError) {
        let counter = match error {
            AbandonedError::Stalled | AbandonedError::PeerUnaware(_) => &self.after_stall,
            AbandonedError::Disconnected => &self.after_disconnect,
            AbandonedError::Fenced => &self.behind_fence,
        };
        counter.increment(1);
    }
}
