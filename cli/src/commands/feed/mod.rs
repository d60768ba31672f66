//! `rondel feed`: creates, reads and manages change feeds over Protocol Buffers.

mod read;
mod reports;

use super::{
    kv::{self, BucketArgs, Connection, PrefixArgs, gave_up},
    times::retention,
};
use crate::{
    failure::{Kind, failure_of},
    help::ENCODING_OPTIONS,
    output::{Output, visible},
    rt,
};
use bytes::Bytes;
use clap::{ArgGroup, Args, Subcommand, ValueEnum, builder::NonEmptyStringValueParser};
use reports::{Description, Listing, Outcome};
use rondel_client::{Bucket, Client, Error, ErrorCode, Feed, FeedOptions, FeedUpdate};
use rondel_proto::riak::messages::{RpbGetBucketReq, RpbGetBucketResp};
use std::{ffi::OsString, time::Duration};

/// How many objects a new feed's bucket is searched for TTLs.
const SAMPLED_OBJECTS: u32 = 20;

/// What to do with change feeds.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Create a feed of a bucket's changes, unless it exists
    Create(Box<CreateOptions>),
    /// Print a line for each change, and acknowledge it; if the feed has expired the exit code is 7
    Read(read::Options),
    /// List your feeds, or all feeds for an administrator
    #[command(visible_alias = "ls")]
    List(ListOptions),
    /// Show a feed's definition, state, backlog and failing keys
    Status(FeedArgs),
    /// Change a feed's retention, owner, webhook, hook or dead letters, and keep its pending changes
    Update(Box<UpdateOptions>),
    /// Delete a feed and its pending changes
    Delete(FeedArgs),
    /// Acknowledge a key's pending change without delivering it
    Skip(SkipOptions),
    /// Deliver a key's current state now, or without a key those of all dead letters
    Retry(RetryOptions),
}

/// Flags that name a feed.
#[derive(Args, Debug)]
pub(crate) struct FeedArgs {
    /// The feed's name
    name: String,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `rondel feed create`.
#[derive(Args, Debug)]
pub(crate) struct CreateOptions {
    #[command(flatten)]
    feed: FeedArgs,
    #[command(flatten)]
    bucket: BucketArgs,
    /// The bucket type
    #[arg(long = "type", value_name = "TYPE", default_value = "default")]
    bucket_type: String,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Where the feed begins
    #[arg(long, value_enum, ignore_case = true, default_value = "start")]
    from: Origin,
    /// The feed expires once a change has been unacknowledged for this long [default: 3d]
    #[arg(long, value_name = "TIME", value_parser = retention)]
    retention: Option<u64>,
    /// Push the changes to this webhook of the nodes' configuration
    #[arg(long, value_name = "TARGET", conflicts_with = "hook")]
    webhook: Option<String>,
    /// Run this stored post-commit script for each change
    #[arg(long, value_name = "SCRIPT")]
    hook: Option<String>,
    /// Deliver a key again, as deleted, when its value expires
    #[arg(long)]
    expiries: bool,
    /// Move the changes that keep failing to this bucket of the default type [default: retry until the feed expires]
    #[arg(long, value_name = "BUCKET", value_parser = NonEmptyStringValueParser::new())]
    dead_letters: Option<String>,
    /// A change becomes a dead letter after this many failed attempts [default: 10]
    #[arg(long, value_name = "N", requires = "dead_letters")]
    attempts_max: Option<u32>,
}

/// Arguments of `rondel feed update`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("settings").required(true).multiple(true))]
pub(crate) struct UpdateOptions {
    #[command(flatten)]
    feed: FeedArgs,
    /// The feed expires once a change has been unacknowledged for this long
    #[arg(long, value_name = "TIME", value_parser = retention, group = "settings")]
    retention: Option<u64>,
    /// Give the feed to this user; only an administrator may name another user
    #[arg(long, value_name = "USER", group = "settings")]
    owner: Option<String>,
    /// Push the changes to this webhook from now on
    #[arg(long, value_name = "TARGET", conflicts_with = "hook", group = "settings")]
    webhook: Option<String>,
    /// Run this stored post-commit script for each change from now on
    #[arg(long, value_name = "SCRIPT", group = "settings")]
    hook: Option<String>,
    /// Move the changes that keep failing to this bucket of the default type
    #[arg(long, value_name = "BUCKET", value_parser = NonEmptyStringValueParser::new(), group = "settings")]
    dead_letters: Option<String>,
    /// Retry failing changes until the feed expires; existing dead letters stay
    #[arg(long, conflicts_with_all = ["dead_letters", "attempts_max"], group = "settings")]
    no_dead_letters: bool,
    /// A change becomes a dead letter after this many failed attempts
    #[arg(long, value_name = "N", group = "settings")]
    attempts_max: Option<u32>,
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// Deliver the existing keys, and then their changes
    Start,
    /// Deliver only later changes; all nodes must be up
    Now,
}

/// Arguments of `rondel feed list`.
#[derive(Args, Debug)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `rondel feed skip`.
#[derive(Args, Debug)]
pub(crate) struct SkipOptions {
    #[command(flatten)]
    feed: FeedArgs,
    /// The key
    key: OsString,
    /// The key is in Base64, as `--format json` prints binary names
    #[arg(long, help_heading = ENCODING_OPTIONS)]
    key_base64: bool,
}

/// Arguments of `rondel feed retry`.
#[derive(Args, Debug)]
pub(crate) struct RetryOptions {
    #[command(flatten)]
    feed: FeedArgs,
    /// The key [default: every key with a dead letter]
    key: Option<OsString>,
    /// The key is in Base64, as `--format json` prints binary names
    #[arg(long, requires = "key", help_heading = ENCODING_OPTIONS)]
    key_base64: bool,
}

/// Runs a `rondel feed` subcommand on a single-threaded runtime.
pub(crate) fn run(command: Command, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(Box::pin(async {
        match command {
            Command::Create(options) => create(*options, output).await?,
            Command::Read(options) => read::run(&options, output).await?,
            Command::List(options) => {
                let feeds = options.connection.client()?.feeds().await.map_err(explain)?;
                output.report(&Listing { feeds: feeds.into_iter().map(Description).collect() })?;
            }
            Command::Status(feed) => {
                output.report(&Description(feed.open()?.status().await.map_err(explain)?))?
            }
            Command::Update(options) => update(*options, output).await?,
            Command::Delete(feed) => {
                feed.open()?.delete().await.map_err(explain)?;
                output.report(&Outcome::Delete { name: feed.name, deleted: true })?;
            }
            Command::Skip(SkipOptions { feed, key, key_base64 }) => {
                let skipped = feed.open()?.skip(kv::name(&key, key_base64)?).await.map_err(explain)?;
                output.report(&Outcome::Skip { name: feed.name, skipped })?;
            }
            Command::Retry(options) => retry(options, output).await?,
        }
        Ok(())
    }))
}

impl FeedArgs {
    fn open(&self) -> anyhow::Result<Feed> {
        Ok(self.connection.client()?.feed(&self.name))
    }
}

async fn create(options: CreateOptions, output: Output) -> anyhow::Result<()> {
    let FeedArgs { name, connection } = options.feed;
    let client = connection.client()?;
    let bucket_name = options.bucket.name()?;
    let bucket = client.typed_bucket(options.bucket_type.clone(), bucket_name.clone());
    let properties =
        RpbGetBucketReq { bucket: bucket_name.clone(), r#type: Some(options.bucket_type.clone().into()) };

    let mut settings = FeedOptions::default();
    settings.prefix = options.prefix.bytes()?;
    settings.from_now = options.from == Origin::Now;
    settings.retention = options.retention.map(Duration::from_secs);
    settings.webhook = options.webhook;
    settings.hook = options.hook;
    settings.expiries = options.expiries;
    settings.dead_letters = options.dead_letters.map(Bytes::from);
    settings.attempts_max = options.attempts_max;
    let created = client.feed(&name).create(&bucket, settings).await.map_err(explain)?;

    // A user who may not query the bucket gets no warning.
    if created && bucket.keys().next_page().await.is_ok_and(|page| page.is_none_or(|keys| keys.is_empty())) {
        output.warn(format!(
            "the bucket `{}` of the type `{}` is empty: check that both are spelt correctly",
            visible(&bucket_name),
            options.bucket_type
        ));
    }
    if created && !options.expiries && has_unreported_expiries(&client, &bucket, &properties).await {
        output.warn(
            "values in this bucket expire, and the feed will not report that: expire your copy at each value's \
             `expires_at_ms`, or create the feed with --expiries",
        );
    }
    Ok(output.report(&Outcome::Create { name, created })?)
}

/// Whether the bucket's first values have a TTL. A feed always reports the expiry of a consistent key.
async fn has_unreported_expiries(client: &Client, bucket: &Bucket, properties: &RpbGetBucketReq) -> bool {
    let Ok(page) = bucket.range().objects(SAMPLED_OBJECTS).await else { return false };
    let mut values = page.items.iter().flat_map(|(_, object)| &object.values);
    if !values.any(|value| value.expires_at.is_some()) {
        return false;
    }

    let found = client.call::<RpbGetBucketResp>(properties).await;
    found.is_ok_and(|found| found.props.consistent != Some(true))
}

async fn update(options: UpdateOptions, output: Output) -> anyhow::Result<()> {
    let mut settings = FeedUpdate::default();
    settings.retention = options.retention.map(Duration::from_secs);
    settings.owner = options.owner;
    settings.webhook = options.webhook;
    settings.hook = options.hook;
    settings.dead_letters =
        options.dead_letters.map(Bytes::from).or(options.no_dead_letters.then(Bytes::new));
    settings.attempts_max = options.attempts_max;

    let status = options.feed.open()?.update(settings).await.map_err(explain)?;
    Ok(output.report(&Description(status))?)
}

async fn retry(RetryOptions { feed, key, key_base64 }: RetryOptions, output: Output) -> anyhow::Result<()> {
    let handle = feed.open()?;
    let (retried, gone) = match key {
        Some(key) => {
            if !handle.retry(kv::name(&key, key_base64)?).await.map_err(explain)? {
                let advice =
                    "check its spelling; a deleted key can't be retried once its tombstone is collected";
                return Err(failure_of(Kind::NotFound, "the feed's bucket has no such key", advice));
            }
            (1, 0)
        }
        None => {
            handle.retry_dead_letters().await.map(|counts| (counts.retried, counts.gone)).map_err(explain)?
        }
    };

    // The keys are queued, so a status that can't be read must not fail the command.
    let last_error = handle.status().await.ok().and_then(|status| status.last_error);
    let paused = last_error.and_then(|error| error.strip_prefix("paused: ").map(str::to_owned));
    Ok(output.report(&Outcome::Retry { name: feed.name, retried, gone, paused })?)
}

fn explain(error: Error) -> anyhow::Error {
    let (kind, advice) = match error.code() {
        Some(ErrorCode::NotFound) => (Kind::NotFound, "`rondel feed list` shows the feeds"),
        Some(ErrorCode::CursorExpired) => {
            (Kind::Expired, "run `rondel feed delete`, and then `rondel feed create`")
        }
        Some(ErrorCode::Unsupported) => (Kind::Failed, "upgrade the nodes to a release with change feeds"),
        _ => return gave_up(error),
    };
    failure_of(kind, error.cause, advice)
}
