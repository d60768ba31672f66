//! `rondel doctor`: cluster diagnostics. Lists findings with their remedies, most severe first.

use super::{cluster::get, status};
use crate::{
    failure::{Kind, failure, kind},
    output::{Output, Report, message},
    reports::{
        network::{MemberPaths, write_paths},
        status::write_findings,
    },
    rt,
    targets::AdminHosts,
};
use clap::Args;
use rondel_admin::{
    api::{network::PathState, status::Status},
    rules::{Finding, Severity},
};
use serde::Serialize;
use std::{
    io::{self, Write},
    time::Duration,
};

const PROBE_PATH: &str = "/v1/status?probe=true";
/// How long the nodes need to ping their peers, and to report the results.
const PROBE_TIME: Duration = Duration::from_secs(4);
/// How often `--network` waits for them. Only a path that has just failed needs more than one wait.
const PROBE_WAITS_MAX: usize = 3;

/// Whom to ask.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Have every node ping its peers, and show who reaches whom. Takes a few seconds
    #[arg(long)]
    network: bool,
    /// Also say what an upgrade to this binary's release means for the cluster
    #[arg(long)]
    upgrade: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// The findings for a cluster.
#[derive(Serialize)]
struct Diagnosis {
    findings: Vec<Finding>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    network: Vec<MemberPaths>,
}

impl Report for Diagnosis {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if !self.network.is_empty() {
            write_paths(&self.network, out)?;
            writeln!(out)?;
        }

        if self.findings.is_empty() {
            return writeln!(out, "no problems found");
        }
        write_findings(&self.findings, out)
    }
}

/// Reports all findings, and fails if any requires action.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let diagnosis = rt::single_threaded()?.block_on(diagnose(options))?;
    output.report_outcome(&diagnosis)?;
    match diagnosis.findings.iter().filter(|finding| finding.severity < Severity::Note).count() {
        0 => Ok(()),
        1 => Err(failure("one finding needs attention", "follow its advice")),
        more => Err(failure(format!("{more} findings need attention"), "begin with the first")),
    }
}

async fn diagnose(options: &Options) -> anyhow::Result<Diagnosis> {
    let status = match probed_status(options).await {
        Ok(status) => status,
        Err(error) if kind(&error) == Kind::Unavailable => {
            let starting = still_starting(&options.hosts).await;
            let finding = starting.unwrap_or_else(|| Finding::nobody_answers(message(&error)));
            return Ok(Diagnosis { findings: vec![finding], network: Vec::new() });
        }
        Err(error) => return Err(error),
    };

    let mut network = MemberPaths::all(&status);
    if !options.network {
        network.retain(|paths| paths.is_impaired() && !status.findings.is_empty());
    }

    let mut findings = Vec::new();
    if options.upgrade {
        let links = get(&options.hosts, "/v1/links").await?;
        let quotas = get(&options.hosts, "/v1/quotas").await?;
        findings = status.upgrade_findings(&links, &quotas);
    }
    findings.extend(status.findings);
    findings.sort_by_key(|finding| finding.severity);
    Ok(Diagnosis { findings, network })
}

/// Returns the status. With `--network` it first has the nodes ping their peers.
async fn probed_status(options: &Options) -> anyhow::Result<Status> {
    let mut status = status::status_of(&options.hosts).await?;
    if !options.network {
        return Ok(status);
    }

    for _ in 0..PROBE_WAITS_MAX {
        for host in options.hosts.resolve()? {
            if crate::admin_client::get_within(&host, PROBE_PATH, status::STATUS_WITHIN).await.is_ok() {
                break;
            }
        }
        rt::sleep(PROBE_TIME).await;
        status = status::status_of(&options.hosts).await?;
        if !MemberPaths::all(&status).iter().any(|paths| paths.has(PathState::Unknown)) {
            break;
        }
    }
    Ok(status)
}

/// Returns the finding for a node that answers health checks, but has no status yet.
async fn still_starting(hosts: &AdminHosts) -> Option<Finding> {
    let hosts = hosts.resolve().ok()?;
    let (host, health) = rt::timeout(status::STATUS_WITHIN, status::first_health(&hosts)).await.ok()?.ok()?;
    (!health.serving).then(|| Finding::still_starting(&host, &health))
}
