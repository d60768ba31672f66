//! Metrics of the node's background workers, and of the application's callbacks.

use super::SharedRecorder;
use crate::env::{Env, WorkerHealth};
use metrics::{Gauge, Unit, counter, describe_counter, describe_gauge, gauge};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

const HEALTHY: &str = "rondel_core_worker_healthy";
const PANICS: &str = "rondel_core_worker_panics_total";
const ERRORS: &str = "rondel_core_worker_errors_total";
const CALLBACK_FAULTS: &str = "rondel_core_callback_faults_total";

/// Workers start throughout the node's life, so their series are registered when they are published.
#[derive(Clone)]
pub struct WorkerMetrics {
    recorder: SharedRecorder,
    /// The gauge of each worker. Registering it again would allocate.
    healthy: Arc<Mutex<BTreeMap<&'static str, Gauge>>>,
}

impl WorkerMetrics {
    /// Describes the metrics to the thread's current recorder, which is `recorder`.
    pub(super) fn register(recorder: &SharedRecorder) -> Self {
        describe_gauge!(
            HEALTHY,
            "0 if a worker has stopped, hangs, keeps failing, or has panicked in the last hour"
        );
        describe_counter!(PANICS, Unit::Count, "panics of a worker");
        describe_counter!(ERRORS, Unit::Count, "passes of a worker that have failed");
        describe_counter!(
            CALLBACK_FAULTS,
            Unit::Count,
            "calls of a callback that have panicked, blocked or crashed"
        );
        Self { recorder: recorder.clone(), healthy: Arc::default() }
    }

    pub fn publish(&self, env: &Env) {
        let mut healthy = self.healthy.lock();
        metrics::with_local_recorder(&*self.recorder, || {
            for worker in env.workers() {
                let gauge =
                    healthy.entry(worker.name).or_insert_with(|| gauge!(HEALTHY, "worker" => worker.name));
                gauge.set(u8::from(worker.health == WorkerHealth::Healthy));

                // Most workers never fail, and their counters would only enlarge each scrape.
                if worker.failure.is_some() {
                    counter!(PANICS, "worker" => worker.name).absolute(worker.panics);
                    counter!(ERRORS, "worker" => worker.name).absolute(worker.errors);
                }
            }

            for faults in env.callback_faults() {
                for (kind, count) in
                    [("panic", faults.panics), ("block", faults.blocks), ("crash", faults.crashes)]
                {
                    counter!(CALLBACK_FAULTS, "owner" => faults.owner, "callback" => faults.callback, "kind" => kind).absolute(count);
                }
            }
        });
    }
}
