//! The steps of the soak, those first that find the most faults.

use crate::{
    forward::{bench_command, own_command},
    runner::{Step, TestCount},
    seeds::{self, Kind},
    test_build::{self, BENCH_PACKAGES},
};
use std::{path::PathBuf, process::Command};
use xtask::cargo::{cargo, root, target_dir};

/// How far CI's first seed advances after a clean soak. It exceeds every sweep, so no soak repeats a seed of another.
const SEED_STRIDE: u64 = 10_000;

/// The sweeps, each as its kind, its number of seeds, and the seeds of one step. A step takes a few minutes.
const SWEEPS: [(Kind, u64, u64); 7] = [
    (Kind::Combined, 5_000, 100),
    (Kind::Single, 1_000, 100),
    (Kind::Pairs, 408, 68),
    (Kind::Links, 100, 20),
    (Kind::Strong, 500, 100),
    (Kind::Vnodes, 300, 100),
    (Kind::Automation, 300, 100),
];

/// The scripts with oracles of their own, which only one combined seed in a hundred draws. Each group gets a sweep.
const SCRIPTS: [&str; 4] = ["cuts,wrong-clocks", "starve,folding", "failover,rewind-all", "flood"];
const SCRIPT_SEEDS: u64 = 50;

/// The release from which a cluster is upgraded.
const PREVIOUS_RELEASE: &str = "0e67a07";

const MINIMUM_RUST: &str = env!("CARGO_PKG_RUST_VERSION");

/// The tests in network namespaces that CI does not run, besides the rolling upgrade.
const NETNS_TESTS: [&str; 7] =
    ["one-direction", "one-port", "stale-nat", "bulk-network", "loss", "small-mtu", "starvation"];

/// Seeds of the simulated rolling upgrade of an application's schema.
const SCHEMA_UPGRADE_SEEDS: &str = "200";

/// What the steps take from the run.
#[derive(Default)]
pub(super) struct StepSettings {
    /// The folder for the fault schedules of failed seeds.
    pub(super) schedules: PathBuf,
    pub(super) is_online: bool,
}

/// Every step, in the order of a run.
pub(super) fn all(settings: &StepSettings) -> anyhow::Result<Vec<Step>> {
    let seeds = seed_steps(settings)?.into_iter().map(Step::in_background);
    let computing = computing_steps(settings)?.into_iter().map(Step::in_background);
    Ok(seeds.chain(cluster_steps()?).chain(computing).collect())
}

pub(super) fn names() -> anyhow::Result<Vec<String>> {
    Ok(all(&StepSettings::default())?.iter().map(|step| step.name().to_owned()).collect())
}

/// The names of the steps that need more than the package registries on this machine.
pub(super) fn needing_the_internet() -> Vec<&'static str> {
    let probe = Command::new("rustup").args(["run", MINIMUM_RUST, "rustc", "--version"]).output();
    let has_minimum_rust = probe.is_ok_and(|output| output.status.success());

    let mut names = vec!["deny-advisories"];
    names.extend((!has_minimum_rust).then_some("minimum-rust"));
    names
}

/// The first seed of each sweep. It follows the seeds of the last clean soak, among which CI has its own.
pub(super) fn first_seed() -> anyhow::Result<u64> {
    Ok(seeds::first()? + SEED_STRIDE)
}

/// The steps whose results do not depend on real time, so that they can run at the lowest priority.
fn computing_steps(settings: &StepSettings) -> anyhow::Result<Vec<Step>> {
    let mut bench_tests = cargo(["test", "--locked", "--no-fail-fast"])?;
    bench_tests.args(BENCH_PACKAGES.iter().flat_map(|package| ["--package", package]));
    let mut schema_upgrades = tests(&["--test=core_scenarios", "upgrades::rolls::"])?;
    schema_upgrades.env("ROLLS", SCHEMA_UPGRADE_SEEDS);
    let starved_nodes = tests(&["--test=core_scenarios", "--", "--ignored", "--nocapture", "overload::"])?;

    Ok(vec![
        Step::new("deny", deny(&["bans", "licenses", "sources"])?),
        Step::new("deny-advisories", deny(&["advisories"])?),
        Step::new("bench-tests", bench_tests).expecting(TestCount::AtLeastOne),
        Step::new("models-clippy", models("clippy", &["--all-targets", "--", "--deny=warnings"])?),
        Step::new("models", models("test", &["--lib"])?).expecting(TestCount::AtLeastOne),
        Step::new("crashes-simulated", tests(&["--lib", "--", "--ignored", "::many_crashes_"])?)
            .expecting(TestCount::Exactly(2)),
        Step::new("crashes-real", tests(&["--test=killed", "--", "--ignored", "what_a_process_killed"])?)
            .expecting(TestCount::Exactly(1)),
        Step::new("schema-upgrades", schema_upgrades).expecting(TestCount::AtLeastOne),
        Step::new("ageing", tests(&["--test=scenarios", "--", "--ignored", "--nocapture", "age::years::"])?)
            .expecting(TestCount::Exactly(1)),
        Step::new("starved-nodes", starved_nodes).expecting(TestCount::Exactly(1)),
        Step::new("minimum-rust", check_with_minimum_rust(settings)?),
        Step::new("mutants", own_command("mutants")?),
    ])
}

/// The sweeps of the simulator. They run at the lowest priority too.
fn seed_steps(settings: &StepSettings) -> anyhow::Result<Vec<Step>> {
    let first_seed = first_seed()?;
    let mut steps = Vec::new();
    for scripts in SCRIPTS {
        let mut sweep = optimized_sim(&Kind::Combined.sweep(first_seed..first_seed + SCRIPT_SEEDS))?;
        sweep.args(["--actions", scripts, "--keep"]).arg(&settings.schedules);
        steps.push(Step::new(format!("seeds-script-{}", scripts.replace(',', "-")), sweep));
    }
    for (kind, seeds, per_step) in SWEEPS {
        for start in (0..seeds / per_step).map(|index| first_seed + index * per_step) {
            let mut sweep = optimized_sim(&kind.sweep(start..start + per_step))?;
            sweep.arg("--keep").arg(&settings.schedules);
            steps.push(Step::new(format!("seeds-{}-{start}", kind.name()), sweep));
        }
    }
    Ok(steps)
}

/// The steps with real clusters. Starved nodes would fail requests, so only their builds have a low priority.
fn cluster_steps() -> anyhow::Result<Vec<Step>> {
    let mut upgrade = bench_command("upgrade")?;
    upgrade.args(["--from", PREVIOUS_RELEASE]);
    let mut transactions = bench_command("linearizability")?;
    transactions.arg("--transactions");
    let mut entities = cargo(["run", "--locked", "--package=xtask-bench", "--example=entities"])?;
    entities.arg("soak");
    let mut histories = own_command("histories")?;
    histories.arg("--seconds=1800");

    let step = |name: &str, mut command: Command| {
        command.env("RUSTC_WRAPPER", "nice");
        Step::new(name, command)
    };
    let mut steps = vec![
        step("histories", histories),
        step("upgrade", upgrade),
        // The step before has built the earlier release.
        step("upgrade-cut-link", netns(&["upgrade", "--from", PREVIOUS_RELEASE])?),
        step("elastic", bench_command("elastic")?),
        step("linearizability", bench_command("linearizability")?),
        step("transactions", transactions),
        step("entities", entities),
        step("links", bench_command("links")?),
        step("outside", own_command("outside")?),
    ];
    for test in NETNS_TESTS {
        steps.push(step(&format!("netns-{test}"), netns(&[test])?));
    }
    Ok(steps)
}

/// `cargo check` with the workspace's `rust-version`. Unlike `cargo +VERSION`, `rustup run` downloads only on request.
fn check_with_minimum_rust(settings: &StepSettings) -> anyhow::Result<Command> {
    let mut command = Command::new("rustup");
    command.arg("run").args(settings.is_online.then_some("--install")).arg(MINIMUM_RUST);
    command.args(["cargo", "check", "--locked", "--workspace", "--all-targets"]).current_dir(root()?);
    Ok(command)
}

fn deny(checks: &[&str]) -> anyhow::Result<Command> {
    let mut command = Command::new(root()?.join("xtask/deny-check"));
    command.args(checks);
    Ok(command)
}

fn tests(arguments: &[&str]) -> anyhow::Result<Command> {
    let mut command = test_build::cargo_test(test_build::Scope::FirstTier)?;
    command.args(arguments);
    Ok(command)
}

/// Runs a cargo command on the protocol models, which are a workspace of their own.
fn models(subcommand: &str, arguments: &[&str]) -> anyhow::Result<Command> {
    let mut command = cargo([subcommand, "--locked", "--manifest-path=xtask/models/Cargo.toml"])?;
    command.env("CARGO_TARGET_DIR", target_dir()?.join("models")).args(arguments);
    Ok(command)
}

fn netns(arguments: &[&str]) -> anyhow::Result<Command> {
    let mut command = Command::new(root()?.join("xtask/netns/check"));
    command.arg("--release").args(arguments);
    Ok(command)
}

/// The simulator in the profile `sim`, whose build pays off over a thousand seeds.
fn optimized_sim(arguments: &[String]) -> anyhow::Result<Command> {
    let mut command = cargo(["run", "--locked", "--profile", "sim", "--package", "xtask-sim", "--"])?;
    command.args(arguments);
    Ok(command)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn steps_have_distinct_names_and_cover_every_seed() {
        let names = names().unwrap();
        assert_eq!(names.iter().collect::<BTreeSet<_>>().len(), names.len());
        assert!(SWEEPS.iter().all(|(_, seeds, per_step)| seeds % per_step == 0 && *seeds <= SEED_STRIDE));
    }
}
