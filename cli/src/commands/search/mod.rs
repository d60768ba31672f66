//! `rondel search`: queries and manages full-text search indexes, through the admin API. Riak's Protocol Buffers have
//! no cursors, typed values or index status.

mod attach;
mod facets;
mod query;
mod schema;
mod status;

use super::{cluster, times, wait::Wait};
use crate::{
    output::{Output, Report, one_line, shell_word},
    rt,
    targets::AdminHosts,
};
use clap::{Args, Subcommand};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rondel_admin::api::search::{IndexChange, Source};
use serde::Serialize;
use serde_json::Value;
use std::io::{self, Write};

/// Arguments of `rondel search`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, after_help = AFTER_HELP)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    query: query::Query,
}

const AFTER_HELP: &str = "A QUERY has Solr's syntax: word, field:word, \"a phrase\", prefix*, fuzzy~, [1 TO 9], AND, OR, \
    NOT and parentheses. *:* matches every document. Put -- before a query that begins with a hyphen, and before an index \
    that is named like a subcommand.";

#[derive(Subcommand, Debug)]
enum Command {
    /// Create a search index
    Create {
        #[command(flatten)]
        index: IndexName,
        /// The index's schema. _auto indexes every field by its JSON type, and _yz_default by the suffix of its name
        #[arg(long, value_name = "NAME", default_value = "_auto")]
        schema: String,
    },
    /// Index a bucket or a bucket type, and wait until its objects can be searched
    Attach {
        #[command(flatten)]
        attachment: attach::Attachment,
        /// Return at once, while the nodes build the index
        #[arg(long)]
        no_wait: bool,
        /// Give up waiting after this time, such as 90s or 10m
        #[arg(long, value_name = "TIME", value_parser = times::seconds, conflicts_with = "no_wait")]
        timeout: Option<u64>,
    },
    /// Stop indexing a bucket or a bucket type
    Detach(attach::Attachment),
    /// Delete a search index that is not attached; no object is deleted
    Delete(IndexName),
    /// Show the search indexes, their buckets, and their state on each node
    Status(status::Options),
    /// List the stored search schemas, or print, store or delete one
    Schema(schema::Options),
}

#[derive(Args, Debug)]
struct IndexName {
    /// The name of the index
    index: String,
    #[command(flatten)]
    hosts: AdminHosts,
}

/// The result of a change of an index or a schema.
#[derive(Serialize)]
struct Confirmation {
    name: String,
    done: &'static str,
}

impl Report for Confirmation {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{} {}", one_line(&shell_word(&self.name)), self.done)
    }
}

/// Runs `rondel search`.
pub(crate) fn run(options: Options, output: Output) -> anyhow::Result<()> {
    rt::single_threaded()?.block_on(async {
        match options.command {
            None => query::run(&options.query, output).await,
            Some(Command::Create { index: IndexName { index, hosts }, schema }) => {
                let change = IndexChange::new(&index, Some(schema));
                cluster::change::<Value>(&hosts, "/v1/search/create", &change).await?;
                Ok(output.report(&Confirmation { name: index, done: "created" })?)
            }
            Some(Command::Delete(IndexName { index, hosts })) => {
                cluster::change::<Value>(&hosts, "/v1/search/delete", &IndexChange::new(&index, None))
                    .await?;
                Ok(output.report(&Confirmation { name: index, done: "deleted" })?)
            }
            Some(Command::Attach { attachment, no_wait, timeout }) => {
                let wait = (!no_wait).then(|| Wait::begin(timeout, "rondel search status", output));
                attach::attach(attachment, wait, output).await
            }
            Some(Command::Detach(attachment)) => attach::detach(attachment, output).await,
            Some(Command::Status(options)) => status::run(&options, output).await,
            Some(Command::Schema(options)) => schema::run(options, output).await,
        }
    })
}

/// Appends parameters to a path.
fn with_parameters<'a>(path: &str, parameters: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let pair =
        |(name, value): (&str, String)| format!("{name}={}", utf8_percent_encode(&value, NON_ALPHANUMERIC));
    format!("{path}?{}", parameters.into_iter().map(pair).collect::<Vec<_>>().join("&"))
}

/// Formats a bucket as `bucket` or `type/bucket`, and a whole type as `type/*`.
fn source_name(Source { bucket_type, bucket, .. }: &Source) -> String {
    one_line(&match (bucket_type.as_str(), bucket) {
        ("default", Some(bucket)) => bucket.clone(),
        (_, bucket) => format!("{bucket_type}/{}", bucket.as_deref().unwrap_or("*")),
    })
}
