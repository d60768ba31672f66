//! The Prometheus recorder of a node, with the bucket bounds of its histograms.

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};

/// From 100 µs to 30 s: the bounds of every latency histogram, in seconds.
pub(crate) const LATENCY_BOUNDS: [f64; 17] = [
    0.0001, 0.000_25, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
    30.0,
];
/// The bounds of every histogram of counts.
const COUNT_BOUNDS: [f64; 11] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0];
/// From 256 bytes to 16 MiB: the bounds of every histogram of sizes.
const BYTES_BOUNDS: [f64; 9] =
    [256.0, 1024.0, 4096.0, 16_384.0, 65_536.0, 262_144.0, 1_048_576.0, 4_194_304.0, 16_777_216.0];

/// Returns a recorder that chooses a histogram's bounds by the unit at the end of its name.
pub(crate) fn recorder() -> PrometheusRecorder {
    PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &LATENCY_BOUNDS)
        .and_then(|builder| {
            builder.set_buckets_for_metric(Matcher::Suffix("_bytes".to_owned()), &BYTES_BOUNDS)
        })
        .and_then(|builder| builder.set_buckets(&COUNT_BOUNDS))
        .expect("no list of bounds is empty")
        .build_recorder()
}
