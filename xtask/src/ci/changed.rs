//! `cargo xtask ci --changed`: the checks that a change can affect, with those first that need the least compiling.

use super::{
    STAGES, STEP_TIMEOUT, conclude,
    impact::{BINARY_PACKAGE, ChangeImpact},
};
use crate::{
    git::git,
    runner::{Runner, Step},
    slow_tests,
    test::{CORE_SCENARIOS, PROCESS_TESTS},
    test_build::{self, Artifacts, BENCH_PACKAGES, Scope},
    workspace::{self, PackageTarget, WorkspacePackage},
};
use std::{collections::BTreeSet, fs, path::Path};
use xtask::cargo::root;

/// The steps of CI that test all packages. This command replaces them with steps for the affected packages.
const REPLACED_STEPS: [&str; 3] = ["tests", "doctests", "programs"];

/// The first step. It ends with the first executable that fails.
const NEAREST_TESTS: &str = "nearest-tests";

/// Checks the difference between the working tree and its last commit in common with `base`.
pub(super) fn run(base: &str, skipped: &[String]) -> anyhow::Result<()> {
    let root = root()?;
    let files = changed_files(&root, base)?;
    if files.is_empty() {
        println!("no file differs from {base}; `--changed {base}~` also checks its last commit");
        return Ok(());
    }

    let packages = workspace::packages()?;
    let impact = ChangeImpact::of(files, &packages, &rust_sources(&root)?);
    let is_tested = |package: &&WorkspacePackage| {
        impact.affects_tests_of(&package.name) && !BENCH_PACKAGES.contains(&package.name.as_str())
    };
    let tested: Vec<&WorkspacePackage> = packages.iter().filter(is_tested).collect();
    let is_nearest = |package: &WorkspacePackage, target: &PackageTarget| {
        target.name == CORE_SCENARIOS || (impact.edits(&package.name) && target.flag() == "--lib")
    };

    // A fault that these tests find should not wait for the build of everything above them.
    let mut runner = Runner::new()?;
    let nearest = test_step(NEAREST_TESTS, &tested, is_nearest)?;
    if !runner.stage(Vec::from_iter(nearest), STEP_TIMEOUT)? {
        return conclude(&mut runner);
    }
    if !runner.stage(vec![Step::new("build", test_build::command(Scope::All)?)], STEP_TIMEOUT)? {
        return conclude(&mut runner);
    }

    let is_remaining = |package: &WorkspacePackage, target: &PackageTarget| {
        !is_nearest(package, target) && target.name != PROCESS_TESTS
    };
    let remaining = test_step("tests", &tested, is_remaining)?;
    let mut stages: Vec<Vec<Step>> = vec![remaining.into_iter().chain(doctest_step(&tested)?).collect()];

    let built = Artifacts::of(test_build::command(Scope::All)?)?;
    for stage in STAGES {
        let mut steps = stage(&built)?;
        steps.retain(|step| !REPLACED_STEPS.contains(&step.name()) && impact.affects_step(step.name()));
        stages.push(steps);
    }
    for steps in &mut stages {
        steps.retain(|step| !skipped.iter().any(|name| name == step.name()));
    }

    runner.run_all(stages, STEP_TIMEOUT)?;
    conclude(&mut runner)
}

/// Returns a step for the selected test targets, if there are any.
fn test_step(
    name: &str,
    packages: &[&WorkspacePackage],
    is_selected: impl Fn(&WorkspacePackage, &PackageTarget) -> bool,
) -> anyhow::Result<Option<Step>> {
    let mut names = BTreeSet::new();
    let mut flags = BTreeSet::new();
    for package in packages {
        for target in package.targets.iter().filter(|target| target.test && is_selected(package, target)) {
            names.insert(package.name.as_str());
            flags.insert(target.flag());
        }
    }
    if names.is_empty() {
        return Ok(None);
    }

    // Selecting the binary gives all dependencies the features of the shared build. The flags keep it from being built.
    names.insert(BINARY_PACKAGE);
    let mut command = test_build::cargo_test_of(names)?;
    command.args((name != NEAREST_TESTS).then_some("--no-fail-fast"));
    command.args(flags).arg("--").args(slow_tests::skip_arguments());
    Ok(Some(Step::new(name, command)))
}

fn doctest_step(packages: &[&WorkspacePackage]) -> anyhow::Result<Option<Step>> {
    let documented = packages.iter().filter(|package| package.targets.iter().any(|target| target.doctest));
    let mut names: BTreeSet<&str> = documented.map(|package| package.name.as_str()).collect();
    if names.is_empty() {
        return Ok(None);
    }

    names.insert(BINARY_PACKAGE);
    let mut command = test_build::cargo_test_of(names)?;
    command.args(["--no-fail-fast", "--doc"]);
    Ok(Some(Step::new("doctests", command)))
}

fn changed_files(root: &Path, base: &str) -> anyhow::Result<Vec<String>> {
    // A moved file affects both of its places.
    let tracked = git(root, &["diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--"])?;
    let untracked = git(root, &["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok(tracked.split_terminator('\0').chain(untracked.split_terminator('\0')).map(str::to_owned).collect())
}

fn rust_sources(root: &Path) -> anyhow::Result<Vec<(String, String)>> {
    let paths = git(root, &["ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.rs"])?;
    // The change may have deleted a file that git still lists.
    let read = |path: &str| Some((path.to_owned(), fs::read_to_string(root.join(path)).ok()?));
    Ok(paths.split_terminator('\0').filter_map(read).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_has_the_edited_and_the_new_files_and_both_names_of_a_moved_one() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for name in ["same", "edited", "old"] {
            fs::write(root.join(name), name).unwrap();
        }
        crate::git::commit_all(root);

        fs::rename(root.join("old"), root.join("moved")).unwrap();
        crate::git::commit_all(root);
        fs::write(root.join("edited"), "other").unwrap();
        fs::write(root.join("né w"), "").unwrap();

        assert_eq!(changed_files(root, "HEAD").unwrap(), ["edited", "né w"]);
        assert_eq!(changed_files(root, "HEAD~").unwrap(), ["edited", "moved", "old", "né w"]);
        assert!(changed_files(root, "unknown").is_err());
    }
}
