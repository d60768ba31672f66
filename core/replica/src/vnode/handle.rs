//! Vnode handlers: an application implements [`Vnode`], and one [`Handle`] per message.
//!
//! Handlers are synchronous. Core runs them on lanes, one at a time per vnode, with the key's row already loaded. A
//! handler's write joins the lane's batch, and its reply is sent once the batch is durable. Group commit therefore
//! spans all vnodes of a node without any application code.

use super::{
    ctx::Ctx,
    delta::{DeltaState, DeltasOf, ErasedDeltas},
    lifecycle::{Lifecycle, VnodeEvent},
    state::State,
    stateful::StateKind,
};
use crate::{reply::Failure, reply::FailureCode, ring::Partition, store::RowKey};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Schema, Wire, hello::Known, id::Position, schema};
use rustc_hash::FxHashMap;
use std::fmt;

/// Any error of an application.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Where a service keeps its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Storage {
    /// In the node's store: an acknowledged write is on disk.
    #[default]
    Durable,
    /// In memory: an acknowledged write survives as long as one node that accepted it keeps running.
    Memory,
}

/// A virtual node: the part of a service that serves one partition on one node. It is never called by two threads at
/// once.
///
/// It opens at its first request, or when its partition arrives if it has [events](Lifecycle) or [state](super::Handoff). It
/// closes when the partition moves or splits, and when the node stops.
#[doc(alias = "virtual node")]
pub trait Vnode: State + Sized {
    /// The service's name: `[a-z0-9-]`, at most 32 characters. It is used on the wire, so it must never change.
    const NAME: &'static str;
    /// Where the service stores its rows.
    const STORAGE: Storage = Storage::Durable;
    /// Whether every handler, merge and index function takes only microseconds per kilobyte of its message and item.
    /// Core then runs the vnodes on the threads that serve requests, which saves context switches. A slow handler would
    /// delay all requests of its thread there, and the failure detector too.
    const SHORT_HANDLERS: bool = false;
    /// Whether most items exceed 64 KiB. Core replicates any large item on the connections for bulk transfers, and then also
    /// uses those for this service's reads and large messages. A node that stops does not wait for requests that it has
    /// received there, so updates should be idempotent.
    const LARGE_ITEMS: bool = false;
    /// Whether items are deleted because no register refers to them any more. Members then ignore the tombstones of a node that
    /// was removed by force, since the registers may have gone back to earlier values without it.
    const REFERENCED_BY_REGISTERS: bool = false;
    /// The service whose [property sets](crate::consensus::PropertySet) state the replication factors of the items, if any.
    /// Without it, a node that has lost rows infers their factors from its remaining items, and may overlook a loss.
    const N_VALS_DECLARED_BY: Option<&'static str> = None;
    /// The configuration passed to every vnode of the service.
    type Config: Clone + Send + Sync + 'static;

    /// Creates the vnode of a partition. Core calls it again after a handler panics, and for each child after a ring split.
    ///
    /// # Errors
    /// Any application error. The request fails with it, and the next request for the partition tries again.
    fn open(config: &Self::Config, partition: Partition) -> Result<Self, BoxError>;

    /// Registers every message that the service handles.
    fn messages(on: &mut Registry<Self>);

    /// Returns a key's position on the ring. The default hashes the whole key; hash only a part to co-locate related
    /// keys. It must not change once data is stored.
    #[must_use]
    fn position(key: &[u8]) -> Position {
        crate::ring::position_of(&[key])
    }
}

/// Handles one message. An error leaves the row as it was.
#[diagnostic::on_unimplemented(
    message = "vnode `{Self}` does not handle `{M}`",
    note = "implement `Handle<{M}>` for `{Self}` and add `.on::<{M}>()` to `fn messages`"
)]
pub trait Handle<M: Message>: Vnode {
    /// Handles the message and returns the reply. An item that it puts is stored only if it returns `Ok`.
    ///
    /// **Must** not block, and must not use clocks or randomness other than the context's: a lane serves many vnodes,
    /// and simulations must be deterministic. Only a message declared `write` may put.
    ///
    /// # Errors
    /// A [`Refusal`] is passed on to the caller. Nothing was changed.
    fn handle(&mut self, message: &Msg<M>, ctx: &mut Ctx<'_, Self::Item>) -> Result<M::Reply, Refusal>;
}

/// A handler's rejection of a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The application's reason, for the caller.
    #[error("{0}")]
    Because(String),
    /// The row of the key can't be read on this replica.
    #[error("the row is corrupt on this replica")]
    Unreadable,
    /// The message needs a dot and must be sent with `update`.
    #[error("this message must be sent with `update`, which makes one replica its coordinator")]
    NotCoordinating,
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Because(reason) => Self::because(FailureCode::Refused, reason),
            Refusal::Unreadable => Self::new(FailureCode::Corrupt),
            Refusal::NotCoordinating => Self::because(FailureCode::Refused, refusal),
        }
    }
}

/// A coverage query: a function that replicas evaluate on every item of a service, page by page.
#[doc(alias = "coverage query")]
pub trait Scan<V: Vnode>: Message {
    /// Returns the result for one item, or `None` to skip it. It must be pure.
    fn row(query: &Msg<Self>, key: &[u8], item: &Msg<V::Item>) -> Option<Self::Reply>;

    /// No longer called: [`row`](Self::row) sees every item.
    #[deprecated(since = "0.1.6", note = "`ScanPlan::changed_since` skips the unchanged items")]
    fn written_since_ms(query: &Msg<Self>) -> u64 {
        let _ = query;
        0
    }
}

pub(crate) type HandleFn<V> = fn(&mut V, Bytes, &mut Ctx<'_, <V as State>::Item>) -> Result<Bytes, Failure>;
pub(crate) type EventFn<V> = fn(&mut V, VnodeEvent, &mut Ctx<'_, <V as State>::Item>);
/// Evaluates a [`Scan`] on an encoded query and item.
pub(crate) type ScanFn = fn(&Bytes, &RowKey, &Bytes) -> Result<Option<Bytes>, Failure>;

/// The registry of a service's messages.
pub struct Registry<V: State> {
    pub(crate) handlers: FxHashMap<u16, Handler<V>>,
    pub(crate) scans: FxHashMap<u16, ScanFn>,
    /// In the order of their ids once sorted.
    #[doc(hidden)]
    pub table: Vec<MessageSchema>,
    /// The message that a key's timer sends. See [`Entry::wakes_ms`](crate::table::Entry::wakes_ms).
    pub(crate) wake: Option<(u16, Bytes)>,
    pub(crate) deltas: Option<&'static dyn ErasedDeltas>,
    pub(crate) event: Option<EventFn<V>>,
    pub(crate) stateful: Option<StateKind>,
}

/// How core must treat a message.
#[derive(Debug, Clone, Copy, Default)]
pub struct MessageKind {
    /// It may change the vnode or its row, so it is neither repeated nor hedged.
    pub is_write: bool,
    pub(crate) is_for_partition: bool,
    pub(crate) is_deferred: bool,
    pub(crate) reads: Option<ReadSet>,
}

/// The keys of a replicated vnode's [own state](super::Handoff) that a command reads. See [`Registry::reads`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum ReadSet {
    /// The command's key.
    Key,
    /// The keys that begin with the command's key. For a partition command, all keys.
    Prefix,
    /// The keys of the command's partition that begin with what the function returns for the command's key.
    PrefixOf(fn(&[u8]) -> Vec<u8>),
}

/// A message of a service, as advertised to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[doc(hidden)]
pub struct MessageSchema {
    pub id: u16,
    pub name: &'static str,
    /// The shape hash of the message and reply.
    pub shape: u64,
    /// The released hash of the message and reply.
    pub released: u64,
}

pub(crate) struct Handler<V: State> {
    pub(crate) kind: MessageKind,
    pub(crate) run: HandleFn<V>,
}

impl MessageSchema {
    pub fn of<M: Message>() -> Self {
        Self {
            id: M::ID,
            name: M::NAME,
            shape: schema::mix(M::SHAPE, M::Reply::SHAPE),
            released: schema::mix(M::HASH, M::Reply::HASH),
        }
    }

    /// Returns the message's entries in the connection handshake.
    pub fn known(self, service: u32) -> [Known; 2] {
        [self.shape, self.released].map(|schema| Known { service, message: self.id, schema })
    }
}

impl<V: State> fmt::Debug for Registry<V> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(&self.table).finish()
    }
}

impl<V: Vnode> Registry<V> {
    pub(crate) fn of_service() -> Self {
        let (handlers, scans) = (FxHashMap::default(), FxHashMap::default());
        let mut registry = Self {
            handlers,
            scans,
            table: Vec::new(),
            wake: None,
            deltas: None,
            event: None,
            stateful: None,
        };
        V::messages(&mut registry);
        registry.table.sort_unstable();
        registry
    }

    /// Registers a message.
    ///
    /// # Panics
    /// At startup, if another message of the service has the same id.
    pub fn on<M: Message>(&mut self) -> &mut Self
    where
        V: Handle<M>,
    {
        self.enter::<M>();
        let kind = MessageKind { is_write: M::WRITE, ..MessageKind::default() };
        self.handlers.insert(M::ID, Handler { kind, run: run_handler::<V, M> });
        self
    }

    /// Registers a message for a partition, which has no key and no item. Send it with
    /// [`Service::partition_command`](crate::request::Service::partition_command).
    ///
    /// # Panics
    /// As [`Registry::on`].
    pub fn partition<M: Message>(&mut self) -> &mut Self
    where
        V: Handle<M>,
    {
        self.on::<M>().kind_of::<M>().is_for_partition = true;
        self
    }

    /// Lets the handler of a registered message [reply later](Ctx::reply_later).
    ///
    /// # Panics
    /// At startup, if the message is not registered yet.
    pub fn deferred<M: Message>(&mut self) -> &mut Self {
        self.kind_of::<M>().is_deferred = true;
        self
    }

    /// Declares what a registered command reads. With replicas, its vnode first merges these keys from a quorum, also for a write.
    ///
    /// # Panics
    /// At startup, if the message is not registered yet.
    pub fn reads<M: Message>(&mut self, keys: ReadSet) -> &mut Self {
        self.kind_of::<M>().reads = Some(keys);
        self
    }

    /// Registers the vnode's handler of events.
    pub fn events(&mut self) -> &mut Self
    where
        V: Lifecycle,
    {
        self.event = Some(V::event);
        self
    }

    fn kind_of<M: Message>(&mut self) -> &mut MessageKind {
        let handler = self.handlers.get_mut(&M::ID);
        &mut handler.unwrap_or_else(|| panic!("register `{}` with `on` or `partition` first", M::NAME)).kind
    }

    /// Registers a scan.
    ///
    /// # Panics
    /// As [`Registry::on`].
    pub fn scan<Q: Scan<V>>(&mut self) -> &mut Self {
        self.enter::<Q>();
        self.scans.insert(Q::ID, run_scan::<V, Q>);
        self
    }

    /// Sends and stores small changes of large items as deltas.
    #[doc(hidden)]
    pub fn deltas(&mut self) -> &mut Self
    where
        V: DeltaState,
    {
        self.deltas = Some(&DeltasOf::<V>(std::marker::PhantomData));
        self
    }

    fn enter<M: Message>(&mut self) {
        if let Some(MessageSchema { name: other, .. }) = self.table.iter().find(|listed| listed.id == M::ID) {
            panic!(
                "messages `{}` and `{other}` of service `{}` have the same number {}",
                M::NAME,
                V::NAME,
                M::ID
            );
        }
        self.table.push(MessageSchema::of::<M>());
    }
}

#[doc(hidden)]
pub fn run_handler<V: Handle<M>, M: Message>(
    vnode: &mut V,
    body: Bytes,
    ctx: &mut Ctx<'_, V::Item>,
) -> Result<Bytes, Failure> {
    let message = Msg::<M>::from_bytes(body).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    Ok(vnode.handle(&message, ctx)?.encode())
}

fn run_scan<V: Vnode, Q: Scan<V>>(
    query: &Bytes,
    at: &RowKey,
    item: &Bytes,
) -> Result<Option<Bytes>, Failure> {
    let query =
        Msg::<Q>::from_bytes(query.clone()).map_err(|bad| Failure::because(FailureCode::BadRequest, bad))?;
    let item = Msg::<V::Item>::from_bytes(item.clone())
        .map_err(|bad| Failure::because(FailureCode::Corrupt, bad))?;
    Ok(Q::row(&query, &at.key, &item).map(|reply| reply.encode()))
}

/// The name of the control-plane service, whose messages maintain the cluster.
#[doc(hidden)]
pub const CONTROL: &str = "rondel-control";

/// Returns a service's code on the wire and in the store: the FNV hash of its name, with the low 4 bits free for its
/// tables.
#[doc(hidden)]
pub fn service_code(name: &str) -> u32 {
    let hash = schema::hash_str(name);
    let folded = u32::try_from((hash >> 32) ^ (hash & 0xFFFF_FFFF)).expect("folded to 32 bits");
    folded & !0xF
}
