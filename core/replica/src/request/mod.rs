//! Requests to a service, and their coordination: quorum reads, quorum writes and coverage queries.
//!
//! The methods of a [`Service`] handle build [`Request`]s. Set a request's options, then await it:
//!
//! | method | sent to | result |
//! |---|---|---|
//! | [`one`](Service::one) | the best replica | its reply |
//! | [`all`](Service::all) | every replica | every reply or failure |
//! | [`quorum`](Service::quorum) | every replica | the merged replies of a quorum |
//! | [`read`](Service::read) | R replicas | the merged item; read repair updates stale replicas |
//! | [`update`](Service::update) | a coordinator, which replicates the item | its reply, once W replicas have the write, by default on disk |
//! | [`partition_command`](Service::partition_command) | one vnode of a partition, or of each | its reply, or all replies |
//! | [`scan`](Service::scan) | one replica of every partition | a stream of rows |
//! | [`stage`](Service::stage) | one replica of each key in a stream | a stream of outputs; see [`pipe`](crate::pipe) |
//! | [`coverage`](Service::coverage) | one replica of every partition | each node's reply; see [`local`](crate::local) |

mod allowance;
mod ask;
mod calls;
mod causes;
mod coordinated;
mod corrupt;
mod cover;
#[doc(hidden)]
pub mod coverage;
mod first_owner;
pub(crate) mod first_replica;
#[doc(hidden)]
pub mod holders;
pub(crate) mod local;
mod loss;
#[doc(hidden)]
pub mod meter;
#[doc(hidden)]
pub mod missed;
mod options;
mod partition;
#[doc(hidden)]
pub mod pipe;
#[doc(hidden)]
pub mod query;
#[doc(hidden)]
pub mod read;
#[doc(hidden)]
pub mod register;
mod releases;
mod replica_calls;
#[doc(hidden)]
pub mod replica_lag;
#[doc(hidden)]
pub mod route;
#[doc(hidden)]
pub mod routing;
mod rows;
#[doc(hidden)]
pub mod scan;
mod scatter;
mod shedding;
#[doc(hidden)]
pub mod stateful;
mod surplus_replicas;
#[doc(hidden)]
pub mod totals;
mod uncoordinated;
#[doc(hidden)]
pub mod watch;
#[doc(hidden)]
pub mod write;

pub use crate::{
    origin::{ClientConnection, RequestOrigin},
    quorum::Achieved,
    store::Total,
};
pub use allowance::{RowGate, keep_row_memory, take_row_memory, with_row_gate};
pub use calls::{ReadCall, Sent};
pub use meter::{count_touched, measure_rows, measure_rows_for};
pub use options::{DEADLINE_DEFAULT, DEADLINE_MAX, Need, Options, RequestError, Requirement};
pub use partition::{AtPartition, Cover, PartitionCommand};
pub use query::{
    Candidate, CandidatePage, Direction, IndexEntry, IndexPage, IndexQuery, IndexRange, PAGE_ENTRIES_MAX,
    ValuePage,
};
pub use rows::Rows;
pub use scan::plan::{ChangeCursors, EncodedRows, ScanPlan};
pub use watch::Watch;

/// The earlier name of [`ReadCall`].
#[deprecated(since = "0.1.4", note = "renamed to `ReadCall`")]
pub type Asked<E, R> = ReadCall<E, R>;

#[doc(hidden)]
pub use loss::is_of_a_lost_node;

use ask::ask;

use crate::{
    dispatch::Shared,
    quorum::Quorum,
    reply::Failure,
    table::{Entry, Keyed, Read},
    topology::Topology,
    vnode::{Handle, Scan, Vnode, schema::former},
};
use bytes::Bytes;
use rondel_proto::{
    Message, Msg, Wire,
    frame::KEY_BYTES_MAX,
    id::{NodeId, RequestId},
};
use std::{
    fmt,
    marker::PhantomData,
    sync::Arc,
    time::{Duration, Instant},
};

pub use crate::limits::{ITEM_BYTES_MAX, MERGED_ITEM_BYTES_MAX};
#[doc(hidden)]
pub use crate::{limits::N_DEFAULT, vnode::oversized::is_unsendable};

/// A message whose replies from several replicas can be merged.
#[diagnostic::on_unimplemented(
    message = "core does not know how to merge replies to `{Self}`",
    note = "implement `Merge` for `{Self}`, or ask one replica with `.one(..)`, or take all replies with `.all(..)`"
)]
pub trait Merge: Message {
    /// Merges the replies, of which there is at least one.
    fn merge(replies: Vec<Msg<Self::Reply>>) -> Self::Reply;
}

/// A handle to a service of this node's cluster. Cheap to clone.
pub struct Service<V: Vnode> {
    #[doc(hidden)]
    pub shared: Arc<Shared>,
    #[doc(hidden)]
    pub index: usize,
    of: PhantomData<fn() -> V>,
}

/// A handle to a table: a service of its vnode [`Keyed`].
pub type Table<E> = Service<Keyed<E>>;

impl<V: Vnode> Clone for Service<V> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone(), index: self.index, of: PhantomData }
    }
}

impl<V: Vnode> fmt::Debug for Service<V> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Service({})", V::NAME)
    }
}

/// A request builder. Set its options, then await it to send it.
#[must_use = "a request is sent when it is awaited"]
pub struct Request<V: Vnode, K> {
    service: Service<V>,
    key: Bytes,
    options: Options,
    by_first_owner: bool,
    bulk: bool,
    is_stamped_on_arrival: bool,
    kind: K,
}

/// See [`Service::one`].
#[derive(Debug)]
pub struct One<M>(M);
/// See [`Service::all`].
#[derive(Debug)]
pub struct All<M>(M);
/// See [`Service::quorum`].
#[derive(Debug)]
pub struct OfQuorum<M>(M);
/// See [`Service::update`].
#[derive(Debug)]
pub struct Update<M>(M);
/// See [`Service::update_archived`].
#[derive(Debug)]
pub struct UpdateArchived<M: Wire>(Msg<M>);
/// See [`Service::read`].
#[derive(Debug)]
pub struct ReadItem;
/// See [`Table::get`].
#[derive(Debug)]
pub struct ReadEntry<R>(R);

/// The response of one replica.
#[derive(Debug)]
pub struct Replica<R: Wire> {
    /// The replica's node.
    pub node: NodeId,
    /// The reply or failure.
    pub reply: Result<Msg<R>, Failure>,
}

/// The result of a quorum read.
#[derive(Debug, Clone)]
pub struct Found<I: Wire> {
    /// The merged item, or `None` if the key was not found.
    pub item: Option<Msg<I>>,
    /// The quorum that the read achieved.
    pub achieved: Achieved,
}

impl<V: Vnode> Service<V> {
    #[doc(hidden)]
    pub fn new(shared: Arc<Shared>, index: usize) -> Self {
        Self { shared, index, of: PhantomData }
    }

    /// Returns the configuration with which the service was added to this node. Through it, the node's other work can
    /// share state with the vnodes.
    ///
    /// # Panics
    /// If another vnode type with the same name was added.
    #[must_use]
    pub fn config(&self) -> &V::Config {
        let config = self.shared.master.services[self.index].config.downcast_ref();
        config.expect("the service was added with this vnode type")
    }

    /// Sends a message to the best replica of a key, and returns its reply.
    pub fn one<M: Message>(&self, key: impl AsRef<[u8]>, message: M) -> Request<V, One<M>>
    where
        V: Handle<M>,
    {
        self.request(key, One(message))
    }

    /// Sends a message to every replica of a key, and returns every response.
    pub fn all<M: Message>(&self, key: impl AsRef<[u8]>, message: M) -> Request<V, All<M>>
    where
        V: Handle<M>,
    {
        self.request(key, All(message))
    }

    /// Sends a message to every replica of a key, and merges the replies as soon as a quorum has responded.
    pub fn quorum<M: Merge>(&self, key: impl AsRef<[u8]>, message: M) -> Request<V, OfQuorum<M>>
    where
        V: Handle<M>,
    {
        self.request(key, OfQuorum(message))
    }

    /// Performs a quorum write. One replica, the coordinator, runs the message and sends the resulting item to the
    /// others. The reply follows once W replicas have it, on disk unless [`Request::durable`] is lower.
    #[doc(alias = "quorum write")]
    pub fn update<M: Message>(&self, key: impl AsRef<[u8]>, message: M) -> Request<V, Update<M>>
    where
        V: Handle<M>,
    {
        self.request(key, Update(message))
    }

    /// As [`Service::update`], for a message that is already encoded. Retries can share one archive of a large message.
    pub fn update_archived<M: Message>(
        &self,
        key: impl AsRef<[u8]>,
        message: Msg<M>,
    ) -> Request<V, UpdateArchived<M>>
    where
        V: Handle<M>,
    {
        self.request(key, UpdateArchived(message))
    }

    /// Performs a quorum read. It fetches the item from the best replica, and digests from enough others to reach R.
    #[doc(alias = "quorum read")]
    #[doc(alias = "read repair")]
    pub fn read(&self, key: impl AsRef<[u8]>) -> Request<V, ReadItem> {
        self.request(key, ReadItem)
    }

    /// Lowers the replication factor of a key ([`Request::n`]) to `n`.
    ///
    /// The surplus replicas are removed once the first `n` owners have the item on disk. Returns `false` if the owners
    /// can't all confirm that now; retry later. No client may read or write the key with a greater
    /// `n` afterwards, including clients that are unaware of the change.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    #[doc(alias = "replication factor")]
    pub async fn reduce_replicas(&self, key: impl AsRef<[u8]>, n: u8) -> Result<bool, RequestError> {
        let plan = self.read(key).n(n).need(Need::Count(1)).plan()?;
        Ok(surplus_replicas::keep(&self.shared, &plan, plan.service).await)
    }

    /// The earlier name of [`reduce_replicas`](Self::reduce_replicas).
    #[deprecated(since = "0.1.4", note = "renamed to `reduce_replicas`")]
    pub async fn hold_in_fewer(&self, key: impl AsRef<[u8]>, n: u8) -> Result<bool, RequestError> {
        self.reduce_replicas(key, n).await
    }

    /// Runs a coverage query over every item that was written with at least the default [`n`](Request::n).
    ///
    /// Rows are in ring order within a partition, and partitions are unordered. A row that exists throughout the scan
    /// is returned exactly once.
    ///
    /// # Errors
    /// [`RequestError::NotServing`] if this node is not ready.
    #[doc(alias = "coverage query")]
    pub fn scan<Q: Scan<V>>(&self, query: &Q) -> Result<Rows<Q::Reply>, RequestError> {
        self.scan_of(N_DEFAULT.min(self.replicas()?), query)
    }

    /// As [`Service::scan`], for items with a replication factor of at least `n`. Items with a smaller
    /// [`n`](Request::n) may be missed, so pass the smallest that the service writes with.
    ///
    /// # Errors
    /// [`RequestError::NotServing`] if this node is not ready; [`RequestError::TooFewReplicas`] if `n` is 0 or greater
    /// than the cluster's `replicas`.
    pub fn scan_of<Q: Scan<V>>(&self, n: u8, query: &Q) -> Result<Rows<Q::Reply>, RequestError> {
        let topology = self.topology()?;
        let replicas = topology.replicas();
        if n == 0 || n > replicas {
            return Err(RequestError::TooFewReplicas { n, replicas });
        }
        let pages = scan::start(&self.shared, &topology, (self.index, n), Q::ID, query.encode());
        Ok(Rows { pages, of: PhantomData })
    }

    /// Returns the number of slots per partition, which is the maximum replication factor.
    ///
    /// # Errors
    /// [`RequestError::NotServing`] if this node is not ready.
    pub fn replicas(&self) -> Result<u8, RequestError> {
        Ok(self.topology()?.replicas())
    }

    /// Whether some partition has lost the only replicas of its items with this N, so that a scan would fail midway.
    #[doc(hidden)]
    pub fn has_lost_sole_replicas(&self, n: u8) -> bool {
        let Ok(topology) = self.topology() else { return false };
        let mut partitions = topology.placement().iter();
        partitions.any(|(partition, _)| topology.lost_sole_owner(n.into(), partition.first()).is_some())
    }

    /// Returns a unique id for a request that may be retried. See [`Request::request_id`].
    #[must_use]
    pub fn new_request_id(&self) -> RequestId {
        self.shared.new_request_id()
    }

    fn request<K>(&self, key: impl AsRef<[u8]>, kind: K) -> Request<V, K> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let by_first_owner = self.shared.master.services[self.index].by_first_owner;
        Request {
            service: self.clone(),
            key,
            options: Options::default(),
            by_first_owner,
            bulk: false,
            is_stamped_on_arrival: false,
            kind,
        }
    }

    fn topology(&self) -> Result<Arc<Topology>, RequestError> {
        self.shared.topology_for_requests().map_err(RequestError::not_serving)
    }
}

impl<E: Entry> Service<Keyed<E>> {
    /// Performs a quorum read of a key, and runs `read` on the merged entry.
    pub fn get<R: Read<E>>(&self, key: impl AsRef<[u8]>, read: R) -> Request<Keyed<E>, ReadEntry<R>> {
        self.request(key, ReadEntry(read))
    }
}

impl<V: Vnode, K> Request<V, K> {
    /// Replaces all options.
    pub fn options(mut self, options: Options) -> Self {
        self.options = options;
        self
    }

    /// Sets the replication factor N. A service whose vnodes own their state ignores it.
    #[doc(alias = "n_val")]
    #[doc(alias = "replication factor")]
    pub fn n(mut self, n: u8) -> Self {
        self.options.n = Some(n);
        self
    }

    /// Sets how many replicas must respond (R or W).
    #[doc(alias = "quorum")]
    #[doc(alias = "R")]
    #[doc(alias = "W")]
    pub fn need(mut self, need: Need) -> Self {
        self.options.need = need;
        self
    }

    /// Sets how many replicas must have an update on disk (DW). It may be less or greater than [`need`](Self::need).
    /// See [`Options::durable`].
    #[doc(alias = "DW")]
    pub fn durable(mut self, durable: Need) -> Self {
        self.options.durable = Some(durable);
        self
    }

    /// Sets how many responses must come from owners rather than fallbacks (PR or PW).
    #[doc(alias = "PR")]
    #[doc(alias = "PW")]
    pub fn owners(mut self, owners: Need) -> Self {
        self.options.owners = owners;
        self
    }

    /// Sets how many distinct nodes must respond (`node_confirms`).
    #[doc(alias = "node_confirms")]
    pub fn nodes(mut self, nodes: u8) -> Self {
        self.options.nodes = nodes;
        self
    }

    /// Requires a strict quorum: no fallback is asked.
    #[doc(alias = "strict quorum")]
    #[doc(alias = "sloppy quorum")]
    pub fn strict(mut self) -> Self {
        self.options.strict = true;
        self
    }

    /// Sets the timeout, measured from the start of the request and capped at [`DEADLINE_MAX`].
    #[doc(alias = "timeout")]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = deadline;
        self
    }

    /// Sets the id that deduplicates retries. Use the same id for every retry of a request.
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.options.request_id = Some(id);
        self
    }

    /// Makes the first owner that is up coordinate this update. If all updates of a key do so, one node runs them in
    /// order, and each sees all previously acknowledged ones. A queue, for example, then hands out each job once.
    ///
    /// **This is not linearizable.** For some seconds after a node fails or is cut off, and briefly during ownership
    /// handoff, two nodes may run updates concurrently. The results merge and nothing is lost, but two clients can get
    /// the same job.
    ///
    /// If the first owner is unreachable, the next one runs the update, unless the first may already have. The option
    /// costs a round trip if this node is not the first owner, and a read if nodes have come or gone since the key's
    /// last update.
    pub fn by_first_owner(mut self) -> Self {
        self.by_first_owner = true;
        self
    }

    /// Sets whether this update is part of a bulk load. Its coordinator then replicates it in one message with other such
    /// updates, which saves CPU time if many run at once. The result and the quorum are the same, but the update waits a
    /// few milliseconds for others, and up to half a second for the slowest owner.
    pub fn bulk(mut self, bulk: bool) -> Self {
        self.bulk = bulk;
        self
    }

    /// Declares that the handler orders this update by its arrival, so that a late copy undoes no later write. With
    /// [`Options::retry_elsewhere`], it then leaves a silent coordinator before that would notice a pause of its own.
    #[doc(hidden)]
    pub fn stamped_on_arrival(mut self) -> Self {
        self.is_stamped_on_arrival = true;
        self
    }

    fn plan(&self) -> Result<Plan, RequestError> {
        if self.key.len() > KEY_BYTES_MAX {
            return Err(RequestError::KeyTooLong { len: self.key.len(), max: KEY_BYTES_MAX });
        }
        let topology = self.service.topology()?;
        let (options, replicas) = (&self.options, topology.replicas());
        let n = match &self.service.shared.master.services[self.service.index].stateful {
            Some(state) => state.n.min(replicas),
            None => options.n.unwrap_or(N_DEFAULT.min(replicas)),
        };
        if n == 0 || n > replicas {
            return Err(RequestError::TooFewReplicas { n, replicas });
        }
        let need = options.need.of(n).max(1);
        let quorum = Quorum {
            n,
            need,
            durable: options.durable.map_or(need, |durable| durable.of(n)),
            owners: options.owners.of(n),
            nodes: options.nodes,
            strict: options.strict,
        };
        let asked = [quorum.need, quorum.durable, quorum.owners, quorum.nodes];
        if let Some(asked) = asked.into_iter().find(|asked| *asked > n) {
            return Err(RequestError::Unsatisfiable { asked, n });
        }
        let service = former::in_use(&self.service.shared.master.services, &topology, self.service.index);
        let position = V::position(&self.key);
        let at = self.service.shared.master.row(self.service.index, position, self.key.clone());
        let shared = &self.service.shared;
        shared.metrics.services[self.service.index]
            .arrived(topology.is_mine(topology.partition(position), n));
        let started = shared.env.now();
        let deadline = started + options.deadline.min(shared.requests.deadline_max);
        let request_id = options.request_id.unwrap_or_else(|| self.service.new_request_id());
        Ok(Plan { topology, service, at, quorum, started, deadline, request_id })
    }
}

/// A request with validated options.
#[derive(Clone)]
struct Plan {
    topology: Arc<Topology>,
    /// The service for the schema version in use.
    service: usize,
    at: crate::store::RowKey,
    quorum: Quorum,
    started: Instant,
    deadline: Instant,
    request_id: RequestId,
}

fn checked(body: Bytes) -> Result<Bytes, RequestError> {
    within(body, ITEM_BYTES_MAX)
}

fn within(body: Bytes, max: usize) -> Result<Bytes, RequestError> {
    if body.len() > max {
        return Err(RequestError::TooLarge { len: body.len(), max });
    }
    Ok(body)
}

fn decode<T: Wire>(body: Bytes) -> Result<Msg<T>, RequestError> {
    Msg::from_bytes(body).map_err(|bad| RequestError::BadAnswer(bad.to_string()))
}
