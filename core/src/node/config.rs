//! Node configuration.

use crate::{
    consensus::PropertySet, liveness, membership::JoinToken, request::DEADLINE_MAX, ring::Bits,
    store::StoreConfig,
};
use std::{net::SocketAddr, path::PathBuf, time::Duration};

/// The default number of slots per partition in a new cluster.
pub const REPLICAS_DEFAULT: u8 = 3;

/// The configuration of a node. [`NodeConfig::new`] configures a node that bootstraps a single-node cluster.
///
/// # Embedding a node
///
/// This program starts a node without `rondel-app`, and implements by hand the traits that `#[table]` would generate:
///
/// ```no_run
/// use rondel_core::{
///     Cluster,
///     env::Env,
///     message,
///     node::NodeConfig,
///     proto::{Msg, id::Actor},
///     table::{Entry, Keyed, Read, Update},
///     vnode::{BoxError, Ctx, Refusal, Registry, Storage},
///     wire,
/// };
/// use std::collections::BTreeMap;
///
/// /// What is kept for one key: what each actor has counted.
/// #[wire]
/// #[derive(Default)]
/// struct Count {
///     by: BTreeMap<Actor, u64>,
/// }
///
/// impl Entry for Count {
///     const NAME: &'static str = "count";
///
///     fn merge(&mut self, other: Self) {
///         for (actor, count) in other.by {
///             let held = self.by.entry(actor).or_default();
///             *held = count.max(*held);
///         }
///     }
///
///     fn messages(on: &mut Registry<Keyed<Self>>) {
///         on.on::<Add>();
///     }
/// }
///
/// /// Adds to the counter, and replies with what one replica then sees.
/// #[message(id = 1, reply = u64, write)]
/// struct Add {
///     amount: u64,
/// }
///
/// impl Update<Count> for Add {
///     fn update(add: &Msg<Self>, count: &mut Count, ctx: &mut Ctx<'_, Count>) -> Result<u64, Refusal> {
///         let own = count.by.entry(ctx.actor()?).or_default();
///         *own = own.checked_add(add.amount.to_native()).ok_or(Refusal::Because("the counter is full".into()))?;
///         Ok(count.by.values().sum())
///     }
/// }
///
/// /// What a quorum of replicas sees.
/// struct Total;
///
/// impl Read<Count> for Total {
///     type Reply = u64;
///
///     fn read(self, count: &Count) -> u64 {
///         count.by.values().sum()
///     }
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), BoxError> {
///     let config = NodeConfig::new("data", "first");
///     let cluster = Cluster::builder(Env::production(), config).table::<Count>(Storage::Durable).start().await?;
///     cluster.serving().await?;
///     let counts = cluster.table::<Count>();
///     counts.update("visits", Add { amount: 1 }).await?;
///     println!("{}", counts.get("visits", Total).await?);
///     cluster.shutdown().await;
///     Ok(())
/// }
/// ```
///
/// To form a cluster, give [`NodeConfig::listen`] and [`NodeConfig::bulk_listen`] fixed addresses. Set
/// [`NodeConfig::origin`] to `Origin::Found` on the first node, and on the others to `Origin::Join` with its
/// [`Cluster::join_token`](crate::Cluster::join_token). Nodes that you add later need a [new token](crate::node::Operator::new_join_token).
/// [`Resources`](crate::node::Resources) has cache sizes that suit a machine.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The directory for all durable state. It is created if it is missing.
    pub data_dir: PathBuf,
    /// The node's human-readable name, unique in the cluster.
    pub name: String,
    /// The UDP address for requests from other nodes. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The UDP address for bulk transfers. Port 0 picks a free port.
    pub bulk_listen: SocketAddr,
    /// The address at which other nodes reach `listen`. Defaults to `listen` when the node enters its cluster. A member
    /// changes its addresses by starting with other values here and in `bulk_advertise`.
    pub advertise: Option<SocketAddr>,
    /// The address at which other nodes reach `bulk_listen`. Defaults to `bulk_listen`.
    pub bulk_advertise: Option<SocketAddr>,
    /// The node's failure domain. Replicas are spread over zones.
    pub zone: String,
    /// The node's share of the data, as a weight relative to the other members.
    pub capacity: u32,
    /// Whether the node bootstraps or joins a cluster if its data directory is empty. A directory never changes
    /// clusters.
    pub origin: Origin,
    /// The initial property sets of a cluster that this node bootstraps: see [`NodeConfig::found_with`].
    pub founding_properties: Vec<PropertySet>,
    /// The number of lanes, the threads or tasks that run the vnodes of a service. At least 1.
    #[doc(alias = "worker threads")]
    pub lanes: usize,
    /// The storage engine's configuration.
    pub store: StoreConfig,
    /// The rate limit for incoming ownership handoff, in bytes per second. Default 64 MiB.
    /// [`Operator::limit_transfers`](crate::node::Operator::limit_transfers) changes it at run time.
    pub transfer_bytes_per_s: u64,
    /// The interval between anti-entropy rounds. Default 10 s.
    #[doc(alias = "anti-entropy")]
    pub exchange_every: Duration,
    /// The grace period of tombstone garbage collection: how long every owner must have held a tombstone or an expired
    /// item before it is collected. Default 24 h.
    ///
    /// It must be well above the longest time that a request or the transfer of an item can take. Use less than ten
    /// minutes only in tests.
    #[doc(alias = "tombstone garbage collection")]
    pub reap_after: Duration,
    /// The upper bound on request deadlines; longer ones are shortened. A protocol step that must outwait all earlier
    /// messages waits twice this long. The default and maximum is [`DEADLINE_MAX`].
    pub deadline_max: Duration,
    /// The failure detector's timings.
    pub liveness: liveness::Config,
    #[doc(hidden)]
    #[deprecated(since = "0.1.5", note = "has no effect")]
    #[expect(deprecated, reason = "the field is released")]
    pub mutants: crate::mutant::Mutants,
}

/// How a node with an empty data directory gets its cluster.
#[derive(Debug, Clone)]
pub enum Origin {
    /// Bootstraps a new cluster.
    Found(Founding),
    /// Joins the cluster that issued this token.
    Join(JoinToken),
}

/// The parameters for bootstrapping a cluster.
#[doc(alias = "bootstrap")]
#[derive(Debug, Clone)]
pub struct Founding {
    /// The cluster's human-readable name.
    pub cluster: String,
    /// The number of initial members, including this node. The cluster serves once all of them have joined.
    #[doc(alias = "initial members")]
    pub founders: u16,
    /// The number of partitions of the ring, as a power of two.
    pub bits: Bits,
    /// The number of slots per partition, which is the largest possible `n_val`.
    pub replicas: u8,
}

impl Default for Founding {
    fn default() -> Self {
        Self { cluster: "rondel".into(), founders: 1, bits: Bits::DEFAULT, replicas: REPLICAS_DEFAULT }
    }
}

impl NodeConfig {
    /// Returns the configuration of a node that bootstraps a single-node cluster on the loopback interface.
    #[must_use]
    pub fn new(data_dir: impl Into<PathBuf>, name: impl Into<String>) -> Self {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        Self {
            data_dir: data_dir.into(),
            name: name.into(),
            listen: any,
            bulk_listen: any,
            advertise: None,
            bulk_advertise: None,
            zone: "default".into(),
            capacity: 100,
            origin: Origin::Found(Founding::default()),
            founding_properties: Vec::new(),
            lanes: 1,
            store: StoreConfig::default(),
            transfer_bytes_per_s: 64 << 20,
            exchange_every: Duration::from_secs(10),
            reap_after: Duration::from_secs(24 * 3600),
            deadline_max: DEADLINE_MAX,
            liveness: liveness::Config::default(),
            #[expect(deprecated, reason = "the field is released")]
            mutants: Default::default(),
        }
    }
}
