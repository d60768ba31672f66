//! `rondel support-bundle`: collects a cluster's diagnostics into one JSON document.
//!
//! It takes only reports that need no more than `rondel.view`, and the slow requests without their keys. Logs stay out,
//! since the messages of hooks may quote values.

use super::{cluster, status};
use crate::{
    admin_client,
    output::{Output, Report, message},
    rt,
    targets::AdminHosts,
};
use clap::Args;
use futures_util::future::join_all;
use rondel_admin::api::logs::SlowRequests;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::io::{self, Write};

/// Whom to ask.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Serialize)]
struct Bundle {
    time_ms: u64,
    reports: Map<String, Value>,
    /// Why reports are missing. A cluster in trouble still gets a bundle.
    errors: Map<String, Value>,
}

pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let bundle = rt::single_threaded()?.block_on(collect(&options.hosts))?;
    for (name, error) in &bundle.errors {
        output.warn(format!("the bundle lacks `{name}`: {error}"));
    }
    Ok(output.report(&bundle)?)
}

async fn collect(hosts: &AdminHosts) -> anyhow::Result<Bundle> {
    let mut bundle = Bundle { time_ms: rt::unix_ms(), reports: Map::new(), errors: Map::new() };
    let mut status = match status::status_of(hosts).await {
        Ok(status) => status,
        // Unlike the combined status, a single request tells a refused login from a node that does not answer.
        Err(_) => cluster::get(hosts, "/v1/status").await?,
    };
    status.hide_keys();
    bundle.add("status", Ok(json!(status)));
    bundle.add("log/slow", slow_requests(hosts).await);

    let reports = REPORTS.map(async |name| (name, cluster::get(hosts, &format!("/v1/{name}")).await));
    for (name, report) in join_all(reports).await {
        bundle.add(name, report);
    }

    let addresses = hosts.answering()?;
    for host in hosts.resolve()?.iter().filter(|host| !addresses.contains(host)) {
        bundle.add(&format!("metrics/{host}"), Err(anyhow::anyhow!("{host} did not answer in time")));
    }
    for (host, report) in join_all(addresses.iter().map(async |host| (host, metrics(host).await))).await {
        bundle.add(&format!("metrics/{host}"), report);
    }
    Ok(bundle)
}

async fn slow_requests(hosts: &AdminHosts) -> anyhow::Result<Value> {
    let mut latest: SlowRequests = cluster::get(hosts, "/v1/log/slow").await?;
    for request in &mut latest.requests {
        // A key can be a secret, such as a session token.
        request.key = None;
    }
    Ok(json!(latest))
}

async fn metrics(host: &str) -> anyhow::Result<Value> {
    let answer = admin_client::get(host, "/metrics").await?;
    anyhow::ensure!(answer.status.is_success(), "{host} has answered {}", answer.status);
    Ok(answer.text().lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect())
}

impl Bundle {
    fn add(&mut self, name: &str, report: anyhow::Result<Value>) {
        match report {
            Ok(report) => self.reports.insert(name.into(), report),
            Err(error) => self.errors.insert(name.into(), message(&error).into()),
        };
    }
}

impl Report for Bundle {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{:#}", json!(self))
    }
}

/// Routes below `/v1/`. Bucket properties are not among them, since users may keep anything there.
const REPORTS: [&str; 7] = ["cluster", "ring", "transfers", "repair", "history", "backups", "log/level"];
