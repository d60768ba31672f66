//! The diagnostic rule for the audit log.

use super::{Finding, Severity::Warning};
use crate::api::status::NodeStatus;

pub(super) fn finding(node: &NodeStatus) -> Option<Finding> {
    let finding = || {
        Finding::new(
            (Warning, "audit-events-lost"),
            format!("{}: the audit log has dropped events in the last day", node.name),
            "Its disk did not keep up, and requests never wait for it.",
            "move `audit.file` to a disk that answers; the lines with `lost` in `what` count the dropped events",
        )
    };
    node.audit_events_lost.then(|| finding().about(&node.name))
}
