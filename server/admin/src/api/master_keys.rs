//! The master keys of S3 encryption: `/v1/s3/keys`. Keys appear only as fingerprints.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The master keys of a cluster: `GET /v1/s3/keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MasterKeys {
    /// The key that wraps new data keys. None until encryption is first used.
    pub current: Option<String>,
    /// The keys that stored objects may need, including the current one.
    pub in_use: Vec<String>,
    /// The report of each member that has answered, by name. None for a release without encryption.
    pub nodes: BTreeMap<String, Option<NodeKeys>>,
    /// The names of the members that have not answered.
    pub missing: Vec<String>,
}

/// A node's report on its master keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeKeys {
    /// The key with which the node wraps new data keys.
    pub current: Option<String>,
    /// The keys that stored objects may need, according to the node's cluster state.
    pub in_use: Vec<String>,
    /// The keys that the node has loaded from its key file, newest last.
    pub held: Vec<String>,
    /// Why the node can't reload its key file.
    pub file_error: Option<String>,
    /// The held keys that objects need, and that the key file no longer has. The node loses them when it stops.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unsaved: Vec<String>,
    /// The keys whose loss was accepted, and that objects may still need.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

impl NodeKeys {
    /// Returns the keys that are in use, but that the node does not hold.
    pub fn lacking(&self) -> Vec<&str> {
        self.in_use.iter().filter(|key| !self.held.contains(key)).map(String::as_str).collect()
    }

    /// Returns the lost keys that the node holds again.
    pub fn returned(&self) -> Vec<&str> {
        self.lost.iter().filter(|key| self.held.contains(key)).map(String::as_str).collect()
    }
}

/// The body of `POST /v1/s3/keys/rotate`, whose response is a [`Rotation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RotateRequest {
    /// Whether to give up the keys in use that no member has.
    pub accept_loss: bool,
}

/// The result of a completed rotation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rotation {
    /// The only master key that is still in use.
    pub current: String,
    /// The number of S3 keys whose data keys were rewrapped.
    pub rewrapped: u64,
    /// The master keys that may now be removed from the key files.
    pub removable: Vec<String>,
    /// The number of versions and uploads that need each lost master key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unreadable: BTreeMap<String, u64>,
}
