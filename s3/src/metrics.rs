//! The metrics of chunks and garbage collection.

use metrics::{
    Counter, Gauge, Recorder, counter, describe_counter, describe_gauge, gauge, with_local_recorder,
};

const CHUNKS_DELETED: &str = "rondel_s3_chunks_deleted_total";
const CHUNKS_MISSING: &str = "rondel_s3_chunks_missing_total";
const EXPIRED: &str = "rondel_s3_expired_keys_total";
const GC_LAG_SECONDS: &str = "rondel_s3_gc_lag_seconds";
const SWEEP_STOPPED: &str = "rondel_s3_sweep_stopped";

pub(crate) struct Metrics {
    pub(crate) chunks_collected: Counter,
    pub(crate) chunks_swept: Counter,
    pub(crate) chunks_missing: Counter,
    pub(crate) expired_keys: Counter,
    pub(crate) gc_lag_seconds: Gauge,
    pub(crate) sweep_stopped: Gauge,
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
            Self {
                chunks_collected: counter!(CHUNKS_DELETED, "by" => "collector"),
                chunks_swept: counter!(CHUNKS_DELETED, "by" => "sweep"),
                chunks_missing: counter!(CHUNKS_MISSING),
                expired_keys: counter!(EXPIRED),
                gc_lag_seconds: gauge!(GC_LAG_SECONDS),
                sweep_stopped: gauge!(SWEEP_STOPPED),
            }
        })
    }
}
