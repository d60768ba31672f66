//! `rondel kv erase`: rate-limited bulk deletion of a bucket's objects and CRDTs.
//!
//! Concurrent writes survive. An interrupted run can be restarted.

use super::{
    Connection, bucket_type,
    counter::untyped_counter,
    elsewhere, empty_result, gave_up,
    names::{BucketArgs, ObjectNames, name},
    passed_ms, prefix, query,
    stall::report_stalls,
};
use crate::{
    commands::times::seconds,
    failure::{Kind, advice, failure_of, kind},
    help::ENCODING_OPTIONS,
    irreversible,
    output::{Output, Report, counted, message},
    rt,
};
use bytes::Bytes;
use clap::{ArgGroup, Args};
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::HumanCount;
use rondel_client::Client;
use rondel_proto::riak::{
    Code,
    messages::{RpbContent, RpbDelReq, RpbGetReq, RpbGetResp, RpbIndexReq, RpbIndexResp},
};
use serde::Serialize;
use std::{
    cell::Cell,
    ffi::OsString,
    io::{self, Write},
    time::Duration,
};

/// Attempts per request, over all servers.
const ATTEMPTS: u32 = 20;
/// Deletes in flight.
const CONCURRENCY: usize = 16;
/// The maximum page size of the listing.
const PAGE_KEYS_MAX: u32 = 1_000;
/// Interval between progress messages.
const BETWEEN_NOTES: Duration = Duration::from_secs(10);

/// Arguments of `rondel kv erase`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("which").required(true).multiple(true))]
pub(crate) struct Options {
    #[command(flatten)]
    bucket: BucketArgs,
    /// The bucket type [default: default]
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    /// All objects of the bucket
    #[arg(long, group = "which", conflicts_with_all = ["prefix", "older_than"])]
    all: bool,
    /// Objects whose keys begin with this, which must not be empty
    #[arg(long, value_name = "TEXT", group = "which")]
    prefix: Option<OsString>,
    /// The prefix is in Base64, for a binary prefix
    #[arg(long, requires = "prefix", help_heading = ENCODING_OPTIONS)]
    prefix_base64: bool,
    /// Objects last written longer ago than this: seconds, or a duration such as 12h or 30d. CRDTs have no write
    /// time, and are kept
    #[arg(long, value_name = "TIME", group = "which", value_parser = seconds)]
    older_than: Option<u64>,
    /// Maximum number of objects to examine per second
    #[arg(long, value_name = "COUNT", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Count the objects, and delete nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Deletes the selected keys, and fails at the first that cannot be deleted.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    options.connection.wait_for_rate_limits(output);

    let prefix = options.prefix(output)?;
    // Scheduled scripts erase too, and their standard error should stay quiet.
    if !options.dry_run && std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        irreversible::confirm("the selected objects are deleted", output)?;
    }

    let client = options.connection.busy_client(ATTEMPTS, CONCURRENCY)?;
    let erased = Cell::new(EraseReport { dry_run: options.dry_run, ..EraseReport::default() });
    let work = options.erase_pages(&client, &prefix, &erased, output);
    let progress = || Some(erased.get().looked_at());
    match report_stalls(&options.connection, work, progress, |notice| output.note(notice)).await {
        Ok(()) if erased.get().looked_at() == 0 => {
            output.report(&erased.get())?;
            let bucket = options.bucket.name()?;
            let named_type = options.bucket_type.as_deref();
            let cause = empty_result::of_keys(&bucket, named_type, &prefix);
            elsewhere::report_no_keys(&options.connection, (&bucket, &prefix), named_type, cause, output)
                .await;
            Ok(())
        }
        Ok(()) => Ok(output.report(&erased.get())?),
        Err(error) if options.dry_run || erased.get().looked_at() == 0 => Err(error),
        Err(error) => Err(failure_of(
            kind(&error),
            format!(
                "{}; at least {} had been deleted",
                message(&error),
                counted(erased.get().erased, "object")
            ),
            format!("{}; then run the same command again", advice(&error).unwrap_or("fix the cause")),
        )),
    }
}

impl Options {
    fn prefix(&self, output: Output) -> anyhow::Result<Bytes> {
        match self.prefix.as_deref() {
            None => Ok(Bytes::new()),
            Some(prefix) if prefix.is_empty() && self.dry_run => {
                output.warn("--prefix is empty, and matches every key; without --dry-run it is refused");
                Ok(Bytes::new())
            }
            Some(prefix) if prefix.is_empty() => Err(failure_of(
                Kind::Usage,
                "--prefix is empty, and would match every key",
                "give a prefix, or --all to delete the whole bucket",
            )),
            Some(prefix) => name(prefix, self.prefix_base64),
        }
    }

    async fn erase_pages(
        &self,
        client: &Client,
        prefix: &[u8],
        erased: &Cell<EraseReport>,
        output: Output,
    ) -> anyhow::Result<()> {
        let cutoff_s = match self.older_than {
            Some(age_s) => Some((passed_ms(client).await.map_err(gave_up)? / 1000).saturating_sub(age_s)),
            None => None,
        };

        let (mut continuation, mut noted) = (None, rt::now());
        loop {
            let begun = rt::now();
            let page = self.page(client, prefix, continuation).await?;
            let keys = page.keys.chunk_by(|one, next| one == next).filter(|same| same[0].starts_with(prefix));
            let looked_at = u32::try_from(page.keys.len()).unwrap_or(u32::MAX);
            let deletes = stream::iter(keys).map(|same| self.erase_each(client, same, cutoff_s, erased));
            deletes.buffer_unordered(CONCURRENCY).try_collect::<()>().await?;
            continuation = page.continuation;
            if continuation.is_none() {
                return Ok(());
            }
            if rt::now().saturating_duration_since(noted) > BETWEEN_NOTES {
                output.note(erased.get().told());
                noted = rt::now();
            }
            let due = Duration::from_secs(looked_at.into()) / self.rate;
            rt::sleep(due.saturating_sub(rt::now().saturating_duration_since(begun))).await;
        }
    }

    /// Fetches the next page of keys. Pagination is by key, so deletes do not shift it.
    async fn page(
        &self,
        client: &Client,
        prefix: &[u8],
        continuation: Option<Bytes>,
    ) -> anyhow::Result<RpbIndexResp> {
        let bucket = self.bucket.name()?;
        let request = RpbIndexReq {
            r#type: bucket_type(self.bucket_type.as_ref()),
            max_results: Some(self.rate.min(PAGE_KEYS_MAX)),
            continuation,
            timeout: self.connection.timeout_ms(),
            ..prefix::keys(&bucket, prefix)
        };
        query::page(client, &request).await.map_err(gave_up)
    }

    /// A key with both an object and a counter is listed twice, and each occurrence deletes one of them.
    async fn erase_each(
        &self,
        client: &Client,
        same: &[Bytes],
        cutoff_s: Option<u64>,
        erased: &Cell<EraseReport>,
    ) -> anyhow::Result<()> {
        for key in same {
            let outcome = self.erase(client, key, cutoff_s).await?;
            erased.set(erased.get().with(outcome));
        }
        Ok(())
    }

    /// Deletes a key's current values, if they are selected.
    async fn erase(&self, client: &Client, key: &Bytes, cutoff_s: Option<u64>) -> anyhow::Result<Outcome> {
        let (bucket, kind) = (self.bucket.name()?, bucket_type(self.bucket_type.as_ref()));
        let read = RpbGetReq {
            bucket: bucket.clone(),
            key: key.clone(),
            r#type: kind.clone(),
            head: Some(true),
            timeout: self.connection.timeout_ms(),
            ..RpbGetReq::default()
        };
        let seen: RpbGetResp = client.call(&read).await.map_err(gave_up)?;
        let found = match seen.content.is_empty() {
            false => Self::judge(cutoff_s, &seen.content),
            true if self.is_counter(client, key).await? => Self::judge(cutoff_s, &[RpbContent::default()]),
            true => Outcome::Kept,
        };
        let delete = RpbDelReq {
            bucket,
            key: key.clone(),
            r#type: kind,
            vclock: seen.vclock,
            timeout: self.connection.timeout_ms(),
            ..RpbDelReq::default()
        };
        if found == Outcome::Erased && !self.dry_run {
            match client.tell(&delete, Code::RpbDelResp).await {
                // The key is in a consistent bucket, and has changed since the read.
                Err(error) if error.is_conflict() => return Ok(Outcome::Kept),
                deleted => deleted.map_err(gave_up)?,
            }
        }
        Ok(found)
    }

    /// Whether a key without an object holds a counter of the default bucket type, which a plain get does not show.
    async fn is_counter(&self, client: &Client, key: &Bytes) -> anyhow::Result<bool> {
        let object = ObjectNames { bucket: self.bucket.name()?, key: key.clone() };
        Ok(untyped_counter(client, self.bucket_type.as_deref(), &object).await.map_err(gave_up)?.is_some())
    }

    /// Decides a key's outcome. With `--older-than`, it is deleted only if all its siblings are old enough.
    fn judge(cutoff_s: Option<u64>, siblings: &[RpbContent]) -> Outcome {
        let Some(cutoff_s) = cutoff_s else { return Outcome::Erased };
        let times: Option<Vec<u32>> = siblings.iter().map(|content| content.last_mod).collect();
        match times {
            None => Outcome::Undated,
            Some(times) if times.iter().all(|at| u64::from(*at) <= cutoff_s) => Outcome::Erased,
            Some(_) => Outcome::Kept,
        }
    }
}

/// The outcome for one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Erased,
    /// Too recent, or already deleted.
    Kept,
    /// It has no modification time, like all CRDTs.
    Undated,
}

#[derive(Serialize, Clone, Copy, Default)]
struct EraseReport {
    erased: u64,
    /// Keys that were too recent, or already deleted.
    kept: u64,
    /// CRDTs, which have no modification time.
    undated: u64,
    dry_run: bool,
}

impl EraseReport {
    fn with(mut self, outcome: Outcome) -> Self {
        let counted = match outcome {
            Outcome::Erased => &mut self.erased,
            Outcome::Kept => &mut self.kept,
            Outcome::Undated => &mut self.undated,
        };
        *counted += 1;
        self
    }

    fn looked_at(&self) -> u64 {
        self.erased + self.kept + self.undated
    }

    fn told(&self) -> String {
        let what = if self.dry_run { "would delete" } else { "deleted" };
        let kept = match self.kept {
            0 => String::new(),
            kept => format!("; kept as newer: {}", HumanCount(kept)),
        };
        let undated = match self.undated {
            0 => String::new(),
            undated => format!("; kept as CRDTs, which have no timestamp: {}", HumanCount(undated)),
        };
        format!("{what} {}{kept}{undated}", counted(self.erased, "object"))
    }
}

impl Report for EraseReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.told())
    }
}
