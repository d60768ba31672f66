//! The process supervisor of a local cluster. It starts, signals and reaps the nodes, and keeps `cluster.json` current.
//!
//! The nodes are children of this single-threaded process. The task that reaps a child clears its pid before any other
//! task runs, so a signal never reaches a process that has reused the pid.

use super::{
    aws,
    layout::{Layout, NodeHome},
};
use crate::{
    admin_client,
    cluster_file::{ClusterFile, ClusterFileNode, S3Key, read_cluster_file},
    failure::{Kind, failure, failure_of},
    output::{Output, message},
    rt,
};
use anyhow::Context;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use parking_lot::Mutex;
use rondel_admin::{api::cluster::Token, api::status::Health};
use rondel_core::env::Env;
use rondel_node::{TOKEN_FILE, files::write_private};
use std::{
    env, fs, io,
    net::SocketAddr,
    path::PathBuf,
    process::{ExitStatus, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    process::{Child, Command},
    sync::watch,
};

/// The configuration keys that the supervisor sets for each node, regardless of `--set`.
pub(super) const OWN_KEYS: [&str; 11] = [
    "node.name",
    "node.dir",
    "listen.pb",
    "listen.http",
    "listen.admin",
    "listen.cluster",
    "listen.bulk",
    "advertise.host",
    "advertise.bulk",
    "cluster.join",
    "cluster.founders",
];
/// The configuration key that the supervisor sets for each node of a cluster with S3.
pub(super) const S3_LISTENER: &str = "listen.s3";
/// The configuration key that the supervisor sets for each node of a cluster with tables.
pub(super) const DYNAMODB_LISTENER: &str = "listen.dynamodb";
/// How long a node may take to become ready.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// How long a node may take to stop when asked to.
const STOP_WITHIN: Duration = Duration::from_secs(20);
/// Polling interval while a node starts.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// How much of a log is shown when its node fails.
const LOG_LINES_SHOWN: usize = 12;

/// The processes of one cluster.
pub(super) struct Supervisor {
    layout: Mutex<Layout>,
    nodes: Mutex<Vec<Arc<Node>>>,
    env: Env,
    output: Output,
    program: PathBuf,
    extra: Vec<String>,
    stopping: AtomicBool,
    s3_key: Mutex<Option<S3Key>>,
    /// The environment variable that names the file of S3 master keys.
    key_file_variable: Option<(String, PathBuf)>,
}

struct Node {
    home: NodeHome,
    process: watch::Sender<Process>,
    /// Whether the node was asked to stop. A node that exits successfully without that has left the cluster.
    told_to_end: AtomicBool,
    /// Whether its HTTP port was free when its process was started.
    has_http: AtomicBool,
}

/// What a node's process is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Process {
    Running { pid: u32 },
    Ended { status: Option<ExitStatus> },
}

/// Why a readiness check failed.
enum NotReady {
    /// A temporary failure, with its reason.
    Yet(String),
    /// A permanent failure.
    Ever,
}

impl Process {
    fn pid(self) -> Option<u32> {
        match self {
            Self::Running { pid } => Some(pid),
            Self::Ended { .. } => None,
        }
    }
}

impl Supervisor {
    /// Creates a supervisor without starting any node. `extra` arguments go to every node. Requires a tokio runtime.
    pub(super) fn new(layout: Layout, extra: Vec<String>, output: Output) -> anyhow::Result<Arc<Self>> {
        let nodes = layout.homes().into_iter().map(|home| Arc::new(Node::new(home)));
        // A key that can't be read is replaced by a new one.
        let s3_key = read_cluster_file(layout.dir()).ok().flatten().and_then(|cluster| cluster.s3_key);
        Ok(Arc::new(Self {
            s3_key: Mutex::new(s3_key),
            key_file_variable: aws::provide_key_file(&layout, &extra)?,
            nodes: Mutex::new(nodes.collect()),
            layout: Mutex::new(layout),
            env: Env::production(),
            output,
            program: env::current_exe().context("cannot determine the path of this executable")?,
            extra,
            stopping: AtomicBool::new(false),
        }))
    }

    /// Starts all nodes and waits until they are ready.
    ///
    /// # Errors
    /// A port is in use, or a node exits or is not ready in time. The error includes the end of its log.
    pub(super) async fn start_all(self: &Arc<Self>) -> anyhow::Result<()> {
        let nodes = self.nodes();
        self.check_ports(&nodes)?;
        let (first, others) = nodes.split_first().context("a cluster has at least one node")?;
        self.spawn(first)?;
        if !others.is_empty() && !self.layout().token_file().exists() {
            self.token_written(first).await?;
        }
        for node in others {
            self.spawn(node)?;
        }
        for node in &nodes {
            self.ready(node).await?;
        }
        self.keep_token(first)
    }

    /// Starts a new node, which joins the cluster, and waits until it is ready. It owns no slots yet.
    ///
    /// # Errors
    /// No node returns a join token, or as [`Supervisor::start_all`].
    pub(super) async fn add(self: &Arc<Self>) -> anyhow::Result<String> {
        self.renew_token().await?;
        let home = self.layout.lock().add()?;
        let node = Arc::new(Node::new(home));
        self.check_ports(std::slice::from_ref(&node))?;
        self.nodes.lock().push(node.clone());
        self.spawn(&node)?;
        self.ready(&node).await?;
        Ok(node.home.name.clone())
    }

    /// Writes a new join token to the file that starting nodes read.
    async fn renew_token(&self) -> anyhow::Result<()> {
        let (token, kept) = (self.new_token().await?, self.layout().token_file());
        write_private(&kept, format!("{token}\n").as_bytes())
            .with_context(|| format!("cannot write {}", kept.display()))
    }

    /// Requests a join token from any running node.
    async fn new_token(&self) -> anyhow::Result<String> {
        let mut last = failure("no node is running", "start one with `rondel dev start NODE`");
        for node in self.nodes().iter().filter(|node| node.process.borrow().pid().is_some()) {
            let admin = node.home.admin.to_string();
            match admin_client::post(&admin, "/v1/cluster/token", &serde_json::json!({})).await {
                Ok(answer) if answer.status.is_success() => {
                    return Ok(admin_client::decode::<Token>(&answer, &admin, "/v1/cluster/token")?.token);
                }
                Ok(answer) => {
                    let why = answer.refusal().unwrap_or_else(|| answer.text());
                    last = failure(why, answer.advice().unwrap_or_else(|| "see `rondel status`".into()));
                }
                Err(error) => last = failure(message(&error), "see `rondel status`"),
            }
        }
        Err(last.context("no node can issue a join token"))
    }

    fn layout(&self) -> Layout {
        self.layout.lock().clone()
    }

    fn nodes(&self) -> Vec<Arc<Node>> {
        self.nodes.lock().clone()
    }

    /// Stores the join token outside the data directories, so that a wiped node rejoins instead of bootstrapping
    /// another cluster.
    fn keep_token(&self, first: &Node) -> anyhow::Result<()> {
        let kept = self.layout().token_file();
        if kept.exists() || !token_file(&first.home).exists() {
            return Ok(());
        }
        let keep = fs::read(token_file(&first.home)).and_then(|token| write_private(&kept, &token));
        keep.with_context(|| format!("cannot write {}", kept.display()))
    }

    /// Restarts a node and waits until it is ready.
    ///
    /// # Errors
    /// There is no such node, it runs already, or as [`Supervisor::start_all`].
    pub(super) async fn start(self: &Arc<Self>, name: &str) -> anyhow::Result<()> {
        let node = self.node(name)?;
        if let Some(pid) = node.process.borrow().pid() {
            return Err(failure(format!("{name} is already running (process {pid})"), "stop it first"));
        }
        self.check_ports(std::slice::from_ref(&node))?;
        let is_empty = fs::read_dir(&node.home.data).map_or(true, |mut entries| entries.next().is_none());
        if is_empty && self.nodes().len() > 1 {
            // The node has lost its data, and needs a new token to rejoin in its old place.
            self.renew_token().await?;
        }
        self.spawn(&node)?;
        self.ready(&node).await
    }

    /// Kills a node with SIGKILL.
    ///
    /// # Errors
    /// There is no such node, or it does not run.
    pub(super) async fn kill(&self, name: &str) -> anyhow::Result<()> {
        let node = self.node(name)?;
        self.signal(&node, Signal::SIGKILL)?;
        node.ended().await;
        Ok(())
    }

    /// Pauses a node with SIGSTOP.
    ///
    /// # Errors
    /// As [`Supervisor::kill`].
    pub(super) fn pause(&self, name: &str) -> anyhow::Result<()> {
        self.signal(&*self.node(name)?, Signal::SIGSTOP)
    }

    /// Resumes a paused node.
    ///
    /// # Errors
    /// As [`Supervisor::kill`].
    pub(super) fn resume(&self, name: &str) -> anyhow::Result<()> {
        self.signal(&*self.node(name)?, Signal::SIGCONT)
    }

    /// Stops a node gracefully, and waits for it to exit.
    ///
    /// # Errors
    /// As [`Supervisor::kill`], or it does not exit in time.
    pub(super) async fn stop(&self, name: &str) -> anyhow::Result<()> {
        let node = self.node(name)?;
        self.ask_to_end(&node)?;
        match rt::timeout(STOP_WITHIN, node.ended()).await {
            Ok(_) => Ok(()),
            Err(_) => Err(failure(
                format!("{name} has not exited within {} s", STOP_WITHIN.as_secs()),
                format!("see {}; `rondel dev kill {name}` kills it", node.home.log.display()),
            )),
        }
    }

    /// Stops all nodes gracefully, and kills those that do not exit in time.
    pub(super) async fn stop_all(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        let nodes = self.nodes();
        for node in &nodes {
            // Signalling fails harmlessly if the node has just exited.
            let _ = self.ask_to_end(node);
        }
        let all_ended = async {
            for node in &nodes {
                node.ended().await;
            }
        };
        if rt::timeout(STOP_WITHIN, all_ended).await.is_err() {
            self.output
                .note(format!("some nodes have not exited within {} s; killing them", STOP_WITHIN.as_secs()));
            self.kill_all().await;
        }
    }

    /// Kills all nodes.
    pub(super) async fn kill_all(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        let nodes = self.nodes();
        for node in &nodes {
            let _ = self.signal(node, Signal::SIGKILL);
        }
        for node in &nodes {
            node.ended().await;
        }
    }

    /// Returns the current contents for `cluster.json`.
    pub(super) fn cluster(&self) -> ClusterFile {
        let nodes = self.nodes();
        let nodes = nodes.iter().map(|node| ClusterFileNode {
            name: node.home.name.clone(),
            pid: node.process.borrow().pid(),
            dir: node.home.data.clone(),
            pb: node.home.pb.to_string(),
            admin: node.home.admin.to_string(),
            http: node.http().map(|at| at.to_string()),
            s3: node.home.s3.map(|at| at.to_string()),
            dynamodb: node.home.dynamodb.map(|at| at.to_string()),
        });
        let s3_key = self.s3_key.lock().clone();
        ClusterFile { nodes: nodes.collect(), s3_key }
    }

    /// Adds the access key to `cluster.json`.
    pub(super) fn publish_s3_key(&self, key: S3Key) {
        *self.s3_key.lock() = Some(key);
        self.publish();
    }

    fn node(&self, name: &str) -> anyhow::Result<Arc<Node>> {
        let nodes = self.nodes();
        nodes.iter().find(|node| node.home.name == name).cloned().ok_or_else(|| {
            let names = nodes.iter().map(|node| node.home.name.as_str()).collect::<Vec<_>>();
            let advice = format!("give one of {}", names.join(", "));
            failure_of(Kind::NotFound, format!("there is no node `{name}`"), advice)
        })
    }

    fn check_ports(&self, nodes: &[Arc<Node>]) -> anyhow::Result<()> {
        let taken = nodes.iter().flat_map(|node| node.home.taken_ports()).collect::<Vec<_>>();
        if taken.is_empty() {
            return Ok(());
        }
        Err(failure(
            format!("ports are in use:\n  {}", taken.join("\n  ")),
            "stop what uses them, or choose another --base-port (with another --dir if this one has a cluster)",
        ))
    }

    fn spawn(self: &Arc<Self>, node: &Node) -> anyhow::Result<()> {
        let home = &node.home;
        fs::create_dir_all(&home.data).with_context(|| format!("cannot create {}", home.data.display()))?;
        let log = fs::File::options().create(true).append(true).open(&home.log);
        let log = log.with_context(|| format!("cannot open {}", home.log.display()))?;
        node.has_http.store(home.free_http().is_some(), Ordering::Relaxed);
        if node.http().is_none() {
            self.output.note(format!("{} starts without HTTP: its port is in use", home.name));
        }
        let mut child = Command::new(&self.program)
            .args(self.arguments(node))
            .envs(self.key_file_variable.clone())
            .envs(self.memory_variable())
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            // A separate process group keeps Ctrl-C from the nodes. The supervisor stops them itself.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {}", self.program.display()))?;
        let pid = child.id().context("the child has ended before it was started")?;
        node.process.send_replace(Process::Running { pid });
        self.publish();
        let (this, name) = (Arc::clone(self), home.name.clone());
        self.env.spawn("await a node's process", async move {
            let status = reap(&mut child).await;
            this.note_end(&name, status);
        });
        Ok(())
    }

    /// Returns a node's share of this machine's memory. It is no flag, which a downgraded node would refuse.
    fn memory_variable(&self) -> Option<(&'static str, String)> {
        const NAME: &str = "RONDEL_NODE_MEMORY_BYTES";
        const SHARE_MIB_MIN: u64 = 128;

        let memory_mib = rondel_core::node::Resources::detect().memory_bytes? >> 20;
        let share_mib = (memory_mib / self.nodes().len().max(1) as u64).max(SHARE_MIB_MIN);
        env::var_os(NAME).is_none().then(|| (NAME, format!("{share_mib}MiB")))
    }

    fn arguments(&self, node: &Node) -> Vec<String> {
        let home = &node.home;
        let (kept, nodes) = (self.layout().token_file(), self.nodes());
        let join = match nodes.first() {
            _ if kept.exists() => format!("@{}", kept.display()),
            Some(first) if first.home != *home => format!("@{}", token_file(&first.home).display()),
            _ => String::new(),
        };
        let founders = if join.is_empty() { nodes.len() } else { 1 };
        let settings = [
            ("node.name", home.name.clone()),
            ("node.dir", home.data.display().to_string()),
            ("listen.pb", home.pb.to_string()),
            ("listen.http", node.http().map_or_else(|| "none".to_owned(), |at| at.to_string())),
            ("listen.admin", home.admin.to_string()),
            ("listen.cluster", home.cluster.to_string()),
            ("listen.bulk", home.bulk.to_string()),
            ("advertise.host", String::new()),
            ("advertise.bulk", String::new()),
            ("cluster.join", join),
            ("cluster.founders", founders.to_string()),
        ];
        debug_assert_eq!(settings.each_ref().map(|(key, _)| *key), OWN_KEYS);
        // All nodes share this machine's cores.
        let share = (rondel_node::config::cores() / nodes.len().max(1)).max(1);
        let shares = ["node.workers", "node.lanes"].map(|key| format!("{key}={share}"));
        let settings = settings.into_iter().chain(home.s3.map(|at| (S3_LISTENER, at.to_string())));
        let settings = settings.chain(home.dynamodb.map(|at| (DYNAMODB_LISTENER, at.to_string())));
        let settings = settings.map(|(key, value)| format!("{key}={value}"));
        let mut arguments = vec!["start".to_owned(), "--until-stdin-closes".to_owned()];
        for assignment in shares.into_iter().chain(self.extra.iter().cloned()).chain(settings) {
            arguments.extend(["--set".to_owned(), assignment]);
        }
        arguments
    }

    /// Waits for the join token, which the first node of a new cluster writes at startup.
    async fn token_written(&self, node: &Node) -> anyhow::Result<()> {
        let token = token_file(&node.home);
        let not_yet = || NotReady::Yet("it is not there".into());
        let written = || std::future::ready(if token.exists() { Ok(()) } else { Err(not_yet()) });
        self.until(node, "has not written its join token", written).await
    }

    async fn ready(&self, node: &Node) -> anyhow::Result<()> {
        let admin = node.home.admin.to_string();
        let serves = || async {
            match admin_client::get(&admin, "/health").await {
                Ok(answer) if answer.status.is_success() => Ok(()),
                Ok(answer) => match admin_client::decode::<Health>(&answer, &admin, "/health") {
                    Ok(Health { withdrawn: true, .. }) => Err(NotReady::Ever),
                    Ok(Health { reason: Some(reason), .. }) => Err(NotReady::Yet(reason)),
                    _ => Err(NotReady::Yet(answer.text())),
                },
                Err(error) => Err(NotReady::Yet(message(&error))),
            }
        };
        self.until(node, "is not ready", serves).await
    }

    /// Polls until the check succeeds, the process exits, or the time is up.
    async fn until<F: Future<Output = Result<(), NotReady>>>(
        &self,
        node: &Node,
        what: &str,
        ask: impl Fn() -> F,
    ) -> anyhow::Result<()> {
        let give_up = rt::now() + READY_WITHIN;
        loop {
            if let Process::Ended { status } = *node.process.borrow() {
                let how = status.map_or_else(|| "in an unknown way".to_owned(), |status| status.to_string());
                return Err(self.failed(node, &format!("exited ({how})")));
            }
            match ask().await {
                Ok(()) => return Ok(()),
                Err(NotReady::Ever) => return Err(self.failed(node, "is out of service")),
                Err(NotReady::Yet(why)) if rt::now() >= give_up => {
                    let within = READY_WITHIN.as_secs();
                    return Err(self.failed(node, &format!("{what} within {within} s: {why}")));
                }
                Err(NotReady::Yet(_)) => rt::sleep(ASK_EVERY).await,
            }
        }
    }

    fn failed(&self, node: &Node, what: &str) -> anyhow::Error {
        let log = fs::read(&node.home.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines = log.lines().collect::<Vec<_>>();
        let shown = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n  ");
        failure(
            format!("{} {what}; its log ends:\n  {shown}", node.home.name),
            format!("the full log is {}", node.home.log.display()),
        )
    }

    fn ask_to_end(&self, node: &Node) -> anyhow::Result<()> {
        node.told_to_end.store(true, Ordering::Relaxed);
        self.signal(node, Signal::SIGTERM)?;
        // A paused process handles the signal only after it resumes.
        self.signal(node, Signal::SIGCONT)
    }

    fn signal(&self, node: &Node, signal: Signal) -> anyhow::Result<()> {
        let name = &node.home.name;
        let Some(pid) = node.process.borrow().pid() else {
            return Err(failure(
                format!("{name} is not running"),
                format!("`rondel dev start {name}` starts it"),
            ));
        };
        let pid = i32::try_from(pid).context("a process id beyond the system's range")?;
        kill(Pid::from_raw(pid), signal).with_context(|| format!("cannot signal {name} (process {pid})"))
    }

    fn note_end(&self, name: &str, status: Option<ExitStatus>) {
        let mut left = false;
        if let Ok(node) = self.node(name) {
            let told =
                node.told_to_end.swap(false, Ordering::Relaxed) || self.stopping.load(Ordering::Relaxed);
            left = !told && status.is_some_and(|status| status.success());
            node.process.send_replace(Process::Ended { status });
        }
        if left {
            self.nodes.lock().retain(|node| node.home.name != name);
            if let Err(error) = self.layout.lock().note_left(name) {
                self.output.note(message(&error));
            }
            self.publish();
            return self.output.note(format!("{name} has left the cluster; its data can be removed"));
        }
        self.publish();
        if !self.stopping.load(Ordering::Relaxed) {
            let how = status.map_or_else(|| "in an unknown way".to_owned(), |status| status.to_string());
            self.output.note(format!("{name} exited ({how})"));
        }
    }

    fn publish(&self) {
        let layout = self.layout();
        if let Err(error) = layout.publish(&self.cluster()) {
            self.output.note(format!("cannot write cluster.json in {}: {error}", layout.dir().display()));
        }
    }
}

impl Node {
    fn new(home: NodeHome) -> Self {
        let ended = Process::Ended { status: None };
        Self {
            home,
            process: watch::channel(ended).0,
            told_to_end: AtomicBool::new(false),
            has_http: AtomicBool::new(false),
        }
    }

    /// Where HTTP clients connect.
    fn http(&self) -> Option<SocketAddr> {
        self.home.http.filter(|_| self.has_http.load(Ordering::Relaxed))
    }

    /// Completes once no process is running.
    async fn ended(&self) {
        let mut process = self.process.subscribe();
        // The sender lives as long as this node.
        let _ = process.wait_for(|process| process.pid().is_none()).await;
    }
}

/// The path at which the bootstrapping node writes the join token.
fn token_file(home: &NodeHome) -> PathBuf {
    home.data.join(TOKEN_FILE)
}

async fn reap(child: &mut Child) -> Option<ExitStatus> {
    // Keep stdin open: `wait` would close it, which tells a node to stop.
    let _stdin = child.stdin.take();
    let status: io::Result<ExitStatus> = child.wait().await;
    status.ok()
}
