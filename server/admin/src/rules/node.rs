//! Diagnostic rules for a node, based on its own report.

use super::{
    Finding, LINK_LAG_MAX_S_DEFAULT,
    Severity::{self, Critical, Note, Warning},
    sentence,
};
use crate::{
    api::status::{DOWN, HintsFor, MemberStatus, NodeStatus, StoreStatus},
    api::vitals::Vitals,
};
use indicatif::{HumanBytes, HumanCount, HumanDuration};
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

/// `speaking` holds the reports of all nodes that have answered.
pub(super) fn findings(
    node: &NodeStatus,
    members: &[MemberStatus],
    speaking: &[&NodeStatus],
) -> Vec<Finding> {
    let name = &node.name;
    let has_withdrawn = members.iter().any(|member| member.name == *name && member.trouble.is_some());
    let mut found = Vec::new();
    if !node.serving && !has_withdrawn {
        let why = node.reason.as_ref().map_or("It is starting.".to_owned(), |reason| sentence(reason));
        let remedy = "wait, and look at the other members; its log has more";
        found.push(Finding::new((Critical, "does-not-serve"), format!("{name} does not serve"), why, remedy));
    }
    if node.unconfirmed && !has_withdrawn {
        found.push(Finding::new(
            (Warning, "votes-unconfirmed"),
            format!("{name} does not vote, since its data directory was rolled back"),
            "It may have forgotten votes. It serves data, and counts as a voter that is down until all voters, or a majority \
             without it, are up.",
            "start the voters that are down; if they are gone for good: `rondel cluster recover --unsafe`",
        ));
    }
    found.extend(of_store(name, &node.store));
    found.extend(node.vitals.iter().filter(|_| !is_full(node)).flat_map(|vitals| of_disk(name, vitals)));
    found.extend(of_hints(node, members, speaking));
    found.extend(node.vitals.iter().flat_map(|vitals| of_vitals(name, vitals)));
    for setting in &node.overruled {
        let why = "What the cluster has decided holds.";
        let what = format!("{name}: {setting}");
        found.push(Finding::new((Note, "overruled"), what, why, "change the one or the other"));
    }
    found.into_iter().map(|finding| finding.about(name)).collect()
}

fn is_full(node: &NodeStatus) -> bool {
    node.store.state == "disk-full"
}

fn of_store(name: &str, store: &StoreStatus) -> Vec<Finding> {
    let state = match store.state.as_str() {
        "disk-full" => Some((
            (Critical, "disk-full"),
            "the disk is full",
            "Writes are refused there, and reads still work.",
            "free some space: it goes on within seconds",
        )),
        "full" => Some((
            (Critical, "disk-overloaded"),
            "too many writes wait for the disk",
            "More are refused until some are written.",
            "lower the load, or give it a faster disk",
        )),
        "slow" => Some((
            (Warning, "disk-slow"),
            "the disk does not keep up",
            "Writes wait for it.",
            "lower the load, or give it a faster disk",
        )),
        _ => None,
    };
    let mut found: Vec<Finding> = state
        .into_iter()
        .map(|(rule, what, why, remedy)| Finding::new(rule, format!("{name}: {what}"), why, remedy))
        .collect();
    if store.damaged_rows > 0 {
        found.push(Finding::new(
            (Warning, "rows-damaged"),
            match store.damaged_rows {
                1 => format!("{name}: a row is damaged on disk"),
                more => format!("{name}: {} rows are damaged on disk", HumanCount(more)),
            },
            "The other members answer for them, and they are fetched from there.",
            "wait, and start members that are down. Where no other member has a copy, nothing comes back: stop the node; `rondel \
             store verify DIR` names the rows, and `rondel store accept-loss DIR` gives them up",
        ));
    }
    for file in &store.set_aside {
        found.push(Finding::new(
            (Note, "file-set-aside"),
            format!("{name} has set aside a damaged file: {file}"),
            "Its content comes from the other members.",
            "delete it once nothing is refilled any more",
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
            format!("{hints} writes wait at {} for {}{}", node.name, kept.member, kept.pace()),
            "Until it has them, it is asked last.",
            match member(&kept.member) {
                Some(_) => "wait; if they do not become fewer, see what its log says",
                None => "it is no member any more: start it once more, or `rondel cluster forget` it",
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
            "Clients got errors, which say what to do.",
            "start nodes that are down, and free full disks; if there are none, clients may ask for more copies than are up (PR, \
             PW)",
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
            "spread the clients over more nodes, and let them keep their connections; if the node may open few files, raise its \
             limit",
        );
    }
    if lately.unknown_writes > 0 {
        add(
            (Critical, "unknown-writes"),
            format!("{name} does not know writes that others have in its name"),
            "It has lost them, or two processes run as the same node.",
            "stop the second process, if there is one. If its data directory was restored from a copy, the writes come back by \
             themselves. If neither is so, its disk has lost what it had confirmed: replace it",
        );
    }
    if lately.is_slow {
        add(
            (Warning, "requests-slow"),
            format!("one of a hundred requests to {name} takes longer than a tenth of a second"),
            "Clients wait.",
            "see with `rondel top` whether it is one node or all; give a slow one a faster disk or more memory, and add nodes if \
             all processors are busy",
        );
    }
    if lately.lacks_items {
        add(
            (Warning, "copies-differ"),
            format!("{name} has lacked items of other owners for an hour"),
            "A read of a single copy may give an old value.",
            "`rondel repair status` names the partitions that differ, and `rondel repair now` compares them at once",
        );
    }
    if lately.compares_nothing {
        add(
            (Warning, "copies-not-compared"),
            format!("{name} has compared nothing with other owners for an hour"),
            "Copies that differ stay so, and a read of a single copy may give an old value.",
            "start nodes that are down, and free full disks; `rondel repair status` names those that it waits for",
        );
    }
    if vitals.link_lag_s > vitals.link_lag_max_s.unwrap_or(LINK_LAG_MAX_S_DEFAULT) {
        let lag = HumanDuration(Duration::from_secs(vitals.link_lag_s));
        add(
            (Warning, "link-lags"),
            format!("{name} may lack what a linked cluster has written within {lag}"),
            "Should the other cluster fail now, that would be lost.",
            "`rondel link` says what holds the link up. Start nodes that are down, on both sides, and see that the nodes of both \
             clusters reach each other. The first copy of a full cluster takes a while",
        );
    }
    if vitals.memory_bytes * 100 > vitals.machine_memory_bytes * MEMORY_PERCENT
        && vitals.machine_memory_bytes > 0
    {
        add(
            (Warning, "memory-short"),
            format!(
                "{name} takes {} of {} of memory",
                HumanBytes(vitals.memory_bytes),
                HumanBytes(vitals.machine_memory_bytes)
            ),
            "The system may kill it.",
            "give it less to keep in memory (`store.cache_bytes`, `store.page_cache_bytes`), or the machine more",
        );
    }
    if let Some(left_s) = vitals.certificate_ends_s.filter(|left_s| *left_s < CERTIFICATE_ENDS_S) {
        let (rule, ends, why) = match left_s {
            0 => (
                (Critical, "certificate-ends"),
                "has ended".to_owned(),
                "Clients that check it can't connect.",
            ),
            _ => {
                let left = HumanDuration(Duration::from_secs(left_s));
                let why = "After that, clients that check it can't connect.";
                ((Warning, "certificate-ends"), format!("ends in {left}"), why)
            }
        };
        add(
            rule,
            format!("the certificate of {name} {ends}"),
            why,
            "put a new one into the files of tls.cert and tls.key: the node takes it by itself",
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
            format!("{name} may open {} files", vitals.files_max),
            "It takes fewer connections than it could, and may withdraw when it has none left.",
            "raise its limit (`ulimit -n`, `LimitNOFILE` of systemd), and start it again",
        );
    }
    found
}
