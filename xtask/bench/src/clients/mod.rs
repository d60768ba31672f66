//! `cargo xtask clients`: runs the test suites of Riak's Go, Node.js and Erlang clients, each against a new cluster. It
//! then enables security and tests authentication with each client.
//!
//! The suites are fetched from GitHub at pinned commits into `target/clients`, and run unmodified. Tests are skipped if
//! they need a feature that Rondel lacks, or connect to another machine. Each client's module lists them in `LEFT_OUT`.
//! The suites' own security tests and those of time series do not run. The command needs Git, and `go`, `npm`, or
//! `rebar3` with Erlang.
//!
//! The Python client's suite runs in CI, from `cli/tests/acceptance/python_client.rs`.

mod erlang;
mod go;
mod logins;
mod nodejs;
mod source;
mod suite;

use crate::bench::cluster::{Cluster, Plan, with_cluster};
use anyhow::{Context, ensure};
use clap::{Args, ValueEnum};
use std::{fs, path::PathBuf, process::Command};
use suite::{Outcome, Suite};
use xtask::{
    cargo::{cargo, root, run as run_cargo},
    ends::Ends,
};

/// What to run.
#[derive(Args, Debug, Clone)]
pub(crate) struct Options {
    /// The suites to run; without any, all of them
    #[arg(value_enum)]
    languages: Vec<Language>,
    /// Try this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The first of the ports that the nodes take
    #[arg(long, default_value_t = 19_300)]
    base_port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Language {
    Go,
    Nodejs,
    Erlang,
}

/// The bucket types that the suites require, with their properties.
const TYPES: [(&str, &str); 7] = [
    ("plain", "{}"),
    ("counters", r#"{"datatype":"counter"}"#),
    ("sets", r#"{"datatype":"set"}"#),
    ("gsets", r#"{"datatype":"gset"}"#),
    ("gset_bucket", r#"{"datatype":"gset"}"#),
    ("maps", r#"{"datatype":"map"}"#),
    ("hlls", r#"{"datatype":"hll"}"#),
];

/// Builds the binary, then fetches and runs the suites. Fails if any test fails.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let program = if let Some(program) = &options.program {
        std::path::absolute(program)?
    } else {
        run_cargo(cargo(["build", "--release", "--package", "rondel"])?)?;
        root()?.join("target/release/rondel")
    };
    let parent = root()?.join("target/clients");
    fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
    let settings = vec!["buckets.default.allow_mult=false".to_owned()];
    let plan = Plan { program, parent, nodes: 3, base_port: options.base_port, settings };
    let wanted = |language: &Language| options.languages.is_empty() || options.languages.contains(language);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut outcomes = Vec::new();
    for language in Language::value_variants().iter().copied().filter(wanted) {
        let suites = match language {
            Language::Go => go::suites(&plan.parent)?,
            Language::Nodejs => nodejs::suites(&plan.parent)?,
            Language::Erlang => erlang::suites(&plan.parent)?,
        };
        outcomes.extend(runtime.block_on(against_a_cluster(&plan, suites))?);
    }
    report(&outcomes)
}

async fn against_a_cluster(
    plan: &Plan,
    [tests, login]: [Suite; 2],
) -> anyhow::Result<[(&'static str, Outcome); 2]> {
    let mut ends = Ends::listen()?;
    with_cluster(plan, &mut ends, async |cluster: Cluster| {
        for (name, props) in TYPES {
            let mut create = Command::new(&plan.program);
            let props = format!(r#"{{"props":{props}}}"#);
            create.args(["bucket-type", "create", name, &props, "--activate", "--admin", &cluster.admin]);
            run_cargo(create)?;
        }
        let node = cluster.hosts.first().context("a cluster has a node")?;
        let names = [tests.name, login.name];
        let tested = tests.run(node).await.context(names[0])?;
        let logged_in = logins::against(&cluster, &plan.program, login).await.context(names[1])?;
        Ok([(names[0], tested), (names[1], logged_in)])
    })
    .await
}

fn report(outcomes: &[(&str, Outcome)]) -> anyhow::Result<()> {
    println!();
    for (name, outcome) in outcomes {
        println!("{name}: {} passed, {} failed", outcome.passed.len(), outcome.failed.len());
        outcome.failed.iter().for_each(|test| println!("  failed: {test}"));
    }
    ensure!(outcomes.iter().all(|(_, outcome)| outcome.failed.is_empty()), "tests have failed");
    Ok(())
}
