//! `rondel cluster may-stop`, `auto-replace` and `maintenance`.

use super::{
    cluster::{change, get},
    times,
};
use crate::{
    failure::{Kind, failure, failure_of, kind},
    output::{Output, Report, message},
    rt,
    targets::AdminHosts,
};
use clap::{Args, Subcommand, ValueEnum};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rondel_admin::api::availability::{Replacement, StopVerdict};
use serde_json::json;
use std::{
    io::{self, Write},
    time::Duration,
};

const POLL_EVERY: Duration = Duration::from_millis(500);
const POLICY_PATH: &str = "/v1/cluster/auto-replace";

#[derive(Subcommand, Debug)]
pub(crate) enum AvailabilityCommand {
    /// Check whether a node may be stopped now: exits with 0 if so, and with 6 if not yet
    MayStop(StopOptions),
    /// Show or set the time after which a member that is down is removed, and its replicas are rebuilt
    AutoReplace(ReplaceOptions),
    /// Begin or end maintenance, during which no member is replaced automatically
    Maintenance(MaintenanceOptions),
}

#[derive(Args, Debug)]
pub(crate) struct StopOptions {
    /// The name of the node [default: the node that --admin names]
    node: Option<String>,
    /// Wait until the node may be stopped
    #[arg(long)]
    wait: bool,
    /// Give up waiting after this time, such as 90s or 10m
    #[arg(long, value_name = "TIME", value_parser = times::seconds, requires = "wait")]
    timeout: Option<u64>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct ReplaceOptions {
    /// Replace a member that has been down for this time, such as 30m or 2h
    #[arg(long, value_name = "TIME", value_parser = delay_seconds)]
    after: Option<u64>,
    /// Replace no member automatically, as in a new cluster
    #[arg(long, conflicts_with = "after")]
    off: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
pub(crate) struct MaintenanceOptions {
    /// What to do
    #[arg(ignore_case = true)]
    step: MaintenanceStep,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum MaintenanceStep {
    Begin,
    End,
}

impl AvailabilityCommand {
    pub(super) async fn run(self, output: Output) -> anyhow::Result<()> {
        let policy: Replacement = match self {
            Self::MayStop(options) => return may_stop(&options, output).await,
            Self::AutoReplace(ReplaceOptions { after: None, off: false, hosts }) => {
                get(&hosts, POLICY_PATH).await?
            }
            Self::AutoReplace(ReplaceOptions { after, hosts, .. }) => {
                change(&hosts, POLICY_PATH, &json!({ "after_s": after })).await?
            }
            Self::Maintenance(MaintenanceOptions { step, hosts }) => {
                change(
                    &hosts,
                    "/v1/cluster/maintenance",
                    &json!({ "maintenance": step == MaintenanceStep::Begin }),
                )
                .await?
            }
        };
        Ok(output.report(&policy)?)
    }
}

impl Report for Replacement {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match self.after_s {
            Some(seconds) => {
                writeln!(out, "a member that has been down for {seconds} s is replaced automatically")?
            }
            None => writeln!(out, "automatic replacement is off")?,
        }
        if self.maintenance {
            writeln!(
                out,
                "maintenance is declared: no member is replaced until `rondel cluster maintenance end`"
            )?;
        }
        Ok(())
    }
}

impl Report for StopVerdict {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{} may be stopped now", self.node)
    }
}

/// Requires a unit, since an operator who types 30 probably means minutes.
fn delay_seconds(text: &str) -> Result<u64, String> {
    match text.trim().parse::<u64>() {
        Ok(count) => Err(format!("it has no unit; give {count}m for minutes, or {count}s for seconds")),
        Err(_) => times::seconds(text),
    }
}

async fn may_stop(options: &StopOptions, output: Output) -> anyhow::Result<()> {
    let path = match &options.node {
        Some(node) => format!("/v1/cluster/may-stop?node={}", utf8_percent_encode(node, NON_ALPHANUMERIC)),
        None if options.hosts.resolve()?.len() == 1 => "/v1/cluster/may-stop".to_owned(),
        None => {
            return Err(failure_of(
                Kind::Usage,
                "it is not clear which node is meant",
                "give the node's name",
            ));
        }
    };

    let began = rt::now();
    let mut last_reason = String::new();
    loop {
        let error = match ask(&options.hosts, &path).await {
            Ok(verdict) => return Ok(output.report(&verdict)?),
            Err(error) => error,
        };
        let has_time =
            options.wait && options.timeout.is_none_or(|seconds| (rt::now() - began).as_secs() < seconds);
        if !has_time || !matches!(kind(&error), Kind::Conflict | Kind::Unavailable) {
            return Err(error);
        }

        let reason = message(&error);
        if reason != last_reason {
            output.note(format_args!("waiting: {reason}"));
            last_reason = reason;
        }
        rt::sleep(POLL_EVERY).await;
    }
}

async fn ask(hosts: &AdminHosts, path: &str) -> anyhow::Result<StopVerdict> {
    let verdict: StopVerdict = get(hosts, path).await?;
    let refusal = format!("{} is needed: {}", verdict.node, verdict.reason.as_deref().unwrap_or_default());
    match verdict {
        StopVerdict { may_stop: true, .. } => Ok(verdict),
        StopVerdict { no_redundancy: true, .. } => Err(failure(refusal, "add nodes, or plan for an outage")),
        _ => Err(failure_of(
            Kind::Conflict,
            refusal,
            "wait with --wait; `rondel doctor` says whether you must act",
        )),
    }
}
