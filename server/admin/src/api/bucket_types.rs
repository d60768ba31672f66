//! What the admin listener says of bucket types, in its version 1.
//!
//! Fields are only ever added; a reader ignores those that it does not know.

use rondel_kv::PropsChange;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// All bucket types, by name: `GET /v1/bucket-types`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketTypes {
    pub bucket_types: Vec<BucketType>,
}

/// A bucket type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketType {
    /// Its name.
    pub name: String,
    /// Whether it can be used.
    pub active: bool,
    /// What holds for its buckets.
    pub props: Map<String, Value>,
}

/// A type and its properties: `POST /v1/bucket-types/create` and `/v1/bucket-types/update`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithProps {
    pub name: String,
    #[serde(default)]
    pub props: Map<String, Value>,
}

/// A type: `POST /v1/bucket-types/activate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Named {
    pub name: String,
}

impl BucketType {
    /// Whether it is this type, in use, with all of these properties.
    pub fn is(&self, name: &str, props: &Map<String, Value>) -> bool {
        let wanted = PropsChange::from_json(&Value::Object(props.clone())).map(|change| change.to_json());
        let has = |wanted: Value| {
            let mut wanted = wanted.as_object().into_iter().flatten();
            wanted.all(|(name, value)| self.props.get(name) == Some(value))
        };
        self.active && self.name == name && wanted.is_ok_and(has)
    }
}
