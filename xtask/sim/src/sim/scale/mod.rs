//! `cargo xtask sim --scale`: the traffic per node in clusters of several sizes.
//!
//! Whole nodes ([`nodes`]) need too much memory for the largest clusters, so the failure detector and gossip also run
//! alone ([`machines`]). The check fails if steady traffic at a larger size is more than twice that at the first size.
//! A crash or a join makes news that every member must receive, so those phases are only reported.

mod machines;
mod nodes;

use anyhow::ensure;
use clap::{Args, value_parser};
use std::time::Duration;

/// The most that steady traffic per node may grow.
const GROWTH_MAX: f64 = 2.0;
/// The length of each measured phase.
const PHASE: Duration = Duration::from_secs(30);

/// The cluster sizes of `--scale`.
#[derive(Args)]
pub(super) struct Sizes {
    /// With --scale: the sizes of the clusters of whole nodes
    #[arg(long, requires = "scale", value_delimiter = ',', default_values_t = [8, 32, 100], value_parser = value_parser!(u32).range(4..1000))]
    nodes: Vec<u32>,
    /// With --scale: the sizes of the clusters that run only failure detection and gossip
    #[arg(long, requires = "scale", value_delimiter = ',', default_values_t = [32, 1000], value_parser = value_parser!(u32).range(4..1024))]
    members: Vec<u32>,
}

/// What a node sends per second, on average over all nodes.
#[derive(Debug, Clone, Copy)]
struct Rate {
    messages: f64,
    bytes: f64,
}

impl Rate {
    #[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^52")]
    fn of(messages: u64, bytes: u64, nodes: u32, time: Duration) -> Self {
        let node_seconds = f64::from(nodes) * time.as_secs_f64();
        Self { messages: messages as f64 / node_seconds, bytes: bytes as f64 / node_seconds }
    }
}

/// The traffic of one cluster in each phase.
#[derive(Debug, Clone, Copy)]
struct Traffic {
    size: u32,
    idle: Rate,
    writes: Rate,
    crash: Rate,
    join: Rate,
}

/// Measures all sizes, and prints a table for each kind of cluster.
pub(super) fn run(sizes: &Sizes) -> anyhow::Result<()> {
    println!("Failure detection and gossip: messages and bytes per node and second");
    let of_machines = table(&sizes.members, |size| machines::measure(size, PHASE))?;
    println!("\nWhole nodes: datagrams and bytes per node and second");
    let of_nodes = table(&sizes.nodes, nodes::measure)?;
    check_flat(&of_machines)?;
    check_flat(&of_nodes)
}

fn table(sizes: &[u32], measure: impl Fn(u32) -> anyhow::Result<Traffic>) -> anyhow::Result<Vec<Traffic>> {
    println!("{:>5} {:>17} {:>17} {:>17} {:>17}", "nodes", "idle", "writes", "crash", "join");
    let row = |size: &u32| {
        let traffic = measure(*size)?;
        let rates = [traffic.idle, traffic.writes, traffic.crash, traffic.join];
        println!(
            "{size:>5}{}",
            rates.map(|rate| format!(" {:>8.1} {:>8.0}", rate.messages, rate.bytes)).concat()
        );
        Ok(traffic)
    };
    sizes.iter().map(row).collect()
}

fn check_flat(clusters: &[Traffic]) -> anyhow::Result<()> {
    let Some((first, others)) = clusters.split_first() else { return Ok(()) };
    for other in others {
        for (phase, base, rate) in [("idle", first.idle, other.idle), ("write", first.writes, other.writes)] {
            let growth = (rate.messages / base.messages).max(rate.bytes / base.bytes);
            ensure!(
                growth <= GROWTH_MAX,
                "{phase} traffic per node is {growth:.1} times as high at {} nodes as at {}",
                other.size,
                first.size
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_detection_and_gossip_cost_the_same_in_a_larger_cluster() {
        let [small, large] = [16, 96].map(|size| machines::measure(size, PHASE / 2).unwrap());
        check_flat(&[small, large]).unwrap();
        let idle = Rate { bytes: 3.0 * large.idle.bytes, ..large.idle };
        assert!(check_flat(&[small, Traffic { idle, ..large }]).is_err());
    }
}
