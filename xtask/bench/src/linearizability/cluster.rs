//! Up to five `rondel start` processes behind a [`Network`]. `rondel dev` can't serve here, because it does not let nodes
//! advertise the relay's address.

use super::network::{ADVERTISE, LISTEN, Network};
use crate::bench::{clock, cluster::administer, metric::http_get};
use anyhow::{Context, bail, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};
use xtask::process::TestProcess;

pub(super) const NODES: usize = 5;
/// The distance between two nodes' first ports, and the offsets of a node's ports.
const PORTS_PER_NODE: u16 = 10;
const PB: u16 = 0;
const ADMIN: u16 = 1;
const CLUSTER: u16 = 2;
const BULK: u16 = 3;
/// The file in which the first node writes the join token, and the file from which the others read it.
const TOKEN_FILE: &str = "join-token";
/// The startup timeout of a node, and the interval at which it is polled.
const READY_WITHIN: Duration = Duration::from_secs(90);
const READY_EVERY: Duration = Duration::from_millis(100);
/// How long an operation is retried, and the pause between its attempts.
const RETRY_FOR: Duration = Duration::from_secs(120);
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// The nodes, which are addressed by their indexes. Dropping the cluster kills them.
pub(super) struct Cluster {
    pub(super) program: PathBuf,
    pub(super) dir: PathBuf,
    /// The number of nodes that have joined. They have the lowest indexes.
    pub(super) members: usize,
    pub(super) first_ports: Vec<u16>,
    processes: [Option<TestProcess>; NODES],
    pub(super) network: Arc<Network>,
}

impl Cluster {
    /// Forms a cluster of `members` nodes in `dir`, and waits until they are ready.
    pub(super) async fn form(
        program: &Path,
        dir: &Path,
        base_port: u16,
        members: usize,
    ) -> anyhow::Result<Self> {
        let first_ports: Vec<u16> = (base_port..).step_by(PORTS_PER_NODE.into()).take(NODES).collect();
        let relayed = first_ports.iter().enumerate();
        let network = Network::start(
            relayed.flat_map(|(node, first)| [(node, first + CLUSTER), (node, first + BULK)]),
        )?;
        let (program, dir) = (program.to_owned(), dir.to_owned());
        let mut cluster = Self { program, dir, members, first_ports, processes: Default::default(), network };
        cluster.spawn(0)?;
        let token = cluster.data_dir(0).join(TOKEN_FILE);
        cluster.wait_until(0, "has not written its join token", || token.exists()).await?;
        fs::copy(&token, cluster.dir.join(TOKEN_FILE)).context("cannot copy the join token")?;
        cluster.start(&Vec::from_iter(1..members)).await?;
        cluster.wait_until_ready(0).await?;
        Ok(cluster)
    }

    /// The addresses for Protocol Buffers clients.
    pub(super) fn hosts(&self) -> Vec<String> {
        (0..NODES).map(|node| self.address(node, PB)).collect()
    }

    pub(super) fn admin(&self, node: usize) -> String {
        self.address(node, ADMIN)
    }

    /// Starts these nodes together, and waits until they are ready.
    pub(super) async fn start(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for &node in nodes {
            self.spawn(node)?;
        }
        for &node in nodes {
            self.wait_until_ready(node).await?;
        }
        Ok(())
    }

    /// Kills these nodes with SIGKILL, and waits until they have exited.
    pub(super) fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        self.signal(nodes, Signal::SIGKILL)?;
        for &node in nodes {
            if let Some(mut process) = self.processes[node].take() {
                process.kill();
            }
        }
        Ok(())
    }

    pub(super) fn signal(&mut self, nodes: &[usize], signal: Signal) -> anyhow::Result<()> {
        for &node in nodes {
            let pid = self.pid(node)?;
            kill(pid, signal).with_context(|| format!("cannot signal {}", name(node)))?;
        }
        Ok(())
    }

    /// Deletes the data of a killed node, and issues the token with which it rejoins.
    pub(super) async fn wipe(&self, node: usize) -> anyhow::Result<()> {
        fs::remove_dir_all(self.data_dir(node))?;
        self.issue_token((node + 1) % self.members).await
    }

    /// Starts the next node, and commits its join.
    pub(super) async fn join(&mut self) -> anyhow::Result<()> {
        let node = self.members;
        retry(async || self.issue_token(0).await).await?;
        self.spawn(node)?;
        self.members += 1;

        self.commit_until(async || {
            let report = self.command(0, &["cluster", "members"]).await?;
            let mut members = report["members"].as_array().into_iter().flatten();
            Ok(members.any(|member| member["name"] == name(node) && member["status"] == "valid"))
        })
        .await?;
        self.wait_until_ready(node).await
    }

    /// Doubles the number of partitions.
    pub(super) async fn split(&self) -> anyhow::Result<()> {
        let partitions =
            || self.status(0)?["cluster"]["partitions"].as_u64().context("the status has no ring");
        let doubled = 2 * partitions()?;

        retry(async || self.command(0, &["cluster", "partitions", &doubled.to_string()]).await).await?;
        self.commit_until(async || Ok(partitions()? == doubled)).await
    }

    /// Returns a node's status report.
    pub(super) fn status(&self, node: usize) -> anyhow::Result<serde_json::Value> {
        let response = http_get(&self.admin(node), "/v1/status")?;
        let (_, body) = response.split_once("\r\n\r\n").context("the status has no body")?;
        Ok(serde_json::from_str(body)?)
    }

    /// Plans and commits the staged changes until they have taken effect. A commit that fails may still do so.
    async fn commit_until(&self, has_changed: impl AsyncFn() -> anyhow::Result<bool>) -> anyhow::Result<()> {
        retry(async || {
            if !has_changed().await? {
                self.command(0, &["cluster", "plan"]).await?;
                self.command(0, &["cluster", "commit"]).await?;
                ensure!(has_changed().await?, "the committed plan lacks the change");
            }
            Ok(())
        })
        .await
    }

    async fn command(&self, node: usize, words: &[&str]) -> anyhow::Result<serde_json::Value> {
        Ok(serde_json::from_str(&administer(&self.program, &self.admin(node), words).await?)?)
    }

    async fn issue_token(&self, issuer: usize) -> anyhow::Result<()> {
        let output = self.command(issuer, &["cluster", "token"]).await?;
        let token = output["token"].as_str().context("`rondel cluster token` printed no token")?;
        Ok(fs::write(self.dir.join(TOKEN_FILE), token)?)
    }

    /// Fails if a node has exited by itself.
    pub(super) fn check_running(&mut self) -> anyhow::Result<()> {
        (0..self.members).try_for_each(|node| self.pid(node).map(drop))
    }

    fn pid(&mut self, node: usize) -> anyhow::Result<Pid> {
        let process =
            self.processes[node].as_mut().with_context(|| format!("{} was not started", name(node)))?;
        if let Some(status) = process.status() {
            bail!("{} has exited ({status})", name(node));
        }
        Ok(Pid::from_raw(i32::try_from(process.pid())?))
    }

    fn spawn(&mut self, node: usize) -> anyhow::Result<()> {
        let log =
            File::options().create(true).append(true).open(self.dir.join(format!("{}.log", name(node))))?;
        let token = self.dir.join(TOKEN_FILE);
        let origin = match token.exists() {
            true => format!("cluster.join=@{}", token.display()),
            false => format!("cluster.founders={}", self.members),
        };
        let settings = [
            format!("node.name={}", name(node)),
            format!("node.dir={}", self.data_dir(node).display()),
            "node.workers=1".to_owned(),
            "node.lanes=1".to_owned(),
            format!("listen.pb={}", self.address(node, PB)),
            "listen.http=none".to_owned(),
            format!("listen.admin={}", self.address(node, ADMIN)),
            format!("listen.cluster={}", self.address(node, CLUSTER)),
            format!("listen.bulk={}", self.address(node, BULK)),
            format!("advertise.host={ADVERTISE}"),
            origin,
        ];
        let mut command = Command::new(&self.program);
        command
            .args(["start", "--until-stdin-closes"])
            .args(settings.iter().flat_map(|setting| ["--set", setting]))
            // Only this process gets Ctrl-C, and kills the nodes.
            .process_group(0);
        let process = TestProcess::spawn_logging_to(&mut command, Some(log));
        self.processes[node] =
            Some(process.with_context(|| format!("cannot start {}", self.program.display()))?);
        Ok(())
    }

    async fn wait_until_ready(&mut self, node: usize) -> anyhow::Result<()> {
        let admin = self.admin(node);
        let is_ready =
            || http_get(&admin, "/health").is_ok_and(|response| response.split(' ').nth(1) == Some("200"));
        self.wait_until(node, "is not ready", is_ready).await
    }

    async fn wait_until(
        &mut self,
        node: usize,
        otherwise: &str,
        condition: impl Fn() -> bool,
    ) -> anyhow::Result<()> {
        let deadline = clock::now() + READY_WITHIN;
        while !condition() {
            self.pid(node)?;
            ensure!(clock::now() < deadline, "{} {otherwise} after {READY_WITHIN:?}", name(node));
            clock::sleep(READY_EVERY).await;
        }
        Ok(())
    }

    fn address(&self, node: usize, offset: u16) -> String {
        format!("{LISTEN}:{}", self.first_ports[node] + offset)
    }

    fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.join(name(node))
    }
}

/// Repeats an operation that a current or recent fault can fail. Returns its last error after [`RETRY_FOR`].
pub(super) async fn retry<T>(mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = clock::now() + RETRY_FOR;
    loop {
        match attempt().await {
            Err(error) if clock::now() < deadline => {
                println!("          retrying: {}", error.to_string().trim_end())
            }
            result => return result,
        }
        clock::sleep(RETRY_EVERY).await;
    }
}

pub(super) fn name(node: usize) -> String {
    format!("node{}", node + 1)
}
