//! Reads of committed states, which go to the entities' registers and need no instance.

use super::{
    Entity, EntityError,
    record::{Address, EntityRecord},
};
use crate::{
    Cluster,
    caspaxos::{Item, Payload},
    register::{RegisterError, Registers, Versioned, decode_value, scan::ItemScan},
    request::{IndexPage, IndexQuery, IndexRange, RequestError, register},
    vnode::schema::values::NotUpgradedError,
};
use rondel_proto::{Msg, Wire as _};
use std::{fmt, marker::PhantomData};

/// The stored states of one type of entity: see [`Entities::states`](super::Entities::states).
#[derive(Debug)]
pub struct EntityStates<E> {
    pub(super) node: Cluster,
    pub(super) records: Registers<EntityRecord>,
    pub(super) of: PhantomData<fn() -> E>,
}

/// The entities of one type, in no particular order: see [`EntityStates::scan`].
pub struct EntityScan<E> {
    items: ItemScan<'static>,
    of: PhantomData<fn() -> E>,
}

impl<E: Entity> EntityStates<E> {
    /// Returns an entity's state, or `None` if it was deleted or has never left its default state.
    ///
    /// # Errors
    /// [`EntityError`]. A retry is always safe.
    pub async fn get(&self, key: impl AsRef<str>) -> Result<Option<E>, EntityError> {
        Address::new(E::NAME, key.as_ref()).check()?;
        let target = self.records.target(key.as_ref().as_bytes()).map_err(RegisterError::from)?;
        let item = register::read(self.node.shared(), &target).await?.unwrap_or_default();
        Ok(versioned(&item)?.map(|found| found.value))
    }

    /// Returns a page of the terms of the entity's `fn index`, as [`Registers::query`] does.
    ///
    /// # Errors
    /// As [`Registers::query`].
    pub async fn query(&self, query: &IndexQuery) -> Result<IndexPage, RequestError> {
        self.records.query(query).await
    }

    /// As [`EntityStates::query`], for a range in either direction.
    ///
    /// # Errors
    /// As [`Registers::query`].
    pub async fn range(&self, range: &IndexRange) -> Result<IndexPage, RequestError> {
        self.records.range(range).await
    }

    /// Lists all entities that have a state, at the cost of a read each. It is no snapshot.
    #[must_use]
    pub fn scan(&self) -> EntityScan<E> {
        EntityScan { items: ItemScan::new(&self.node, self.records.service.index, None), of: PhantomData }
    }

    /// Returns the keys under which anything is stored, including the receipts and replies of deleted entities.
    ///
    /// # Errors
    /// As [`EntityScan::next`].
    #[cfg(feature = "testing")]
    pub async fn stored_keys(&self) -> Result<Vec<String>, EntityError> {
        let mut items = self.scan().items;
        let mut keys = Vec::new();
        while let Some((target, _)) = items.next(&|_| true).await? {
            keys.push(String::from_utf8_lossy(&target.at.key).into());
        }
        Ok(keys)
    }
}

impl<E: Entity> EntityScan<E> {
    /// Returns the next key and its state, or `None` at the end.
    ///
    /// # Errors
    /// [`EntityError`], if a partition has no majority or a state can't be decoded. Start another scan then.
    pub async fn next(&mut self) -> Result<Option<(String, E)>, EntityError> {
        while let Some((target, item)) = self.items.next(&|_| true).await? {
            if let Some(found) = versioned(&item)? {
                return Ok(Some((String::from_utf8_lossy(&target.at.key).into(), found.value)));
            }
        }
        Ok(None)
    }
}

impl<E: Entity> fmt::Debug for EntityScan<E> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "EntityScan({})", E::NAME)
    }
}

/// Returns the state in the item of an entity's register.
pub(crate) fn versioned<E: Entity>(item: &Item) -> Result<Option<Versioned<E>>, RegisterError> {
    let Some(payload) = &item.payload else { return Ok(None) };
    let record = EntityRecord::view(payload.schema, &payload.bytes)?;
    let Some(state) = record.state.as_ref().map(Payload::decode) else { return Ok(None) };
    Ok(Some(Versioned { value: decode_state::<E>(&state)?.to_owned(), token: item.token }))
}

/// Validates a stored state, and converts it if it has an earlier shape.
pub(super) fn decode_state<E: Entity>(state: &Payload) -> Result<Msg<E>, RegisterError> {
    decode_value(state.schema, &state.bytes, E::layouts, |_| None)
        .ok_or_else(|| RegisterError::not_upgraded(&NotUpgradedError::Unreadable { service: E::NAME }))
}
