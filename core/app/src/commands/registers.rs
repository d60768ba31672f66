//! Text output about registers: their availability, their loss, and the voters that wait for confirmation.

use crate::program::Program;
use rondel_core::{
    Cluster,
    node::{CommandExecutor, MemberNames},
};
use std::fmt::Write as _;

/// A line for each problem of the registers that this node knows of.
pub(super) fn alerts(cluster: &Cluster, program: &Program) -> String {
    let status = cluster.operator().register_status();
    let mut text = String::new();
    if !status.lost.is_empty() {
        let _ = writeln!(
            text,
            "the registers of partitions {} have lost most of their replicas: see `{program} cluster accept-loss --dry-run`",
            ranges(&status.lost)
        );
    }
    if !status.unavailable.is_empty() {
        let _ = writeln!(
            text,
            "the registers of partitions {} have no majority: start {}",
            ranges(&status.unavailable),
            MemberNames::of_members(cluster).sorted(&status.missing).join(", ")
        );
    }
    let rebuilding: Vec<u16> = status.rebuilding.into_iter().filter(|it| !status.lost.contains(it)).collect();
    if !rebuilding.is_empty() {
        let _ = writeln!(text, "this node is rebuilding the registers of partitions {}", ranges(&rebuilding));
    }
    text
}

/// Returns advice if restarted voters may block consensus, which needs registers and a voter that is down.
pub(super) fn unconfirmed_voters(cluster: &Cluster, program: &Program) -> Option<String> {
    let down = CommandExecutor::new(cluster).voters_down().names;
    let may_help = cluster.uses_registers()
        && !cluster.operator().is_rolled_back()
        && cluster.operator().fork().is_none();
    (may_help && !down.is_empty()).then(|| {
        format!(
            "a voter that has restarted does not vote until it is confirmed: start {}, or, if no data directory was \
             restored from a copy, run `{program} cluster confirm`",
            down.join(", ")
        )
    })
}

/// Describes the loss of the registers in `partitions`. `verb` is "have" or "will have".
pub(super) fn loss(cluster: &Cluster, partitions: &[u16], verb: &str) -> String {
    let (lost, all) = (partitions.len(), cluster.status().partitions.max(1));
    let transactions = match cluster.uses_transactions() {
        true => "  This can leave half a transaction, also among the keys of other partitions.\n",
        false => "",
    };
    format!(
        "the registers of {lost} of {all} partitions {verb} lost most of their replicas\n  \
         partitions: {}\n  \
         share of the keys of each register type: about {:.1} %\n  \
         Each key continues with the newest value that a remaining replica has.\n  \
         Recent writes may be missing, and deleted values may return.\n{transactions}",
        ranges(partitions),
        100.0 * lost as f64 / all as f64
    )
}

/// Formats ascending partition indexes as ranges, such as `0-3, 7`.
fn ranges(partitions: &[u16]) -> String {
    let runs = partitions.chunk_by(|before, after| before.checked_add(1) == Some(*after));
    let range = |run: &[u16]| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single.iter().map(u16::to_string).collect(),
    };
    runs.map(range).collect::<Vec<_>>().join(", ")
}
