//! `cargo xtask bench large`: the costs of small objects that far outgrow memory.
//!
//! A run takes over an hour, so each figure is printed as soon as it is known. Only commands and settings of release
//! 0.1.4 are used, so that older binaries can be measured too.

mod baseline;
mod costs;
mod memory;
mod objects;
mod one_node;
mod rocksdb;
mod three_nodes;

use super::{found, machine, testbed::Testbed};
use anyhow::ensure;
use clap::{Args, ValueEnum, value_parser};
use memory::MemoryLimit;
use std::path::PathBuf;
use xtask::ends::Ends;

/// What to measure.
#[derive(Args, Debug, Clone)]
#[group(id = "large")]
pub(crate) struct Options {
    /// The parts to run
    #[arg(long, value_delimiter = ',', default_value = "small,node,cluster,rocksdb")]
    parts: Vec<Part>,
    /// The sizes through which one node grows
    #[arg(long, value_delimiter = ',', default_value = "500000,5000000,50000000")]
    #[arg(value_parser = value_parser!(u64).range(1_000..=1_000_000_000))]
    objects: Vec<u64>,
    /// The memory of that node and of RocksDB
    #[arg(long, default_value_t = 1536, value_parser = value_parser!(u64).range(128..=1 << 20))]
    memory_mib: u64,
    /// Enforce it in a new child of this memory cgroup [default: evict the page cache instead]
    #[arg(long, value_name = "DIR")]
    cgroup: Option<PathBuf>,
    /// Seconds of a load. Overwrites take three times as long, to include flushes and merges
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=1200))]
    seconds: u32,
    /// Seconds of overwrites at the last size
    #[arg(long, default_value_t = 600, value_parser = value_parser!(u32).range(1..=3600))]
    overwrite_seconds: u32,
    /// How many objects the three nodes hold
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1_000..=1_000_000_000))]
    cluster_objects: u64,
    /// Seconds between their load and the full backup
    #[arg(long, default_value_t = 30)]
    wait: u64,
    /// The binary with which the part `small` compares
    #[arg(long, value_name = "FILE")]
    baseline: Option<PathBuf>,
    /// How often the part `small` runs each binary
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    runs: u32,
    /// Set a key of every node's configuration
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    #[command(flatten)]
    testbed: Testbed,
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    /// Gets and puts of 10,000 keys, alternating with --baseline
    Small,
    /// One node that grows through --objects
    Node,
    /// Three nodes: MapReduce, backups, and a replaced node
    Cluster,
    /// `db_bench` (Debian's rocksdb-tools) at each of --objects
    Rocksdb,
}

/// Measures, and prints the figures.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let has = |part| options.parts.contains(&part);
    ensure!(options.objects.is_sorted_by(|a, b| a < b), "--objects must ascend");
    if has(Part::Rocksdb) {
        rocksdb::check_installed()?;
    }
    let baseline = options.baseline.as_deref().map(found).transpose()?;
    let memory = MemoryLimit::new(options.memory_mib << 20, options.cgroup.as_deref())?;

    let plan = options.testbed.plan(options.set.clone())?;
    let words: Vec<String> = std::env::args().skip(1).collect();
    let command = format!("cargo xtask {}", words.join(" "));
    options.testbed.print(&command, &machine::describe(&plan.parent)?, &memory)?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut ends = Ends::listen()?;
        match &baseline {
            _ if !has(Part::Small) => {}
            Some(baseline) => baseline::run(options, &plan, baseline, &mut ends).await?,
            None => println!("small: skipped without --baseline"),
        }
        if has(Part::Node) {
            one_node::run(options, &plan, &memory, &mut ends).await?;
        }

        let rocksdb = async {
            if has(Part::Rocksdb) { rocksdb::run(options, &plan.parent, &memory).await } else { Ok(()) }
        };
        if has(Part::Cluster) {
            return three_nodes::run(options, &plan, &mut ends, rocksdb).await;
        }
        tokio::select! {
            done = rocksdb => done,
            () = ends.next() => anyhow::bail!("ended by the user"),
        }
    })
}
