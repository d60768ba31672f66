//! The diagnostic rules for background workers that panic, hang or keep failing.

use super::{
    Finding,
    Severity::{Critical, Note, Warning},
    sentence,
};
use crate::api::{
    status::NodeStatus,
    workers::{FAILING, HUNG, RESTARTED, STOPPED, WorkerReport},
};

pub(super) fn findings(node: &NodeStatus) -> impl Iterator<Item = Finding> {
    // On a node that is out of service, errors and hangs are only a consequence.
    let is_consequence = |worker: &WorkerReport| !node.serving && [FAILING, HUNG].contains(&&*worker.state);
    let workers = node.workers.iter().filter(move |worker| !is_consequence(worker));
    workers.filter_map(|worker| Some(finding(&node.name, worker)?.about(&node.name)))
}

/// Whether a finding of this module explains why the node is out of service.
pub(super) fn has_stopped_node(node: &NodeStatus) -> bool {
    node.workers.iter().any(|worker| worker.essential && worker.state == STOPPED)
}

fn finding(node: &str, worker: &WorkerReport) -> Option<Finding> {
    let WorkerReport { name, panics, .. } = worker;
    let failure = worker.failure.as_deref()?;
    let age_s = worker.failure_age_s.unwrap_or(0);
    let panic = sentence(&format!("panic number {panics} was {age_s} s ago: {failure}"));

    let finding = match &*worker.state {
        RESTARTED => Finding::new(
            (Warning, "worker-restarted"),
            format!("{node} has restarted its worker {name} after a panic"),
            panic,
            "report the bug with the node's log; if the panics continue, restart the node",
        ),
        FAILING => Finding::new(
            (Warning, "worker-failing"),
            format!("the worker {name} of {node} has failed for over five minutes"),
            sentence(&format!("its last error was {age_s} s ago: {failure}")),
            "remove the cause of this error, which another finding may name; the worker retries by itself",
        ),
        HUNG => Finding::new(
            (Warning, "worker-hung"),
            format!("the worker {name} of {node} has hung for {age_s} s"),
            sentence(failure),
            "check the node's disks and mounts; if they answer, report the bug with the node's log, and restart the node",
        ),
        STOPPED => Finding::new(
            (Critical, "worker-stopped"),
            match worker.essential {
                true => format!("{node} is out of service, because its worker {name} has panicked"),
                false => format!("{node} runs without its worker {name}, which has panicked"),
            },
            panic,
            "restart the node, and report the bug with the node's log",
        ),
        _ if worker.waits() => Finding::new(
            (Note, "automation-waits"),
            failure,
            format!("The worker {name} of {node} has found this {age_s} s ago."),
            "remove the cause; the cluster then goes on by itself",
        ),
        _ => return None,
    };
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::workers::HEALTHY;

    #[test]
    fn a_recent_refusal_to_replace_a_member_is_reported_at_once() {
        let found = [5, 60].map(|age_s| {
            let failure = Some("n4 is not replaced".to_owned());
            let worker = WorkerReport {
                name: "auto-replace".into(),
                failure,
                failure_age_s: Some(age_s),
                ..Default::default()
            };
            finding("node1", &worker).map(|found| found.what)
        });
        assert_eq!(found, [Some("n4 is not replaced".into()), None]);
    }

    #[test]
    fn each_unhealthy_state_has_a_rule_that_quotes_the_failure() {
        let rule = |state: &str| {
            let failure = Some("no quorum".to_owned());
            let worker =
                WorkerReport { name: "timers".into(), state: state.into(), failure, ..Default::default() };
            let found = finding("node1", &worker)?;
            let is_quoted = found.why.to_lowercase().contains("no quorum");
            assert!(found.what.contains("timers") && is_quoted, "{found:?}");
            Some(found.rule)
        };

        assert_eq!(rule(HEALTHY), None);
        for state in [RESTARTED, FAILING, HUNG, STOPPED] {
            assert_eq!(rule(state), Some(format!("worker-{state}")));
        }
    }
}
