//! Requests: what an application asks of its service, and the coordinators behind it.
//!
//! A [`Service`] is a handle; its methods make [`Request`]s, which are futures once their options are set:
//!
//! | method | asks | gives |
//! |---|---|---|
//! | [`one`](Service::one) | the best replica | its reply |
//! | [`all`](Service::all) | every replica | every reply or failure |
//! | [`quorum`](Service::quorum) | every replica | the merge of enough replies |
//! | [`read`](Service::read) | as few as must agree | the merged item; replicas that are behind are repaired |
//! | [`update`](Service::update) | one replica, which sends its item to the others | its reply, once enough have it, durably unless the request says less |
//! | [`scan`](Service::scan) | one replica of every partition | a stream of rows |

mod ask;
mod calls;
mod cover;
mod fewer;
mod first;
pub(crate) mod late;
mod loss;
mod many;
pub(crate) mod missed;
mod options;
pub(crate) mod query;
pub(crate) mod read;
pub(crate) mod routing;
pub(crate) mod scan;
pub(crate) mod totals;
pub(crate) mod watch;
pub(crate) mod write;

pub use crate::quorum::Achieved;
pub use crate::store::Total;
pub use calls::{Asked, Sent};
pub use options::{DEADLINE_DEFAULT, DEADLINE_MAX, Need, Options, RequestError, Requirement};
pub use query::{IndexEntry, IndexPage, IndexQuery, PAGE_ENTRIES_MAX};
pub use watch::Watch;

pub(crate) use loss::is_of_a_lost_node;

use ask::ask;

use crate::{
    dispatch::Shared,
    env::BoxFuture,
    quorum::{Quorum, ReadRule},
    reply::Failure,
    table::{Entry, Keyed, Read},
    topology::Topology,
    vnode::{Handle, Scan, Vnode, former},
};
use bytes::Bytes;
use rondel_proto::{
    Message, Msg, Wire,
    frame::KEY_BYTES_MAX,
    id::{NodeId, RequestId},
};
use std::{
    fmt,
    future::IntoFuture,
    marker::PhantomData,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::mpsc;

/// The largest message or item.
pub const ITEM_BYTES_MAX: usize = 48 << 20;
/// Slots per key of a request that does not say.
const N_DEFAULT: u8 = 3;

/// How replies of several replicas to one message make one.
#[diagnostic::on_unimplemented(
    message = "core does not know how to merge replies to `{Self}`",
    note = "implement `Merge` for `{Self}`, or ask one replica with `.one(..)`, or take all replies with `.all(..)`"
)]
pub trait Merge: Message {
    /// One reply from at least one.
    fn merge(replies: Vec<Msg<Self::Reply>>) -> Self::Reply;
}

/// A handle to a service of this node's cluster. Cheap to clone.
pub struct Service<V: Vnode> {
    pub(crate) shared: Arc<Shared>,
    pub(crate) index: usize,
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

/// A request that can still be given options; await it to send it.
#[must_use = "a request is sent when it is awaited"]
pub struct Request<V: Vnode, K> {
    service: Service<V>,
    key: Bytes,
    options: Options,
    by_first_owner: bool,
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
/// See [`Service::read`].
#[derive(Debug)]
pub struct ReadItem;
/// See [`Table::get`].
#[derive(Debug)]
pub struct ReadEntry<R>(R);

/// What one replica answered.
#[derive(Debug)]
pub struct Replica<R: Wire> {
    /// The node.
    pub node: NodeId,
    /// Its reply, or why there is none.
    pub reply: Result<Msg<R>, Failure>,
}

/// An item as a quorum of replicas has it.
#[derive(Debug, Clone)]
pub struct Found<I: Wire> {
    /// The merge of what they hold; none if they hold nothing.
    pub item: Option<Msg<I>>,
    /// The quorum that the read achieved.
    pub achieved: Achieved,
}

impl<V: Vnode> Service<V> {
    pub(crate) fn new(shared: Arc<Shared>, index: usize) -> Self {
        Self { shared, index, of: PhantomData }
    }

    /// Asks the best replica of a key.
    pub fn one<M: Message>(&self, key: impl AsRef<[u8]>, message: M) -> Request<V, One<M>>
    where
        V: Handle<M>,
    {
        self.request(key, One(message))
    }

    /// Asks every replica of a key and gives every answer.
    pub fn all<M: Message>(&self, key: impl AsRef<[u8]>, message: M) -> Request<V, All<M>>
    where
        V: Handle<M>,
    {
        self.request(key, All(message))
    }

    /// Asks every replica of a key and merges the replies as soon as there are enough.
    pub fn quorum<M: Merge>(&self, key: impl AsRef<[u8]>, message: M) -> Request<V, OfQuorum<M>>
    where
        V: Handle<M>,
    {
        self.request(key, OfQuorum(message))
    }

    /// Runs a message on one replica, its coordinator, which sends the resulting item to the others; answered when
    /// enough have it, durably unless [`Request::durable`] says less.
    pub fn update<M: Message>(&self, key: impl AsRef<[u8]>, message: M) -> Request<V, Update<M>>
    where
        V: Handle<M>,
    {
        self.request(key, Update(message))
    }

    /// The item of a key: in full from the best replica, digests from as many others as must agree.
    pub fn read(&self, key: impl AsRef<[u8]>) -> Request<V, ReadItem> {
        self.request(key, ReadItem)
    }

    /// Lets only the first `n` slots hold a key that was written for more ([`Request::n`]): the other copies are removed,
    /// once the owners that keep one have it durably. False if not all owners can say now that they hold the same; then it
    /// is to be tried again. Nobody must read or write the key with a greater `n` any more, also who has not heard of it.
    ///
    /// # Errors
    /// [`RequestError`]; nothing was changed.
    pub async fn hold_in_fewer(&self, key: impl AsRef<[u8]>, n: u8) -> Result<bool, RequestError> {
        let plan = self.read(key).n(n).need(Need::Count(1)).plan()?;
        Ok(fewer::keep(&self.shared, &plan, plan.service).await)
    }

    /// Asks a question of every item of the service that was written as requests are that name no [`n`](Request::n), or
    /// with a greater one. Order is that of the ring within a partition, and no order between partitions. A row that is
    /// present throughout is met exactly once.
    ///
    /// # Errors
    /// [`RequestError::NotServing`] if this node takes no requests.
    pub fn scan<Q: Scan<V>>(&self, query: &Q) -> Result<Rows<Q::Reply>, RequestError> {
        self.scan_of(N_DEFAULT.min(self.replicas()?), query)
    }

    /// As [`Service::scan`], of the items that so many slots hold, or more. Of items with a smaller
    /// [`n`](Request::n) it may meet some and not others: name the least that the service writes with.
    ///
    /// # Errors
    /// [`RequestError::NotServing`] if this node takes no requests; [`RequestError::TooFewReplicas`] if a cluster like
    /// this one has no such items.
    pub fn scan_of<Q: Scan<V>>(&self, n: u8, query: &Q) -> Result<Rows<Q::Reply>, RequestError> {
        let topology = self.topology()?;
        let replicas = topology.replicas();
        if n == 0 || n > replicas {
            return Err(RequestError::TooFewReplicas { n, replicas });
        }
        let pages = scan::start(&self.shared, &topology, (self.index, n), Q::ID, query.encode());
        Ok(Rows { pages, of: PhantomData })
    }

    /// How many slots each partition has: the largest n.
    ///
    /// # Errors
    /// [`RequestError::NotServing`] if this node takes no requests.
    pub fn replicas(&self) -> Result<u8, RequestError> {
        Ok(self.topology()?.replicas())
    }

    /// An id for a request that may be sent again: see [`Request::request_id`]. No other request has it.
    #[must_use]
    pub fn new_request_id(&self) -> RequestId {
        self.shared.new_request_id()
    }

    fn request<K>(&self, key: impl AsRef<[u8]>, kind: K) -> Request<V, K> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let by_first_owner = self.shared.master.services[self.index].by_first_owner;
        Request { service: self.clone(), key, options: Options::default(), by_first_owner, kind }
    }

    fn topology(&self) -> Result<Arc<Topology>, RequestError> {
        self.shared.topology_for_requests().map_err(RequestError::NotServing)
    }
}

impl<E: Entry> Service<Keyed<E>> {
    /// Asks something of the entry of a key, as a quorum of replicas has it.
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

    /// How many slots hold the key.
    pub fn n(mut self, n: u8) -> Self {
        self.options.n = Some(n);
        self
    }

    /// How many slots must answer.
    pub fn need(mut self, need: Need) -> Self {
        self.options.need = need;
        self
    }

    /// Updates: how many slots must have it durably, if fewer than [`need`](Self::need) or more.
    /// See [`Options::durable`].
    pub fn durable(mut self, durable: Need) -> Self {
        self.options.durable = Some(durable);
        self
    }

    /// How many slots must be answered for by their owners.
    pub fn owners(mut self, owners: Need) -> Self {
        self.options.owners = owners;
        self
    }

    /// How many distinct nodes must answer.
    pub fn nodes(mut self, nodes: u8) -> Self {
        self.options.nodes = nodes;
        self
    }

    /// Only owners: no stand-in is asked.
    pub fn strict(mut self) -> Self {
        self.options.strict = true;
        self
    }

    /// When the answer is of no more use, from now; at most [`DEADLINE_MAX`].
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = deadline;
        self
    }

    /// The client's request, kept over its retries.
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.options.request_id = Some(id);
        self
    }

    /// Updates: the first owner of the key that is up runs it. If all updates of a key ask for that, one node runs them, in
    /// turn, and each sees everything that was acknowledged before it: so a queue gives out each job once.
    ///
    /// **Not promised:** for some seconds after a node has failed or was cut off, and for a moment while the key moves to
    /// another node, two nodes may run updates of it, each without those of the other. Both count and nothing is lost, but
    /// two clients can get the same job.
    ///
    /// If the first owner can't be reached, the next one runs it, unless the first one may have. It costs a way to another
    /// node and back where this one is not the first owner, and a read where nodes have come or gone since the last update
    /// of the key.
    pub fn by_first_owner(mut self) -> Self {
        self.by_first_owner = true;
        self
    }

    fn plan(&self) -> Result<Plan, RequestError> {
        if self.key.len() > KEY_BYTES_MAX {
            return Err(RequestError::KeyTooLong { len: self.key.len(), max: KEY_BYTES_MAX });
        }
        let topology = self.service.topology()?;
        let (options, replicas) = (&self.options, topology.replicas());
        let n = options.n.unwrap_or(N_DEFAULT.min(replicas));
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
        let deadline = shared.env.now() + options.deadline.min(shared.requests.deadline_max);
        let request_id = options.request_id.unwrap_or_else(|| self.service.new_request_id());
        Ok(Plan { topology, service, at, quorum, deadline, request_id })
    }
}

/// A request whose options have been checked.
struct Plan {
    topology: Arc<Topology>,
    /// The service with the items that are in use.
    service: usize,
    at: crate::store::RowKey,
    quorum: Quorum,
    deadline: Instant,
    request_id: RequestId,
}

fn checked(body: Bytes) -> Result<Bytes, RequestError> {
    if body.len() > ITEM_BYTES_MAX {
        return Err(RequestError::TooLarge { len: body.len(), max: ITEM_BYTES_MAX });
    }
    Ok(body)
}

fn decode<T: Wire>(body: Bytes) -> Result<Msg<T>, RequestError> {
    Msg::from_bytes(body).map_err(|bad| RequestError::BadAnswer(bad.to_string()))
}

impl<V: Handle<M>, M: Message> IntoFuture for Request<V, One<M>> {
    type Output = Result<M::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            warn_of_a_lone_write::<M>();
            let plan = self.plan()?;
            let body = checked(self.kind.0.encode())?;
            let asked = many::one(&self.service.shared, &plan, self.service.index, (M::ID, M::WRITE), body);
            Ok(decode::<M::Reply>(self.timed(asked).await?)?.to_owned())
        })
    }
}

impl<V: Handle<M>, M: Message> IntoFuture for Request<V, All<M>> {
    type Output = Result<Vec<Replica<M::Reply>>, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            let plan = self.plan()?;
            let body = checked(self.kind.0.encode())?;
            let asked = many::all(&self.service.shared, &plan, self.service.index, M::ID, body);
            let answers = self.timed(asked).await?;
            let replica = |(node, outcome): (NodeId, Result<Bytes, Failure>)| Replica {
                node,
                reply: outcome.and_then(|body| {
                    Msg::from_bytes(body)
                        .map_err(|bad| Failure::because(crate::reply::FailureCode::BadRequest, bad))
                }),
            };
            Ok(answers.into_iter().map(replica).collect())
        })
    }
}

impl<V: Handle<M>, M: Merge> IntoFuture for Request<V, OfQuorum<M>> {
    type Output = Result<M::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            let plan = self.plan()?;
            let body = checked(self.kind.0.encode())?;
            let asked = many::quorum(&self.service.shared, &plan, self.service.index, M::ID, body);
            let replies: Result<Vec<_>, _> =
                self.timed(asked).await?.into_iter().map(decode::<M::Reply>).collect();
            Ok(M::merge(replies?))
        })
    }
}

impl<V: Handle<M>, M: Message> IntoFuture for Request<V, Update<M>> {
    type Output = Result<M::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.check_is_registered::<M>()?;
            self.updated(M::ID, self.kind.0.encode()).await
        })
    }
}

/// Says once that a message which writes was sent to one replica alone: that replicates nothing, and is rarely meant.
fn warn_of_a_lone_write<M: Message>() {
    static TOLD: std::sync::Once = std::sync::Once::new();
    if M::WRITE {
        TOLD.call_once(|| {
            tracing::warn!(
                message = M::NAME,
                "a message that writes was sent with `one`: only one replica has it; use `update`"
            );
        });
    }
}

impl<V: Vnode, K> Request<V, K> {
    /// A message that `fn messages` does not name is understood by no node, this one included.
    fn check_is_registered<M: Message>(&self) -> Result<(), RequestError> {
        let table = &self.service.shared.master.services[self.service.index].table;
        if table.iter().any(|known| known.id == M::ID) {
            return Ok(());
        }
        let (message, service) = (M::NAME, V::NAME);
        Err(RequestError::Refused(format!(
            "the service `{service}` does not know the message `{message}`: add `.on::<{message}>()` to its `fn messages`"
        )))
    }

    /// Has one replica run a message, and the others take over what comes of it.
    async fn updated<R: Wire>(&self, message: u16, body: Bytes) -> Result<R, RequestError> {
        let plan = self.plan()?;
        let body = checked(body)?;
        let (shared, index) = (&self.service.shared, self.service.index);
        let started = shared.env.now();
        let spec = write::WriteSpec {
            service: plan.service,
            at: plan.at,
            quorum: plan.quorum,
            deadline: plan.deadline,
            request_id: plan.request_id,
            retry: false,
            frees_room: self.options.frees_room,
            by_first_owner: self.by_first_owner,
        };
        let retry = self.options.retry_elsewhere;
        let written = routing::update(shared, &plan.topology, spec, message, body, retry).await;
        shared.metrics.services[index].update.finished(written.is_ok(), shared.env.now() - started);
        let reply = written?.reply;
        if reply.is_empty() && R::check(&reply).is_err() {
            return Err(RequestError::Repeated);
        }
        Ok(decode::<R>(reply)?.to_owned())
    }

    async fn timed<T>(
        &self,
        asked: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        let (shared, index) = (&self.service.shared, self.service.index);
        let started = shared.env.now();
        let outcome = asked.await;
        let outcome = match outcome {
            // It may have been this node alone that was asked.
            Ok(_) if shared.has_withdrawn() => Err(RequestError::Unknown),
            outcome => outcome,
        };
        shared.metrics.services[index].other.finished(outcome.is_ok(), shared.env.now() - started);
        outcome
    }

    async fn found(&self) -> Result<Found<V::Item>, RequestError> {
        let found = self.raw().await?;
        let achieved = found.achieved;
        Ok(Found { item: found.shown(&self.service.shared).map(decode).transpose()?, achieved })
    }

    async fn raw(&self) -> Result<read::RawFound, RequestError> {
        let plan = self.plan()?;
        let (shared, index) = (&self.service.shared, self.service.index);
        let started = shared.env.now();
        let spec = read::ReadSpec {
            service: plan.service,
            at: plan.at,
            quorum: plan.quorum,
            rule: ReadRule { notfound_ok: self.options.notfound_ok, basic_quorum: self.options.basic_quorum },
            deadline: plan.deadline,
        };
        let found = read::read(shared, &plan.topology, spec).await;
        // What it has found says nothing of what the others have acknowledged since.
        let found = match found {
            Ok(_) if shared.has_withdrawn() => {
                Err(RequestError::NotServing("it has withdrawn from service".into()))
            }
            found => found,
        };
        shared.metrics.services[index].read.finished(found.is_ok(), shared.env.now() - started);
        found
    }
}

impl<V: Vnode> IntoFuture for Request<V, ReadItem> {
    type Output = Result<Found<V::Item>, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.found().await })
    }
}

impl<E: Entry, R: Read<E> + Sync> IntoFuture for Request<Keyed<E>, ReadEntry<R>>
where
    R::Reply: Send,
{
    type Output = Result<R::Reply, RequestError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let found = self.found().await?;
            let entry = found.item.map_or_else(E::default, |item| item.to_owned());
            Ok(self.kind.0.read(&entry))
        })
    }
}

/// The rows of a scan, in pages.
#[derive(Debug)]
pub struct Rows<R> {
    pages: mpsc::Receiver<Result<Vec<scan::RawRow>, RequestError>>,
    of: PhantomData<fn() -> R>,
}

impl<R: Wire> Rows<R> {
    /// The next page of keys and answers; `None` once all partitions are done.
    ///
    /// # Errors
    /// [`RequestError`]: a partition could not be answered for. The other partitions go on.
    pub async fn next(&mut self) -> Option<Result<Vec<(Bytes, Msg<R>)>, RequestError>> {
        let page = match self.pages.recv().await? {
            Ok(page) => page,
            Err(error) => return Some(Err(error)),
        };
        Some(page.into_iter().map(|(key, reply)| Ok((key, decode(reply)?))).collect())
    }
}
