//! The handle through which an application calls, reads and watches entities.

use super::{
    CALL_BYTES_MAX, Entity, EntityError, EntityStates, cycles,
    error::check_limit,
    host::EntityHost,
    message::{CallRequest, EntityAction, HostReply},
    record::{Address, EntityRecord, Invocation},
    route::{self, TIMEOUT_DEFAULT},
    versioned,
};
use crate::{
    Cluster,
    caspaxos::{Item, decode},
    env::BoxFuture,
    register::RegisterError,
    request::Watch,
};
use bytes::Bytes;
use rondel_proto::{Message, Wire, boxed};
use std::{fmt, marker::PhantomData, time::Duration};

/// A handle to the entities of one type: see [`Cluster::entities`]. Cheap to clone.
///
/// It has a method for each `#[call]` and `#[read]`, through the generated trait whose name ends in `Calls`.
pub struct Entities<E> {
    node: Cluster,
    of: PhantomData<fn() -> E>,
}

/// A call of an entity's method. Await it for the reply.
#[must_use = "a call does nothing unless it is awaited"]
#[derive(Debug)]
pub struct Call<R> {
    node: Cluster,
    address: Address,
    request: CallRequest,
    timeout: Duration,
    of: PhantomData<fn() -> R>,
}

/// A linearizable read of an entity, which needs no instance. Await it, or [watch](EntityRead::watch) it.
#[must_use = "a read does nothing unless it is awaited or watched"]
pub struct EntityRead<E, R> {
    states: EntityStates<E>,
    key: String,
    read: Box<dyn Fn(&E) -> R + Send>,
}

impl Cluster {
    /// Returns the entities of a type that was added to the builder.
    ///
    /// # Panics
    /// If the type was not added, like [`Cluster::service`].
    #[must_use]
    pub fn entities<E: Entity>(&self) -> Entities<E> {
        self.assert_added(E::NAME, ".entity::<…>()");
        Entities { node: self.clone(), of: PhantomData }
    }
}

impl<E: Entity> Entities<E> {
    /// Returns the handle for whole states, index queries and scans.
    #[must_use]
    pub fn states(&self) -> EntityStates<E> {
        EntityStates { node: self.node.clone(), records: self.node.registers_named(E::NAME), of: PhantomData }
    }
}

impl<E> Clone for Entities<E> {
    fn clone(&self) -> Self {
        Self { node: self.node.clone(), of: PhantomData }
    }
}

impl<E: Entity> fmt::Debug for Entities<E> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Entities({})", E::NAME)
    }
}

impl<R: Wire> Call<R> {
    #[doc(hidden)]
    pub fn new<E: Entity, M: Message<Reply = R>>(entities: &Entities<E>, key: &str, message: &M) -> Self {
        let invocation = Invocation::new(entities.node.shared().new_request_id().0, message);
        Self {
            node: entities.node.clone(),
            address: Address::new(E::NAME, key),
            request: CallRequest { invocation, reply_shape: R::SHAPE, has_request_id: false, caller: None },
            timeout: TIMEOUT_DEFAULT,
            of: PhantomData,
        }
    }

    /// Makes the call safe to repeat: the entity stores its reply, and returns that for a later call with this id.
    ///
    /// A reply has at most 16 KiB. The entity keeps it for [ten minutes](Entity::REQUEST_ID_RETENTION), and its last 64 at
    /// any age. While it holds 64 MiB of them, it refuses new ids with [`EntityError::Overloaded`].
    ///
    /// An empty id counts as none, so calls that lack an HTTP header are not taken for repeats of each other.
    #[doc(alias = "idempotency key")]
    pub fn request_id(mut self, id: impl AsRef<[u8]>) -> Self {
        if id.as_ref().is_empty() {
            return self;
        }
        self.request.invocation.id = call_id(&self.address, id.as_ref());
        self.request.has_request_id = true;
        self
    }

    /// Sets how long to wait for the reply. A method that has begun runs on. Default: 65 s. Maximum: an hour.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: timeout.min(Duration::from_hours(1)), ..self }
    }
}

impl<R: Wire> IntoFuture for Call<R> {
    type Output = Result<R, EntityError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let reply = call(&self.node, self.address, self.request, self.timeout).await?;
            decode(&reply).map_err(|_| EntityError::Unknown)
        })
    }
}

impl<E: Entity, R: 'static> EntityRead<E, R> {
    #[doc(hidden)]
    pub fn new(entities: &Entities<E>, key: &str, read: impl Fn(&E) -> R + Send + 'static) -> Self {
        Self { states: entities.states(), key: key.into(), read: Box::new(read) }
    }

    /// Sets the timeout. Default and maximum: 60 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.states.records = self.states.records.timeout(timeout);
        self
    }

    /// Yields the read's result now and whenever it changes, until the [`Watch`] is dropped.
    pub fn watch(self) -> Watch<R>
    where
        R: PartialEq,
    {
        let Self { states, key, read } = self;
        let mut last: Option<E> = None;
        let on_read = move |item: Option<Bytes>| {
            let item = item.as_ref().map(decode::<Item>).transpose().ok()?.unwrap_or_default();
            let state = versioned::<E>(&item).ok()?.map(|found| found.value).unwrap_or_default();

            let result = read(&state);
            last.replace(state).is_none_or(|last| read(&last) != result).then_some(result)
        };
        states.records.service.watch_register(key.as_bytes(), None, Box::new(on_read))
    }
}

impl<E: Entity, R: 'static> IntoFuture for EntityRead<E, R> {
    type Output = Result<R, EntityError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let state = self.states.get(&self.key).await?.unwrap_or_default();
            Ok((self.read)(&state))
        })
    }
}

impl<E: Entity, R> fmt::Debug for EntityRead<E, R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "EntityRead({}/{})", E::NAME, self.key)
    }
}

#[boxed]
async fn call(
    node: &Cluster,
    address: Address,
    mut request: CallRequest,
    timeout: Duration,
) -> Result<Bytes, EntityError> {
    address.check()?;
    check_limit("the bytes of a call's arguments", request.invocation.arguments.len(), CALL_BYTES_MAX)?;

    // The host's lease would do this too, but could not tell the caller which member is missing.
    let records = node.registers_named::<EntityRecord>(&address.kind);
    let n = records.target(address.key.as_bytes()).map_err(RegisterError::from)?.n;
    node.enable_registers(n).await.map_err(|error| RegisterError::NotEnabled(error.to_string()))?;

    let waiting = cycles::WaitingTurn::enter(node, &address);
    request.caller = waiting.as_ref().map(cycles::WaitingTurn::address);
    let release = EntityHost::kind(node, &address.kind)?.release;
    match route::ask(node, address, EntityAction::Call(request), release.into(), timeout).await? {
        HostReply::Returned(reply) => Ok(reply.into()),
        HostReply::Cycle(path) => Err(EntityError::Cycle(path)),
        HostReply::RequestIdReused => Err(EntityError::RequestIdReused),
        HostReply::Acted(true) => Err(EntityError::AlreadyRan),
        _ => Err(EntityError::Unknown),
    }
}

/// Includes the address, so that two entities never pass the same idempotency key to an outside system.
fn call_id(address: &Address, request_id: &[u8]) -> u128 {
    let mut hasher = blake3::Hasher::new();
    for part in [address.kind.as_bytes(), address.key.as_bytes(), request_id] {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }

    let mut id = [0; 16];
    hasher.finalize_xof().fill(&mut id);
    u128::from_le_bytes(id)
}
