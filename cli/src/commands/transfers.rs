//! `rondel transfers`: shows the progress of handoff between nodes, and sets its rate limit.

use super::{cluster, times};
use crate::{
    failure::{Kind, failure_of},
    output::{Output, Report, message},
    rt,
    targets::AdminHosts,
};
use clap::Args;
use rondel_admin::api::cluster::{Limit, Members, Transfers};
use serde::Serialize;
use std::{
    io::{self, Write},
    time::Duration,
};

/// The interval between progress reports, and the longest between two polls.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// The shortest interval between two polls. Each poll asks every member, so the interval grows with the wait.
const POLL_EVERY_MIN: Duration = Duration::from_millis(100);

/// What to show.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Wait until all transfers are complete
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time, such as 90s or 10m
    #[arg(long, value_name = "TIME", value_parser = times::seconds, requires = "wait")]
    timeout: Option<u64>,
    /// Limit each node in --admin to this many MiB per second, until it restarts. Handoff, repair, cluster links and
    /// compaction share the limit
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    limit: Option<u64>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Serialize)]
struct LimitReport {
    nodes: usize,
    bytes_per_s: u64,
}

impl Report for LimitReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mib = self.bytes_per_s >> 20;
        writeln!(
            out,
            "transfers and compaction are limited to {mib} MiB/s until restart; nodes: {}",
            self.nodes
        )
    }
}

/// Shows the transfers, or sets the limit.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        if let Some(mib) = options.limit {
            limit(options, mib << 20, output).await?;
            if !options.wait {
                return Ok(());
            }
        }
        let began = rt::now();
        let mut report_at = began;
        loop {
            let transfers: Transfers = cluster::get(&options.hosts, "/v1/transfers").await?;
            if !options.wait || transfers.is_idle() {
                return Ok(output.report(&transfers)?);
            }
            let now = rt::now();
            if options.timeout.is_some_and(|seconds| (now - began).as_secs() >= seconds) {
                output.report(&transfers)?;
                let advice = "they go on in the background; `rondel doctor` says whether you must act";
                return Err(failure_of(Kind::Unavailable, "the transfers are not complete yet", advice));
            }
            if now >= report_at {
                output.report(&transfers)?;
                report_at = now + REPORT_EVERY;
            }
            rt::sleep(((now - began) / 20).clamp(POLL_EVERY_MIN, REPORT_EVERY)).await;
        }
    })
}

async fn limit(options: &Options, bytes_per_s: u64, output: Output) -> anyhow::Result<()> {
    let (mut nodes, mut problems) = (0, Vec::new());
    for host in &options.hosts.resolve()? {
        let answer = crate::admin_client::post(host, "/v1/transfers/limit", &Limit { bytes_per_s }).await;
        match answer {
            Ok(answer) if answer.status.is_success() => nodes += 1,
            Ok(answer) => problems.push(format!("{host}: {}", cluster::refused(host, &answer))),
            Err(error) => problems.push(message(&error)),
        }
    }
    if nodes > 0 {
        output.report_outcome(&LimitReport { nodes, bytes_per_s })?;
    }
    if !problems.is_empty() {
        let what = if nodes == 0 { "no node has" } else { "not every node has" };
        return Err(failure_of(
            Kind::Unavailable,
            format!("{what} applied the limit: {}", problems.join("; ")),
            "check the admin listeners that --admin names, and run the command again",
        ));
    }
    if let Ok(Members { members, .. }) = cluster::get(&options.hosts, "/v1/cluster").await
        && members.len() > nodes
    {
        output.note(format!(
            "warning: the cluster has {} members; name all of them with --admin",
            members.len()
        ));
    }
    Ok(())
}
