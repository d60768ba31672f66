//! Tables: replicated key-value services defined by a mergeable value and its operations. Core supplies the vnode.
//!
//! An [`Entry`] is the value of one key. Replication needs only its merge function. [`Update`]s run on one replica,
//! which sends the resulting entry to the others. A [`Read`] runs on the merged entries of a read quorum. A `Table<E>`
//! is a [`Service`](crate::request::Service) of the vnode [`Keyed<E>`], so the requests of the vnode layer also work on
//! it.

#[doc(hidden)]
pub mod lives;

use crate::ring::Partition;
use crate::{
    env::Env,
    reply::Failure,
    vnode::{
        BoxError, Ctx, ErasedService, Handle, Index, Layouts, Merged, Refusal, Registry, State, Storage,
        StoredItem, Vnode, index_upkeep::stamp_of_build, run_handler,
    },
};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Wire, id::Actor};
use std::marker::PhantomData;

/// The value of one key in a table: a state-based CRDT.
#[doc(alias = "item")]
#[doc(alias = "CRDT")]
pub trait Entry: Wire + Default + Clone {
    /// The table's name: `[a-z0-9-]`, at most 32 characters. It is used on the wire and on disk, so it must never
    /// change.
    const NAME: &'static str;

    /// Merges another entry of the same key into this one.
    ///
    /// **Must** be commutative, associative and idempotent. Equivalent results must be equal values, so use ordered
    /// maps and no caches. `testing::check_entry_laws` checks these laws.
    fn merge(&mut self, other: Self);

    /// Returns the entry's counter for `actor`. See [`State::issued`].
    fn issued(&self, actor: Actor) -> u64 {
        let _ = actor;
        0
    }

    /// The optional index version. Without it, a node indexes its entries again whenever it starts a new build of the
    /// program. Set it to save that work, and then increase it whenever [`Entry::entries`] or [`Entry::wakes_ms`] changes its
    /// result.
    #[doc(alias = "index version")]
    const ENTRIES: u32 = 0;

    /// Whether the application has chosen [`Entry::ENTRIES`], and not `#[table]`.
    #[doc(hidden)]
    const HAS_INDEX_VERSION: bool = Self::ENTRIES != 0;

    /// Adds the entry's secondary index terms to `out`, as in `out.add(b"city", self.city.as_bytes());`. See
    /// [`Service::query`](crate::request::Service::query).
    #[doc(alias = "secondary index")]
    #[doc(alias = "2i")]
    fn entries(&self, key: &[u8], out: &mut Index) {
        let _ = key;
        out.is_undefined = true;
    }

    /// Whether entries can expire ([`Entry::ends_ms`]). It must not change once the table has been used.
    const ENDS: bool = false;

    /// Returns the expiry time in Unix milliseconds. Core calls it only if [`Entry::ENDS`] is set.
    ///
    /// An expired key reads as if it had never been written, and the next update starts from a default entry. Core
    /// removes expired entries from disk. To delete an entry, set its expiry time to now.
    #[doc(alias = "expiry")]
    #[doc(alias = "TTL")]
    fn ends_ms(&self) -> Option<u64> {
        None
    }

    /// Returns the time of the key's timer in Unix milliseconds.
    ///
    /// At that time core sends the key the update that `fn messages` registers with [`Registry::wake`]. The time is
    /// part of the entry, so it is merged, moves with the key, and survives a restart of all nodes.
    ///
    /// The update **must** change the time, or core resends it at growing intervals. It normally runs once, and at
    /// least once even if nodes are down, killed or replaced. It never runs early by the clock of the node that runs
    /// it. It runs within a second of the time, or within several seconds after a node failure.
    ///
    /// A timer never fires after its entry has expired.
    ///
    /// A timer costs one index entry, and a second write each time it fires. Tables without a timer update pay nothing.
    #[doc(alias = "timer")]
    fn wakes_ms(&self) -> Option<u64> {
        None
    }

    /// Whether the first owner of a key coordinates all of its updates, as if each request set
    /// [`by_first_owner`](crate::request::Request::by_first_owner).
    const BY_FIRST_OWNER: bool = false;

    /// Registers every update, as in `on.on::<Increment>();`.
    fn messages(on: &mut Registry<Keyed<Self>>);

    /// Declares the entry types of earlier releases, for schema migration. See [`State::layouts`].
    #[doc(alias = "schema version")]
    fn layouts(on: &mut Layouts<Self>) {
        let _ = on;
    }
}

/// A write operation on an entry. It runs on one replica, the coordinator.
#[diagnostic::on_unimplemented(
    message = "table `{E}` has no update `{Self}`",
    note = "implement `Update<{E}>` for `{Self}` and add `.on::<{Self}>()` to `fn messages`"
)]
pub trait Update<E: Entry>: Message {
    /// Applies the update and returns the reply, which reflects only this replica's state.
    ///
    /// # Errors
    /// A [`Refusal`] leaves the entry unchanged.
    fn update(update: &Msg<Self>, entry: &mut E, ctx: &mut Ctx<'_, E>) -> Result<Self::Reply, Refusal>;
}

/// A read operation on the merged entries of a read quorum.
pub trait Read<E: Entry>: Send + 'static {
    /// The result of the read.
    type Reply;

    /// Computes the result from `entry`. A key that was never written has the default entry.
    fn read(self, entry: &E) -> Self::Reply;
}

/// Returns the service of a table.
#[doc(hidden)]
pub fn service_of<E: Entry>(env: &Env, storage: Storage) -> ErasedService {
    let mut service = match E::ENDS {
        true => lives::service::<E>(storage),
        false => ErasedService::new::<Keyed<E>>((), storage),
    };
    service.by_first_owner = E::BY_FIRST_OWNER;
    service.index.is_checked = true;

    let defines_entries = || {
        let mut index = Index::default();
        index.extend_with(|index| E::default().entries(b"", index));
        !index.is_undefined
    };
    if !E::HAS_INDEX_VERSION && (E::ENTRIES != 0 || service.wake.is_some() || defines_entries()) {
        service.index_with::<Keyed<E>>();
        service.index.stamp = Some(stamp_of_build::<E>(env));
    }
    service
}

/// The vnode of a table.
#[derive(Debug)]
pub struct Keyed<E>(PhantomData<fn() -> E>);

impl<E: Entry> State for Keyed<E> {
    type Item = E;

    fn merge(held: &Msg<E>, incoming: &Msg<E>) -> Merged<E> {
        let mut merged = held.to_owned();
        merged.merge(incoming.to_owned());
        let archive = merged.encode();
        if archive == *held.bytes() {
            Merged::Held
        } else if archive == *incoming.bytes() {
            Merged::Incoming
        } else {
            Merged::Both(merged)
        }
    }

    fn issued(item: &Msg<E>, actor: Actor) -> u64 {
        item.to_owned().issued(actor)
    }

    const ENTRIES: u32 = E::ENTRIES;

    fn entries(key: &[u8], item: &Msg<E>, out: &mut Index) {
        entries(&item.to_owned(), key, None, out);
    }

    fn layouts(on: &mut Layouts<E>) {
        E::layouts(on);
    }
}

/// Adds the index entries and the timer of an entry that expires at `ends_ms`. See [`Entry::entries`] and
/// [`Entry::wakes_ms`].
fn entries<E: Entry>(entry: &E, key: &[u8], ends_ms: Option<u64>, out: &mut Index) {
    out.extend_with(|out| entry.entries(key, out));
    let is_there = |at: &u64| ends_ms.is_none_or(|ends_ms| *at < ends_ms);
    if let Some(at) = entry.wakes_ms().filter(is_there) {
        out.wakes_at(at);
    }
}

impl<E: Entry> Registry<Keyed<E>> {
    /// Registers the update that a key receives when its timer fires. See [`Entry::wakes_ms`].
    ///
    /// # Panics
    /// As [`Registry::on`], and if a timer update is already registered.
    #[doc(alias = "timer")]
    pub fn wake<M: Update<E> + Message<Reply = ()>>(&mut self, message: &M) -> &mut Self {
        assert!(self.wake.is_none(), "the keys of `{}` are woken by one message", E::NAME);
        self.on::<M>();
        if let Some(handler) = self.handlers.get_mut(&M::ID) {
            handler.run = wake::<E, M>;
        }
        self.wake = Some((M::ID, message.encode()));
        self
    }
}

/// Runs the update only if the timer is due: the sender's entry may be stale, or another node may have fired it
/// already.
fn wake<E: Entry, M: Update<E>>(
    vnode: &mut Keyed<E>,
    message: Bytes,
    ctx: &mut Ctx<'_, E>,
) -> Result<Bytes, Failure> {
    let wakes_ms = match ctx.held() {
        StoredItem::Absent => None,
        StoredItem::Item(item) => item.to_owned().wakes_ms(),
        StoredItem::Unreadable => return Err(Refusal::Unreadable.into()),
    };
    match wakes_ms {
        Some(at) if at <= ctx.unix_ms() => run_handler::<Keyed<E>, M>(vnode, message, ctx),
        _ => Ok(().encode()),
    }
}

impl<E: Entry> Vnode for Keyed<E> {
    const NAME: &'static str = E::NAME;
    type Config = ();

    fn open((): &(), _: Partition) -> Result<Self, BoxError> {
        Ok(Self(PhantomData))
    }

    fn messages(on: &mut Registry<Self>) {
        E::messages(on);
    }
}

impl<E: Entry, M: Update<E>> Handle<M> for Keyed<E> {
    fn handle(&mut self, message: &Msg<M>, ctx: &mut Ctx<'_, E>) -> Result<M::Reply, Refusal> {
        const {
            assert!(M::WRITE, "an update changes its entry: declare its message `#[message(id = .., write)]`")
        };
        let mut entry = match ctx.held() {
            StoredItem::Absent => E::default(),
            StoredItem::Item(item) => item.to_owned(),
            StoredItem::Unreadable => return Err(Refusal::Unreadable),
        };
        let reply = M::update(message, &mut entry, ctx)?;
        ctx.put(&entry);
        Ok(reply)
    }
}
