//! Mutation testing: shows that each checker of the simulator can fail.
//!
//! A mutant is a [`patch`] that plants one bug. The bug is active only while an environment variable names the mutant, so
//! one build of a patched [`tree`] serves all mutants, and also the control runs without a bug.
//!
//! For each mutant, up to 100 seeds run until one fails with the expected message. The same seed must pass without the
//! bug.

pub(crate) mod patch;
mod tree;

use anyhow::{Context, bail, ensure};
use clap::Args;
use patch::Mutant;
use std::{
    path::{Path, PathBuf},
    process::Command,
};
use xtask::cargo::{self, root, show, target_dir};

/// The environment variable that activates a mutant.
const VARIABLE: &str = "RONDEL_MUTANT";
/// Each mutant must be found within this many seeds.
const SEEDS_MAX: usize = 100;

/// Which mutants to run.
#[derive(Args)]
pub(crate) struct Options {
    /// The patches in xtask/mutants to run, without `.patch` [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Use this build of xtask-sim, which must include the patches
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

/// Runs the mutants, and fails unless the expected checker finds each of them.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let mutants = Mutant::read_all(&root()?)?;
    let known: Vec<&str> = mutants.iter().map(|mutant| &*mutant.name).collect();
    for name in &options.names {
        ensure!(
            known.contains(&name.as_str()),
            "there is no mutant `{name}`; there are {}",
            known.join(", ")
        );
    }

    let simulator = match &options.program {
        Some(program) => std::path::absolute(program)?,
        None => build_simulator(&mutants)?,
    };

    let mut failed = Vec::new();
    for mutant in mutants.iter().filter(|it| options.names.is_empty() || options.names.contains(&it.name)) {
        match find(mutant, |seed, is_active| simulate(&simulator, mutant, seed, is_active)) {
            Ok((seed, violation)) => println!("{}: found by seed {seed}: {violation:.200}", mutant.name),
            Err(error) => {
                println!("{}: {error:#}", mutant.name);
                failed.push(&*mutant.name);
            }
        }
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

fn build_simulator(mutants: &[Mutant]) -> anyhow::Result<PathBuf> {
    let folder = target_dir()?.join("mutants");
    let tree = tree::copy_and_patch(&root()?, &folder, mutants)?;

    // In the usual target directory, cargo would mistake the patched crates for the real ones.
    let target = folder.join("target");
    let mut build = cargo::cargo(["build", "--locked", "--package", "xtask-sim", "--target-dir"])?;
    build.arg(&target).current_dir(tree);
    cargo::run(build)?;
    Ok(target.join("debug/xtask-sim"))
}

/// Returns the first seed that fails with the mutant's message, and the line with the message.
fn find(
    mutant: &Mutant,
    simulate: impl Fn(u64, bool) -> anyhow::Result<Option<String>>,
) -> anyhow::Result<(u64, String)> {
    for seed in (mutant.first_seed..).take(SEEDS_MAX) {
        let Some(report) = simulate(seed, true)? else { continue };
        let Some(violation) = report.lines().find(|line| line.contains(&mutant.message)) else {
            println!("{}: seed {seed} fails with another message", mutant.name);
            continue;
        };

        if let Some(report) = simulate(seed, false)? {
            bail!("seed {seed} also fails without the mutant:\n{report}");
        }
        return Ok((seed, violation.trim().to_owned()));
    }
    bail!(
        "none of {SEEDS_MAX} seeds reports `{}`, although the patch breaks this rule: {}",
        mutant.message,
        mutant.rule
    )
}

/// Runs one seed, and returns its report if it fails.
fn simulate(simulator: &Path, mutant: &Mutant, seed: u64, is_active: bool) -> anyhow::Result<Option<String>> {
    let mut command = Command::new(simulator);
    command.arg("sim").args(&mutant.arguments).arg(format!("--seed={seed}")).env_remove(VARIABLE);
    // A mutant's arguments may name a schedule.
    command.current_dir(root()?);
    if is_active {
        command.env(VARIABLE, &mutant.name);
    }

    let output = command.output().with_context(|| format!("cannot start {}", simulator.display()))?;
    match output.status.code() {
        Some(0) => Ok(None),
        Some(1) => Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned())),
        _ => bail!(
            "`{}` failed ({}): {}",
            show(&command),
            output.status,
            String::from_utf8_lossy(&output.stderr)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(report: fn(u64, bool) -> Option<&'static str>) -> anyhow::Result<(u64, String)> {
        let header = "Rule: Writes last.\nArguments:\nFirst seed: 5\nMessage: is lost\n";
        let mutant = Mutant::parse("lose.patch".into(), header)?;
        find(&mutant, |seed, is_active| Ok(report(seed, is_active).map(String::from)))
    }

    #[test]
    fn only_a_failure_with_the_expected_message_finds_a_mutant() {
        let found = search(|seed, is_active| match (seed, is_active) {
            (6, true) => Some("a node panicked"),
            (4 | 7, true) => Some("3 nodes\n  write 1 is lost"),
            _ => None,
        });
        assert_eq!(found.unwrap(), (7, "write 1 is lost".to_owned()));

        let missed = search(|_, _| None).unwrap_err();
        assert!(missed.to_string().contains("none of 100 seeds"), "{missed}");
    }

    #[test]
    fn a_seed_that_fails_without_the_mutant_is_an_error() {
        let error = search(|_, _| Some("write 1 is lost")).unwrap_err();
        assert!(error.to_string().contains("seed 5 also fails without the mutant"), "{error}");
    }
}
