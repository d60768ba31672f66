//! The access keys with which users sign S3 requests: `/v1/security/keys`, `add-key` and `del-key`.
//!
//! Types that hold a secret don't implement `Debug`.

use serde::{Deserialize, Serialize};

/// All access keys: `GET /v1/security/keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessKeys {
    /// The keys, sorted by user and id.
    pub keys: Vec<AccessKey>,
}

/// An access key, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessKey {
    /// The key's id.
    pub id: String,
    /// The user for whom the key signs.
    pub user: String,
    /// The time of creation, in Unix seconds.
    pub created_s: u64,
}

/// The body of `POST /v1/security/add-key`, whose response is a [`NewKey`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AddKey {
    /// The user's name.
    pub user: String,
    /// The id of an existing key to import. Without it the node generates a key.
    pub id: Option<String>,
    /// The secret of that key.
    pub secret: Option<String>,
}

impl AddKey {
    /// Returns the request to generate a key, or to import the `given` id and secret.
    pub fn new(user: impl Into<String>, given: Option<(String, String)>) -> Self {
        let (id, secret) = given.unzip();
        Self { user: user.into(), id, secret }
    }
}

/// A key that was just added.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NewKey {
    /// The key's id.
    pub id: String,
    /// The user for whom the key signs.
    pub user: String,
    /// The secret, if the node has generated it. No route returns it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

/// The body of `POST /v1/security/del-key`, whose response is an [`Outcome`](super::security::Outcome).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeleteKey {
    /// The key's id.
    pub id: String,
}

impl DeleteKey {
    /// Returns the request to delete a key.
    pub fn new(id: impl Into<String>) -> Self {
        Self { id: id.into() }
    }
}
