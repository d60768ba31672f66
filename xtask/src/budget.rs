//! The build budget: checks that the README's two commands share one build, and that it has not grown.
//!
//! The limits in `xtask/budget.toml` are counts, which load on the machine cannot disturb.

use crate::test_build::{self, Artifacts, Scope};
use anyhow::{Context, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fs, process::Command};
use xtask::cargo::{cargo, root, show};

const FILE: &str = "xtask/budget.toml";
const HEADING: &str = "\
# `cargo xtask budget --update` writes the figures of the build. A commit that raises one states what it costs in seconds.
# The tables `costs` may only fall: see \"Request costs\" in docs/internals/testing.md.
";
const TOLERANCE_PERCENT: u64 = 5;

type Figures = BTreeMap<String, u64>;

/// Whether to check the budget, or to set it.
#[derive(Args)]
pub(crate) struct Options {
    /// Write today's figures to xtask/budget.toml
    #[arg(long)]
    update: bool,
}

#[derive(Serialize, Deserialize)]
struct Budget {
    counts: Figures,
    /// The limits of the scenario `server::costs`, which checks and lowers them itself. They must come last.
    #[serde(default)]
    costs: BTreeMap<String, Figures>,
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let product = Artifacts::of(test_build::product()?)?;
    let tests = Artifacts::of(test_build::command(Scope::All)?)?;
    for build in [&Artifacts::of(test_build::command(Scope::FirstTier)?)?, &tests] {
        let recompiled = product.absent_from(build).join(", ");
        ensure!(
            recompiled.is_empty(),
            "the test build compiles these crates of `cargo dev` again: {recompiled}. \
             Add the features that it enables to `test-build` in cli/Cargo.toml"
        );
    }
    check_release_has_no_test_code()?;

    let measured = Budget::measure(&product, &tests)?;
    let path = root()?.join(FILE);
    let budget: Budget = toml::from_str(&fs::read_to_string(&path).context(FILE)?).context(FILE)?;
    if options.update {
        return Ok(fs::write(path, budget.updated(measured)?)?);
    }

    let over = excesses(&measured.counts, &budget.counts);
    ensure!(
        over.is_empty(),
        "the build exceeds {FILE} by more than {TOLERANCE_PERCENT} %:\n{}\n\
         Reduce it, or run `cargo xtask budget --update`",
        over.join("\n")
    );

    println!("budget: the README's commands share one build, which is within {FILE}");
    Ok(())
}

impl Budget {
    fn measure(product: &Artifacts, tests: &Artifacts) -> anyhow::Result<Self> {
        let lock = fs::read_to_string(root()?.join("Cargo.lock"))?;
        let counts = [
            ("locked_packages", lock.matches("[[package]]").count()),
            ("packages_of_cargo_dev", product.package_count()),
            ("test_executables", tests.test_count()),
        ];

        Ok(Self {
            counts: counts.into_iter().map(|(name, count)| (name.to_owned(), count as u64)).collect(),
            costs: BTreeMap::new(),
        })
    }

    /// Returns the text of the file with the measured figures, and with the limits on requests unchanged.
    fn updated(self, measured: Self) -> anyhow::Result<String> {
        Ok(format!("{HEADING}{}", toml::to_string(&Self { costs: self.costs, ..measured })?))
    }
}

/// Describes each figure that exceeds its limit by more than the tolerance, or has no limit.
fn excesses(measured: &Figures, limits: &Figures) -> Vec<String> {
    let excess = |(name, value): (&String, &u64)| {
        let limit = limits.get(name).copied().unwrap_or(0);
        (value * 100 > limit * (100 + TOLERANCE_PERCENT))
            .then(|| format!("  {name}: {value} instead of {limit}"))
    };
    measured.iter().filter_map(excess).collect()
}

fn check_release_has_no_test_code() -> anyhow::Result<()> {
    let mut tree = cargo(["tree", "--locked", "--package=rondel", "--edges=normal", "--prefix=none"])?;
    let packages = stdout(tree.arg("--format={lib},{f},"))?;

    let has_test_code = |package: &str| package.starts_with("rondel") && package.contains(",testing,");
    ensure!(
        !packages.lines().any(has_test_code),
        "a dependency enables `testing`, so a release would contain the simulator"
    );
    Ok(())
}

fn stdout(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("cannot start `{}`", show(command)))?;
    ensure!(
        output.status.success(),
        "`{}` failed: {}",
        show(command),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_with_the_same_figures_keeps_the_file_and_its_costs() {
        let text = include_str!("../budget.toml");
        let budget = || toml::from_str::<Budget>(text).unwrap();
        let measured = Budget { costs: BTreeMap::new(), ..budget() };

        assert!(!budget().costs.is_empty());
        assert_eq!(budget().updated(measured).unwrap(), text);
    }

    #[test]
    fn a_figure_fails_above_the_tolerance_or_without_a_limit() {
        let limits = Figures::from([("a".into(), 100), ("b".into(), 100)]);
        let measured = Figures::from([("a".into(), 105), ("b".into(), 106), ("new".into(), 1)]);
        assert_eq!(excesses(&measured, &limits), ["  b: 106 instead of 100", "  new: 1 instead of 0"]);
    }
}
