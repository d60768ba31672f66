//! The README's test command: one build, the tests that need no cluster of real processes, and the main ones that do.

use crate::{
    ci,
    runner::{Step, TestCount},
    seeds::{self, Kind},
    slow_tests,
    test_build::{self, Artifacts, Scope},
};
use clap::Args;
use std::process::Command;
use xtask::cargo::{cargo, root, run as run_cargo};

/// The integration test of `cli` that runs the binary as users do.
pub(crate) const PROCESS_TESTS: &str = "acceptance";

/// The test binary of the scripted simulations that need only core.
pub(crate) const CORE_SCENARIOS: &str = "core_scenarios";

/// A test binary that only computes, and has slow tests.
pub(crate) struct SimulatedTests {
    pub(crate) name: &'static str,
    /// The end of its steps' names.
    pub(crate) step: &'static str,
    pub(crate) folder: &'static str,
}

pub(crate) const SIMULATED_TESTS: [SimulatedTests; 3] = [
    SimulatedTests { name: "rondel_store", step: "store", folder: "core/store" },
    SimulatedTests { name: CORE_SCENARIOS, step: "core", folder: "xtask/core-scenarios" },
    SimulatedTests { name: "scenarios", step: "scenarios", folder: "xtask/scenarios" },
];

/// Process tests mostly wait, so more of them run at once than there are cores.
const PROCESS_TEST_THREADS: usize = 4;

/// The process tests of this tier: one for each main feature, and none that needs another program.
pub(crate) const MAIN_PROCESS_TESTS: [&str; 10] = [
    "backup::a_copy_taken_while_a_node_fails_brings_a_cluster_back",
    "cluster::a_new_cluster_stores_reads_lists_and_deletes_at_any_node",
    "data_types::a_data_type_is_the_same_over_both_interfaces",
    "durability::an_import_goes_on_while_a_node_is_killed_and_the_node_gets_all_of_it_when_it_returns",
    "durability::what_was_acknowledged_before_all_nodes_died_at_once_is_there_after_it",
    "http::an_object_is_the_same_over_both_interfaces",
    "links::linked_clusters_become_equal_and_stay_so",
    "logins::programs_with_their_grants_notice_nothing_when_security_is_turned_on_and_closed",
    "members::a_node_is_added_and_another_leaves_and_every_record_stays",
    "released::a_cluster_of_1249768_opens_with_the_data_of_every_service",
];

/// Seeds that this tier simulates.
pub(crate) const SEEDS: u64 = 4;

/// What to test.
#[derive(Args)]
pub(crate) struct Options {
    /// Run `cargo test` with these arguments instead: a filter, `-p PACKAGE`, `-- --nocapture`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

/// Runs the tier, or the tests that the arguments select.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    if options.rest.is_empty() {
        return ci::run_stages(Scope::FirstTier, &[steps], &ci::Options::default());
    }
    let mut command = if options.names_a_package() {
        test_build::with_profile(cargo(["test", "--locked"])?)
    } else {
        test_build::cargo_test(Scope::All)?
    };
    command.args(&options.rest);
    run_cargo(command)
}

/// The steps of this tier that follow the build.
pub(crate) fn steps(built: &Artifacts) -> anyhow::Result<Vec<Step>> {
    let mut unit = test_build::cargo_test(Scope::FirstTier)?;
    unit.arg("--no-fail-fast").args(built.first_tier_tests_except(PROCESS_TESTS));
    unit.arg("--").args(slow_tests::skip_arguments());
    let mut doc = test_build::cargo_test(Scope::FirstTier)?;
    doc.args(["--no-fail-fast", "--doc"]);
    let mut processes = process_tests(built)?;
    processes.args(MAIN_PROCESS_TESTS);
    let first = seeds::first()?;
    Ok(vec![
        Step::new("tests", unit).expecting(TestCount::AtLeastOne),
        Step::new("doctests", doc).expecting(TestCount::AtLeastOne),
        Step::new("main-processes", processes).expecting(TestCount::Exactly(MAIN_PROCESS_TESTS.len())),
        simulation("first-seeds", built, Kind::Single.sweep(first..first + SEEDS))?,
    ])
}

/// The command that runs the process tests whose full names follow as arguments.
///
/// It bypasses cargo, which would wait for the lock on the build folder while clippy runs in the background.
pub(crate) fn process_tests(built: &Artifacts) -> anyhow::Result<Command> {
    let mut command = Command::new(built.test(PROCESS_TESTS)?);
    command.arg(format!("--test-threads={PROCESS_TEST_THREADS}")).arg("--exact");
    command.current_dir(root()?.join("cli"));
    Ok(command)
}

/// A background step that runs the simulator of the test build.
pub(crate) fn simulation(name: &str, built: &Artifacts, arguments: Vec<String>) -> anyhow::Result<Step> {
    let mut command = Command::new(built.program("xtask-sim")?);
    command.args(arguments);
    Ok(Step::new(name, command).in_background())
}

impl Options {
    fn names_a_package(&self) -> bool {
        self.rest
            .iter()
            .take_while(|word| *word != "--")
            .any(|word| word.starts_with("-p") || word.starts_with("--package"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(words: &[&str]) -> Options {
        Options { rest: words.iter().map(ToString::to_string).collect() }
    }

    #[test]
    fn a_named_package_narrows_the_run() {
        assert!(options(&["-p", "rondel-core"]).names_a_package());
        assert!(options(&["--package=rondel"]).names_a_package());
    }

    #[test]
    fn a_filter_or_a_word_for_the_test_binary_does_not_narrow_the_run() {
        assert!(!options(&["ring::"]).names_a_package());
        assert!(!options(&["--", "-p"]).names_a_package());
    }
}
