//! `rondel kv list`: streams the keys of a bucket, or the names of buckets.
//!
//! An interrupted listing resumes at another server, without duplicates or omissions. If it cannot resume, the command
//! fails and reports that its output is incomplete.

use super::{
    Connection, LISTING_MS, bucket_type, elsewhere, empty_result, gave_up, kind_of,
    names::{PrefixArgs, name},
    prefix, query,
    stall::report_stalls,
    walk::{BucketWalk, WalkOutcome},
};
use crate::{
    failure::{Kind, error_code, failure_of},
    help::ENCODING_OPTIONS,
    lines::{LineArgs, LineStyle, Listed, Styled},
    output::{Output, Report},
};
use bytes::Bytes;
use clap::Args;
use rondel_client::{Error, ErrorCode, RetryPolicy};
use rondel_import::text_or_base64;
use rondel_proto::riak::messages::{RpbCSBucketReq, RpbIndexReq, RpbListBucketsReq, RpbListKeysReq};
use serde::Serialize;
use std::{
    cell::Cell,
    collections::BTreeSet,
    ffi::OsString,
    io::{self, IsTerminal, Write},
};

/// The page size of an ordered listing.
const PAGE_KEYS: u32 = 1_000;
/// Attempts for each page after the first, over all servers.
const ATTEMPTS: u32 = 20;

/// Arguments of `rondel kv list`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The bucket whose keys to list; without it, list the buckets
    bucket: Option<OsString>,
    /// The bucket is in Base64, as `--format json` prints binary names
    #[arg(long, requires = "bucket", help_heading = ENCODING_OPTIONS)]
    bucket_base64: bool,
    /// The bucket type [default: default]
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// List only the first LIMIT keys in sort order
    #[arg(long, value_name = "COUNT", requires = "bucket")]
    limit: Option<u64>,
    /// Print only the count
    #[arg(long)]
    count: bool,
    #[command(flatten)]
    lines: LineArgs,
    #[command(flatten)]
    connection: Connection,
}

/// As [`run`], with another default of `--type`.
pub(crate) async fn run_in_type(
    mut options: Options,
    default_type: String,
    output: Output,
) -> anyhow::Result<()> {
    let is_implied = options.bucket_type.is_none();
    options.bucket_type.get_or_insert(default_type);
    match Box::pin(run(&options, output)).await {
        // No update has created the type yet.
        Err(error) if is_implied && error_code(&error) == Some(ErrorCode::UnknownBucketType) => {
            output.report_all(options.count.then_some(Count { count: 0 }))?;
            let names = Names {
                output,
                is_for_terminal: false,
                options: &options,
                count: 0,
                odd: 0,
                pages: &Cell::new(0),
            };
            options.remark(&names).await
        }
        listed => listed,
    }
}

/// Prints one name per line. After an error, the output is incomplete.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    options.connection.wait_for_rate_limits(output);

    let is_for_terminal = io::stdout().is_terminal();
    let pages = Cell::new(0);
    let mut names = Names { output, is_for_terminal, options, count: 0, odd: 0, pages: &pages };
    report_stalls(
        &options.connection,
        list(options, &mut names),
        || Some(pages.get()),
        |notice| output.note(notice),
    )
    .await?;

    if options.count {
        output.report(&Count { count: names.count })?;
    }
    options.remark(&names).await?;
    if names.is_for_terminal && names.odd > 0 {
        output.note(format!(
            "{} of these names are not UTF-8; `--format json` gives them in Base64, as --key-base64 and \
             --bucket-base64 take them",
            names.odd
        ));
    }
    Ok(())
}

impl Options {
    /// Says why a complete listing may show less than the user expects.
    async fn remark(&self, names: &Names<'_>) -> anyhow::Result<()> {
        let bucket_type = self.bucket_type.as_deref();
        let output = names.output;
        match &self.bucket {
            Some(_) if self.count && self.limit == Some(names.count) => {
                output.hint("counting stopped at --limit; leave it out to count all keys");
            }
            Some(bucket) if names.count == 0 && self.limit != Some(0) => {
                let bucket = name(bucket, self.bucket_base64)?;
                let prefix = self.prefix.bytes()?;
                let cause = empty_result::of_keys(&bucket, bucket_type, &prefix);
                elsewhere::report_no_keys(&self.connection, (&bucket, &prefix), bucket_type, cause, output)
                    .await;
            }
            None if names.count == 0 => output.hint(empty_result::of_buckets(bucket_type)),
            None if bucket_type.is_none() && names.is_for_terminal => {
                output.hint("these are the buckets of the default type; --type lists those of another");
            }
            _ => {}
        }
        Ok(())
    }
}

async fn list(options: &Options, names: &mut Names<'_>) -> anyhow::Result<()> {
    match &options.bucket {
        Some(bucket) if options.prefix.is_given() || options.limit.is_some() => {
            in_order(options, &name(bucket, options.bucket_base64)?, names).await
        }
        Some(bucket) => keys(options, name(bucket, options.bucket_base64)?, names).await,
        None if options.prefix.is_given() => {
            Err(failure_of(Kind::Usage, "a prefix selects keys, but no bucket is given", "name a bucket"))
        }
        None => buckets(options, names).await,
    }
}

async fn keys(options: &Options, bucket: Bytes, names: &mut Names<'_>) -> anyhow::Result<()> {
    let kind = bucket_type(options.bucket_type.as_ref());
    let request = RpbCSBucketReq {
        bucket: bucket.clone(),
        r#type: kind.clone(),
        timeout: options.connection.timeout_ms(),
        only_keys: Some(true),
        ..RpbCSBucketReq::default()
    };
    let mut walk = BucketWalk::new(&options.connection, request)?;
    let walked = walk.run(|part| names.write(part.into_iter().map(|object| object.key)));
    if let WalkOutcome::Whole = walked.await? {
        return Ok(());
    }
    let request = RpbListKeysReq { bucket, timeout: LISTING_MS, r#type: kind };
    let (client, mut has_begun, mut written) = (options.connection.client()?, false, Ok(()));
    let listed = client.converse(async |connection, _| {
        let mut listing = connection.list_keys(&request).await?;
        loop {
            match listing.next().await {
                Ok(Some(keys)) => written = names.write(keys.into_iter().filter(|key| walk.is_left(key))),
                Ok(None) => return Ok(Ok(())),
                // An unordered listing cannot be resumed at another server.
                Err(error) if has_begun => return Ok(Err(error)),
                Err(error) => return Err(error),
            }
            has_begun = true;
            if written.is_err() {
                return Ok(Ok(()));
            }
        }
    });
    let listed = listed.await.map_err(gave_up)?;
    written?;
    listed.map_err(|error| {
        let advice = format!("some names are missing; {}, and list again", error.advice());
        failure_of(kind_of(&error), format!("the listing was interrupted: {error}"), advice)
    })
}

/// Lists keys in order, and retries each page until it is complete.
async fn in_order(options: &Options, bucket: &Bytes, names: &mut Names<'_>) -> anyhow::Result<()> {
    let (mut client, mut left) = (options.connection.client()?, options.limit.unwrap_or(u64::MAX));
    let prefix = options.prefix.bytes()?;
    let mut request = RpbIndexReq {
        r#type: bucket_type(options.bucket_type.as_ref()),
        timeout: options.connection.timeout_ms(),
        ..prefix::keys(bucket, &prefix)
    };
    while left > 0 {
        request.max_results = Some(u32::try_from(left).map_or(PAGE_KEYS, |left| left.min(PAGE_KEYS)));
        let page = query::page(&client, &request).await.map_err(gave_up)?;
        let keys = page.keys.into_iter().filter(|key| key.starts_with(&prefix)).collect::<Vec<_>>();
        left -= keys.len() as u64;
        names.write(keys.into_iter())?;
        request.continuation = page.continuation;
        if request.continuation.is_none() {
            break;
        }
        client = client.persisting(RetryPolicy { attempts: ATTEMPTS, despite_refusals: true });
    }
    Ok(())
}

/// Lists the buckets in sort order. Their names are held in memory anyway, to drop duplicates.
async fn buckets(options: &Options, names: &mut Names<'_>) -> anyhow::Result<()> {
    let request = RpbListBucketsReq {
        timeout: LISTING_MS,
        stream: Some(true),
        r#type: bucket_type(options.bucket_type.as_ref()),
    };
    let client = options.connection.client()?;
    let mut seen = BTreeSet::new();
    let listed = client.converse(async |connection, _| {
        let mut listing = connection.list_buckets(&request).await?;
        while let Some(buckets) = listing.next().await? {
            // Copy the name, since a slice would keep its whole frame alive.
            seen.extend(buckets.iter().map(|bucket| Bytes::copy_from_slice(bucket)));
            names.pages.update(|pages| pages + 1);
        }
        Ok(())
    });
    let listed = listed.await;

    names.write(seen.iter().cloned())?;
    listed.map_err(|error: Error| match seen.is_empty() {
        true => gave_up(error),
        false => failure_of(
            kind_of(&error.cause),
            format!("the listing was interrupted: {}", error.cause),
            "some names are missing; list again",
        ),
    })
}

/// Where names are written.
struct Names<'a> {
    output: Output,
    is_for_terminal: bool,
    options: &'a Options,
    count: u64,
    /// The number of printed names that were not UTF-8.
    odd: u64,
    /// How many pages of names have arrived.
    pages: &'a Cell<u64>,
}

impl Names<'_> {
    fn write(&mut self, names: impl Iterator<Item = Bytes>) -> io::Result<()> {
        self.pages.set(self.pages.get() + 1);
        if self.options.count {
            self.count += names.count() as u64;
            return Ok(());
        }
        let style = self.options.lines.of_names();
        let names = names.map(|name| {
            let name = Name::new(name, self.options.bucket.is_some());
            self.count += 1;
            self.odd += u64::from(name.name.is_none());
            Styled(name, style)
        });
        self.output.report_all(names)
    }
}

#[derive(Serialize)]
struct Count {
    count: u64,
}

impl Report for Count {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.count)
    }
}

#[derive(Serialize)]
struct Name {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name_base64: Option<String>,
    /// The name of a key again, as the other commands call it.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip)]
    bytes: Bytes,
}

impl Name {
    fn new(bytes: Bytes, is_key: bool) -> Self {
        let (name, name_base64) = text_or_base64(&bytes);
        let (key, key_base64) = if is_key { (name.clone(), name_base64.clone()) } else { (None, None) };
        Self { name, name_base64, key, key_base64, bytes }
    }
}

impl Listed for Name {
    fn lines(&self, style: LineStyle, out: &mut dyn Write) -> io::Result<()> {
        style.write(&[&self.bytes], out)
    }
}
