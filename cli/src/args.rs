//! Command-line parsing: the global flags and the list of commands. Each command's module defines its own flags.

use crate::{
    commands::{
        backup, bench, bucket, bucket_type, cluster, config, dev, doctor, dt, dynamodb, feed, hook, jobs, kv,
        link, lock, log, manual, mapreduce, new, profile, quota, repair, s3, search, security, shell,
        staleness, start, status, store, support_bundle, top, transfers, usage,
    },
    examples, help, leading_flags,
    output::Format,
    targets::CommandEffect,
};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::ffi::{OsStr, OsString};

/// A Dynamo-style key-value store, with eventual or strong consistency, and with the APIs of Riak, S3 and DynamoDB.
#[derive(Parser, Debug)]
#[command(name = "rondel", version, disable_help_subcommand = true)]
#[command(max_term_width = help::COLUMNS_MAX, after_help = AFTER_HELP)]
pub(crate) struct Arguments {
    /// Output format of reports and errors
    #[arg(long, global = true, value_enum, default_value_t, env = "RONDEL_FORMAT")]
    #[arg(help_heading = help::OUTPUT_OPTIONS)]
    pub(crate) format: Format,
    /// Do not ask before a step that can't be undone
    #[arg(long, global = true, env = "RONDEL_YES", value_parser = parse_yes)]
    #[arg(help_heading = help::OUTPUT_OPTIONS)]
    pub(crate) yes: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
    #[arg(skip)]
    pub(crate) effect: CommandEffect,
    /// The `--type` of the command.
    #[arg(skip)]
    pub(crate) bucket_type: Option<String>,
}

fn parse_yes(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err("set RONDEL_YES to 1 or 0"),
    }
}

const AFTER_HELP: &str = "To name a cluster, give --url, --profile or --dir before or after the command. \
    Without them, commands use the cluster of `rondel dev` in this directory.\n\nEnvironment: RONDEL_URL names nodes by their URLs, and RONDEL_PROFILE a profile. \
    RONDEL_USER is the user to authenticate as, with the password in \
    RONDEL_PASSWORD or in the file that RONDEL_PASSWORD_FILE names. RONDEL_CERTIFICATE names a PEM file with a \
    client certificate and its key, to use instead of a password. RONDEL_CA names a PEM file with the CA \
    certificates that verify the servers, and enables TLS. RONDEL_ADMIN_TIMEOUT_S is the timeout of an admin \
    request, in seconds.\n\nExit codes: 0 success, 1 failure, 2 invalid command line, 3 the object has \
    siblings, 4 not found, 5 no node answers or too few nodes are up, 6 a condition of a write is false, \
    7 the feed has expired, 130 an import, an export or the wait for a lock was interrupted by Ctrl-C";

/// What to do.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run a node in the foreground
    Start(Box<start::Options>),
    /// Run a local development cluster until Ctrl-C, or control a running one
    Dev(dev::Options),
    /// Show the cluster as one of its nodes sees it
    Status(status::Options),
    /// Add, decommission and replace nodes: stage changes, review the plan, then commit it
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Show ownership handoff between nodes, or limit its rate
    Transfers(transfers::Options),
    /// Show the status of anti-entropy, or run it now
    #[command(subcommand)]
    Repair(repair::Command),
    /// Read and write the key-value store
    #[command(subcommand)]
    Kv(kv::Command),
    /// Create, read and manage change feeds
    #[command(subcommand)]
    Feed(feed::Command),
    /// Run a command while holding a cluster-wide lock
    ///
    /// Waiting clients get the lock in no particular order. The signals INT, TERM, HUP, QUIT, USR1 and USR2 are
    /// forwarded to the command, and one that ends it gives the exit code 128 plus its number. Processes that the
    /// command leaves behind get SIGTERM after a second, and SIGKILL ten seconds later, so start a daemon with
    /// `setsid`.
    Lock(lock::Options),
    /// Search an index by full text, or manage search indexes
    Search(Box<search::Options>),
    /// Enable, inspect and maintain S3 object storage
    #[command(subcommand)]
    S3(s3::Command),
    /// Enable DynamoDB's API, and inspect or import its tables
    #[command(subcommand)]
    Dynamodb(dynamodb::Command),
    /// Run a MapReduce job on a bucket, or from a file
    Mapreduce(mapreduce::Options),
    /// List and stop MapReduce jobs
    Jobs(jobs::Options),
    /// Store, test and list commit hooks
    #[command(subcommand)]
    Hook(hook::Command),
    /// Start an interactive shell with history and completion
    ///
    /// It splits a line as a POSIX shell does, but takes a JSON object or array as typed, and keeps a backslash before
    /// a letter or digit. A comment needs a space after its `#`.
    Shell(shell::Options),
    /// Read and update CRDTs: counters, sets, maps and HyperLogLogs
    #[command(subcommand)]
    Dt(dt::Command),
    /// Diagnose a cluster: report each problem, its impact and its fix. Exits with 0 if no action is needed
    Doctor(doctor::Options),
    /// Show live request rates, latencies and hints of each node, or the busiest keys and partitions
    Top(top::Options),
    /// Show write latency and the probability of a stale read for each R and W
    ///
    /// DW is the number of disks that a write waits for: choose the row by it. WRITE P50 and P99 are latencies at the
    /// coordinator. STALE AT 0, 1 MS and so on are the probability that a read misses a write, if it begins this long
    /// after the acknowledgement. 99.9 % VISIBLE is the time after which that share of reads sees the write; with fewer
    /// than 1,000 samples, it is probably too low.
    ///
    /// With --probe, READ AFTER is the planned delay of a read, and REAL DELAY the measured one. OBSERVED is the share
    /// of stale reads, and PREDICTED the prediction for the real delay.
    Staleness(staleness::Options),
    /// List slow and failed requests, and change the log level
    #[command(subcommand)]
    Log(log::Command),
    /// Print the cluster's diagnostics as JSON, without secrets or values
    SupportBundle(support_bundle::Options),
    /// Show, override and reset the properties of one bucket
    #[command(subcommand)]
    Bucket(bucket::Command),
    /// Create and update bucket types, which hold the properties of groups of buckets
    #[command(subcommand)]
    BucketType(bucket_type::Command),
    /// Back up a running cluster to a directory or to S3, and restore from it
    #[command(subcommand)]
    Backup(backup::Command),
    /// Manage cross-cluster replication: list, create and remove links
    Link(link::Options),
    /// Manage authentication and authorization: users, groups, grants and the security mode
    #[command(subcommand)]
    Security(security::Command),
    /// Manage storage quotas of buckets, types and S3 users, and rate limits of users
    #[command(subcommand)]
    Quota(quota::Command),
    /// Show the number of objects and bytes in each bucket
    ///
    /// In the report of a month (UTC), `requests` are those that were not refused, counted as for rate limits. S3 and
    /// DynamoDB count every request, except after a wrong signature or a rate limit. `bytes_in` and `bytes_out` count
    /// keys and values. A search appears under the type `index`. The bucket is empty if a request had none or found
    /// nothing in an empty one, and once a node has counted about 50,000 pairs of user and bucket.
    Usage(usage::Options),
    /// Inspect a stopped node's data directory, or merge the files of running nodes
    #[command(subcommand)]
    Store(store::Command),
    /// Benchmark a cluster: throughput, latency and errors of gets and puts
    Bench(bench::BenchArgs),
    /// Create a project on Rondel's framework, with a simulation test
    New(new::Options),
    /// Check, show or describe the configuration of a node
    #[command(subcommand)]
    Config(config::Command),
    /// Store the addresses and credentials of clusters under names
    #[command(subcommand)]
    Profile(profile::Command),
    /// Print the version, commit and build profile of this binary, and the formats that it reads
    Version,
    /// Print a shell completion script
    Completions(manual::Completions),
    /// Print the man page, or write all man pages to a directory
    Man(manual::Man),
    /// Show the help of a command
    Help(manual::Help),
}

/// Returns the clap definition, including the groups and examples of its help.
pub(crate) fn command() -> clap::Command {
    help::group_commands(examples::add(Arguments::command(), "rondel"))
}

/// Parses a command line.
///
/// # Errors
/// It is invalid, or requests help.
pub(crate) fn parse(
    words: impl IntoIterator<Item = impl Clone + Into<OsString>>,
) -> Result<Arguments, clap::Error> {
    let mut command = without_empty(command(), &|name| std::env::var_os(name));
    let words = leading_flags::move_behind_command(&command, words.into_iter().map(Into::into).collect());
    let matches = command.try_get_matches_from_mut(words)?;
    let arguments = Arguments::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;

    let innermost = std::iter::successors(Some(&matches), |outer| Some(outer.subcommand()?.1)).last();
    let bucket_type = innermost.and_then(|flags| flags.try_get_one::<String>("bucket_type").ok()?).cloned();
    Ok(Arguments { effect: CommandEffect::of(&matches), bucket_type, ..arguments })
}

/// Ignores empty environment variables, as in `RONDEL_FORMAT= rondel status` or in a compose file. Clap would report a
/// missing value.
fn without_empty(command: clap::Command, variable: &dyn Fn(&OsStr) -> Option<OsString>) -> clap::Command {
    let is_empty = |name: &OsStr| variable(name).is_some_and(|value| value.is_empty());
    command
        .mut_args(|flag| match flag.get_env().is_some_and(is_empty) {
            true => flag.env(None::<&'static str>),
            false => flag,
        })
        .mut_subcommands(|command| without_empty(command, variable))
}

/// The format that a command line asks for, found even if the rest of it does not parse.
pub(crate) fn format_of(words: &[OsString]) -> Format {
    let word = |index: usize| words.get(index).and_then(|word| word.to_str());
    let asked =
        (0..words.len()).take_while(|index| word(*index) != Some("--")).find_map(|index| {
            match word(index)? {
                "--format" => word(index + 1),
                other => other.strip_prefix("--format="),
            }
        });
    match asked {
        Some("json") => Format::Json,
        Some(_) => Format::Text,
        None if std::env::var("RONDEL_FORMAT").is_ok_and(|format| format == "json") => Format::Json,
        None => Format::Text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn an_empty_variable_gives_a_flag_no_value() {
        let from_variables = |value: &str| {
            let command = without_empty(command(), &|_| Some(value.into()));
            let start = command.find_subcommand("start").unwrap().get_arguments();
            start.chain(command.get_arguments()).filter(|flag| flag.get_env().is_some()).count()
        };
        assert_eq!((from_variables(""), from_variables("json")), (0, 3));
    }

    #[test]
    fn the_format_is_found_in_a_command_line_that_does_not_parse() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(format_of(&words("rondel --format json nonsense")), Format::Json);
        assert_eq!(format_of(&words("rondel nonsense --format=json")), Format::Json);
        assert_eq!(format_of(&words("rondel nonsense --format text")), Format::Text);
    }
}
