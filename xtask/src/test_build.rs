//! The one build that `cargo dev`, all tests and CI's simulations share.
//!
//! Cargo unifies features over the selected packages, and compiles a dependency again for each set of features. The binary's
//! feature `test-build` therefore enables all that the tests do, and [`budget`](crate::budget) checks that.

use crate::workspace::PackageTarget;
use anyhow::{Context, ensure};
use serde::Deserialize;
use std::{
    collections::BTreeSet,
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};
use xtask::cargo::{cargo, root};

const WRAPPER: &str = "RUSTC_WRAPPER";
const FEATURE: &str = "--features=rondel/test-build";

/// Packages outside the test build. CI lints them, and the soak runs their tests.
pub(crate) const BENCH_PACKAGES: [&str; 3] = ["xtask-bare", "xtask-bench", "xtask-load"];

/// How much of the test build a command needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Without the examples and the programs of earlier releases.
    FirstTier,
    All,
}

static USES_EDIT_PROFILE: AtomicBool = AtomicBool::new(false);

/// Makes every later test build of this process use the incremental profile `edit`.
pub(crate) fn select_edit_profile() {
    USES_EDIT_PROFILE.store(true, Ordering::Relaxed);
}

/// Adds the selected profile to a cargo command.
pub(crate) fn with_profile(mut command: Command) -> Command {
    if USES_EDIT_PROFILE.load(Ordering::Relaxed) {
        command.arg("--profile=edit").env_remove("CARGO_INCREMENTAL");
    }
    command
}

/// The build of `cargo dev`.
pub(crate) fn product() -> anyhow::Result<Command> {
    cargo(["build", "--locked", FEATURE])
}

/// `cargo test` for the packages of the test build.
pub(crate) fn cargo_test(scope: Scope) -> anyhow::Result<Command> {
    workspace_command("test", scope)
}

/// `cargo test` for some packages. It shares the test build if the binary's package is among them.
pub(crate) fn cargo_test_of<'a>(packages: impl IntoIterator<Item = &'a str>) -> anyhow::Result<Command> {
    let mut command = shared_command("test")?;
    command.args(packages.into_iter().map(|package| format!("--package={package}")));
    Ok(command)
}

/// `cargo build` for the packages of the test build. With an example among its targets, it has the tests' features.
pub(crate) fn cargo_build() -> anyhow::Result<Command> {
    workspace_command("build", Scope::FirstTier)
}

fn workspace_command(subcommand: &str, scope: Scope) -> anyhow::Result<Command> {
    let mut command = shared_command(subcommand)?;
    command.arg("--workspace").args(BENCH_PACKAGES.iter().flat_map(|package| ["--exclude", package]));
    command.args((scope == Scope::FirstTier).then_some("--exclude=xtask-released*"));
    Ok(command)
}

fn shared_command(subcommand: &str) -> anyhow::Result<Command> {
    let mut command = with_profile(cargo([subcommand, "--locked", FEATURE])?);

    // Cargo's fingerprints ignore the wrapper, so `cargo dev` shares this build.
    if env::var_os(WRAPPER).is_none() {
        command.env(WRAPPER, root()?.join("xtask/rustc-wrapper.sh"));
    }
    Ok(command)
}

/// The command that builds every test, and the programs that tests start.
pub(crate) fn command(scope: Scope) -> anyhow::Result<Command> {
    let mut command = cargo_test(scope)?;
    command.arg("--no-run").args((scope == Scope::FirstTier).then_some("--tests"));
    Ok(command)
}

/// The libraries and executables that a cargo command has built.
pub(crate) struct Artifacts(Vec<Artifact>);

/// A part of cargo's `compiler-artifact` message.
#[derive(Deserialize)]
struct Artifact {
    target: PackageTarget,
    profile: Profile,
    package_id: String,
    filenames: Vec<PathBuf>,
    executable: Option<PathBuf>,
}

impl Artifact {
    fn tests_a_program(&self) -> bool {
        // The tests of the development tools need git and Linux's utilities, which the README does not ask for.
        let tests_a_tool = self.target.flag() == "--bin=xtask";
        tests_a_tool || self.target.name == "processes" || self.package_id.contains("#xtask-released")
    }
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

impl Artifacts {
    /// Runs `build`, which is quick if nothing has changed, and collects what cargo reports.
    pub(crate) fn of(mut build: Command) -> anyhow::Result<Self> {
        let output = build.arg("--message-format=json-render-diagnostics").output();
        let output = output.context("cannot start cargo")?;
        ensure!(output.status.success(), "the build failed:\n{}", String::from_utf8_lossy(&output.stderr));
        Ok(Self::parse(&String::from_utf8_lossy(&output.stdout)))
    }

    fn parse(messages: &str) -> Self {
        Self(messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
    }

    /// The path of a binary target.
    pub(crate) fn program(&self, name: &str) -> anyhow::Result<&Path> {
        self.find(name, false)
    }

    /// The path of a test executable.
    pub(crate) fn test(&self, name: &str) -> anyhow::Result<&Path> {
        self.find(name, true)
    }

    /// The crates of this build that `other` does not use. A file's name has a hash of its features and dependencies.
    pub(crate) fn absent_from(&self, other: &Self) -> Vec<&str> {
        let files: BTreeSet<&PathBuf> = other.0.iter().flat_map(|built| &built.filenames).collect();
        let absent = self.0.iter().filter(|built| !built.filenames.iter().any(|file| files.contains(file)));
        absent.map(|built| &*built.target.name).collect()
    }

    pub(crate) fn package_count(&self) -> usize {
        self.0.iter().map(|built| &built.package_id).collect::<BTreeSet<_>>().len()
    }

    pub(crate) fn test_count(&self) -> usize {
        self.0.iter().filter(|built| built.profile.test).count()
    }

    /// The flags with which `cargo test` selects the tests of examples, released programs and development tools.
    pub(crate) fn program_tests(&self) -> Vec<String> {
        self.test_flags(Artifact::tests_a_program)
    }

    /// The flags with which `cargo test` selects the other tests, except for the integration test `excluded`.
    pub(crate) fn first_tier_tests_except(&self, excluded: &str) -> Vec<String> {
        self.test_flags(|built| !built.tests_a_program() && built.target.name != excluded)
    }

    fn test_flags(&self, is_selected: impl Fn(&Artifact) -> bool) -> Vec<String> {
        let targets =
            self.0.iter().filter(|built| built.profile.test && is_selected(built)).map(|built| &built.target);
        let mut flags: Vec<String> = targets.map(PackageTarget::flag).collect();
        flags.sort();
        flags.dedup();
        flags
    }

    fn find(&self, name: &str, is_test: bool) -> anyhow::Result<&Path> {
        let mut found =
            self.0.iter().filter(|built| built.target.name == name && built.profile.test == is_test);
        found
            .find_map(|built| built.executable.as_deref())
            .with_context(|| format!("cargo has not built `{name}`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn artifacts(built: &[(&str, &str, bool)]) -> Artifacts {
        let message = |(name, kind, test): &(&str, &str, bool)| {
            let target = serde_json::json!({ "name": name, "kind": [kind] });
            let file = format!("/{name}-{test}");
            let message = serde_json::json!({
                "target": target,
                "profile": { "test": test },
                "package_id": name,
                "filenames": [file],
                "executable": (*test || *kind != "lib").then_some(&file),
            });
            message.to_string()
        };
        let lines = built.iter().map(message).chain([r#"{"reason":"build-finished"}"#.into()]);
        Artifacts::parse(&lines.collect::<Vec<_>>().join("\n"))
    }

    #[test]
    fn a_program_is_told_apart_from_its_unit_tests() {
        let built = artifacts(&[("sim", "bin", true), ("sim", "bin", false), ("a", "lib", false)]);
        assert_eq!(built.program("sim").unwrap(), Path::new("/sim-false"));
        assert_eq!(built.test("sim").unwrap(), Path::new("/sim-true"));
        assert!(built.program("a").unwrap_err().to_string().contains("`a`"));
    }

    #[test]
    fn every_test_executable_but_the_excluded_one_is_selected() {
        let built = artifacts(&[
            ("core", "lib", true),
            ("macros", "proc-macro", true),
            ("rondel", "bin", true),
            ("cluster", "test", true),
            ("cluster", "test", true),
            ("acceptance", "test", true),
            ("processes", "test", true),
            ("chat", "example", true),
            ("count", "example", false),
        ]);
        let expected = ["--bin=rondel", "--example=chat", "--lib", "--test=cluster"];
        assert_eq!(built.first_tier_tests_except("acceptance"), expected);
        assert_eq!(built.program_tests(), ["--test=processes"]);
    }

    #[test]
    fn a_library_that_is_compiled_into_another_file_is_found() {
        let libraries = [("core", "lib", false), ("kv", "lib", false)];
        let mut tests = artifacts(&libraries);
        tests.0[1].filenames = vec!["/kv-with-other-features".into()];
        assert_eq!(artifacts(&libraries).absent_from(&tests), ["kv"]);
    }
}
