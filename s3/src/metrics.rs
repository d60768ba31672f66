//! The metrics of object storage.

use metrics::{
    Counter, Gauge, Recorder, counter, describe_counter, describe_gauge, gauge, with_local_recorder,
};

const CHUNKS_DELETED: &str = "rondel_s3_chunks_deleted_total";
const CHUNKS_MISSING: &str = "rondel_s3_chunks_missing_total";
const EXPIRED: &str = "rondel_s3_expired_keys_total";
const GC_LAG_SECONDS: &str = "rondel_s3_gc_lag_seconds";
const SWEEP_STOPPED: &str = "rondel_s3_sweep_stopped";
const EVENTS_DELIVERED: &str = "rondel_s3_events_delivered_total";
const EVENTS_DROPPED: &str = "rondel_s3_events_dropped_total";
const DELIVERY_FAILURES: &str = "rondel_s3_delivery_failures_total";
const VERSIONS_REPLICATED: &str = "rondel_s3_replicated_versions_total";
const LOCK_REFUSALS: &str = "rondel_s3_lock_refusals_total";
const PAGES_WRITTEN: &str = "rondel_s3_version_pages_written_total";
const EVENT_LAG_SECONDS: &str = "rondel_s3_event_lag_seconds";
const REPLICATION_LAG_SECONDS: &str = "rondel_s3_replication_lag_seconds";
const MASTER_KEYS_MISSING: &str = "rondel_s3_master_keys_missing";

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
            describe_counter!(CHUNKS_MISSING, "Reads that found a chunk of a stored S3 object missing");
            describe_counter!(EXPIRED, "S3 keys that lifecycle rules have changed");
            describe_gauge!(
                GC_LAG_SECONDS,
                "How long this node has failed to collect S3 garbage that is due"
            );
            describe_gauge!(
                SWEEP_STOPPED,
                "1 if the sweep deletes nothing, because metadata may have been lost"
            );
            describe_counter!(EVENTS_DELIVERED, "S3 events that webhooks have acknowledged to this node");
            describe_counter!(EVENTS_DROPPED, "S3 events that were given up without a delivery");
            describe_counter!(
                DELIVERY_FAILURES,
                "Failed attempts to deliver the events or versions of an S3 key"
            );
            describe_counter!(
                VERSIONS_REPLICATED,
                "S3 versions that remote clusters have acknowledged to this node"
            );
            describe_counter!(
                LOCK_REFUSALS,
                "Deletes and changes of a retention that object lock has refused"
            );
            describe_counter!(PAGES_WRITTEN, "Pages of old S3 versions that this node has written");
            describe_gauge!(EVENT_LAG_SECONDS, "The age of the oldest undelivered S3 event");
            describe_gauge!(
                REPLICATION_LAG_SECONDS,
                "The age of the oldest S3 change that waits for replication"
            );
            describe_gauge!(MASTER_KEYS_MISSING, "Master keys that the cluster uses and this node lacks");

            Self {
                chunks_collected: counter!(CHUNKS_DELETED, "by" => "collector"),
                chunks_swept: counter!(CHUNKS_DELETED, "by" => "sweep"),
                chunks_missing: counter!(CHUNKS_MISSING),
                expired_keys: counter!(EXPIRED),
                gc_lag_seconds: gauge!(GC_LAG_SECONDS),
                sweep_stopped: gauge!(SWEEP_STOPPED),
                events_delivered: counter!(EVENTS_DELIVERED),
                events_dropped: counter!(EVENTS_DROPPED),
                delivery_failures: counter!(DELIVERY_FAILURES),
                versions_replicated: counter!(VERSIONS_REPLICATED),
                lock_refusals: counter!(LOCK_REFUSALS),
                pages_written: counter!(PAGES_WRITTEN),
                event_lag_seconds: gauge!(EVENT_LAG_SECONDS),
                replication_lag_seconds: gauge!(REPLICATION_LAG_SECONDS),
                master_keys_missing: gauge!(MASTER_KEYS_MISSING),
            }
        })
    }
}
