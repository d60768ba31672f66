//! `rondel kv transact`: runs a transaction that is given in the JSON of the HTTP API.

use super::{Connection, gave_up};
use crate::{
    failure::{Advise, Kind, failure, failure_of, with_advice},
    output::{Output, Report, counted, message, one_line, shell_word, visible},
};
use anyhow::Context;
use bytes::Bytes;
use clap::{Args, builder::NonEmptyStringValueParser};
use rondel_client::{ErrorCode, FailedCondition, TransactionError};
use rondel_proto::riak::{
    batch::REQUEST_BYTES_MAX,
    transaction::{
        RondelTransactionItem, RondelTransactionReq, RondelTransactionResp, TransactionOp, TransactionOutcome,
    },
};
use rondel_server::riak_json::transaction_messages as json;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use std::{
    fs::File,
    io::{self, IsTerminal, Read, Write},
    path::{Path, PathBuf},
};

const EXAMPLE: &str =
    r#"{"items":[{"op":"put","type":"TYPE","bucket":"BUCKET","key":"KEY","value":"VALUE"}]}"#;

/// Ends the advice for a bucket type that is not consistent.
pub(super) const CREATE_TYPE: &str =
    "`rondel bucket-type create NAME consistent=true --activate` creates one";

/// Arguments of `rondel kv transact`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    /// A JSON object with the list `items`. Each has an `op` (put, delete, check, add or get), a `type`, a `bucket` and a
    /// `key`, a put also a `value`, and an add `by` with an optional `min` and `max`. A condition is a `vclock`, or `if`:
    /// absent, present or any [default: standard input]
    file: Option<PathBuf>,
    /// Commands with the same items and this key take effect at most once in ten minutes [default: a random key]
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    idempotency_key: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs the transaction, and reports its results or its failed conditions.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let mut request = read_request(options.file.as_deref(), output)?;
    request.idempotency_key = options.idempotency_key.clone().map(Bytes::from);
    let items = request.items.clone();

    let error = match options.connection.client()?.call_transaction(request).await {
        Ok(response) => return Ok(output.report(&TransactionReport { items, response })?),
        Err(error) => error,
    };
    if let TransactionError::Cancelled(failed) = &error {
        let failed =
            failed.iter().map(|failed| json::failure(failed.index, &items[failed.index], failed.reason));
        output.report_outcome(&CancellationReport { failed: failed.collect() })?;
    }
    Err(explain(error))
}

fn read_request(file: Option<&Path>, output: Output) -> anyhow::Result<RondelTransactionReq> {
    let text = if let Some(path) = file.filter(|path| *path != Path::new("-")) {
        let text =
            File::open(path).and_then(read_text).with_context(|| format!("cannot read {}", path.display()));
        text.advise(|| "name a JSON file, or pass the JSON on standard input".into())?
    } else {
        if io::stdin().is_terminal() {
            output.note("reading the transaction from standard input; end it with Ctrl-D");
        }
        read_text(io::stdin().lock()).context("cannot read standard input")?
    };

    json::request(text.as_bytes())
        .map_err(|why| failure(format!("invalid transaction: {why}"), format!("give JSON such as {EXAMPLE}")))
}

fn read_text(source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    rondel_import::decode_text(source)?.take(REQUEST_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > REQUEST_BYTES_MAX {
        return Err(io::Error::other(format!("it is longer than {} MiB", REQUEST_BYTES_MAX >> 20)));
    }
    if bytes.trim_ascii().is_empty() {
        return Err(io::Error::other("it is empty"));
    }
    String::from_utf8(bytes).map_err(|_| io::Error::other("it is not UTF-8; save it as UTF-8"))
}

pub(super) fn explain(error: TransactionError) -> anyhow::Error {
    match error {
        TransactionError::Failed(error) if error.code() == Some(ErrorCode::Unsupported) => {
            with_advice(gave_up(error), "repeat the command when all nodes run this release".into())
        }
        TransactionError::Failed(error) if error.code() == Some(ErrorCode::WrongDataType) => {
            with_advice(gave_up(error), format!(r#"give each item a consistent "type"; {CREATE_TYPE}"#))
        }
        TransactionError::Failed(error) => gave_up(error),
        TransactionError::Unknown { ref idempotency_key, .. } => {
            let key = shell_word(&String::from_utf8_lossy(idempotency_key));
            let advice = format!("repeat the command within five minutes with --idempotency-key={key}");
            failure_of(Kind::Unavailable, message(&error.into()), advice)
        }
        TransactionError::Cancelled(ref failed) if failed.iter().all(FailedCondition::is_add) => failure_of(
            Kind::Conflict,
            one_line(&error.to_string()),
            "`rondel kv get` shows the current value",
        ),
        _ => failure_of(
            Kind::Conflict,
            one_line(&error.to_string()),
            r#"read the keys again; to replace a value, a put needs its "vclock", or "if":"any""#,
        ),
    }
}

struct TransactionReport {
    items: Vec<RondelTransactionItem>,
    response: RondelTransactionResp,
}

impl Serialize for TransactionReport {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_repeated = self.response.outcome() == TransactionOutcome::Repeated;
        let results = self.items.iter().zip(&self.response.results);
        let results: Value = results.map(|(item, result)| json::result(item, result)).collect();
        json!({ "repeated": is_repeated, "results": results }).serialize(serializer)
    }
}

impl Report for TransactionReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.response.outcome() == TransactionOutcome::Repeated {
            return writeln!(out, "committed by an earlier request with the same idempotency key");
        }
        if self.items.iter().any(|item| item.op() != TransactionOp::Get) {
            writeln!(out, "committed {}", counted(self.items.len() as u64, "item"))?;
        }

        for (item, result) in self.items.iter().zip(&self.response.results) {
            let name = visible(&[&item.r#type[..], &item.bucket, &item.key].join(&b'/'));
            match (&result.content, result.sum) {
                (Some(content), _) => writeln!(out, "{name}\t{}", visible(&content.value))?,
                (_, Some(sum)) => writeln!(out, "{name}\t{sum}")?,
                _ if item.op() == TransactionOp::Get => writeln!(out, "{name} does not exist")?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// The failed conditions, for JSON output. In text, the error names them.
#[derive(Serialize)]
struct CancellationReport {
    failed: Vec<Value>,
}

impl Report for CancellationReport {
    fn text(&self, _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}
