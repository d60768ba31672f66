//! The steps of the soak, quick ones first.

use crate::{
    forward::{bench_command, own_command},
    runner::{Step, TestCount},
    seeds::{Kind, SCHEDULES},
    test_build::{self, BENCH_PACKAGES},
};
use std::process::Command;
use xtask::cargo::{cargo, root, target_dir};

/// Single seeds of one soak. A clean soak advances CI's first seed by as many.
pub(super) const SINGLE_SEEDS: u64 = 1_000;

/// The sweeps, each as its kind, its number of seeds, and the seeds of one step. A step takes a few minutes.
const SWEEPS: [(Kind, u64, u64); 7] = [
    (Kind::Single, SINGLE_SEEDS, 100),
    (Kind::Pairs, 408, 68),
    (Kind::Links, 100, 20),
    (Kind::Combined, 300, 50),
    (Kind::Strong, 500, 100),
    (Kind::Vnodes, 300, 100),
    (Kind::Automation, 300, 100),
];

/// The release from which a cluster is upgraded.
const PREVIOUS_RELEASE: &str = "0e67a07";

/// The tests in network namespaces that CI does not run, besides the rolling upgrade.
const NETNS_TESTS: [&str; 7] =
    ["one-direction", "one-port", "stale-nat", "bulk-network", "loss", "small-mtu", "starvation"];

/// Seeds of the simulated rolling upgrade of an application's schema.
const SCHEMA_UPGRADE_SEEDS: &str = "200";

/// Every step. The sweeps begin at `first_seed`.
pub(super) fn all(first_seed: u64) -> anyhow::Result<Vec<Step>> {
    let mut bench_tests = cargo(["test", "--locked", "--no-fail-fast"])?;
    bench_tests.args(BENCH_PACKAGES.iter().flat_map(|package| ["--package", package]));
    let mut schema_upgrades = tests(&["--test=scenarios", "upgrades::rolls::"])?;
    schema_upgrades.env("ROLLS", SCHEMA_UPGRADE_SEEDS);
    let mut steps = vec![
        Step::new("deny", cargo(["deny", "--locked", "check", "bans", "licenses", "sources"])?),
        Step::new("deny-advisories", cargo(["deny", "--locked", "check", "advisories"])?),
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
        Step::new(
            "starved-nodes",
            tests(&["--test=scenarios", "--", "--ignored", "--nocapture", "overload::"])?,
        )
        .expecting(TestCount::Exactly(1)),
        Step::new("minimum-rust", check_with_minimum_rust()?),
        Step::new("mutants", own_command("mutants")?),
    ];
    for (kind, seeds, per_step) in SWEEPS {
        for start in (0..seeds / per_step).map(|index| first_seed + index * per_step) {
            let mut sweep = optimized_sim(&kind.sweep(start..start + per_step))?;
            sweep.arg(format!("--keep={SCHEDULES}"));
            steps.push(Step::new(format!("seeds-{}-{start}", kind.name()), sweep));
        }
    }
    for test in NETNS_TESTS {
        steps.push(Step::new(format!("netns-{test}"), netns(&[test])?));
    }
    let mut upgrade = bench_command("upgrade")?;
    upgrade.args(["--from", PREVIOUS_RELEASE]);
    let mut transactions = bench_command("linearizability")?;
    transactions.arg("--transactions");
    let mut entities = cargo(["run", "--locked", "--package=xtask-bench", "--example=entities"])?;
    entities.arg("soak");
    let mut histories = own_command("histories")?;
    histories.arg("--seconds=1800");
    steps.extend([
        Step::new("outside", own_command("outside")?),
        Step::new("elastic", bench_command("elastic")?),
        Step::new("upgrade", upgrade),
        // The step before has built the earlier release.
        Step::new("upgrade-cut-link", netns(&["upgrade", "--from", PREVIOUS_RELEASE])?),
        Step::new("linearizability", bench_command("linearizability")?),
        Step::new("transactions", transactions),
        Step::new("entities", entities),
        Step::new("histories", histories),
        Step::new("links", bench_command("links")?),
    ]);
    Ok(steps)
}

/// `cargo +VERSION check` for the workspace's `rust-version`. Unlike `cargo +VERSION`, `rustup run` never downloads a
/// missing toolchain, and says that it is not installed.
fn check_with_minimum_rust() -> anyhow::Result<Command> {
    let mut command = Command::new("rustup");
    command.args([
        "run",
        env!("CARGO_PKG_RUST_VERSION"),
        "cargo",
        "check",
        "--locked",
        "--workspace",
        "--all-targets",
    ]);
    command.current_dir(root()?);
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
        let steps = all(1_000).unwrap();
        assert_eq!(steps.iter().map(Step::name).collect::<BTreeSet<_>>().len(), steps.len());
        assert!(SWEEPS.iter().all(|(_, seeds, per_step)| seeds % per_step == 0));
    }
}
