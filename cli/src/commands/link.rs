//! `rondel link`: manages cross-cluster replication.

use super::{cluster, kv::name};
use crate::{
    failure::Advise,
    irreversible,
    output::{Output, Report},
    rt,
    targets::AdminHosts,
};
use anyhow::Context;
use clap::{Args, Subcommand};
use rondel_admin::{
    api::cluster::Token,
    api::links::{self as api, Direction, LinkName, Links, Removed},
};
use rondel_kv::DEFAULT_TYPE;
use rondel_server::links::part_name;
use serde::Serialize;
use serde_json::Value;
use std::{
    ffi::OsString,
    io::{self, Write},
    path::Path,
};

/// The largest bandwidth limit.
const MIB_MAX: u64 = 100_000;

/// Shows all links, or changes one.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    #[command(subcommand)]
    change: Option<Change>,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Subcommand, Debug)]
enum Change {
    /// List the replication links, as `rondel link` does
    #[command(visible_alias = "ls")]
    List(AdminHosts),
    /// Print a token with which another cluster can link to this one; it is valid once, for a day
    Offer(Offer),
    /// Accept another cluster's offer, and start replicating
    Accept(Accept),
    /// Pause replication over a link, in both directions
    Pause(Which),
    /// Resume a paused link
    Resume(Which),
    /// Limit the rate at which each node receives data over a link
    Limit(Limit),
    /// Remove a link from both clusters. Both keep their data
    #[command(visible_aliases = ["delete", "del", "rm"])]
    Remove(Which),
}

#[derive(Args, Debug)]
struct Which {
    /// The local name of the remote cluster
    name: String,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Args, Debug)]
struct Offer {
    /// The local name of the remote cluster
    name: String,
    /// Outbound only: replicate from this cluster to the remote one
    #[arg(long, visible_alias = "outbound", conflicts_with = "take")]
    give: bool,
    /// Inbound only: replicate from the remote cluster to this one
    #[arg(long, visible_alias = "inbound")]
    take: bool,
    /// Replicate only this bucket type, and other types and buckets that are named [may be repeated]
    #[arg(long = "type", value_name = "TYPE")]
    types: Vec<OsString>,
    /// Replicate only this bucket, of the default type or as TYPE/BUCKET [may be repeated]
    #[arg(long = "bucket", value_name = "BUCKET")]
    buckets: Vec<OsString>,
    #[command(flatten)]
    hosts: AdminHosts,
}

impl Offer {
    /// Returns the bucket types and buckets to replicate. An empty list means all.
    fn only(&self) -> anyhow::Result<Vec<String>> {
        let types = self.types.iter().map(|kind| Ok(part_name(&name(kind, false)?, None)));
        let buckets = self.buckets.iter().map(|given| {
            let bucket = name(given, false)?;
            let mut parts = bucket.splitn(2, |byte| *byte == b'/');
            Ok(match (parts.next(), parts.next()) {
                (Some(kind), Some(bucket)) => part_name(kind, Some(bucket)),
                _ => part_name(DEFAULT_TYPE, Some(&bucket)),
            })
        });
        types.chain(buckets).collect()
    }

    /// Whether the flags look like `--type T --bucket B` of other commands, where they name a single bucket.
    fn has_bucket_beside_type(&self) -> bool {
        !self.types.is_empty() && self.buckets.iter().any(|bucket| !bucket.as_encoded_bytes().contains(&b'/'))
    }
}

#[derive(Args, Debug)]
struct Limit {
    /// The local name of the remote cluster
    name: String,
    /// MiB per second, or `none` to apply only `rondel transfers --limit`
    #[arg(value_name = "MIB", value_parser = Mib::parse)]
    limit: Mib,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(Debug, Clone, Copy)]
struct Mib(Option<u64>);

impl Mib {
    fn parse(text: &str) -> Result<Self, String> {
        match text.parse() {
            _ if text == "none" => Ok(Self(None)),
            Ok(mib @ 1..=MIB_MAX) => Ok(Self(Some(mib))),
            _ => Err(format!("give a number from 1 to {MIB_MAX}, or `none`")),
        }
    }
}

#[derive(Args, Debug)]
struct Accept {
    /// The local name of the remote cluster
    name: String,
    /// The token, or @FILE to read it from a file
    token: String,
    /// Skip the safety checks after an earlier link or a restore. Deleted keys may come back, and restored counters may double
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// The result of changing a replication link.
#[derive(Serialize)]
struct LinkChangeReport {
    link: String,
    #[serde(skip)]
    what: String,
}

impl Report for LinkChangeReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.what)
    }
}

#[derive(Serialize)]
struct NewLinkReport {
    linked: String,
}

impl Report for NewLinkReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "linked with {}; `rondel link` shows the replication progress", self.linked)
    }
}

/// Runs a `rondel link` subcommand.
pub(crate) fn run(options: Options, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        match options.change {
            None => list(&options.hosts, output).await,
            Some(Change::List(hosts)) => list(&hosts, output).await,
            Some(Change::Offer(offer)) => {
                let only = offer.only()?;
                if offer.has_bucket_beside_type() {
                    output.note(
                        "warning: the link carries all of --type, and --bucket of the default type; for one bucket of \
                         another type, give only --bucket TYPE/BUCKET",
                    );
                }
                let Offer { name, give, take, hosts, .. } = offer;
                let direction = match (give, take) {
                    (true, _) => Direction::Gives,
                    (_, true) => Direction::Takes,
                    _ => Direction::BothWays,
                };
                let offer = api::Offer { name, direction, only };
                output.report(&cluster::change::<Token>(&hosts, "/v1/links/offer", &offer).await?)?;
                note_s3(&hosts, output).await;
                Ok(())
            }
            Some(Change::Accept(Accept { name, token, again, hosts })) => {
                let offer = api::Accept { name: name.clone(), token: read(&token)?, again };
                cluster::change::<Value>(&hosts, "/v1/links/accept", &offer).await?;
                output.report(&NewLinkReport { linked: name })?;
                note_s3(&hosts, output).await;
                Ok(())
            }
            Some(Change::Pause(Which { name, hosts })) => {
                cluster::change::<Value>(&hosts, "/v1/links/pause", &LinkName { name: name.clone() }).await?;
                let what = "replication is paused; `rondel link resume` resumes it".to_owned();
                Ok(output.report(&LinkChangeReport { link: name, what })?)
            }
            Some(Change::Resume(Which { name, hosts })) => {
                cluster::change::<Value>(&hosts, "/v1/links/resume", &LinkName { name: name.clone() })
                    .await?;
                let what = "replication has resumed".to_owned();
                Ok(output.report(&LinkChangeReport { link: name, what })?)
            }
            Some(Change::Limit(Limit { name, limit: Mib(mib), hosts })) => {
                let limit = api::Limit { name: name.clone(), bytes_per_s: mib.map(|mib| mib << 20) };
                cluster::change::<Value>(&hosts, "/v1/links/limit", &limit).await?;
                let what = match mib {
                    Some(mib) => format!("each node receives at most {mib} MiB/s over the link"),
                    None => "the link has no limit of its own".to_owned(),
                };
                Ok(output.report(&LinkChangeReport { link: name, what })?)
            }
            Some(Change::Remove(Which { name, hosts })) => {
                irreversible::confirm("to link the two clusters again safely, you would have to empty one", output)?;
                let removed: Removed = cluster::change(&hosts, "/v1/links/remove", &LinkName { name }).await?;
                Ok(output.report(&removed)?)
            }
        }
    })
}

async fn list(hosts: &AdminHosts, output: Output) -> anyhow::Result<()> {
    output.report(&cluster::get::<Links>(hosts, "/v1/links").await?)?;
    note_s3(hosts, output).await;
    Ok(())
}

/// Says that links leave S3 out, if the cluster has it. The command has succeeded even if that can't be determined.
async fn note_s3(hosts: &AdminHosts, output: Output) {
    if !output.is_json() && super::s3::is_enabled(hosts).await.unwrap_or(false) {
        output.note("S3 buckets are not replicated over links; use `rondel backup` for them");
    }
}

fn read(token: &str) -> anyhow::Result<String> {
    let Some(path) = token.strip_prefix('@') else { return Ok(token.to_owned()) };
    let text = rondel_import::read_text(Path::new(path))
        .with_context(|| format!("cannot read the token from {path}"));
    text.advise(|| "name the file that holds the output of `rondel link offer`".into())
}
