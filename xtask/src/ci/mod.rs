//! The checks of CI. Every change gets those of [`test`](mod@test), lints, the other process tests and the clients'
//! checks. `--full` adds the checks that are slow and seldom fail.

#[cfg(test)]
#[cfg(target_os = "linux")]
mod cache_tests;
mod changed;
mod impact;

use crate::{
    doc, forward, histories, outside,
    runner::{Runner, Step, TestCount, TimeBudget},
    seeds::{self, Kind},
    slow_tests::{self, SlowTier},
    test,
    test_build::{self, Artifacts, Scope},
};
use anyhow::{Context, anyhow, ensure};
use clap::Args;
use std::{ops::Range, process::Command, time::Duration};
use xtask::cargo::{cargo, root};

/// The seeds of each kind for every change, and with `--full`. The single seeds follow those of [`test::SEEDS`]. Forty combined
/// seeds draw every action between them.
const SEEDS: [(Kind, u64, u64); 7] = [
    (Kind::Single, 0, 20),
    (Kind::Pairs, 1, 6),
    (Kind::Links, 1, 6),
    (Kind::Combined, 40, 70),
    (Kind::Strong, 2, 10),
    (Kind::Vnodes, 2, 10),
    (Kind::Automation, 1, 10),
];

/// Far longer than any step takes on two busy cores with a cold cache. A step that exceeds it hangs.
const STEP_TIMEOUT: Duration = Duration::from_mins(40);

/// One round of every kind of fault.
const HISTORIES_SECONDS: u32 = 30;

/// Makes the steps of one stage from the executables of the test build.
type Stage = fn(&Artifacts) -> anyhow::Result<Vec<Step>>;

/// The stages for every change.
const STAGES: [Stage; 4] = [test::steps, rust_steps, client_steps, network_steps];

/// Which part to run.
#[derive(Args, Default)]
pub(crate) struct Options {
    /// Add the slowest tests, rustdoc, packaging, more seeds, schemathesis, a Go client, other runtimes and web apps
    #[arg(long)]
    full: bool,
    /// Leave out this step
    #[arg(long, value_name = "STEP")]
    skip: Vec<String>,
    /// Skip the steps before this one. The build always runs
    #[arg(long, value_name = "STEP")]
    from: Option<String>,
    /// Check only this package: format, tidy, clippy, docs and all of its tests
    #[arg(short, long, value_name = "NAME", conflicts_with_all = ["from", "full", "skip"])]
    package: Option<String>,
    /// Run only the checks that the changes since this commit can affect, the quickest to build first. Default: HEAD
    #[arg(long, value_name = "REV", num_args = 0..=1, default_missing_value = "HEAD")]
    #[arg(conflicts_with_all = ["from", "full", "package"])]
    changed: Option<String>,
}

/// Runs the checks.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    if let Some(base) = &options.changed {
        return changed::run(base, &options.skip);
    }
    let Some(package) = &options.package else {
        let mut stages = Vec::from(STAGES);
        stages.extend(options.full.then_some(full_steps as Stage));
        return run_stages(Scope::All, &stages, options);
    };
    let known = cargo(["pkgid", "--package", package])?.output().context("cannot start cargo")?;
    ensure!(
        known.status.success(),
        "{}",
        String::from_utf8_lossy(&known.stderr).trim().trim_start_matches("error: ")
    );
    let selection = ["--package", package];
    let mut steps = lints(&selection)?;
    steps.push(Step::new("docs", doc::command(&selection)?));
    let tests = cargo(["test", "--locked", "--no-fail-fast", "--package", package])?;
    steps.push(Step::new("tests", tests));
    let mut runner = Runner::new()?;
    runner.stage(steps, STEP_TIMEOUT)?;
    conclude(&mut runner)
}

/// Builds, and runs the stages one after the other.
pub(crate) fn run_stages(scope: Scope, stages: &[Stage], options: &Options) -> anyhow::Result<()> {
    let mut runner = Runner::new()?;
    let budget = TimeBudget::load()?;
    runner.report().compare_with(budget.clone());

    if !runner.stage(vec![Step::new("build", test_build::command(scope)?)], STEP_TIMEOUT)? {
        return conclude(&mut runner);
    }
    let built = Artifacts::of(test_build::command(scope)?)?;
    let mut stages: Vec<Vec<Step>> = stages.iter().map(|stage| stage(&built)).collect::<Result<_, _>>()?;
    budget.check_covers(stages.iter().flatten().map(Step::name))?;
    for name in &options.skip {
        position_of(&stages, name)?;
    }

    if let Some(from) = options.from.as_deref().filter(|from| *from != "build") {
        skip_until(&mut stages, from)?;
    }
    for steps in &mut stages {
        steps.retain(|step| !options.skip.iter().any(|name| name == step.name()));
    }
    runner.run_all(stages, STEP_TIMEOUT)?;

    conclude(&mut runner).map_err(|error| anyhow!("{error}. `cargo xtask ci --from STEP` resumes at a step"))
}

/// The remaining checks of the Rust code for every change.
fn rust_steps(built: &Artifacts) -> anyhow::Result<Vec<Step>> {
    let mut processes = test::process_tests(built)?;
    let others =
        test::MAIN_PROCESS_TESTS.into_iter().chain(slow_tests::of(SlowTier::Full, test::PROCESS_TESTS));
    processes.args(others.flat_map(|name| ["--skip", name]));
    let mut programs = test_build::cargo_test(Scope::All)?;
    programs.arg("--no-fail-fast").args(built.program_tests());

    // The first two steps need cargo's lock on the build folder, which clippy then holds for minutes.
    let mut steps = vec![
        Step::new("budget", forward::own_command("budget")?),
        Step::new("programs", programs).expecting(TestCount::AtLeastOne),
        Step::new("processes", processes).expecting(TestCount::AtLeastOne),
    ];
    steps.extend(lints(&["--workspace"])?.into_iter().map(Step::in_background));
    Ok(steps)
}

/// The checks of everything that is not Rust. They mostly wait for their clusters, so two run at a time, and the
/// slow simulations and the seeds take the CPU time that is left.
fn client_steps(built: &Artifacts) -> anyhow::Result<Vec<Step>> {
    let mut steps = vec![
        script("python", built, "client/python/check", &[])?,
        script("manual", built, "docs/check", &[])?,
        script("workflows", built, ".ci/check-workflows", &[])?,
        script("typescript", built, "client/typescript/check", &[])?.in_parallel(),
        script("console", built, "server/admin/console/check", &[])?.in_parallel(),
    ];
    steps.extend(slow_steps("safety", built, SlowTier::Ci)?);
    for (name, arguments) in seeds::replays()? {
        steps.push(test::simulation(&format!("replay-{name}"), built, arguments)?);
    }
    for (kind, count, _) in SEEDS.into_iter().filter(|(_, count, _)| *count > 0) {
        steps.push(sweep("seeds", built, kind, 0..count)?);
    }
    Ok(steps)
}

/// The tests of `netns` allow no failed request, so they get the machine to themselves.
fn network_steps(built: &Artifacts) -> anyhow::Result<Vec<Step>> {
    let histories = histories::command(built, built.program("rondel")?, HISTORIES_SECONDS)?;
    Ok(vec![script("netns", built, "xtask/netns/check", &[])?, Step::new("histories", histories)])
}

/// The steps that `--full` adds.
fn full_steps(built: &Artifacts) -> anyhow::Result<Vec<Step>> {
    let mut processes = test::process_tests(built)?;
    let process_tests = slow_tests::of(SlowTier::Full, test::PROCESS_TESTS);
    processes.args(&process_tests);
    let mut training = forward::own_command("dist")?;
    training.args(["--replay-training", "--program"]).arg(built.program("rondel")?);

    let mut steps = vec![
        Step::new("slow-processes", processes).expecting(TestCount::Exactly(process_tests.len())),
        script("openapi", built, "xtask/openapi-check", &[])?,
        script("go-client", built, "xtask/openapi/check-go", &[])?,
        script("python-newest", built, "client/python/check", &["--newest"])?,
        script("typescript-runtimes", built, "client/typescript/check", &["--runtimes"])?,
        script("web", built, "xtask/web/check", &[])?,
        Step::new("training", training),
        // These two run in namespaces of their own, so they take no port from the steps above.
        script("kubernetes", built, "xtask/kubernetes/check", &[])?.in_parallel(),
        Step::new("dist", dist_check(built)?).in_parallel(),
        Step::new("docs", doc::command(&["--workspace"])?).in_background(),
        Step::new("package", outside::packaging()?).in_background(),
    ];
    steps.extend(slow_steps("slow", built, SlowTier::Full)?);
    for (kind, done, count) in SEEDS {
        steps.push(sweep("more-seeds", built, kind, done..count)?);
    }
    Ok(steps)
}

/// Returns a background step for the slow tests of each binary that only computes.
fn slow_steps(prefix: &str, built: &Artifacts, tier: SlowTier) -> anyhow::Result<Vec<Step>> {
    let mut steps = Vec::new();
    for binary in &test::SIMULATED_TESTS {
        let tests = slow_tests::of(tier, binary.name);
        // Without a name, the binary would run all its tests.
        if tests.is_empty() {
            continue;
        }

        let mut command = Command::new(built.test(binary.name)?);
        command.arg("--exact").args(&tests).current_dir(root()?.join(binary.folder));
        let step = Step::new(format!("{prefix}-{}", binary.step), command);
        steps.push(step.expecting(TestCount::Exactly(tests.len())).in_background());
    }
    Ok(steps)
}

/// Packages the test build, and runs the Debian package and the container image.
fn dist_check(built: &Artifacts) -> anyhow::Result<Command> {
    let mut command = forward::own_command("dist")?;
    // target/dist is for real releases.
    command.args(["--check", "--output", "target/packages/dist", "--program"]).arg(built.program("rondel")?);
    // The default level would take minutes for an unoptimised binary.
    command.env("DPKG_DEB_COMPRESSOR_LEVEL", "0");
    Ok(command)
}

/// Simulates the seeds at these offsets from CI's first seed.
fn sweep(prefix: &str, built: &Artifacts, kind: Kind, offsets: Range<u64>) -> anyhow::Result<Step> {
    let first = seeds::first()? + if matches!(kind, Kind::Single) { test::SEEDS } else { 0 };
    let mut arguments = kind.sweep(first + offsets.start..first + offsets.end);
    // Combined seeds run the most code, so they are the most likely to find nondeterminism.
    arguments.extend((kind == Kind::Combined).then(|| "--replay".to_owned()));
    test::simulation(&format!("{prefix}-{}", kind.name()), built, arguments)
}

fn script(name: &str, built: &Artifacts, path: &str, arguments: &[&str]) -> anyhow::Result<Step> {
    let mut command = Command::new(root()?.join(path));
    command.args(arguments).current_dir(root()?).env("RONDEL", built.program("rondel")?);
    // Python's tests use the ports below these.
    command.env("RONDEL_TEST_PORTS", "23000-32000");
    Ok(Step::new(name, command))
}

/// The static checks. `selection` names the packages for clippy.
fn lints(selection: &[&str]) -> anyhow::Result<Vec<Step>> {
    let mut clippy: Command = cargo(["clippy", "--all-targets", "--locked"])?;
    clippy.args(selection).args(["--", "-D", "warnings"]);
    Ok(vec![
        Step::new("format", cargo(["fmt", "--all", "--check"])?),
        Step::new("tidy", forward::own_command("tidy")?),
        Step::new("clippy", clippy),
    ])
}

/// Removes the steps before the one named `from`.
fn skip_until(stages: &mut [Vec<Step>], from: &str) -> anyhow::Result<()> {
    let mut skipped = position_of(stages, from)?;
    for steps in stages {
        skipped -= steps.drain(..skipped.min(steps.len())).count();
    }
    Ok(())
}

fn position_of(stages: &[Vec<Step>], step: &str) -> anyhow::Result<usize> {
    let names: Vec<&str> = stages.iter().flatten().map(Step::name).collect();
    let position = names.iter().position(|name| *name == step);
    position.with_context(|| format!("there is no step `{step}`; the steps are build, {}", names.join(", ")))
}

/// Prints the table of durations, and fails if a step did.
fn conclude(runner: &mut Runner) -> anyhow::Result<()> {
    let report = runner.report();
    println!("\n{report}");
    let failed: Vec<&str> = report.failed().collect();
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    println!("\nall checks passed");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remaining(from: &str) -> anyhow::Result<Vec<String>> {
        let stage = |names: [&str; 2]| names.map(|name| Step::new(name, Command::new("true"))).into();
        let mut stages: [Vec<Step>; 2] = [stage(["a", "b"]), stage(["c", "d"])];
        skip_until(&mut stages, from)?;
        Ok(stages.iter().flatten().map(|step| step.name().to_owned()).collect())
    }

    #[test]
    fn a_run_resumes_at_the_named_step_in_any_stage() {
        assert_eq!(remaining("b").unwrap(), ["b", "c", "d"]);
        assert_eq!(remaining("d").unwrap(), ["d"]);
    }

    #[test]
    fn an_unknown_step_is_refused_with_the_known_ones() {
        let error = remaining("e").unwrap_err().to_string();
        assert!(error.contains("`e`") && error.contains("a, b, c, d"), "{error}");
    }
}
