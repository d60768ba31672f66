//! `rondel kv delete`: deletes the values in a causal context, or else the current values.

use super::{
    Address, Connection,
    counter::untyped_counter,
    elsewhere, empty_result, gave_up,
    names::{JsonNames, ObjectArgs, ObjectNames},
    removal_context,
    replace::{CONFLICTS_MAX, back_off},
    stale_context, token_of, write_failed,
};
use crate::output::{Output, Report, visible};
use anyhow::Context;
use clap::Args;
use indicatif::HumanBytes;
use rondel_client::Client;
use rondel_import::Text;
use rondel_proto::riak::{
    Code, QuorumArg,
    messages::{RpbContent, RpbDelReq, RpbGetReq, RpbGetResp},
};
use serde::Serialize;
use std::{
    ffi::OsString,
    io::{self, Write},
};

/// How many missing keys are looked for under other types.
const SEARCHES_MAX: usize = 10;

/// Arguments of `rondel kv delete`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    address: Address,
    /// Further keys
    #[arg(value_name = "KEYS", conflicts_with = "context")]
    more_keys: Vec<OsString>,
    /// The causal context of a read: delete only what that read saw [default: the current values]
    #[arg(long, value_name = "BASE64")]
    context: Option<String>,
    /// Replicas that must acknowledge: a number, one, quorum, all
    #[arg(long, value_parser = super::quorum)]
    w: Option<QuorumArg>,
    /// Replicas that must have the write on disk, at least one [default: all that must acknowledge]
    #[arg(long, value_parser = super::quorum)]
    dw: Option<QuorumArg>,
    #[command(flatten)]
    connection: Connection,
}

/// Deletes the objects, one after the other. A missing key is not an error.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let client = options.connection.client()?;
    let mut missing = 0;
    for object in options.address.object.all_names(&options.more_keys)? {
        let has_existed = delete(options, &client, &object, output).await?;
        missing += usize::from(!has_existed);
        if has_existed || missing > SEARCHES_MAX {
            continue;
        }

        let searched = options.address.bucket_type.as_deref();
        match elsewhere::of_key(&options.connection, &object, searched, "delete").await {
            Some(place) => output.warn(place),
            None if object.key.ends_with(b"*") => output
                .warn("a key has no wildcards; `rondel kv erase BUCKET --prefix TEXT` deletes by prefix"),
            None if searched.is_none() && missing == 1 => {
                output.hint(empty_result::of_key(&object.key, None))
            }
            None => {}
        }
    }
    Ok(())
}

/// Deletes the CRDT under a key of `bucket_type`.
pub(crate) async fn delete_crdt(
    object: ObjectArgs,
    bucket_type: String,
    connection: Connection,
    output: Output,
) -> anyhow::Result<()> {
    let address = Address { object, bucket_type: Some(bucket_type) };
    run(&Options { address, more_keys: Vec::new(), context: None, w: None, dw: None, connection }, output)
        .await
}

/// Deletes an object, and returns whether it had a value.
async fn delete(
    options: &Options,
    client: &Client,
    object: &ObjectNames,
    output: Output,
) -> anyhow::Result<bool> {
    let context = removal_context(options.context.as_ref())?;
    let (ObjectNames { bucket, key }, bucket_type) = (object.clone(), options.address.bucket_type());
    // The head of a CRDT shows only that it exists.
    let read = |head| RpbGetReq {
        bucket: bucket.clone(),
        key: key.clone(),
        r#type: bucket_type.clone(),
        head: Some(head),
        timeout: options.connection.timeout_ms(),
        ..RpbGetReq::default()
    };
    let has_counters = bucket_type.as_ref().is_none_or(|name| name == rondel_kv::DEFAULT_TYPE);
    let mut conflicts = 0;
    let was = loop {
        let seen: RpbGetResp = match client.call(&read(false)).await {
            Err(error) if error.is_refusal() => client.call(&read(true)).await.map_err(gave_up)?,
            seen => seen.map_err(gave_up)?,
        };
        let mut was = values(&seen);
        // Where the key has no object, the server deletes its counter.
        if was.is_empty() {
            let counter = untyped_counter(client, options.address.bucket_type.as_deref(), object).await;
            was.extend(counter.map_err(gave_up)?.map(|_| DeletedValue::counter()));
        }
        let vclock = context.clone().or(seen.vclock);
        // A delete without a context could arrive late and remove a later value.
        if vclock.is_none() && was.is_empty() && !has_counters {
            break was;
        }
        let request = RpbDelReq {
            bucket: bucket.clone(),
            key: key.clone(),
            r#type: bucket_type.clone(),
            vclock,
            w: options.w.map(QuorumArg::to_wire),
            dw: options.dw.map(QuorumArg::to_wire),
            timeout: options.connection.timeout_ms(),
            ..RpbDelReq::default()
        };
        conflicts += 1;
        match client.tell(&request, Code::RpbDelResp).await {
            Ok(()) => break was,
            Err(error) if error.is_conflict() && context.is_some() => {
                return Err(stale_context(object, &options.address.words(object)));
            }
            Err(error) if error.is_conflict() && conflicts < CONFLICTS_MAX => back_off(conflicts).await,
            Err(error) => return Err(write_failed(error)),
        }
    };
    let mut remaining = 0;
    // A consistent bucket deletes all or nothing.
    if context.is_some() && token_of(context.as_ref()).is_none() {
        let now = client.call(&read(true)).await.map_err(gave_up);
        remaining =
            values(&now.context("the delete succeeded, but the remaining values cannot be read")?).len();
    }

    let has_existed = !was.is_empty();
    // A closed pipe must not end the command before its other keys are deleted.
    output.report_outcome(&DeleteReport { names: object.told(), was, remaining, shown: object.shown() })?;
    Ok(has_existed)
}

fn values(answer: &RpbGetResp) -> Vec<DeletedValue> {
    answer.content.iter().filter(|content| content.deleted != Some(true)).map(DeletedValue::new).collect()
}

/// The metadata of a deleted value.
#[derive(Serialize)]
struct DeletedValue {
    bytes: usize,
    content_type: Option<Text>,
    /// Seconds since 1970.
    last_modified: Option<u32>,
}

impl DeletedValue {
    fn new(content: &RpbContent) -> Self {
        Self {
            bytes: content.value.len(),
            content_type: content.content_type.clone().map(Text),
            last_modified: content.last_mod,
        }
    }

    fn counter() -> Self {
        Self { bytes: 0, content_type: Some(Text("application/riak_counter".into())), last_modified: None }
    }

    fn told(&self) -> String {
        let kind = self.content_type.as_ref().map_or_else(|| "a value".into(), |kind| visible(&kind.0));
        // The head of a CRDT has neither a size nor a time.
        if self.last_modified.is_none() && self.bytes == 0 {
            return kind;
        }
        format!("{kind}, {}", HumanBytes(self.bytes as u64))
    }
}

#[derive(Serialize)]
struct DeleteReport {
    #[serde(flatten)]
    names: JsonNames,
    /// The values before the delete: none, one, or several siblings.
    was: Vec<DeletedValue>,
    /// Values that stay because `--context` does not cover them.
    remaining: usize,
    #[serde(skip)]
    shown: String,
}

impl Report for DeleteReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let was: Vec<String> = self.was.iter().map(DeletedValue::told).collect();
        match &was[..] {
            _ if self.remaining > 0 => writeln!(
                out,
                "{} still exists: the context does not cover {} of its values",
                self.shown, self.remaining
            ),
            [] => writeln!(out, "{} did not exist", self.shown),
            [only] => writeln!(out, "deleted {} ({only})", self.shown),
            several => {
                writeln!(out, "deleted {}, {} siblings ({})", self.shown, several.len(), several.join("; "))
            }
        }
    }
}
