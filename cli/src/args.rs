//! Command-line parsing: the global flags and the list of commands. Each command's module defines its own flags.

use crate::{
    commands::{
        backup, bench, bucket_type, cluster, config, dev, doctor, dt, kv, link, manual, new, quota, repair,
        security, shell, start, status, store, top, transfers, usage,
    },
    examples,
    output::Format,
};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::ffi::{OsStr, OsString};

/// A Dynamo-style cluster and its Riak-compatible store, in one binary.
#[derive(Parser, Debug)]
#[command(name = "rondel", version, max_term_width = 110, disable_help_subcommand = true, after_help = EXIT_CODES)]
pub(crate) struct Arguments {
    /// How to write reports and errors
    #[arg(long, global = true, value_enum, default_value_t, env = "RONDEL_FORMAT")]
    pub(crate) format: Format,
    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "\
Exit codes: 0 all went well, 1 something failed, 2 the command line is wrong, 3 an object has several values, 4 there is \
nothing under this name, 5 nobody answers or too few nodes are up, \
130 Ctrl-C has ended an import or an export";

/// What to do.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Run one node until it is told to stop
    Start(Box<start::Options>),
    /// Run a local cluster of real processes until Ctrl-C, or steer one that runs
    Dev(dev::Options),
    /// Show the cluster as one of its nodes sees it
    Status(status::Options),
    /// Let nodes join, leave and be replaced: see first what would move, then do it
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Show what moves between the nodes, or limit how fast it may
    Transfers(transfers::Options),
    /// See whether all replicas are equal, or have them compared now
    #[command(subcommand)]
    Repair(repair::Command),
    /// Read and write the key-value store
    #[command(subcommand)]
    Kv(kv::Command),
    /// Type one command after the other, with a history and completion
    Shell(shell::Options),
    /// Read and change counters, sets, maps and other data types
    #[command(subcommand)]
    Dt(dt::Command),
    /// Say what is wrong with a cluster, why it matters, and what mends it; the exit code is 0 if nobody has to act
    Doctor(doctor::Options),
    /// Show what the nodes do as it happens: requests, latencies, hints
    Top(top::Options),
    /// Create and change bucket types: what holds for groups of buckets
    #[command(subcommand)]
    BucketType(bucket_type::Command),
    /// Copy a cluster into a folder while it serves, and bring back what is there
    #[command(subcommand)]
    Backup(backup::Command),
    /// Keep two clusters equal: show all links to others, make one or end one
    Link(link::Options),
    /// Say who may do what: users, groups, grants, and whether they are checked
    #[command(subcommand)]
    Security(security::Command),
    /// Limit what a bucket or a type may hold, and how often a user may ask
    #[command(subcommand)]
    Quota(quota::Command),
    /// Show how many objects each bucket holds, and how many bytes they take
    Usage(usage::Options),
    /// Look at the files of a node that does not run
    #[command(subcommand)]
    Store(store::Command),
    /// Measure a cluster: throughput, latency and errors of gets and puts
    Bench(bench::BenchArgs),
    /// Make a program of your own on Rondel's framework, with a test in its simulator
    New(new::Options),
    /// Check, show or describe the configuration of a node
    #[command(subcommand)]
    Config(config::Command),
    /// Print what completes these commands in a shell
    Completions(manual::Completions),
    /// Print the manual, or write its pages into a folder
    Man(manual::Man),
    /// Show the help of a command
    Help(manual::Help),
}

/// Returns the clap definition, including the examples of its help.
pub(crate) fn command() -> clap::Command {
    examples::add(Arguments::command(), "rondel")
}

/// Parses a command line.
///
/// # Errors
/// It is invalid, or requests help.
pub(crate) fn parse(
    words: impl IntoIterator<Item = impl Clone + Into<OsString>>,
) -> Result<Arguments, clap::Error> {
    let mut command = without_empty(command(), &|name| std::env::var_os(name));
    let matches = command.try_get_matches_from_mut(words)?;
    Arguments::from_arg_matches(&matches).map_err(|error| error.format(&mut command))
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
    let asked = (0..words.len()).find_map(|index| match word(index)? {
        "--format" => word(index + 1),
        other => other.strip_prefix("--format="),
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
        assert_eq!((from_variables(""), from_variables("json")), (0, 2));
    }

    #[test]
    fn the_format_is_found_in_a_command_line_that_does_not_parse() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(format_of(&words("rondel --format json nonsense")), Format::Json);
        assert_eq!(format_of(&words("rondel nonsense --format=json")), Format::Json);
        assert_eq!(format_of(&words("rondel nonsense --format text")), Format::Text);
    }
}
