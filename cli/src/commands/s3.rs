//! `rondel s3`: enables, inspects and maintains S3 object storage through the admin API. S3 clients handle the objects.

pub(super) mod key;
mod replication;

use super::{
    cluster::{change, first, get},
    wait::WaitArgs,
};
use crate::{
    admin_client,
    failure::{Kind, failure, failure_of, kind},
    irreversible,
    output::{Output, Report, counted, one_line},
    rt,
    targets::AdminHosts,
};
use clap::Subcommand;
use indicatif::HumanBytes;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rondel_admin::api::{
    s3::{
        BucketNames, CheckPage, Enabled, ForgetLostReport, GcReport, GcRequest, LostFoundReport,
        LostFoundRequest, Overview, RetentionLimit, SetOwner,
    },
    status::Status,
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use std::{
    io::{self, Write},
    time::Duration,
};

/// The timeout of the status. It exceeds that of the node's own requests, whose errors say more.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a page of a check, which may hold an object of 5 TiB, and of a garbage collection.
const WORK_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The advice after the timeout of a single request, which a disconnect does not cancel.
pub(super) const WORK_GOES_ON: &str =
    "the node goes on with the work that it has begun; run the command again later for the result";
/// The advice after the timeout of a command that asks for one page after the other.
const WORK_IS_INCOMPLETE: &str =
    "the work is incomplete; run the command again with a longer --timeout, or none";

/// The subcommands of `rondel s3`.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Enable S3 in the cluster. This can't be undone
    Enable(AdminHosts),
    /// Show the buckets, the stored bytes of each user, the backlogs of replication and events, and garbage collection
    Status(AdminHosts),
    /// Read every object and compare it with its ETag. Exits with 1 if data is missing or wrong
    Check {
        /// The bucket to check [default: all]
        bucket: Option<String>,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Apply the lifecycle rules, collect garbage and sweep for unreferenced data, as the cluster does by itself
    Gc {
        /// Collect replaced and deleted objects before s3.keep_replaced_s has passed; their running downloads may fail
        #[arg(long)]
        now: bool,
        /// Delete unreferenced data even if metadata may have been lost, and end the pause after an accepted loss
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Copy the data that belongs to no object or bucket into a bucket, before `gc --force` deletes it
    LostFound {
        /// An existing bucket, which receives the data of all users
        bucket: String,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Give a bucket, with all of its objects, to another user
    SetOwner {
        /// The bucket
        bucket: String,
        /// The new owner
        user: String,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Limit how long any client can lock an object version. Existing retentions stay
    RetentionLimit {
        /// The longest retention in days, or `off`
        #[arg(value_parser = parse_retention_limit)]
        days: RetentionLimit,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Queue all versions that a bucket's replication rules select, such as those older than the rules
    Resync {
        /// The source bucket
        bucket: String,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Set whether a bucket's replica follows deletes by version id, such as the removal of a delete marker
    MirrorDeletes(replication::MirrorOptions),
    /// Make the objects current again that mirrored deletes have set aside
    Reinstate(replication::ReinstateOptions),
    /// Permanently drop the versions of a key that `rondel s3 check` reports as lost, so that listings work again
    ForgetLost {
        /// The bucket
        bucket: String,
        /// The object's key
        key: String,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        hosts: AdminHosts,
    },
    /// Manage the master keys of server-side encryption
    #[command(subcommand)]
    Key(key::Command),
}

/// The result of checking one bucket.
#[derive(Default, Serialize)]
struct CheckSummary {
    bucket: String,
    versions: u64,
    bytes: u64,
    defects: u64,
}

impl Report for CheckSummary {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let (versions, defects) = (counted(self.versions, "object version"), counted(self.defects, "defect"));
        writeln!(out, "{}: {versions}, {}, {defects}", one_line(&self.bucket), HumanBytes(self.bytes))
    }
}

/// Runs a `rondel s3` subcommand.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        match command {
            Command::Enable(hosts) => {
                irreversible::confirm("S3 stays enabled in this cluster", output)?;
                Ok(output.report(&change::<Enabled>(&hosts, "/v1/s3/enable", &json!({})).await?)?)
            }
            Command::Status(hosts) => status(&hosts, output).await,
            Command::Check { bucket, wait, hosts } => {
                wait.until(
                    "the check of every object",
                    WORK_IS_INCOMPLETE,
                    output,
                    check(&hosts, bucket, output),
                )
                .await
            }
            Command::Gc { now, force, wait, hosts } => {
                let work = collect(&hosts, GcRequest::new(now, force), output);
                wait.until(
                    "the lifecycle rules, the garbage collection and the sweep",
                    WORK_GOES_ON,
                    output,
                    work,
                )
                .await
            }
            Command::LostFound { bucket, wait, hosts } => {
                let work = copy_unreferenced(&hosts, bucket, output);
                wait.until("the copy of the unreferenced data", WORK_GOES_ON, output, work).await
            }
            Command::SetOwner { bucket, user, hosts } => {
                let done: SetOwner = change(&hosts, "/v1/s3/set-owner", &SetOwner::new(bucket, user)).await?;
                Ok(output.report(&done)?)
            }
            Command::RetentionLimit { days, hosts } => {
                let limit: RetentionLimit = change(&hosts, "/v1/s3/retention-limit", &days).await?;
                Ok(output.report(&limit)?)
            }
            Command::Resync { bucket, wait, hosts } => {
                let work = replication::resync(&hosts, bucket, output);
                wait.until("all versions to be queued", WORK_IS_INCOMPLETE, output, work).await
            }
            Command::MirrorDeletes(options) => replication::mirror_deletes(options, output).await,
            Command::Reinstate(options) => {
                let wait = options.wait;
                let work = replication::reinstate(options, output);
                wait.until("all objects to be reinstated", WORK_IS_INCOMPLETE, output, work).await
            }
            Command::ForgetLost { bucket, key, wait, hosts } => {
                let request = json!({ "bucket": bucket, "key": key });
                let work = post_long::<ForgetLostReport>(&hosts, "/v1/s3/forget-lost", &request);
                let report =
                    wait.until("the lost versions to be dropped", WORK_GOES_ON, output, work).await?;
                Ok(output.report(&report)?)
            }
            Command::Key(command) => key::run(command, output).await,
        }
    })
}

/// Returns whether S3 is enabled. Nodes of earlier releases can answer this too.
pub(super) async fn is_enabled(hosts: &AdminHosts) -> anyhow::Result<bool> {
    Ok(get::<Status>(hosts, "/v1/status").await?.node.s3.is_some())
}

fn parse_retention_limit(text: &str) -> Result<RetentionLimit, &'static str> {
    let mut limit = RetentionLimit::default();
    if !text.eq_ignore_ascii_case("off") {
        let days = text.strip_suffix('d').unwrap_or(text).parse();
        limit.days = Some(days.map_err(|_| "give a positive number of days, such as 90, or `off`")?);
    }
    Ok(limit)
}

async fn status(hosts: &AdminHosts, output: Output) -> anyhow::Result<()> {
    let overview: Overview = get_within(hosts, "/v1/s3", STATUS_TIMEOUT).await?;
    output.report_outcome(&overview)?;
    let Some(error) = &overview.buckets_error else { return Ok(()) };
    let advice = "try again once `rondel status` shows that all nodes are up";
    Err(failure_of(Kind::Unavailable, format!("cannot list the S3 buckets: {error}"), advice))
}

pub(super) async fn get_within<T: DeserializeOwned>(
    hosts: &AdminHosts,
    path: &str,
    timeout: Duration,
) -> anyhow::Result<T> {
    first(hosts, path, async |host: &str| {
        require_answer(host).await?;
        admin_client::get_within(host, path, timeout).await
    })
    .await
}

/// Fails within the ordinary timeout if a node hangs, so that a long request goes to the next node instead.
async fn require_answer(host: &str) -> anyhow::Result<()> {
    admin_client::get(host, "/live").await.map(drop)
}

async fn check(hosts: &AdminHosts, bucket: Option<String>, output: Output) -> anyhow::Result<()> {
    let defects = match bucket {
        Some(bucket) => check_bucket(hosts, bucket, output).await?,
        None => check_all(hosts, output).await?,
    };
    if defects > 0 {
        return Err(failure(
            format!("the data of {} is missing or wrong", counted(defects, "object version")),
            "upload these objects again, restore them with `rondel backup restore`, or delete them",
        ));
    }
    Ok(())
}

/// Checks every bucket, and returns the number of defects.
async fn check_all(hosts: &AdminHosts, output: Output) -> anyhow::Result<u64> {
    let BucketNames { buckets, .. } = get_within(hosts, "/v1/s3/buckets", STATUS_TIMEOUT).await?;
    if buckets.is_empty() {
        output.note("there are no S3 buckets");
    }
    let mut defects = 0;
    for bucket in buckets {
        match check_bucket(hosts, bucket.clone(), output).await {
            Err(error) if kind(&error) == Kind::NotFound => {
                output.note(format!("{bucket} has been deleted meanwhile"));
            }
            checked => defects += checked?,
        }
    }
    Ok(defects)
}

/// Checks a bucket page by page, reports each defect as it is found, and returns their number.
async fn check_bucket(hosts: &AdminHosts, bucket: String, output: Output) -> anyhow::Result<u64> {
    let (mut summary, mut next) = (CheckSummary { bucket, ..CheckSummary::default() }, Some(String::new()));
    while let Some(after) = next {
        let [bucket, after] =
            [&summary.bucket, &after].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
        let path = format!("/v1/s3/check?bucket={bucket}&after={after}");
        let page: CheckPage = get_within(hosts, &path, WORK_TIMEOUT).await?;
        page.defects.iter().try_for_each(|defect| output.report_outcome(defect))?;
        summary.versions += page.versions;
        summary.bytes += page.bytes;
        summary.defects += page.defects.len() as u64;
        next = page.next;
    }
    output.report_outcome(&summary)?;
    Ok(summary.defects)
}

/// Posts a request whose work may take days.
pub(super) async fn post_long<T: DeserializeOwned>(
    hosts: &AdminHosts,
    path: &str,
    request: &impl Serialize,
) -> anyhow::Result<T> {
    let post = async |host: &str| {
        require_answer(host).await?;
        let client = admin_client::from_environment()?.with_timeout(WORK_TIMEOUT);
        client.post(host, path, request).await.map_err(admin_client::explain)
    };
    first(hosts, path, post).await
}

async fn copy_unreferenced(hosts: &AdminHosts, bucket: String, output: Output) -> anyhow::Result<()> {
    let report: LostFoundReport =
        post_long(hosts, "/v1/s3/lost-found", &LostFoundRequest::new(bucket)).await?;
    output.report_outcome(&report)?;
    if report.unreadable > 0 {
        return Err(failure(
            format!("the data of {} can't be read", counted(report.unreadable, "object")),
            "the node's log names them; if members are down, start them and run the command again",
        ));
    }
    Ok(())
}

async fn collect(hosts: &AdminHosts, request: GcRequest, output: Output) -> anyhow::Result<()> {
    let report: GcReport = post_long(hosts, "/v1/s3/gc", &request).await?;
    output.report_outcome(&report)?;
    if report.sweep.is_stopped {
        return Err(failure(
            "the sweep has deleted nothing: metadata may have been lost, so unreferenced data may be needed",
            "save the data as `rondel doctor` advises, then add --force",
        ));
    }
    Ok(())
}
