//! `rondel transfers`: what is on its way between the nodes, and how fast it may go.

use super::cluster;
use crate::{
    failure::{Kind, failure_of},
    output::{Output, Report},
    rt,
    targets::AdminHosts,
};
use clap::Args;
use rondel_admin::api::cluster::{Limit, Transfers};
use serde::Serialize;
use std::{
    io::{self, Write},
    time::Duration,
};

/// How often a transfer that is watched is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// What to show.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Go on until nothing moves any more
    #[arg(long)]
    wait: bool,
    /// Let each node take so many MiB of others in a second, from now until it ends
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    limit: Option<u64>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Serialize)]
struct Limited {
    nodes: usize,
    bytes_per_s: u64,
}

impl Report for Limited {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mib = self.bytes_per_s >> 20;
        writeln!(out, "{} nodes take at most {mib} MiB of others in a second, until they end", self.nodes)
    }
}

/// Shows it, or sets the limit.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        if let Some(mib) = options.limit {
            return limit(options, mib << 20, output).await;
        }
        loop {
            let transfers: Transfers = cluster::get(&options.hosts, "/v1/transfers").await?;
            output.report(&transfers)?;
            if !options.wait || (transfers.running.is_empty() && transfers.waiting.is_empty()) {
                return Ok(());
            }
            rt::sleep(LOOK_EVERY).await;
        }
    })
}

async fn limit(options: &Options, bytes_per_s: u64, output: Output) -> anyhow::Result<()> {
    let mut nodes = 0;
    let hosts = options.hosts.resolve()?;
    for host in &hosts {
        let answer = crate::admin_client::post(host, "/v1/transfers/limit", &Limit { bytes_per_s }).await;
        match answer {
            Ok(answer) if answer.status.is_success() => nodes += 1,
            Ok(answer) => output.note(format!("{host}: {}", answer.refusal().unwrap_or_default())),
            Err(error) => output.note(crate::output::message(&error)),
        }
    }
    match nodes {
        0 => Err(failure_of(
            Kind::Unavailable,
            "no node has taken the limit",
            "name their admin listeners with --admin",
        )),
        nodes => Ok(output.report(&Limited { nodes, bytes_per_s })?),
    }
}
