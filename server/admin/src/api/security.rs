//! What the admin listener says of users and grants, in its version 1. Fields are only ever added.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Whether requests are checked, as one node sees it: `GET /v1/security`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// `off`, `open` or `closed`.
    pub security: String,
    /// Who says so.
    pub node: String,
    /// All members.
    pub members: BTreeSet<String>,
    /// What this node has served lately, and would refuse if security were closed.
    pub would_refuse: Vec<WouldRefuse>,
}

/// A kind of requests that closing would refuse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WouldRefuse {
    pub from: Option<String>,
    pub user: Option<String>,
    pub permission: String,
    pub on: String,
    /// How long ago the last one came.
    pub last_ms: u64,
}

/// Users and groups by name: `GET /v1/security/roles`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roles {
    pub roles: BTreeMap<String, Role>,
}

/// A user or a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    pub is_group: bool,
    pub has_password: bool,
    pub groups: Vec<String>,
    /// What it may do, by what that is about: `any`, a bucket type, or `type/bucket`.
    pub grants: BTreeMap<String, BTreeSet<String>>,
    /// How it logs in, by network.
    pub sources: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
}

/// What to do with a user or a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Do {
    Add,
    Alter,
    Remove,
}

/// A change of a user or a group: `POST /v1/security/role`. What is not said stays.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRole {
    pub r#do: Do,
    pub name: String,
    #[serde(default)]
    pub is_group: bool,
    #[serde(default)]
    pub password: Option<String>,
    #[serde(default)]
    pub groups: Option<Vec<String>>,
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

/// Something is allowed, or no longer: `POST /v1/security/grant`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub permissions: Vec<String>,
    /// `any`, or a bucket type.
    pub r#type: String,
    #[serde(default)]
    pub bucket: Option<String>,
    /// Users and groups, `all` for everybody who has logged in, `guest` for everybody.
    pub whose: Vec<String>,
    #[serde(default)]
    pub revoke: bool,
}

/// How users log in from a network: `POST /v1/security/source`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub whose: Vec<String>,
    pub network: String,
    /// `trust`, `password` or `certificate`; none for as if nothing had been said.
    #[serde(default)]
    pub proof: Option<String>,
}

/// Turns security on or off: `POST /v1/security/switch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// `off`, `open` or `closed`.
    pub to: String,
    /// Close it whoever would be refused.
    #[serde(default)]
    pub anyway: bool,
}

/// Whom a certificate is for: `POST /v1/security/certificate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateFor {
    pub user: String,
}

/// A certificate, in PEM: that of the cluster's authority (`POST /v1/security/ca`), or that of a user with its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    pub certificate: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// Parses a comma-separated list of networks. A single address is a network too, and the word `none` is skipped.
///
/// # Errors
/// The first word that is neither a network nor an address.
pub fn networks(text: &str) -> Result<Vec<IpNet>, String> {
    let all = text.split(',').map(str::trim).filter(|word| !word.is_empty() && *word != "none");
    let network = |word: &str| {
        let known = word.parse::<IpNet>().ok().or_else(|| word.parse::<IpAddr>().ok().map(IpNet::from));
        known.ok_or_else(|| word.to_owned())
    };
    all.map(network).collect()
}
