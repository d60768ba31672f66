//! The interface of a vnode that owns its state, and its type-erased form.

use super::{
    directory::VnodeDirectory,
    message::{KeyRange, StateEntry},
};
use crate::{
    limits::ITEM_BYTES_MAX,
    mergeable::Mergeable,
    ring::{Partition, REPLICAS_MAX},
    vnode::{
        BoxError, Registry, Storage, Vnode,
        service::{ErasedVnode, WithHandlers},
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Schema as _, Wire, frame::KEY_BYTES_MAX, id::Position, message::BadArchive};
use std::{any::Any, borrow::Borrow, fmt, marker::PhantomData, path::Path};

/// A page ends with the entry that reaches either limit. It bounds how long an export keeps commands waiting.
pub(super) const PAGE_BYTES: usize = 256 << 10;
pub(super) const PAGE_ENTRIES: usize = 1024;

/// A vnode that owns its state. Core moves that state as a sorted map, which the vnode exports and imports.
///
/// Register it with [`Registry::state_in_memory`] or [`Registry::state_on_disk`], or write `#[vnode("name", state = Memory)]`.
/// The [module's documentation](super::super) has an example.
///
/// A ring split gives each entry to the partition of its key. Entries that belong together must therefore share a
/// [position](Vnode::position). A value may have 48 MiB, but commands wait while it is exported.
///
/// With replicas, equal values **must** have equal encodings, and removing a key needs a [marker](Registry::markers).
#[doc(alias = "handoff", alias = "fold", alias = "encode_handoff_item")]
pub trait Handoff: Vnode<Item = ()> {
    /// The state of one key.
    type Value: Wire;

    /// Adds the entries from the key `from` on to `page`, in ascending byte order, until it is full or none is left.
    ///
    /// **Must** cover all state that is not derived from other entries.
    ///
    /// # Errors
    /// Any error of the vnode's storage. Core tries again later.
    fn export(&self, from: &[u8], page: &mut ExportPage<Self::Value>) -> Result<(), BoxError>;

    /// Replaces a key's entry, or removes it if `value` is `None`.
    ///
    /// # Errors
    /// As [`export`](Self::export).
    #[doc(alias = "handle_handoff_data")]
    fn import(&mut self, key: &[u8], value: Option<Self::Value>) -> Result<(), BoxError>;
}

/// A vnode that keeps its state in a directory. Its methods may block.
pub trait DurableState: Handoff {
    /// Opens the vnode, in place of [`Vnode::open`]. Core creates `directory`, and deletes it after a handoff.
    ///
    /// # Errors
    /// Any error. The slot is unavailable until a later call succeeds.
    fn open_in(config: &Self::Config, partition: Partition, directory: &Path) -> Result<Self, BoxError>;

    /// Takes the place of [`open_in`](Self::open_in) for a vnode that opens its files through core.
    ///
    /// # Errors
    /// As `open_in`.
    fn open_with(
        config: &Self::Config,
        partition: Partition,
        directory: &VnodeDirectory,
    ) -> Result<Self, BoxError> {
        Self::open_in(config, partition, directory)
    }

    /// Makes all changes durable. Core calls it once for a batch of commands, before it sends their replies.
    ///
    /// # Errors
    /// Any error. The outcome of the commands is then unknown, and core opens the vnode again.
    fn flush(&mut self) -> Result<(), BoxError>;
}

/// The entries that one call of [`Handoff::export`] returns.
pub struct ExportPage<V> {
    raw: RawPage,
    of: PhantomData<fn(V)>,
}

#[derive(Default)]
pub(crate) struct RawPage {
    range: KeyRange,
    entries_max: usize,
    pub(super) entries: Vec<StateEntry>,
    bytes: usize,
    is_full: bool,
    /// Whether the page has reached a limit, so that the range may have further entries.
    pub(super) is_cut_short: bool,
    pub(super) error: Option<String>,
}

impl<V: Wire> ExportPage<V> {
    /// Adds an entry, and returns whether the page has room for another. A full page ignores it.
    pub fn push(&mut self, key: impl AsRef<[u8]>, value: &V) -> bool {
        self.raw.push(key.as_ref(), &|| value.encode())
    }

    /// Adds entries until the page is full.
    pub fn fill<K: AsRef<[u8]>>(&mut self, entries: impl IntoIterator<Item = (K, impl Borrow<V>)>) {
        _ = entries.into_iter().all(|(key, value)| self.push(key, value.borrow()));
    }
}

impl<V> fmt::Debug for ExportPage<V> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "ExportPage({} entries)", self.raw.entries.len())
    }
}

impl RawPage {
    pub(super) fn new(range: KeyRange, entries_max: usize) -> Self {
        Self { range, entries_max, ..Self::default() }
    }

    fn push(&mut self, key: &[u8], encode: &dyn Fn() -> Bytes) -> bool {
        if self.is_full {
            return false;
        }
        let shown = key.escape_ascii();
        if self.entries.last().map_or(*key < *self.range.from, |last| *key <= *last.key) {
            return self
                .fail(format!("the key `{shown}` is out of order: begin at `from`, and ascend by bytes"));
        }
        if !self.range.ends_after(key) {
            self.is_full = true;
            return false;
        }

        let value = encode();
        if value.len() > ITEM_BYTES_MAX || key.len() >= KEY_BYTES_MAX {
            return self.fail(format!(
                "the entry `{shown}` is too large: a value may have 48 MiB, and a key 64 KiB"
            ));
        }
        self.bytes += key.len() + value.len();
        self.entries.push(StateEntry { position: Position(0), key: key.to_vec(), value: Some(value.into()) });

        self.is_cut_short = self.bytes >= PAGE_BYTES || self.entries.len() >= self.entries_max;
        self.is_full = self.is_cut_short;
        !self.is_full
    }

    fn fail(&mut self, error: String) -> bool {
        self.error = Some(error);
        self.is_full = true;
        false
    }
}

impl<V: Handoff> Registry<V> {
    /// Makes core hand off the vnode's fields. They survive moves, splits and graceful restarts, but no crash.
    pub fn state_in_memory(&mut self) -> &mut Self {
        self.stateful = Some(StateKind::new::<V>(Storage::Memory, |config, partition, _| {
            Ok(Typed::erase(V::open(config_of::<V>(config), partition)?, |_| Ok(())))
        }));
        self
    }

    /// Gives each vnode a directory, and makes core hand off its state.
    pub fn state_on_disk(&mut self) -> &mut Self
    where
        V: DurableState,
    {
        self.stateful = Some(StateKind::new::<V>(Storage::Durable, |config, partition, directory| {
            let directory = directory.ok_or("the vnode needs a directory")?;
            Ok(Typed::erase(V::open_with(config_of::<V>(config), partition, directory)?, V::flush))
        }));
        self
    }

    /// Keeps `n` replicas of the state. One vnode runs a write, and the others merge the values that it has touched.
    ///
    /// # Panics
    /// At startup, if the state is not registered yet, or `n` is not between 1 and 16.
    pub fn replicas(&mut self, n: u8) -> &mut Self
    where
        V::Value: Mergeable,
    {
        assert!(
            (1..=REPLICAS_MAX).contains(&n.into()),
            "`{}` may have 1 to {REPLICAS_MAX} replicas",
            V::NAME
        );
        let kind =
            self.stateful.as_mut().expect("call `state_in_memory` or `state_on_disk` before `replicas`");
        kind.n = n;
        kind.merge = (n > 1).then_some(merge::<V::Value>);
        self
    }

    /// Lets core remove the values for which `is_marker` holds, once all replicas have had them for `NodeConfig::reap_after`.
    ///
    /// A marker **must** mean the same to all commands as an absent key. It stays while any member is down, and a move
    /// or a restart of its partition's first owner begins the wait again. All nodes must have the same `reap_after`.
    ///
    /// # Panics
    /// At startup, if the replicas are not registered yet.
    #[doc(alias = "tombstone")]
    pub fn markers(&mut self, is_marker: fn(&V::Value) -> bool) -> &mut Self {
        let kind = self.stateful.as_mut().filter(|kind| kind.is_replicated());
        let kind = kind.expect("call `replicas` before `markers`");
        kind.is_marker = Some(Box::new(move |value| Ok(is_marker(&decode(value)?))));
        self
    }
}

type OpenFn = fn(&dyn Any, Partition, Option<&VnodeDirectory>) -> Result<Box<dyn StatefulVnode>, BoxError>;
type MarkerFn = Box<dyn Fn(&[u8]) -> Result<bool, BadArchive> + Send + Sync>;
type MergeFn = fn(&[u8], &[u8]) -> Result<Bytes, BadArchive>;

/// How a service keeps its state.
pub struct StateKind {
    pub storage: Storage,
    pub n: u8,
    /// The shape hash of the values.
    pub shape: u64,
    pub check: fn(&[u8]) -> Result<(), BadArchive>,
    /// Set if the state has several replicas.
    pub merge: Option<MergeFn>,
    pub(super) is_marker: Option<MarkerFn>,
    pub(super) open: OpenFn,
}

impl StateKind {
    fn new<V: Handoff>(storage: Storage, open: OpenFn) -> Self {
        let check = |value: &[u8]| V::Value::check(value);
        Self { storage, n: 1, shape: V::Value::SHAPE, check, merge: None, is_marker: None, open }
    }

    pub fn is_replicated(&self) -> bool {
        self.merge.is_some()
    }

    pub fn has_markers(&self) -> bool {
        self.is_marker.is_some()
    }

    pub fn is_durable(&self) -> bool {
        self.storage == Storage::Durable
    }
}

/// A vnode that owns its state, with its types erased.
pub(crate) trait StatefulVnode: Send {
    fn handlers(&mut self) -> &mut dyn ErasedVnode;
    fn export(&self, page: RawPage) -> Result<RawPage, BoxError>;
    fn import(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), BoxError>;
    fn flush(&mut self) -> Result<(), BoxError>;
}

struct Typed<V: Handoff> {
    inner: WithHandlers<V>,
    flush: fn(&mut V) -> Result<(), BoxError>,
}

impl<V: Handoff> Typed<V> {
    fn erase(vnode: V, flush: fn(&mut V) -> Result<(), BoxError>) -> Box<dyn StatefulVnode> {
        let registry = Registry::<V>::of_service();
        Box::new(Self {
            inner: WithHandlers { vnode, handlers: registry.handlers.into(), event: registry.event },
            flush,
        })
    }
}

impl<V: Handoff> StatefulVnode for Typed<V> {
    fn handlers(&mut self) -> &mut dyn ErasedVnode {
        &mut self.inner
    }

    fn export(&self, raw: RawPage) -> Result<RawPage, BoxError> {
        let from = raw.range.from.clone();
        let mut page = ExportPage { raw, of: PhantomData };
        self.inner.vnode.export(&from, &mut page)?;
        Ok(page.raw)
    }

    fn import(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), BoxError> {
        self.inner.vnode.import(key, value.map(decode).transpose()?)
    }

    fn flush(&mut self) -> Result<(), BoxError> {
        (self.flush)(&mut self.inner.vnode)
    }
}

fn config_of<V: Vnode>(config: &dyn Any) -> &V::Config {
    config.downcast_ref().expect("the service was added with this vnode type")
}

fn decode<T: Wire>(value: &[u8]) -> Result<T, BadArchive> {
    Ok(Msg::<T>::from_bytes(Bytes::copy_from_slice(value))?.to_owned())
}

fn merge<T: Wire + Mergeable>(held: &[u8], incoming: &[u8]) -> Result<Bytes, BadArchive> {
    let mut value = decode::<T>(held)?;
    value.merge(decode(incoming)?);
    Ok(value.encode())
}
