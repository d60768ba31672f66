//! `rondel kv put` and `rondel kv set`: write one object from an argument, a file or standard input. `set` overwrites
//! the current values.

use super::{
    Address, Connection, context_from,
    get::distinct,
    names::{JsonNames, ObjectNames},
    replace::{CONFLICTS_MAX, Overwrite},
    stale_context, token_of, write_failed,
};
use crate::{
    commands::times::seconds,
    failure::{Advise, Kind, failure, failure_of},
    input::{self, InputOrigin},
    irreversible,
    output::{Output, Report, visible},
};
use anyhow::Context;
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use clap::Args;
use rondel_client::{Client, ErrorCode};
use rondel_proto::riak::{
    QuorumArg,
    messages::{RpbContent, RpbGetReq, RpbPair, RpbPutReq},
};
use serde::{Serialize, de::IgnoredAny};
use std::{
    io::{self, IsTerminal, Read},
    path::PathBuf,
};

/// No server accepts a larger value. The limit keeps an endless input from filling the memory.
const VALUE_BYTES_MAX: u64 = rondel_import::ReadOptions::RECORD_BYTES_MAX;

/// For users of stores without buckets, whose `set KEY VALUE` names a bucket and a key here.
const OPERANDS: &str = "The operands are BUCKET KEY VALUE";

/// Arguments of `rondel kv put`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The causal context of a read: replace what that read saw. Without it, existing values remain as siblings,
    /// and a consistent bucket accepts only a new key
    #[arg(long, value_name = "BASE64", conflicts_with = "if_absent")]
    context: Option<String>,
    /// Replace all existing values, as `rondel kv set` does
    #[arg(long, conflicts_with = "context")]
    replace: bool,
    #[command(flatten)]
    write: Write,
}

/// Arguments of `rondel kv set`, which `rondel kv put` extends.
#[derive(Args, Debug)]
pub(crate) struct Write {
    #[command(flatten)]
    address: Address,
    /// The value [default: standard input; if that is empty, the key must hold no data]
    #[arg(conflicts_with = "file", allow_negative_numbers = true)]
    value: Option<String>,
    /// Read the value from a file, or from standard input with `-`
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Write only if the key has no value, and otherwise exit with 6. Only a consistent bucket checks this atomically
    #[arg(long)]
    if_absent: bool,
    /// The content type of the value [default: text/plain]
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Replicas that must acknowledge: a number, one, quorum, all
    #[arg(long, value_parser = super::quorum)]
    w: Option<QuorumArg>,
    /// Primary replicas that must acknowledge
    #[arg(long, value_parser = super::quorum)]
    pw: Option<QuorumArg>,
    /// Replicas that must have the write on disk, at least one [default: all that must acknowledge]
    #[arg(long, value_parser = super::quorum)]
    dw: Option<QuorumArg>,
    /// Time to live: seconds, or a duration such as 90s, 12h or 30d [default: the bucket's TTL]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    ttl: Option<u64>,
    /// User metadata to store with the value; may be repeated
    #[arg(long, value_name = "NAME=TEXT", value_parser = pair)]
    meta: Vec<RpbPair>,
    /// A secondary index entry for `rondel kv query`, such as email_bin=ann@example.org or age_int=42; may be repeated
    #[arg(long, value_name = "FIELD=TERM", value_parser = pair)]
    index: Vec<RpbPair>,
    #[command(flatten)]
    connection: Connection,
}

fn pair(text: &str) -> Result<RpbPair, String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok(RpbPair { key: name.to_owned().into(), value: Some(value.to_owned().into()) })
}

/// Writes the object, and reports its number of siblings.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let context = context_from(options.context.as_ref())?;
    write(&options.write, context, options.replace, output).await
}

/// Overwrites the object's current values.
pub(super) async fn set(options: &Write, output: Output) -> anyhow::Result<()> {
    write(options, None, true, output).await
}

async fn write(options: &Write, vclock: Option<Bytes>, replace: bool, output: Output) -> anyhow::Result<()> {
    let object = options.address.object.names()?;
    let origin = (!io::stdin().is_terminal()).then(InputOrigin::detect).flatten();
    // A dash is a value, except at the end of a pipe.
    let given =
        options.value.as_deref().filter(|value| *value != "-" || origin != Some(InputOrigin::Redirected));
    let reads_implicitly = given.is_none() && options.file.is_none();
    let is_shared = reads_implicitly && origin.is_some_and(|origin| origin != InputOrigin::Redirected);

    let value = value(options, given, &object, output)?;
    let bytes = value.len();
    let replace = replace && !options.if_absent;

    options.connection.prepare_type(options.address.bucket_type.as_deref(), output).await?;
    let client = options.connection.client()?;
    let request = RpbPutReq {
        bucket: object.bucket.clone(),
        key: Some(object.key.clone()),
        r#type: options.address.bucket_type(),
        vclock,
        content: RpbContent {
            value,
            content_type: Some(Bytes::copy_from_slice(
                options.content_type.as_deref().unwrap_or("text/plain").as_bytes(),
            )),
            usermeta: options.meta.clone(),
            indexes: options.index.clone(),
            ..RpbContent::default()
        },
        w: options.w.map(QuorumArg::to_wire),
        pw: options.pw.map(QuorumArg::to_wire),
        dw: options.dw.map(QuorumArg::to_wire),
        if_none_match: options.if_absent.then_some(true),
        return_body: Some(true),
        timeout: options.connection.timeout_ms(),
        ttl_s: options.ttl,
        request_id: Some(client.new_request_id()),
        ..RpbPutReq::default()
    };

    if bytes == 0 && reads_implicitly {
        check_holds_no_data(&client, &request, "standard input is empty", "'' stores an empty one").await?;
        output.warn(format!(
            "no value is given, and standard input is empty; storing an empty value under {}. {OPERANDS}",
            spelled_out(&object)
        ));
    } else if is_shared && request.content.value.ends_with(b"\n") {
        if origin == Some(InputOrigin::PartlyRead) {
            let remedy =
                "in a loop, put its variable in double quotes. `--file -` stores the rest of the input";
            check_holds_no_data(&client, &request, "another command has read part of standard input", remedy)
                .await?;
        }
        output.warn(format!(
            "no value is given, so the rest of the script's input is stored under {}. If that is meant, add `--file -`; in a \
             loop, put the value's variable in double quotes",
            spelled_out(&object)
        ));
    }

    let mut overwrite = Overwrite::default();
    let written = client.converse(async |connection, _| match replace {
        true => overwrite.attempt(connection, &request).await,
        false => connection.put(&request).await,
    });
    let words = options.address.words(&object);
    let answer = written.await.map_err(|error| match &request.vclock {
        _ if options.if_absent
            && (error.is_conflict() || error.code() == Some(ErrorCode::PreconditionFailed)) =>
        {
            failure_of(
                Kind::Conflict,
                format!("{} already exists; nothing was written", object.shown()),
                format!("`rondel kv get {words}` shows its value"),
            )
        }
        _ if !error.is_conflict() => write_failed(error),
        _ if replace => contended(&object),
        Some(context) if !context.is_empty() => stale_context(&object, &words),
        _ => already_exists(&object, &words),
    })?;

    if options.if_absent && token_of(answer.vclock.as_ref()).is_none() {
        output.warn("in this bucket, two writes with --if-absent can both succeed; a consistent type such as --type strong admits one");
    }
    if options.content_type.is_none() && is_json_container(&request.content.value) {
        output.note(
            "hint: the value looks like JSON, but was stored as text/plain; with `--content-type application/json`, \
             clients decode it and search indexes its fields",
        );
    }
    Ok(output.report(&PutReport {
        names: object.told(),
        bytes,
        siblings: distinct(&answer.content).len(),
        token: token_of(answer.vclock.as_ref()),
        context: answer.vclock.map(|bytes| BASE64.encode(bytes)),
        words,
        shown: object.shown(),
    })?)
}

/// Whether a value is a JSON object or array. A number or a quoted string is as likely to be plain text.
fn is_json_container(value: &[u8]) -> bool {
    matches!(value.trim_ascii_start().first(), Some(b'{' | b'['))
        && serde_json::from_slice::<IgnoredAny>(value).is_ok()
}

/// Fails if the key has a value that is not empty. Input that is in `doubt` often comes from a failed command or an unset
/// variable, and must not replace data.
async fn check_holds_no_data(
    client: &Client,
    put: &RpbPutReq,
    doubt: &str,
    remedy: &str,
) -> anyhow::Result<()> {
    let request = read_of(put, None);
    let read = client.converse(async |connection, _| connection.get(&request).await);
    let stored = read.await.map_err(super::gave_up)?;

    if stored.content.iter().all(|content| content.value.is_empty()) {
        return Ok(());
    }
    Err(failure_of(
        Kind::Usage,
        format!("no value is given, {doubt}, and the key holds data; nothing was stored"),
        format!("give the value after the bucket and the key; {remedy}"),
    ))
}

/// Returns a value without what each cluster sets for itself.
pub(super) fn without_stamps(value: &RpbContent) -> RpbContent {
    RpbContent {
        vtag: None,
        last_mod: None,
        last_mod_usecs: None,
        deleted: None,
        expires_at_ms: None,
        ..value.clone()
    }
}

/// Returns a get request for the key of `put`.
pub(super) fn read_of(put: &RpbPutReq, r: Option<u32>) -> RpbGetReq {
    RpbGetReq {
        bucket: put.bucket.clone(),
        key: put.key.clone().unwrap_or_default(),
        r#type: put.r#type.clone(),
        timeout: put.timeout,
        r,
        ..RpbGetReq::default()
    }
}

fn already_exists(object: &ObjectNames, words: &str) -> anyhow::Error {
    failure_of(
        Kind::Conflict,
        format!("{} already exists in a consistent bucket; nothing was written", object.shown()),
        format!(
            "`rondel kv set {words} VALUE` replaces any value; to replace only the version that you have read, give \
             the --context that `rondel kv get {words} --format json` shows"
        ),
    )
}

fn contended(object: &ObjectNames) -> anyhow::Error {
    failure_of(
        Kind::Conflict,
        format!(
            "other clients changed {} first, {CONFLICTS_MAX} times in a row; nothing was written",
            object.shown()
        ),
        "run the same command again",
    )
}

fn spelled_out(object: &ObjectNames) -> String {
    format!("the key `{}` in the bucket `{}`", visible(&object.key), visible(&object.bucket))
}

fn value(
    options: &Write,
    given: Option<&str>,
    object: &ObjectNames,
    output: Output,
) -> anyhow::Result<Bytes> {
    if let Some(value) = given {
        if value == "-" {
            output.warn("storing a dash; to store standard input, give `--file -` or no value");
        }
        return Ok(Bytes::copy_from_slice(value.as_bytes()));
    }
    if let Some(path) = &options.file {
        let read = input::open(path).and_then(read_bounded);
        let read = read.with_context(|| format!("cannot read the value from {}", path.display()));
        return within_limit(read.advise(|| "give a file that this user can read".into())?);
    }
    if irreversible::is_typed_at_rondel_shell() {
        let message = format!("no value is given for {}; nothing was stored", spelled_out(object));
        return Err(failure_of(
            Kind::Usage,
            message,
            format!("{OPERANDS}. To type the value on further lines, add `--file -`"),
        ));
    }
    if io::stdin().is_terminal() {
        output.note(format!(
            "reading the value of {} from standard input; end it with Ctrl-D, or cancel with Ctrl-C. {OPERANDS}",
            spelled_out(object)
        ));
    }
    let value = read_bounded(io::stdin().lock()).context("cannot read the value from standard input")?;
    within_limit(value)
}

fn read_bounded(source: impl Read) -> io::Result<Vec<u8>> {
    let mut value = Vec::new();
    source.take(VALUE_BYTES_MAX + 1).read_to_end(&mut value)?;
    Ok(value)
}

fn within_limit(value: Vec<u8>) -> anyhow::Result<Bytes> {
    if value.len() as u64 > VALUE_BYTES_MAX {
        let message = format!("the value is longer than {} MiB", VALUE_BYTES_MAX >> 20);
        return Err(failure(message, "spread it over several keys"));
    }
    Ok(value.into())
}

#[derive(Serialize)]
struct PutReport {
    #[serde(flatten)]
    names: JsonNames,
    bytes: usize,
    siblings: usize,
    context: Option<String>,
    /// The fencing token of this write, in a consistent bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<u64>,
    /// The command-line arguments that name the object.
    #[serde(skip)]
    words: String,
    #[serde(skip)]
    shown: String,
}

impl Report for PutReport {
    fn text(&self, out: &mut dyn io::Write) -> io::Result<()> {
        let Self { bytes, siblings, words, shown, .. } = self;
        writeln!(out, "stored {shown} ({})", indicatif::HumanBytes(*bytes as u64))?;
        if *siblings > 1 {
            writeln!(
                out,
                "it has {siblings} siblings now: `rondel kv get {words}` shows them, `rondel kv set {words} VALUE` \
                 replaces them"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_objects_and_arrays_count_as_json() {
        for value in ["{}", " [1, 2]\n", r#"{"a":{"b":null}}"#] {
            assert!(is_json_container(value.as_bytes()), "{value}");
        }
        for value in ["", "42", "\"text\"", "[INFO] started", "{a}", "{} {}"] {
            assert!(!is_json_container(value.as_bytes()), "{value}");
        }
    }
}
