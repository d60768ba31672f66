//! The metrics of the background work of tables.

use metrics::{
    Counter, Gauge, Recorder, counter, describe_counter, describe_gauge, gauge, with_local_recorder,
};

const OUTBOX_LAG_SECONDS: &str = "rondel_dynamodb_outbox_lag_seconds";
const OUTBOX_FULL: &str = "rondel_dynamodb_outbox_full_total";
const SLOWED_WRITES: &str = "rondel_dynamodb_slowed_writes_total";
const STREAM_RECORDS: &str = "rondel_dynamodb_stream_records_total";
const BACKFILLED: &str = "rondel_dynamodb_backfilled_items_total";
const EXPIRED: &str = "rondel_dynamodb_expired_items_total";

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
        with_local_recorder(recorder, || {
            describe_gauge!(
                OUTBOX_LAG_SECONDS,
                "Age of the oldest change that a stream or a global index lacks; one node reports it"
            );
            describe_counter!(OUTBOX_FULL, "Writes that were throttled because their item's outbox was full");
            describe_counter!(
                SLOWED_WRITES,
                "Writes that were delayed or throttled because of their table's backlog"
            );
            describe_counter!(STREAM_RECORDS, "Stream records that this node has published");
            describe_counter!(
                BACKFILLED,
                "Items that this node has visited for a new index or TTL attribute"
            );
            describe_counter!(EXPIRED, "Items that this node has deleted by their TTL");
            Self {
                outbox_lag_seconds: gauge!(OUTBOX_LAG_SECONDS),
                outbox_full: counter!(OUTBOX_FULL),
                slowed_writes: counter!(SLOWED_WRITES),
                stream_records: counter!(STREAM_RECORDS),
                backfilled: counter!(BACKFILLED),
                expired: counter!(EXPIRED),
            }
        })
    }
}
