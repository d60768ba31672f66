//! Diagnostic rules for a node's readiness, disk, requests and resources. They go by its own report.

use super::{
    Finding, LINK_LAG_MAX_S_DEFAULT,
    Severity::{self, Critical, Note, Warning},
    VOTES_UNCONFIRMED, sentence,
};
use crate::{
    api::status::{DOWN, Health, HintsFor, MemberStatus, NodeStatus, StoreStatus},
    api::vitals::Vitals,
};
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use rondel_core::cause::Cause;
use std::time::Duration;

/// Smaller backlogs of hints are normal, and drain quickly.
const HINTS_MIN: u64 = 1_000;
/// A lower limit on open files reduces the node's connection limit.
const FILES_MIN: u64 = 10_000;
/// A certificate that expires sooner should have been renewed. Nodes renew the ones that they issue long before.
const CERTIFICATE_ENDS_S: u64 = 14 * 24 * 3600;
/// Less free disk space is a finding: the store needs room for overwritten data.
const DISK_FREE_PERCENT: u64 = 3;
/// A process that uses this share of its machine's memory may soon be killed.
const MEMORY_PERCENT: u64 = 90;
/// Failed requests are a finding only if both their number and their share are significant.
const FAILED_MIN: u64 = 10;
const FAILED_PERCENT: u64 = 1;

impl Finding {
    /// Returns the finding for a node that has no status yet, because it is starting or waits to join.
    pub fn still_starting(host: &str, health: &Health) -> Self {
        let remedy = if health.forming {
            "start the nodes that `cluster.peers` or the join token names. If one refuses this node, run `rondel doctor` and any \
             other command there. If a running member does not answer, allow UDP in both directions on the ports of \
             `listen.cluster` and `listen.bulk`, with an MTU of at least 1,280: a firewall that admits only TCP blocks them"
        } else {
            "wait, or see its log"
        };
        let why = sentence(health.reason.as_deref().unwrap_or("it is starting"));
        Self::new((Critical, "does-not-serve"), format!("the node at {host} is not ready"), why, remedy)
    }

    /// Returns the finding for a cluster in which no admin listener answers.
    pub fn nobody_answers(why: String) -> Self {
        let remedy = "start the nodes, or name their admin listeners with --admin; if all have lost their data: \
            `rondel backup restore` restores a backup into a new cluster";
        Self::new((Critical, "no-node-answers"), "no node answers", why, remedy)
    }
}

/// `speaking` holds the reports of all nodes that have answered.
pub(super) fn findings(
    node: &NodeStatus,
    members: &[MemberStatus],
    speaking: &[&NodeStatus],
) -> Vec<Finding> {
    let name = &node.name;
    let has_withdrawn = members.iter().any(|member| member.name == *name && member.trouble.is_some());
    let mut found = Vec::new();
    if !node.serving && !has_withdrawn && !super::workers::has_stopped_node(node) {
        let why = node.reason.as_ref().map_or("It is starting.".to_owned(), |reason| sentence(reason));
        let remedy = if node.reason.as_deref().and_then(Cause::of) == Some(Cause::Removed) {
            "wait until its log reports the end of the handoff, and stop it. If the cluster has lost consistent keys \
             or S3 metadata, run `rondel repair salvage DIRECTORY` on its data directory"
        } else {
            "wait, and check the other members; its log has details"
        };
        found.push(Finding::new((Critical, "does-not-serve"), format!("{name} is not ready"), why, remedy));
    }
    if node.unconfirmed && !has_withdrawn {
        found.push(Finding::new(
            (Warning, VOTES_UNCONFIRMED),
            format!("{name} does not vote, since its data directory was rolled back"),
            "It may have forgotten votes. It is ready, but counts as a voter that is down until all voters, or a majority \
             without it, are up.",
            "start the voters that are down; if they are permanently lost: `rondel cluster recover --unsafe`",
        ));
    }
    found.extend(is_full(node).then(|| disk_full(node)));
    found.extend(of_store(name, &node.store));
    found.extend(node.vitals.iter().filter(|_| !is_full(node)).flat_map(|vitals| of_disk(name, vitals)));
    found.extend(of_hints(node, members, speaking));
    found.extend(node.vitals.iter().flat_map(|vitals| of_vitals(name, vitals)));
    for setting in &node.overruled {
        let why = "The value in the cluster state takes precedence.";
        let what = format!("{name}: {setting}");
        found.push(Finding::new(
            (Note, "overruled"),
            what,
            why,
            "change the configuration or the cluster's \
            setting, so that they agree",
        ));
    }
    found.into_iter().map(|finding| finding.about(name)).collect()
}

fn is_full(node: &NodeStatus) -> bool {
    node.store.state == "disk-full"
}

fn disk_full(node: &NodeStatus) -> Finding {
    let amount = match node.vitals.as_ref().map(|vitals| vitals.data_files.write_lacking_bytes) {
        None | Some(0) => String::new(),
        Some(bytes) => format!(", more than {}", HumanBytes(bytes)),
    };
    Finding::new(
        (Critical, "disk-full"),
        format!("{}: the disk is full", node.name),
        "The node refuses writes, but still serves reads.",
        format!(
            "free some space{amount}: writes resume within seconds. You can delete objects while half of \
             `store.disk_reserve_bytes` is free, or move data to other nodes with `rondel cluster capacity`"
        ),
    )
}

fn of_store(name: &str, store: &StoreStatus) -> Vec<Finding> {
    let state = match store.state.as_str() {
        "full" => Some((
            (Critical, "disk-overloaded"),
            "too many writes wait for the disk",
            "Further writes are refused until the backlog shrinks.",
            "if it lacks disk space or file descriptors, provide them; otherwise lower the load, or give it a faster disk",
        )),
        "slow" => Some((
            (Warning, "disk-slow"),
            "the disk does not keep up",
            "Writes are delayed.",
            "lower the load, or give it a faster disk",
        )),
        _ => None,
    };
    let mut found: Vec<Finding> = state
        .into_iter()
        .map(|(rule, what, why, remedy)| Finding::new(rule, format!("{name}: {what}"), why, remedy))
        .collect();
    if store.lost_ranges > 0 {
        found.push(Finding::new(
            (Critical, "data-lost"),
            format!("{name} has lost data that no other member has"),
            "Until the loss is accepted, requests for missing keys in the affected ranges fail, and so do listings.",
            format!(
                "start members that are down, and keep all `.damaged` files. If this persists: stop {name}, run \
                 `rondel store accept-loss DIR` on its data directory as the node's user, and start it; the lost keys then \
                 read as never written. Do this on one node at a time, until `rondel doctor` reports no loss. Then bring \
                 the keys back with `rondel backup restore BACKUPS`"
            ),
        ));
    }
    if store.damaged_rows > 0 {
        found.push(Finding::new(
            (Warning, "rows-damaged"),
            match store.damaged_rows {
                1 => format!("{name}: a row is corrupt on disk"),
                more => format!("{name}: {} rows are corrupt on disk", HumanCount(more)),
            },
            "If other replicas are intact, they serve these keys, and the node repairs its rows from them.",
            "wait, and start members that are down. If this persists while all members are up and none is \
             rebuilding, no replica is intact: stop the node; `rondel store verify DIR` names the rows, and \
             `rondel store accept-loss DIR` accepts their loss. Start the node, and bring them back with \
             `rondel backup restore BACKUPS`",
        ));
    }
    // A lost data file takes all its run files with it.
    let is_run = |file: &String| file.ends_with(".run.damaged");
    let (runs, mut files): (Vec<_>, Vec<_>) = store.set_aside.iter().cloned().partition(is_run);
    match &runs[..] {
        [first, _, ..] => files.push(format!("{first}, and {} more named *.run.damaged", runs.len() - 1)),
        _ => files.extend(runs),
    }
    for file in files {
        found.push(Finding::new(
            (Note, "file-set-aside"),
            format!("{name} has set aside a corrupt file: {file}"),
            "The node has copied the rows that it could read, and rebuilds any others from the other members.",
            match store.lacking_ppm {
                0 => "check the disk. If you have accepted a loss, move the file elsewhere: it may hold remains of the \
                     lost rows. Otherwise delete it once the rebuild is complete on all members",
                _ => "keep it: until the rebuild is complete, it may hold the last copy of some rows",
            },
        ));
    }
    found
}

/// Detects a disk that is nearly full.
fn of_disk(name: &str, vitals: &Vitals) -> Option<Finding> {
    let is_little = vitals.disk_free_bytes * 100 < vitals.disk_bytes * DISK_FREE_PERCENT;
    is_little.then(|| {
        Finding::new(
            (Warning, "disk-nearly-full"),
            format!("{name}: {} are free on its disk", HumanBytes(vitals.disk_free_bytes)),
            "When it is full, writes are refused there.",
            "free some space, or give it a larger disk; `rondel cluster capacity` moves data to other nodes",
        )
    })
}

fn of_hints(node: &NodeStatus, members: &[MemberStatus], speaking: &[&NodeStatus]) -> Vec<Finding> {
    let member = |name: &String| members.iter().find(|member| member.name == *name);
    // A member that is down or has a full disk has its own finding, whose remedy is the only one.
    let is_told = |name: &String| {
        member(name).is_some_and(|member| member.state == DOWN)
            || speaking.iter().any(|other| other.name == *name && is_full(other))
    };
    let waits = |kept: &&HintsFor| kept.hints >= HINTS_MIN && !is_told(&kept.member);
    let told = node.hints.iter().filter(waits).map(|kept| {
        let hints = HumanCount(kept.hints);
        Finding::new(
            (Note, "writes-wait"),
            format!("{hints} hints wait at {} for {}{}", node.name, kept.member, kept.pace()),
            "It is read last until hinted handoff is complete.",
            match member(&kept.member) {
                Some(_) => {
                    "wait; if the number does not fall, check its log, and allow UDP to its `listen.bulk`"
                }
                None => "it is no longer a member: start it once more, or run `rondel cluster forget` for it",
            },
        )
    });
    told.collect()
}

fn of_vitals(name: &str, vitals: &Vitals) -> Vec<Finding> {
    let lately = &vitals.lately;
    let mut found = Vec::new();
    let mut add = |rule: (Severity, &str), what: String, why: &str, remedy: &str| {
        found.push(Finding::new(rule, what, why, remedy));
    };
    // A problem that has ended is still reported for a while, so that the operator sees that the fix worked.
    let is_over = |now: Option<u64>| now == Some(0);
    if lately.failed >= FAILED_MIN && lately.failed * 100 > lately.requests * FAILED_PERCENT {
        let (rule, when) = match is_over(lately.failed_now) {
            true => ((Note, "requests-fail"), ", and none in the last minute"),
            false => ((Critical, "requests-fail"), ""),
        };
        add(
            rule,
            format!(
                "{} of {} requests to {name} failed within five minutes{when}",
                HumanCount(lately.failed),
                HumanCount(lately.requests)
            ),
            "Clients received errors, which name the cause.",
            match lately.memory_refusals * 4 >= lately.failed {
                true => super::load::MEMORY_REMEDY,
                false => {
                    "start nodes that are down, free full disks, and correct hooks that `rondel hook list` shows as failing; \
                     otherwise clients may ask for more replicas than are up (PR, PW), or set short timeouts"
                }
            },
        );
    }
    if lately.turned_away > 0 {
        let (rule, has, why) = match is_over(lately.turned_away_now) {
            true => ((Note, "clients-turned-away"), "had", "Some clients could not connect."),
            false => ((Critical, "clients-turned-away"), "has", "Some clients can't connect."),
        };
        add(
            rule,
            format!("{name} closed {} connections: it {has} too many", HumanCount(lately.turned_away)),
            why,
            "spread the clients over more nodes, and reuse connections; raise the node's open file limit or its memory if they are low",
        );
    }
    if lately.unknown_writes > 0 {
        add(
            (Critical, "unknown-writes"),
            format!("other replicas have writes from {name} that it does not have"),
            "It has lost them, or two processes run as the same node.",
            "stop the second process, if there is one. If its data directory was restored from a snapshot, the \
             writes are repaired automatically. If a client invents causal contexts, correct it. Otherwise its disk \
             has lost acknowledged writes: replace it",
        );
    }
    if lately.is_slow {
        add(
            (Warning, "requests-slow"),
            format!("the p99 latency of {name} is above 100 ms"),
            "Clients see slow requests.",
            "`rondel log slow` names the cause; check with `rondel top` whether it is one node or all; give a slow one a \
             faster disk or more memory, and add nodes if all CPUs are busy",
        );
    }
    if lately.lacks_items {
        add(
            (Warning, "copies-differ"),
            format!("anti-entropy has found items missing on {name} for an hour"),
            "A read with R=1 may return a stale value.",
            "`rondel repair status` names the partitions that differ, and `rondel repair now` repairs them now",
        );
    }
    if lately.compares_nothing {
        add(
            (Warning, "copies-not-compared"),
            format!("{name} has completed no anti-entropy exchange for an hour"),
            "Divergent replicas are not repaired, and a read with R=1 may return a stale value.",
            "start nodes that are down, and free full disks; `rondel repair status` names those that it waits for",
        );
    }
    if vitals.link_lag_s > vitals.link_lag_max_s.unwrap_or(LINK_LAG_MAX_S_DEFAULT) {
        let lag = HumanDuration(Duration::from_secs(vitals.link_lag_s));
        add(
            (Warning, "link-lags"),
            format!("the replication lag of {name} behind a linked cluster is {lag}"),
            "If the remote cluster failed now, its writes of that period could be lost.",
            "`rondel link` shows what blocks the link. Start nodes that are down, on both sides, and check that \
             the nodes of both clusters reach each other. The initial sync of a large cluster takes a while, and \
             `rondel link limit` may slow it. If that cluster is permanently lost: `rondel link remove NAME`",
        );
    }
    if vitals.memory_bytes * 100 > vitals.machine_memory_bytes * MEMORY_PERCENT
        && vitals.machine_memory_bytes > 0
    {
        add(
            (Warning, "memory-short"),
            format!(
                "{name} uses {} of {} of memory",
                HumanBytes(vitals.memory_bytes),
                HumanBytes(vitals.machine_memory_bytes)
            ),
            "The OOM killer may terminate it.",
            "reduce its caches (`store.cache_bytes`, `store.page_cache_bytes`), or add memory",
        );
    }
    if let Some(left_s) = vitals.certificate_ends_s.filter(|left_s| *left_s < CERTIFICATE_ENDS_S) {
        let (rule, ends, why) = match left_s {
            0 => (
                (Critical, "certificate-ends"),
                "has expired".to_owned(),
                "Clients that verify it can't connect.",
            ),
            _ => {
                let left = HumanDuration(Duration::from_secs(left_s));
                let why = "After that, clients that verify it can't connect.";
                ((Warning, "certificate-ends"), format!("expires in {left}"), why)
            }
        };
        add(
            rule,
            format!("the certificate of {name} {ends}"),
            why,
            "replace the files that tls.cert and tls.key name: the node reloads them automatically",
        );
    }
    if vitals.tls_reload_fails {
        add(
            (Warning, "tls-reload-fails"),
            format!("{name} can't use a changed TLS file"),
            "A new certificate or revocation list is not in effect, and the node may fail to restart.",
            "its log and `rondel config check` name the file and the cause; the node reloads the file once it is fixed",
        );
    }
    if (1..FILES_MIN).contains(&vitals.files_max) {
        add(
            (Warning, "few-files"),
            format!("{name} has an open file limit of {}", vitals.files_max),
            "It accepts fewer connections than it could, and may go out of service if it runs out of file \
             descriptors.",
            "raise its limit (`ulimit -n`, `LimitNOFILE` of systemd), and restart it",
        );
    }
    found
}
