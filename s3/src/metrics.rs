//! The metrics of object storage.

use metrics::{Counter, Gauge, Recorder, counter, describe_counter, gauge, with_local_recorder};

const CHUNKS_DELETED: &str = "rondel_s3_chunks_deleted_total";

pub(crate) struct Metrics {
    pub(crate) chunks_collected: Counter,
    pub(crate) chunks_swept: Counter,
    pub(crate) chunks_missing: Counter,
    pub(crate) expired_keys: Counter,
    pub(crate) gc_lag_seconds: Gauge,
    pub(crate) sweep_stopped: Gauge,
    pub(crate) events_delivered: Counter,
    pub(crate) events_dropped: Counter,
    pub(crate) delivery_failures: Counter,
    pub(crate) versions_replicated: Counter,
    pub(crate) lock_refusals: Counter,
    pub(crate) pages_written: Counter,
    pub(crate) event_lag_seconds: Gauge,
    pub(crate) replication_lag_seconds: Gauge,
    pub(crate) master_keys_missing: Gauge,
}

impl Metrics {
    pub(crate) fn new(recorder: &dyn Recorder) -> Self {
        with_local_recorder(recorder, || {
            describe_counter!(
                CHUNKS_DELETED,
                "S3 chunks that this node has deleted, by the task that found them"
            );

            Self {
                chunks_collected: counter!(CHUNKS_DELETED, "by" => "collector"),
                chunks_swept: counter!(CHUNKS_DELETED, "by" => "sweep"),
                chunks_missing: counter!(description: "Reads that found a chunk of a stored S3 object missing", "rondel_s3_chunks_missing_total"),
                expired_keys: counter!(description: "S3 keys that lifecycle rules have changed", "rondel_s3_expired_keys_total"),
                gc_lag_seconds: gauge!(description: "How long this node has failed to collect S3 garbage that is due", "rondel_s3_gc_lag_seconds"),
                sweep_stopped: gauge!(description: "1 if the sweep deletes nothing, because metadata may have been lost", "rondel_s3_sweep_stopped"),
                events_delivered: counter!(description: "S3 events that webhooks have acknowledged to this node", "rondel_s3_events_delivered_total"),
                events_dropped: counter!(description: "S3 events that were given up without a delivery", "rondel_s3_events_dropped_total"),
                delivery_failures: counter!(description: "Failed attempts to deliver the events or versions of an S3 key", "rondel_s3_delivery_failures_total"),
                versions_replicated: counter!(description: "S3 versions that remote clusters have acknowledged to this node", "rondel_s3_replicated_versions_total"),
                lock_refusals: counter!(description: "Deletes and changes of a retention that object lock has refused", "rondel_s3_lock_refusals_total"),
                pages_written: counter!(description: "Pages of old S3 versions that this node has written", "rondel_s3_version_pages_written_total"),
                event_lag_seconds: gauge!(description: "The age of the oldest undelivered S3 event", "rondel_s3_event_lag_seconds"),
                replication_lag_seconds: gauge!(description: "The age of the oldest S3 change that waits for replication", "rondel_s3_replication_lag_seconds"),
                master_keys_missing: gauge!(description: "Master keys that the cluster uses and this node lacks", "rondel_s3_master_keys_missing"),
            }
        })
    }
}
