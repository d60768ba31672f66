//! The recorder behind `/metrics`, and its installation as the global recorder for the program's own metrics.
//!
//! A process can install only one global recorder, and a program may install its own at any time before it uses a metric,
//! even inside `serve`. So ours is installed by that first use, which a thread-local recorder on each of our threads notices.
//! For threads that are not ours, serving HTTP and scraping a ready node install it too.

use crate::Result;
use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, LocalRecorderGuard, Metadata, Recorder, SharedString, Unit,
};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use std::{
    cell::RefCell,
    sync::{Arc, Once, OnceLock},
};

/// Histogram buckets for latencies, in seconds.
const SECONDS: [f64; 12] = [0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 1.0, 5.0, 30.0];
/// Histogram buckets for all other metrics.
const COUNTS: [f64; 8] = [1.0, 4.0, 16.0, 64.0, 256.0, 1024.0, 65_536.0, 1_048_576.0];

/// The recorder of the process's first node.
static CANDIDATE: OnceLock<Arc<PrometheusRecorder>> = OnceLock::new();
static INSTALL: Once = Once::new();

thread_local! {
    static WATCH: RefCell<Option<LocalRecorderGuard<'static>>> =
        RefCell::new(Some(metrics::set_default_local_recorder(&FirstUse)));
}

/// Creates a node's recorder.
pub(crate) fn create() -> Result<Arc<PrometheusRecorder>> {
    let builder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS)?
        .set_buckets(&COUNTS)?;
    let recorder = Arc::new(builder.build_recorder());

    CANDIDATE.get_or_init(|| recorder.clone());
    watch_thread();
    callback_runtime();
    Ok(recorder)
}

/// Starts the runtime of the program's callbacks, with a watch on each of its threads.
pub(crate) fn callback_runtime() -> &'static tokio::runtime::Handle {
    rondel_core::env::callback_runtime(watch_thread)
}

/// Makes the first use of a metric on this thread [`install`] the recorder. Every thread that runs the program's code must
/// call this first. Further calls do nothing.
pub(crate) fn watch_thread() {
    WATCH.with(|_| ());
}

/// Makes the node's recorder the global one, unless the program has installed its own.
pub(crate) fn install() {
    let Some(recorder) = CANDIDATE.get() else { return };
    INSTALL.call_once(|| {
        if metrics::set_global_recorder(recorder.clone()).is_err() {
            tracing::debug!("the program has its own recorder, so its metrics are not on /metrics");
        }
    });
}

/// A thread's recorder until its first use.
struct FirstUse;

impl FirstUse {
    fn forward<T>(call: impl FnOnce(&dyn Recorder) -> T) -> T {
        install();
        // Dropping the guard uncovers the global recorder.
        drop(WATCH.take());
        metrics::with_recorder(call)
    }
}

impl Recorder for FirstUse {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        Self::forward(|global| global.describe_counter(key, unit, text));
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        Self::forward(|global| global.register_counter(key, metadata))
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        Self::forward(|global| global.describe_gauge(key, unit, text));
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        Self::forward(|global| global.register_gauge(key, metadata))
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        Self::forward(|global| global.describe_histogram(key, unit, text));
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        Self::forward(|global| global.register_histogram(key, metadata))
    }
}
