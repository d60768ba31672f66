//! Counts the instructions and the simulated cache misses of gets and puts, with callgrind.
//!
//! The counts do not depend on the machine's load, so they show a gain of one percent, which timing can't.
//!
//! Three simulated nodes serve overwrites and gets of 1 KiB, on 64 connections and on one. The profile `counted`
//! optimises only the request path, and builds incrementally.

use anyhow::{Context, ensure};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};
use xtask::cargo::{cargo, show, target_dir};

/// The benchmark calls this function after each phase.
const END_OF_PHASE: &str = "request_path::end_phase";
/// Size, ways and line size of each cache. Without them, callgrind would simulate the caches of this machine.
const CACHES: [&str; 3] = ["--I1=32768,8,64", "--D1=32768,8,64", "--LL=2097152,16,64"];
/// The columns of the report, each with the events of callgrind that it adds up.
const COLUMNS: [(&str, &[&str]); 4] = [
    ("instructions", &["Ir"]),
    ("code misses", &["I1mr"]),
    ("data misses", &["D1mr", "D1mw"]),
    ("last-level misses", &["ILmr", "DLmr", "DLmw"]),
];

pub(crate) fn run() -> anyhow::Result<()> {
    let has_valgrind = Command::new("valgrind").arg("--version").output().is_ok();
    ensure!(has_valgrind, "`valgrind` can't be run: install it with `apt install valgrind`");

    let benchmark = build()?;
    let profiles = target_dir()?.join("instructions");
    fs::create_dir_all(&profiles).with_context(|| format!("cannot make {}", profiles.display()))?;
    let phases = measure(&benchmark, &profiles)?;

    let headings: String = COLUMNS.iter().map(|(heading, _)| format!("{heading:>19}")).collect();
    println!("\n{:<22}{headings}  profile", "per request");
    for (line, number) in phases.lines().zip(1..) {
        let (requests, name) = line.split_once(' ').with_context(|| format!("`{line}` names no phase"))?;
        let requests: u64 =
            requests.parse().with_context(|| format!("`{line}` has no number of requests"))?;
        if requests == 0 {
            continue;
        }

        let path = profiles.join(format!("callgrind.out.{number}"));
        let profile = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let mut row = format!("{name:<22}");
        for (_, events) in COLUMNS {
            row += &format!("{:>19}", total(&profile, events)? / requests);
        }
        println!("{row}  {}", path.display());
    }
    Ok(())
}

/// Builds the benchmark, and returns its path.
fn build() -> anyhow::Result<PathBuf> {
    let mut build = cargo(["build", "--profile", "counted", "--locked", "--package", "xtask-scenarios"])?;
    build.args(["--bench", "request_path", "--message-format", "json-render-diagnostics"]);
    let messages = output_of(build)?;

    let mut messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let executable = messages.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    executable.context("cargo has named no executable")
}

/// Runs the benchmark, which leaves a profile of each phase in the directory `profiles`. Returns its list of phases.
fn measure(benchmark: &Path, profiles: &Path) -> anyhow::Result<String> {
    let mut callgrind = Command::new("valgrind");
    callgrind.args(["--quiet", "--tool=callgrind", "--instr-atstart=no", "--cache-sim=yes"]).args(CACHES);
    callgrind.args([&format!("--dump-before={END_OF_PHASE}"), "--callgrind-out-file=callgrind.out"]);
    callgrind.arg(benchmark).current_dir(profiles);
    output_of(callgrind)
}

fn output_of(mut command: Command) -> anyhow::Result<String> {
    let shown = show(&command);
    println!("\n$ {shown}");
    let output =
        command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot start `{shown}`"))?;
    ensure!(output.status.success(), "`{shown}` failed ({})", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the sum of these events in a profile of callgrind.
fn total(profile: &str, events: &[&str]) -> anyhow::Result<u64> {
    let field = |label: &str| {
        let field = profile.lines().find_map(|line| line.strip_prefix(label));
        field.with_context(|| format!("the profile has no line `{label}`"))
    };
    let names: Vec<&str> = field("events:")?.split_whitespace().collect();
    let totals: Vec<&str> = field("totals:")?.split_whitespace().collect();

    let mut sum = 0;
    for event in events {
        let column = names.iter().position(|name| name == event);
        let column = column.with_context(|| format!("the profile has no event {event}"))?;
        // Callgrind omits the zeros at the end of a line.
        sum += totals.get(column).map_or(Ok(0), |total| total.parse::<u64>())?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROFILE: &str =
        "events: Ir D1mr D1mw DLmw\nsummary: 1 1 1\nfn=(1) main\n0 7 2\n\ntotals: 900 20 3\n";

    #[test]
    fn events_are_added_up_by_name() {
        assert_eq!(total(PROFILE, &["Ir"]).unwrap(), 900);
        assert_eq!(total(PROFILE, &["D1mw", "D1mr", "DLmw"]).unwrap(), 23);
    }

    #[test]
    fn an_event_that_was_not_recorded_is_an_error() {
        let error = total(PROFILE, &["I1mr"]).unwrap_err();
        assert!(error.to_string().contains("I1mr"), "{error}");
    }
}
