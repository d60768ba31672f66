//! The part of a table's definition that decides how its items are stored, and the checks of key attributes. Pure.

use crate::model::{AttributeValue, Item};
use rondel_core::wire;

const PARTITION_KEY_BYTES_MAX: usize = 2048;
const SORT_KEY_BYTES_MAX: usize = 1024;

/// The keys, indexes, expiry and stream of a table.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct TableSchema {
    /// The primary key. It can't change.
    pub keys: KeySchema,
    /// Whether an item collection is spread over the ring, instead of staying in one partition. It can't change.
    pub is_spread: bool,
    /// The secondary indexes.
    pub indexes: Vec<SecondaryIndex>,
    /// The attribute that holds an item's expiry time, in Unix seconds.
    pub ttl_attribute: Option<String>,
    /// What the stream records, if the table has one.
    pub stream: Option<StreamView>,
}

/// The attributes of a key. Only a global index may have several in one part.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct KeySchema {
    /// The attributes that select an item collection.
    pub partition: Vec<KeyAttribute>,
    /// The attributes that order a collection.
    pub sort: Vec<KeyAttribute>,
}

/// An attribute of a key.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct KeyAttribute {
    /// The attribute's name.
    pub name: String,
    /// The type that its values must have.
    pub kind: KeyType,
}

/// The type of a key attribute.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum KeyType {
    /// `S`.
    String,
    /// `N`.
    Number,
    /// `B`.
    Binary,
}

/// A local or global secondary index.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub struct SecondaryIndex {
    /// The index's name.
    pub name: String,
    /// Its key.
    pub keys: KeySchema,
    /// Where its entries are.
    pub scope: IndexScope,
    /// The attributes that its queries return. The store returns whole items, and leaves the projection to its caller.
    pub projection: IndexProjection,
    /// Random, and 0 until the store has added the index.
    pub(crate) id: u64,
    /// The version of the table that has added the index.
    pub(crate) version: u64,
}

/// Where the entries of an index are.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum IndexScope {
    /// With their items.
    Local,
    /// In one partition for each partition key of the index.
    Global,
    /// Anywhere on the ring.
    GlobalSpread,
}

/// The attributes of an index besides its keys and those of the table.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub enum IndexProjection {
    /// All.
    All,
    /// None.
    KeysOnly,
    /// Those with these names.
    Include(Vec<String>),
}

/// The images of an item that a stream records.
#[wire(released = none)]
#[derive(Copy, PartialEq, Eq)]
pub enum StreamView {
    /// Neither.
    KeysOnly,
    /// The item after the change.
    NewImage,
    /// The item before the change.
    OldImage,
    /// Both.
    NewAndOldImages,
}

/// A key attribute is missing or invalid. The texts are DynamoDB's, since clients match on them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// A key has other attributes or types than its schema.
    #[error("The provided key element does not match the schema")]
    Mismatch,
    /// An item lacks this key attribute.
    #[error("One or more parameter values were invalid: Missing the key {0} in the item")]
    Missing(String),
    /// An item's key attribute has this other type.
    #[error("One or more parameter values were invalid: Type mismatch for key {} expected: {} actual: {}", .0.name, .0.kind.code(), .1)]
    WrongType(KeyAttribute, &'static str),
    /// A key attribute is empty.
    #[error("One or more parameter values are not valid. The AttributeValue for a key attribute cannot contain an empty {} value. Key: {}", .0.kind.noun(), .0.name)]
    Empty(KeyAttribute),
    /// An attribute has this other type than the key of the named index.
    #[error("One or more parameter values were invalid: Type mismatch for Index Key {} Expected: {} Actual: {} IndexName: {}", .0.name, .0.kind.code(), .1, .2)]
    WrongIndexType(KeyAttribute, &'static str, String),
    /// A key attribute of the named index is empty.
    #[error("One or more parameter values are not valid. A value specified for a secondary index key is not supported. The AttributeValue for a key attribute cannot contain an empty {} value. IndexName: {}, IndexKey: {}", .0.kind.noun(), .1, .0.name)]
    EmptyInIndex(KeyAttribute, String),
    /// A partition key has more than 2,048 bytes.
    #[error(
        "One or more parameter values were invalid: Size of hashkey has exceeded the maximum size limit of2048 bytes"
    )]
    PartitionTooLarge,
    /// A sort key has more than 1,024 bytes.
    #[error(
        "One or more parameter values were invalid: Aggregated size of all range keys has exceeded the size limit of 1024 bytes"
    )]
    SortTooLarge,
}

impl TableSchema {
    /// Returns the schema of a table without indexes, expiry or stream.
    #[must_use]
    pub fn new(keys: KeySchema) -> Self {
        Self { keys, is_spread: false, indexes: Vec::new(), ttl_attribute: None, stream: None }
    }

    /// Returns the index with this name.
    #[must_use]
    pub fn index(&self, name: &str) -> Option<&SecondaryIndex> {
        self.indexes.iter().find(|index| index.name == name)
    }

    /// Checks the index keys that a write changes. An item that is older than an index may keep an invalid one.
    pub(crate) fn check_index_keys(&self, old: Option<&Item>, new: &Item) -> Result<(), KeyError> {
        for index in &self.indexes {
            let is_kept =
                |key: &KeyAttribute| old.is_some_and(|old| old.get(&key.name) == new.get(&key.name));
            if index.keys.attributes().all(is_kept) {
                continue;
            }
            index.keys.check_present(new).map_err(|error| match error {
                KeyError::WrongType(key, actual) => KeyError::WrongIndexType(key, actual, index.name.clone()),
                KeyError::Empty(key) => KeyError::EmptyInIndex(key, index.name.clone()),
                other => other,
            })?;
        }
        Ok(())
    }

    /// Whether the key of the table or of an index has this attribute, or it is the time of expiry.
    pub(crate) fn is_indexed(&self, name: &str) -> bool {
        self.keys.has(name)
            || self.indexes.iter().any(|index| index.keys.has(name))
            || self.ttl_attribute.as_deref() == Some(name)
    }
}

impl KeySchema {
    /// Whether the key has an attribute of this name.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.attributes().any(|key| key.name == name)
    }

    /// Returns the attributes of the partition key, and then those of the sort key.
    pub fn attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        self.partition.iter().chain(&self.sort)
    }

    /// Returns the key attributes of an item.
    #[must_use]
    pub fn extract(&self, item: &Item) -> Item {
        self.attributes().filter_map(|key| Some((key.name.clone(), item.get(&key.name)?.clone()))).collect()
    }

    /// Checks that `key` consists of valid key attributes, and of nothing else.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn check_key(&self, key: &Item) -> Result<(), KeyError> {
        match self.check_item(key) {
            Err(KeyError::Missing(_) | KeyError::WrongType(..)) => Err(KeyError::Mismatch),
            _ if key.len() != self.attributes().count() => Err(KeyError::Mismatch),
            checked => checked,
        }
    }

    /// Checks that an item has valid key attributes.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn check_item(&self, item: &Item) -> Result<(), KeyError> {
        match self.attributes().find(|key| !item.contains_key(&key.name)) {
            Some(missing) => Err(KeyError::Missing(missing.name.clone())),
            None => self.check_present(item),
        }
    }

    fn check_present(&self, item: &Item) -> Result<(), KeyError> {
        let bytes = |keys: &[KeyAttribute]| {
            keys.iter()
                .filter_map(|key| Some(key.check(item.get(&key.name)?)))
                .sum::<Result<usize, KeyError>>()
        };
        if bytes(&self.partition)? > PARTITION_KEY_BYTES_MAX {
            return Err(KeyError::PartitionTooLarge);
        }
        if bytes(&self.sort)? > SORT_KEY_BYTES_MAX { Err(KeyError::SortTooLarge) } else { Ok(()) }
    }
}

impl KeyAttribute {
    /// Returns the size of a valid value.
    pub(crate) fn check(&self, value: &AttributeValue) -> Result<usize, KeyError> {
        match value.size() {
            _ if value.type_code() != self.kind.code() => {
                Err(KeyError::WrongType(self.clone(), value.type_code()))
            }
            0 => Err(KeyError::Empty(self.clone())),
            bytes => Ok(bytes),
        }
    }
}

impl KeyType {
    /// Returns the type's name in DynamoDB's JSON.
    #[must_use]
    pub fn code(self) -> &'static str {
        match self {
            Self::String => "S",
            Self::Number => "N",
            Self::Binary => "B",
        }
    }

    fn noun(self) -> &'static str {
        if self == Self::Binary { "binary" } else { "string" }
    }
}

impl SecondaryIndex {
    /// Returns the definition of a new index.
    #[must_use]
    pub fn new(name: String, keys: KeySchema, scope: IndexScope, projection: IndexProjection) -> Self {
        Self { name, keys, scope, projection, id: 0, version: 0 }
    }

    /// Whether the index has its own partition key.
    #[must_use]
    pub fn is_global(&self) -> bool {
        self.scope != IndexScope::Local
    }
}
