//! Seeded checks that link the product's crates: `cargo xtask sim` and `cargo xtask fuzz`.

#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, reason = "a command-line tool")]

mod fuzz;
mod sim;

use clap::Parser;
use std::process::ExitCode;

/// The allocator of the release binary. Simulations allocate so often that the system's makes them much slower.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(bin_name = "cargo xtask", disable_help_subcommand = true)]
enum Task {
    /// Simulate clusters of the key-value store under faults
    Sim(Box<sim::Options>),
    /// Fuzz the decoders and a running node
    Fuzz(fuzz::Options),
}

fn main() -> ExitCode {
    xtask::exit_code(match Task::parse() {
        Task::Sim(options) => sim::run(&options),
        Task::Fuzz(options) => fuzz::run(&options),
    })
}
