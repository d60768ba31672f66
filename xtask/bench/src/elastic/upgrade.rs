//! `cargo xtask upgrade`: tests a rolling upgrade from an earlier release, under load.
//!
//! The test upgrades every node, downgrades every node, upgrades them again, finalizes, and changes the membership. Only
//! the clients that a stopping node disconnects may notice, and consistent keys must work at every stage.

use super::{Loss, Script, play};
use crate::bench::{
    cluster::{CONSISTENT, Cluster, Plan, create_bucket_type, with_cluster},
    found,
};
use anyhow::{Context, ensure};
use clap::Args;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};
use xtask::{
    cargo::{cargo, root, run as run_command},
    ends::Ends,
};
use xtask_load::riak::{Connection, Error};

const NODES: u16 = 3;
const CONSISTENT_TYPE: &str = "consistent";

/// What to upgrade from.
#[derive(Args, Debug, Clone)]
#[group(id = "upgrade")]
pub(crate) struct Options {
    /// The revision that the cluster runs at first
    #[arg(long, value_name = "REV")]
    from: String,
    /// Use this binary of the earlier revision instead of building one
    #[arg(long, value_name = "FILE")]
    from_program: Option<PathBuf>,
    #[command(flatten)]
    load: super::Options,
}

/// Builds both releases, runs the upgrade, and checks the result.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let folder = root()?.join("target/upgrade");
    fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
    let old = options.from_program.as_deref().map_or_else(|| build_old(&folder, &options.from), found)?;
    let new = super::program(options.load.program.as_deref())?;
    // Each node runs the binary that is at this path when it starts.
    let program = folder.join("rondel");
    install(&old, &program)?;
    let plan = Plan {
        program: program.clone(),
        parent: folder,
        nodes: NODES,
        base_port: options.load.base_port,
        settings: Vec::new(),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut ends = Ends::listen()?;
        with_cluster(&plan, &mut ends, async |cluster: Cluster| {
            // Commands for a local cluster must come from the release that runs it.
            let upgrade = async |script: &mut Script| script.upgrade([&old, &new], &program, &cluster).await;
            play(&options.load, &old, cluster.dir.clone(), upgrade).await
        })
        .await
    })
}

/// Builds the binary of a revision.
fn build_old(folder: &Path, revision: &str) -> anyhow::Result<PathBuf> {
    let repository = root()?;
    let known = Command::new("git")
        .current_dir(&repository)
        .args(["rev-parse", "--verify", "--quiet", "--end-of-options"])
        .arg(format!("{revision}^{{commit}}"))
        .output()
        .context("cannot run git")?;
    ensure!(known.status.success(), "git knows no revision `{revision}`");
    let commit = String::from_utf8_lossy(&known.stdout).trim().to_owned();
    let sources = folder.join(&commit);
    if !sources.join("Cargo.toml").exists() {
        let mut clone = Command::new("git");
        clone.args(["clone", "--quiet", "--shared", "--no-checkout"]).arg(&repository).arg(&sources);
        run_command(clone)?;
        let mut checkout = Command::new("git");
        checkout.current_dir(&sources).args(["checkout", "--quiet", "--detach", &commit]);
        run_command(checkout)?;
    }
    let mut build = cargo(["build", "--release", "--locked", "--package", "rondel"])?;
    build.current_dir(&sources).env("CARGO_TARGET_DIR", sources.join("target"));
    run_command(build)?;
    Ok(sources.join("target/release/rondel"))
}

/// Installs a binary at the path that nodes start from, even while nodes are running from it.
fn install(from: &Path, to: &Path) -> anyhow::Result<()> {
    let beside = to.with_extension("new");
    fs::copy(from, &beside).with_context(|| format!("cannot copy {}", from.display()))?;
    fs::rename(&beside, to).with_context(|| format!("cannot replace {}", to.display()))
}

impl Script {
    async fn upgrade(
        &mut self,
        [old, new]: [&Path; 2],
        program: &Path,
        cluster: &Cluster,
    ) -> anyhow::Result<()> {
        let begins = Instant::now();
        self.steady("the earlier release", 5).await?;
        self.create_consistent_type(cluster).await?;

        self.step("the upgrade is checked", async |_| check_upgrade(new, &cluster.admin).await).await?;
        let rolls = [(new, "upgraded"), (old, "downgraded"), (new, "upgraded again")];
        let mut round = 0;
        for (release, verb) in rolls {
            install(release, program)?;
            for number in 1..=NODES {
                let node = format!("node{number}");
                self.step(&format!("{node} is {verb}"), async |it| {
                    let began = Instant::now();
                    it.earlier.push(Loss { node: node.clone(), during: begins..began });
                    it.rondel(&["dev", "stop", &node]).await?;
                    it.rondel(&["dev", "start", &node]).await?;
                    it.lost(&node, began);
                    super::rest(3).await;
                    wait_until_spare(new, &cluster.admin, number % NODES + 1).await
                })
                .await?;

                round += 1;
                let used = async |_: &mut Self| compare_and_set(&cluster.hosts, round).await;
                self.step("the consistent type is used", used).await?;
            }
        }

        self.program = new.to_owned();
        self.step("the upgrade is finalized", async |it| it.rondel(&["cluster", "finalize"]).await.map(drop))
            .await?;
        self.step("node1 takes twice as much as the others", async |it| {
            it.change(&["cluster", "capacity", "node1", "200"]).await?;
            it.until_nothing_moves().await
        })
        .await?;
        self.steady("this release", 5).await
    }

    async fn create_consistent_type(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        self.step("a consistent type is created and used", async |it| {
            create_bucket_type(&it.program, &cluster.admin, CONSISTENT_TYPE, &[CONSISTENT]).await?;
            compare_and_set(&cluster.hosts, 0).await
        })
        .await
    }
}

/// Waits until the cluster can spare a node, as the manual advises. The node may still hold hints for the previous one.
async fn wait_until_spare(program: &Path, admin: &str, number: u16) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new(program);
    command.args([
        "cluster",
        "may-stop",
        &format!("node{number}"),
        "--wait",
        "--timeout",
        "2m",
        "--admin",
        admin,
    ]);

    let output = command.output().await.with_context(|| format!("cannot run {}", program.display()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Checks that the new release's doctor finds no obstacle in the old cluster.
async fn check_upgrade(program: &Path, admin: &str) -> anyhow::Result<()> {
    let output =
        tokio::process::Command::new(program).args(["doctor", "--upgrade", "--admin", admin]).output().await;
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;

    // Under load, the doctor may fail for findings that do not concern the upgrade.
    let report = String::from_utf8_lossy(&output.stdout);
    ensure!(
        !report.is_empty() && !report.contains("critical"),
        "{report}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// Checks through each node that a consistent key accepts the current context, and refuses a stale one.
///
/// Each round, counted from 0, writes new keys, and also reads those of the earlier rounds.
async fn compare_and_set(hosts: &[String], round: u16) -> anyhow::Result<()> {
    for host in hosts {
        let key = format!("{host}-{round}");
        let mut connection = Connection::when_ready(host, CONSISTENT_TYPE).await?;
        let first = connection.put(&key, "first".into(), None).await?;
        connection.put(&key, "second".into(), Some(first.clone())).await?;
        let stale = connection.put(&key, "third".into(), Some(first)).await;
        ensure!(
            matches!(stale, Err(Error::ConditionFailed)),
            "{host} answered a stale context with {stale:?}"
        );

        for written in 0..=round {
            let value = connection.get(&format!("{host}-{written}")).await?.map(|object| object.value);
            ensure!(
                value.as_deref() == Some(b"second"),
                "{host} returned {value:?} instead of the last value"
            );
        }
    }
    Ok(())
}
