//! `cargo xtask bench peers`: the cost of gets and puts on three nodes of Rondel, Redis, etcd and a bare server.
//!
//! Each round runs the same loads on all stores in turn, so that a drift in the machine's speed affects all alike. A
//! run of all loads rewrites the table in `docs/operating/benchmarks.md`, and the plot that it links.

mod bare;
mod plot;
pub(super) mod report;
mod rows;
pub(super) mod servers;
mod table;

use super::{
    DOCUMENT, WARMUP, build,
    client::{CONNECTIONS, DataKind, Load, Run},
    cluster::{Plan, with_cluster},
    found, machine,
    measure::{Figures, measure, observe},
    spread::three_digits,
    table::replace_section,
    testbed::NODES,
};
use anyhow::Context;
use clap::Args;
use plot::Plot;
use report::report;
use rows::{ROWS, Row};
use servers::{Peer, Servers, with_servers};
use std::{
    collections::BTreeMap,
    fmt, fs,
    path::{Path, PathBuf},
};
use table::Table;
use xtask::{cargo::root, ends::Ends};
use xtask_load::Protocol;

pub(crate) const SECTION: &str = "peer benchmark";
/// The name of the plot's file, which lies beside the document.
const PLOT: &str = "peers.svg";
const KEYS: u64 = 10_000;
/// The key space for new keys, large enough that few are drawn twice.
const NEW_KEYS: u64 = 1_000_000_000;
/// A run whose loads are no longer than this leaves the page cache alone: filling it would take as long as the loads.
const SHORT_RUN_SECONDS: u32 = 2;

/// What to measure.
#[derive(Args, Debug, Clone)]
#[group(id = "peers")]
pub(crate) struct Options {
    /// How often each store is measured
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
    /// Seconds of each load; with 1 or 2, free memory is not filled with page cache first
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Only the load of this name, or those whose names contain it; may be repeated; nothing is written to the documents
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Measure this binary of Rondel instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Also measure this binary, of an earlier release of Rondel; the table has the file's name
    #[arg(long, value_name = "FILE")]
    before: Option<PathBuf>,
    /// The first of the ports that Rondel's nodes take
    #[arg(long, default_value_t = 18_900)]
    base_port: u16,
}

/// A store under test.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Store {
    Rondel { name: String, program: PathBuf },
    Peer(Peer),
    Bare { program: PathBuf },
}

impl Store {
    /// What a successful response guarantees.
    fn guarantee(&self, row: &Row) -> String {
        let (of_get, of_put) = match self {
            Self::Rondel { .. } => ("read from two nodes", "synced on two nodes"),
            Self::Peer(Peer { protocol: Protocol::Redis, .. }) => {
                ("read from the primary", "synced on the primary")
            }
            Self::Peer(Peer { protocol: Protocol::Etcd, .. }) => ("linearizable", "synced on a majority"),
            Self::Bare { .. } => ("asks one peer", "sent to two peers, and not stored"),
        };
        let parts = [(row.read_share > 0.0).then_some(of_get), (row.read_share < 1.0).then_some(of_put)];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" / ")
    }

    fn is_bare(&self) -> bool {
        matches!(self, Self::Bare { .. })
    }

    fn is_etcd(&self) -> bool {
        matches!(self, Self::Peer(Peer { protocol: Protocol::Etcd, .. }))
    }
}

impl fmt::Display for Store {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rondel { name, .. } => out.write_str(name),
            Self::Peer(peer) => peer.fmt(out),
            Self::Bare { .. } => out.write_str("bare server"),
        }
    }
}

/// Measures, prints the table, and writes it to the documents.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let rows = rows::chosen(&options.only)?;
    let peers = [Protocol::Redis, Protocol::Etcd].map(Peer::find);
    let peers = peers.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    let before = options.before.as_deref().map(|before| anyhow::Ok((before, found(before)?))).transpose()?;
    let program = options.program.as_deref().map_or_else(build, found)?;
    let mut stores = vec![Store::Rondel { name: "Rondel".to_owned(), program: program.clone() }];
    stores.extend(
        before.map(|(before, program)| Store::Rondel { name: format!("`{}`", name(before)), program }),
    );
    stores.extend(peers.into_iter().map(Store::Peer));
    stores.push(Store::Bare { program: bare::build()? });

    let parent = root()?.join("target/bench");
    fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
    // The commit of a given binary is unknown, so the command names the file instead.
    let commit =
        if options.program.is_none() { format!(", commit {}", machine::commit()?) } else { String::new() };
    let (command, date) = (options.command(), machine::today());
    let head = format!("`{command}` on {date}{commit}.\n{}.", machine::describe(&parent)?);
    let bench = Bench { options, rows: &rows, client: &program, parent: &parent };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let measured = runtime.block_on(bench.all(&stores))?;
    let Options { runs, seconds, .. } = *options;
    let table = Table { runs, seconds, stores: &stores, measured: &measured };
    let mut text = format!("{head}\n{table}");
    println!("\n{text}");
    let document = root()?.join(DOCUMENT);
    if let Some(plot) = Plot::of(&stores, &measured) {
        let path = if options.only.is_empty() { document.with_file_name(PLOT) } else { parent.join(PLOT) };
        fs::write(&path, plot.to_string()).with_context(|| format!("cannot write {}", path.display()))?;
        println!("the plot is in {}", path.display());
        text += &format!("\n![p99 latency against throughput under YCSB A, for each store]({PLOT})\n");
    }
    if options.only.is_empty() {
        replace_section(&document, SECTION, &text)?;
        println!("written to {DOCUMENT}");
    }
    Ok(())
}

impl Options {
    /// The command that repeats this run, without directories.
    fn command(&self) -> String {
        let mut command = format!("cargo xtask bench peers --runs {} --seconds {}", self.runs, self.seconds);
        command.extend(self.only.iter().map(|text| format!(" --only {text:?}")));
        for (option, file) in [("program", &self.program), ("before", &self.before)] {
            command.extend(file.iter().map(|file| format!(" --{option} {}", name(file))));
        }
        command
    }
}

fn name(file: &Path) -> String {
    file.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

struct Bench<'a> {
    options: &'a Options,
    /// The loads to run, by their numbers in [`ROWS`].
    rows: &'a [usize],
    /// The binary that generates the load for every Rondel binary under test.
    client: &'a Path,
    parent: &'a Path,
}

/// The runs of each load on each store, by their numbers in [`ROWS`] and among the stores.
type Runs = BTreeMap<(usize, usize), Vec<Figures>>;

impl Bench<'_> {
    async fn all(&self, stores: &[Store]) -> anyhow::Result<Runs> {
        let mut ends = Ends::listen()?;
        let mut page_cache = machine::PageCache::new(self.parent)?;
        let mut measured = Runs::new();
        for run in 1..=self.options.runs {
            for (number, store) in stores.iter().enumerate() {
                if self.options.seconds > SHORT_RUN_SECONDS {
                    page_cache.fill()?;
                }
                println!("{run} {store}");
                let rows = self.one(store, run, &mut ends).await.with_context(|| store.to_string())?;
                for (row, figures) in self.rows.iter().zip(rows) {
                    measured.entry((*row, number)).or_default().push(figures);
                }
            }
        }
        Ok(measured)
    }

    /// Starts a store and runs the chosen loads on it.
    async fn one(&self, store: &Store, run: u32, ends: &mut Ends) -> anyhow::Result<Vec<Figures>> {
        match store {
            Store::Rondel { program, .. } => {
                let plan = Plan {
                    program: program.clone(),
                    parent: self.parent.to_path_buf(),
                    nodes: NODES,
                    base_port: self.options.base_port,
                    settings: Vec::new(),
                };
                let work = async |cluster| {
                    self.rows(run, async |load, _| measure(self.client, &cluster, load).await).await
                };
                with_cluster(&plan, ends, work).await
            }
            Store::Peer(Peer { protocol, .. }) => {
                let work = async |Servers { pids, hosts }| {
                    // Only Rondel needs a preload before every load with puts, for their causal contexts.
                    let ask = async |load, is_fill| {
                        observe(&pids, std::process::id(), report(*protocol, &hosts, load, is_fill)).await
                    };
                    self.rows(run, ask).await
                };
                with_servers(*protocol, self.parent, ends, work).await
            }
            Store::Bare { program } => {
                let work = async |Servers { pids, hosts }| {
                    let ask = async |load, _| {
                        let client = Run::start(self.client, &hosts, load)?;
                        observe(&pids, client.pid, client.report()).await
                    };
                    self.rows(run, ask).await
                };
                bare::with_servers(program, self.parent, ends, work).await
            }
        }
    }

    /// Fills a store, and runs the loads. `measure` is also told whether its load is the one that fills the store.
    async fn rows(
        &self,
        run: u32,
        measure: impl AsyncFn(Load, bool) -> anyhow::Result<Figures>,
    ) -> anyhow::Result<Vec<Figures>> {
        let load = |row: &Row| Load {
            read_share: row.read_share,
            rate: None,
            warmup: WARMUP.min(self.options.seconds.div_ceil(2)),
            seconds: self.options.seconds,
            keys: if row.of == DataKind::Nothing { NEW_KEYS } else { KEYS },
            seed: run.into(),
            connections: row.connections,
            of: row.of,
        };
        let fill =
            Load { read_share: 0.0, warmup: 0, seconds: 1, connections: CONNECTIONS, ..load(&ROWS[0]) };
        measure(fill, true).await.context("the keys can't be written")?;
        let mut measured = Vec::new();
        for row in self.rows.iter().map(|row| &ROWS[*row]) {
            let figures = measure(load(row), false).await.with_context(|| row.name)?;
            let [ops, cpu] = [figures.ops_per_s, figures.nodes_cpu_us].map(three_digits);
            println!("  {:<23} {ops:>7} ops/s, {cpu:>6} µs/op", row.name);
            measured.push(figures);
        }
        Ok(measured)
    }
}
