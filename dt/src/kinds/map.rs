//! Observed-remove maps. A field is identified by name and type, and its value is the facts below its path.
//!
//! A field exists while it has a fact, and every change to a field leaves one. A removal drops the facts that its
//! context covers, so concurrent changes survive. Nested maps behave alike, since all types share one merge.
//!
//! Source: the map of causal types that share one context \[Delta\].

use super::{Change, Kind, Value};
use crate::{
    command::Update,
    facts::{At, FactPlace, Step},
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The name of a field, and the type of its value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Field {
    /// Its name.
    pub name: Bytes,
    /// The data type of the field.
    pub kind: Kind,
}

impl Field {
    /// Creates a field identifier.
    #[must_use]
    pub fn new(name: impl Into<Bytes>, kind: Kind) -> Self {
        Self { name: name.into(), kind }
    }
}

/// A change to a map. Removals apply first, so a field that is both removed and updated starts empty.
///
/// ```
/// use rondel_dt::MapChange;
///
/// let change = MapChange::new()
///     .assign("name", "Ada")
///     .count("visits", 1)
///     .add("interests", ["engines"])
///     .within("address", MapChange::new().assign("city", "London"));
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MapChange {
    /// Fields to remove.
    pub remove: Vec<Field>,
    /// Fields to update or create.
    pub update: Vec<(Bytes, Change)>,
}

impl MapChange {
    /// Creates an empty change.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes a field.
    #[must_use]
    pub fn remove(mut self, name: impl Into<Bytes>, kind: Kind) -> Self {
        self.remove.push(Field::new(name, kind));
        self
    }

    /// Applies any change to a field.
    #[must_use]
    pub fn update(mut self, name: impl Into<Bytes>, change: Change) -> Self {
        self.update.push((name.into(), change));
        self
    }

    /// Adds `by` to a counter.
    #[must_use]
    pub fn count(self, name: impl Into<Bytes>, by: i64) -> Self {
        self.update(name, Change::Counter(by))
    }

    /// Assigns a register.
    #[must_use]
    pub fn assign(self, name: impl Into<Bytes>, text: impl Into<Bytes>) -> Self {
        self.update(name, Change::Register(text.into()))
    }

    /// Enables or disables a flag.
    #[must_use]
    pub fn switch(self, name: impl Into<Bytes>, on: bool) -> Self {
        self.update(name, Change::Flag(on))
    }

    /// Adds to a set.
    #[must_use]
    pub fn add(self, name: impl Into<Bytes>, elements: impl IntoIterator<Item = impl Into<Bytes>>) -> Self {
        let add = elements.into_iter().map(Into::into).collect();
        self.update(name, Change::Set { add, remove: Vec::new() })
    }

    /// Removes from a set.
    #[must_use]
    pub fn take(self, name: impl Into<Bytes>, elements: impl IntoIterator<Item = impl Into<Bytes>>) -> Self {
        let remove = elements.into_iter().map(Into::into).collect();
        self.update(name, Change::Set { add: Vec::new(), remove })
    }

    /// Changes a nested map.
    #[must_use]
    pub fn within(self, name: impl Into<Bytes>, change: Self) -> Self {
        self.update(name, Change::Map(change))
    }
}

pub(super) fn ask(change: &MapChange, at: &FactPlace, update: &mut Update) {
    let updated: BTreeSet<_> = change.update.iter().map(|(name, change)| (name, change.kind())).collect();
    for field in &change.remove {
        update.remove(&at.field(field), !updated.contains(&(&field.name, field.kind)));
    }
    for (name, change) in &change.update {
        change.ask(&at.field(&Field { name: name.clone(), kind: change.kind() }), update);
    }
    if change.update.is_empty() {
        update.state(at);
    }
}

/// Returns the map's fields.
pub(super) fn read(at: At<'_>) -> BTreeMap<Field, Value> {
    let field = |(step, at)| match step {
        Step::Field(kind, name) => {
            let field = Field::new(Bytes::copy_from_slice(name), kind);
            Some((field, Value::read(kind, at)))
        }
        Step::Element(_) => None,
    };
    at.below().filter_map(field).collect()
}
