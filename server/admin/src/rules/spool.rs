//! The diagnostic rule for the temporary files of slow transfers.

use super::{Finding, Severity::Warning};
use crate::api::status::NodeStatus;

pub(super) fn finding(node: &NodeStatus) -> Option<Finding> {
    let finding = || {
        Finding::new(
            (Warning, "spool-fails"),
            format!("{}: large transfers have found no room in the last ten minutes", node.name),
            "Slow clients hold the node's buffers, and its spool directory is full or failing. Large requests wait, or are refused.".to_owned(),
            "free disk space on the node, or limit the user with `rondel quota set --user`",
        )
    };
    node.spool_fails.then(|| finding().about(&node.name))
}
