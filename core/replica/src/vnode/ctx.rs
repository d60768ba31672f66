//! The handler context: the key, its row and, on a coordinator, a source of dots.

use super::{
    effects::Effects,
    handle::Refusal,
    service::ErasedService,
    state::{Merged, State, StoredItem},
    time::clock::NodeClock,
};
use crate::{
    arrival::Arrival,
    env::ClockReading,
    ring::Partition,
    store::{
        RowKey,
        row::{Body, Row, RowError, RowTag},
    },
};
use bytes::Bytes;
use rondel_proto::{
    Msg, Wire,
    id::{Actor, Dot, Hlc, Incarnation, NodeId, Position, RequestId},
    message::BadArchive,
};
use std::{
    marker::PhantomData,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

/// The bits of a birth from here on count how often a vnode has [renewed](DotSource::renew) its actor.
const RENEWAL: u64 = 1 << 48;

/// The in-memory counter of a store's incarnation, which supplies births and dots.
#[derive(Debug)]
#[doc(hidden)]
pub struct DotSource {
    incarnation: Incarnation,
    counter: AtomicU64,
    clock: Arc<NodeClock>,
}

impl DotSource {
    #[doc(hidden)]
    pub fn new(incarnation: Incarnation, clock: Arc<NodeClock>) -> Self {
        Self { incarnation, counter: AtomicU64::new(0), clock }
    }

    fn next(&self) -> u64 {
        self.counter.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns whether this incarnation created `actor`. For earlier actors, other replicas may legitimately be ahead:
    /// a write can be sent, and then lost here in a power failure.
    pub(super) fn bore(&self, actor: Actor) -> bool {
        actor.incarnation == self.incarnation
    }

    pub(crate) fn new_actor(&self) -> Actor {
        self.actor(None)
    }

    /// Returns the successor of a vnode's actor, which has no totals in any value.
    pub(crate) fn renew(&self, actor: Actor) -> Actor {
        actor.birth.checked_add(RENEWAL).map_or_else(|| self.new_actor(), |birth| Actor { birth, ..actor })
    }

    /// Returns the row's actor if this incarnation created it, and otherwise a new one.
    fn actor(&self, mine: Option<Actor>) -> Actor {
        // Each new row gets its own birth. Under a shared actor, its dots would cover writes that a removed row had held.
        mine.filter(|actor| self.bore(*actor))
            .unwrap_or_else(|| Actor { incarnation: self.incarnation, birth: self.next() })
    }
}

/// The decoded row of a request's key, and the handler's changes to it.
#[derive(Debug)]
pub(crate) struct RowCell {
    pub(crate) content: Content,
    /// The handler's new item, which is stored if it returns `Ok`.
    pub(crate) put: Option<Bytes>,
    pub(crate) actor: Option<Actor>,
    pub(crate) effects: Option<Box<Effects>>,
}

impl RowCell {
    pub(crate) fn of(content: Content) -> Self {
        Self { content, put: None, actor: None, effects: None }
    }
}

/// A row as it was read.
#[derive(Debug, Clone)]
pub(crate) enum Content {
    Absent,
    Row(Row),
    Unreadable,
    /// A valid row that only a newer release can read. It must not be overwritten.
    Newer,
}

impl Content {
    /// Decodes a row. See [`ErasedService::row`].
    pub(crate) fn of(service: &ErasedService, at: &RowKey, bytes: Option<&Bytes>, trusted: bool) -> Self {
        bytes.map_or(Self::Absent, |bytes| Self::decoded(service.row(at, bytes, trusted)))
    }

    pub(crate) fn decoded(row: Result<Row, RowError>) -> Self {
        match row {
            Ok(row) => Self::Row(row),
            Err(RowError::Corrupt) => Self::Unreadable,
            Err(RowError::UnknownTag(_)) => Self::Newer,
        }
    }

    /// Returns the item and its N, if it is readable.
    pub(crate) fn item(&self) -> Option<(&Bytes, u8)> {
        match self {
            Self::Row(Row { body: Body::Item(item), n_val, .. }) => Some((item, *n_val)),
            _ => None,
        }
    }

    /// The same row with another item.
    pub(crate) fn with_item(&self, item: Bytes) -> Self {
        match self {
            Self::Row(row) => Self::Row(Row { body: Body::Item(item), ..row.clone() }),
            other => other.clone(),
        }
    }

    /// Returns whether the row may lack writes that it once held.
    pub(crate) fn is_partial(&self) -> bool {
        matches!(self, Self::Row(row) if row.tag.is_partial())
    }

    /// Interprets the row for a lost range, where an absent row is a lost row until it is repaired.
    pub(crate) fn where_rows_are_lacking(self) -> Self {
        match self {
            Self::Absent => Self::Row(Row { tag: RowTag::ITEM, n_val: 0, mine: None, body: Body::Hole }),
            known => known,
        }
    }
}

/// The request metadata that a handler sees.
#[derive(Debug, Clone)]
pub(crate) struct Call<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) position: Position,
    pub(crate) partition: Partition,
    pub(crate) node: NodeId,
    pub(crate) request_id: RequestId,
    pub(crate) time: ClockReading,
    /// The key's replication factor.
    pub(crate) n: u8,
    pub(crate) write: bool,
    /// Items are stored in the current schema version.
    pub(crate) all_upgraded: bool,
    pub(crate) stamping: Option<&'a Stamping>,
}

/// The source of [`Ctx::request_hlc`].
#[derive(Debug)]
pub(crate) struct Stamping {
    arrival: Arrival,
    is_first_node: bool,
    later_write: OnceLock<Hlc>,
}

impl Stamping {
    pub(crate) fn new(arrival: Arrival, is_first_node: bool) -> Self {
        Self { arrival, is_first_node, later_write: OnceLock::new() }
    }

    /// Returns the timestamp about which the first node must be asked, if the handler has met one.
    pub(crate) fn into_later_write(self) -> Option<Hlc> {
        self.later_write.into_inner()
    }
}

/// The context of a handler, for one key. `I` is the service's item type, or `()` if it is stateless.
#[derive(Debug)]
pub struct Ctx<'a, I: Wire = ()> {
    pub(crate) call: &'a Call<'a>,
    pub(crate) cell: &'a mut RowCell,
    pub(crate) dots: &'a DotSource,
    pub(crate) coordinating: bool,
    pub(crate) of: PhantomData<fn() -> I>,
}

impl<I: Wire> Ctx<'_, I> {
    /// Returns the key within the service.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        self.call.key
    }

    /// Returns the key's position on the ring.
    #[must_use]
    pub fn position(&self) -> Position {
        self.call.position
    }

    /// Returns the key's partition.
    #[must_use]
    pub fn partition(&self) -> Partition {
        self.call.partition
    }

    /// Returns this node's id.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.call.node
    }

    /// Returns the request's id, which is the same for all retries.
    #[must_use]
    pub fn request_id(&self) -> RequestId {
        self.call.request_id
    }

    /// Returns the cluster's time in Unix milliseconds. Use it for expiry and display, never to order events
    /// across nodes.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.call.time.now_ms
    }

    /// Returns a Unix time in milliseconds that has certainly passed. Use it to destroy data by age: see
    /// [`Env::passed_ms`](crate::env::Env::passed_ms).
    #[must_use]
    pub fn passed_ms(&self) -> u64 {
        self.call.time.passed_ms
    }

    /// Returns the key's replication factor.
    #[doc(alias = "n_val")]
    #[doc(alias = "replication factor")]
    #[must_use]
    pub fn n(&self) -> u8 {
        self.call.n
    }

    /// Returns whether the cluster stores items in the current schema version.
    ///
    /// It is `false` only during a rolling upgrade, until the cluster commits that version. Data that the downgrade
    /// drops is then lost when the handler returns. See
    /// [`Layouts::until_all_upgraded`](super::Layouts::until_all_upgraded).
    #[must_use]
    pub fn all_upgraded(&self) -> bool {
        self.call.all_upgraded
    }

    /// Returns this replica's item for the key, including what this handler has put.
    #[must_use]
    pub fn held(&self) -> StoredItem<I> {
        if let Some(put) = &self.cell.put {
            return read_item(put.clone());
        }
        match &self.cell.content {
            Content::Absent => StoredItem::Absent,
            Content::Unreadable | Content::Newer => StoredItem::Unreadable,
            Content::Row(Row { body: Body::Item(item), .. }) => read_item(item.clone()),
            Content::Row(_) => StoredItem::Unreadable,
        }
    }

    /// Replaces the key's item.
    ///
    /// # Panics
    /// If the message is not declared `write`.
    pub fn put(&mut self, item: &I) {
        self.put_bytes(item.encode());
    }

    /// Replaces the key's item with one that is already encoded, without copying it.
    ///
    /// # Panics
    /// If the message is not declared `write`.
    pub fn put_archived(&mut self, item: &Msg<I>) {
        self.put_bytes(item.bytes().clone());
    }

    fn put_bytes(&mut self, item: Bytes) {
        assert!(self.call.write, "only a message declared `write` may put");
        self.cell.put = Some(item);
    }

    /// Returns this replica's actor in the key's version vectors. Only messages sent with `update`, and vnodes that own
    /// their state, have one.
    ///
    /// # Errors
    /// [`Refusal::NotCoordinating`] for other messages. [`Refusal::Unreadable`] if the row can't be read: a replica
    /// that does not know which dots it has issued for a key must not issue more.
    pub fn actor(&mut self) -> Result<Actor, Refusal> {
        if !self.coordinating {
            return Err(Refusal::NotCoordinating);
        }
        if let Some(actor) = self.cell.actor {
            return Ok(actor);
        }
        let mine = match &self.cell.content {
            Content::Unreadable | Content::Newer => return Err(Refusal::Unreadable),
            Content::Row(Row { body: Body::Hole, .. }) => return Err(Refusal::Unreadable),
            Content::Row(row) => row.mine,
            Content::Absent => None,
        };
        let actor = self.dots.actor(mine);
        self.cell.actor = Some(actor);
        Ok(actor)
    }

    /// As [`Ctx::actor`], but prefers one of its predecessors that the value has, so that renewals make no value grow.
    #[doc(hidden)]
    pub fn actor_among(&mut self, mut known: impl Iterator<Item = Actor>) -> Result<Actor, Refusal> {
        let actor = self.actor()?;
        Ok(known.find(|other| original(*other) == original(actor)).unwrap_or(actor))
    }

    /// Issues a new, unique dot for this key.
    ///
    /// # Errors
    /// As [`Ctx::actor`].
    pub fn dot(&mut self) -> Result<Dot, Refusal> {
        // The counter never repeats, so dots need no renewal.
        let actor = original(self.actor()?);
        Ok(Dot { actor, counter: self.dots.next() })
    }

    /// Issues a hybrid logical clock timestamp that is later than `seen`. It is also later than all that this node has
    /// issued, except those that a wrong clock has put in the future.
    #[doc(alias = "hybrid logical clock")]
    #[must_use]
    pub fn hlc(&self, seen: Hlc) -> Hlc {
        self.dots.clock.next(self.call.time.now_ms, seen)
    }

    /// Issues a timestamp for an update that may run twice or late: see
    /// [`Options::retry_elsewhere`](crate::request::Options::retry_elsewhere). For any other message it is like [`Ctx::hlc`].
    ///
    /// The timestamp is the time at which the request has arrived in the cluster. It exceeds `seen`, the latest one that the
    /// client has read. It also exceeds `held`, the latest one in the row, unless that write has overtaken the request. The
    /// handler **must** then leave that write in place.
    ///
    /// # Errors
    /// Core must first ask the request's sender. Return the refusal, and core calls the handler again.
    pub fn request_hlc(&self, seen: Hlc, held: Hlc) -> Result<Hlc, Refusal> {
        // The node's clock must meet the timestamps in any case, since it reports those from the future.
        let of_node = self.hlc(seen.max(held));
        let Some(Stamping { arrival, is_first_node, later_write }) = self.call.stamping else {
            return Ok(of_node);
        };

        arrival.timestamp(seen, held, *is_first_node).ok_or_else(|| {
            later_write.get_or_init(|| held);
            Refusal::Because("the key has a later write".into())
        })
    }
}

/// Returns the actor before all its renewals.
fn original(actor: Actor) -> Actor {
    Actor { birth: actor.birth % RENEWAL, ..actor }
}

fn read_item<I: Wire>(bytes: Bytes) -> StoredItem<I> {
    Msg::from_bytes(bytes).map_or(StoredItem::Unreadable, StoredItem::Item)
}

/// Merges an incoming item into the local one. A local item that does not decode is replaced.
pub(crate) fn merge<V: State>(held: &Bytes, incoming: &Bytes) -> Result<Absorbed, BadArchive> {
    if held == incoming {
        return Ok(Absorbed::Unchanged);
    }
    let incoming = Msg::<V::Item>::from_bytes(incoming.clone())?;
    let Ok(held) = Msg::<V::Item>::from_bytes(held.clone()) else {
        return Ok(Absorbed::Changed(incoming.bytes().clone()));
    };
    Ok(match V::merge_encoded(&held, &incoming) {
        Merged::Held => Absorbed::Unchanged,
        Merged::Incoming => Absorbed::Changed(incoming.bytes().clone()),
        Merged::Both(item) => Absorbed::Changed(item.bytes().clone()),
    })
}

/// The result of merging an incoming item.
#[derive(Debug)]
#[doc(hidden)]
pub enum Absorbed {
    /// The local item already contained it.
    Unchanged,
    /// The new item.
    Changed(Bytes),
}
