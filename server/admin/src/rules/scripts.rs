//! The diagnostic rule for commit hooks that are scripts.

use super::{Finding, Severity::Warning, sentence};
use crate::api::status::NodeStatus;

pub(super) fn finding(node: &NodeStatus) -> Option<Finding> {
    let finding = Finding::new(
        (Warning, "scripts-fail"),
        format!("{}: scripts have failed in the last ten minutes", node.name),
        format!(
            "{} A failed pre-commit hook refuses its write, and a failed post-commit hook is not repeated.",
            sentence(node.script_trouble.as_ref()?)
        ),
        "`rondel hook list` shows the message and the key; store a corrected script with `rondel hook upload`, and \
         name it in the bucket's properties",
    );
    Some(finding.about(&node.name))
}
