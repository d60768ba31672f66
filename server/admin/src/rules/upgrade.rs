//! The rules for `rondel doctor --upgrade`. The new binary evaluates them on the status of the old cluster.
//!
//! They follow the upgrade steps in the changelog.

use super::{
    Finding,
    Severity::{Critical, Note},
};
use crate::{
    api::{
        links::Links,
        quotas::Quotas,
        status::{NodeStatus, Status},
    },
    releases,
};

/// The rules whose findings remain after an upgrade, because only an operator can decide on them.
const DECISIONS: [&str; 2] = ["delegation-unowned", "s3-replication-outdated"];

impl Status {
    /// Returns what an upgrade to this release means for the cluster, given its links and quotas.
    #[must_use]
    pub fn upgrade_findings(&self, links: &Links, quotas: &Quotas) -> Vec<Finding> {
        if self.cluster.finalized == Some(true) {
            return Vec::new();
        }

        let mut found = Vec::from_iter(self.reports().filter_map(too_old));
        found.extend([linked(links), backups(self), rate_limits(quotas), tables(self)].into_iter().flatten());
        found
    }

    /// Returns the findings about steps of an upgrade that only an operator can take.
    #[must_use]
    pub fn upgrade_decisions(&self) -> Vec<Finding> {
        self.findings.iter().filter(|finding| DECISIONS.contains(&finding.rule.as_str())).cloned().collect()
    }
}

fn too_old(node: &NodeStatus) -> Option<Finding> {
    // All releases before 0.1.5 report this version.
    if node.release.split('+').next() != Some("0.1.0") {
        return None;
    }

    let finding = Finding::new(
        (Critical, "upgrade-too-old"),
        format!("{} runs {}", node.name, releases::describe(&node.release)),
        "An upgraded node refuses its connections.",
        "upgrade all nodes to 0.1.5 first, or stop them all and start them with this release",
    );
    Some(finding.about(&node.name))
}

fn linked(links: &Links) -> Option<Finding> {
    let names = Vec::from_iter(links.links.iter().map(|link| link.name.as_str()));
    (!names.is_empty()).then(|| {
        Finding::new(
            (Note, "upgrade-links"),
            format!("the cluster has links: {}", names.join(", ")),
            "An upgraded node refuses a linked cluster that runs a release before 0.1.5.",
            "run `rondel doctor --upgrade` on each linked cluster too",
        )
    })
}

fn backups(status: &Status) -> Option<Finding> {
    let takes_backups =
        status.reports().any(|node| node.vitals.as_ref().is_some_and(|vitals| vitals.backup_age_s.is_some()));
    takes_backups.then(|| {
        Finding::new(
            (Note, "upgrade-backups"),
            "backups are full until you finalize the upgrade, and once afterwards",
            "An older `rondel` makes only full backups. `backup restore --at` now goes by the time when a backup ended.",
            "allow space for full backups, and upgrade the `rondel` that takes them",
        )
    })
}

fn rate_limits(quotas: &Quotas) -> Option<Finding> {
    let is_limited = quotas.quotas.iter().any(|used| used.quota.requests.or(used.quota.bandwidth).is_some());
    is_limited.then(|| {
        Finding::new(
            (Note, "upgrade-rate-limits"),
            "scans, jobs and small requests on large values will count for more in rate limits",
            "A user who is close to a limit may reach it.",
            "compare `rondel quota list` with `rondel usage`, and raise the limits that are tight",
        )
    })
}

fn tables(status: &Status) -> Option<Finding> {
    let has_tables = status.reports().any(|node| node.dynamodb.as_ref().is_some_and(|tables| tables.enabled));
    has_tables.then(|| {
        Finding::new(
            (Note, "upgrade-dynamodb"),
            "DynamoDB's clients will meet stricter rules",
            "With security enforced they need TLS, and `riak_kv.get` for updates that read the item. Some invalid requests are refused.",
            "check your clients against \"Stricter rules for DynamoDB's clients\" in the changelog",
        )
    })
}
