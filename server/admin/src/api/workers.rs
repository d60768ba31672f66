//! A node's background workers, as `GET /v1/status` lists them.

use rondel_core::env::{WorkerHealth, WorkerKind, WorkerStatus};
use serde::{Deserialize, Serialize};

pub(crate) const HEALTHY: &str = "healthy";
pub(crate) const RESTARTED: &str = "restarted";
pub(crate) const FAILING: &str = "failing";
pub(crate) const HUNG: &str = "hung";
pub(crate) const STOPPED: &str = "stopped";

/// The errors of these workers say why the cluster does not act, which an operator must know before acting in its place.
const AUTOMATIC_CHANGES: [&str; 2] = ["auto-replace", "auto-rebalance"];
/// They try again within this time, so an older error is over.
const RETRY_WITHIN_S: u64 = 35;

/// The health and history of one worker since its node started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WorkerReport {
    /// The worker's name, such as `hinted-handoff`.
    pub name: String,
    /// `healthy`, `restarted`, `failing`, `hung` or `stopped`.
    pub state: String,
    /// Whether a panic of this worker takes the node out of service.
    pub essential: bool,
    /// The number of panics.
    pub panics: u64,
    /// The number of passes that have failed with an error.
    pub errors: u64,
    /// Seconds since the last successful pass, if the worker reports its passes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub success_age_s: Option<u64>,
    /// The panic, error or hang behind `state`. For a healthy worker, the latest of either.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// Seconds since `failure`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure_age_s: Option<u64>,
}

impl WorkerReport {
    /// Whether the worker needs no attention.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.state == HEALTHY
    }

    /// Whether the worker has found an automatic change due, and waits for the reason in `failure`.
    pub(crate) fn waits(&self) -> bool {
        let is_current =
            |age_s: u64| age_s < RETRY_WITHIN_S && self.success_age_s.is_none_or(|since| since >= age_s);
        AUTOMATIC_CHANGES.contains(&self.name.as_str()) && self.failure_age_s.is_some_and(is_current)
    }
}

impl From<WorkerStatus> for WorkerReport {
    fn from(worker: WorkerStatus) -> Self {
        let state = match worker.health {
            WorkerHealth::Healthy => HEALTHY,
            WorkerHealth::Restarted => RESTARTED,
            WorkerHealth::Stopped => STOPPED,
            WorkerHealth::Hung => HUNG,
            _ => FAILING,
        };

        Self {
            name: worker.name.to_owned(),
            state: state.to_owned(),
            essential: worker.kind == WorkerKind::Essential,
            panics: worker.panics,
            errors: worker.errors,
            success_age_s: worker.since_success.map(|age| age.as_secs()),
            failure_age_s: worker.failure.as_ref().map(|failure| failure.age.as_secs()),
            failure: worker.failure.map(|failure| failure.message),
        }
    }
}
