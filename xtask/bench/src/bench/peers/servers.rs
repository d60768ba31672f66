//! Three nodes of another store on free loopback ports, in a temporary directory. They are always stopped afterwards.

use crate::bench::{clock, process::Usage, testbed::NODES};
use anyhow::{Context, bail, ensure};
use std::{
    fmt,
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::process::{Child, Command};
use xtask::ends::Ends;
use xtask_load::{Protocol, try_node};

/// The startup timeout of the nodes, and the interval at which they are polled.
const READY_WITHIN: Duration = Duration::from_secs(60);
const READY_EVERY: Duration = Duration::from_millis(200);
/// The name of a node's log file in its directory.
const LOG: &str = "log";

/// A store that Debian packages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Peer {
    pub(crate) protocol: Protocol,
    version: String,
}

impl Peer {
    /// The store, if it is installed.
    ///
    /// # Errors
    /// The store is not installed. The error names the package.
    pub(crate) fn find(protocol: Protocol) -> anyhow::Result<Self> {
        let (program, package) = program(protocol);
        let version = version(&version_text(program, &format!("Debian's package {package}"))?);
        Ok(Self { protocol, version: version.with_context(|| format!("`{program}` says no version"))? })
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.protocol {
            Protocol::Redis => "Redis",
            Protocol::Etcd => "etcd",
        };
        write!(out, "{name} {}", self.version)
    }
}

/// The server program, and the package that provides it.
fn program(protocol: Protocol) -> (&'static str, &'static str) {
    match protocol {
        Protocol::Redis => ("redis-server", "redis-server"),
        Protocol::Etcd => ("etcd", "etcd-server"),
    }
}

/// What a program on the `PATH` prints for `--version`. If it is missing, the error says to install `package`.
pub(crate) fn version_text(program: &str, package: &str) -> anyhow::Result<String> {
    let output = match std::process::Command::new(program).arg("--version").output() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            bail!("there is no `{program}`: install {package}")
        }
        output => output.with_context(|| format!("cannot start `{program}`"))?,
    };
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Extracts the first dotted version number, ignoring any prefix.
fn version(text: &str) -> Option<String> {
    let mut words = text.split([' ', '=', '\n']);
    words.find(|word| word.starts_with(|first: char| first.is_ascii_digit())).map(str::to_owned)
}

/// A running cluster whose nodes are all ready.
#[derive(Debug, Clone)]
pub(crate) struct Servers {
    pub(crate) pids: Vec<u32>,
    /// Where clients connect.
    pub(crate) hosts: Vec<String>,
}

/// Starts three nodes, runs `work` against them, and stops them.
///
/// # Errors
/// The nodes fail to start, `work` fails, or the user interrupts.
pub(crate) async fn with_servers<T>(
    protocol: Protocol,
    parent: &Path,
    ends: &mut Ends,
    work: impl AsyncFnOnce(Servers) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let command = |node, addresses: &[[SocketAddr; 2]], _: &Path| {
        let mut command = Command::new(program(protocol).0);
        command.args(match protocol {
            Protocol::Redis => of_redis(node, addresses),
            Protocol::Etcd => of_etcd(node, addresses),
        });
        Ok(command)
    };
    let prepare = async |servers: &mut Servers, _: &[PathBuf]| {
        // Redis replicas return stale reads and refuse writes.
        if protocol == Protocol::Redis {
            servers.hosts.truncate(1);
        }
        for host in &servers.hosts {
            until_ready(&servers.pids, async || try_node(protocol, host).await).await?;
        }
        Ok(())
    };
    with_nodes(parent, ends, command, prepare, work).await
}

/// As [`with_servers`], for any program. `command` gets a node's number, the client and peer addresses of all nodes, and
/// the node's directory. `prepare` gets all directories, and returns once the nodes serve.
pub(crate) async fn with_nodes<T>(
    parent: &Path,
    ends: &mut Ends,
    command: impl Fn(usize, &[[SocketAddr; 2]], &Path) -> anyhow::Result<Command>,
    prepare: impl AsyncFnOnce(&mut Servers, &[PathBuf]) -> anyhow::Result<()>,
    work: impl AsyncFnOnce(Servers) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let folder = tempfile::Builder::new().prefix("peers-").tempdir_in(parent);
    let folder = folder.with_context(|| format!("cannot make a folder in {}", parent.display()))?;
    let addresses = free_addresses()?;
    let dirs: Vec<_> = (0..NODES).map(|node| folder.path().join(format!("node{node}"))).collect();
    let mut children = Vec::new();
    for (node, dir) in dirs.iter().enumerate() {
        fs::create_dir(dir)?;
        children.push(spawn(command(node, &addresses, dir)?, dir)?);
    }

    let pids = children.iter().filter_map(Child::id).collect();
    let hosts = addresses.iter().map(|[client, _]| client.to_string()).collect();
    let mut servers = Servers { pids, hosts };
    let run = async {
        prepare(&mut servers, &dirs).await.with_context(|| last_words(folder.path()))?;
        work(servers).await
    };
    let done = tokio::select! {
        biased;
        () = ends.next() => Err(anyhow::anyhow!("ended by the user")),
        done = run => done,
    };
    for child in &mut children {
        child.kill().await.context("cannot end a node")?;
    }
    done
}

/// Picks a client port and a peer port for each node.
fn free_addresses() -> anyhow::Result<Vec<[SocketAddr; 2]>> {
    // Keep all sockets open until the last is bound, so that the ports are distinct.
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let held = (0..NODES).map(|_| Ok([bind()?, bind()?])).collect::<io::Result<Vec<_>>>()?;
    held.iter().map(|[client, peer]| Ok([client.local_addr()?, peer.local_addr()?])).collect()
}

fn spawn(mut command: Command, folder: &Path) -> anyhow::Result<Child> {
    let log = File::create(folder.join(LOG))?;
    command
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        // Only this process gets Ctrl-C, and stops the others in order.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("cannot start `{}`", command.as_std().get_program().display()))
}

/// One primary, which refuses writes without its two replicas. Snapshots and log rewriting are off, since they run in
/// child processes whose CPU time is not counted.
fn of_redis(node: usize, addresses: &[[SocketAddr; 2]]) -> Vec<String> {
    let [primary, _] = addresses[0];
    let port = addresses[node][0].port().to_string();
    let role = match node {
        0 => ["--min-replicas-to-write".to_owned(), (addresses.len() - 1).to_string()].to_vec(),
        _ => ["--replicaof".to_owned(), primary.ip().to_string(), primary.port().to_string()].to_vec(),
    };
    let all = [
        ["--port", &port],
        ["--bind", "127.0.0.1"],
        ["--appendonly", "yes"],
        ["--appendfsync", "always"],
        ["--auto-aof-rewrite-percentage", "0"],
        ["--save", ""],
        ["--loglevel", "warning"],
    ];
    all.concat().into_iter().map(str::to_owned).chain(role).collect()
}

fn of_etcd(node: usize, addresses: &[[SocketAddr; 2]]) -> Vec<String> {
    let [client, peer] = addresses[node].map(|address| format!("http://{address}"));
    let members = addresses.iter().enumerate().map(|(node, [_, peer])| format!("node{node}=http://{peer}"));
    vec![
        format!("--name=node{node}"),
        "--data-dir=data".to_owned(),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")),
        "--logger=zap".to_owned(),
        "--log-level=error".to_owned(),
    ]
}

/// Repeats a request to starting nodes until it succeeds.
pub(crate) async fn until_ready<T>(
    pids: &[u32],
    request: impl AsyncFn() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let give_up = clock::now() + READY_WITHIN;
    loop {
        clock::sleep(READY_EVERY).await;
        Usage::of_all(pids).context("a node has ended")?;
        match request().await {
            Ok(response) => return Ok(response),
            Err(error) => ensure!(clock::now() < give_up, "the nodes do not serve: {error:#}"),
        }
    }
}

/// The end of each node's log.
fn last_words(folder: &Path) -> String {
    let said = (0..NODES).filter_map(|node| {
        let log = fs::read_to_string(folder.join(format!("node{node}")).join(LOG)).ok()?;
        Some(format!("node{node} says: {}", log.lines().last()?))
    });
    said.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_found_in_what_a_program_says_of_itself() {
        let found =
            ["Redis server v=7.0.15 sha=00000000:0 bits=64", "etcd Version: 3.4.23\nGit SHA: 12", "none"]
                .map(version);
        assert_eq!(found, [Some("7.0.15".into()), Some("3.4.23".into()), None]);
    }

    #[test]
    fn nodes_of_redis_follow_the_first_and_those_of_etcd_know_each_other() {
        let addresses = free_addresses().unwrap();
        let [[primary, _], [_, second], _] = addresses[..] else { panic!("{addresses:?}") };
        assert!(of_redis(0, &addresses).ends_with(&["--min-replicas-to-write".into(), "2".into()]));
        assert!(of_redis(2, &addresses).ends_with(&["127.0.0.1".into(), primary.port().to_string()]));
        assert!(
            of_etcd(0, &addresses)
                .iter()
                .any(|argument| argument.contains(&format!(",node1=http://{second},")))
        );
    }
}
