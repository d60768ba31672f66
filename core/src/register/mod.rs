//! Linearizable registers: keys that behave as if they had a single replica (docs/internals/consensus.md).
//!
//! The owners of a key agree on each change by Paxos, so a register offers atomic compare-and-set. It is unavailable
//! while half or more of its replicas are. Use registers for unique names and balances, [leases](crate::lease) for locks, and
//! [tables](mod@crate::table) for data that must stay writable during a network partition.
//!
//! ```
//! use rondel_core::{prelude::*, register::*};
//!
//! #[wire]
//! struct Account {
//!     balance: u64,
//! }
//!
//! impl Register for Account {
//!     const NAME: &'static str = "accounts";
//! }
//!
//! async fn deposit(node: &Cluster, amount: u64) -> Result<u64, RegisterError> {
//!     let accounts = node.registers::<Account>();
//!     loop {
//!         let written = match accounts.get("ada").await? {
//!             None => accounts.create("ada", &Account { balance: amount }).await,
//!             Some(found) => {
//!                 let balance = found.value.balance + amount;
//!                 accounts.replace("ada", found.token, &Account { balance }).await
//!             }
//!         };
//!         if written != Err(RegisterError::Conflict) {
//!             return written;
//!         }
//!     }
//! }
//! ```
//!
//! Add the type to the node with [`Builder::register`](crate::node::Builder::register).

mod definition;
mod range;
mod recovery;
mod salvage;
pub(crate) mod scan;
mod service;

#[doc(hidden)]
pub use crate::caspaxos::delta;
pub use crate::{
    caspaxos::Receipt, request::register::RegisterError, vnode::schema::earlier_value::EarlierValue,
};
pub use definition::{Alter, DowngradedValue, Draft, Operations, Register};
pub(crate) use definition::{decode_value, payload};
pub(crate) use recovery::RegisterRecovery;
pub use salvage::{LostWrite, SalvageOutcome};
pub use scan::RegisterScan;
#[doc(hidden)]
pub use service::RegisterVnode;
pub(crate) use service::{erased, service_of};

use crate::{
    Cluster,
    caspaxos::{DeltaSwap, Expectation, Item, Payload, Swap, message},
    request::{
        self, CandidatePage, DEADLINE_DEFAULT, ITEM_BYTES_MAX, IndexPage, IndexQuery, RequestError, Service,
        Total, Watch,
        register::{Operation, Target},
    },
};
use bytes::Bytes;
use rondel_proto::{Msg, Wire, frame::KEY_BYTES_MAX, id::Position};
use std::{fmt, time::Duration};

/// A register's value and its token.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Versioned<R> {
    /// The value.
    pub value: R,
    /// The fencing token of the write. A key's tokens only increase, also across deletes.
    pub token: u64,
}

/// A handle to the registers of one type: see [`Cluster::registers`]. Cheap to clone.
///
/// The first write in a cluster enables registers, which needs all members to be up. See
/// [`Cluster::enable_registers`].
#[doc(alias = "compare-and-set")]
#[doc(alias = "CAS")]
#[doc(alias = "strong consistency")]
pub struct Registers<R: Register> {
    pub(crate) cluster: Cluster,
    pub(crate) service: Service<RegisterVnode<R>>,
    n: Option<u8>,
    timeout: Duration,
    frees_room: bool,
}

impl Cluster {
    /// Returns the registers of a type that was added to the builder.
    ///
    /// # Panics
    /// If the type was not added, like [`Cluster::service`].
    #[must_use]
    pub fn registers<R: Register>(&self) -> Registers<R> {
        self.assert_added(R::NAME, ".register::<…>()");
        self.registers_named(R::NAME)
    }

    pub(crate) fn registers_named<R: Register>(&self, name: &str) -> Registers<R> {
        let service = self.service_named(name);
        Registers { cluster: self.clone(), service, n: None, timeout: DEADLINE_DEFAULT, frees_room: false }
    }

    /// Whether the register type was added to this node's builder.
    #[must_use]
    pub fn has_registers<R: Register>(&self) -> bool {
        self.has_service(R::NAME)
    }
}

impl<R: Register> Clone for Registers<R> {
    fn clone(&self) -> Self {
        Self { cluster: self.cluster.clone(), service: self.service.clone(), ..*self }
    }
}

impl<R: Register> fmt::Debug for Registers<R> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Registers({})", R::NAME)
    }
}

impl<R: Register> Registers<R> {
    /// Sets the replication factor. All requests for a key **must** use the same one, forever. Default: 3, or the
    /// cluster's `replicas` if that is less.
    #[must_use]
    pub fn n(self, n: u8) -> Self {
        Self { n: Some(n), ..self }
    }

    /// Sets the timeout of each request. Default and maximum: 60 s.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Marks operations as deletes, which are admitted even when the disk is full.
    #[must_use]
    pub fn frees_room(self) -> Self {
        Self { frees_room: true, ..self }
    }

    /// Reads a register. The result reflects every write that was acknowledged or read before the call.
    ///
    /// # Errors
    /// [`RegisterError`]. A retry is always safe.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned<R>>, RegisterError> {
        let target = self.target(key.as_ref())?;
        match request::register::read(&self.service.shared, &target).await? {
            Some(item) => versioned(&item),
            None => Ok(None),
        }
    }

    /// Reads a small value, or the [outline](Register::OUTLINE) of a large one, and returns whether it is an outline.
    #[doc(hidden)]
    pub async fn get_or_outline(&self, key: &[u8]) -> Result<Option<(R, bool)>, RegisterError> {
        let target = self.target(key)?;
        let item = request::register::read_as(&self.service.shared, &target, true).await?;
        let Some(mut item) = item else { return Ok(None) };

        let outline = item.payload.as_mut().filter(|it| it.schema == RegisterVnode::<R>::OUTLINE_SCHEMA);
        let is_outline = outline.is_some();
        if let Some(payload) = outline {
            payload.schema = R::SHAPE;
        }
        Ok(versioned::<R>(&item)?.map(|found| (found.value, is_outline)))
    }

    /// As [`Registers::get`], and returns the row of the [`RegisterVnode`].
    #[doc(hidden)]
    pub async fn get_row(&self, key: &[u8]) -> Result<Option<Msg<Item>>, RegisterError> {
        let item = request::register::read(&self.service.shared, &self.target(key)?).await?;
        let row = item.map(|item| Msg::from_bytes(item.encode())).transpose();
        row.map_err(|error| RegisterError::Refused(error.to_string()))
    }

    /// Writes the value if the key has none, and returns its token.
    ///
    /// # Errors
    /// [`RegisterError::Conflict`] if the key has a value.
    pub async fn create(&self, key: impl AsRef<[u8]>, value: &R) -> Result<u64, RegisterError> {
        self.swap(key.as_ref(), Expectation::Absent, Some(value)).await
    }

    /// Replaces the value that has `token`, and returns the new token.
    ///
    /// # Errors
    /// [`RegisterError::Conflict`] if the key has another value, or none.
    pub async fn replace(&self, key: impl AsRef<[u8]>, token: u64, value: &R) -> Result<u64, RegisterError> {
        self.swap(key.as_ref(), Expectation::Token(token), Some(value)).await
    }

    /// Writes the value unconditionally, and returns its token.
    ///
    /// # Errors
    /// [`RegisterError`].
    pub async fn set(&self, key: impl AsRef<[u8]>, value: &R) -> Result<u64, RegisterError> {
        self.swap(key.as_ref(), Expectation::Any, Some(value)).await
    }

    /// Deletes the value that has `token`.
    ///
    /// # Errors
    /// [`RegisterError::Conflict`] if the key has another value, or none.
    pub async fn remove(&self, key: impl AsRef<[u8]>, token: u64) -> Result<(), RegisterError> {
        self.swap(key.as_ref(), Expectation::Token(token), None).await.map(drop)
    }

    /// Deletes the key's value, and returns whether it had one.
    ///
    /// # Errors
    /// [`RegisterError`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, RegisterError> {
        match self.swap(key.as_ref(), Expectation::Present, None).await {
            Err(RegisterError::Conflict) => Ok(false),
            deleted => deleted.map(|_| true),
        }
    }

    /// Checks the key's fences, and leaves one if the current request is a [retry](request::RequestOrigin::with_attempt).
    /// Every write of a single register does both, so only a call that makes none needs this. It does nothing for a request
    /// without an attempt number.
    ///
    /// # Errors
    /// [`RegisterError`], also if a later attempt has arrived first.
    pub async fn fence(&self, key: impl AsRef<[u8]>) -> Result<(), RegisterError> {
        if request::RequestOrigin::current().attempt().is_none() {
            return Ok(());
        }

        // Tokens begin at 1, so this changes no value.
        match self.remove(key, 0).await {
            Err(RegisterError::Conflict) => Ok(()),
            outcome => outcome,
        }
    }

    /// Runs an operation atomically on the key's coordinator, and returns its reply. Under contention this is faster
    /// than a read followed by [`replace`](Self::replace), since it needs no retries.
    ///
    /// # Errors
    /// [`RegisterError::Refused`] with the operation's refusal.
    pub async fn alter<M: Alter<R>>(
        &self,
        key: impl AsRef<[u8]>,
        message: &M,
    ) -> Result<M::Reply, RegisterError> {
        self.update(key.as_ref(), self.operation(message)).await
    }

    /// As [`Registers::alter`], for an encoded message, so that the caller need not keep a large one twice.
    #[doc(hidden)]
    pub async fn alter_archived<M: Alter<R>>(
        &self,
        key: &[u8],
        message: Msg<M>,
    ) -> Result<M::Reply, RegisterError> {
        self.update(
            key,
            Operation { message: M::ID, body: message.bytes().clone(), frees_room: self.frees_room },
        )
        .await
    }

    /// Whether all connected members have the operation `M`.
    #[doc(hidden)]
    #[must_use]
    pub fn all_have<M: Alter<R>>(&self) -> bool {
        self.service.member_without::<M>().is_none()
    }

    /// Watches a register until the [`Watch`] is dropped. It yields the current value, and then the latest one after
    /// each change. A value that this program can't decode is skipped.
    pub fn watch(&self, key: impl AsRef<[u8]>) -> Watch<Option<Versioned<R>>> {
        let mut last_token = None;
        let on_read = move |item: Option<Bytes>| {
            let item = item.map(Msg::<Item>::from_bytes).transpose().ok()?;
            let found = item.map_or(Ok(None), |item| versioned::<R>(&item.to_owned())).ok()?;
            let token = Some(found.as_ref().map(|found| found.token));
            (std::mem::replace(&mut last_token, token) != token).then_some(found)
        };
        self.service.watch_register(key.as_ref(), self.n, Box::new(on_read))
    }

    /// Returns one page of a query on the entries of [`Register::index`]. It includes every key whose write was
    /// acknowledged before the call, but is not a snapshot across keys.
    ///
    /// # Errors
    /// [`RequestError::Uncovered`] if a partition has no majority.
    pub async fn query(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        self.service.query(&IndexQuery { n: query.n.or(self.n), ..query.clone() }).await
    }

    /// As [`Registers::query`], for the keys in one partition. See [`Service::query_within`].
    ///
    /// # Errors
    /// As [`Registers::query`].
    pub async fn query_within(
        &self,
        query: &IndexQuery,
        position: Position,
    ) -> Result<IndexPage, RequestError> {
        self.service.query_within(&IndexQuery { n: query.n.or(self.n), ..query.clone() }, position).await
    }

    /// As [`Registers::query`], for terms that change with every write. See [`Service::query_candidates`].
    ///
    /// # Errors
    /// As [`Registers::query`].
    pub async fn query_candidates(&self, query: &IndexQuery) -> Result<CandidatePage, RequestError> {
        self.service.query_candidates(&IndexQuery { n: query.n.or(self.n), ..query.clone() }).await
    }

    /// Returns a page of this node's own entries, in the partitions whose first live owner it is. It sends no message,
    /// and divides background work among the members.
    ///
    /// The entries are only hints. The replica may be outdated, partitions with lost rows are left out, and around a
    /// failure or a handoff two nodes or none may list a key.
    ///
    /// # Errors
    /// [`RequestError::Uncovered`] if the store fails, or a partition changes during the read.
    pub async fn query_first_owned(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        self.service.first_owned_page(&IndexQuery { n: query.n.or(self.n), ..query.clone() }).await
    }

    /// Returns the number and size of the values under each key prefix, as [`Service::totals`] does.
    ///
    /// # Errors
    /// [`RequestError::NotServing`].
    pub async fn totals(&self, prefixes: &[Vec<u8>]) -> Result<Vec<Total>, RequestError> {
        match self.cluster.uses_registers() {
            true => self.service.totals(prefixes).await,
            false => Ok(vec![Total::default(); prefixes.len()]),
        }
    }

    /// As [`Registers::totals`], with the positions of [`Service::totals_within`].
    ///
    /// # Errors
    /// As [`Registers::totals`].
    pub async fn totals_within(
        &self,
        prefixes: &[(Vec<u8>, Option<Position>)],
    ) -> Result<Vec<Total>, RequestError> {
        match self.cluster.uses_registers() {
            true => self.service.totals_within(prefixes).await,
            false => Ok(vec![Total::default(); prefixes.len()]),
        }
    }

    async fn swap(&self, key: &[u8], expected: Expectation, value: Option<&R>) -> Result<u64, RegisterError> {
        let operation = self.swap_operation(expected, value)?;
        self.update::<Option<u64>>(key, operation).await?.ok_or(RegisterError::Conflict)
    }

    /// Runs a compare-and-set with a payload that is already [storable](Self::storable).
    pub(crate) async fn swap_payload(
        &self,
        key: &[u8],
        expected: Expectation,
        payload: Option<Payload>,
        frees_room: bool,
    ) -> Result<u64, RegisterError> {
        let operation =
            Operation { message: message::SWAP, body: Swap { expected, payload }.encode(), frees_room };
        self.update::<Option<u64>>(key, operation).await?.ok_or(RegisterError::Conflict)
    }

    /// Replaces the value that has `token` and the bytes `base`, and sends only their difference if that is smaller.
    pub(crate) async fn replace_payload(
        &self,
        key: &[u8],
        token: u64,
        base: &[u8],
        payload: &Payload,
        frees_room: bool,
    ) -> Result<u64, RegisterError> {
        if let Some(bytes) = delta::diff(base, &payload.bytes) {
            let swap = DeltaSwap { token, payload: Payload { bytes: bytes.into(), ..*payload } };
            let operation = Operation { message: message::SWAP_DELTA, body: swap.encode(), frees_room };
            if let Some(token) = self.update::<Option<u64>>(key, operation).await? {
                return Ok(token);
            }
        }

        // A migration changes a value's bytes and keeps its token, so a refused delta need not be a conflict.
        self.swap_payload(key, Expectation::Token(token), Some(payload.clone()), frees_room).await
    }

    async fn update<T: Wire>(&self, key: &[u8], operation: Operation) -> Result<T, RegisterError> {
        let (len, max) = (operation.body.len(), ITEM_BYTES_MAX);
        if len > max {
            return Err(RequestError::TooLarge { len, max }.into());
        }
        let target = self.target(key)?.for_origin(&request::RequestOrigin::current());
        if let Err(error) = self.cluster.enable_registers(target.n).await {
            return Err(RegisterError::NotEnabled(error.to_string()));
        }
        let reply = request::register::update(&self.service.shared, &target, operation).await?;
        Ok(Msg::<T>::from_bytes(reply).map_err(|_| RegisterError::Unknown)?.to_owned())
    }

    /// Returns the compare-and-set that writes `value`, or deletes the key.
    pub(crate) fn swap_operation(
        &self,
        expected: Expectation,
        value: Option<&R>,
    ) -> Result<Operation, RegisterError> {
        let swap = Swap { expected, payload: value.map(|value| self.storable(value)).transpose()? };
        Ok(Operation { message: message::SWAP, body: swap.encode(), frees_room: value.is_none() })
    }

    /// Encodes a value in the shape that the cluster uses. The sender does this, since a coordinator may lack the type.
    pub(crate) fn storable(&self, value: &R) -> Result<Payload, RegisterError> {
        let shared = &self.service.shared;
        let topology = shared.topology_for_requests().map_err(RequestError::not_serving)?;

        let mut payload = definition::payload(value);
        let converted =
            shared.make_storable(&topology, &shared.master.services[self.service.index], &mut payload);
        converted.map(|()| payload).map_err(|cause| RegisterError::not_upgraded(&cause))
    }

    pub(crate) fn operation<M: Alter<R>>(&self, message: &M) -> Operation {
        Operation { message: M::ID, body: message.encode(), frees_room: self.frees_room }
    }

    pub(crate) fn target(&self, key: &[u8]) -> Result<Target, RequestError> {
        if key.len() > KEY_BYTES_MAX {
            return Err(RequestError::KeyTooLong { len: key.len(), max: KEY_BYTES_MAX });
        }
        let (shared, service) = (&self.service.shared, self.service.index);
        let replicas = self.service.replicas()?;
        let n = self.n.unwrap_or(request::N_DEFAULT.min(replicas));
        if n == 0 || n > replicas {
            return Err(RequestError::TooFewReplicas { n, replicas });
        }
        let at = shared.master.row(service, R::position(key), Bytes::copy_from_slice(key));
        let deadline = shared.env.now() + self.timeout.min(shared.requests.deadline_max);
        Ok(Target::new(service, at, n, deadline))
    }
}

pub(crate) fn versioned<R: Register>(item: &Item) -> Result<Option<Versioned<R>>, RegisterError> {
    let decode = |payload: &Payload| definition::decode::<R>(payload.schema, &payload.bytes);
    let value = item.payload.as_ref().map(decode).transpose();
    let value = value.map_err(|refusal| RegisterError::Refused(refusal.to_string()))?;
    Ok(value.map(|value| Versioned { value: value.to_owned(), token: item.token }))
}
