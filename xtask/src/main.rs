//! Rondel's development tasks: one command for each thing that a developer or the CI machine does.
//!
//! The checks come in three tiers: [`test`](mod@test), [`ci`] and [`soak`]. Tasks that link the product's crates live in
//! `xtask/sim` and `xtask/bench`, and [`forward`] runs them.
//!
//! The other directories of `xtask` hold the tests that span crates:
//!
//! * `core-scenarios` and `scenarios`: scripted tests on simulated clusters, of core and of the crates above it.
//! * `sim`: the seeded workloads, their checkers, and the fuzzer. A new service gets a `Workload` in its
//!   `combined/workloads/`.
//! * `history` and `models`: checkers of histories, and exhaustive models in a workspace of their own.
//! * `bench`, `load` and `bare`: benchmarks on real processes, a client for other stores, and a server without a store.
//! * `netns`, `kubernetes`, `packages` and `web`: real nodes in network namespaces, the Helm chart, the Debian package and
//!   the image, and the clients' web examples.
//! * `released`: programs that were written against earlier releases.

#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

mod budget;
mod ci;
mod dist;
mod doc;
mod fix;
mod forward;
mod git;
mod histories;
mod instructions;
mod interface;
mod mutants;
mod outside;
mod reach;
mod runner;
mod seeds;
mod slow_tests;
mod soak;
mod test;
mod test_build;
mod tidy;
mod workspace;

use clap::{Parser, Subcommand};
use forward::ForwardedArgs;
use std::process::ExitCode;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "Rondel's development tasks", disable_help_subcommand = true)]
struct Arguments {
    /// Build `test`, `sim` or `fuzz` incrementally, in target/edit: slower at first, and much faster after each change
    #[arg(long)]
    edit: bool,
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Build once; run the unit, property, doc and simulation tests, and the main process tests
    Test(test::Options),
    /// Run CI's checks: `test`, then lints, the other process tests, the clients, the console and the manual
    Ci(ci::Options),
    /// Run the long checks in the background: seed sweeps, mutants, crash tests, clusters under load, `cargo deny`
    Soak(soak::Options),
    /// Format the code, and apply clippy's fixes
    Fix,
    /// Check the architecture's invariants and the house rules
    Tidy,
    /// Check that the README's commands share one build, and that it is within xtask/budget.toml
    Budget(budget::Options),
    /// Build the documentation; a warning is an error
    Doc(doc::Options),
    /// List the public items of all crates
    Interface(interface::Options),
    /// Make the packages that users install, in target/dist
    Dist(dist::Options),
    /// Make a program outside of this checkout, and build and test it from git and from the packages
    Outside(outside::Options),
    /// Simulate clusters of the key-value store under faults
    Sim(ForwardedArgs),
    /// Run `sim` with these arguments, and list the functions of the kernel, kv and dt that no seed has run
    Reach(ForwardedArgs),
    /// Plant the bugs of xtask/mutants in a copy of the tree, and check that the simulator finds each
    Mutants(mutants::Options),
    /// Fuzz the decoders and a running node
    Fuzz(ForwardedArgs),
    /// Benchmark a cluster of real processes; docs/operating/benchmarks.md has the results
    Bench(ForwardedArgs),
    /// Count the instructions and cache misses of a get and a put on simulated nodes; needs valgrind
    Instructions,
    /// Grow and shrink a cluster of real processes under load, while nodes are killed, frozen and wiped
    Elastic(ForwardedArgs),
    /// Upgrade a cluster of an earlier revision node by node, under load
    Upgrade(ForwardedArgs),
    /// Link two clusters of real processes through a proxy that delays and cuts, under load
    Links(ForwardedArgs),
    /// Check consistent keys of real processes for linearizability, under kills, pauses and network partitions
    Linearizability(ForwardedArgs),
    /// Check what all clients see of real processes, with their retries, under pauses, kills, cut links and lost replies
    Histories(histories::Options),
    /// Run the test suites of Riak's clients for Go, Node.js and Erlang against a local cluster
    Clients(ForwardedArgs),
}

fn main() -> ExitCode {
    let Arguments { edit, task } = Arguments::parse();
    if edit {
        test_build::select_edit_profile();
    }

    xtask::exit_code(match task {
        _ if edit && !matches!(task, Task::Test(_) | Task::Sim(_) | Task::Fuzz(_)) => {
            Err(anyhow::anyhow!("--edit applies only to `test`, `sim` and `fuzz`"))
        }
        Task::Test(options) => test::run(&options),
        Task::Ci(options) => ci::run(&options),
        Task::Soak(options) => soak::run(&options),
        Task::Fix => fix::run(),
        Task::Tidy => tidy::run(),
        Task::Budget(options) => budget::run(&options),
        Task::Doc(options) => doc::run(&options),
        Task::Interface(options) => interface::run(&options),
        Task::Dist(options) => dist::run(&options),
        Task::Outside(options) => outside::run(&options),
        Task::Sim(arguments) => forward::to_sim("sim", &arguments),
        Task::Reach(arguments) => reach::run(&arguments),
        Task::Mutants(options) => mutants::run(&options),
        Task::Fuzz(arguments) => forward::to_sim("fuzz", &arguments),
        Task::Bench(arguments) => forward::to_bench("bench", &arguments),
        Task::Instructions => instructions::run(),
        Task::Elastic(arguments) => forward::to_bench("elastic", &arguments),
        Task::Upgrade(arguments) => forward::to_bench("upgrade", &arguments),
        Task::Links(arguments) => forward::to_bench("links", &arguments),
        Task::Linearizability(arguments) => forward::to_bench("linearizability", &arguments),
        Task::Histories(options) => histories::run(&options),
        Task::Clients(arguments) => forward::to_bench("clients", &arguments),
    })
}
