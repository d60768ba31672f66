//! `rondel kv range`: the keys, values or count of a range, in either direction.

use super::{
    BucketArgs, Connection, JsonNames, ObjectNames, ObjectReport, PrefixArgs, bucket_type, elsewhere,
    empty_result, gave_up,
    get::distinct,
    query::{ATTEMPTS, with_suffix},
    stall::report_stalls,
};
use crate::{
    lines::{LineArgs, LineStyle, Listed, Styled},
    output::{Output, Report, visible},
};
use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use rondel_client::RetryPolicy;
use rondel_import::text_or_base64;
use rondel_proto::riak::range::{RangeSelect, RondelRangeReq, RondelRangeResult};
use serde::Serialize;
use std::{
    ffi::OsString,
    io::{self, Write},
    os::unix::ffi::OsStrExt,
};

/// Arguments of `rondel kv range`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    bucket: BucketArgs,
    /// Order by a secondary index such as score_int, and print its terms after the keys. The prefix and the bounds then
    /// apply to the terms
    #[arg(long, value_name = "FIELD")]
    index: Option<OsString>,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Only this key or term
    #[arg(long, value_name = "BOUND", allow_negative_numbers = true)]
    eq: Option<OsString>,
    /// Only keys or terms above this
    #[arg(long, value_name = "BOUND", allow_negative_numbers = true)]
    gt: Option<OsString>,
    /// Only keys or terms from this on
    #[arg(long, value_name = "BOUND", allow_negative_numbers = true)]
    gte: Option<OsString>,
    /// Only keys or terms below this
    #[arg(long, value_name = "BOUND", allow_negative_numbers = true)]
    lt: Option<OsString>,
    /// Only keys or terms up to this
    #[arg(long, value_name = "BOUND", allow_negative_numbers = true)]
    lte: Option<OsString>,
    /// Start with the highest; the bounds keep their meaning
    #[arg(long)]
    reverse: bool,
    /// Maximum number of results; a cursor is printed if more may follow [default: all]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Continue a range that --limit cut short
    #[arg(long, visible_alias = "continuation", value_name = "TEXT", allow_hyphen_values = true)]
    cursor: Option<String>,
    /// Also print the values, one line for each sibling
    #[arg(long)]
    values: bool,
    /// Print only the number of results
    #[arg(long, conflicts_with = "values")]
    count: bool,
    /// The bucket type [default: default]
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    #[command(flatten)]
    lines: LineArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Prints each page as it arrives, so a range of any size needs the memory of one page.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    options.connection.wait_for_rate_limits(output);
    let mut client = options.connection.client()?;
    let mut request = options.request()?;
    if let Some(index) = request.index.take() {
        request.index = Some(with_suffix(&client, &request.bucket, request.r#type.as_ref(), index).await);
    }

    let mut count = 0;
    loop {
        let read = client.read_range(&request);
        let page = report_stalls(&options.connection, read, || Some(0), |notice| output.note(notice)).await;
        let page = match count {
            0 => page.map_err(gave_up)?,
            _ => page.map_err(gave_up).context("the range was interrupted, and some results are missing")?,
        };
        let style = options.lines.of_values();
        output.report_all(
            page.results.into_iter().map(|result| Styled(RangeRow::new(&request.bucket, result), style)),
        )?;

        count += page.count;
        request.cursor = page.cursor;
        request.limit =
            options.limit.map(|limit| limit.saturating_sub(u32::try_from(count).unwrap_or(u32::MAX)));
        if request.cursor.is_none() || request.limit == Some(0) {
            break;
        }
        client = client.persisting(RetryPolicy { attempts: ATTEMPTS, despite_refusals: true });
    }

    output.report_all(options.count.then_some(RangeCount { count }))?;
    // The last page of a range may be empty.
    if count == 0 && options.cursor.is_none() {
        let named_type = options.bucket_type.as_deref();
        let cause = empty_result::of_range(&request, named_type);
        let prefix = request.prefix.as_deref().filter(|_| request.index.is_none()).unwrap_or_default();
        match elsewhere::has_keys(&client, named_type.unwrap_or("default"), &request.bucket, prefix).await {
            true => output.hint(cause),
            false => {
                elsewhere::report_no_keys(
                    &options.connection,
                    (&request.bucket, prefix),
                    named_type,
                    cause,
                    output,
                )
                .await
            }
        }
    }
    if options.count && request.limit == Some(0) {
        output.hint("counting stopped at --limit; leave it out to count the whole range");
    }
    Ok(output.report_all(request.cursor.map(|cursor| NextPage { cursor }))?)
}

impl Options {
    fn request(&self) -> anyhow::Result<RondelRangeReq> {
        let bytes =
            |given: &Option<OsString>| given.as_ref().map(|text| Bytes::copy_from_slice(text.as_bytes()));

        let mut request = RondelRangeReq::default();
        request.bucket = self.bucket.name()?;
        request.r#type = bucket_type(self.bucket_type.as_ref());
        request.index = bytes(&self.index);
        request.prefix = self.prefix.is_given().then_some(self.prefix.bytes()?);
        request.eq = bytes(&self.eq);
        request.gt = bytes(&self.gt);
        request.gte = bytes(&self.gte);
        request.lt = bytes(&self.lt);
        request.lte = bytes(&self.lte);
        request.reverse = self.reverse;
        request.limit = self.limit;
        request.cursor.clone_from(&self.cursor);
        request.timeout = self.connection.timeout_ms();
        request.set_select(match (self.count, self.values) {
            (true, _) => RangeSelect::Count,
            (_, true) => RangeSelect::Values,
            _ => RangeSelect::Keys,
        });
        Ok(request)
    }
}

/// One result. In JSON, an object has the fields that `rondel kv get` prints.
#[derive(Serialize)]
struct RangeRow {
    #[serde(flatten)]
    names: Option<JsonNames>,
    #[serde(flatten)]
    object: Option<ObjectReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term_base64: Option<String>,
    #[serde(skip)]
    result: RondelRangeResult,
}

impl RangeRow {
    fn new(bucket: &Bytes, result: RondelRangeResult) -> Self {
        let names = ObjectNames { bucket: bucket.clone(), key: result.key.clone() };
        let object = result.object.as_ref().map(|object| ObjectReport::new(&names, object));
        let (term, term_base64) = result.term.as_deref().map(text_or_base64).unwrap_or_default();
        Self { names: object.is_none().then(|| names.told()), object, term, term_base64, result }
    }
}

impl Listed for RangeRow {
    fn lines(&self, style: LineStyle, out: &mut dyn Write) -> io::Result<()> {
        let names = Vec::from_iter([&self.result.key[..]].into_iter().chain(self.result.term.as_deref()));
        let Some(object) = &self.result.object else { return style.write(&names, out) };

        for sibling in distinct(&object.content).iter().filter(|sibling| sibling.deleted != Some(true)) {
            style.write(&[&names[..], &[&sibling.value[..]]].concat(), out)?;
        }
        Ok(())
    }
}

#[derive(Serialize)]
struct RangeCount {
    count: u64,
}

impl Report for RangeCount {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{}", self.count)
    }
}

#[derive(Serialize)]
struct NextPage {
    cursor: String,
}

impl Report for NextPage {
    /// Writes to standard error, so that standard output holds only results.
    fn text(&self, _: &mut dyn Write) -> io::Result<()> {
        writeln!(io::stderr().lock(), "for more, add --cursor {}", visible(self.cursor.as_bytes()))
    }
}
