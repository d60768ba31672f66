//! Process helpers that the development tasks and the tests of real processes share.

#![forbid(unsafe_code)]
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool")]

pub mod cargo;
pub mod ends;
pub mod ports;
pub mod process;

use std::process::ExitCode;

/// Prints a task's error, if there is one, and returns the exit code for it.
pub fn exit_code(outcome: anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
