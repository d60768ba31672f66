//! The `rondel` binary: a server node, a local cluster, a client and a benchmark.
//!
//! It is the only part of the project that prints, reads the environment or ends the process. The
//! exit code is 0 if all went well; [`failure::Kind`] has the others.

#![deny(unsafe_code)]

mod admin_client;
mod args;
mod cluster_file;
mod commands;
mod config;
mod credentials;
mod examples;
mod failure;
#[cfg(all(target_os = "linux", target_env = "gnu", not(target_feature = "crt-static")))]
mod glibc;
mod guesses;
mod help;
mod input;
mod irreversible;
mod leading_flags;
mod lines;
mod logging;
mod member_faults;
mod memory;
mod output;
mod profiles;
#[cfg(test)]
mod reference;
mod reports;
mod rt;
mod script_worker;
mod targets;
mod width;

use args::format_of;
use commands::lock::watchdog;
use failure::{ChildExit, Kind, kind};
use output::Output;
use std::{env, io, process::ExitCode};

fn main() -> ExitCode {
    let words = env::args_os().collect::<Vec<_>>();
    if words.get(1).is_some_and(|word| word == script_worker::ARGUMENT) {
        // A worker always ends with an error: its node has closed the pipe.
        let _ = script_worker::run();
        return ExitCode::FAILURE;
    }
    if words.get(1).is_some_and(|word| word == watchdog::ARGUMENT) {
        return watchdog::run().map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let arguments = match args::parse(&words) {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => {
            Output::new(format_of(&words)).usage_error(&error, guesses::advice(&words, &error).as_deref());
            return ExitCode::from(Kind::Usage.exit_code());
        }
        // Help and version output count as success, even if standard output is closed.
        Err(help) => {
            let _ = help.print();
            if let Some(warning) = guesses::of_short_help(&words) {
                Output::new(format_of(&words)).warn(warning);
            }
            return ExitCode::SUCCESS;
        }
    };
    arguments.effect.declare();
    let output = Output::new(arguments.format).with_consent(arguments.yes);
    let outcome = commands::run(arguments.command, output);
    // A blocked standard error must not keep a node's process alive.
    let can_report = rondel_app::log_queue::flush();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => match error.downcast_ref() {
            Some(ChildExit(code)) => ExitCode::from(*code),
            None => {
                let error = member_faults::explain(error);
                let error = commands::standard_types::explain(error, arguments.bucket_type.as_deref());
                if can_report {
                    output.error(&error);
                }
                ExitCode::from(kind(&error).exit_code())
            }
        },
    }
}

/// Whether the error is a broken pipe, as when the output goes to `head`.
fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    kind == Some(io::ErrorKind::BrokenPipe)
}
