//! The commands for replicated S3 buckets: `resync`, `mirror-deletes` and `reinstate`.

use super::post_long;
use crate::{
    commands::{cluster::change, times::unix_ms, wait::WaitArgs},
    output::{Output, Report, counted},
    targets::AdminHosts,
};
use clap::{Args, ValueEnum};
use indicatif::HumanCount;
use rondel_admin::api::s3::{MirrorDeletes, ReinstatePage, ResyncPage};
use serde::Serialize;
use serde_json::json;
use std::io::{self, Write};

/// Arguments of `rondel s3 mirror-deletes`.
#[derive(Args, Debug)]
pub(crate) struct MirrorOptions {
    /// The source bucket
    bucket: String,
    /// The new setting
    #[arg(value_enum, ignore_case = true)]
    setting: Switch,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Switch {
    /// Both buckets serve the same version; the destination keeps deleted objects, but sets them aside
    On,
    /// A delete by version id changes nothing at the destination
    Off,
}

/// Arguments of `rondel s3 reinstate`.
#[derive(Args, Debug)]
pub(crate) struct ReinstateOptions {
    /// The bucket that has received the deletes
    bucket: String,
    /// Only the keys that start with this text
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Only the objects that were set aside at this time or later, such as 2026-12-01T10:00 (UTC)
    #[arg(long, value_name = "DATE", value_parser = unix_ms)]
    since: Option<u64>,
    #[command(flatten)]
    pub(super) wait: WaitArgs,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// The result of queuing a bucket for replication.
#[derive(Serialize)]
struct ResyncSummary {
    bucket: String,
    keys: u64,
    queued: u64,
}

impl Report for ResyncSummary {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let queued = HumanCount(self.queued);
        writeln!(
            out,
            "queued {queued} of {}; `rondel s3 status` shows the backlog",
            counted(self.keys, "key")
        )
    }
}

/// The result of reinstating the objects of a bucket.
#[derive(Serialize)]
struct ReinstateSummary {
    bucket: String,
    keys: u64,
    reinstated: u64,
}

impl Report for ReinstateSummary {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(
            out,
            "reinstated the newest object of {} of {}",
            HumanCount(self.reinstated),
            counted(self.keys, "key")
        )
    }
}

impl Report for MirrorDeletes {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let bucket = &self.bucket;
        match self.enabled {
            true => writeln!(out, "{bucket} mirrors deletes by version id from now on"),
            false => writeln!(out, "{bucket} does not mirror deletes by version id"),
        }
    }
}

pub(super) async fn resync(hosts: &AdminHosts, bucket: String, output: Output) -> anyhow::Result<()> {
    let mut summary = ResyncSummary { bucket, keys: 0, queued: 0 };
    let mut next = Some(String::new());
    while let Some(after) = next {
        let request = json!({ "bucket": summary.bucket, "after": after });
        let page: ResyncPage = post_long(hosts, "/v1/s3/resync", &request).await?;
        summary.keys += page.keys;
        summary.queued += page.queued;
        next = page.next;
    }
    Ok(output.report(&summary)?)
}

pub(super) async fn mirror_deletes(options: MirrorOptions, output: Output) -> anyhow::Result<()> {
    let request = json!({ "bucket": options.bucket, "enabled": options.setting == Switch::On });
    let setting: MirrorDeletes = change(&options.hosts, "/v1/s3/mirror-deletes", &request).await?;
    output.report(&setting)?;

    if let Some(warning) = setting.warning {
        output.warn(warning);
    }
    Ok(())
}

pub(super) async fn reinstate(options: ReinstateOptions, output: Output) -> anyhow::Result<()> {
    let ReinstateOptions { bucket, prefix, since, hosts, .. } = options;
    let mut summary = ReinstateSummary { bucket, keys: 0, reinstated: 0 };
    let mut warning = None;
    let mut next = Some(String::new());
    while let Some(after) = next {
        let request = json!({ "bucket": summary.bucket, "prefix": prefix, "since_ms": since.unwrap_or(0), "after": after });
        let page: ReinstatePage = post_long(&hosts, "/v1/s3/reinstate", &request).await?;
        summary.keys += page.keys;
        summary.reinstated += page.reinstated;
        warning = warning.or(page.warning);
        next = page.next;
    }

    warning.into_iter().for_each(|warning| output.warn(warning));
    Ok(output.report(&summary)?)
}
