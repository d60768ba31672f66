//! A recorder that keeps a copy of the few metrics that a node reads itself. The Prometheus exporter offers only the text of all.

use super::{MetricsSnapshot, REQUEST_SECONDS, Sample};
use crate::admission::{CLIENT_REQUESTS, CLIENT_SECONDS};
use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

const HISTOGRAMS: [&str; 2] = [CLIENT_SECONDS, REQUEST_SECONDS];
/// The counters and gauges.
pub(super) const NUMBERS: &[&str] = &[
    CLIENT_REQUESTS,
    "process_resident_memory_bytes",
    "rondel_admission_shed_requests_total",
    "rondel_cli_certificate_expires_seconds",
    "rondel_cli_http_connections_refused_total",
    "rondel_cli_pb_connections",
    "rondel_cli_pb_connections_refused_total",
    "rondel_cli_target_files_failing",
    "rondel_cli_tls_reload_failing",
    "rondel_core_clock_behind_seconds",
    "rondel_core_clock_jump_seconds",
    "rondel_core_clock_unconfirmed_seconds",
    "rondel_core_compared_partitions_total",
    "rondel_core_exchanged_rows_total",
    "rondel_core_foreign_dots_total",
    "rondel_core_future_timestamp_seconds",
    "rondel_core_hot_key_refusals_total",
    "rondel_core_link_lag_seconds",
    "rondel_core_memory_refusals_total",
    "rondel_core_read_repairs_total",
    "rondel_core_replica_operations_total",
    "rondel_core_shed_requests_total",
    "rondel_core_store_btree_files",
    "rondel_core_store_converting",
    "rondel_core_store_denied_total",
    "rondel_core_store_file_bytes",
    "rondel_core_store_index_bytes",
    "rondel_core_store_index_cache_bytes",
    "rondel_core_store_index_reads_total",
    "rondel_core_store_merge_lacking_bytes",
    "rondel_core_store_merges_blocked",
    "rondel_core_store_runs",
    "rondel_core_store_vain_reads_total",
    "rondel_core_store_write_lacking_bytes",
    "rondel_dynamodb_connections_refused_total",
    "rondel_mapreduce_jobs_total",
    "rondel_s3_connections_refused_total",
    "rondel_script_hook_backlog_writes",
];

/// Passes all metrics on to another recorder, and lets the node take a [snapshot](super::MetricsSource) of those that it needs.
pub struct MetricsTap {
    recorder: Arc<dyn Recorder + Send + Sync>,
    bounds_s: &'static [f64],
    /// The label `le` of each bucket.
    bound_labels: Vec<String>,
    series: Mutex<TappedSeries>,
}

#[derive(Default)]
struct TappedSeries {
    counters: BTreeMap<Key, Arc<Tapped<Counter>>>,
    gauges: BTreeMap<Key, Arc<Tapped<Gauge>>>,
    histograms: BTreeMap<Key, Arc<TappedHistogram>>,
}

struct Tapped<H> {
    handle: H,
    /// A counter's value, or the bits of a gauge's.
    copy: AtomicU64,
}

struct TappedHistogram {
    handle: Histogram,
    /// The names of the buckets, the sum and the count.
    names: [String; 3],
    bounds_s: &'static [f64],
    /// Not cumulative. The last bucket has no bound.
    buckets: Vec<AtomicU64>,
    /// The bits of the sum.
    sum_s: AtomicU64,
}

impl MetricsTap {
    /// Wraps a recorder. `latency_bounds_s` are the ascending upper bounds of the histograms' buckets.
    #[must_use]
    pub fn new(recorder: Arc<dyn Recorder + Send + Sync>, latency_bounds_s: &'static [f64]) -> Self {
        let bound_labels = latency_bounds_s.iter().chain(&[f64::INFINITY]).map(f64::to_string).collect();
        Self { recorder, bounds_s: latency_bounds_s, bound_labels, series: Mutex::default() }
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&MetricsSnapshot<'_>) -> T) -> T {
        let series = self.series.lock();
        let mut samples = Vec::new();
        for (key, counter) in &series.counters {
            samples.push(sample(key.name(), key, counter.copy.load(Relaxed) as f64));
        }
        for (key, gauge) in &series.gauges {
            samples.push(sample(key.name(), key, f64::from_bits(gauge.copy.load(Relaxed))));
        }
        for (key, histogram) in &series.histograms {
            histogram.add_samples(key, &self.bound_labels, &mut samples);
        }
        read(&MetricsSnapshot { samples, is_tapped: true })
    }
}

impl TappedHistogram {
    fn add_samples<'a>(&'a self, key: &'a Key, bound_labels: &'a [String], samples: &mut Vec<Sample<'a>>) {
        // Most series stay empty.
        if self.buckets.iter().all(|bucket| bucket.load(Relaxed) == 0) {
            return;
        }

        let [bucket_name, sum_name, count_name] = &self.names;
        let mut count = 0;
        for (bucket, bound) in self.buckets.iter().zip(bound_labels) {
            count += bucket.load(Relaxed);
            let mut bucket = sample(bucket_name, key, count as f64);
            bucket.labels.push(("le", bound.into()));
            samples.push(bucket);
        }
        samples.push(sample(sum_name, key, f64::from_bits(self.sum_s.load(Relaxed))));
        samples.push(sample(count_name, key, count as f64));
    }
}

fn sample<'a>(name: &'a str, key: &'a Key, value: f64) -> Sample<'a> {
    Sample { name, labels: key.labels().map(|label| (label.key(), label.value().into())).collect(), value }
}

impl Recorder for MetricsTap {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.recorder.describe_counter(key, unit, description);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.recorder.describe_gauge(key, unit, description);
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.recorder.describe_histogram(key, unit, description);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        let handle = self.recorder.register_counter(key, metadata);
        if !NUMBERS.contains(&key.name()) {
            return handle;
        }
        let tapped = Tapped { handle, copy: AtomicU64::new(0) };
        Counter::from_arc(self.series.lock().counters.entry(key.clone()).or_insert(Arc::new(tapped)).clone())
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        let handle = self.recorder.register_gauge(key, metadata);
        if !NUMBERS.contains(&key.name()) {
            return handle;
        }
        let tapped = Tapped { handle, copy: AtomicU64::new(0) };
        Gauge::from_arc(self.series.lock().gauges.entry(key.clone()).or_insert(Arc::new(tapped)).clone())
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        let handle = self.recorder.register_histogram(key, metadata);
        if !HISTOGRAMS.contains(&key.name()) {
            return handle;
        }
        let tapped = TappedHistogram {
            handle,
            names: ["bucket", "sum", "count"].map(|part| format!("{}_{part}", key.name())),
            bounds_s: self.bounds_s,
            buckets: self.bound_labels.iter().map(|_| AtomicU64::new(0)).collect(),
            sum_s: AtomicU64::new(0),
        };
        Histogram::from_arc(
            self.series.lock().histograms.entry(key.clone()).or_insert(Arc::new(tapped)).clone(),
        )
    }
}

impl CounterFn for Tapped<Counter> {
    fn increment(&self, value: u64) {
        self.handle.increment(value);
        CounterFn::increment(&self.copy, value);
    }

    fn absolute(&self, value: u64) {
        self.handle.absolute(value);
        self.copy.absolute(value);
    }
}

impl GaugeFn for Tapped<Gauge> {
    fn increment(&self, value: f64) {
        self.handle.increment(value);
        GaugeFn::increment(&self.copy, value);
    }

    fn decrement(&self, value: f64) {
        self.handle.decrement(value);
        self.copy.decrement(value);
    }

    fn set(&self, value: f64) {
        self.handle.set(value);
        self.copy.set(value);
    }
}

impl HistogramFn for TappedHistogram {
    fn record(&self, value: f64) {
        self.handle.record(value);
        self.buckets[self.bounds_s.partition_point(|bound| *bound < value)].fetch_add(1, Relaxed);
        GaugeFn::increment(&self.sum_s, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        admission::{Api, RequestKind},
        snapshot::MetricsSource,
    };
    use metrics::{counter, gauge, histogram};
    use metrics_exporter_prometheus::PrometheusBuilder;

    #[test]
    fn a_snapshot_of_the_tap_reads_as_the_exporters_text_does() {
        const BOUNDS_S: &[f64] = &[0.25, 2.0];
        let exporter = Arc::new(PrometheusBuilder::new().set_buckets(BOUNDS_S).unwrap().build_recorder());
        let tap = Arc::new(MetricsTap::new(exporter.clone(), BOUNDS_S));
        metrics::with_local_recorder(&*tap, || {
            for (seconds, outcome) in [(0.125, "ok"), (0.25, "ok"), (1.0, "failed"), (4.0, "ok")] {
                histogram!(REQUEST_SECONDS, "service" => "kv", "operation" => "read", "outcome" => outcome)
                    .record(seconds);
                histogram!(CLIENT_SECONDS, "api" => Api::Pb.label(), "operation" => "read").record(seconds);
                counter!(CLIENT_REQUESTS, "api" => Api::Pb.label(), "operation" => "read", "outcome" => outcome).increment(1);
                gauge!("rondel_cli_pb_connections").increment(seconds);
            }
            gauge!("rondel_cli_pb_connections").decrement(1);
            counter!("rondel_core_read_repairs_total").absolute(7);
            counter!("untapped").increment(1);
        });
        assert!(exporter.handle().render().contains("untapped 1"));

        let read = |snapshot: &MetricsSnapshot<'_>| {
            let numbers = Vec::from_iter(NUMBERS.iter().map(|name| snapshot.sum(name)));
            (
                numbers,
                snapshot.reads(Some("kv")),
                snapshot.client_requests(Api::Pb, RequestKind::Read).unwrap(),
            )
        };
        let tapped = MetricsSource::Tap(tap).read(read);
        assert_eq!(tapped, MetricsSource::Text(Arc::new(move || exporter.handle().render())).read(read));
        assert_eq!(tapped.1.buckets, [(0.25, 2), (2.0, 2), (f64::INFINITY, 3)]);
    }
}
