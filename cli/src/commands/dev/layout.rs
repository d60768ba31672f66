//! The directory layout and port allocation of a local cluster.
//!
//! `DIR/dev.json` stores the cluster's parameters, so that a later `rondel dev` restarts the same cluster.
//! `DIR/cluster.json` lists the nodes for other programs. `DIR/NODE/data` is a node's data directory, and
//! `DIR/NODE/log` its log file. With S3, `DIR/s3.env` has the environment variables for S3 clients, and
//! `DIR/s3.keys` the master keys. `DIR/dynamodb.env` has the variables for DynamoDB clients.

use crate::{
    cluster_file::{ClusterFile, cluster_file},
    failure::{Advise, failure},
};
use anyhow::Context;
use rondel_node::{
    TOKEN_FILE,
    files::{replace, write_private},
};
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
};

/// The default number of nodes.
pub(super) const NODES_DEFAULT: u16 = 3;
/// More than this many processes belong on more than one machine.
pub(super) const NODES_MAX: u16 = 32;
/// The default first port, below the ephemeral range.
pub(super) const BASE_PORT_DEFAULT: u16 = 18_000;
/// Ports from one node to the next.
const PORTS_PER_NODE: u16 = 10;
/// The ports of a node, from its first: Protocol Buffers, admin, cluster, bulk, HTTP. S3 and DynamoDB follow.
const PORTS_USED: u16 = 5;

/// The parameters of a local cluster, stored in `dev.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    /// How many nodes.
    pub(super) nodes: u16,
    /// The first node's first port.
    pub(super) base_port: u16,
    /// The numbers, from 0, of nodes that have left the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) left: Vec<u16>,
    /// Whether the nodes have S3 listeners.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) s3: bool,
    /// Whether the nodes have DynamoDB listeners.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) dynamodb: bool,
}

/// A local cluster's directory.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    dir: PathBuf,
    plan: Plan,
}

/// One node's paths and addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeHome {
    /// `node1`, `node2`, …
    pub(super) name: String,
    /// Its data directory.
    pub(super) data: PathBuf,
    /// Its log file.
    pub(super) log: PathBuf,
    /// Where Protocol Buffers clients connect.
    pub(super) pb: SocketAddr,
    /// Where administrators connect.
    pub(super) admin: SocketAddr,
    /// Where nodes connect for requests.
    pub(super) cluster: SocketAddr,
    /// Where nodes connect for handoff.
    pub(super) bulk: SocketAddr,
    /// The HTTP listener. `None` if the cluster predates HTTP support and has no port left for it.
    pub(super) http: Option<SocketAddr>,
    /// The S3 listener, if the cluster serves S3.
    pub(super) s3: Option<SocketAddr>,
    /// The DynamoDB listener, if the cluster serves tables.
    pub(super) dynamodb: Option<SocketAddr>,
}

impl Layout {
    /// Opens an existing cluster's directory, or creates a new one.
    ///
    /// # Errors
    /// It can't be created, holds other files, or holds a cluster with other parameters.
    pub(super) fn open(dir: &Path, nodes: Option<u16>, base_port: Option<u16>) -> anyhow::Result<Self> {
        let file = dir.join("dev.json");
        let plan = match fs::read(&file) {
            Ok(bytes) => {
                let plan = serde_json::from_slice::<Plan>(&bytes)
                    .with_context(|| format!("{} is corrupt", file.display()))
                    .advise(|| format!("choose another --dir, or remove {}", dir.display()))?;
                agree(dir, &plan, nodes, base_port)?;
                plan
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let plan = Plan {
                    nodes: nodes.unwrap_or(NODES_DEFAULT),
                    base_port: base_port.unwrap_or(BASE_PORT_DEFAULT),
                    left: Vec::new(),
                    s3: false,
                    dynamodb: false,
                };
                check_ports(&plan)?;
                make(dir)?;
                keep(dir, &plan)?;
                plan
            }
            Err(error) => {
                return Err(error)
                    .with_context(|| format!("cannot read {}", file.display()))
                    .advise(|| "make the directory readable for this user, or choose another --dir".into());
            }
        };
        // Child processes need absolute paths.
        let dir = fs::canonicalize(dir).with_context(|| format!("cannot resolve {}", dir.display()))?;
        Ok(Self { dir, plan })
    }

    /// The cluster's directory.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Gives every node an S3 listener, a DynamoDB listener or both, in later runs too.
    ///
    /// # Errors
    /// The last node has no port left, or `dev.json` can't be written.
    pub(super) fn add_listeners(&mut self, s3: bool, dynamodb: bool) -> anyhow::Result<()> {
        let plan =
            Plan { s3: s3 || self.plan.s3, dynamodb: dynamodb || self.plan.dynamodb, ..self.plan.clone() };
        check_ports(&plan)?;
        keep(&self.dir, &plan)?;
        self.plan = plan;
        Ok(())
    }

    /// The path of the nodes' common file of master keys, if the cluster serves S3.
    pub(super) fn key_file(&self) -> Option<PathBuf> {
        self.plan.s3.then(|| self.dir.join("s3.keys"))
    }

    /// The path at which the join token is kept once the cluster has formed.
    pub(super) fn token_file(&self) -> PathBuf {
        self.dir.join(TOKEN_FILE)
    }

    /// The paths and addresses of the nodes that have not left, in order.
    pub(super) fn homes(&self) -> Vec<NodeHome> {
        let stays = |index: &u16| !self.plan.left.contains(index);
        (0..self.plan.nodes).filter(stays).map(|index| self.home(index)).collect()
    }

    /// Allocates paths and addresses for a new node, and records it in `dev.json`.
    ///
    /// # Errors
    /// The node limit is reached, or `dev.json` can't be written.
    pub(super) fn add(&mut self) -> anyhow::Result<NodeHome> {
        let plan = Plan { nodes: self.plan.nodes + 1, ..self.plan.clone() };
        if plan.nodes > NODES_MAX {
            return Err(failure(
                format!("the cluster has had {} nodes, which is the most", self.plan.nodes),
                "use `rondel start` on other machines for a larger one",
            ));
        }
        check_ports(&plan)?;
        keep(&self.dir, &plan)?;
        self.plan = plan;
        Ok(self.home(self.plan.nodes - 1))
    }

    /// Records that a node has left the cluster, so that it is not started again.
    ///
    /// # Errors
    /// `dev.json` can't be written.
    pub(super) fn note_left(&mut self, name: &str) -> anyhow::Result<()> {
        let index = (0..self.plan.nodes).find(|index| self.home(*index).name == name);
        self.plan.left.extend(index.filter(|index| !self.plan.left.contains(index)));
        keep(&self.dir, &self.plan)
    }

    /// Writes `cluster.json` atomically. If it holds a secret, only its owner can read it.
    pub(super) fn publish(&self, cluster: &ClusterFile) -> io::Result<()> {
        let mut text = serde_json::to_vec_pretty(cluster)?;
        text.push(b'\n');
        let write = if cluster.s3_key.is_some() { write_private } else { replace };
        write(&cluster_file(&self.dir), &text)
    }

    fn home(&self, index: u16) -> NodeHome {
        let name = format!("node{}", index + 1);
        let first = self.plan.base_port + index * PORTS_PER_NODE;
        let at = |offset: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, first + offset));
        let folder = self.dir.join(&name);
        NodeHome {
            data: folder.join("data"),
            log: folder.join("log"),
            pb: at(0),
            admin: at(1),
            cluster: at(2),
            bulk: at(3),
            http: first.checked_add(4).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))),
            s3: self.plan.s3.then(|| at(PORTS_USED)),
            dynamodb: self.plan.dynamodb.then(|| at(PORTS_USED + 1)),
            name,
        }
    }
}

impl NodeHome {
    /// The HTTP address, if its port is free.
    pub(super) fn free_http(&self) -> Option<SocketAddr> {
        self.http.filter(|at| TcpListener::bind(at).is_ok())
    }

    /// Lists the node's required ports that are already in use, each with its purpose.
    pub(super) fn taken_ports(&self) -> Vec<String> {
        let tcp = [("pb", self.pb), ("admin", self.admin)]
            .into_iter()
            .chain(self.s3.map(|at| ("s3", at)))
            .chain(self.dynamodb.map(|at| ("dynamodb", at)))
            .map(|(what, at)| (what, at, TcpListener::bind(at).err()));
        let udp = [("cluster", self.cluster), ("bulk", self.bulk)]
            .map(|(what, at)| (what, at, UdpSocket::bind(at).err()));
        let taken = tcp.chain(udp).filter_map(|(what, at, error)| Some((what, at, error?)));
        taken.map(|(what, at, error)| format!("{at} ({what} of {}): {error}", self.name)).collect()
    }
}

fn keep(dir: &Path, plan: &Plan) -> anyhow::Result<()> {
    let file = dir.join("dev.json");
    replace(&file, &serde_json::to_vec(plan)?).with_context(|| format!("cannot write {}", file.display()))
}

fn agree(dir: &Path, plan: &Plan, nodes: Option<u16>, base_port: Option<u16>) -> anyhow::Result<()> {
    let differs = |flag: &str, has: u16, wanted: Option<u16>| match wanted {
        Some(wanted) if wanted != has => Err(failure(
            format!("the cluster in {} was made with {flag} {has}, not {wanted}", dir.display()),
            format!("leave {flag} out to restart it, or choose another --dir for a new one"),
        )),
        _ => Ok(()),
    };
    let left = u16::try_from(plan.left.len()).unwrap_or(plan.nodes);
    differs("--nodes", plan.nodes - left, nodes)?;
    differs("--base-port", plan.base_port, base_port)
}

fn check_ports(plan: &Plan) -> anyhow::Result<()> {
    let optional = if plan.dynamodb { 2 } else { u16::from(plan.s3) };
    let span = (plan.nodes - 1) * PORTS_PER_NODE + PORTS_USED + optional;
    if plan.base_port == 0 || plan.base_port.checked_add(span - 1).is_none() {
        return Err(failure(
            format!(
                "{} nodes need {span} ports from {} on, and there are none above 65535",
                plan.nodes, plan.base_port
            ),
            format!("choose a --base-port from 1024 to {}", u16::MAX - span + 1),
        ));
    }
    Ok(())
}

fn make(dir: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(dir)
        .with_context(|| format!("cannot create the directory {}", dir.display()))
        .advise(|| "choose another --dir".into())?;
    let mut entries = fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    if let Some(entry) = entries.next() {
        let found = entry.map(|entry| entry.file_name().to_string_lossy().into_owned()).unwrap_or_default();
        return Err(failure(
            format!("{} holds something other than a local cluster (for one, `{found}`)", dir.display()),
            "choose a --dir that is empty or does not exist",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::advice;

    #[test]
    fn nodes_have_ports_of_their_own_counted_from_the_base() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::open(&folder.path().join("c"), Some(2), Some(20_000)).unwrap();
        let homes = layout.homes();
        let ports = |home: &NodeHome| {
            [home.pb, home.admin, home.cluster, home.bulk, home.http.unwrap()].map(|at| at.port())
        };
        assert_eq!(ports(&homes[0]), [20_000, 20_001, 20_002, 20_003, 20_004]);
        assert_eq!(ports(&homes[1]), [20_010, 20_011, 20_012, 20_013, 20_014]);
        assert_eq!(homes[1].name, "node2");
    }

    #[test]
    fn an_earlier_cluster_keeps_its_plan_and_refuses_another() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("c");
        let made = Layout::open(&dir, Some(5), Some(20_000)).unwrap().homes();
        assert_eq!(Layout::open(&dir, None, None).unwrap().homes(), made);
        let error = Layout::open(&dir, Some(3), None).unwrap_err();
        assert!(error.to_string().contains("--nodes 5, not 3"), "{error}");
        assert!(advice(&error).unwrap().contains("leave --nodes out"));
    }

    #[test]
    fn a_folder_that_holds_something_else_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("thesis.tex"), "").unwrap();
        let error = Layout::open(folder.path(), None, None).unwrap_err();
        assert!(error.to_string().contains("`thesis.tex`"), "{error}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }

    #[test]
    fn ports_beyond_the_last_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let error = Layout::open(&folder.path().join("c"), Some(3), Some(65_520)).unwrap_err();
        assert!(error.to_string().contains("25 ports from 65520"), "{error}");
        assert!(!folder.path().join("c").exists());
    }

    #[test]
    fn a_taken_port_is_named_with_what_it_is_for() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let home = NodeHome {
            name: "node1".into(),
            data: PathBuf::new(),
            log: PathBuf::new(),
            pb: free,
            admin: address,
            cluster: free,
            bulk: free,
            http: Some(address),
            s3: None,
            dynamodb: None,
        };
        let told = home.taken_ports();
        assert_eq!(told.len(), 1, "a cluster starts without HTTP, too");
        assert!(told[0].starts_with(&format!("{address} (admin of node1)")), "{told:?}");
    }
}
