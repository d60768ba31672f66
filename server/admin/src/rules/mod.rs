//! The doctor's rules: each detects a problem in a cluster's status, and gives its consequence and remedy.
//!
//! `rondel doctor`, `rondel status` and the admin page all show these findings.
//!
//! An operator must be able to act on a finding without the manual. `docs/reference/findings.md` is generated from each module's
//! first sentence and from its pairs of a severity and a name.

mod ageing;
mod audit;
mod clocks;
mod cluster;
mod credentials;
mod data_files;
mod delegations;
mod displaced;
mod dynamodb;
pub(crate) mod exposure;
mod feeds;
mod load;
mod master_keys;
mod member;
mod network;
mod node;
mod oversized;
mod placement;
mod registers;
mod replicas;
mod s3;
mod scripts;
mod search;
mod services;
mod spool;
mod upgrade;
mod workers;

pub(crate) use registers::consensus_blocked;

use crate::api::status::{NodeStatus, Status};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The rule that detects that a majority of the voters is down.
pub(crate) const MAJORITY_DOWN: &str = "majority-down";
/// The rule that finds that members disagree on the cluster's state.
pub(crate) const STATE_FORKED: &str = "state-forked";
/// The rule that detects voters that abstain, after a rollback or a restart.
pub(crate) const VOTES_UNCONFIRMED: &str = "votes-unconfirmed";
/// The replication lag threshold for nodes that report none, as older releases do.
pub(crate) const LINK_LAG_MAX_S_DEFAULT: u64 = 60;

/// The urgency of a [`Finding`]. More severe sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Clients get errors or soon will, or data is in danger.
    Critical,
    /// The cluster works, with less in reserve.
    Warning,
    /// The problem resolves itself, or can wait.
    #[serde(other)]
    Note,
}

impl fmt::Display for Severity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Note => "note",
        })
    }
}

/// A problem that a rule has detected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// The urgency.
    pub severity: Severity,
    /// The problem, in one line.
    pub what: String,
    /// The consequence or cause.
    pub why: String,
    /// What the operator should do. Commands stand between backticks.
    pub remedy: String,
    /// The rule's stable name.
    #[serde(default)]
    pub rule: String,
    /// The member that the finding is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl Finding {
    fn new(
        (severity, rule): (Severity, &str),
        what: impl Into<String>,
        why: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let (what, why, remedy) = (what.into(), why.into(), remedy.into());
        Self { severity, what, why, remedy, rule: rule.to_owned(), node: None }
    }

    fn about(self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self }
    }
}

/// Evaluates all rules, and returns the findings, most severe first.
pub(crate) fn findings(status: &Status) -> Vec<Finding> {
    let speaking: Vec<&NodeStatus> = std::iter::once(&status.node).chain(&status.others).collect();
    let of = |name: &str| speaking.iter().find(|node| node.name == name).copied();
    // A fault of the network goes first, because it explains why members seem to be down.
    let mut found = network::findings(status);
    found.extend(speaking.iter().flat_map(|node| workers::findings(node)));
    found.extend(cluster::findings(status, &speaking));
    found.extend(status.cluster.missing_data.iter().map(displaced::missing_data));
    found.extend(displaced::outbound_hold(&speaking));
    found.extend(services::findings(status));
    let of_member = |member| member::findings(member, of(&member.name), &speaking, &status.members);
    found.extend(status.members.iter().flat_map(of_member));
    found.extend(speaking.iter().flat_map(|node| node::findings(node, &status.members, &speaking)));
    found.extend(speaking.iter().flat_map(|node| data_files::findings(node)));
    found.extend(registers::findings(status));
    found.extend(speaking.iter().filter_map(|node| scripts::finding(node)));
    found.extend(speaking.iter().filter_map(|node| spool::finding(node)));
    found.extend(speaking.iter().filter_map(|node| audit::finding(node)));
    found.extend(exposure::finding(&speaking));
    found.extend(load::findings(status, &speaking));
    found.extend(status.cluster.large_groups.iter().map(placement::finding));
    found.extend(ageing::findings(&speaking));
    found.extend(oversized::findings(&speaking));
    found.extend(clocks::findings(&speaking));
    found.extend(credentials::findings(&speaking));
    found.extend(search::findings(&speaking));
    found.extend(delegations::findings(&status.cluster.delegation_problems));
    found.extend(s3::findings(&speaking));
    found.extend(s3::backlog_findings(&status.cluster.s3_backlogs));
    found.extend(master_keys::findings(&speaking));
    found.extend(dynamodb::findings(&speaking, status.cluster.dynamodb_lag_s));
    found.extend(feeds::findings(status));

    replicas::add_findings(status, &mut found);
    clocks::drop_ages(&mut found);
    network::defer_removals(&mut found);
    found.sort_by_key(|finding| finding.severity);
    found
}

/// Capitalizes a text and ends it with a full stop.
fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let text: String = letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect();
    if text.ends_with(['.', '!', '?']) { text } else { format!("{text}.") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        api::status::{Connection, tests::sample},
        api::vitals::Vitals,
    };

    fn whats(status: &Status) -> Vec<(Severity, String)> {
        findings(status).into_iter().map(|finding| (finding.severity, finding.what)).collect()
    }

    fn rules(status: &Status) -> Vec<String> {
        findings(status).into_iter().map(|finding| finding.rule).collect()
    }

    fn sound() -> Status {
        let mut status = sample();
        status.cluster.partitions_under_replicated = 0;
        status.members[1].state = "up".into();
        status
    }

    #[test]
    fn a_sound_cluster_has_no_findings() {
        assert_eq!(findings(&sound()), []);
    }

    #[test]
    fn a_removed_node_is_to_be_stopped_and_salvaged() {
        let mut status = sound();
        status.node.serving = false;
        status.node.reason = Some("this node is no longer a member of its cluster".into());

        assert_eq!(rules(&status), ["does-not-serve"]);
        assert!(findings(&status)[0].remedy.contains("`rondel repair salvage DIRECTORY`"));
    }

    #[test]
    fn a_full_disk_names_the_space_that_writes_need() {
        let mut status = sample();
        status.node.store.state = "disk-full".into();
        status.node.vitals.get_or_insert_default().data_files.write_lacking_bytes = 5 << 20;

        let found = findings(&status).into_iter().find(|finding| finding.rule == "disk-full").unwrap();
        assert!(found.remedy.starts_with("free some space, more than 5.00 MiB:"), "{found:?}");
    }

    #[test]
    fn the_worst_comes_first_and_each_has_a_remedy() {
        let mut status = sample();
        status.members[0].behind = true;
        status.node.store.state = "disk-full".into();
        status.node.hints[0].hints = 5_000;
        let mut third = status.members[0].clone();
        (third.id, third.name) = ("id of node3".into(), "node3".into());
        status.members.push(third);
        let found = findings(&status);
        assert!(found.iter().all(|finding| !finding.why.is_empty() && !finding.remedy.is_empty()));
        let expected = [
            (Severity::Critical, "node2 is down"),
            (Severity::Critical, "node1: the disk is full"),
            (Severity::Warning, "64 partitions have fewer nodes than replicas"),
            (Severity::Note, "node3 is catching up"),
        ];
        assert_eq!(whats(&status), expected.map(|(severity, what)| (severity, what.to_owned())));
        assert!(found[0].remedy.contains("`rondel cluster replace node2 NEW --force`"));
        assert_eq!(found[0].node.as_deref(), Some("node2"));
    }

    #[test]
    fn writes_that_wait_for_a_member_that_is_up_are_told() {
        let mut status = sound();
        status.node.hints[0].hints = 5_000;
        assert_eq!(whats(&status), [(Severity::Note, "5,000 hints wait at node1 for node2".to_owned())]);
        let mut other = status.node.clone();
        (other.id, other.name) = ("id of node2".into(), "node2".into());
        other.hints.clear();
        other.store.state = "disk-full".into();
        status.others.push(other);
        assert_eq!(rules(&status), ["disk-full"], "that is why they wait");
    }

    #[test]
    fn a_member_whose_address_somebody_else_has_is_not_to_be_started_there() {
        let mut status = sound();
        let taken =
            Connection { member: "node2".into(), connected: false, estranged: true, ..Connection::default() };
        status.node.connections.push(taken);
        assert_eq!(findings(&status), [], "it is reached in another way");
        status.members[1].state = "down".into();
        assert_eq!(rules(&status), ["address-taken"]);
    }

    #[test]
    fn a_member_on_another_branch_is_neither_dead_nor_an_impostor() {
        let mut status = sound();
        status.members[1].state = "down".into();
        let (member, estranged, other_lineage) = ("node2".into(), true, true);
        status.node.connections.push(Connection {
            member,
            estranged,
            other_lineage,
            ..Connection::default()
        });
        assert_eq!(rules(&status), ["other-lineage"]);
        status.node.forked_from = Some(vec!["node2".into()]);
        let found = findings(&status);
        assert_eq!(rules(&status), ["state-forked"]);
        assert!(found[0].what.contains("node1") && found[0].what.contains("node2"), "{found:?}");
    }

    #[test]
    fn an_unconfirmed_voter_and_a_type_that_differs_across_a_link_need_attention() {
        let mut status = sound();
        (status.node.unconfirmed, status.node.link_remarks) =
            (true, vec!["the bucket type t differs".into()]);
        assert_eq!(rules(&status), ["link-types-differ", "votes-unconfirmed"]);
        assert!(findings(&status).iter().all(|finding| finding.severity < Severity::Note));
    }

    #[test]
    fn a_firewall_that_lets_no_transfers_pass_is_named_once() {
        let mut status = sound();
        status.members[1].behind = true;
        let missed = |member: &str| Connection {
            member: member.into(),
            connected: true,
            no_transfers_at: Some("192.0.2.2:8100".into()),
            ..Connection::default()
        };
        status.node.connections = vec![missed("node2")];
        let mut others = [status.node.clone(), status.node.clone()];
        (others[0].name, others[1].name) = ("node2".into(), "node3".into());
        others[0].connections = vec![missed("node1"), missed("node3")];
        status.others.extend(others);
        let found = findings(&status);
        assert_eq!(rules(&status), ["transfers-blocked"], "{found:?}");
        assert_eq!(found[0].node.as_deref(), Some("node2"));
        assert!(found[0].what.contains("192.0.2.2:8100"));
        status.others.pop();
        status.others[0].connections.pop();
        let found = findings(&status);
        assert_eq!(rules(&status), ["transfers-blocked"], "{found:?}");
        assert!(found[0].what.starts_with("node1 and node2 can't reach each other"), "{found:?}");
    }

    #[test]
    fn what_is_over_is_told_for_a_while_and_needs_nobody() {
        let mut status = sound();
        let mut vitals = Vitals::default();
        (vitals.lately.requests, vitals.lately.failed, vitals.lately.turned_away) = (100, 50, 7);
        let mut severities = |vitals: &Vitals| {
            status.node.vitals = Some(vitals.clone());
            findings(&status).into_iter().map(|finding| finding.severity).collect::<Vec<_>>()
        };
        assert_eq!(severities(&vitals), [Severity::Critical; 2], "an older node does not tell when it was");
        (vitals.lately.failed_now, vitals.lately.turned_away_now) = (Some(1), Some(1));
        assert_eq!(severities(&vitals), [Severity::Critical; 2]);
        (vitals.lately.failed_now, vitals.lately.turned_away_now) = (Some(0), Some(0));
        assert_eq!(severities(&vitals), [Severity::Note; 2]);
    }

    #[test]
    fn a_node_that_has_withdrawn_is_told_of_once() {
        let mut status = sound();
        status.members[0].trouble = Some("its disk is on fire".into());
        (status.node.serving, status.node.reason) = (false, Some("its disk is on fire".into()));
        let found = findings(&status);
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!((&*found[0].why, &*found[0].rule), ("Its disk is on fire.", "withdrawn"));
        status.members[0].trouble = Some("the store has stopped: I/O error".into());
        assert_eq!(rules(&status), ["disk-error"], "others know no more of it than this");
        status.members[0].trouble = Some("its disk is on fire".into());
        status.node.store.state = "failed".into();
        let found = findings(&status);
        assert_eq!((found.len(), &*found[0].rule), (1, "disk-error"), "{found:?}");
    }

    #[test]
    fn a_node_that_coordinates_no_updates_is_told_why() {
        let mut status = sound();
        status.members[0].reluctant = true;
        assert_eq!(rules(&status), ["reluctant"], "an older node does not tell");
        status.node.vitals = Some(Vitals::default());
        assert_eq!(rules(&status), ["reluctant"], "its vitals may not show a skew yet");
        status.members[0].reluctant = false;
        assert_eq!(rules(&status), Vec::<String>::new());
        status.node.vitals = Some(Vitals { started_often: true, ..Vitals::default() });
        assert_eq!(rules(&status), ["restarts"], "somebody may come to look later");
        status.node.vitals = Some(Vitals { clock_behind_ms: -4_200, ..Vitals::default() });
        assert_eq!(
            whats(&status),
            [(Severity::Warning, "the clock of node1 is 4.2 s ahead of the others".to_owned())]
        );
    }

    #[test]
    fn what_a_node_has_seen_lately_is_told() {
        let mut status = sound();
        let mut vitals = Vitals { files_max: 1_024, certificate_ends_s: Some(86_400), ..Vitals::default() };
        (vitals.memory_bytes, vitals.machine_memory_bytes) = (95, 100);
        (vitals.disk_free_bytes, vitals.disk_bytes) = (2, 100);
        vitals.tls_reload_fails = true;
        vitals.link_lag_s = 61;
        vitals.lately.turned_away = 7;
        vitals.lately.unknown_writes = 1;
        (vitals.lately.requests, vitals.lately.failed) = (1_000, 50);
        vitals.lately.is_slow = true;
        vitals.lately.lacks_items = true;
        vitals.lately.compares_nothing = true;
        status.node.vitals = Some(vitals);
        let mut found = rules(&status);
        found.sort();
        let expected = [
            "certificate-ends",
            "clients-turned-away",
            "copies-differ",
            "copies-not-compared",
            "disk-nearly-full",
            "few-files",
            "link-lags",
            "memory-short",
            "requests-fail",
            "requests-slow",
            "tls-reload-fails",
            "unknown-writes",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn requests_that_fail_for_lack_of_memory_get_that_remedy() {
        for (memory_refusals, words) in [(1, "start nodes that are down"), (40, "give the node more memory")]
        {
            let mut vitals = Vitals::default();
            (vitals.lately.requests, vitals.lately.failed) = (1_000, 50);
            vitals.lately.memory_refusals = memory_refusals;
            let mut status = sound();
            status.node.vitals = Some(vitals);

            let finding = findings(&status).into_iter().find(|found| found.rule == "requests-fail").unwrap();
            assert!(finding.remedy.contains(words), "{}", finding.remedy);
        }
    }

    #[test]
    fn a_member_that_is_behind_is_told_which_dead_member_may_hold_its_hints() {
        let remedy = |status: &Status| {
            findings(status).into_iter().find(|found| found.rule == "behind").unwrap().remedy
        };
        let mut status = sample();
        status.members.iter_mut().for_each(|member| (member.state, member.behind) = ("up".into(), true));
        assert!(remedy(&status).starts_with("wait until"), "{}", remedy(&status));
        status.members[1].state = crate::api::status::DOWN.into();
        assert!(
            remedy(&status).starts_with(&format!("start {}:", status.members[1].name)),
            "{}",
            remedy(&status)
        );
    }

    #[test]
    fn lost_audit_events_and_an_ended_retention_are_reported() {
        let mut status = sound();
        status.node.audit_events_lost = true;
        status.node.s3 = Some(serde_json::from_str(r#"{"ended_retention_bucket":"vault"}"#).unwrap());
        assert_eq!(rules(&status), ["audit-events-lost", "s3-retention-ended"]);
    }

    #[test]
    fn the_check_before_an_upgrade_names_only_what_applies() {
        let links = serde_json::from_str(r#"{"links":[]}"#).unwrap();
        let quotas = serde_json::from_str(r#"{"quotas":[]}"#).unwrap();
        let found = |release: &str| {
            let mut status = sound();
            status.cluster.finalized = None;
            status.node.release = release.into();
            status.others.clear();
            Vec::from_iter(status.upgrade_findings(&links, &quotas).into_iter().map(|finding| finding.rule))
        };

        assert_eq!(found("0.1.5+e5449c5"), [""; 0]);
        assert_eq!(found("0.1.0+e978518"), ["upgrade-too-old"]);
    }

    #[test]
    fn what_a_newer_node_finds_can_be_read() {
        let json = r#"{"severity":"dire","what":"a","why":"b","remedy":"c","mood":"bad"}"#;
        let finding: Finding = serde_json::from_str(json).unwrap();
        assert_eq!((finding.severity, &*finding.what), (Severity::Note, "a"));
    }

    #[test]
    fn replication_lag_is_judged_by_the_threshold_of_the_lagging_node() {
        let lags = |vitals: &str| {
            let mut status = sound();
            status.node.vitals = Some(serde_json::from_str(vitals).unwrap());
            rules(&status) == ["link-lags"]
        };
        assert!(lags(r#"{"link_lag_s":6,"link_lag_max_s":5}"#));
        assert!(!lags(r#"{"link_lag_s":5,"link_lag_max_s":5}"#));
        assert!(!lags(r#"{"link_lag_s":61,"link_lag_max_s":600}"#));
        assert!(
            lags(r#"{"link_lag_s":61}"#) && !lags(r#"{"link_lag_s":60}"#),
            "older nodes send no threshold"
        );
    }
}
