//! `rondel kv add`: adds to an integer in a consistent bucket atomically.

use super::{
    Address, Connection,
    names::{JsonNames, ObjectNames},
    transact::{CREATE_TYPE, explain},
    write_failed,
};
use crate::{
    commands::times::seconds,
    failure::{Kind, failure, failure_of},
    output::{Output, Report, one_line},
};
use clap::Args;
use rondel_client::{Addition, ErrorCode, TransactionError};
use rondel_proto::riak::transaction::TransactionFailureReason;
use serde::Serialize;
use std::{
    io::{self, Write},
    time::Duration,
};

/// Arguments of `rondel kv add`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    address: Address,
    /// The amount, which may be negative. An absent key counts as 0
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    amount: i64,
    /// Change nothing if the sum would be below this
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    min: Option<i64>,
    /// Change nothing if the sum would be above this
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    max: Option<i64>,
    /// Time to live if this creates the key: seconds, or a duration such as 90s or 12h [default: the bucket's TTL]
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    ttl: Option<u64>,
    /// A unique name for this add. The command then retries, and a repetition within ten minutes adds nothing
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Adds the amount, and prints the sum.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    let names = options.address.object.names()?;
    options.connection.prepare_type(options.address.bucket_type.as_deref(), output).await?;
    let kind = options.address.bucket_type().unwrap_or_else(|| "default".into());
    let bucket = options.connection.client()?.typed_bucket(kind, names.bucket.clone());

    let mut addition = Addition::of(options.amount);
    addition.min = options.min;
    addition.max = options.max;
    addition.ttl = options.ttl.map(Duration::from_secs);

    let added = match options.idempotency_key.clone() {
        Some(idempotency_key) => bucket.add_with_key(&names.key, addition, idempotency_key).await,
        None => bucket.add(&names.key, addition).await.map(Some),
    };
    match added {
        Ok(sum) => Ok(output.report(&SumReport { names: names.told(), sum })?),
        Err(TransactionError::Unknown { source, .. }) if options.idempotency_key.is_none() => {
            Err(write_failed(source))
        }
        Err(error) => Err(options.refusal(&error, &names).unwrap_or_else(|| explain(error))),
    }
}

impl Options {
    /// Restates an error in terms of this command's flags, where the words of a transaction would mislead.
    fn refusal(&self, error: &TransactionError, names: &ObjectNames) -> Option<anyhow::Error> {
        let bucket_type = one_line(self.address.bucket_type.as_deref().unwrap_or("default"));
        let bound = match error {
            TransactionError::Failed(error) if error.code() == Some(ErrorCode::WrongDataType) => {
                return Some(failure(
                    format!("the bucket type `{bucket_type}` is not consistent; nothing was added"),
                    format!(
                        "use `rondel dt counter add` for a plain counter, or name a consistent type, as in --type strong; \
                         {CREATE_TYPE}"
                    ),
                ));
            }
            TransactionError::Cancelled(failed) => match failed.first()?.reason {
                TransactionFailureReason::BelowMin => format!("below --min {}", self.min?),
                TransactionFailureReason::AboveMax => format!("above --max {}", self.max?),
                _ => return None,
            },
            _ => return None,
        };

        Some(failure_of(
            Kind::Conflict,
            format!(
                "{bucket_type}/{} plus {} would be {bound}; nothing was written",
                names.shown(),
                self.amount
            ),
            format!(
                "the bound applies to the sum; `rondel kv get {}` shows the current value",
                self.address.words(names)
            ),
        ))
    }
}

#[derive(Serialize)]
struct SumReport {
    #[serde(flatten)]
    names: JsonNames,
    /// `None` if an earlier request with the same idempotency key has added.
    sum: Option<i64>,
}

impl Report for SumReport {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        match self.sum {
            Some(sum) => writeln!(out, "{sum}"),
            None => writeln!(out, "added by an earlier request with the same idempotency key"),
        }
    }
}
