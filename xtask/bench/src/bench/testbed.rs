//! Options, setup and reporting that the three-node benchmarks share.

use super::{
    build,
    cluster::{Cluster, Plan, with_cluster},
    found, machine,
};
use anyhow::Context;
use clap::Args;
use std::{
    fmt, fs,
    path::{Path, PathBuf},
};
use xtask::{cargo::root, ends::Ends};

pub(crate) const NODES: u16 = 3;

/// Which binary a benchmark's cluster runs, and where.
#[derive(Args, Debug, Clone)]
pub(crate) struct Testbed {
    /// Measure this binary instead of building one
    #[arg(long, visible_alias = "binary", value_name = "FILE")]
    program: Option<PathBuf>,
    /// Where the nodes keep their data meanwhile [default: target/bench]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The first of the ports that the nodes take
    #[arg(long, default_value_t = 18_900)]
    base_port: u16,
}

impl Testbed {
    /// Starts a cluster and measures it, and prints the figures.
    ///
    /// `command` repeats the run.
    ///
    /// # Errors
    /// As [`with_cluster`].
    pub(crate) fn run<F: fmt::Display>(
        &self,
        command: &str,
        measure: impl AsyncFnOnce(&Path, Cluster) -> anyhow::Result<F>,
    ) -> anyhow::Result<()> {
        let plan = self.plan(Vec::new())?;
        let machine = machine::describe(&plan.parent)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let figures = runtime.block_on(async {
            let mut ends = Ends::listen()?;
            with_cluster(&plan, &mut ends, async |cluster| measure(&plan.program, cluster).await).await
        })?;
        self.print(command, &machine, &figures)
    }

    /// Builds the binary if none was given, and prepares the directory and the page cache.
    pub(crate) fn plan(&self, settings: Vec<String>) -> anyhow::Result<Plan> {
        let program = self.program.as_deref().map_or_else(build, found)?;
        let parent = self.dir.clone().map_or_else(|| Ok(root()?.join("target/bench")), anyhow::Ok)?;
        fs::create_dir_all(&parent).with_context(|| format!("cannot make {}", parent.display()))?;
        machine::PageCache::new(&parent)?.fill()?;
        Ok(Plan { program, parent, nodes: NODES, base_port: self.base_port, settings })
    }

    /// Prints the figures with their command, date, commit and machine.
    pub(crate) fn print(
        &self,
        command: &str,
        machine: &str,
        figures: &impl fmt::Display,
    ) -> anyhow::Result<()> {
        let date = machine::today();
        // The commit of a given binary is unknown.
        let commit =
            if self.program.is_none() { format!(", commit {}", machine::commit()?) } else { String::new() };
        println!("\n`{command}` on {date}{commit}.\n{machine}.\n{figures}");
        Ok(())
    }
}
