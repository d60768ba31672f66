//! The traits that define a register type and its atomic operations.

use super::{EarlierValue, LostWrite, RegisterError, SalvageOutcome};
use crate::{
    Cluster,
    caspaxos::{Alteration, Effect, Item, OperationFn, Payload, Receipt, Snapshot},
    ring::position_of,
    vnode::{
        Index, Layouts, MessageSchema, Refusal,
        schema::{layouts::ItemLayouts, values::NotUpgradedError},
    },
};
use bytes::Bytes;
use rondel_proto::{Message, Msg, Wire, id::Position};
use rustc_hash::FxHashMap;
use std::{fmt, marker::PhantomData, time::Duration};

/// The value of a linearizable register. Unlike a table's entry it needs no merge, since writes never conflict.
pub trait Register: Wire {
    /// The service's name: `[a-z0-9-]`, at most 32 characters. It is used on the wire, so it must never change.
    const NAME: &'static str;

    /// The optional version of [`Register::index`]. With 0, a node indexes its values again whenever it starts a new build of
    /// the program. Set it to save that work, and then increase it whenever the function changes its result.
    const INDEX_VERSION: u32 = 0;

    /// Whether the type is part of Rondel, whose cluster format decides which shapes may be stored.
    #[doc(hidden)]
    const IS_BUILT_IN: bool = false;

    /// Whether the type belongs to an optional feature of Rondel, which must [enable](Cluster::enable_register_types) it before
    /// the first write. Until then, other members need not have the type.
    #[doc(hidden)]
    const IS_OPTIONAL: bool = false;

    /// Reads the cluster time at which a value's [time to live](Register::ttl) ends, for a type that stores it. Such a value
    /// also ends on time after an outage, once the cluster has confirmed the time.
    #[doc(hidden)]
    #[expect(clippy::type_complexity, reason = "an alias would have to be public")]
    const EXPIRES_AT_MS: Option<fn(&Msg<Self>) -> Option<u64>> = None;

    /// Returns a value without its large parts, for [`Registers::get_or_outline`](super::Registers::get_or_outline).
    #[doc(hidden)]
    const OUTLINE: Option<fn(&Msg<Self>) -> Self> = None;

    /// Registers the type's [`Alter`] operations.
    fn operations(on: &mut Operations<Self>) {
        let _ = on;
    }

    /// Returns the time to live of this value. Unless it is replaced, the cluster deletes it that long after its
    /// write, for all readers at once. Wall clocks play no part: the delete never comes early for a client that
    /// counts from when it sent the write.
    #[doc(alias = "lease")]
    fn ttl(&self) -> Option<Duration> {
        None
    }

    /// Returns a key's position on the ring. It must not change once data is stored.
    #[must_use]
    fn position(key: &[u8]) -> Position {
        position_of(&[key])
    }

    /// Returns the length of the key prefix under which values are counted. See
    /// [`State::family`](crate::vnode::State::family).
    #[must_use]
    fn prefix_len(key: &[u8]) -> usize {
        let _ = key;
        0
    }

    /// Adds the value's secondary index terms to `out`. It **must** be pure. A write on which it panics is refused.
    fn index(key: &[u8], value: &Msg<Self>, out: &mut Index) {
        let _ = (key, value);
        out.is_undefined = true;
    }

    /// Declares the types of earlier releases, as in `on.was::<V1>(Self::from).until_all_upgraded(V1::from);`. A node
    /// refuses to start on values of an undeclared type.
    #[doc(alias = "schema version")]
    fn layouts(on: &mut Layouts<Self>) {
        let _ = on;
    }

    /// Converts a value that was written with another schema, as in `earlier.decode::<V1>().map(Self::from)`. Prefer
    /// [`Register::layouts`], with which core also rewrites the stored values.
    ///
    /// At startup, core calls this with a value that decodes as no type, to learn which types it tries.
    #[must_use]
    fn migrate(earlier: &EarlierValue<'_>) -> Option<Self> {
        let _ = earlier;
        None
    }

    /// Converts a value to an earlier schema for storage, so that nodes of the previous release can read it during a
    /// rolling upgrade. `None`, the default, stores the value in the type's own schema, which is refused while a member
    /// is known to lack it. Prefer [`Register::layouts`].
    ///
    /// [`Register::migrate`] **must** convert the result back to an equal value.
    #[must_use]
    fn downgrade(&self) -> Option<DowngradedValue> {
        None
    }

    /// Writes back a value that an accepted loss has dropped: see [`Operator::salvage`](crate::node::Operator::salvage). The default restores a value that has
    /// no time to live and was not overwritten. Override it if values contain their token, or refer to other rows.
    ///
    /// The write **must** be conditional on [`LostWrite::current`].
    ///
    /// # Errors
    /// After a [`RegisterError`], the salvage reads the register and calls this again.
    fn salvage(
        cluster: &Cluster,
        lost: LostWrite<Self>,
    ) -> impl Future<Output = Result<SalvageOutcome, RegisterError>> + Send {
        let _ = cluster;
        async move {
            if lost.is_overwritten || lost.value.ttl().is_some() {
                return Ok(SalvageOutcome::Superseded);
            }
            lost.replace_with(&lost.value).await
        }
    }
}

/// A value that is encoded in an earlier schema. See [`Register::downgrade`].
#[derive(Debug)]
pub struct DowngradedValue {
    schema: u64,
    bytes: Bytes,
}

impl DowngradedValue {
    /// Encodes a value of the earlier type.
    #[must_use]
    pub fn new<T: Wire>(value: &T) -> Self {
        Self { schema: T::SHAPE, bytes: value.encode() }
    }
}

/// An atomic read-modify-write operation on a register.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an operation on the register `{R}`",
    note = "implement `Alter<{R}>` for `{Self}`, and add `on.add::<{Self}>()` to `fn operations`"
)]
pub trait Alter<R: Register>: Message {
    /// Inspects the register and may change it. The change and the reply count only if they are committed.
    ///
    /// The coordinator may call this again on a newer value, so it **must** have no side effects, and must not block.
    ///
    /// # Errors
    /// A [`Refusal`] discards the draft, and is passed on to the caller.
    fn alter(message: &Msg<Self>, draft: &mut Draft<'_, R>) -> Result<Self::Reply, Refusal>;
}

/// A register as an operation sees it: the current value, and the change to propose.
pub struct Draft<'a, R: Register> {
    snapshot: Snapshot<'a>,
    value: Option<Msg<R>>,
    effect: Effect,
    is_cancelled: bool,
    keeps_ttl: bool,
    wants_receipt: bool,
}

impl<R: Register> Draft<'_, R> {
    /// Returns the register's key.
    #[must_use]
    pub fn key(&self) -> &[u8] {
        self.snapshot.key
    }

    /// Returns the value before this operation.
    #[must_use]
    pub fn value(&self) -> Option<&Msg<R>> {
        self.value.as_ref()
    }

    /// Returns the token of the value before this operation.
    #[must_use]
    pub fn token(&self) -> Option<u64> {
        self.value.as_ref().map(|_| self.snapshot.token)
    }

    /// Whether the key has neither a value nor a tombstone.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.snapshot.token == Item::PLACEHOLDER_TOKEN
    }

    /// Returns the token that a value [set](Self::set) by this operation gets.
    #[must_use]
    pub fn next_token(&self) -> u64 {
        self.snapshot.next_token
    }

    /// Returns the cluster's time at the coordinator, in Unix milliseconds.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        self.snapshot.time.now_ms
    }

    /// Returns a Unix time in milliseconds that has certainly passed. Use it to destroy data by age: see
    /// [`Env::passed_ms`](crate::env::Env::passed_ms).
    #[must_use]
    pub fn passed_ms(&self) -> u64 {
        self.snapshot.time.passed_ms
    }

    /// Returns whether the cluster stores values in this program's shape. Until then, it refuses a value that the
    /// [earlier type](Register::layouts) can't hold.
    #[must_use]
    pub fn all_upgraded(&self) -> bool {
        self.snapshot.all_upgraded
    }

    /// Replaces the value, which also restarts its time to live.
    pub fn set(&mut self, value: &R) {
        self.effect = Effect::Set(payload(value));
        self.keeps_ttl = false;
    }

    /// Replaces the value, and lets the old value's time to live run on. Without an old value, and in a cluster that is not
    /// [finalized](Self::is_finalized), this is like [`Draft::set`].
    ///
    /// A value that is replaced all the time is never deleted, so the operation must check [`Draft::is_expired`].
    pub fn set_keeping_ttl(&mut self, value: &R) {
        self.set(value);
        self.keeps_ttl = self.snapshot.is_finalized;
    }

    /// Whether the value has outlived its time to live, and the cluster is about to delete it. Wall clocks play no part.
    #[must_use]
    pub fn is_expired(&self) -> bool {
        self.snapshot.is_due
    }

    /// Whether the cluster is [finalized](Cluster::is_finalized).
    #[must_use]
    pub fn is_finalized(&self) -> bool {
        self.snapshot.is_finalized
    }

    /// Leaves a receipt if the operation writes, so that a retry can tell that its call has taken effect. The register keeps
    /// at least its last 16 receipts, for requests whose [origin](crate::request::RequestOrigin) has an id and a number.
    pub fn leave_receipt(&mut self) {
        self.wants_receipt = true;
    }

    /// Returns the receipt that an earlier attempt of the same call has [left](Self::leave_receipt).
    #[must_use]
    pub fn receipt(&self) -> Option<Receipt> {
        self.snapshot.receipt
    }

    /// Whether an earlier attempt of the same call may have taken effect although there is no [receipt](Self::receipt), because
    /// the register is too busy to keep those of the last ten minutes.
    #[must_use]
    pub fn may_have_lost_receipt(&self) -> bool {
        self.snapshot.may_have_lost_receipt
    }

    /// Deletes the value.
    pub fn delete(&mut self) {
        self.effect = if self.value.is_some() { Effect::Delete } else { Effect::None };
    }

    /// Discards the operation's changes, and cancels the [transaction](crate::transaction) that it is part of, if any.
    /// Unlike after a [`Refusal`], the caller gets the operation's reply.
    pub fn cancel(&mut self) {
        self.is_cancelled = true;
    }
}

impl<R: Register> fmt::Debug for Draft<'_, R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Draft").field("value", &self.value).finish_non_exhaustive()
    }
}

/// The registry of a register type's operations.
pub struct Operations<R> {
    pub(super) functions: FxHashMap<u16, OperationFn>,
    pub(crate) listed: Vec<MessageSchema>,
    of: PhantomData<fn() -> R>,
}

impl<R: Register> Operations<R> {
    pub(crate) fn of_type() -> Self {
        let mut operations = Self { functions: FxHashMap::default(), listed: Vec::new(), of: PhantomData };
        R::operations(&mut operations);
        operations
    }

    /// Registers an operation.
    ///
    /// # Panics
    /// At startup, if another operation of the type has the same id.
    pub fn add<M: Alter<R>>(&mut self) -> &mut Self {
        let earlier = self.functions.insert(M::ID, run::<R, M>);
        assert!(earlier.is_none(), "two operations of the register `{}` have the number {}", R::NAME, M::ID);
        self.listed.push(MessageSchema::of::<M>());
        self
    }
}

impl<R> fmt::Debug for Operations<R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_list().entries(&self.listed).finish()
    }
}

fn run<R: Register, M: Alter<R>>(body: &Bytes, snapshot: Snapshot<'_>) -> Result<Alteration, String> {
    let message = Msg::<M>::from_bytes(body.clone()).map_err(|bad| bad.to_string())?;
    let value = snapshot.payload.map(|payload| decode::<R>(payload.schema, &payload.bytes)).transpose();
    let value = value.map_err(|refusal| refusal.to_string())?;
    let mut draft = Draft {
        snapshot,
        value,
        effect: Effect::None,
        is_cancelled: false,
        keeps_ttl: false,
        wants_receipt: false,
    };
    let reply = M::alter(&message, &mut draft).map_err(|refusal| refusal.to_string())?;
    let effect = if draft.is_cancelled { Effect::Cancel } else { draft.effect };
    Ok(Alteration {
        effect,
        reply: reply.encode(),
        keeps_ttl: draft.keeps_ttl,
        wants_receipt: draft.wants_receipt,
    })
}

pub(crate) fn payload<R: Register>(value: &R) -> Payload {
    let ttl_ms = value.ttl().map(|ttl| u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX));
    let DowngradedValue { schema, bytes } = value.downgrade().unwrap_or_else(|| DowngradedValue::new(value));
    Payload { schema, ttl_ms, bytes: bytes.into() }
}

/// Validates a stored value, and migrates it if it has another schema.
pub(super) fn decode<R: Register>(schema: u64, bytes: &Bytes) -> Result<Msg<R>, Refusal> {
    let value = decode_value(schema, bytes, R::layouts, R::migrate);
    value.ok_or_else(|| Refusal::Because(NotUpgradedError::Unreadable { service: R::NAME }.to_string()))
}

/// Decodes a register's value or a task, through the conversions of its type.
pub(crate) fn decode_value<T: Wire>(
    schema: u64,
    bytes: &Bytes,
    layouts: fn(&mut Layouts<T>),
    migrate: fn(&EarlierValue<'_>) -> Option<T>,
) -> Option<Msg<T>> {
    if schema == T::SHAPE {
        return Msg::from_bytes(bytes.clone()).ok();
    }
    match ItemLayouts::new(layouts).upgrade(schema, bytes) {
        Some(upgraded) => Msg::from_bytes(upgraded).ok(),
        None => migrate(&EarlierValue::new(schema, bytes)).map(|value| Msg::new(&value)),
    }
}
