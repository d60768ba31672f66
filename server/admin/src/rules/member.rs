//! Diagnostic rules for members that are down, slow or behind. They go by what any node knows.

use super::{
    Finding,
    Severity::{Critical, Note, Warning},
    clocks, network, sentence,
};
use crate::{
    api::status::{DOWN, MemberStatus, NodeStatus},
    escape::shell_word,
};
use rondel_core::node::is_disk_failure;

/// `own` is the member's own report, if it has answered. `speaking` holds the reports of all nodes that have.
pub(super) fn findings(
    member: &MemberStatus,
    own: Option<&NodeStatus>,
    speaking: &[&NodeStatus],
    members: &[MemberStatus],
) -> Vec<Finding> {
    let name = &member.name;
    let connections = || speaking.iter().flat_map(|node| &node.connections);
    let found = if own.is_some_and(super::workers::has_stopped_node) {
        Vec::new()
    } else if let Some(trouble) = &member.trouble {
        vec![withdrawn(name, trouble, own)]
    } else if member.state == DOWN && connections().any(|to| to.member == *name && to.other_lineage) {
        let is_forked =
            speaking.iter().flat_map(|node| &node.forked_from).any(|others| others.contains(name));
        (!is_forked).then(|| other_lineage(name)).into_iter().collect()
    } else if member.state == DOWN && connections().any(|to| to.member == *name && to.estranged) {
        vec![address_taken(member)]
    } else if member.state == DOWN {
        vec![down(member)]
    } else {
        let waits_in_vain = speaking.iter().any(|by| missed_at(by, name).is_some())
            || own.is_some_and(|own| own.store.state == "disk-full");
        let conditions = conditions(member, members, speaking)
            .into_iter()
            .filter(|found| !waits_in_vain || found.rule != "behind");
        conditions.chain(reluctance(member, own, speaking)).chain(transfers_blocked(name, speaking)).collect()
    };
    found.into_iter().map(|finding| finding.about(name)).collect()
}

fn withdrawn(name: &str, trouble: &str, own: Option<&NodeStatus>) -> Finding {
    let what = format!("{name} is out of service");
    if is_disk_failure(trouble) || own.is_some_and(|own| own.store.state == "failed") {
        let remedy = "free some space if the disk is full; if it is broken, move the data directory to another one; if its file \
                      system has become read-only, check it and mount it again; if files were deleted, stop the job that \
                      deletes them; then start the node";
        return Finding::new((Critical, "disk-error"), what, sentence(trouble), remedy);
    }
    Finding::new(
        (Critical, "withdrawn"),
        what,
        sentence(trouble),
        "follow this advice; the node's log has details",
    )
}

fn down(MemberStatus { name, address, .. }: &MemberStatus) -> Finding {
    let gone = shell_word(name);
    let remedy = format!(
        "restart it; if it runs, allow UDP to {address} (`listen.cluster`), and see `rondel doctor --network`; \
         if it has lost its disk, start it with an empty one and a new token from `rondel cluster token`; \
         if it is permanently lost: `rondel cluster replace {gone} NEW --force` with a node that has \
         just joined, or `rondel cluster leave {gone} --force`, then `rondel cluster plan` and `rondel cluster \
         commit`"
    );
    let why = "It does not answer, or is not ready. Fallback nodes take its requests.";
    Finding::new((Critical, "node-down"), format!("{name} is down"), why, remedy)
}

fn other_lineage(name: &str) -> Finding {
    Finding::new(
        (Critical, "other-lineage"),
        format!("{name} runs, and is on the other side of a `cluster recover`"),
        "The two sides exchange no data. A node of this release that has missed the recovery rejoins within seconds.",
        "keep its data directory; if this lasts, upgrade the node, and see what `rondel doctor` finds there",
    )
}

/// The finding for a member at whose address another node answers. The member's own process may be healthy.
fn address_taken(MemberStatus { name, address, .. }: &MemberStatus) -> Finding {
    Finding::new(
        (Critical, "address-taken"),
        format!("another process answers at the address of {name}, {address}"),
        "Nodes authenticate each other by certificate, so no data is sent there. Fallback nodes take its requests.",
        "if the member has lost its disk and waits to rejoin, leave it running: its log says what it needs. Otherwise \
         find which process listens there, and stop it or give it another address; then start the member with \
         the data directory that it joined with",
    )
}

/// Detects a member that peers reach for requests but not for bulk transfers. Of two nodes, the one that more peers
/// fail to reach is blamed. On a tie, either may be at fault.
fn transfers_blocked(name: &str, speaking: &[&NodeStatus]) -> Option<Finding> {
    let times = |name: &str| speaking.iter().filter(|by| missed_at(by, name).is_some()).count();
    let mut misses = speaking.iter().filter_map(|by| Some((*by, missed_at(by, name)?)));
    let (by, at) = misses.find(|(by, _)| times(&by.name) <= times(name))?;
    let own = speaking.iter().find(|node| node.name == name);
    let back = own.and_then(|own| missed_at(own, &by.name)).filter(|_| times(name) == 1);
    if back.is_some() && *by.name < *name {
        return None; // The finding about the other node covers this pair.
    }
    let what = match back {
        Some(back) => {
            format!("{name} and {} can't reach each other for transfers, at {at} and {back}", by.name)
        }
        None => format!("{name} can't be reached for transfers, at {at}"),
    };
    Some(Finding::new(
        (Warning, "transfers-blocked"),
        what,
        "Hinted handoff, anti-entropy and ownership handoff cannot run with this node.",
        "allow UDP from the other nodes to this port (`listen.bulk`) in firewalls and network policies",
    ))
}

fn missed_at<'a>(by: &'a NodeStatus, name: &str) -> Option<&'a str> {
    by.connections.iter().find(|to| to.member == name)?.no_transfers_at.as_deref()
}

fn conditions(member: &MemberStatus, members: &[MemberStatus], speaking: &[&NodeStatus]) -> Vec<Finding> {
    let name = &member.name;
    let down: Vec<&str> =
        members.iter().filter(|other| other.state == DOWN).map(|other| &*other.name).collect();
    let catch_up = match down.is_empty() {
        true => {
            "wait until the other members have handed off their hints: `rondel status` counts them".to_owned()
        }
        false => format!("start {}: a member that is down may hold hints for {name}", down.join(" and ")),
    };
    let rebuilding = format!(
        "is rebuilding part of its store: {} % of the ring remains",
        member.lacking_ppm.div_ceil(10_000)
    );
    let speed_up = match network::distance_ms(name, speaking) {
        Some(ms) => {
            format!("a round trip to it takes {ms} ms: check the network first, then its disk and its load")
        }
        None if network::is_relayed(name, speaking) => {
            "a node reaches it only through a relay: repair that link first, then check its disk and its load"
                .to_owned()
        }
        None => "check its disk and its load".to_owned(),
    };
    let conditions = [
        (
            member.slow,
            (Warning, "slow"),
            "is slow",
            "It responds much more slowly than the others, and is read last.",
            &*speed_up,
        ),
        (
            member.behind,
            (Note, "behind"),
            "is catching up",
            "Other members may hold hints for it. It accepts writes, and is read last.",
            &*catch_up,
        ),
        (
            member.lacking_ppm > 0,
            (Warning, "refilling"),
            rebuilding.as_str(),
            "The data was corrupt or lost, and is being fetched from the other members. Lost index entries are rebuilt \
             from the node's own rows.",
            "wait, and start members that are down. Only if `rondel doctor` also reports that the node has lost data, \
             follow that finding, which leads to `rondel store accept-loss DIR`",
        ),
    ];
    let conditions = conditions.into_iter().filter(|(holds, ..)| *holds);
    conditions
        .map(move |(_, rule, what, why, remedy)| Finding::new(rule, format!("{name} {what}"), why, remedy))
        .collect()
}

/// Detects why a member avoids coordinating updates, or soon will.
fn reluctance(member: &MemberStatus, own: Option<&NodeStatus>, speaking: &[&NodeStatus]) -> Option<Finding> {
    let (name, vitals) = (&member.name, own.and_then(|own| own.vitals.as_ref()));
    if let Some(skew) = vitals.and_then(|vitals| clocks::skew(name, vitals, speaking)) {
        return Some(skew);
    }
    let started_often = vitals.is_some_and(|vitals| vitals.started_often);
    if !member.reluctant && !started_often {
        return None;
    }
    if started_often {
        return Some(Finding::new(
            (Warning, "restarts"),
            format!("{name} was started more than three times within an hour"),
            "Each restart breaks its connections, and it then avoids coordinating writes for a minute.",
            "check the end of its log for the cause; if there is none, look for the OOM killer in `journalctl -k`",
        ));
    }
    Some(Finding::new(
        (Warning, "reluctant"),
        format!("{name} is avoiding coordination of writes"),
        "It is stopping, its clock is skewed, or it was started more than three times within an hour.",
        "wait a minute; if this persists, synchronize its clock (`timedatectl` shows the NTP status)",
    ))
}
