//! The text of `rondel status` and of the doctor's findings.

use crate::output::{Report, Table, wrapped};
use indicatif::{HumanBytes, HumanCount};
use rondel_admin::{
    api::availability::Replication,
    api::capabilities::{Capability, CapabilityState},
    api::status::{ClusterStatus, DOWN, MemberStatus, NodeStatus, Status},
    rates::Rate,
    rules::Finding,
};
use std::io::{self, Write};

impl Report for Status {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        write_cluster(&self.cluster, out)?;
        write_capabilities(&self.capabilities, out)?;
        self.replication.iter().try_for_each(|replication| write_replication(replication, out))?;
        write_requests(self, out)?;
        writeln!(out)?;
        let mut table = Table::new(["NODE", "STATE", "SLOTS", "HINTS KEPT", "ZONE", "ADDRESS"]);
        for member in &self.members {
            let asked = if member.id == self.node.id { "*" } else { "" };
            table.row([
                format!("{}{asked}", member.name),
                member_state(member),
                member.slots.to_string(),
                HumanCount(member.hints_kept).to_string(),
                member.zone.clone(),
                member.address.clone(),
            ]);
        }
        table.write(out)?;
        if !self.members.is_empty() {
            writeln!(out, "* as this node sees it")?;
        }
        writeln!(out)?;
        self.reports().try_for_each(|node| write_node(node, out))?;
        self.unanswered.iter().try_for_each(|what| writeln!(out, "{what}"))?;
        if !self.findings.is_empty() {
            writeln!(out)?;
        }
        write_findings(&self.findings, out)
    }
}

/// Writes each finding with its reason and remedy.
pub(crate) fn write_findings(findings: &[Finding], out: &mut dyn Write) -> io::Result<()> {
    for Finding { severity, what, why, remedy, .. } in findings {
        for (indent, text) in [
            ("", format!("{severity}: {what}")),
            ("  ", why.clone()),
            ("  ", format!("what to do: {remedy}")),
        ] {
            writeln!(out, "{}", wrapped(&text, indent))?;
        }
    }
    Ok(())
}

/// Returns a member's state with its qualifiers, such as `up, slow`.
pub(crate) fn member_state(member: &MemberStatus) -> String {
    if member.state == DOWN {
        return member.state.clone();
    }
    let besides = [
        (member.slow, ", slow"),
        (member.behind, ", catching up"),
        (member.reluctant, ", avoiding coordination"),
        (member.lacking_ppm > 0, ", rebuilding"),
    ];
    let besides = besides.into_iter().filter_map(|(holds, what)| holds.then_some(what));
    format!("{}{}", member.state, besides.collect::<String>())
}

fn write_node(node: &NodeStatus, out: &mut dyn Write) -> io::Result<()> {
    let NodeStatus { name, store, .. } = node;
    writeln!(out, "{name}: store {}, {} on disk", store.state, HumanBytes(store.file_bytes))?;
    if store.lacking_ppm > 0 {
        let percent = store.lacking_ppm as f64 / 1e4;
        writeln!(out, "{name} is rebuilding {percent:.2} % of the ring from the other nodes")?;
    }
    for kept in &node.hints {
        writeln!(out, "{name} keeps {} for {}{}", hints(kept.hints), kept.member, kept.pace())?;
    }
    Ok(())
}

fn write_cluster(cluster: &ClusterStatus, out: &mut dyn Write) -> io::Result<()> {
    let ClusterStatus { present, partitions, replicas, .. } = cluster;
    if let Some(needed) = cluster.needed {
        return writeln!(out, "the cluster is bootstrapping: {present} of {needed} members have joined");
    }
    let (Some(name), Some(epoch)) = (&cluster.name, cluster.epoch) else {
        return writeln!(out, "the node is in no cluster yet");
    };
    let stage = if cluster.finalized == Some(false) { ", not finalized" } else { "" };
    writeln!(
        out,
        "cluster {name}: {present} members, {partitions} partitions x {replicas} replicas, epoch {epoch}{stage}"
    )?;
    match cluster.hints_outstanding {
        0 => writeln!(out, "no hints outstanding"),
        outstanding => writeln!(out, "{} outstanding", hints(outstanding)),
    }
}

/// Writes one line for the capabilities that are available, and one with the reason for each of the others.
fn write_capabilities(capabilities: &[Capability], out: &mut dyn Write) -> io::Result<()> {
    let (available, impaired): (Vec<_>, Vec<_>) =
        capabilities.iter().partition(|capability| capability.state == CapabilityState::Available);
    if !available.is_empty() {
        let names: Vec<&str> = available.iter().map(|capability| capability.name.as_str()).collect();
        writeln!(out, "{}", wrapped(&format!("available: {}", names.join(", ")), ""))?;
    }

    for Capability { name, state, reason, .. } in impaired {
        let line = format!("{state}: {name} ({})", reason.as_deref().unwrap_or_default());
        writeln!(out, "{}", wrapped(&line, ""))?;
    }
    Ok(())
}

/// Writes the partitions that lack a healthy replica and the causes, if there are any.
fn write_replication(replication: &Replication, out: &mut dyn Write) -> io::Result<()> {
    let Replication { healthy_min, degraded_partitions: degraded @ 1.., causes, .. } = replication else {
        return Ok(());
    };
    let causes: Vec<&str> = causes.iter().map(|cause| cause.text.as_str()).collect();
    let line = format!(
        "partitions that lack a healthy replica: {degraded}; the weakest has {healthy_min} ({})",
        causes.join(", ")
    );
    writeln!(out, "{}", wrapped(&line, ""))
}

/// Writes the requests of clients to all nodes, unless there are none.
fn write_requests(status: &Status, out: &mut dyn Write) -> io::Result<()> {
    let vitals = || status.reports().filter_map(|node| node.vitals.as_ref());
    let reads: Vec<Rate> = vitals().filter_map(|vitals| vitals.reads).collect();
    let writes: Vec<Rate> = vitals().filter_map(|vitals| vitals.writes).collect();

    let per_s = |rates: &[Rate]| rates.iter().map(|rate| rate.per_s).sum::<f64>();
    let failed: u64 = reads.iter().chain(&writes).map(|rate| rate.failed).sum();
    let refused: u64 = reads.iter().chain(&writes).map(|rate| rate.refused).sum();
    if per_s(&reads) + per_s(&writes) <= 0.0 && failed + refused == 0 {
        return Ok(());
    }

    write!(out, "last 10 s: {:.1} reads/s, {:.1} writes/s, ", per_s(&reads), per_s(&writes))?;
    writeln!(out, "{} failed, {} refused", HumanCount(failed), HumanCount(refused))
}

fn hints(count: u64) -> String {
    format!("{} hint{}", HumanCount(count), if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Status {
        serde_json::from_str(include_str!("../../../server/admin/src/api/sample_status.json")).unwrap()
    }

    fn text(status: &Status) -> String {
        let (mut status, mut out) = (status.clone(), Vec::new());
        status.evaluate_rules();
        status.text(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn the_text_tells_what_is_wrong_and_who_was_asked() {
        let text = text(&sample());
        assert!(
            text.starts_with("cluster rondel: 2 members, 64 partitions x 3 replicas, epoch 4\n"),
            "{text}"
        );
        assert!(text.contains("\ncritical: node2 is down\n  It does not answer"), "{text}");
        assert!(text.contains("\nwarning: 64 partitions have fewer nodes than replicas\n"), "{text}");
        assert!(text.contains("\n12 hints outstanding\n"), "{text}");
        assert!(text.contains("\nnode1*  up        64          12  default"), "{text}");
        assert!(text.contains("\nnode2   down      64           0  default"), "{text}");
        assert!(text.contains("node1 keeps 12 hints for node2"), "{text}");
    }

    #[test]
    fn the_text_tells_how_fast_hints_go_and_what_keeps_the_cluster_from_changing() {
        let mut status = sample();
        (status.node.hints[0].hints, status.node.hints[0].per_s) = (90_000, 1_500);
        status.cluster.trouble = Some("2 of 3 are down".into());
        let text = text(&status);
        let hints = "node1 keeps 90,000 hints for node2; 1,500 a second are handed off, which takes another 60 seconds\n";
        assert!(text.contains(hints), "{text}");
        assert!(text.contains("\ncritical: 2 of 3 are down\n"), "{text}");
    }

    #[test]
    fn a_member_that_is_slow_behind_or_reluctant_is_shown_as_that_while_it_is_up() {
        let mut status = sample();
        for member in &mut status.members {
            (member.slow, member.behind, member.reluctant) = (true, true, true);
        }
        let text = text(&status);
        assert!(text.contains("\nnode1*  up, slow, catching up, avoiding coordination  "), "{text}");
        assert!(text.contains("\nwarning: node1 is avoiding coordination of writes\n"), "{text}");
        assert!(text.contains("\nnode2   down  ") && !text.contains("node2 leaves coordinating"), "{text}");
    }

    #[test]
    fn a_store_that_is_refilled_says_how_much_is_left_and_where_the_damaged_file_is() {
        let mut status = sample();
        status.members[0].lacking_ppm = 62_500;
        status.node.store.lacking_ppm = 62_500;
        status.node.store.set_aside = vec!["/data/store/rows-003.redb.damaged".into()];
        let text = text(&status);
        assert!(text.contains("\nnode1*  up, rebuilding"), "{text}");
        assert!(text.contains("node1 is rebuilding 6.25 % of the ring"), "{text}");
        assert!(
            text.contains("node1 has set aside a corrupt file: /data/store/rows-003.redb.damaged"),
            "{text}"
        );
    }

    #[test]
    fn the_text_names_the_partitions_whose_consistent_keys_have_no_majority() {
        let mut status = sample();
        let registers = serde_json::json!({ "unavailable": [0, 1, 2, 7], "missing": ["node2"] });
        status.node.registers = serde_json::from_value(registers).unwrap();
        let text = text(&status).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(text.contains("critical: consistent keys of 4 partitions have no majority"), "{text}");
        assert!(text.contains("Partitions: 0-2, 7. what to do: start node2;"), "{text}");
    }

    #[test]
    fn the_text_has_the_state_of_each_capability_and_the_failures_of_clients() {
        let mut status = sample();
        let capabilities = serde_json::json!([
            { "name": "objects", "state": "available" },
            { "name": "s3", "state": "unavailable", "reason": "no majority" },
            { "name": "search", "state": "available" },
        ]);
        let vitals = serde_json::json!({
            "reads": { "per_s": 2.5, "failed": 1 },
            "writes": { "per_s": 0, "failed": 50, "refused": 3 },
        });
        status.capabilities = serde_json::from_value(capabilities).unwrap();
        status.node.vitals = serde_json::from_value(vitals).unwrap();

        let text = text(&status);
        assert!(text.contains("\navailable: objects, search\nunavailable: s3 (no majority)\n"), "{text}");
        assert!(text.contains("\nlast 10 s: 2.5 reads/s, 0.0 writes/s, 51 failed, 3 refused\n"), "{text}");
    }

    #[test]
    fn a_cluster_that_is_being_formed_says_whom_it_waits_for() {
        let mut status = sample();
        status.cluster.needed = Some(3);
        status.node.serving = false;
        status.node.reason = Some("it waits for the other founders".into());
        let text = text(&status);
        assert!(text.starts_with("the cluster is bootstrapping: 2 of 3 members have joined\n"), "{text}");
        assert!(text.contains("node1 is not ready\n  It waits for the other founders.\n"), "{text}");
    }

    #[test]
    fn whoever_answers_speaks_for_itself_and_the_others_are_told_of() {
        let (mut asked, mut other) = (sample(), sample());
        other.node.id = "id of node2".into();
        other.node.name = "node2".into();
        other.node.store.state = "disk-full".into();
        other.members[1].trouble = Some("its disk is on fire".into());
        other.members[1].reluctant = true;
        asked.members[1].trouble = Some("hearsay".into());
        let mut third = asked.members[1].clone();
        (third.id, third.name) = ("id of node3".into(), "node3".into());
        asked.members.push(third);
        asked.merge(&other);
        assert_eq!(asked.members[1].trouble.as_deref(), Some("its disk is on fire"));
        assert!(asked.members[1].reluctant, "it knows best");
        let text = text(&asked);
        assert!(text.contains("node1: store ok") && text.contains("node2: store disk-full"), "{text}");
        assert!(
            text.contains("node3 is out of service\n  Hearsay.\n") && !text.contains("  Hearsay.\n  node2"),
            "{text}"
        );
    }
}
