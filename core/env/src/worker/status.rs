//! The history of a worker, and the health that follows from it.

use super::pass::PassTable;
use std::time::{Duration, Instant};

/// Errors without a success must span this long to count. A member's restart causes shorter series.
const FAILING_AFTER: Duration = Duration::from_mins(5);
/// How long a panic or the last error of a series affects the health. A worker that has nothing left to do reports no
/// success, so its errors must expire.
const REMEMBERED_FOR: Duration = Duration::from_hours(1);

/// What follows a worker's panic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkerKind {
    /// The work starts again after a backoff.
    #[default]
    Restartable,
    /// The node goes out of service.
    Essential,
    /// The work stays stopped, and the node serves without it.
    Once,
}

/// Whether a worker needs an operator's attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WorkerHealth {
    /// The worker runs or has finished.
    Healthy,
    /// The worker has panicked within the last hour, and is restarted.
    Restarted,
    /// Every pass has failed for at least five minutes.
    Failing,
    /// A panic has ended the worker until the node restarts.
    Stopped,
    /// A [watched](super::Worker::watch) pass has made no progress for at least five minutes.
    Hung,
}

/// The health and history of one worker since its node started.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerStatus {
    /// The worker's name.
    pub name: &'static str,
    /// What follows a panic.
    pub kind: WorkerKind,
    /// Whether the worker needs attention.
    pub health: WorkerHealth,
    /// The number of panics.
    pub panics: u64,
    /// The number of passes that have failed with an error.
    pub errors: u64,
    /// The time since the last successful pass, if the worker reports its passes.
    pub since_success: Option<Duration>,
    /// The panic, error or hang behind `health`. For a healthy worker, the latest of either.
    pub failure: Option<WorkerFailure>,
}

/// A panic or an error of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerFailure {
    /// The time since the failure.
    pub age: Duration,
    /// The beginning of the failure's text, on one line.
    pub message: String,
}

#[derive(Default)]
pub(super) struct WorkerRecord {
    kind: WorkerKind,
    is_stopped: bool,
    panics: u64,
    errors: u64,
    succeeded_at: Option<Instant>,
    /// The first error since the last success.
    failing_since: Option<Instant>,
    last_panic: Option<(Instant, String)>,
    last_error: Option<(Instant, String)>,
    pub(super) passes: PassTable,
}

impl WorkerRecord {
    pub(super) fn start(&mut self, kind: WorkerKind) {
        // The kind of the run that has stopped explains the state of the node.
        if !self.is_stopped {
            self.kind = kind;
        }
    }

    /// Records a successful pass, and returns whether the worker was failing.
    pub(super) fn succeed(&mut self, now: Instant) -> bool {
        let was_failing = self.is_failing(now);
        self.succeeded_at = Some(now);
        self.failing_since = None;
        was_failing
    }

    /// Records a failed pass, and returns whether the worker has just become failing.
    pub(super) fn fail(&mut self, now: Instant, message: String) -> bool {
        let was_failing = self.is_failing(now);
        if self.last_error.as_ref().is_some_and(|(at, _)| now >= *at + REMEMBERED_FOR) {
            self.failing_since = None;
        }

        self.errors += 1;
        self.failing_since.get_or_insert(now);
        self.last_error = Some((now, message));
        !was_failing && self.is_failing(now)
    }

    pub(super) fn panic(&mut self, now: Instant, kind: WorkerKind, message: String) {
        self.panics += 1;
        self.is_stopped |= kind != WorkerKind::Restartable;
        self.last_panic = Some((now, message));
    }

    pub(super) fn status(&self, name: &'static str, now: Instant) -> WorkerStatus {
        let age = |at: Instant| now.saturating_duration_since(at);
        let recorded = |failure: Option<&(Instant, String)>| {
            failure.map(|(at, message)| WorkerFailure { age: age(*at), message: message.clone() })
        };

        let health = self.health(now);
        let failure = match health {
            WorkerHealth::Stopped | WorkerHealth::Restarted => recorded(self.last_panic.as_ref()),
            WorkerHealth::Failing => recorded(self.last_error.as_ref()),
            WorkerHealth::Healthy => recorded(self.last_panic.as_ref().max(self.last_error.as_ref())),
            WorkerHealth::Hung => {
                let age = self.passes.hung_for().unwrap_or_default();
                Some(WorkerFailure { age, message: "its pass makes no progress".to_owned() })
            }
        };

        WorkerStatus {
            name,
            kind: self.kind,
            health,
            panics: self.panics,
            errors: self.errors,
            since_success: self.succeeded_at.map(age),
            failure,
        }
    }

    fn health(&self, now: Instant) -> WorkerHealth {
        if self.is_stopped {
            WorkerHealth::Stopped
        } else if self.passes.hung_for().is_some() {
            WorkerHealth::Hung
        } else if self.last_panic.as_ref().is_some_and(|(at, _)| now < *at + REMEMBERED_FOR) {
            WorkerHealth::Restarted
        } else if self.is_failing(now) {
            WorkerHealth::Failing
        } else {
            WorkerHealth::Healthy
        }
    }

    fn is_failing(&self, now: Instant) -> bool {
        let (Some(first), Some((last, _))) = (self.failing_since, &self.last_error) else { return false };
        *last >= first + FAILING_AFTER && now < *last + REMEMBERED_FOR
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need any instant")]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_errors_make_a_worker_failing_until_it_succeeds_or_falls_idle() {
        let start = Instant::now();
        let later = start + FAILING_AFTER;
        let mut record = WorkerRecord::default();

        assert!(!record.fail(start, "first".into()));
        assert_eq!(record.health(later), WorkerHealth::Healthy);

        assert!(record.fail(later, "second".into()));
        assert!(!record.fail(later, "third".into()), "the change is announced once");
        assert_eq!(record.health(later), WorkerHealth::Failing);
        assert_eq!(record.health(later + REMEMBERED_FOR), WorkerHealth::Healthy);

        assert!(record.succeed(later));
        assert_eq!(record.health(later), WorkerHealth::Healthy);
    }

    #[test]
    fn an_error_after_a_long_idle_time_begins_a_new_series() {
        let start = Instant::now();
        let mut record = WorkerRecord::default();

        record.fail(start, "first".into());
        assert!(!record.fail(start + REMEMBERED_FOR, "second".into()));
    }

    #[test]
    fn a_restart_is_forgotten_after_an_hour_but_a_stop_is_not() {
        let start = Instant::now();
        let mut record = WorkerRecord::default();

        record.panic(start, WorkerKind::Restartable, "bug".into());
        record.fail(start + Duration::from_secs(1), "timeout".into());
        assert_eq!(record.health(start), WorkerHealth::Restarted);
        assert_eq!(record.status("w", start).failure.unwrap().message, "bug");
        assert_eq!(record.health(start + REMEMBERED_FOR), WorkerHealth::Healthy);

        record.panic(start, WorkerKind::Once, "bug".into());
        assert_eq!(record.health(start + REMEMBERED_FOR), WorkerHealth::Stopped);
    }
}
