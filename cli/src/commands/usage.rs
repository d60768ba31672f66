//! `rondel usage`: current storage per bucket, and monthly usage reports.

use super::cluster::get;
use crate::{
    output::{Output, record_output},
    reports::quotas::write_csv,
    rt,
    targets::AdminHosts,
};
use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rondel_access::Month;
use rondel_admin::api::quotas::{self as api, Usage};

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Only this bucket type
    #[arg(long = "type", value_name = "TYPE", id = "type")]
    kind: Option<String>,
    /// Show each user's requests and each bucket's size for a month, such as 2026-12
    #[arg(long, conflicts_with = "type")]
    month: Option<Month>,
    /// Write CSV
    #[arg(long, requires = "month")]
    csv: bool,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// Fetches and prints the usage.
pub(crate) fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    if let Some(month) = options.month {
        let path = format!("/v1/usage/{month}");
        let used = rt::single_threaded()?.block_on(get::<api::Month>(&options.hosts, &path))?;
        return if options.csv { write_csv(&used, record_output()) } else { Ok(output.report(&used)?) };
    }
    let path = match &options.kind {
        Some(kind) => format!("/v1/usage?type={}", utf8_percent_encode(kind, NON_ALPHANUMERIC)),
        None => "/v1/usage".to_owned(),
    };
    rt::single_threaded()?.block_on(async { Ok(output.report(&get::<Usage>(&options.hosts, &path).await?)?) })
}
