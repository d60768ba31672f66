//! `cargo xtask bench interfaces`: the CPU cost of gets and puts over HTTP, relative to Protocol Buffers.
//!
//! One loop requests the same keys over each interface in consecutive runs on one cluster, so that the runs are
//! comparable.

mod link;

use super::{
    WARMUP,
    client::{CONNECTIONS, VALUE_BYTES},
    clock,
    cluster::Cluster,
    measure::rest,
    process::Usage,
    spread::three_digits,
    testbed::{NODES, Testbed},
};
use anyhow::{Context, ensure};
use clap::Args;
use futures_util::future::try_join_all;
use link::{Interface, KIND, Link, Request};
use std::{fmt, time::Duration};
use tokio::process::Command;

const KEYS: u64 = 10_000;
/// Target: the cost over HTTP, relative to Protocol Buffers.
const HTTP_AT_MOST: f64 = 1.6;

/// What to measure.
#[derive(Args, Debug, Clone)]
#[group(id = "interfaces")]
pub(crate) struct Options {
    /// Seconds of a run
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    #[command(flatten)]
    testbed: Testbed,
}

/// Measures, and prints the table.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let seconds = options.seconds;
    let command = format!("cargo xtask bench interfaces --seconds {seconds}");
    options.testbed.run(&command, async |program, cluster| {
        let mut create = Command::new(program);
        create.args([
            "bucket-type",
            "create",
            KIND,
            "allow_mult=false",
            "--activate",
            "--admin",
            &cluster.admin,
        ]);
        ensure!(create.status().await?.success(), "the bucket type {KIND} can't be created");
        fill(&cluster).await.context("the keys can't be written")?;
        let mut measured = Vec::new();
        for request in [Request::Get, Request::Put] {
            let over_pb = measure(&cluster, request, Interface::ProtocolBuffers, seconds).await?;
            let over_http = measure(&cluster, request, Interface::Http, seconds).await?;
            measured.push(Row { request, over_pb, over_http });
        }
        Ok(Table { seconds, measured })
    })
}

/// The results of one run.
#[derive(Debug, Clone, Copy)]
struct Figures {
    ops_per_s: f64,
    /// CPU time of all nodes per request, until they were idle.
    nodes_cpu_us: f64,
}

#[derive(Debug, Clone, Copy)]
struct Row {
    request: Request,
    over_pb: Figures,
    over_http: Figures,
}

/// Writes every key.
async fn fill(cluster: &Cluster) -> anyhow::Result<()> {
    let step = CONNECTIONS as usize;
    let links = (0..CONNECTIONS).map(async |first| {
        let mut link = connect(cluster, Interface::ProtocolBuffers, first).await?;
        for key in (u64::from(first)..KEYS).step_by(step) {
            link.ask(Request::Put, key).await?;
        }
        anyhow::Ok(())
    });
    try_join_all(links).await.map(drop)
}

async fn measure(
    cluster: &Cluster,
    request: Request,
    interface: Interface,
    seconds: u32,
) -> anyhow::Result<Figures> {
    ask(cluster, request, interface, WARMUP).await?;
    rest(&cluster.pids).await?;
    let before = Usage::of_all(&cluster.pids)?;
    let answers = ask(cluster, request, interface, seconds).await? as f64;
    rest(&cluster.pids).await?;
    let used = Usage::of_all(&cluster.pids)?.cpu.saturating_sub(before.cpu);
    let figures = Figures {
        ops_per_s: answers / f64::from(seconds),
        nodes_cpu_us: used.as_secs_f64() * 1e6 / answers.max(1.0),
    };
    println!("{request:?} over {interface:?}: {} µs/op", three_digits(figures.nodes_cpu_us));
    Ok(figures)
}

/// Keeps every connection busy for the given time, and counts the responses.
async fn ask(cluster: &Cluster, request: Request, interface: Interface, seconds: u32) -> anyhow::Result<u64> {
    let end = clock::now() + Duration::from_secs(seconds.into());
    let links = (0..CONNECTIONS).map(async |number| {
        let mut link = connect(cluster, interface, number).await?;
        let (mut keys, mut answers) = (fastrand::Rng::with_seed(number.into()), 0);
        while clock::now() < end {
            link.ask(request, keys.u64(0..KEYS)).await?;
            answers += 1;
        }
        anyhow::Ok(answers)
    });
    Ok(try_join_all(links).await?.into_iter().sum())
}

async fn connect(cluster: &Cluster, interface: Interface, number: u32) -> anyhow::Result<Link> {
    let addresses = match interface {
        Interface::ProtocolBuffers => &cluster.hosts,
        Interface::Http => &cluster.http,
    };
    let address = addresses.iter().cycle().nth(number as usize).context("no node listens")?;
    Link::connect(address, interface).await
}

/// The figures as Markdown.
struct Table {
    seconds: u32,
    measured: Vec<Row>,
}

impl fmt::Display for Table {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            out,
            "{NODES} nodes, {CONNECTIONS} connections, {VALUE_BYTES} bytes, {} keys, N = 3, R = W = 2; one run of {} s each.\n",
            three_digits(KEYS as f64),
            self.seconds
        )?;
        out.write_str("| request | interface | ops/s | nodes' CPU, µs/op | of Protocol Buffers |\n")?;
        out.write_str("|---|---|---:|---:|---:|\n")?;
        for Row { request, over_pb, over_http } in &self.measured {
            let name = format!("{request:?}").to_lowercase();
            for (interface, figures) in [("Protocol Buffers", over_pb), ("HTTP", over_http)] {
                let [ops, cpu] = [figures.ops_per_s, figures.nodes_cpu_us].map(three_digits);
                let multiple = figures.nodes_cpu_us / over_pb.nodes_cpu_us;
                writeln!(out, "| {name} | {interface} | {ops} | {cpu} | {multiple:.2} x |")?;
            }
        }
        let costs = |row: &Row| row.over_http.nodes_cpu_us / row.over_pb.nodes_cpu_us;
        let met =
            if self.measured.iter().all(|row| costs(row) <= HTTP_AT_MOST) { "met" } else { "**not met**" };
        writeln!(out, "\nAim: over HTTP each costs at most {HTTP_AT_MOST} x as much: {met}.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_requests_must_be_cheap_enough_over_http() {
        let figures = |nodes_cpu_us| Figures { ops_per_s: 1000.0, nodes_cpu_us };
        let row = |request, over_http| Row { request, over_pb: figures(10.0), over_http: figures(over_http) };
        let table =
            |get, put| Table { seconds: 1, measured: vec![row(Request::Get, get), row(Request::Put, put)] };
        let met = table(15.0, 12.0).to_string();
        assert!(met.contains("| get | HTTP | 1,000 | 15.0 | 1.50 x |") && met.contains(": met"), "{met}");
        assert!(table(15.0, 17.0).to_string().contains("**not met**"));
    }
}
