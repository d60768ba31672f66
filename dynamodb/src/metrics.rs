//! The metrics of the background work of tables.

use metrics::{Counter, Gauge, Recorder, counter, gauge, with_local_recorder};

pub(crate) struct TableMetrics {
    pub(crate) outbox_lag_seconds: Gauge,
    pub(crate) outbox_full: Counter,
    pub(crate) slowed_writes: Counter,
    pub(crate) stream_records: Counter,
    pub(crate) backfilled: Counter,
    pub(crate) expired: Counter,
}

impl TableMetrics {
    pub(crate) fn new(recorder: &dyn Recorder) -> Self {
        with_local_recorder(recorder, || Self {
            outbox_lag_seconds: gauge!(description: "Age of the oldest change that a stream or a global index lacks; one node reports it",
                    "rondel_dynamodb_outbox_lag_seconds"),
            outbox_full: counter!(description: "Writes that were throttled because their item's outbox was full", "rondel_dynamodb_outbox_full_total"),
            slowed_writes: counter!(description: "Writes that were delayed or throttled because of their table's backlog", "rondel_dynamodb_slowed_writes_total"),
            stream_records: counter!(description: "Stream records that this node has published", "rondel_dynamodb_stream_records_total"),
            backfilled: counter!(description: "Items that this node has visited for a new index or TTL attribute", "rondel_dynamodb_backfilled_items_total"),
            expired: counter!(description: "Items that this node has deleted by their TTL", "rondel_dynamodb_expired_items_total"),
        })
    }
}
