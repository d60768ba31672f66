//! Diagnostic rules for the network between the members. Each pair of members gets at most one finding, for its most specific
//! cause.

use super::{
    Finding, MAJORITY_DOWN,
    Severity::{Critical, Warning},
    VOTES_UNCONFIRMED,
};
use crate::api::{
    network::{NetworkPath, PathState},
    status::{Connection, DOWN, NodeStatus, Status},
};
use std::collections::{BTreeMap, BTreeSet};

/// The share of lost packets from which a path is reported.
const LOSS_PERCENT_MIN: f64 = 2.0;
/// Fewer lost packets say little about a quiet path.
const LOST_PACKETS_MIN: u64 = 10;
/// The reconnects per minute from which a link flaps. One cut and its repair cause two.
const RECONNECTS_MIN: u64 = 3;
/// For this long after a node's start, its peers' reports may still describe its outage.
const JUST_STARTED_S: u64 = 10;
/// The round-trip time from which the network can explain why a member is slow.
const DISTANT_US: u64 = 20_000;
/// The most pairs that are reported. A fault of one host in a large cluster affects hundreds.
const PAIRS_MAX: usize = 16;

const CLUSTER: &str = "`listen.cluster`";
const BULK: &str = "`listen.bulk`";

/// What two members report about their paths to each other.
struct MemberPair<'a> {
    /// Both names, as in "n1 and n3".
    names: String,
    /// One connection for each of the two that has answered.
    connections: Vec<&'a Connection>,
    are_both_up: bool,
    has_just_started: bool,
}

pub(super) fn findings(status: &Status) -> Vec<Finding> {
    let rules = [mtu_too_small, port_blocked, link_cut, link_relayed, link_flaps, packet_loss];
    let pairs = pairs(status);
    let of_pairs = pairs.iter().filter_map(|pair| rules.iter().find_map(|rule| rule(pair)));

    let mut found: Vec<Finding> = status.reports().filter_map(seed_needed).chain(of_pairs).collect();
    found.sort_by_key(|finding| finding.severity);
    found.truncate(PAIRS_MAX);
    found
}

/// Replaces the advice to remove members by force while the network explains why they seem to be down.
pub(super) fn defer_removals(found: &mut [Finding]) {
    let explains = |finding: &&Finding| {
        finding.severity == Critical
            && matches!(&*finding.rule, "seed-needed" | "port-blocked" | "mtu-too-small")
    };
    let Some(cause) = found.iter().find(explains).map(|cause| cause.what.clone()) else { return };

    for finding in found {
        if matches!(&*finding.rule, "node-down" | MAJORITY_DOWN | VOTES_UNCONFIRMED | "registers-unavailable")
        {
            finding.remedy =
                format!("start any node that is not running, and first resolve this finding: {cause}");
        }
    }
}

/// Returns the round-trip time to a member, if it is long from every node that has reported.
pub(super) fn distance_ms(member: &str, speaking: &[&NodeStatus]) -> Option<u64> {
    let connections = speaking.iter().flat_map(|node| &node.connections).filter(|to| to.member == member);
    let rtt_us = connections.filter_map(|to| to.rtt_us).min()?;
    (rtt_us >= DISTANT_US).then_some(rtt_us / 1000)
}

/// Whether some node sends its requests to a member through a relay.
pub(super) fn is_relayed(member: &str, speaking: &[&NodeStatus]) -> bool {
    let connections = speaking.iter().flat_map(|node| &node.connections).filter(|to| to.member == member);
    connections.filter_map(|to| to.cluster.as_ref()).any(|path| path.relay.is_some())
}

fn pairs(status: &Status) -> Vec<MemberPair<'_>> {
    let is_up: BTreeMap<&str, bool> = status.members.iter().map(|it| (&*it.name, it.state != DOWN)).collect();
    let is_new = |node: &&NodeStatus| node.vitals.as_ref().is_none_or(|it| it.running_s < JUST_STARTED_S);
    let just_started: BTreeSet<&str> = status.reports().filter(is_new).map(|node| &*node.name).collect();

    let mut by_names = BTreeMap::<[&str; 2], Vec<&Connection>>::new();
    for node in status.reports() {
        // Other rules explain a peer that answers with the wrong identity.
        for to in node.connections.iter().filter(|to| !to.estranged && is_up.contains_key(&*to.member)) {
            let mut names = [&*node.name, &*to.member];
            names.sort_unstable();
            by_names.entry(names).or_default().push(to);
        }
    }

    let pairs = by_names.into_iter().map(|(names, connections)| MemberPair {
        names: names.join(" and "),
        connections,
        are_both_up: names.iter().all(|name| is_up.get(name) == Some(&true)),
        has_just_started: names.iter().any(|name| just_started.contains(name)),
    });
    pairs.collect()
}

impl MemberPair<'_> {
    fn request_paths(&self) -> impl Iterator<Item = &NetworkPath> {
        self.connections.iter().filter_map(|to| to.cluster.as_ref())
    }

    /// Returns all paths, each with the setting of its listener.
    fn paths(&self) -> impl Iterator<Item = (&'static str, &NetworkPath)> {
        let bulk = self.connections.iter().filter_map(|to| Some((BULK, to.bulk.as_ref()?)));
        self.request_paths().map(|path| (CLUSTER, path)).chain(bulk)
    }

    /// Returns the advice for the paths in this state.
    fn advice(&self, state: PathState) -> String {
        let paths = self.paths().filter(|(_, path)| path.state == state);
        let listed: Vec<String> =
            paths.map(|(setting, path)| format!("{} ({setting})", path.address)).collect();
        format!(
            "check the routes and firewalls between the two hosts, and allow UDP to {}",
            listed.join(", ")
        )
    }
}

fn is_in(path: Option<&NetworkPath>, state: PathState) -> bool {
    path.is_some_and(|path| path.state == state)
}

fn seed_needed(node: &NodeStatus) -> Option<Finding> {
    let address = node.uncommitted_address.as_ref()?;
    let is_alone = !node.connections.is_empty() && !node.connections.iter().any(|to| to.connected);
    let finding = Finding::new(
        (Critical, "seed-needed"),
        format!("{} has moved to {address}, and no member answers at its known address", node.name),
        "If the other members have moved too, they run but can't find each other. Do not remove them.",
        "set `cluster.seed` to the current name or address of another member, and restart the node; if it is set, \
         see in the node's log whether it resolves, and allow UDP to it",
    );
    is_alone.then(|| finding.about(&node.name))
}

fn mtu_too_small(pair: &MemberPair<'_>) -> Option<Finding> {
    let (_, path) = pair.paths().find(|(_, path)| path.mtu_too_small)?;
    let rule = match path.state {
        PathState::Relayed => (Warning, "mtu-too-small"),
        _ => (Critical, "mtu-too-small"),
    };
    Some(Finding::new(
        rule,
        format!("the MTU between {} is too small", pair.names),
        format!(
            "The node at {} runs and answers small UDP datagrams, but those of 1,200 bytes are lost.",
            path.address
        ),
        "raise the MTU of every interface, VPN and overlay network on the path to at least 1,228 bytes, or 1,280 for IPv6",
    ))
}

fn port_blocked(pair: &MemberPair<'_>) -> Option<Finding> {
    let is_blocked = |to: &Connection| {
        is_in(to.cluster.as_ref(), PathState::Unreachable) && is_in(to.bulk.as_ref(), PathState::Direct)
    };
    let to = pair.connections.iter().find(|to| is_blocked(to) && !pair.has_just_started)?;
    let finding = Finding::new(
        (Critical, "port-blocked"),
        format!("the port for requests is blocked between {}", pair.names),
        format!("{} runs, and answers on its port for bulk transfers only.", to.member),
        pair.advice(PathState::Unreachable),
    );
    Some(finding.about(&to.member))
}

fn link_cut(pair: &MemberPair<'_>) -> Option<Finding> {
    let is_cut = pair.request_paths().any(|path| path.state == PathState::Unreachable);
    (is_cut && pair.are_both_up && !pair.has_just_started).then(|| {
        Finding::new(
            (Critical, "link-cut"),
            format!("{} are up, but can't reach each other", pair.names),
            "No member relays between them, so requests may fail. A relay must reach both, run this release, and get \
             replies on any UDP port.",
            format!("{}; if you can't, stop one of the two", pair.advice(PathState::Unreachable)),
        )
    })
}

fn link_relayed(pair: &MemberPair<'_>) -> Option<Finding> {
    let relays: BTreeSet<&str> = pair.paths().filter_map(|(_, path)| path.relay.as_deref()).collect();
    let affects_requests = pair.request_paths().any(|path| path.relay.is_some());
    let verb = if affects_requests { "reach each other" } else { "transfer bulk data" };
    (!relays.is_empty()).then(|| {
        Finding::new(
            (Warning, "link-relayed"),
            format!("{} {verb} only through {}", pair.names, Vec::from_iter(relays).join(" and ")),
            "Requests succeed, but a relay adds latency and has limited bandwidth, and a restart of it cuts the link. \
             The nodes connect directly again about 30 s after a repair.",
            pair.advice(PathState::Relayed),
        )
    })
}

fn link_flaps(pair: &MemberPair<'_>) -> Option<Finding> {
    let reconnects = pair.request_paths().map(|path| path.reconnects).max()?;
    (reconnects >= RECONNECTS_MIN).then(|| {
        Finding::new(
            (Warning, "link-flaps"),
            format!("the connection between {} was replaced {reconnects} times in the last minute", pair.names),
            "Neither node has restarted. Each interruption delays requests by seconds.",
            "check the interfaces and switches between the two hosts, and whether one of them freezes or swaps",
        )
    })
}

/// Bulk transfers are left out, because they fill a link until it drops packets.
fn packet_loss(pair: &MemberPair<'_>) -> Option<Finding> {
    let mut both = NetworkPath::default();
    for path in pair.request_paths() {
        both.sent_packets = both.sent_packets.saturating_add(path.sent_packets);
        both.lost_packets = both.lost_packets.saturating_add(path.lost_packets);
    }

    (both.lost_packets >= LOST_PACKETS_MIN && both.loss_percent() >= LOSS_PERCENT_MIN).then(|| {
        Finding::new(
            (Warning, "packet-loss"),
            format!("{:.0} % of the packets between {} are lost", both.loss_percent(), pair.names),
            "The nodes resend them, which raises the latency of requests.",
            "look for errors and congestion on the path (`ip -s link`), and for full UDP buffers (`netstat -su`)",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{status::tests::sample, vitals::Vitals};
    use serde_json::{Value, json};

    /// Returns a status in which both members are up, and node1 has these paths to node2.
    fn with_paths(cluster: Value, bulk: Value) -> Status {
        let mut status = sample();
        status.members[1].state = "up".into();
        status.node.vitals = Some(Vitals { running_s: 60, ..Vitals::default() });
        status.node.connections = vec![Connection {
            member: "node2".into(),
            cluster: serde_json::from_value(cluster).unwrap(),
            bulk: serde_json::from_value(bulk).unwrap(),
            ..Connection::default()
        }];
        status
    }

    fn rules(status: &Status) -> String {
        findings(status).into_iter().map(|finding| finding.rule).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_pair_gets_its_most_specific_cause() {
        let direct = || json!({"state": "direct"});
        let unreachable = || json!({"state": "unreachable"});
        let lossy = |lost: u64| json!({"state": "direct", "sent_packets": 1000, "lost_packets": lost});
        let cases = [
            (Value::Null, Value::Null, ""),
            (direct(), json!({"state": "of a later release"}), ""),
            (unreachable(), unreachable(), "link-cut"),
            (unreachable(), direct(), "port-blocked"),
            (json!({"state": "unreachable", "mtu_too_small": true}), unreachable(), "mtu-too-small"),
            (json!({"state": "direct", "reconnects": 2}), direct(), ""),
            (json!({"state": "direct", "reconnects": 3}), direct(), "link-flaps"),
            (lossy(50), direct(), "packet-loss"),
            (lossy(15), lossy(50), ""),
        ];

        for (cluster, bulk, expected) in cases {
            assert_eq!(rules(&with_paths(cluster.clone(), bulk)), expected, "{cluster}");
        }
    }

    #[test]
    fn a_relayed_link_names_its_ends_its_relay_and_only_the_affected_port() {
        let relayed = json!({"state": "relayed", "relay": "node3", "address": "192.0.2.2:8100"});
        let found = findings(&with_paths(json!({"state": "direct"}), relayed));

        assert_eq!(found[0].what, "node1 and node2 transfer bulk data only through node3");
        assert!(found[0].remedy.ends_with("allow UDP to 192.0.2.2:8100 (`listen.bulk`)"), "{found:?}");
    }

    #[test]
    fn a_dead_member_is_no_cut_link_but_may_have_moved_with_this_node() {
        let mut status = with_paths(json!({"state": "unreachable"}), Value::Null);
        status.members[1].state = DOWN.into();
        assert_eq!(rules(&status), "");

        status.node.uncommitted_address = Some("192.0.2.9:8099".into());
        assert_eq!(rules(&status), "seed-needed");
        assert!(crate::rules::findings(&status).iter().all(|finding| !finding.remedy.contains("--force")));
    }
}
