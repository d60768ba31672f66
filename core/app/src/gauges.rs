//! The gauges for an operator's alerts: failed tasks, and the age of the last backup. Each describes the whole cluster.

use metrics::{describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusRecorder;
use rondel_core::Cluster;
use std::{sync::Arc, time::Duration};

/// Failed tasks of one type are counted up to this number, which one index query returns.
pub(crate) const FAILED_TASKS_MAX: usize = 1000;
/// A count asks a majority of every partition, so it does not run at each scrape.
const COUNT_INTERVAL: Duration = Duration::from_secs(30);

const FAILED_TASKS: &str = "rondel_failed_tasks";
/// The `rondel` binary has the same gauge, so that one alert serves both.
const BACKUP_AGE: &str = "rondel_backup_age_seconds";

/// Counts the failed tasks for the lifetime of the node.
pub(crate) async fn run(node: Cluster, recorder: Arc<PrometheusRecorder>) {
    loop {
        for tasks in node.task_types() {
            match tasks.count_failed(FAILED_TASKS_MAX).await {
                Ok(count) => with_local_recorder(&recorder, || {
                    describe_gauge!(
                        FAILED_TASKS,
                        "tasks of the cluster that wait to be retried or cancelled"
                    );
                    gauge!(FAILED_TASKS, "type" => tasks.name())
                        .set(u32::try_from(count).unwrap_or(u32::MAX));
                }),
                Err(error) => tracing::debug!(task = tasks.name(), %error, "cannot count the failed tasks"),
            }
        }

        // Histograms keep every sample until this runs, and nobody may be scraping.
        recorder.handle().run_upkeep();
        node.env().sleep(COUNT_INTERVAL).await;
    }
}

pub(crate) fn set_backup_age(node: &Cluster, recorder: &PrometheusRecorder) {
    let Some(began_ms) = node.last_backup_ms() else { return };
    with_local_recorder(recorder, || {
        describe_gauge!(BACKUP_AGE, "time since the last complete backup began");
        gauge!(BACKUP_AGE).set(Duration::from_millis(node.env().unix_ms().saturating_sub(began_ms)));
    });
}
