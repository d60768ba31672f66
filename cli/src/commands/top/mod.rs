//! `rondel top`: a live view of each node's throughput, latency and state.

mod hot;
mod keyboard;

use super::status;
use crate::{
    admin_client,
    output::{Output, Report, Table},
    reports::status::member_state,
    rt,
    targets::AdminHosts,
};
use clap::Args;
use futures_util::future::{OptionFuture, join_all};
use indicatif::{HumanBytes, HumanCount};
use keyboard::Keyboard;
use rondel_admin::{
    api::status::{DOWN, Status},
    rates::{Rate, Sample},
};
use rondel_server::snapshot::MetricsSnapshot;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    io::{self, IsTerminal, Write},
    time::Duration,
};

/// Timeout for fetching a node's metrics.
const METRICS_WITHIN: Duration = Duration::from_secs(2);

/// The columns that a narrow terminal drops, least useful first.
const OPTIONAL_COLUMNS: [&str; 6] = ["DISK", "P99.9", "REFUSED", "P50", "HINTS", "P99"];

/// What to show.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Show the busiest keys instead of the nodes; needs rondel.administer
    #[arg(long)]
    keys: bool,
    /// Show the busiest partitions instead of the nodes; needs rondel.administer
    #[arg(long)]
    partitions: bool,
    /// Refresh interval, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600))]
    every: u64,
    /// Exit after this many refreshes [default: run until q or Ctrl-C]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// One refresh of the table.
#[derive(Serialize)]
struct Snapshot {
    cluster: Option<String>,
    nodes: Vec<Node>,
    #[serde(skip)]
    is_for_terminal: bool,
}

#[derive(Serialize)]
struct Node {
    name: String,
    state: String,
    /// The reads that its clients sent. `None` until there are two samples.
    reads: Option<Rate>,
    writes: Option<Rate>,
    /// Hints that it stores for other nodes.
    hints_kept: u64,
    file_bytes: Option<u64>,
}

/// Refreshes the table until the count is reached or the user quits.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        // Signal handlers first: a Ctrl-C without one would leave the terminal in the keyboard's mode.
        let mut ends = rt::Ends::listen()?;
        let keyboard = Keyboard::open();
        tokio::select! {
            biased;
            () = ends.next() => Ok(()),
            Some(()) = OptionFuture::from(keyboard.as_ref().map(Keyboard::quit)) => Ok(()),
            shown = Box::pin(show(options, output)) => shown,
        }
    })
}

async fn show(options: &Options, output: Output) -> anyhow::Result<()> {
    if options.keys || options.partitions {
        return hot::show(options, output).await;
    }
    let (mut before, mut left) = (look(options).await?.1, options.count);
    while left != Some(0) {
        rt::sleep(Duration::from_secs(options.every)).await;
        let (told, now) = look(options).await?;
        output.report(&Snapshot::new(&told, &before, &now))?;
        before = now;
        left = left.map(|left| left - 1);
    }
    Ok(())
}

type Samples = BTreeMap<String, Sample>;

async fn look(options: &Options) -> anyhow::Result<(Status, Samples)> {
    let told = status::status_of(&options.hosts).await?;
    let hosts = options.hosts.resolve()?;
    let metrics = join_all(hosts.iter().map(|host| async move {
        let metrics = admin_client::get_within(host, "/metrics", METRICS_WITHIN).await.ok()?;
        let status = admin_client::get_within(host, "/v1/status", METRICS_WITHIN).await.ok()?;
        let Status { node, .. } = admin_client::decode(&status, host, "/v1/status").ok()?;
        let run = format!("{} {}", node.id, node.pid);
        Some((node.id, Sample::new(&MetricsSnapshot::parse(&metrics.text()), run, rt::now())))
    }));
    Ok((told, metrics.await.into_iter().flatten().collect()))
}

impl Snapshot {
    fn new(told: &Status, before: &Samples, now: &Samples) -> Self {
        let speaking = || std::iter::once(&told.node).chain(&told.others);
        let nodes = told.members.iter().map(|member| {
            let rates =
                now.get(&member.id).zip(before.get(&member.id)).and_then(|(now, before)| now.since(before));
            let rates = rates.filter(|_| member.state != DOWN);
            // If its admin listener is unreachable, use what its peers know from gossip.
            let own = speaking().find(|node| node.id == member.id);
            let heard = own.and_then(|node| node.vitals.as_ref()).filter(|_| member.state != DOWN);
            Node {
                name: member.name.clone(),
                state: member_state(member),
                reads: rates.map(|[reads, _]| reads).or_else(|| heard?.reads),
                writes: rates.map(|[_, writes]| writes).or_else(|| heard?.writes),
                hints_kept: member.hints_kept,
                file_bytes: own.map(|node| node.store.file_bytes),
            }
        });
        let nodes = nodes.collect();
        Self { cluster: told.cluster.name.clone(), nodes, is_for_terminal: io::stdout().is_terminal() }
    }
}

impl Report for Snapshot {
    const IS_VERBATIM: bool = true;

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.is_for_terminal {
            // Move the cursor home and clear the screen.
            write!(out, "\x1b[H\x1b[J")?;
        }
        let headings = ["NODE", "STATE", "READS/S", "P50", "P99", "P99.9", "WRITES/S", "P50", "P99", "P99.9"];
        let mut table = Table::new(headings.into_iter().chain(["FAILED", "REFUSED", "HINTS", "DISK"]));
        for node in &self.nodes {
            let rate = |rate: &Option<Rate>| {
                let Some(rate) = rate else { return ["", "", "", ""].map(str::to_owned) };
                let bounds = [rate.p50_us, rate.p99_us, rate.p999_us].map(shown);
                let [p50, p99, p999] = bounds;
                [format!("{:.0}", rate.per_s), p50, p99, p999]
            };
            let failed: u64 = node.reads.iter().chain(&node.writes).map(|rate| rate.failed).sum();
            let refused: u64 = node.reads.iter().chain(&node.writes).map(|rate| rate.refused).sum();
            let cells = [node.name.clone(), node.state.clone()].into_iter();
            let cells = cells.chain(rate(&node.reads)).chain(rate(&node.writes));
            let disk = node.file_bytes.map_or_else(String::new, |bytes| HumanBytes(bytes).to_string());
            table.row(cells.chain([
                HumanCount(failed).to_string(),
                HumanCount(refused).to_string(),
                HumanCount(node.hints_kept).to_string(),
                disk,
            ]));
        }
        table.write_compact(&OPTIONAL_COLUMNS, out)
    }
}

fn shown(us: Option<u64>) -> String {
    match us {
        None => String::new(),
        Some(us) if us < 10_000 => format!("{:.1} ms", us as f64 / 1e3),
        Some(us) => format!("{} ms", us / 1000),
    }
}
