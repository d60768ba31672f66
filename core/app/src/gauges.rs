//! The gauges for an operator's alerts: failed tasks, the backlogs of entities, and the age of the last backup.

use metrics::{describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusRecorder;
use rondel_core::{Cluster, entity::EntityBacklog};
use std::{sync::Arc, time::Duration};

/// Failed tasks of one type are counted up to this number, which one index query returns.
pub(crate) const FAILED_TASKS_MAX: usize = 1000;
/// A count asks a majority of every partition, so it does not run at each scrape.
const COUNT_INTERVAL: Duration = Duration::from_secs(30);

const FAILED_TASKS: &str = "rondel_failed_tasks";
const STATE_BYTES: &str = "rondel_entity_state_bytes";
const OUTBOX_SENDS: &str = "rondel_entity_outbox_sends";
const OUTBOX_AGE: &str = "rondel_entity_outbox_age_seconds";
const MISSING_METHODS: &str = "rondel_entity_missing_methods";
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
            match tasks.backlog().await {
                Ok(Some(backlog)) => with_local_recorder(&recorder, || set_backlog(tasks.name(), &backlog)),
                Ok(None) => {}
                Err(error) => tracing::debug!(entity = tasks.name(), %error, "cannot measure the outboxes"),
            }
        }

        // Histograms keep every sample until this runs, and nobody may be scraping.
        recorder.handle().run_upkeep();
        node.env().sleep(COUNT_INTERVAL).await;
    }
}

fn set_backlog(kind: &'static str, backlog: &EntityBacklog) {
    describe_gauge!(STATE_BYTES, "the largest entity state on this node, by type");
    describe_gauge!(OUTBOX_SENDS, "the longest outbox on this node or stalled anywhere, by type");
    describe_gauge!(OUTBOX_AGE, "age of the oldest send on this node or stalled anywhere");
    describe_gauge!(MISSING_METHODS, "methods of stored sends that this release lacks, by type");

    let counts = [
        (STATE_BYTES, backlog.state_bytes),
        (OUTBOX_SENDS, backlog.sends),
        (MISSING_METHODS, backlog.missing_methods.len()),
    ];
    for (name, count) in counts {
        gauge!(name, "type" => kind).set(u32::try_from(count).unwrap_or(u32::MAX));
    }
    gauge!(OUTBOX_AGE, "type" => kind).set(backlog.send_age);

    for missing in &backlog.missing_methods {
        tracing::warn!(
            entity = missing.entity,
            call = missing.number,
            sender = format!("{kind}/{}", missing.sender.escape_debug()),
            "this release lacks a method that stored sends name: deploy one that has it, or cancel the sends"
        );
    }
}

pub(crate) fn set_backup_age(node: &Cluster, recorder: &PrometheusRecorder) {
    let Some(began_ms) = node.last_backup_ms() else { return };
    with_local_recorder(recorder, || {
        describe_gauge!(BACKUP_AGE, "Age of the last complete backup; absent without one");
        gauge!(BACKUP_AGE).set(Duration::from_millis(node.env().unix_ms().saturating_sub(began_ms)));
    });
}
