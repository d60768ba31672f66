//! Diagnostic rules for capabilities, quotas, backups, changes of `n_val`, MapReduce jobs and the backlog of hooks.

use super::{
    Finding,
    Severity::{Critical, Note, Warning},
    sentence,
};
use crate::api::{
    capabilities::{CapabilityState, MEMBERSHIP},
    status::{NodeStatus, Status},
    vitals::Vitals,
};
use indicatif::{HumanCount, HumanDuration};
use std::time::Duration;

pub(super) fn findings(status: &Status) -> Vec<Finding> {
    let vitals: Vec<&Vitals> = status.reports().filter_map(|node| node.vitals.as_ref()).collect();
    let of_cluster = [
        unavailable(status),
        quota_nearly_full(&vitals),
        backup_old(&vitals),
        jobs_fail(&vitals),
        n_val_changing(&vitals),
    ];
    of_cluster.into_iter().flatten().chain(status.reports().filter_map(hooks_behind)).collect()
}

/// Names the capabilities that clients can't use. Consensus, and a node that is not ready, have their own rules.
fn unavailable(status: &Status) -> Option<Finding> {
    let unavailable = status
        .capabilities
        .iter()
        .filter(|it| it.state == CapabilityState::Unavailable && it.name != MEMBERSHIP);
    let names: Vec<&str> = unavailable.clone().map(|capability| capability.name.as_str()).collect();
    if names.is_empty() || !status.node.serving {
        return None;
    }

    let mut reasons: Vec<String> = unavailable.filter_map(|it| it.reason.as_deref()).map(sentence).collect();
    reasons.sort();
    reasons.dedup();
    Some(Finding::new(
        (Critical, "capability-unavailable"),
        format!("unavailable to clients: {}", names.join(", ")),
        reasons.join(" "),
        "start the nodes that are down; if there are none, follow the other findings",
    ))
}

/// A note, because a tenant may stay at its quota for ever in a healthy cluster.
fn quota_nearly_full(vitals: &[&Vitals]) -> Option<Finding> {
    let used = vitals.iter().map(|vitals| vitals.quota_used_ratio).fold(0.0, f64::max);
    (used >= QUOTA_USED_RATIO_MAX).then(|| {
        Finding::new(
            (Note, "quota-nearly-full"),
            format!("a storage quota is {:.0} % used", (used * 100.0).floor()),
            "At 100 %, writes that need more room are refused.",
            "`rondel quota list` names it; delete data, or raise it with `rondel quota set`",
        )
    })
}

/// A note, because the cluster does not know the schedule of its backups.
fn backup_old(vitals: &[&Vitals]) -> Option<Finding> {
    let age = Duration::from_secs(vitals.iter().filter_map(|vitals| vitals.backup_age_s).min()?);
    (age > BACKUP_AGE_MAX).then(|| {
        Finding::new(
            (Note, "backup-old"),
            format!("the last complete backup is {} old", HumanDuration(age)),
            "A restore would lose the writes since then.",
            "run `rondel backup create`, and check the output of the job that should run it",
        )
    })
}

fn n_val_changing(vitals: &[&Vitals]) -> Option<Finding> {
    let pending = vitals.iter().find_map(|vitals| vitals.n_val_changes.as_ref())?;
    let first = pending.changes.first()?;
    let (rule, remedy) = match pending.is_blocked {
        true => ((Warning, "n-val-changing"), "start, upgrade or remove these members"),
        false => ((Note, "n-val-changing"), "wait with `rondel transfers --wait`"),
    };
    let what = match pending.count {
        1 => first.to_string(),
        count => format!("{first}, and {} more change their n_val", count - 1),
    };
    let why =
        format!("Keys may have only their former replicas. The change waits for {}.", pending.waits_for);
    Some(Finding::new(rule, what, why, remedy))
}

fn jobs_fail(vitals: &[&Vitals]) -> Option<Finding> {
    let jobs: u64 = vitals.iter().map(|vitals| vitals.lately.jobs).sum();
    let failed: u64 = vitals.iter().map(|vitals| vitals.lately.jobs_failed).sum();
    (failed >= JOBS_FAILED_MIN && failed * 100 > jobs * JOBS_FAILED_PERCENT).then(|| {
        Finding::new(
            (Warning, "jobs-fail"),
            format!("{} of {} MapReduce jobs failed within five minutes", HumanCount(failed), HumanCount(jobs)),
            "Their clients received errors, which name the cause.",
            "correct the job's function, or give it a longer `timeout`; `rondel jobs` lists jobs that hold up others",
        )
    })
}

fn hooks_behind(node: &NodeStatus) -> Option<Finding> {
    let backlog = node.vitals.as_ref()?.lately.hook_backlog;
    (backlog >= HOOK_BACKLOG_MAX).then(|| {
        let finding = Finding::new(
            (Warning, "hooks-behind"),
            format!("{}: {} writes wait for their post-commit hooks", node.name, HumanCount(backlog)),
            "The hooks run late. Once a bucket has 256 such writes, its writers wait, and may time out.",
            "make the script faster, slow down the writes, or spread them over more nodes",
        );
        finding.about(&node.name)
    })
}

const QUOTA_USED_RATIO_MAX: f64 = 0.9;
/// A daily backup may be two hours late.
const BACKUP_AGE_MAX: Duration = Duration::from_hours(26);
/// A few failed jobs are normal while a user develops one.
const JOBS_FAILED_MIN: u64 = 10;
const JOBS_FAILED_PERCENT: u64 = 10;
/// Half of the backlog that one bucket may have.
const HOOK_BACKLOG_MAX: u64 = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::tests::sample;
    use serde_json::{Value, json};

    /// Returns the rules that find something in a cluster whose nodes have these vitals.
    fn rules(vitals: &[Value]) -> Vec<String> {
        let mut status = sample();
        let node = |vitals: &Value| NodeStatus {
            vitals: serde_json::from_value(vitals.clone()).unwrap(),
            ..sample().node
        };
        status.others = vitals.iter().map(node).collect();
        findings(&status).into_iter().map(|finding| finding.rule).collect()
    }

    #[test]
    fn each_rule_finds_its_fault_and_is_silent_just_below_it() {
        let jobs = |jobs: u64, failed: u64| json!({ "lately": { "jobs": jobs, "jobs_failed": failed } });
        let backlog = |writes: u64| json!({ "lately": { "hook_backlog": writes } });
        for (rule, faulty, healthy) in [
            ("quota-nearly-full", json!({ "quota_used_ratio": 0.9 }), json!({ "quota_used_ratio": 0.89 })),
            ("backup-old", json!({ "backup_age_s": 93_601 }), json!({ "backup_age_s": 93_600 })),
            ("jobs-fail", jobs(99, 10), jobs(100, 10)),
            ("jobs-fail", jobs(10, 10), jobs(9, 9)),
            ("hooks-behind", backlog(128), backlog(127)),
        ] {
            assert_eq!(rules(&[faulty]), [rule]);
            assert!(rules(&[healthy]).is_empty(), "{rule}");
        }
    }

    #[test]
    fn a_node_that_has_missed_the_last_backup_does_not_make_it_old() {
        assert!(
            rules(&[json!({ "backup_age_s": 999_999 }), json!({ "backup_age_s": 5 }), json!({})]).is_empty()
        );
    }

    #[test]
    fn unavailable_capabilities_are_named_in_one_finding() {
        let mut status = sample();
        let capability =
            |name: &str, state: &str| json!({ "name": name, "state": state, "reason": "too few" });
        let capabilities = json!([
            capability("objects", "degraded"),
            capability("search", "unavailable"),
            capability("s3", "unavailable"),
            capability(MEMBERSHIP, "unavailable"),
        ]);
        status.capabilities = serde_json::from_value(capabilities).unwrap();

        let [finding] = &findings(&status)[..] else { panic!("{:?}", findings(&status)) };
        assert_eq!((&*finding.what, &*finding.why), ("unavailable to clients: search, s3", "Too few."));
    }
}
