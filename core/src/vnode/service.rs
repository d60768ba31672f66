//! A service as the host and the lanes see it: without its types.

use super::{
    ctx::{Absorbed, Call, Ctx, DotSource, RowCell, merge},
    entries::Index,
    handle::{BoxError, Handler, Listed, Registry, ScanFn, Storage, Vnode, service_code},
    layouts::{Convert, ItemLayouts, ItemSchema},
    master::core_message,
    state::{Digest, Settled, State},
    wake::Wake,
};
use crate::{
    reply::{Failure, FailureCode},
    ring::Partition,
    store::{
        Families, FamilyOf, RowKey, TableId,
        row::{Row, RowError},
    },
};
use bytes::Bytes;
use rondel_proto::{
    Msg, Wire,
    id::{Actor, Dot, Position, RequestId},
    message::BadArchive,
};
use rustc_hash::FxHashMap;
use std::{marker::PhantomData, sync::Arc};

/// The rows of a service's items.
pub(crate) fn items_table(code: u32) -> TableId {
    TableId(code)
}

/// The hints that a node keeps for a service.
pub(crate) fn hints_table(code: u32) -> TableId {
    TableId(code | 1)
}

/// Which items a node keeps that belong to slots of others, in partitions of which it has slots itself.
pub(crate) fn strays_table(code: u32) -> TableId {
    TableId(code | 2)
}

/// What a mark of such a copy holds: that it is there says everything.
pub(crate) const STRAY_MARK: u8 = 1;

/// Where the entries of a service's items stand: see [`super::entries`].
pub(crate) fn entries_table(code: u32) -> TableId {
    TableId(code | 3)
}

/// What core notes for each shard of a service's entries.
pub(crate) fn facts_table(code: u32) -> TableId {
    TableId(code | 4)
}

/// Items that were set aside: see [`crate::gc::stale_replica`]. A value is the n_val class, then the item.
pub(crate) fn aside_table(code: u32) -> TableId {
    TableId(code | 5)
}

/// When items came that were written long before: see [`super::belated`].
pub(crate) fn belated_table(code: u32) -> TableId {
    TableId(code | 6)
}

/// The families of all services.
pub(crate) fn families(services: &[ErasedService]) -> Families {
    let services = services.iter().filter(|service| !service.is_former());
    Families::of(services.map(|service| (items_table(service.code), service.family)))
}

/// Added to the version of a service's entries if its keys are woken: they are entries, too.
const WITH_TIMERS: u32 = 1 << 31;

type OpenFn = Box<dyn Fn(Partition) -> Result<Box<dyn ErasedVnode>, BoxError> + Send + Sync>;
type MergeFn = dyn Fn(&Bytes, &Bytes) -> Result<Absorbed, BadArchive> + Send + Sync;
type CheckFn = dyn Fn(&Bytes) -> Result<(), BadArchive> + Send + Sync;
type DigestFn = dyn Fn(&[u8], &Bytes) -> Result<Digest, BadArchive> + Send + Sync;
pub(super) type IndexFn = dyn Fn(&[u8], &Bytes) -> Index + Send + Sync;
type HasRequestFn = dyn Fn(&Bytes, RequestId) -> bool + Send + Sync;
type IssuedFn = dyn Fn(&Bytes, Actor) -> u64 + Send + Sync;
type WrittenFn = dyn Fn(&Bytes) -> Option<u64> + Send + Sync;
type SettledFn = dyn Fn(&Bytes, u64) -> Settled<Bytes> + Send + Sync;
type HistoryFn = dyn Fn(&Bytes) -> Vec<Dot> + Send + Sync;
type ForgetFn = dyn Fn(&Bytes, &[Dot]) -> Option<Bytes> + Send + Sync;
type AlikeFn = dyn Fn(&Bytes, &Bytes) -> bool + Send + Sync;
type ViewFn = dyn Fn(&Bytes, u64) -> Option<Bytes> + Send + Sync;
/// Gives the messages of a service whose items other nodes know by this.
type ListFn = Box<dyn Fn(ItemSchema) -> Vec<Listed> + Send + Sync>;

/// A service of a node: what the lanes need of it, with its types erased.
///
/// A service whose items have a layout with a way back has two of these, which share its rows: see [`super::former`].
pub(crate) struct ErasedService {
    pub(crate) name: &'static str,
    /// The number of its tables, and by which the others know that a node serves it.
    pub(crate) code: u32,
    /// The number of its messages: they tell by it which layout items have.
    pub(crate) wire: u32,
    /// The index of the service as the application knows it: of that with today's items.
    pub(crate) home: usize,
    /// The index of the one whose items have the layout with a way back.
    pub(crate) former: Option<usize>,
    /// The index of the one whose items all rows had when the node started; none if they had several layouts.
    pub(crate) written: Option<usize>,
    pub(crate) storage: Storage,
    /// Updates are run by the first owner that is up, if the request does not say otherwise.
    pub(crate) by_first_owner: bool,
    pub(crate) position: fn(&[u8]) -> Position,
    /// Core's own messages carry items, so the item's schema is theirs.
    pub(crate) table: Vec<Listed>,
    pub(crate) list: ListFn,
    pub(crate) scans: FxHashMap<u16, ScanFn>,
    /// Merges an arriving item (second) into a held one (first).
    pub(crate) merge: Arc<MergeFn>,
    /// Whether bytes are an item of the service.
    pub(crate) check: Arc<CheckFn>,
    pub(crate) digest: Arc<DigestFn>,
    pub(crate) has_request: Arc<HasRequestFn>,
    pub(crate) issued: Arc<IssuedFn>,
    pub(crate) written_ms: Arc<WrittenFn>,
    pub(crate) layouts: ItemLayouts,
    /// What is left of an item that has settled.
    pub(crate) settled: Arc<SettledFn>,
    /// Up to which dots an item remembers much that is gone, and the item without that.
    pub(crate) history: Arc<HistoryFn>,
    pub(crate) forget: Arc<ForgetFn>,
    /// How many bytes of a key name its family.
    pub(crate) family: FamilyOf,
    /// By what else than their keys items are found, and the version of that; none if by nothing.
    pub(crate) entries: Option<(Arc<IndexFn>, u32)>,
    /// How its keys are woken, if they are.
    pub(crate) wake: Option<Arc<Wake>>,
    /// Whether two items are known to have the same entries.
    pub(crate) has_same_entries: Arc<AlikeFn>,
    /// What is shown of an item at a time (milliseconds since 1970), where parts of it end or it is of an earlier layout;
    /// otherwise all of it is.
    pub(crate) view: Option<Arc<ViewFn>>,
    /// Makes today's item of one, if that is not what it is.
    pub(super) up: Option<Convert>,
    pub(super) open: OpenFn,
}

impl ErasedService {
    pub(crate) fn new<V: Vnode>(config: V::Config, storage: Storage) -> Self {
        let registry = Registry::<V>::of_service();
        let messages = registry.table;
        let list = move |ItemSchema { shape, released }| {
            let of_core = core_message::ALL.map(|(id, name)| Listed { id, name, shape, released });
            messages.iter().copied().chain(of_core).collect::<Vec<_>>()
        };
        let handlers = Arc::new(registry.handlers);
        let code = service_code(V::NAME);
        Self {
            name: V::NAME,
            code,
            wire: code,
            home: 0,
            former: None,
            written: None,
            storage,
            by_first_owner: false,
            position: V::position,
            table: list(ItemSchema::of::<V::Item>()),
            list: Box::new(list),
            scans: registry.scans,
            merge: Arc::new(merge::<V>),
            check: Arc::new(|item| V::Item::check(item)),
            digest: Arc::new(|key, item| Ok(V::digest(key, &Msg::from_bytes(item.clone())?))),
            has_request: Arc::new(|item, id| {
                Msg::from_bytes(item.clone()).is_ok_and(|item| V::has_request(&item, id))
            }),
            issued: Arc::new(|item, actor| {
                Msg::from_bytes(item.clone()).map_or(0, |item| V::issued(&item, actor))
            }),
            written_ms: Arc::new(|item| V::written_ms(&Msg::from_bytes(item.clone()).ok()?)),
            layouts: ItemLayouts::new(V::layouts),
            settled: Arc::new(settled::<V>),
            history: Arc::new(|item| {
                Msg::from_bytes(item.clone()).map_or_else(|_| Vec::new(), |item| V::history(&item))
            }),
            forget: Arc::new(|item, history| {
                Some(V::forget(&Msg::from_bytes(item.clone()).ok()?, history)?.encode())
            }),
            family: V::family,
            entries: (V::ENTRIES != 0).then(|| (Arc::new(entries::<V>) as Arc<IndexFn>, V::ENTRIES)),
            wake: None,
            has_same_entries: Arc::new(has_same_entries::<V>),
            view: None,
            up: None,
            open: Box::new(move |partition| {
                let vnode = V::open(&config, partition)?;
                Ok(Box::new(WithHandlers { vnode, handlers: handlers.clone() }))
            }),
        }
        .woken_by::<V>(registry.wake.map(|wake| Arc::new(Wake::new(wake))))
    }

    /// The service with items of `V`, whose keys are woken like this.
    pub(crate) fn woken_by<V: State>(mut self, wake: Option<Arc<Wake>>) -> Self {
        if wake.is_some() {
            self.entries = Some((Arc::new(entries::<V>), V::ENTRIES | WITH_TIMERS));
        }
        Self { wake, ..self }
    }

    /// The service with other vnodes.
    pub(crate) fn with_vnodes(
        self,
        open: impl Fn(Partition) -> Result<Box<dyn ErasedVnode>, BoxError> + Send + Sync + 'static,
    ) -> Self {
        Self { open: Box::new(open), ..self }
    }

    /// The number of the entries that its items have.
    pub(crate) fn entries_number(&self) -> u32 {
        self.entries.as_ref().map_or(0, |(_, number)| *number & !WITH_TIMERS)
    }

    /// Whether an acknowledged write is on disk.
    pub(crate) fn is_durable(&self) -> bool {
        self.storage == Storage::Durable
    }

    /// What a reader is shown of an item now, in today's layout.
    pub(crate) fn shown(&self, item: Bytes, now_ms: u64) -> Option<Bytes> {
        match &self.view {
            Some(view) => view(&item, now_ms),
            None => Some(item),
        }
    }

    /// What the bytes of a row hold, in the layout of this service's items: every reading of a row passes here. Memory
    /// holds sound rows only, so the checksum of a trusted row is not tried again.
    pub(crate) fn row(&self, at: &RowKey, bytes: &Bytes, trusted: bool) -> Result<Row, RowError> {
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
        V::entries(key, &item, &mut entries);
    }
    entries
}

fn has_same_entries<V: Vnode>(held: &Bytes, new: &Bytes) -> bool {
    let of = |item: &Bytes| Msg::from_bytes(item.clone());
    of(held).is_ok_and(|held| of(new).is_ok_and(|new| V::has_same_entries(&held, &new)))
}

/// A vnode on its lane, with its types erased.
pub(crate) trait ErasedVnode: Send {
    /// Runs a message's handler. What it put is in the cell if it answers `Ok`.
    fn run(
        &mut self,
        message: u16,
        body: Bytes,
        call: Call<'_>,
        cell: &mut RowCell,
        dots: &DotSource,
        coordinating: bool,
    ) -> Result<Bytes, Failure>;
}

struct WithHandlers<V: Vnode> {
    vnode: V,
    handlers: Arc<FxHashMap<u16, Handler<V>>>,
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
        call.write = handler.write;
        let mut ctx = Ctx { call: &call, cell, dots, coordinating, of: PhantomData };
        (handler.run)(&mut self.vnode, body, &mut ctx)
    }
}
