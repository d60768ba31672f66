//! The metrics of searches and indexes.

use crate::IndexStatus;
use metrics::{
    Counter, Histogram, Recorder, counter, describe_counter, describe_gauge, gauge, histogram,
    with_local_recorder,
};
use std::sync::Arc;

const QUERIES: &str = "rondel_search_queries_total";
const DOCUMENTS: &str = "rondel_search_documents";
const INDEX_BYTES: &str = "rondel_search_index_bytes";
const LAG_SECONDS: &str = "rondel_search_lag_seconds";
const UNVERIFIED_CELLS: &str = "rondel_search_unverified_cells";

#[derive(Clone)]
pub(crate) struct Metrics {
    recorder: Arc<dyn Recorder + Send + Sync>,
    pub(crate) queries_ok: Counter,
    pub(crate) queries_invalid: Counter,
    pub(crate) queries_unavailable: Counter,
    pub(crate) query_seconds: Histogram,
    pub(crate) corrupt_segments: Counter,
}

impl Metrics {
    pub(crate) fn new(recorder: Arc<dyn Recorder + Send + Sync>) -> Self {
        with_local_recorder(&*recorder.clone(), || {
            describe_counter!(QUERIES, "Searches that this node has coordinated");
            describe_gauge!(DOCUMENTS, "Documents on this node, by index");
            describe_gauge!(INDEX_BYTES, "Size on this node, by index");
            describe_gauge!(LAG_SECONDS, "Age of the oldest unindexed change, by index");
            describe_gauge!(UNVERIFIED_CELLS, "Hash tree leaves left to index or check, by index");
            Self {
                recorder,
                queries_ok: counter!(QUERIES, "outcome" => "ok"),
                queries_invalid: counter!(QUERIES, "outcome" => "invalid"),
                queries_unavailable: counter!(QUERIES, "outcome" => "unavailable"),
                query_seconds: histogram!(description: "Duration of searches", "rondel_search_query_seconds"),
                corrupt_segments: counter!(description: "Corrupt index segments that were found and rebuilt", "rondel_search_corrupt_segments_total"),
            }
        })
    }

    pub(crate) fn publish(&self, status: &IndexStatus) {
        with_local_recorder(&*self.recorder, || {
            for (name, value) in [
                (DOCUMENTS, status.documents as f64),
                (INDEX_BYTES, status.bytes as f64),
                (LAG_SECONDS, status.lag_ms as f64 / 1000.0),
                (UNVERIFIED_CELLS, status.unverified_cells.into()),
            ] {
                gauge!(name, "index" => status.name.clone()).set(value);
            }
        });
    }
}
