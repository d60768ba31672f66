//! Text output of the admin commands.

use super::registers;
use crate::{
    escape::escape_controls,
    http::{AWAITS_RESTORE, said, state_of},
    program::Program,
};
use rondel_core::{
    Cluster,
    env::{WorkerHealth, WorkerStatus},
    node::{CommandExecutor, ForkResolution, MemberNames, PlanView, Recovered, StagedChange, VnodeStatus},
    proto::id::NodeId,
    vnode::Storage,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

/// This node's state, and a line for each member.
pub(super) fn status(cluster: &Cluster, program: &Program) -> String {
    let mut status = cluster.status();
    status.members.sort_by(|one, other| one.name.cmp(&other.name));

    let mut text = format!("{}: {}\n", status.name, said(&status.state));
    let width = status.members.iter().map(|member| member.name.chars().count()).max().unwrap_or(0);
    for member in &status.members {
        let (name, state, slots) = (&member.name, state_of(member.state), member.slots);
        let trouble = member.trouble.as_deref().unwrap_or_default();
        let line = format!("{name:width$}  {state:7}  {slots:4} slots  {trouble}");
        let _ = writeln!(text, "{}", line.trim_end());
    }
    if cluster.awaits_restore() {
        let _ = writeln!(text, "{AWAITS_RESTORE}");
    }
    text + &vnodes(cluster)
        + &alerts(cluster, program)
        + &unhealthy_workers(cluster)
        + &callback_faults(cluster)
}

/// The lines for each service whose vnodes own their state.
fn vnodes(cluster: &Cluster) -> String {
    let mut text = String::new();
    for vnodes in cluster.operator().vnodes() {
        let VnodeStatus { service, serving, moving, refilling, lost, failed, .. } = &vnodes;
        let _ = write!(
            text,
            "vnodes of `{service}` on this node: {serving} serving, {moving} moving, {refilling} refilling"
        );
        let _ = match (vnodes.is_listed, vnodes.storage, vnodes.n) {
            (false, ..) => writeln!(text, "; they start once all members are up and have the service"),
            (true, Storage::Memory, 1) => {
                writeln!(text, "; their only copy is in memory, so a crash loses it")
            }
            (true, ..) => writeln!(text),
        };

        if !lost.is_empty() {
            // A node may have several slots of one partition.
            let lost = Vec::from_iter(BTreeSet::from_iter(lost));
            let _ = writeln!(text, "`{service}` has lost acknowledged writes in the partitions {lost:?}");
        }
        if let Some((partition, why)) = failed.first() {
            let why = escape_controls(why);
            let _ = writeln!(
                text,
                "vnodes of `{service}` that have failed, and can't move: {}; partition {partition}: {why}. To give up \
                 a vnode's files, delete them: a replica then copies the others",
                failed.len()
            );
        }
    }
    text
}

/// A line for each function of the program that has panicked, blocked or crashed on this node.
fn callback_faults(cluster: &Cluster) -> String {
    let mut text = String::new();
    for faults in cluster.env().callback_faults() {
        let counts =
            [("panics", faults.panics), ("blocking calls", faults.blocks), ("crashes", faults.crashes)];
        let counts =
            counts.iter().filter(|(_, count)| *count > 0).map(|(kind, count)| format!("{kind}: {count}"));
        let last = faults.last_panic.map(|panic| format!("last panic: {}", escape_controls(&panic)));

        let details = counts.chain(last).collect::<Vec<_>>().join("; ");
        let _ = writeln!(text, "`{}` of `{}`: {details}", faults.callback, faults.owner);
    }
    text
}

/// A line for each of this node's workers that needs attention.
fn unhealthy_workers(cluster: &Cluster) -> String {
    let line = |worker: WorkerStatus| {
        let problem = match worker.health {
            WorkerHealth::Restarted => "was restarted after a panic",
            WorkerHealth::Failing => "keeps failing",
            WorkerHealth::Hung => "hangs",
            WorkerHealth::Stopped => "has stopped after a panic",
            _ => return None,
        };
        Some(format!(
            "the worker `{}` {problem}: {}\n",
            worker.name,
            escape_controls(&worker.failure?.message)
        ))
    };
    cluster.env().workers().into_iter().filter_map(line).collect()
}

/// A table of the members, followed by staged changes and removed members.
pub(super) async fn members(cluster: &Cluster, program: &Program) -> String {
    let transfers = cluster.operator().transfers().await;
    let (decided, seen) = (cluster.members().borrow().clone(), cluster.status().members);
    let rows = decided.members.iter().map(|member| {
        let seen = seen.iter().find(|seen| seen.node == member.node);
        let count =
            |slots: &BTreeMap<NodeId, usize>| slots.get(&member.node).copied().unwrap_or(0).to_string();
        [
            member.name.clone(),
            member.status.to_string(),
            seen.map_or("-", |seen| state_of(seen.state)).to_owned(),
            member.zone.clone(),
            member.capacity.to_string(),
            if decided.voters.contains(&member.node) { "yes" } else { "no" }.to_owned(),
            seen.map_or(0, |seen| seen.slots).to_string(),
            count(&transfers.arriving),
            count(&transfers.leaving),
        ]
    });
    let head = ["NAME", "STATUS", "STATE", "ZONE", "CAPACITY", "VOTER", "SLOTS", "ARRIVING", "LEAVING"];
    let mut text = table(head, rows.collect());
    for staged in CommandExecutor::new(cluster).staged().await {
        let _ = writeln!(text, "staged: {staged}");
    }
    if let Some(bound) = cluster.operator().fallback_bound() {
        let _ = writeln!(text, "each partition has at most {} fallbacks", bound.count);
        if !bound.draining.is_empty() {
            let _ = writeln!(
                text,
                "draining, and still queried by all partitions: {}",
                MemberNames::of_members(cluster).sorted(&bound.draining).join(", ")
            );
        }
    }
    for removed in cluster.operator().removed().await {
        let _ = writeln!(
            text,
            "removed: {0} may still hand off writes, and tombstones stay until it has; if its disk is \
             lost, run `{program} cluster forget {0}`",
            removed.name
        );
    }
    text + &alerts(cluster, program)
}

/// Describes the changes and data movement of a plan.
pub(super) fn plan(cluster: &Cluster, plan: &PlanView, changes: &[StagedChange]) -> String {
    let mut text: String = changes.iter().map(|change| change.to_string() + "\n").collect();
    let rows = plan.members.iter().map(|member| {
        [
            member.name.clone(),
            member.zone.clone(),
            member.slots_before.to_string(),
            member.slots_after.to_string(),
        ]
    });
    text += &table(["NAME", "ZONE", "SLOTS NOW", "SLOTS AFTER"], rows.collect());
    let _ = writeln!(text, "{} slots change hands, {} MiB in all", plan.moves, plan.bytes >> 20);
    if plan.under_replicated > 0 {
        let (partitions, replicas) = (plan.under_replicated, plan.replicas);
        let _ = writeln!(text, "warning: {partitions} partitions will be on fewer than {replicas} nodes");
    }
    if plan.sharing_zones > 0 {
        let _ =
            writeln!(text, "warning: {} partitions will have two replicas in one zone", plan.sharing_zones);
    }

    let is_forced = |change: &StagedChange| {
        matches!(
            change,
            StagedChange::Leave { forced: true, .. } | StagedChange::Replace { forced: true, .. }
        )
    };
    if changes.iter().any(is_forced) {
        for VnodeStatus { service, .. } in cluster.operator().vnodes().iter().filter(|it| it.n == 1) {
            let _ = writeln!(
                text,
                "warning: a removal by force gives up the only copy of that member's `{service}` vnodes"
            );
        }
    }
    text
}

/// The survivors of a recovery, and the commands that remove the other members.
pub(super) fn recovered(cluster: &Cluster, program: &Program, recovered: &Recovered) -> String {
    let names = MemberNames::of_members(cluster);
    let survivors: Vec<String> = recovered.survivors.iter().map(|node| names.of(*node)).collect();
    let mut text = format!("consensus is restored, with {}\n", survivors.join(", "));
    for lost in recovered.lost.iter().map(|node| names.of(*node)) {
        let _ =
            writeln!(text, "{lost} did not answer: remove it with `{program} cluster leave {lost} --force`");
    }
    text
}

/// Lists the branches that a fork resolution drops, and the nodes that still need attention.
pub(super) fn fork_resolution(kept: &str, is_dry_run: bool, resolution: &ForkResolution) -> String {
    let tense = if is_dry_run { "would be" } else { "was" };
    let mut text = format!("the branch of {kept} {tense} kept\n");
    for branch in &resolution.dropped {
        let (nodes, entries) = (branch.nodes.join(", "), branch.entries);
        let _ = writeln!(text, "the branch of {nodes} {tense} dropped, with {entries} committed changes");
        for difference in &branch.differences {
            let _ = writeln!(text, "  it differs in {}", difference.name);
        }
    }
    for node in &resolution.to_restart {
        let _ = writeln!(text, "{node} is out of service: restart it");
    }
    for node in &resolution.pending {
        let _ =
            writeln!(text, "{node} has not confirmed: it adopts the kept branch when it reaches the others");
    }
    text
}

/// Returns advice if too few voters are up for consensus.
pub(super) fn lost_majority(cluster: &Cluster, program: &Program) -> Option<String> {
    let down = CommandExecutor::new(cluster).voters_down();
    down.is_majority_lost.then(|| {
        format!(
            "{} of {} voters are down ({}), so the members cannot be changed: start them, or, if they are permanently lost, \
             run `{program} cluster recover --unsafe`",
            down.names.len(),
            down.voters,
            down.names.join(", ")
        )
    })
}

/// A line for the condition that blocks all changes, if there is one, and for each problem of the registers.
fn alerts(cluster: &Cluster, program: &Program) -> String {
    if cluster.operator().fork().is_some() {
        return format!(
            "the cluster state has forked: see `{program} cluster resolve-fork --keep NODE --dry-run`\n"
        );
    }
    let unconfirmed =
        || registers::unconfirmed_voters(cluster, program).filter(|_| cluster.operator().is_unconfirmed());
    let blocked = lost_majority(cluster, program).or_else(unconfirmed).map(|advice| advice + "\n");
    let absent = cluster.operator().absent_vnodes().into_iter().map(|name| {
        format!(
            "this node takes no slots, because its program lacks the vnodes of `{name}`: start one that has them, or give \
             up their state with `{program} cluster forget-vnodes {name}`\n"
        )
    });
    let missing = cluster.operator().missing_data().into_iter().map(|missing| {
        let name = missing.member.name;
        let remedy = if missing.is_awaited { "start it" } else { "salvage its data directory" };
        format!(
            "the removed node {name} may have data that the cluster lacks: {remedy}, or give that data up with \
             `{program} cluster forget {name}`\n"
        )
    });
    blocked.unwrap_or_default()
        + &absent.chain(missing).collect::<String>()
        + &registers::alerts(cluster, program)
}

/// Formats a time span in the largest unit of which it has at least two.
pub(super) fn span(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Aligns `rows` under `head`, sorted by their first column.
pub(super) fn table<const N: usize>(head: [&str; N], mut rows: Vec<[String; N]>) -> String {
    rows.sort();
    table_in_order(head, rows)
}

/// Aligns `rows` under `head`.
pub(super) fn table_in_order<const N: usize>(head: [&str; N], mut rows: Vec<[String; N]>) -> String {
    rows.insert(0, head.map(str::to_owned));
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    let line = |row: &[String; N]| {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{}\n", cells.join("  ").trim_end())
    };
    rows.iter().map(line).collect()
}
