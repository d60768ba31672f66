//! CRDT maps: their values and updates. A field is identified by its name and its type.

use bytes::Bytes;
use rondel_proto::riak::messages::{
    CounterOp, FlagOp, MapEntry, MapField, MapFieldType, MapOp, MapUpdate, SetOp,
};

/// A map's value at the time it was read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Map(Vec<MapEntry>);

impl Map {
    pub(crate) fn of(entries: Vec<MapEntry>) -> Self {
        Self(entries)
    }

    fn entry(&self, name: &str, kind: MapFieldType) -> Option<&MapEntry> {
        self.0.iter().find(|entry| entry.field.name == name && entry.field.r#type == kind as i32)
    }

    /// A counter; 0 if there is none.
    #[must_use]
    pub fn counter(&self, name: &str) -> i64 {
        self.entry(name, MapFieldType::Counter).and_then(|entry| entry.counter_value).unwrap_or(0)
    }

    /// The elements of a set.
    #[must_use]
    pub fn set(&self, name: &str) -> &[Bytes] {
        self.entry(name, MapFieldType::Set).map_or(&[], |entry| &entry.set_value)
    }

    /// A register.
    #[must_use]
    pub fn register(&self, name: &str) -> Option<&Bytes> {
        self.entry(name, MapFieldType::Register)?.register_value.as_ref()
    }

    /// A flag; false if there is none.
    #[must_use]
    pub fn flag(&self, name: &str) -> bool {
        self.entry(name, MapFieldType::Flag).is_some_and(|entry| entry.flag_value == Some(true))
    }

    /// A nested map; empty if there is none.
    #[must_use]
    pub fn map(&self, name: &str) -> Self {
        Self(self.entry(name, MapFieldType::Map).map(|entry| entry.map_value.clone()).unwrap_or_default())
    }

    /// All fields, with their types.
    #[must_use]
    pub fn entries(&self) -> &[MapEntry] {
        &self.0
    }
}

/// A batch of map updates that is applied atomically.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MapChange(MapOp);

impl MapChange {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Increments a counter. A negative `amount` decrements it.
    #[must_use]
    pub fn count(self, name: &str, amount: i64) -> Self {
        let counter_op = Some(CounterOp { increment: Some(amount) });
        self.with(name, MapFieldType::Counter, |update| update.counter_op = counter_op)
    }

    /// Adds an element to a set.
    #[must_use]
    pub fn add(self, name: &str, element: impl Into<Bytes>) -> Self {
        let set_op = Some(SetOp { adds: vec![element.into()], removes: Vec::new() });
        self.with(name, MapFieldType::Set, |update| update.set_op = set_op)
    }

    /// Removes an element from a set.
    #[must_use]
    pub fn take_out(self, name: &str, element: impl Into<Bytes>) -> Self {
        let set_op = Some(SetOp { adds: Vec::new(), removes: vec![element.into()] });
        self.with(name, MapFieldType::Set, |update| update.set_op = set_op)
    }

    /// Sets a register. Of concurrent writes, the last one wins.
    #[must_use]
    pub fn assign(self, name: &str, value: impl Into<Bytes>) -> Self {
        let value = value.into();
        self.with(name, MapFieldType::Register, |update| update.register_op = Some(value))
    }

    /// Enables or disables a flag. If both happen concurrently, enabling wins.
    #[must_use]
    pub fn flag(self, name: &str, is_on: bool) -> Self {
        let op = if is_on { FlagOp::Enable } else { FlagOp::Disable };
        self.with(name, MapFieldType::Flag, |update| update.flag_op = Some(op.into()))
    }

    /// Updates a nested map.
    #[must_use]
    pub fn within(self, name: &str, change: Self) -> Self {
        self.with(name, MapFieldType::Map, |update| update.map_op = Some(Box::new(change.0)))
    }

    /// Removes a field, with the contents that the causal context has observed.
    #[must_use]
    pub fn remove(mut self, name: &str, kind: MapFieldType) -> Self {
        self.0.removes.push(field(name, kind));
        self
    }

    fn with(mut self, name: &str, kind: MapFieldType, change: impl FnOnce(&mut MapUpdate)) -> Self {
        let mut update = MapUpdate { field: field(name, kind), ..MapUpdate::default() };
        change(&mut update);
        self.0.updates.push(update);
        self
    }

    pub(super) fn into_op(self) -> MapOp {
        self.0
    }
}

fn field(name: &str, kind: MapFieldType) -> MapField {
    MapField { name: Bytes::copy_from_slice(name.as_bytes()), r#type: kind.into() }
}
