//! `rondel search INDEX QUERY`: prints one page of matches as a table, or all matches line by line.

use super::{
    cluster,
    facets::{self, Facets},
    one_line, source_name, with_parameters,
};
use crate::{
    admin_client,
    failure::{Kind, failure_of},
    output::{Output, Report, Table},
    targets::AdminHosts,
};
use anyhow::Context as _;
use clap::{Args, ValueEnum};
use console::truncate_str;
use indicatif::HumanCount;
use rondel_admin::{
    api::search::{Document, Results, Source},
    client::Answer,
};
use rondel_client::RateLimitWaiter;
use serde::Serialize;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    io::{self, Write},
};

const ROWS_DEFAULT: u32 = 10;
/// The page size of `--all`.
const ALL_ROWS_DEFAULT: u32 = 500;
/// The widest value in a table, in terminal columns.
const CELL_WIDTH_MAX: usize = 60;
/// The most fields in a table without `--fields`.
const COLUMNS_MAX: usize = 8;
/// The admin listener's limit on a path with its query string.
const PATH_BYTES_MAX: usize = 65_534;

/// Arguments of a query.
#[derive(Args, Debug)]
pub(super) struct Query {
    /// The index to search
    #[arg(required = true)]
    index: Option<String>,
    /// The query, in Solr's syntax
    #[arg(required = true)]
    query: Option<String>,
    /// The fields to print; a name may be a glob [default: all stored fields]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    fields: Vec<String>,
    /// The order, such as 'born desc, name asc' [default: best match first]
    #[arg(long, value_name = "ORDER")]
    sort: Option<String>,
    /// A query that documents must also match, and that does not affect their scores; may be repeated
    #[arg(long, value_name = "QUERY", allow_hyphen_values = true)]
    filter: Vec<String>,
    /// The number of matches to print, or with --all to fetch at once [default: 10, or 500 with --all]
    #[arg(long, value_name = "COUNT")]
    rows: Option<u32>,
    /// The number of matches to skip
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    start: u32,
    /// Print every match, with its values in full, one per line
    #[arg(long, conflicts_with_all = ["start", "partial"])]
    all: bool,
    /// The operator between terms that have none
    #[arg(long, value_enum, default_value_t, ignore_case = true)]
    op: Operator,
    /// The field for terms that name none [default: text]
    #[arg(long, value_name = "NAME")]
    default_field: Option<String>,
    /// Leave out partitions that no node can search, instead of failing
    #[arg(long)]
    partial: bool,
    /// Accept results that lack recent writes, instead of waiting for an index that is behind
    #[arg(long)]
    stale: bool,
    /// How to read the query; searchbox takes any text, and tolerates accents, prefixes and typos [default: lucene]
    #[arg(long, value_parser = ["lucene", "edismax", "searchbox"])]
    parser: Option<String>,
    /// The fields that edismax and searchbox search, with weights, such as 'title^3 body'
    #[arg(long, value_name = "FIELDS", requires = "parser")]
    query_fields: Option<String>,
    /// How many of the words a document must have with edismax, such as 2 or 75%
    #[arg(long, value_name = "COUNT", requires = "parser", allow_hyphen_values = true)]
    minimum_match: Option<String>,
    /// Print the passage of each field that matches, with the matching words between asterisks
    #[arg(long)]
    highlight: bool,
    #[command(flatten)]
    facets: Facets,
    #[command(flatten)]
    hosts: AdminHosts,
}

#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Operator {
    And,
    #[default]
    Or,
}

/// A page of results, with the options that shape its table.
#[derive(Serialize)]
struct Page<'a> {
    #[serde(flatten)]
    results: Results,
    #[serde(skip)]
    fields: &'a [String],
    #[serde(skip)]
    start: u32,
}

pub(super) async fn run(query: &Query, output: Output) -> anyhow::Result<()> {
    if query.all {
        return print_all(query, output).await;
    }
    let mut paging =
        vec![("start", query.start.to_string()), ("rows", query.rows.unwrap_or(ROWS_DEFAULT).to_string())];
    paging.extend((!output.is_json()).then(|| ("chars", CELL_WIDTH_MAX.to_string())));
    let results = query.fetch(paging, None).await?;
    results.warnings.iter().for_each(|warning| output.warn(one_line(warning)));
    Ok(output.report(&Page { results, fields: &query.fields, start: query.start })?)
}

async fn print_all(query: &Query, output: Output) -> anyhow::Result<()> {
    let rows = query.rows.unwrap_or(ALL_ROWS_DEFAULT).max(1);
    let waiter = output.rate_limit_waiter();
    let mut cursor: Option<String> = None;
    let mut warned = BTreeSet::new();
    loop {
        let sent = cursor.clone().unwrap_or_else(|| "*".into());
        let page =
            query.fetch(vec![("rows", rows.to_string()), ("cursor", sent.clone())], Some(&waiter)).await;
        let page = if cursor.is_some() { page.context("the results are incomplete") } else { page }?;
        for warning in page.warnings.into_iter().filter(|warning| warned.insert(warning.clone())) {
            output.warn(one_line(&warning));
        }
        output.report_all(page.documents)?;
        cursor = page.cursor.filter(|next| *next != sent);
        if cursor.is_none() {
            return Ok(());
        }
    }
}

impl Query {
    async fn fetch(
        &self,
        paging: Vec<(&'static str, String)>,
        waiter: Option<&RateLimitWaiter>,
    ) -> anyhow::Result<Results> {
        let single = [
            ("index", &self.index),
            ("q", &self.query),
            ("sort", &self.sort),
            ("default_field", &self.default_field),
            ("parser", &self.parser),
            ("query_fields", &self.query_fields),
            ("minimum_match", &self.minimum_match),
        ];
        // Only the flags that are set are sent, since a node refuses parameters that its release lacks.
        let flags = [
            ("all_terms", self.op == Operator::And),
            ("partial", self.partial),
            ("stale", self.stale),
            ("highlight", self.highlight),
        ];
        let parameters = (single.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))))
            .chain(
                flags
                    .into_iter()
                    .filter(|(_, is_set)| *is_set)
                    .map(|(name, is_set)| (name, is_set.to_string())),
            )
            .chain(self.filter.iter().map(|filter| ("filter", filter.clone())))
            .chain(self.fields.iter().map(|field| ("field", field.trim().to_owned())))
            .chain(self.facets.parameters())
            .chain(paging);
        let path = with_parameters("/v1/search/query", parameters);
        if path.len() > PATH_BYTES_MAX {
            let message =
                format!("the query has {} bytes as a URL; at most {PATH_BYTES_MAX} fit", path.len());
            return Err(failure_of(Kind::Usage, message, "shorten the query"));
        }
        cluster::first(&self.hosts, &path, async |host: &str| download(host, &path, waiter).await).await
    }
}

/// Sends a GET request without the usual limit on the response's size: a page may hold large objects.
async fn download(host: &str, path: &str, waiter: Option<&RateLimitWaiter>) -> anyhow::Result<Answer> {
    let mut body = Vec::new();
    let mut sink = |chunk: bytes::Bytes| {
        body.extend_from_slice(&chunk);
        Ok(())
    };
    let client = admin_client::from_environment()?.with_rate_limit_waiter(waiter.cloned());
    let answer = client.stream(host, path, &mut sink).await;
    let answer = answer.map_err(admin_client::explain)?;
    Ok(if answer.status.is_success() { Answer { body: body.into(), ..answer } } else { answer })
}

impl Page<'_> {
    /// Returns the fields of the page's documents: first those that `--fields` names, in its order.
    fn columns(&self) -> Vec<&str> {
        let present = || self.results.documents.iter().flat_map(|document| document.fields.keys());
        let named = self.fields.iter().map(|name| name.trim()).filter(|name| !name.contains('*'));
        // Without a field of that name, `score` means the column that every table has.
        let named = named.filter(|name| *name != "score" || present().any(|field| field == name));
        let highlighted = self.results.documents.iter().flat_map(|document| document.highlights.keys());
        let mut seen = BTreeSet::from([""]);
        named
            .chain(highlighted.chain(present()).map(String::as_str))
            .filter(|name| seen.insert(*name))
            .collect()
    }

    fn summary(&self) -> String {
        let Results { found, exact, partial, documents, .. } = &self.results;
        let (first, shown) = (u64::from(self.start) + 1, documents.len() as u64);
        let about = if *exact { "" } else { "about " };
        let mut text =
            format!("{about}{} {}", HumanCount(*found), if *found == 1 { "match" } else { "matches" });
        if shown > 0 && shown < *found {
            text += &format!("; showing {} to {}", HumanCount(first), HumanCount(first + shown - 1));
        }
        if *partial {
            text += "; some partitions could not be searched";
        }
        text
    }
}

impl Report for Page<'_> {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut columns = self.columns();
        let hidden = if self.fields.is_empty() { columns.len().saturating_sub(COLUMNS_MAX) } else { 0 };
        columns.truncate(columns.len() - hidden);
        let headings = ["KEY", "SCORE"].into_iter().chain(columns.iter().copied());
        let mut table = Table::with_headings(headings.map(cell).collect());
        for document in &self.results.documents {
            let values = columns.iter().map(|name| field_text(document, name));
            // A value with several lines reads better on one than with escaped line breaks.
            let values = values.map(|text| cell(&text.replace("\r\n", " ").replace(['\n', '\t'], " ")));
            table.row([path(document), format!("{:.2}", document.score)].into_iter().chain(values));
        }
        table.write(out)?;
        match hidden {
            0 => writeln!(out, "{}", self.summary())?,
            _ => {
                writeln!(
                    out,
                    "{}; {hidden} of the fields are left out: choose with --fields",
                    self.summary()
                )?;
            }
        }
        self.results.facets.iter().try_for_each(|aggregates| facets::write(aggregates, out))
    }
}

impl Report for Document {
    /// Writes the key and each field as `name=value`, separated by tabs.
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        write!(out, "{}", path(self))?;
        for name in self.fields.keys() {
            write!(out, "\t{}={}", one_line(name), one_line(&field_text(self, name)))?;
        }
        writeln!(out)
    }
}

fn path(document: &Document) -> String {
    let source = Source::new(Some(document.bucket_type.clone()), Some(document.bucket.clone()));
    format!("{}/{}", source_name(&source), one_line(&document.key))
}

/// Returns a field's highlighted passage if it has one, and otherwise its value.
fn field_text(document: &Document, name: &str) -> String {
    match document.highlights.get(name).and_then(|snippets| snippets.first()) {
        Some(snippet) => snippet.render("*", "*", str::to_owned),
        None => document.fields.get(name).map(plain).unwrap_or_default(),
    }
}

pub(super) fn cell(text: &str) -> String {
    truncate_str(&one_line(text), CELL_WIDTH_MAX, "…").into_owned()
}

pub(super) fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(plain).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}
