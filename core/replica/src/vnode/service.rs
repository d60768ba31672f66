//! Type-erased services, as the vnode master and the lanes use them.

use super::{
    ctx::{Absorbed, Call, Ctx, DotSource, RowCell, merge},
    delta::{ErasedDeltas, interval::Interval},
    entries::Index,
    garbage::histories::ErasedFolding,
    handle::{
        BoxError, EventFn, Handler, MessageKind, MessageSchema, Registry, ScanFn, Storage, Vnode,
        service_code,
    },
    index_upkeep::IndexUpkeep,
    lifecycle::VnodeEvent,
    master::core_message,
    schema::{
        layouts::{Convert, ItemLayouts, ItemSchema},
        values::ValueSchema,
    },
    state::{Digest, Settled, State},
    stateful::{self, StateKind},
    time::wake::Wake,
};
use crate::{
    caspaxos::{Item as RegisterItem, OperationFn, message::MIGRATE},
    env::Callback,
    reply::{Failure, FailureCode},
    ring::Partition,
    store::{
        Families, FamilyOf, RowKey, TableId,
        row::{Row, RowError},
    },
};
use bytes::Bytes;
use rondel_proto::{
    Msg, Schema, Wire,
    id::{Actor, Dot, Position, RequestId},
    message::BadArchive,
    schema,
};
use rustc_hash::FxHashMap;
use std::{any::Any, marker::PhantomData, sync::Arc};

/// Returns when the value in a register's row expires.
pub type ExpiryFn = fn(&Msg<RegisterItem>) -> Option<u64>;

/// The name of the register type.
pub const CALL_LOGS: &str = "rondel-calls";

/// The rows of a service's items.
pub fn items_table(code: u32) -> TableId {
    TableId(code)
}

/// The hints that a node keeps for a service.
pub fn hints_table(code: u32) -> TableId {
    TableId(code | 1)
}

/// The markers of stray replicas in partitions where the node also owns slots.
pub(crate) fn strays_table(code: u32) -> TableId {
    TableId(code | 2)
}

/// The value of a stray marker. Only its presence matters.
pub(crate) const STRAY_MARK: u8 = 1;

/// The secondary index entries of a service. See [`super::entries`].
pub fn entries_table(code: u32) -> TableId {
    TableId(code | 3)
}

/// Core's metadata for each index shard of a service.
pub fn facts_table(code: u32) -> TableId {
    TableId(code | 4)
}

/// Quarantined items: see `gc::stale_replica` in `rondel-core`. A value is N, followed by the item.
pub fn quarantine_table(code: u32) -> TableId {
    TableId(code | 5)
}

/// The durable bounds of a register service's acceptors. See [`super::acceptors`]. Stores of earlier releases may have rows in
/// table 6.
pub(crate) const fn acceptors_table(code: u32) -> TableId {
    TableId(code | 7)
}

/// The marks of a service's change feeds. See [`super::marks`].
pub fn marks_table(code: u32) -> TableId {
    TableId(code | 8)
}

/// The hints for vnodes that own their state. See [`super::stateful`].
pub fn state_hints_table(code: u32) -> TableId {
    TableId(code | 9)
}

/// Returns the key prefix functions of all services.
pub fn families(services: &[ErasedService]) -> Families {
    let services = services.iter().filter(|service| !service.is_former());
    Families::of(services.map(|service| (items_table(service.code), service.family)))
}

/// Set in a service's index version if it has timers, which are index entries too.
const WITH_TIMERS: u32 = 1 << 31;

type OpenFn = Box<dyn Fn(Partition) -> Result<Box<dyn ErasedVnode>, BoxError> + Send + Sync>;
type MergeFn = dyn Fn(&Bytes, &Bytes) -> Result<Absorbed, BadArchive> + Send + Sync;
type CheckFn = dyn Fn(&Bytes) -> Result<(), BadArchive> + Send + Sync;
type DigestFn = dyn Fn(&[u8], &Bytes) -> Result<Digest, BadArchive> + Send + Sync;
pub(super) type IndexFn = dyn Fn(&[u8], &Bytes) -> Index + Send + Sync;
type HasRequestFn = dyn Fn(&Bytes, RequestId) -> bool + Send + Sync;
type IssuedFn = dyn Fn(&Bytes, Actor) -> u64 + Send + Sync;
type SettledFn = dyn Fn(&Bytes, u64) -> Settled<Bytes> + Send + Sync;
type HistoryFn = dyn Fn(&Bytes) -> Vec<Dot> + Send + Sync;
type ForgetFn = dyn Fn(&Bytes, &[Dot]) -> Option<Bytes> + Send + Sync;
type AlikeFn = dyn Fn(&Bytes, &Bytes) -> bool + Send + Sync;
type ViewFn = dyn Fn(&Bytes, u64) -> Option<Bytes> + Send + Sync;
/// Lists the messages of a service, given the schema hashes of its items.
type ListFn = Box<dyn Fn(ItemSchema) -> Vec<MessageSchema> + Send + Sync>;

/// A service of a node: what the lanes need of it, with its types erased.
///
/// During a rolling schema upgrade, a service has two instances that share its rows. See [`super::schema::former`].
#[doc(hidden)]
pub struct ErasedService {
    pub name: &'static str,
    /// The service code, which names its tables and advertises it to other nodes.
    pub code: u32,
    /// The code in its messages, which also identifies the schema version.
    pub wire: u32,
    /// The index of the instance for the current schema version, which the application sees.
    pub home: usize,
    /// The index of the instance for the previous schema version.
    pub former: Option<usize>,
    /// The index of the instance whose schema version all rows had at startup, or `None` if they had several.
    pub(crate) written: Option<usize>,
    pub storage: Storage,
    /// The [`Vnode::Config`] that the builder was given.
    pub(crate) config: Arc<dyn std::any::Any + Send + Sync>,
    /// See [`Vnode::SHORT_HANDLERS`].
    pub(super) has_short_handlers: bool,
    /// See [`Vnode::LARGE_ITEMS`].
    pub(crate) has_large_items: bool,
    /// Whether the first owner that is up coordinates updates by default.
    pub(crate) by_first_owner: bool,
    /// The operations of a service of registers, by message id. Its rows change only through Paxos, and are never merged.
    pub registers: Option<FxHashMap<u16, OperationFn>>,
    /// The shapes of the values inside the registers or tasks of an application.
    pub values: Option<Arc<ValueSchema>>,
    /// The boundary around the handler of each message.
    pub(crate) handlers: FxHashMap<u16, Callback>,
    pub messages: FxHashMap<u16, MessageKind>,
    /// Whether the vnodes implement [`Lifecycle`](super::Lifecycle).
    pub(crate) has_events: bool,
    pub(crate) has_deferred_replies: bool,
    /// Set if the vnodes own their state.
    pub stateful: Option<Arc<StateKind>>,
    pub index: IndexUpkeep,
    pub register_expiry: Option<ExpiryFn>,
    /// The functions that restore and salvage registers. They need a whole node, so only the layer above knows their type.
    pub register_recovery: Option<Arc<dyn Any + Send + Sync>>,
    /// See [`Vnode::REFERENCED_BY_REGISTERS`].
    pub is_referenced_by_registers: bool,
    /// See [`Vnode::N_VALS_DECLARED_BY`].
    pub(crate) n_vals_declared_by: Option<&'static str>,
    pub position: fn(&[u8]) -> Position,
    /// Core's own messages carry items, so the item's schema is theirs.
    pub table: Vec<MessageSchema>,
    pub(crate) list: ListFn,
    pub(crate) scans: FxHashMap<u16, ScanFn>,
    /// Merges an incoming item (second) into the local one (first).
    pub merge: Arc<MergeFn>,
    /// The functions of a service that replicates deltas.
    pub deltas: Option<&'static dyn ErasedDeltas>,
    /// Whether bytes are an item of the service.
    pub check: Arc<CheckFn>,
    pub digest: Arc<DigestFn>,
    /// See `State::OUTLINE`. Returns `None` if the item does not decode.
    pub(crate) outline: Option<fn(&Bytes) -> Option<Bytes>>,
    pub(crate) has_request: Arc<HasRequestFn>,
    pub(crate) issued: Arc<IssuedFn>,
    pub layouts: ItemLayouts,
    /// Garbage-collects an item.
    pub settled: Arc<SettledFn>,
    /// Returns the dots that `forget` can prune from an item.
    pub history: Arc<HistoryFn>,
    pub forget: Arc<ForgetFn>,
    pub folding: Option<ErasedFolding>,
    /// Returns the length of a key's prefix.
    pub family: FamilyOf,
    /// The index function and the index version, if the service has an index.
    pub entries: Option<(Arc<IndexFn>, u32)>,
    /// The service's timers, if it has any.
    pub wake: Option<Arc<Wake>>,
    /// Whether the timers of these registers start tasks.
    pub holds_tasks: bool,
    /// Whether the timers of these registers wake entities.
    pub holds_entities: bool,
    /// See `Register::IS_OPTIONAL`.
    pub is_optional: bool,
    /// Whether the service is [`Stateless`](super::Stateless). Transfers skip it, so their source need not have it.
    pub(crate) is_stateless: bool,
    /// Returns whether two items are known to have the same index entries.
    pub(crate) has_same_entries: Arc<AlikeFn>,
    /// Returns what readers see of an item at a time in Unix milliseconds. Set only if parts of items expire, or items
    /// have an earlier schema version.
    pub(crate) view: Option<Arc<ViewFn>>,
    /// Converts an item to the current schema version. Set only in a former instance.
    pub(super) up: Option<Convert>,
    pub(super) open: OpenFn,
}

impl ErasedService {
    pub fn new<V: Vnode>(config: V::Config, storage: Storage) -> Self {
        let registry = Registry::<V>::of_service();
        let messages = registry.table;
        let deltas = registry.deltas;
        let stateful = registry.stateful.map(Arc::new);
        let of_state = stateful.as_ref().map(|kind| stateful::message::schemas(kind.shape));
        let list = move |ItemSchema { shape, released }| {
            let of_core = core_message::ALL.map(|(id, name)| MessageSchema { id, name, shape, released });
            let of_deltas = deltas.map(|deltas| {
                let shape = schema::mix(shape, schema::mix(Interval::SHAPE, deltas.shape()));
                MessageSchema { id: core_message::DELTAS, name: "deltas", shape, released: shape }
            });
            messages
                .iter()
                .copied()
                .chain(of_core)
                .chain(of_deltas)
                .chain(of_state.into_iter().flatten())
                .collect::<Vec<_>>()
        };
        let kinds = registry.handlers.iter().map(|(message, handler)| (*message, handler.kind));
        let kinds = FxHashMap::from_iter(kinds);
        let handlers = Arc::new(registry.handlers);
        let event = registry.event;
        let is_stateful = stateful.is_some();
        let code = service_code(V::NAME);
        Self {
            name: V::NAME,
            code,
            wire: code,
            home: 0,
            former: None,
            written: None,
            storage: stateful.as_ref().map_or(storage, |kind| kind.storage),
            config: Arc::new(config.clone()),
            has_short_handlers: V::SHORT_HANDLERS,
            has_large_items: V::LARGE_ITEMS,
            by_first_owner: false,
            registers: None,
            values: None,
            handlers: FxHashMap::default(),
            has_deferred_replies: kinds.values().any(|kind| kind.is_deferred),
            messages: kinds,
            has_events: event.is_some(),
            stateful,
            index: IndexUpkeep::default(),
            register_expiry: None,
            register_recovery: None,
            is_referenced_by_registers: V::REFERENCED_BY_REGISTERS,
            n_vals_declared_by: V::N_VALS_DECLARED_BY,
            position: V::position,
            table: list(ItemSchema::of::<V::Item>()),
            list: Box::new(list),
            scans: registry.scans,
            merge: Arc::new(merge::<V>),
            deltas,
            check: Arc::new(|item| V::Item::check(item)),
            digest: Arc::new(|key, item| Ok(V::digest(key, &Msg::from_bytes(item.clone())?))),
            outline: V::OUTLINE
                .and(Some(|item| Some(V::OUTLINE?(&Msg::from_bytes(item.clone()).ok()?).encode()))),
            has_request: Arc::new(|item, id| {
                Msg::from_bytes(item.clone()).is_ok_and(|item| V::has_request(&item, id))
            }),
            issued: Arc::new(|item, actor| {
                Msg::from_bytes(item.clone()).map_or(0, |item| V::issued(&item, actor))
            }),
            layouts: ItemLayouts::new(V::layouts),
            settled: Arc::new(settled::<V>),
            history: Arc::new(|item| {
                Msg::from_bytes(item.clone()).map_or_else(|_| Vec::new(), |item| V::history(&item))
            }),
            folding: V::FOLDS.then_some(ErasedFolding::of::<V>()),
            forget: Arc::new(|item, history| {
                Some(V::forget(&Msg::from_bytes(item.clone()).ok()?, history)?.encode())
            }),
            // The store calls this too, and knows no boundary. After a panic, the key counts under no prefix.
            family: |key| std::panic::catch_unwind(|| V::family(key)).unwrap_or(0),
            entries: (V::ENTRIES != 0).then(|| (Arc::new(entries::<V>) as Arc<IndexFn>, V::ENTRIES)),
            wake: None,
            holds_tasks: false,
            holds_entities: false,
            is_optional: false,
            is_stateless: V::IS_STATELESS,
            has_same_entries: Arc::new(has_same_entries::<V>),
            view: None,
            up: None,
            open: Box::new(move |partition| {
                if is_stateful {
                    return Err("its vnodes own their state: send the message with `one`".into());
                }
                let vnode = V::open(&config, partition)?;
                Ok(Box::new(WithHandlers { vnode, handlers: handlers.clone(), event }))
            }),
        }
        .woken_by::<V>(registry.wake.map(|wake| Arc::new(Wake::new(wake))))
    }

    /// Sets the timers of a service whose state is `V`.
    pub fn woken_by<V: State>(mut self, wake: Option<Arc<Wake>>) -> Self {
        if wake.is_some() {
            self.entries = Some((Arc::new(entries::<V>), V::ENTRIES | WITH_TIMERS));
        }
        Self { wake, ..self }
    }

    /// Gives a service an index although `V` has no index version.
    pub(crate) fn index_with<V: State>(&mut self) {
        self.entries.get_or_insert_with(|| (Arc::new(entries::<V>), 0));
    }

    pub fn set_values(&mut self, values: ValueSchema) {
        // Earlier releases left no marker on the values that they could not index, so a new shape refreshes the index.
        self.index.stamp = values.has_earlier_shapes().then(|| values.shape());

        // Only a coordinator with the same current shape can do the conversion.
        let shape = values.shape();
        self.table.push(MessageSchema { id: MIGRATE, name: "layouts", shape, released: shape });
        self.values = Some(Arc::new(values));
    }

    /// Turns a service of registers into that of one type of task. All such types share their implementation.
    pub fn for_tasks(self, name: &'static str) -> Self {
        let code = service_code(name);
        Self { name, code, wire: code, holds_tasks: true, ..self }
    }

    /// As [`ErasedService::for_tasks`], for one type of entity.
    pub fn for_entities(self, name: &'static str) -> Self {
        let code = service_code(name);
        Self { name, code, wire: code, holds_entities: true, ..self }
    }

    /// Whether the timers of these registers start work. Those of other registers expire values.
    pub fn schedules_work(&self) -> bool {
        self.holds_tasks || self.holds_entities
    }

    /// Replaces the vnode constructor.
    pub(crate) fn with_vnodes(
        self,
        open: impl Fn(Partition) -> Result<Box<dyn ErasedVnode>, BoxError> + Send + Sync + 'static,
    ) -> Self {
        Self { open: Box::new(open), ..self }
    }

    pub fn holds_transaction_records(&self) -> bool {
        self.name == crate::consensus::TRANSACTIONS
    }

    /// Whether the cluster state lists this register type only once its feature is used.
    pub fn is_listed_on_first_use(&self) -> bool {
        self.is_optional || self.holds_transaction_records() || self.name == CALL_LOGS
    }

    /// Whether the service can't have rows yet, so that other members need not have it.
    pub(crate) fn is_dormant(&self, topology: &crate::topology::Topology) -> bool {
        self.is_listed_on_first_use() && !topology.register_services().contains(&self.code)
    }

    /// Whether the service has rows in the store that a restart empties.
    pub fn has_rows_in_memory(&self) -> bool {
        self.storage == Storage::Memory && !self.is_stateless
    }

    /// Whether a message's handler may reply later.
    pub(crate) fn defers(&self, message: u16) -> bool {
        self.has_deferred_replies && self.messages.get(&message).is_some_and(|kind| kind.is_deferred)
    }

    pub(crate) fn name_of(&self, message: u16) -> &'static str {
        self.table.iter().find(|listed| listed.id == message).map_or("", |listed| listed.name)
    }

    /// Returns the index version.
    pub(crate) fn entries_number(&self) -> u32 {
        self.entries.as_ref().map_or(0, |(_, number)| *number & !WITH_TIMERS)
    }

    pub fn holds_registers(&self) -> bool {
        self.registers.is_some()
    }

    /// Whether the operations and the index of these registers are an application's code.
    pub fn runs_application(&self) -> bool {
        self.values.is_some() && !self.holds_tasks
    }

    /// Whether nothing of an item is left at `now_ms`, because it was deleted or has expired.
    pub fn is_tombstone(&self, item: &Bytes, now_ms: u64) -> bool {
        matches!((self.settled)(item, now_ms), Settled::Nothing)
    }

    /// Returns the time in Unix milliseconds from which nothing of an item is left, if it expires. A deleted item has none.
    pub fn expiry_ms(&self, item: &Bytes) -> Option<u64> {
        let mut live_ms = 0;
        let mut gone_ms = u64::MAX / 4;
        if !self.is_tombstone(item, gone_ms) || self.is_tombstone(item, live_ms) {
            return None;
        }

        // A service only says what is left at a given time.
        while gone_ms - live_ms > 1 {
            let middle_ms = live_ms.midpoint(gone_ms);
            *if self.is_tombstone(item, middle_ms) { &mut gone_ms } else { &mut live_ms } = middle_ms;
        }
        Some(gone_ms)
    }

    /// Whether an acknowledged write is on disk.
    pub fn is_durable(&self) -> bool {
        self.storage == Storage::Durable
    }

    /// Returns the item as a reader sees it at `now_ms`, in the current schema version.
    pub fn shown(&self, item: Bytes, now_ms: u64) -> Option<Bytes> {
        match &self.view {
            Some(view) => view(&item, now_ms),
            None => Some(item),
        }
    }

    /// Decodes a row, folds its tail in, and converts it to this instance's schema version. All row reads pass through
    /// here. A `trusted` row came from memory, so its checksum is not verified again.
    pub fn row(&self, at: &RowKey, bytes: &Bytes, trusted: bool) -> Result<Row, RowError> {
        self.fold(self.unfolded_row(at, bytes, trusted)?)
    }

    /// As [`ErasedService::row`], but a row with a tail keeps it.
    pub(crate) fn unfolded_row(&self, at: &RowKey, bytes: &Bytes, trusted: bool) -> Result<Row, RowError> {
        let row = if trusted { Row::decode_sound(bytes) } else { Row::decode(at, bytes) };
        self.layouts.convert(row?)
    }

    pub(crate) fn open(&self, partition: Partition) -> Result<Box<dyn ErasedVnode>, BoxError> {
        (self.open)(partition)
    }
}

fn settled<V: Vnode>(item: &Bytes, now_ms: u64) -> Settled<Bytes> {
    let Ok(item) = Msg::from_bytes(item.clone()) else { return Settled::Same };
    match V::settled(&item, now_ms) {
        Settled::Same => Settled::Same,
        Settled::Less(item) => Settled::Less(item.encode()),
        Settled::Nothing => Settled::Nothing,
    }
}

fn entries<V: State>(key: &[u8], item: &Bytes) -> Index {
    let mut entries = Index::default();
    if let Ok(item) = Msg::from_bytes(item.clone()) {
        entries.extend_with(|entries| V::entries(key, &item, entries));
    }
    entries
}

fn has_same_entries<V: Vnode>(held: &Bytes, new: &Bytes) -> bool {
    let of = |item: &Bytes| Msg::from_bytes(item.clone());
    of(held).is_ok_and(|held| of(new).is_ok_and(|new| V::has_same_entries(&held, &new)))
}

/// A vnode on its lane, with its types erased.
pub(crate) trait ErasedVnode: Send {
    /// Runs a message's handler. If it returns `Ok`, its write is in `cell`.
    fn run(
        &mut self,
        message: u16,
        body: Bytes,
        call: Call<'_>,
        cell: &mut RowCell,
        dots: &DotSource,
        coordinating: bool,
    ) -> Result<Bytes, Failure>;

    /// Runs the event handler, if there is one.
    fn event(&mut self, _: VnodeEvent, _: Call<'_>, _: &mut RowCell, _: &DotSource) {}
}

pub(super) struct WithHandlers<V: Vnode> {
    pub(super) vnode: V,
    pub(super) handlers: Arc<FxHashMap<u16, Handler<V>>>,
    pub(super) event: Option<EventFn<V>>,
}

impl<V: Vnode> ErasedVnode for WithHandlers<V> {
    fn run(
        &mut self,
        message: u16,
        body: Bytes,
        mut call: Call<'_>,
        cell: &mut RowCell,
        dots: &DotSource,
        coordinating: bool,
    ) -> Result<Bytes, Failure> {
        let Some(handler) = self.handlers.get(&message) else {
            return Err(Failure::because(
                FailureCode::Unsupported,
                format_args!("{} has no message {message}", V::NAME),
            ));
        };
        call.write = handler.kind.is_write && !handler.kind.is_for_partition;
        let mut ctx = Ctx { call: &call, cell, dots, coordinating, of: PhantomData };
        (handler.run)(&mut self.vnode, body, &mut ctx)
    }

    fn event(&mut self, event: VnodeEvent, call: Call<'_>, cell: &mut RowCell, dots: &DotSource) {
        let coordinating = cell.actor.is_some();
        if let Some(handler) = self.event {
            handler(
                &mut self.vnode,
                event,
                &mut Ctx { call: &call, cell, dots, coordinating, of: PhantomData },
            );
        }
    }
}
