//! The diagnostic rules for background workers that panic, hang or keep failing.
//!
//! A node lists a worker once it has started it. These workers find their unfinished work in the store or the cluster
//! state, so the node starts them again after a panic:
//!
//! | worker | job |
//! |---|---|
//! | `hinted-handoff`, `hint-discovery` | deliver the writes held for other members, and ask who holds some for this node |
//! | `ownership-handoff` | fetches the slots that move to this node |
//! | `memory-refill` | fetches an application's tables in memory after a restart |
//! | `vnode-listing`, `vnode-hints`, `vnode-repair` | start an application's vnodes, deliver their hints, and compare their replicas |
//! | `vnode-refill`, `vnode-markers` | copy vnodes that have lost their state, and collect the markers of removed keys |
//! | `anti-entropy` | compares replicas, and fetches missing writes |
//! | `scrubber` | reads the data files to find corrupt rows |
//! | `rebuild`, `register-rebuild` | replace lost or corrupt rows from other replicas |
//! | `replica-moves`, `n-val-change` | add replicas after a change of `n_val`, and remove the surplus |
//! | `auto-rebalance`, `auto-replace` | give new members their share, and replace dead nodes; the error says why not |
//! | `decommission`, `draining` | finish this node's departure from the cluster, or from fallback lists |
//! | `tombstone-gc`, `gc-horizon`, `register-gc` | collect tombstones and expired values |
//! | `sibling-cleanup` | removes values that have lost to a concurrent write |
//! | `state-cleanup`, `type-deletion` | remove what deleted definitions leave, and finish the deletion of bucket types |
//! | `register-expiry`, `expiry-count` | expire consistent keys, and count expired values for quotas |
//! | `intent-sweeper`, `before-image-sweeper` | clean up after transactions and snapshots |
//! | `secondary-indexes`, `search-indexer` | build and verify indexes |
//! | `timers` | fires the timers of applications on core |
//! | `schema-upgrade`, `schema-migration` | commit a new schema version, and convert the rows to it |
//! | `feed-marks`, `feed-monitor`, `feed-delivery` | track the changes of feeds, and push them to webhooks and hooks |
//! | `cross-cluster-replication`, `link-monitor`, `link-address` | fetch data from linked clusters, and tell them this node's address |
//! | `s3-gc` | collects unused chunks, and applies lifecycle rules |
//! | `s3-outbox`, `s3-courier`, `s3-feed-cleanup` | deliver S3 events and replicas |
//! | `dynamodb-outbox` | updates the streams and global indexes of tables |
//! | `dynamodb-upkeep` | builds new indexes, expires items, trims streams, and removes the rows of deleted tables |
//! | `transport-connection` | sends requests to a member, and reads the replies |
//! | `address-change`, `seed-discovery` | publish this node's address, and find members that have moved |
//! | `quotas`, `rate-limits`, `fair-shares`, `usage-accounting` | measure what users store and send |
//! | `certificate-reload`, `master-key-reload`, `target-file-reload` | reload changed certificates, keys and secrets |
//! | `audit-log` | writes the audit log |
//! | `admin-socket`, `operator-gauges` | serve the commands of an application on core, and count its failed tasks |
//! | `status-report`, `backup-record`, `certificate-expiry`, `hint-rates` | gather facts for `rondel status` and `rondel doctor` |
//! | `metrics-sampler`, `metrics-upkeep`, `riak-stats` | compute rates for the console, Prometheus and `/stats` |
//!
//! These are essential: a panic may leave their state half changed, so it takes the node out of service.
//!
//! | worker | job |
//! |---|---|
//! | `lane` | applies requests to this node's replicas |
//! | `write-ahead-log`, `log-preallocation`, `log-gc` | write the log, and reuse its files |
//! | `memtable-fold`, `flush` | move rows from memory to the data files, and merge their sorted runs |
//! | `disk-space`, `disk-monitor`, `disk-probe`, `store-monitor` | notice a full or hung disk, a deleted state file or a failed store |
//! | `consensus-proposer`, `consensus-catch-up`, `consensus-voters` | change and fetch the cluster state |
//! | `voter-confirmation`, `fork-detection`, `lifecycle` | detect a rolled-back disk or a fork |
//! | `failure-detector`, `gossip` | learn which members are up |
//! | `cluster-time`, `clock-bound`, `uptime-record` | agree on the time, and record it for the next start |
//! | `feed-loss-monitor` | expires the feeds when half of a partition's replicas are lost |
//! | `search-supervisor` | starts and stops the search indexers |
//! | `transport-listener`, `transport-timeouts`, `transport-watchdog` | maintain the connections between members |
//! | `client-listeners`, `admin-listener` | accept connections from clients and operators |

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
