//! A simulated cluster: production nodes of your application, each with its own machine and disk.
//!
//! A [`TestCluster`] starts the nodes, tracks their handles across restarts, and waits for convergence. Inject node
//! faults through it, so that it never returns the handle of a dead process. Dropping its last clone drops the handles,
//! so no node outlives the simulation.

mod convergence;
mod releases;

pub use convergence::Unsettled;
pub use releases::StartRefusedError;

use super::{Control, CrashMode, ip};
use crate::{
    Cluster,
    consensus::Wish,
    membership::JoinToken,
    node::{Builder, ChangeError, Founding, NodeConfig, NodeState, Origin, PlanView, StartError},
    ring::{Bits, Position},
    store::StoreError,
};
use parking_lot::Mutex;
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    thread,
    time::Duration,
};

/// Every node's data directory, on its own disk.
pub const DATA_DIR: &str = "/data";

const PORT: u16 = 7000;
const BULK_PORT: u16 = 7001;
/// The polling interval of waits.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// The timeout for bootstrap.
const FORM_MAX: Duration = Duration::from_secs(120);

/// The size of a test cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// The number of initial members. They are numbered from 0 unless [renumbered](TestCluster::numbered_from).
    pub nodes: u32,
    /// The ring size.
    pub bits: Bits,
    /// The number of slots per partition.
    pub replicas: u8,
}

impl Shape {
    /// Returns a shape with `nodes` members, 16 partitions and three slots per partition.
    ///
    /// # Panics
    /// Never, since 16 is a valid ring size.
    #[must_use]
    pub fn of(nodes: u32) -> Self {
        Self { nodes, bits: Bits::of_count(16).expect("16 partitions are allowed"), replicas: 3 }
    }
}

/// A cluster of simulated nodes. Cheap to clone.
///
/// Inject faults with [`kill`](Self::kill), [`stop`](Self::stop), [`crash`](Self::crash), [`pause`](Self::pause),
/// [`partition`](Self::partition) and [`wipe`](Self::wipe), and find a key's nodes with [`owners_of`](Self::owners_of).
/// For random faults, draw a schedule from the seed with `nemesis::Draw::new(3).schedule(&mut sim.rng("faults"))`, and
/// `play` it while your clients run.
///
/// The function that adds the application runs at each start of a node, so a crash loses that node's
/// [context](Builder::context). To simulate more than an hour, call `Sim::set_time_max` first.
#[derive(Clone)]
pub struct TestCluster(Arc<Inner>);

struct Inner {
    control: Control,
    shape: Shape,
    application: Application,
    /// The nodes that run another release than `application`.
    releases: Mutex<BTreeMap<u32, Application>>,
    configure: Configure,
    started: Mutex<BTreeMap<u32, Started>>,
    token: Mutex<Option<JoinToken>>,
    /// The numbers of current and joining members.
    members: Mutex<BTreeSet<u32>>,
    /// The nodes that have started with a lost range.
    lacking: Mutex<BTreeSet<u32>>,
}

type Application = Arc<dyn Fn(Builder) -> Builder + Send + Sync>;
type Configure = Box<dyn Fn(u32, &mut NodeConfig) + Send + Sync>;

/// The outcome of a node's last start.
enum Started {
    Here(Cluster),
    Refused(String),
}

impl TestCluster {
    /// Creates a cluster whose nodes run `application`. No node starts before [`TestCluster::form`].
    pub fn new(
        control: &Control,
        shape: Shape,
        application: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Self {
        Self::with_config(control, shape, application, |_, _| ())
    }

    /// As [`TestCluster::new`], with `configure` adjusting a node's configuration at each start.
    pub fn with_config(
        control: &Control,
        shape: Shape,
        application: impl Fn(Builder) -> Builder + Send + Sync + 'static,
        configure: impl Fn(u32, &mut NodeConfig) + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Inner {
            control: control.clone(),
            shape,
            application: Arc::new(application),
            releases: Mutex::default(),
            configure: Box::new(configure),
            started: Mutex::default(),
            token: Mutex::default(),
            members: Mutex::new((0..shape.nodes).collect()),
            lacking: Mutex::default(),
        }))
    }

    /// Numbers the nodes from `first`, so that one simulation can hold several clusters.
    #[must_use]
    pub fn numbered_from(self, first: u32) -> Self {
        *self.0.members.lock() = (first..first + self.0.shape.nodes).collect();
        self
    }

    /// Returns the control handle of the simulation.
    #[must_use]
    pub fn control(&self) -> &Control {
        &self.0.control
    }

    /// Returns the shape with which the cluster was created.
    #[must_use]
    pub fn shape(&self) -> Shape {
        self.0.shape
    }

    /// Returns the numbers of the cluster's nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<u32> {
        self.0.members.lock().iter().copied().collect()
    }

    /// Bootstraps the cluster: starts all nodes, and waits until they are ready and see each other as up.
    ///
    /// # Panics
    /// If a node fails to start, with its error, or if bootstrap times out.
    #[doc(alias = "bootstrap")]
    pub async fn form(&self) {
        let until = self.0.control.elapsed() + FORM_MAX;
        let founder = self.nodes()[0];
        self.start(founder);
        let token = loop {
            self.assert_forming(until);
            if let Some(token) = self.running(founder).and_then(|founder| founder.join_token()) {
                break Some(token.parse().expect("a founder gives a token that can be read"));
            }
            if self.0.shape.nodes == 1 && self.running(founder).is_some() {
                break None;
            }
            self.0.control.sleep(LOOK_EVERY).await;
        };
        *self.0.token.lock() = token;

        self.nodes().into_iter().skip(1).for_each(|node| self.start(node));
        while !self.unrest(&self.nodes()).is_empty() {
            self.assert_forming(until);
            self.0.control.sleep(LOOK_EVERY).await;
        }
    }

    fn assert_forming(&self, until: Duration) {
        let refusals: Vec<_> = self.nodes().into_iter().filter_map(|node| self.refusal(node)).collect();
        assert!(refusals.is_empty(), "a founding member does not start: {}", refusals.join("; "));
        assert!(self.0.control.elapsed() < until, "no cluster has been formed within {FORM_MAX:?}");
    }

    /// Returns a node's handle if it is running.
    #[must_use]
    pub fn running(&self, node: u32) -> Option<Cluster> {
        if !self.0.control.is_running(node) {
            return None;
        }
        match self.0.started.lock().get(&node) {
            Some(Started::Here(cluster)) => Some(cluster.clone()),
            _ => None,
        }
    }

    /// Waits until a node has started, and returns its handle.
    ///
    /// # Panics
    /// If the node fails to start, with its error.
    pub async fn node(&self, node: u32) -> Cluster {
        loop {
            if let Some(cluster) = self.running(node) {
                return cluster;
            }
            if let Some(refusal) = self.refusal(node) {
                panic!("node {node} does not start: {refusal}");
            }
            self.0.control.sleep(LOOK_EVERY).await;
        }
    }

    /// Returns the running owners of a position, in slot order.
    #[must_use]
    pub fn owners_of(&self, position: Position) -> Vec<u32> {
        self.owners_of_first(usize::MAX, position)
    }

    /// As [`TestCluster::owners_of`], for the first `n` slots: the owners of an item with that replication factor.
    #[must_use]
    pub fn owners_of_first(&self, n: usize, position: Position) -> Vec<u32> {
        let running = self.running_nodes();
        let Some((_, any)) = running.first() else { return Vec::new() };
        let number_of = |owner: NodeId| running.iter().find(|(_, node)| node.node() == owner);
        let owners = any.owners_of_first(n, position);
        owners.into_iter().filter_map(number_of).map(|(number, _)| *number).collect()
    }

    /// Returns the running nodes that own no slot of a position, and so are its fallbacks.
    #[doc(alias = "fallback")]
    #[must_use]
    pub fn outsiders_of(&self, position: Position) -> Vec<u32> {
        let owners = self.owners_of(position);
        let numbers = self.running_nodes().into_iter().map(|(number, _)| number);
        numbers.filter(|number| !owners.contains(number)).collect()
    }

    fn running_nodes(&self) -> Vec<(u32, Cluster)> {
        self.nodes().into_iter().filter_map(|node| Some((node, self.running(node)?))).collect()
    }

    /// Returns whether a node is running and ready for client requests.
    #[doc(alias = "ready")]
    #[must_use]
    pub fn is_serving(&self, node: u32) -> bool {
        self.running(node).is_some_and(|cluster| *cluster.state().borrow() == NodeState::Serving)
    }

    /// Returns whether a node is running and answers other members, which it does shortly before it is ready.
    #[must_use]
    pub fn answers_members(&self, node: u32) -> bool {
        self.running(node).is_some_and(|cluster| cluster.state().borrow().answers_members())
    }

    /// Returns the nodes that `node` considers up, including itself. The list is empty if it is not running.
    #[must_use]
    pub fn seen_up_by(&self, node: u32) -> Vec<u32> {
        let Some(peers) = self.running(node).map(|cluster| cluster.shared().peers()) else {
            return Vec::new();
        };
        let is_up = |other: &Cluster| peers.get(&other.node()).is_some_and(|peer| peer.up);
        let running = self.running_nodes().into_iter();
        running.filter(|(other, cluster)| *other == node || is_up(cluster)).map(|(other, _)| other).collect()
    }

    /// Returns the reason if a node has failed to start or is out of service.
    #[must_use]
    pub fn refusal(&self, node: u32) -> Option<String> {
        if let Some(cluster) = self.running(node) {
            return match &*cluster.state().borrow() {
                NodeState::Failed(why) => Some(why.clone()),
                _ => None,
            };
        }
        match self.0.started.lock().get(&node) {
            Some(Started::Refused(why)) => Some(why.clone()),
            _ => None,
        }
    }

    /// Returns the nodes that have ever started with a lost range.
    #[doc(alias = "lost range")]
    #[must_use]
    pub fn started_lacking(&self) -> BTreeSet<u32> {
        self.0.lacking.lock().clone()
    }

    // Fault injection.

    /// Starts a node that is not running.
    pub fn start(&self, node: u32) {
        self.forget(node);
        self.boot(node, node);
    }

    /// Starts a clone of node `of` from the disk of `machine`, which holds a copy of its disk.
    ///
    /// The machine has its own address, so give it a number that no node has.
    pub fn start_copy(&self, machine: u32, of: u32) {
        self.forget(machine);
        self.boot(machine, of);
    }

    fn boot(&self, machine: u32, node: u32) {
        let inner = Arc::downgrade(&self.0);
        self.0.control.start(machine, move |env| {
            let inner = inner.clone();
            async move {
                let Some(builder) = inner.upgrade().map(|inner| {
                    let config = inner.config(machine, node);
                    let release = inner.releases.lock().get(&node).unwrap_or(&inner.application).clone();
                    let mut builder = Cluster::builder(env, config);
                    builder.audits_vnodes = true;
                    release(builder)
                }) else {
                    return;
                };
                let started = builder.start().await;
                if let Some(inner) = inner.upgrade() {
                    inner.note(machine, started);
                }
            }
        });
    }

    /// Kills a node as SIGKILL does. Its writes survive.
    pub fn kill(&self, node: u32) {
        self.0.control.kill(node);
        self.forget(node);
    }

    /// Cuts a node's power. `mode` determines which unsynced writes are lost.
    pub fn crash(&self, node: u32, mode: CrashMode) {
        self.0.control.crash(node, mode);
        self.forget(node);
    }

    /// Kills a node if it is running, and starts it again on the same disk.
    pub fn restart(&self, node: u32) {
        self.kill(node);
        self.boot(node, node);
    }

    /// Stops a node as SIGSTOP does.
    pub fn pause(&self, node: u32) {
        self.0.control.pause(node);
    }

    /// Resumes a paused node.
    pub fn resume(&self, node: u32) {
        self.0.control.resume(node);
    }

    /// Kills a node and empties its disk.
    pub fn wipe(&self, node: u32) {
        self.kill(node);
        self.0.control.disk(node).wipe();
    }

    /// Partitions the network: cuts both directions between nodes of different groups.
    pub fn partition(&self, groups: &[&[u32]]) {
        self.0.control.net().partition(groups);
    }

    /// Cuts a node off from all others.
    pub fn isolate(&self, node: u32) {
        let others: Vec<u32> = self.nodes().into_iter().filter(|other| *other != node).collect();
        self.partition(&[&[node], &others]);
    }

    /// Restores all cut network links.
    pub fn heal(&self) {
        self.0.control.net().heal();
    }

    // Operator actions.

    /// Starts a new node and joins it to the cluster. It is ready when this returns, but owns no slots until
    /// [`TestCluster::commit`].
    ///
    /// # Panics
    /// If the cluster issues no join token, or does not admit the node.
    pub async fn join(&self, node: u32) {
        self.admit(node).await.expect("the cluster decides");
        let joined = self.node(node).await;
        joined.serving().await.expect("a node that has joined serves");
    }

    /// As [`TestCluster::join`], without waiting for the node.
    ///
    /// # Errors
    /// [`ChangeError`] if the cluster can't issue a join token now.
    ///
    /// # Panics
    /// If the token does not parse.
    pub async fn admit(&self, node: u32) -> Result<(), ChangeError> {
        self.issue_token().await?;
        self.add(node);
        Ok(())
    }

    /// As [`TestCluster::admit`], for an empty node on `machine` that has the name of node `of`, and takes its place.
    ///
    /// # Errors
    /// [`ChangeError`] if the cluster can't issue a join token now.
    pub async fn admit_namesake(&self, machine: u32, of: u32) -> Result<(), ChangeError> {
        self.issue_token().await?;
        self.0.members.lock().insert(machine);
        self.start_copy(machine, of);
        Ok(())
    }

    async fn issue_token(&self) -> Result<(), ChangeError> {
        let token = self.ready_member().operator().new_join_token().await?;
        *self.0.token.lock() = Some(token.parse().expect("a member gives a token that can be read"));
        Ok(())
    }

    /// Starts a new node without a join token of its own, for one that finds its cluster by [discovery](Builder::discover).
    pub fn add(&self, node: u32) {
        self.0.members.lock().insert(node);
        self.start(node);
    }

    /// Returns a node's name.
    #[must_use]
    pub fn name_of(node: u32) -> String {
        format!("node-{node}")
    }

    /// Plans and commits the staged changes and joins.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn commit(&self) -> Result<PlanView, ChangeError> {
        let member = self.ready_member();
        let plan = member.operator().plan().await?;
        member.operator().commit(Some(plan.id)).await?;
        Ok(plan)
    }

    /// Starts to decommission a member. It keeps serving until ownership handoff is complete.
    ///
    /// # Errors
    /// [`ChangeError`].
    #[doc(alias = "decommission")]
    pub async fn leave(&self, node: u32) -> Result<PlanView, ChangeError> {
        let leaver = self.node(node).await.node();
        self.ready_member().operator().stage(Wish::Leave { node: leaver, forced: false }).await?;
        self.commit().await
    }

    /// Stages a membership change for the next [`TestCluster::commit`].
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn stage(&self, wish: Wish) -> Result<(), ChangeError> {
        self.ready_member().operator().stage(wish).await
    }

    /// Splits the ring into `partitions`: stages the count, plans and commits. [`TestCluster::shape`] does not change.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` while slots are moving. The count then remains staged.
    pub async fn split(&self, partitions: u32) -> Result<PlanView, ChangeError> {
        self.ready_member().operator().stage_partitions(partitions).await?;
        self.commit().await
    }

    /// Bounds each partition's fallbacks to `count`, or lifts the bound with `None`: stages, plans and commits.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub async fn bound_fallbacks(&self, count: Option<u8>) -> Result<PlanView, ChangeError> {
        self.ready_member().operator().stage_fallbacks(count).await?;
        self.commit().await
    }

    /// Wipes a node's disk, and restarts it under the same name with a new join token.
    ///
    /// # Panics
    /// If the cluster issues no join token.
    pub async fn rejoin(&self, node: u32) {
        self.wipe(node);
        self.issue_token().await.expect("the cluster decides");
        self.start(node);
    }

    /// Kills a node that was removed or will not return, and stops counting it as a member.
    pub fn give_up(&self, node: u32) {
        self.0.members.lock().remove(&node);
        self.kill(node);
    }

    /// Waits until a decommissioned member has shut down.
    pub async fn left(&self, node: u32) {
        let leaver = self.node(node).await;
        let mut state = leaver.state();
        while *state.borrow_and_update() != NodeState::Stopped {
            state.changed().await.expect("this test holds the node");
        }
        self.0.members.lock().remove(&node);
        self.kill(node);
    }

    /// Returns a member for operator commands: one that is ready, is not paused, and has the fewest cut links.
    #[must_use]
    pub fn operator(&self) -> Option<Cluster> {
        let (control, nodes) = (&self.0.control, self.nodes());
        let net = control.net();
        let cut_off = |node: u32| {
            nodes.iter().filter(|other| net.is_cut(node, **other) || net.is_cut(**other, node)).count()
        };
        let asked = nodes.iter().filter(|node| self.is_serving(**node) && !control.is_paused(**node));
        self.running(*asked.min_by_key(|node| cut_off(**node))?)
    }

    fn ready_member(&self) -> Cluster {
        self.operator().expect("a node serves")
    }

    fn forget(&self, node: u32) {
        // Drop the handle outside the lock, since it is often the node's last.
        let last = self.0.started.lock().remove(&node);
        drop(last);
    }

    /// Returns every row of every service on a node.
    ///
    /// # Errors
    /// [`StoreError`]; `Closed` if the node does not run.
    pub async fn rows(&self, node: u32) -> Result<Vec<super::StoredRow>, StoreError> {
        match self.running(node) {
            Some(cluster) => cluster.stored_rows().await,
            None => Err(StoreError::Closed),
        }
    }
}

impl Inner {
    fn config(&self, machine: u32, node: u32) -> NodeConfig {
        let mut config = NodeConfig::new(DATA_DIR, TestCluster::name_of(node));
        // Large enough for a test, and quick to allocate.
        config.store.filter_bytes = 32 << 10;
        config.store.log.store_files = 2;
        // Disable anti-entropy, which would repair what tests of other mechanisms break.
        config.exchange_every = Duration::MAX;
        config.listen = (ip(machine), PORT).into();
        config.bulk_listen = (ip(machine), BULK_PORT).into();
        let token = self.token.lock().clone();
        config.origin = token.map_or_else(|| Origin::Found(self.founding()), Origin::Join);
        (self.configure)(node, &mut config);
        config
    }

    fn founding(&self) -> Founding {
        let Shape { nodes, bits, replicas } = self.shape;
        let founders = u16::try_from(nodes).unwrap_or(u16::MAX);
        Founding { founders, bits, replicas, ..Founding::default() }
    }

    fn note(&self, node: u32, started: Result<Cluster, StartError>) {
        let started = match started {
            Ok(cluster) => {
                if cluster.shared().durable.stats().gap_ppm > 0 {
                    self.lacking.lock().insert(node);
                }
                Started::Here(cluster)
            }
            Err(error) => {
                self.control.note(&format!("node {node} does not start: {error}"));
                Started::Refused(error.to_string())
            }
        };
        let before = self.started.lock().insert(node, started);
        drop(before);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if thread::panicking() {
            // The destructors of an interrupted node may panic too, which would hide the first panic.
            let handles = std::mem::take(&mut *self.started.lock());
            handles.into_values().for_each(std::mem::forget);
        }
    }
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("TestCluster").field("shape", &self.0.shape).finish_non_exhaustive()
    }
}
