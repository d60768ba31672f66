//! `rondel kv query`: secondary index queries. Prints the matching keys in term order.

use super::{
    Connection, bucket_type, elsewhere, empty_result, gave_up, names::BucketArgs, stall::report_stalls,
};
use crate::{
    failure::{Kind, failure_of},
    lines::{LineArgs, LineStyle, Listed, Styled},
    output::{Output, Report, one_line},
};
use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use rondel_client::{Client, Error, RetryPolicy};
use rondel_import::text_or_base64;
use rondel_proto::riak::{
    messages::{IndexQueryType, RpbIndexReq, RpbIndexResp, RpbPair},
    range::RondelRangeReq,
};
use serde::Serialize;
use std::{
    ffi::OsString,
    io::{self, Write},
    os::unix::ffi::OsStrExt,
};

/// The maximum page size.
const PAGE_MATCHES: u32 = 1_000;
/// Attempts for each page after the first, over all servers.
pub(super) const ATTEMPTS: u32 = 20;

/// Arguments of `rondel kv query`.
#[derive(Args, Debug)]
pub(crate) struct Options {
    #[command(flatten)]
    bucket: BucketArgs,
    /// The index: a field such as email_bin or age_int, or $key
    index: String,
    /// The term, or the first one of a range
    #[arg(allow_hyphen_values = true)]
    from: OsString,
    /// The last term of a range; integers are ordered numerically, other terms bytewise
    #[arg(allow_hyphen_values = true)]
    to: Option<OsString>,
    /// Also print the terms, before the keys
    #[arg(long)]
    terms: bool,
    /// Only terms that match this regular expression; for ranges of text
    #[arg(long, value_name = "REGEX", requires = "to")]
    matching: Option<String>,
    /// Maximum number of results; a continuation is printed if there are more [default: all]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Continue a query that --limit cut short
    #[arg(long, visible_alias = "cursor", value_name = "TEXT")]
    continuation: Option<String>,
    /// The bucket type [default: default]
    #[arg(long = "type", value_name = "TYPE")]
    bucket_type: Option<String>,
    #[command(flatten)]
    lines: LineArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Prints one key per line, and retries each page until it is complete.
pub(super) async fn run(options: &Options, output: Output) -> anyhow::Result<()> {
    options.connection.wait_for_rate_limits(output);

    options.check_range(output)?;
    let mut client = options.connection.client()?;
    let (mut request, mut left, mut has_begun) = (options.request()?, options.limit, false);
    request.index = with_suffix(&client, &request.bucket, request.r#type.as_ref(), request.index).await;
    loop {
        request.max_results = Some(left.map_or(PAGE_MATCHES, |left| left.min(PAGE_MATCHES)));
        let found = report_stalls(
            &options.connection,
            page(&client, &request),
            || Some(0),
            |notice| output.note(notice),
        );
        let found = found.await.map_err(gave_up);
        let found = if has_begun {
            found.context("the query was interrupted, and some keys are missing")
        } else {
            found
        }?;
        let continuation = found.continuation.clone();
        let matches: Vec<_> = options.matches(found).collect();
        left = left.map(|left| left.saturating_sub(u32::try_from(matches.len()).unwrap_or(u32::MAX)));
        let has_none = matches.is_empty() && !has_begun && options.continuation.is_none();
        let style = options.lines.of_names();
        output.report_all(matches.into_iter().map(|found| Styled(found, style)))?;
        match continuation {
            None if has_none => {
                options.report_no_match(&client, request, output).await;
                return Ok(());
            }
            None => return Ok(()),
            Some(text) if left == Some(0) => {
                let continuation = String::from_utf8_lossy(&text).into_owned();
                return Ok(output.report(&More { cursor: continuation.clone(), continuation })?);
            }
            next => request.continuation = next,
        }
        has_begun = true;
        client = client.persisting(RetryPolicy { attempts: ATTEMPTS, despite_refusals: true });
    }
}

/// Completes the name of an index with `_bin` or `_int`, if only one of them has entries.
pub(super) async fn with_suffix(
    client: &Client,
    bucket: &Bytes,
    kind: Option<&Bytes>,
    index: Bytes,
) -> Bytes {
    let name = index.to_ascii_lowercase();
    if name.starts_with(b"$") || name.ends_with(b"_bin") || name.ends_with(b"_int") {
        return index;
    }

    let [text, integers] = [b"_bin", b"_int"].map(|suffix| Bytes::from([&name[..], suffix].concat()));
    match tokio::join!(has_entries(client, bucket, kind, &text), has_entries(client, bucket, kind, &integers))
    {
        (Some(true), Some(false)) => text,
        (Some(false), Some(true)) => integers,
        _ => index,
    }
}

/// Returns `None` if the servers do not tell.
async fn has_entries(client: &Client, bucket: &Bytes, kind: Option<&Bytes>, index: &Bytes) -> Option<bool> {
    let mut first = RondelRangeReq::default();
    first.bucket = bucket.clone();
    first.r#type = kind.cloned();
    first.index = Some(index.clone());
    first.limit = Some(1);
    Some(!client.read_range(&first).await.ok()?.results.is_empty())
}

/// A page of an index.
pub(super) async fn page(client: &Client, request: &RpbIndexReq) -> Result<RpbIndexResp, Error> {
    let asked = client.converse(async |connection, _| {
        let (mut found, mut page) = (connection.query(request).await?, RpbIndexResp::default());
        while let Some(part) = found.next().await? {
            page.keys.extend(part.keys);
            page.results.extend(part.results);
            page.continuation = part.continuation;
        }
        Ok(page)
    });
    asked.await
}

impl Options {
    async fn report_no_match(&self, client: &Client, request: RpbIndexReq, output: Output) {
        if self.to.is_none() && self.from.as_bytes().ends_with(b"*") {
            return output.warn("nothing found: a term has no wildcards; try `rondel kv range BUCKET --index FIELD --prefix TEXT`");
        }

        let named_type = self.bucket_type.as_deref();
        let bucket = &request.bucket;
        if !elsewhere::has_keys(client, named_type.unwrap_or("default"), bucket, b"").await {
            let cause = empty_result::of_keys(bucket, named_type, b"");
            return elsewhere::report_no_keys(&self.connection, (bucket, b""), named_type, cause, output)
                .await;
        }

        if has_entries(client, bucket, request.r#type.as_ref(), &request.index).await == Some(false) {
            output.hint(format!(
                "no object of the bucket has an entry in `{}`; `kv set --index` and `kv import --index` add entries",
                one_line(&self.index)
            ));
        }
    }

    /// Warns of a range that cannot match anything. A term may begin with a hyphen, so a misspelt flag arrives here too.
    fn check_range(&self, output: Output) -> anyhow::Result<()> {
        let Some(to) = &self.to else { return Ok(()) };
        let number = |term: &OsString| term.to_str()?.parse::<i128>().ok();
        let is_reversed = match self.index.to_ascii_lowercase().ends_with("_int") {
            true => number(&self.from).zip(number(to)).is_some_and(|(from, to)| from > to),
            false => self.from > *to,
        };
        if is_reversed && to.as_bytes().starts_with(b"--") {
            let message = format!("there is no flag `{}`", to.display());
            return Err(failure_of(Kind::Usage, message, "run the command with --help"));
        }
        if is_reversed {
            output.note(format!(
                "the range is empty: `{}` comes after `{}`",
                self.from.display(),
                to.display()
            ));
        }
        Ok(())
    }

    fn request(&self) -> anyhow::Result<RpbIndexReq> {
        let bytes = |text: &String| Bytes::copy_from_slice(text.as_bytes());
        let term = |term: &OsString| Bytes::copy_from_slice(term.as_bytes());
        let is_range = self.to.is_some();
        let from = Some(term(&self.from));
        Ok(RpbIndexReq {
            bucket: self.bucket.name()?,
            index: bytes(&self.index),
            qtype: if is_range { IndexQueryType::Range } else { IndexQueryType::Eq }.into(),
            key: from.clone().filter(|_| !is_range),
            range_min: from.filter(|_| is_range),
            range_max: self.to.as_ref().map(term),
            return_terms: Some(is_range),
            stream: Some(true),
            continuation: self.continuation.as_ref().map(bytes),
            timeout: self.connection.timeout_ms(),
            r#type: bucket_type(self.bucket_type.as_ref()),
            term_regex: self.matching.as_ref().map(bytes),
            ..RpbIndexReq::default()
        })
    }

    /// Pairs each result with its term. Exact-match and key range queries return only keys.
    fn matches(&self, RpbIndexResp { keys, results, .. }: RpbIndexResp) -> impl Iterator<Item = Match> {
        let with_term = |RpbPair { key, value }| (key, value.unwrap_or_default());
        let term = self.to.is_none().then(|| Bytes::copy_from_slice(self.from.as_bytes()));
        let of_others = keys.into_iter().map(move |key| (term.clone().unwrap_or_else(|| key.clone()), key));
        let pairs = results.into_iter().map(with_term).chain(of_others);
        pairs.map(|(term, key)| Match::new(&term, &key, self.terms))
    }
}

#[derive(Serialize)]
struct Match {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    term_base64: Option<String>,
    /// The fields of its line in text output.
    #[serde(skip)]
    fields: Vec<Vec<u8>>,
}

impl Match {
    fn new(term: &[u8], of: &[u8], shows_term: bool) -> Self {
        let (key, key_base64) = text_or_base64(of);
        let fields = shows_term.then_some(term).into_iter().chain([of]).map(<[u8]>::to_vec).collect();
        let (term, term_base64) = text_or_base64(term);
        Self { key, key_base64, term, term_base64, fields }
    }
}

impl Listed for Match {
    fn lines(&self, style: LineStyle, out: &mut dyn Write) -> io::Result<()> {
        style.write(&Vec::from_iter(self.fields.iter().map(Vec::as_slice)), out)
    }
}

/// The continuation after a limit was reached.
#[derive(Serialize)]
struct More {
    continuation: String,
    /// The same, as `rondel kv range` calls it.
    cursor: String,
}

impl Report for More {
    /// Writes to standard error, so that standard output holds only keys.
    fn text(&self, _: &mut dyn Write) -> io::Result<()> {
        writeln!(io::stderr().lock(), "for more, add --continuation {}", self.continuation)
    }
}
