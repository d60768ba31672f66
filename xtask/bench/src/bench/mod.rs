//! `cargo xtask bench`: measures the cost of operations on this machine, and compares it with the targets.
//!
//! `rondel bench` drives a cluster of real processes. The nodes' CPU time comes from the kernel's accounting, so it
//! stays meaningful when other processes slow them down. Each round runs all loads in turn, so a drift in the machine's
//! speed widens the spread of every row instead of biasing one.

mod bulk;
pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod cluster;
mod consistent;
mod interfaces;
mod large;
pub(crate) mod machine;
mod measure;
pub(crate) mod metric;
mod peers;
mod process;
mod rows;
mod samples;
mod security;
pub(crate) mod spread;
mod store;
pub(crate) mod table;
mod testbed;
mod transactions;
mod types;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use client::{CONNECTIONS, DataKind, Load};
use cluster::{Cluster, Plan, with_cluster};
use measure::{Figures, measure};
use rows::{Pace, ROWS, Row};
use spread::three_digits;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};
use table::Results;
use xtask::{
    cargo::{cargo, root, run as run_cargo, target_dir},
    ends::Ends,
};

/// How long a load runs before it is measured, in seconds.
const WARMUP: u32 = 2;
/// The page whose table `peers` rewrites. The other benchmarks only print their figures.
pub(crate) const DOCUMENT: &str = "docs/operating/benchmarks.md";

/// What to measure, and how often.
#[derive(Args, Debug, Clone)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    #[command(subcommand)]
    part: Option<Part>,
    /// How often each load is run
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
    /// Seconds of a run
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// How many keys there are
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keys: u64,
    /// Only the load of this name, or those whose names contain it
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
    /// Measure this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Drive the nodes with this binary, so that two programs are measured by one client
    #[arg(long, value_name = "FILE")]
    client: Option<PathBuf>,
    /// Set a key of every node's configuration
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Where the nodes keep their data meanwhile [default: target/bench]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The first of the ports that the nodes take
    #[arg(long, default_value_t = 18_900)]
    base_port: u16,
}

/// The benchmarks other than the default one.
#[derive(Subcommand, Debug, Clone)]
enum Part {
    /// The storage engine, compared with a bare log and other engines
    Store(store::Options),
    /// CRDT updates, compared with a put
    Types(types::Options),
    /// Gets and puts over HTTP, compared with Protocol Buffers
    Interfaces(interfaces::Options),
    /// Rondel, Redis and etcd, one after the other
    Peers(peers::Options),
    /// A consistent bucket type, compared with an ordinary one and with etcd
    Consistent(consistent::Options),
    /// Transactions on two keys, compared with a consistent overwrite and with etcd
    Transactions(consistent::Options),
    /// Large S3 objects beside Garage, joins, imports, large sets, and small gets beside uploads
    Bulk(bulk::Options),
    /// Data far larger than memory, beside RocksDB; backups, MapReduce and a replaced node at that size
    Large(large::Options),
    /// Authorization and TLS, and one user's latency while another overloads the cluster
    Security(security::Options),
}

/// Runs the benchmark and prints its tables.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    match &options.part {
        Some(Part::Store(options)) => return store::run(options),
        Some(Part::Types(options)) => return types::run(options),
        Some(Part::Interfaces(options)) => return interfaces::run(options),
        Some(Part::Peers(options)) => return peers::run(options),
        Some(Part::Consistent(options)) => return consistent::run(options),
        Some(Part::Transactions(options)) => return transactions::run(options),
        Some(Part::Bulk(options)) => return bulk::run(options),
        Some(Part::Large(options)) => return large::run(options),
        Some(Part::Security(options)) => return security::run(options),
        None => {}
    }
    let rows = chosen(options.only.as_deref())?;
    let program = options.program.as_deref().map_or_else(build, found)?;
    let client = options.client.as_deref().map_or_else(|| Ok(program.clone()), found)?;
    let parent = match &options.dir {
        Some(dir) => dir.clone(),
        None => root()?.join("target/bench"),
    };
    fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
    let machine = machine::describe(&parent)?;
    let mut page_cache = machine::PageCache::new(&parent)?;
    page_cache.fill()?;
    let plan =
        Plan { program, parent, nodes: 0, base_port: options.base_port, settings: options.set.clone() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let measured = runtime.block_on(measure_all(options, &plan, &client, &rows))?;
    let results = Results {
        command: options.command(),
        date: machine::today(),
        commit: machine::commit()?,
        machine,
        keys: options.keys,
        seconds: options.seconds,
        rows: rows.iter().map(|row| (row.name, measured[row.name].clone())).collect(),
    };
    println!("\n{}", results.markdown());
    Ok(())
}

impl Options {
    /// The command line that repeats this run.
    fn command(&self) -> String {
        let Self { runs, seconds, keys, .. } = self;
        let mut command = format!("cargo xtask bench --runs {runs} --seconds {seconds} --keys {keys}");
        let quoted = |text: &dyn std::fmt::Debug| format!("{text:?}");
        let named = [
            ("only", self.only.as_ref().map(|only| quoted(only))),
            ("program", self.program.as_ref().map(|program| quoted(program))),
            ("client", self.client.as_ref().map(|client| quoted(client))),
        ];
        let set = self.set.iter().map(|set| ("set", Some(set.clone())));
        for (name, value) in named.into_iter().chain(set) {
            command.extend(value.map(|value| format!(" --{name} {value}")));
        }
        command
    }
}

/// Selects rows by exact name or else by substring, plus the rows whose peak rate they depend on.
fn chosen(text: Option<&str>) -> anyhow::Result<Vec<Row>> {
    let is_a_name = ROWS.iter().any(|row| Some(row.name) == text);
    let matches = |row: &Row, text| if is_a_name { row.name == text } else { row.name.contains(text) };
    let wanted = |row: &Row| text.is_none_or(|text| matches(row, text));
    let peaks = ROWS.iter().filter(|row| wanted(row)).filter_map(|row| match row.pace {
        Pace::HalfPeakOf(peak) => Some(peak),
        Pace::Closed => None,
    });
    let peaks = peaks.collect::<Vec<_>>();
    let rows = ROWS.into_iter().filter(|row| wanted(row) || peaks.contains(&row.name)).collect::<Vec<_>>();
    let names = ROWS.map(|row| row.name).join("\n  ");
    ensure!(!rows.is_empty(), "no load is called `{}`; there are:\n  {names}", text.unwrap_or_default());
    Ok(rows)
}

/// The absolute path of a program, for processes that run in other directories.
pub(crate) fn found(program: &Path) -> anyhow::Result<PathBuf> {
    fs::canonicalize(program).with_context(|| format!("there is no {}", program.display()))
}

/// Builds the binary that a release ships.
pub(crate) fn build() -> anyhow::Result<PathBuf> {
    let output = tempfile::tempdir_in(target_dir()?)?;
    let mut dist = cargo(["xtask", "dist", "--output"])?;
    dist.arg(output.path());
    run_cargo(dist)?;

    let files =
        fs::read_dir(output.path())?.map(|file| Ok(file?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    let archive = files.iter().find(|file| file.extension().is_some_and(|extension| extension == "gz"));
    let mut unpack = std::process::Command::new("tar");
    unpack.args(["--extract", "--transform", "s,.*,rondel-shipped,", "--file"]);
    unpack.arg(archive.context("`cargo xtask dist` has made no archive")?);
    unpack.arg("--directory").arg(target_dir()?).arg("usr/bin/rondel");
    run_cargo(unpack)?;
    Ok(target_dir()?.join("rondel-shipped"))
}

/// Runs every row in every round. Clusters of different sizes do not run at the same time.
async fn measure_all(
    options: &Options,
    plan: &Plan,
    client: &Path,
    rows: &[Row],
) -> anyhow::Result<BTreeMap<&'static str, Vec<Figures>>> {
    let mut ends = Ends::listen()?;
    let mut measured = BTreeMap::<_, Vec<_>>::new();
    let mut sizes = rows.iter().map(|row| row.nodes).collect::<Vec<_>>();
    sizes.dedup();
    for nodes in sizes {
        let rows = rows.iter().copied().filter(|row| row.nodes == nodes).collect::<Vec<_>>();
        let plan = Plan { nodes, ..plan.clone() };
        let of_size = with_cluster(&plan, &mut ends, async |cluster| {
            measure_rounds(options, client, &cluster, &rows).await
        });
        for (name, figures) in of_size.await? {
            measured.entry(name).or_default().push(figures);
        }
    }
    Ok(measured)
}

async fn measure_rounds(
    options: &Options,
    client: &Path,
    cluster: &Cluster,
    rows: &[Row],
) -> anyhow::Result<Vec<(&'static str, Figures)>> {
    let load = Load {
        read_share: 0.0,
        rate: None,
        warmup: WARMUP,
        seconds: options.seconds,
        keys: options.keys,
        seed: 0,
        connections: CONNECTIONS,
        of: DataKind::Values,
    };
    // Fills the store: gets come first.
    measure(client, cluster, Load { seconds: 1, ..load }).await.context("the keys can't be written")?;
    let mut measured = Vec::new();
    for round in 1..=options.runs {
        let mut peaks = BTreeMap::new();
        for row in rows {
            let rate = match row.pace {
                Pace::Closed => None,
                Pace::HalfPeakOf(peak) => peaks.get(peak).map(|ops_per_s| ops_per_s / 2.0),
            };
            let load = Load { read_share: row.read_share, rate, seed: round.into(), ..load };
            let figures = measure(client, cluster, load).await.with_context(|| row.name)?;
            show(row, round, &figures);
            peaks.insert(row.name, figures.ops_per_s);
            measured.push((row.name, figures));
        }
    }
    Ok(measured)
}

fn show(row: &Row, round: u32, figures: &Figures) {
    let [ops, nodes, client] =
        [figures.ops_per_s, figures.nodes_cpu_us, figures.client_cpu_us].map(three_digits);
    let p99_9 =
        figures.latency_ms.iter().map(|latency| three_digits(latency.p99_9)).collect::<Vec<_>>().join(", ");
    let others = three_digits(100.0 * figures.others_share);
    println!(
        "{round} {:<31} {ops:>7} ops/s, {nodes:>6} + {client} µs/op, p99.9 {p99_9} ms, other work {others} %",
        row.name
    );
    for (text, count) in &figures.faults {
        println!("  {count} x {text}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn options(words: &[&str]) -> Options {
        Line::parse_from(std::iter::once("bench").chain(words.iter().copied())).options
    }

    #[test]
    fn a_row_at_half_the_peak_brings_the_row_that_finds_it() {
        let names = |text| chosen(Some(text)).unwrap().iter().map(|row| row.name).collect::<Vec<_>>();
        assert_eq!(names("put, half"), ["3 nodes, put", "3 nodes, put, half the peak"]);
        assert_eq!(names("3 nodes, get"), ["3 nodes, get"], "a whole name is of that row alone");
        assert_eq!(chosen(None).unwrap(), ROWS);
        assert!(chosen(Some("scan")).unwrap_err().to_string().contains("1 node, get"));
    }

    #[test]
    fn the_printed_command_repeats_the_run() {
        let all = options(&["--runs", "5"]);
        assert_eq!(all.command(), "cargo xtask bench --runs 5 --seconds 10 --keys 10000");
        let part = options(&["--only", "1 node", "--set", "a=b"]).command();
        assert!(part.ends_with(r#"--only "1 node" --set a=b"#), "{part}");
    }

    #[test]
    fn the_document_has_a_place_for_the_table_of_peers() {
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().join("benchmarks.md");
        fs::copy(root().unwrap().join(DOCUMENT), &copy).unwrap();
        table::replace_section(&copy, peers::SECTION, "figures of peers").unwrap();
        assert!(fs::read_to_string(&copy).unwrap().contains("figures of peers"));
    }
}
