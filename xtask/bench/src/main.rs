//! Benchmarks and long-running checks on real processes. `cargo xtask` builds this package on demand, so it is not
//! part of the test build.

#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "a command-line tool")]

mod bench;
mod clients;
mod elastic;
mod linearizability;

use clap::Parser;
use std::process::ExitCode;

#[derive(Parser)]
#[command(bin_name = "cargo xtask", disable_help_subcommand = true)]
enum Task {
    /// Benchmark a cluster of real processes; docs/operating/benchmarks.md has the results
    Bench(Box<bench::Options>),
    /// Grow and shrink a cluster of real processes under load, while nodes are killed, frozen and wiped
    Elastic(elastic::Options),
    /// Upgrade a cluster of an earlier revision node by node, under load
    Upgrade(elastic::upgrade::Options),
    /// Link two clusters of real processes through a proxy that delays and cuts, under load
    Links(elastic::links::Options),
    /// Check consistent keys of real processes for linearizability, under kills, pauses and network partitions
    Linearizability(linearizability::Options),
    /// Run the test suites of Riak's clients for Go, Node.js and Erlang against a local cluster
    Clients(clients::Options),
}

fn main() -> ExitCode {
    xtask::exit_code(match Task::parse() {
        Task::Bench(options) => bench::run(&options),
        Task::Elastic(options) => elastic::run(&options),
        Task::Upgrade(options) => elastic::upgrade::run(&options),
        Task::Links(options) => elastic::links::run(&options),
        Task::Linearizability(options) => linearizability::run(&options),
        Task::Clients(options) => clients::run(&options),
    })
}
