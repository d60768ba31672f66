//! Replica failure during a request. The failure detector takes about two seconds to mark a disconnected replica down,
//! and only then can a fallback replace it. A request that is short of its quorum waits for that instead of failing.

use crate::reply::{Failure, FailureCode};
use std::time::Duration;

/// How often a request checks whether a silent replica is still up.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How long to wait for a disconnected replica to return or be marked down. It exceeds the failure detection time.
pub(super) const LOST_MAX: Duration = Duration::from_secs(4);

/// How long a write asks an overloaded owner again, if no other node can take its place. A flush ends most backlogs in this time.
pub(super) const BUSY_MAX: Duration = Duration::from_millis(500);

/// Returns whether a failure indicates a node that has stopped or is not ready yet.
pub fn is_of_a_lost_node(failure: &Failure) -> bool {
    matches!(failure.code, FailureCode::Disconnected | FailureCode::Unreachable | FailureCode::NotServing)
}
