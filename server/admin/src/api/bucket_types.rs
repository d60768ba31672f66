//! Bucket types and their properties: `/v1/bucket-types/…`.

use rondel_kv::PropsChange;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// All bucket types: `GET /v1/bucket-types`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketTypes {
    /// The types, sorted by name.
    pub bucket_types: Vec<BucketType>,
}

/// A bucket type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketType {
    /// The type's name.
    pub name: String,
    /// Whether the type has been activated.
    pub active: bool,
    /// Whether the type's deletion has begun. It is not active then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleting: bool,
    /// The properties of the type's buckets.
    pub props: Map<String, Value>,
}

/// The body of `POST /v1/bucket-types/create` and `/v1/bucket-types/update`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypeChange {
    /// The type's name.
    pub name: String,
    /// The properties to set.
    #[serde(default)]
    pub props: Map<String, Value>,
}

/// The body of `POST /v1/bucket-types/activate` and `/v1/bucket-types/delete`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypeName {
    /// The type's name.
    pub name: String,
}

impl BucketType {
    /// Returns whether the type is active, is called `name`, and has all of `props`.
    pub fn matches(&self, name: &str, props: &Map<String, Value>) -> bool {
        let wanted = PropsChange::from_json(&Value::Object(props.clone())).map(|change| change.to_json());
        let has = |wanted: Value| {
            let mut wanted = wanted.as_object().into_iter().flatten();
            wanted.all(|(name, value)| self.props.get(name) == Some(value))
        };
        self.active && self.name == name && wanted.is_ok_and(has)
    }
}
