//! Metrics of change feeds.

use metrics::{Counter, Gauge, Unit, counter, gauge};

#[derive(Clone)]
pub struct FeedMetrics {
    pub changes: Counter,
    pub delivery_failures: Counter,
    pub deferrals: Counter,
    pub dead_letters: Counter,
    pub repairs: Counter,
    pub pending_changes: Gauge,
    pub lag_seconds: Gauge,
    pub retention_used_ratio: Gauge,
    pub expired: Gauge,
}

impl FeedMetrics {
    /// Registers the metrics with the thread's current recorder.
    pub(super) fn register() -> Self {
        Self {
            changes: counter!(description: "changes that this node has returned to the consumers of feeds", unit: Unit::Count, "rondel_core_feed_changes_total"),
            delivery_failures: counter!(description: "failed calls of webhooks, durable hooks and change handlers",
                unit: Unit::Count, "rondel_core_feed_delivery_failures_total"),
            deferrals: counter!(description: "changes that this node has put back after a failed attempt", unit: Unit::Count, "rondel_core_feed_deferrals_total"),
            dead_letters: counter!(description: "changes that this node has given up on, after too many attempts or a rejection",
                unit: Unit::Count, "rondel_core_feed_dead_letters_total"),
            repairs: counter!(description: "deliveries that this node has repeated, because a late call may have undone them",
                unit: Unit::Count, "rondel_core_feed_repairs_total"),
            pending_changes: gauge!(description: "this node's share of the unacknowledged changes of all feeds", unit: Unit::Count, "rondel_core_feed_pending_changes"),
            lag_seconds: gauge!(description: "age of the oldest unacknowledged change of any feed on this node", unit: Unit::Seconds, "rondel_core_feed_lag_seconds"),
            retention_used_ratio: gauge!(description: "highest ratio of a feed's lag to its retention", "rondel_core_feed_retention_used_ratio"),
            expired: gauge!(description: "feeds that have expired and are not deleted", unit: Unit::Count, "rondel_core_feeds_expired"),
        }
    }
}
