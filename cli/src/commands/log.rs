//! `rondel log`: lists slow and failed requests, and changes the log level of running nodes.

use super::cluster;
use crate::{
    failure::failure,
    output::{Output, Report, Table},
    rt,
    targets::AdminHosts,
};
use clap::Subcommand;
use rondel_admin::api::logs::{LogLevels, SetLogLevel, SlowRequests};
use rondel_server::admission::SlowRequest;
use std::io::{self, Write};

/// The subcommands of `rondel log`.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// List the latest slow and failed requests, with their causes
    Slow {
        /// How many requests to list, of the latest 200
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
        count: u16,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Show each node's log level, or change it until the node restarts
    Level {
        /// A level, or a list as for the key log.level
        #[arg(group = "change")]
        level: Option<String>,
        /// Return to the configured level
        #[arg(long, group = "change")]
        reset: bool,
        /// Change only this node [default: all]
        #[arg(long, value_name = "NAME", requires = "change")]
        node: Option<String>,
        #[command(flatten)]
        hosts: AdminHosts,
    },
}

pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        match command {
            Command::Slow { count, hosts } => {
                let mut latest: SlowRequests = cluster::get(&hosts, "/v1/log/slow").await?;
                latest.requests.truncate(count.into());
                Ok(output.report(&latest)?)
            }
            Command::Level { level: None, reset: false, hosts, .. } => {
                Ok(output.report(&cluster::get::<LogLevels>(&hosts, "/v1/log/level").await?)?)
            }
            Command::Level { level, node, hosts, .. } => {
                let mut change = SetLogLevel::default();
                change.level = level;
                change.node = node;
                set_level(&hosts, &change, output).await
            }
        }
    })
}

async fn set_level(hosts: &AdminHosts, change: &SetLogLevel, output: Output) -> anyhow::Result<()> {
    let levels: LogLevels = cluster::change(hosts, "/v1/log/level/set", change).await?;
    output.report_outcome(&levels)?;

    let mut missing = levels.missing;
    missing.retain(|name| change.node.as_ref().is_none_or(|node| node == name));
    if !missing.is_empty() {
        return Err(failure(
            format!("these nodes have not confirmed the change: {}", missing.join(", ")),
            "repeat the command once they are up and upgraded",
        ));
    }
    Ok(())
}

impl Report for SlowRequests {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.requests.is_empty() {
            writeln!(out, "no slow or failed requests")?;
        }
        self.requests.iter().try_for_each(|request| write_request(request, out))?;
        write_missing(&self.missing, out)
    }
}

impl Report for LogLevels {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut table = Table::new(["NODE", "LEVEL"]);
        for (node, level) in &self.levels {
            table.row([node.clone(), level.clone()]);
        }
        table.write(out)?;
        write_missing(&self.missing, out)
    }
}

fn write_request(request: &SlowRequest, out: &mut dyn Write) -> io::Result<()> {
    let SlowRequest { node, api, operation, elapsed_ms, queue_ms, cause, .. } = request;
    let age_s = rt::unix_ms().saturating_sub(request.time_ms) / 1000;
    let outcome = request.error.as_ref().unwrap_or(&request.outcome);
    writeln!(
        out,
        "{age_s} s ago, {api} {operation} through {node}: {outcome} after {elapsed_ms} ms ({queue_ms} ms in admission)"
    )?;

    let place = request.cause_node.as_ref().map(|node| format!(" at {node}")).unwrap_or_default();
    writeln!(out, "  cause: {cause}{place}")?;
    for (name, text) in [("key", &request.key), ("traceparent", &request.traceparent)] {
        if let Some(text) = text {
            writeln!(out, "  {name}: {text}")?;
        }
    }
    request.replicas.iter().try_for_each(|replica| writeln!(out, "  {replica}"))
}

fn write_missing(missing: &[String], out: &mut dyn Write) -> io::Result<()> {
    if missing.is_empty() { Ok(()) } else { writeln!(out, "no answer from {}", missing.join(", ")) }
}
