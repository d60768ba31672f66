//! The metrics of jobs, workers and hooks.

use metrics::{Counter, Gauge, Recorder, counter, describe_counter, gauge};

const JOBS: &str = "rondel_mapreduce_jobs_total";
const HOOK_CALLS: &str = "rondel_script_hook_calls_total";

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) jobs_ok: Counter,
    pub(crate) jobs_failed: Counter,
    pub(crate) jobs_timed_out: Counter,
    pub(crate) jobs_cancelled: Counter,
    pub(crate) jobs_refused: Counter,
    pub(crate) jobs_running: Gauge,
    pub(crate) jobs_waiting: Gauge,
    pub(crate) keys: Counter,
    pub(crate) scanned_keys: Counter,
    pub(crate) workers_started: Counter,
    pub(crate) workers_lost: Counter,
    pub(crate) hooks_ok: Counter,
    pub(crate) hooks_rejected: Counter,
    pub(crate) hooks_failed: Counter,
    hook_backlog: Gauge,
}

/// Counts a write in the backlog of post-commit hooks until it is dropped.
pub(crate) struct BacklogEntry(Gauge);

impl Drop for BacklogEntry {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

impl Metrics {
    pub(crate) fn new(recorder: &dyn Recorder) -> Self {
        metrics::with_local_recorder(recorder, || {
            describe_counter!(JOBS, "MapReduce jobs that this node has coordinated");
            describe_counter!(HOOK_CALLS, "Calls of commit hooks that are scripts");
            Self {
                jobs_ok: counter!(JOBS, "outcome" => "ok"),
                jobs_failed: counter!(JOBS, "outcome" => "failed"),
                jobs_timed_out: counter!(JOBS, "outcome" => "timeout"),
                jobs_cancelled: counter!(JOBS, "outcome" => "cancelled"),
                jobs_refused: counter!(JOBS, "outcome" => "refused"),
                jobs_running: gauge!(description: "MapReduce jobs that this node is coordinating", "rondel_mapreduce_jobs_running"),
                jobs_waiting: gauge!(description: "MapReduce jobs that wait for others to end", "rondel_mapreduce_jobs_waiting"),
                keys: counter!(description: "Input keys of the jobs that this node has coordinated", "rondel_mapreduce_keys_total"),
                scanned_keys: counter!(description: "Input keys that were read in storage order instead of looked up", "rondel_mapreduce_scanned_keys_total"),
                workers_started: counter!(description: "Worker processes that were started for scripts", "rondel_script_workers_started_total"),
                workers_lost: counter!(description: "Worker processes that crashed or were killed for not responding", "rondel_script_workers_lost_total"),
                hooks_ok: counter!(HOOK_CALLS, "outcome" => "ok"),
                hooks_rejected: counter!(HOOK_CALLS, "outcome" => "rejected"),
                hooks_failed: counter!(HOOK_CALLS, "outcome" => "failed"),
                hook_backlog: gauge!(description: "Writes whose post-commit scripts have not ended", "rondel_script_hook_backlog_writes"),
            }
        })
    }

    pub(crate) fn enter_hook_backlog(&self) -> BacklogEntry {
        self.hook_backlog.increment(1.0);
        BacklogEntry(self.hook_backlog.clone())
    }
}
