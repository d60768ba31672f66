//! Typed handles: a key with the operations of one CRDT.

use super::{Client, Fetched, UpdateError, UpdateOptions};
use crate::{
    context::Context,
    key::Key,
    kinds::{Change, Field, Kind, MapChange, Value},
};
use bytes::Bytes;
use rondel_core::request::{Options, RequestError};
use std::collections::{BTreeMap, BTreeSet};

macro_rules! handles {
    ($($(#[$doc:meta])* $name:ident, $method:ident, $kind:ident;)*) => {
        $(
            $(#[$doc])*
            #[derive(Debug, Clone)]
            pub struct $name {
                client: Client,
                key: Key,
                options: Options,
            }

            impl $name {
                /// Returns the handle with other request options.
                #[must_use]
                pub fn with_options(self, options: Options) -> Self {
                    Self { options, ..self }
                }

                async fn fetch(&self) -> Result<Option<Fetched>, RequestError> {
                    self.client.fetch(&self.key, Kind::$kind, self.options.clone()).await
                }

                async fn change(&self, change: Change, asked: UpdateOptions) -> Result<Fetched, UpdateError> {
                    let asked = UpdateOptions { options: self.options.clone(), ..asked };
                    let changed = self.client.update(&self.key, &change, asked).await?;
                    // The value is missing if it was not asked for, or was deleted before it could be read back.
                    Ok(changed.unwrap_or_else(|| Fetched {
                        value: Value::empty(Kind::$kind), context: Context::default()
                    }))
                }
            }
        )*

        impl Client {
            $(
                $(#[$doc])*
                #[must_use]
                pub fn $method(&self, key: Key) -> $name {
                    $name { client: self.clone(), key, options: Options::default() }
                }
            )*
        }
    };
}

handles! {
    /// A handle to a counter.
    CounterKey, counter, Counter;
    /// A handle to a set.
    SetKey, set, Set;
    /// A handle to a grow-only set.
    GsetKey, gset, Gset;
    /// A handle to a map.
    MapKey, map, Map;
    /// A handle to a HyperLogLog.
    HllKey, hll, Hll;
}

impl CounterKey {
    /// Adds `by`, which may be negative, and returns the counter's new value on the coordinator.
    ///
    /// # Errors
    /// [`UpdateError`]. Unless [nothing was done](UpdateError::nothing_was_done), a retry may count twice.
    pub async fn add(&self, by: i64) -> Result<i128, UpdateError> {
        let asked = UpdateOptions { return_value: true, ..UpdateOptions::default() };
        self.change(Change::Counter(by), asked).await.map(|changed| changed.value.count())
    }

    /// Returns the counter's value, or 0 if it does not exist.
    ///
    /// # Errors
    /// [`RequestError`]. A retry is safe.
    pub async fn value(&self) -> Result<i128, RequestError> {
        Ok(self.fetch().await?.map_or(0, |fetched| fetched.value.count()))
    }
}

impl SetKey {
    /// Adds elements.
    ///
    /// # Errors
    /// [`UpdateError`]. A retry is safe.
    pub async fn add(&self, elements: impl IntoIterator<Item = impl Into<Bytes>>) -> Result<(), UpdateError> {
        let add = elements.into_iter().map(Into::into).collect();
        self.change(Change::Set { add, remove: Vec::new() }, UpdateOptions::default()).await.map(drop)
    }

    /// Removes elements as observed in the context `seen`. Concurrent additions survive.
    ///
    /// # Errors
    /// [`UpdateError`]. A retry is safe.
    pub async fn remove(
        &self,
        elements: impl IntoIterator<Item = impl Into<Bytes>>,
        seen: &Context,
    ) -> Result<(), UpdateError> {
        let remove = elements.into_iter().map(Into::into).collect();
        let asked = UpdateOptions { context: Some(seen.clone()), ..UpdateOptions::default() };
        self.change(Change::Set { add: Vec::new(), remove }, asked).await.map(drop)
    }

    /// Returns the elements, and the causal context for removing them.
    ///
    /// # Errors
    /// [`RequestError`]. A retry is safe.
    pub async fn elements(&self) -> Result<(BTreeSet<Bytes>, Context), RequestError> {
        Ok(self.fetch().await?.map(|it| (it.value.elements(), it.context)).unwrap_or_default())
    }
}

impl GsetKey {
    /// Adds elements.
    ///
    /// # Errors
    /// [`UpdateError`]. A retry is safe.
    pub async fn add(&self, elements: impl IntoIterator<Item = impl Into<Bytes>>) -> Result<(), UpdateError> {
        self.change(Change::Gset(elements.into_iter().map(Into::into).collect()), UpdateOptions::default())
            .await
            .map(drop)
    }

    /// Returns the elements.
    ///
    /// # Errors
    /// [`RequestError`]. A retry is safe.
    pub async fn elements(&self) -> Result<BTreeSet<Bytes>, RequestError> {
        Ok(self.fetch().await?.map(|it| it.value.elements()).unwrap_or_default())
    }
}

impl MapKey {
    /// Changes fields atomically, and returns the coordinator's resulting map. Removals apply to what the context
    /// `seen` covers or, without one, to what the coordinator holds.
    ///
    /// # Errors
    /// [`UpdateError`]. Unless [nothing was done](UpdateError::nothing_was_done), a retry may increment counters twice.
    pub async fn update(
        &self,
        change: MapChange,
        seen: Option<&Context>,
    ) -> Result<BTreeMap<Field, Value>, UpdateError> {
        let asked = UpdateOptions { context: seen.cloned(), return_value: true, ..UpdateOptions::default() };
        self.change(Change::Map(change), asked).await.map(|changed| changed.value.fields())
    }

    /// Returns the fields, and the causal context for removing them.
    ///
    /// # Errors
    /// [`RequestError`]. A retry is safe.
    pub async fn fields(&self) -> Result<(BTreeMap<Field, Value>, Context), RequestError> {
        Ok(self.fetch().await?.map(|it| (it.value.fields(), it.context)).unwrap_or_default())
    }
}

impl HllKey {
    /// Adds elements.
    ///
    /// # Errors
    /// [`UpdateError`]. A retry is safe.
    pub async fn add(&self, things: impl IntoIterator<Item = impl Into<Bytes>>) -> Result<(), UpdateError> {
        self.change(Change::Hll(things.into_iter().map(Into::into).collect()), UpdateOptions::default())
            .await
            .map(drop)
    }

    /// Returns the estimated number of distinct elements.
    ///
    /// # Errors
    /// [`RequestError`]. A retry is safe.
    pub async fn count(&self) -> Result<u64, RequestError> {
        Ok(self.fetch().await?.map_or(0, |fetched| match fetched.value {
            Value::Hll(count) => count,
            _ => 0,
        }))
    }
}

impl Value {
    fn empty(kind: Kind) -> Self {
        match kind {
            Kind::Counter => Self::Counter(0),
            Kind::Set => Self::Set(BTreeSet::new()),
            Kind::Register => Self::Register(Bytes::new()),
            Kind::Flag => Self::Flag(false),
            Kind::Map => Self::Map(BTreeMap::new()),
            Kind::Gset => Self::Gset(BTreeSet::new()),
            Kind::Hll => Self::Hll(0),
        }
    }

    fn count(self) -> i128 {
        if let Self::Counter(count) = self { count } else { 0 }
    }

    fn elements(self) -> BTreeSet<Bytes> {
        if let Self::Set(elements) | Self::Gset(elements) = self { elements } else { BTreeSet::new() }
    }

    fn fields(self) -> BTreeMap<Field, Self> {
        if let Self::Map(fields) = self { fields } else { BTreeMap::new() }
    }
}
