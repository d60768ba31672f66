//! `cargo xtask bench types`: the cost of CRDT updates, relative to a put.
//!
//! The put and the updates run consecutively on one cluster, so that they are comparable.

use super::{
    WARMUP,
    client::{CONNECTIONS, DataKind, Load, VALUE_BYTES},
    cluster::Cluster,
    measure::{Figures, measure},
    spread::three_digits,
    testbed::{NODES, Testbed},
};
use anyhow::{Context, ensure};
use clap::Args;
use std::{fmt, path::Path};
use tokio::process::Command;

/// Target: the cost of a counter increment, relative to a put.
const INCREMENT_AT_MOST: f64 = 1.2;

/// What to measure.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// Seconds of a run
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    #[command(flatten)]
    testbed: Testbed,
}

/// A write-only load.
#[derive(Debug, Clone, Copy)]
struct Row {
    name: &'static str,
    of: DataKind,
    keys: u64,
}

/// The put comes first, as the baseline. Large sets have fewer keys, so that preloading is quick.
const ROWS: [Row; 5] = [
    Row { name: "put", of: DataKind::Values, keys: 10_000 },
    Row { name: "increment of a counter", of: DataKind::Counters, keys: 10_000 },
    Row { name: "addition to a set of 10 elements", of: DataKind::Sets(10), keys: 10_000 },
    Row { name: "addition to a set of 1,000 elements", of: DataKind::Sets(1000), keys: 1000 },
    Row { name: "addition to a set of 10,000 elements", of: DataKind::Sets(10_000), keys: 100 },
];

/// Measures, and prints the table.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let seconds = options.seconds;
    let command = format!("cargo xtask bench types --seconds {seconds}");
    options.testbed.run(&command, async |program, cluster| {
        Ok(Table { seconds, measured: measure_all(seconds, program, &cluster).await? })
    })
}

async fn measure_all(seconds: u32, program: &Path, cluster: &Cluster) -> anyhow::Result<Vec<(Row, Figures)>> {
    for [name, property] in DataKind::TYPES {
        let mut create = Command::new(program);
        create.args(["bucket-type", "create", name, property, "--activate", "--admin", &cluster.admin]);
        ensure!(create.status().await?.success(), "the bucket type {name} can't be created");
    }
    let mut measured = Vec::new();
    for row in ROWS {
        let (of, keys) = (row.of, row.keys);
        let load = Load {
            read_share: 0.0,
            rate: None,
            warmup: WARMUP,
            seconds,
            keys,
            seed: 1,
            connections: CONNECTIONS,
            of,
        };
        let figures = measure(program, cluster, load).await.with_context(|| row.name)?;
        println!("{}: {} µs/op", row.name, three_digits(figures.nodes_cpu_us));
        measured.push((row, figures));
    }
    Ok(measured)
}

/// The figures as Markdown.
struct Table {
    seconds: u32,
    measured: Vec<(Row, Figures)>,
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((_, put)) = self.measured.first() else { return Ok(()) };
        let of_a_put = |figures: &Figures| figures.nodes_cpu_us / put.nodes_cpu_us;
        let runs = self.measured.iter().map(|(_, figures)| figures.others_share);
        writeln!(
            out,
            "{NODES} nodes, {CONNECTIONS} connections, N = 3, W = 2; a put has {VALUE_BYTES} bytes; one run of {} s each.",
            self.seconds
        )?;
        writeln!(
            out,
            "Other processes used up to {} % of the CPUs.\n",
            three_digits(100.0 * runs.fold(0.0, f64::max))
        )?;
        out.write_str("| change | keys | ops/s | nodes' CPU, µs/op | of a put | p50, ms | p99, ms | written, KiB/op |\n")?;
        out.write_str("|---|---:|---:|---:|---:|---:|---:|---:|\n")?;
        for (row, figures) in &self.measured {
            write!(out, "| {} | {} ", row.name, three_digits(row.keys as f64))?;
            write!(out, "| {} ", three_digits(figures.ops_per_s))?;
            write!(out, "| {} ", three_digits(figures.nodes_cpu_us))?;
            write!(out, "| {:.2} x ", of_a_put(figures))?;
            for latency in &figures.latency_ms {
                write!(out, "| {} | {} ", three_digits(latency.p50), three_digits(latency.p99))?;
            }
            writeln!(out, "| {} |", three_digits(figures.written_bytes / 1024.0))?;
        }
        for (row, figures) in self.measured.iter().filter(|(row, _)| row.of == DataKind::Counters) {
            let (cost, is_sound) = (of_a_put(figures), figures.faults.is_empty() && put.faults.is_empty());
            let met = if cost <= INCREMENT_AT_MOST && is_sound { "met" } else { "**not met**" };
            writeln!(out, "\nAim: an {} costs at most {INCREMENT_AT_MOST} x a put: {met}.", row.name)?;
        }
        for (row, figures) in &self.measured {
            for (text, count) in &figures.faults {
                writeln!(out, "\nWhat went wrong: {}: {count} x {text}", row.name)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::client::Latency;

    fn table(increment_us: f64, faults: &[&str]) -> String {
        let latency_ms = vec![Latency { p50: 1.0, p99: 2.0, p99_9: 3.0 }];
        let figures =
            |nodes_cpu_us| Figures { nodes_cpu_us, latency_ms: latency_ms.clone(), ..Figures::default() };
        let mut increment = figures(increment_us);
        increment.faults = faults.iter().map(|&text| (text.to_owned(), 7)).collect();
        let measured = vec![(ROWS[0], figures(100.0)), (ROWS[1], increment)];
        Table { seconds: 3, measured }.to_string()
    }

    #[test]
    fn a_change_is_compared_with_the_put_of_the_same_run() {
        let text = table(110.0, &[]);
        assert!(text.contains("| 110 | 1.10 x | 1.00 | 2.00 |") && text.contains(": met"), "{text}");
        assert!(table(130.0, &[]).contains("**not met**"));
        let faulty = table(110.0, &["timeout"]);
        assert!(faulty.contains("**not met**") && faulty.contains("7 x timeout"), "{faulty}");
    }
}
