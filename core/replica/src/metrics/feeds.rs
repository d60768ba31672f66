//! Metrics of change feeds.

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};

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
        describe_counter!(
            "rondel_core_feed_changes_total",
            Unit::Count,
            "changes that this node has returned to the consumers of feeds"
        );
        describe_counter!(
            "rondel_core_feed_delivery_failures_total",
            Unit::Count,
            "failed calls of webhooks, durable hooks and change handlers"
        );
        describe_counter!(
            "rondel_core_feed_deferrals_total",
            Unit::Count,
            "changes that this node has put back after a failed attempt"
        );
        describe_counter!(
            "rondel_core_feed_dead_letters_total",
            Unit::Count,
            "changes that this node has given up on, after too many attempts or a rejection"
        );
        describe_counter!(
            "rondel_core_feed_repairs_total",
            Unit::Count,
            "deliveries that this node has repeated, because a late call may have undone them"
        );
        describe_gauge!(
            "rondel_core_feed_pending_changes",
            Unit::Count,
            "this node's share of the unacknowledged changes of all feeds"
        );
        describe_gauge!(
            "rondel_core_feed_lag_seconds",
            Unit::Seconds,
            "age of the oldest unacknowledged change of any feed on this node"
        );
        describe_gauge!(
            "rondel_core_feed_retention_used_ratio",
            "highest ratio of a feed's lag to its retention"
        );
        describe_gauge!(
            "rondel_core_feeds_expired",
            Unit::Count,
            "feeds that have expired and are not deleted"
        );

        Self {
            changes: counter!("rondel_core_feed_changes_total"),
            delivery_failures: counter!("rondel_core_feed_delivery_failures_total"),
            deferrals: counter!("rondel_core_feed_deferrals_total"),
            dead_letters: counter!("rondel_core_feed_dead_letters_total"),
            repairs: counter!("rondel_core_feed_repairs_total"),
            pending_changes: gauge!("rondel_core_feed_pending_changes"),
            lag_seconds: gauge!("rondel_core_feed_lag_seconds"),
            retention_used_ratio: gauge!("rondel_core_feed_retention_used_ratio"),
            expired: gauge!("rondel_core_feeds_expired"),
        }
    }
}
