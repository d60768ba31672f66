//! Users, groups, grants and certificates: `/v1/security/…`.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// The state of access control, as one node sees it: `GET /v1/security`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Security {
    /// `off`, `open` (permissive) or `closed` (enforcing).
    pub security: String,
    /// The name of the node that answered.
    pub node: String,
    /// The names of all members.
    pub members: BTreeSet<String>,
    /// Requests that this node has served recently, and that enforcing mode would refuse.
    pub would_refuse: Vec<UngrantedAccess>,
}

/// A kind of request that was served without a grant, and that enforcing mode would refuse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UngrantedAccess {
    /// The client's address.
    pub from: Option<String>,
    /// The user's name; none for a guest.
    pub user: Option<String>,
    /// The missing permission.
    pub permission: String,
    /// What the permission is needed for.
    pub on: String,
    /// The time since the last such request.
    pub last_ms: u64,
}

/// All users and groups: `GET /v1/security/roles`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Roles {
    /// The users and groups, by name.
    pub roles: BTreeMap<String, Role>,
    /// The users who can't log in, because there are sources and none applies to them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_source: Vec<String>,
}

/// A user or a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Role {
    /// Whether the role is a group.
    pub is_group: bool,
    /// Whether the role has a password.
    pub has_password: bool,
    /// The groups that the role belongs to.
    pub groups: Vec<String>,
    /// The role's permissions, by target: `any`, a bucket type, or `type/bucket`.
    pub grants: BTreeMap<String, BTreeSet<String>>,
    /// The role's authentication method, by network.
    pub sources: BTreeMap<String, String>,
    /// Free-form attributes.
    pub options: BTreeMap<String, String>,
}

/// The kind of a [`ChangeRole`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RoleAction {
    /// Creates the role.
    Add,
    /// Changes an existing role.
    Alter,
    /// Deletes the role.
    Remove,
}

/// The body of `POST /v1/security/role`. Absent fields keep their values.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeRole {
    /// The kind of change.
    pub r#do: RoleAction,
    /// The role's name.
    pub name: String,
    /// Whether the role is a group.
    #[serde(default)]
    pub is_group: bool,
    /// The new password.
    #[serde(default)]
    pub password: Option<String>,
    /// The groups that the role belongs to from now on.
    #[serde(default)]
    pub groups: Option<Vec<String>>,
    /// Free-form attributes to set.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
}

impl ChangeRole {
    /// Sets an option as `riak-admin` names it: `password`, `groups` and `roles` count in any letter case, and any other
    /// name is a free-form attribute.
    pub fn set_option(&mut self, name: &str, value: &str) {
        let list = || value.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned);
        match name.trim().to_ascii_lowercase().as_str() {
            "password" => self.password = Some(value.to_owned()),
            // Riak 2.0 called groups roles.
            "groups" | "roles" => self.groups = Some(list().collect()),
            _ => drop(self.options.insert(name.to_owned(), value.to_owned())),
        }
    }
}

/// The response to a change of roles, grants, sources or certificates. Earlier releases send neither field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Outcome {
    /// Why nothing has changed, if the request was to remove something that does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unchanged: Option<String>,
    /// Effects that the administrator may not expect, one sentence each.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Grants or revokes permissions: `POST /v1/security/grant`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The names of the permissions.
    pub permissions: Vec<String>,
    /// `any`, a bucket type, or `type/bucket` as listings and denials print it.
    pub r#type: String,
    /// The bucket within the type; none for all buckets.
    #[serde(default)]
    pub bucket: Option<String>,
    /// Users and groups; `all` for every authenticated user, `guest` for every client.
    pub whose: Vec<String>,
    /// Whether to revoke the permissions.
    #[serde(default)]
    pub revoke: bool,
}

/// Sets the authentication method for a network: `POST /v1/security/source`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Users and groups.
    pub whose: Vec<String>,
    /// The network, such as `10.0.0.0/8`.
    pub network: String,
    /// `trust`, `password` or `certificate`; none removes the rule.
    #[serde(default)]
    pub proof: Option<String>,
}

/// Sets the security mode: `POST /v1/security/switch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    /// `off`, `open` (permissive) or `closed` (enforcing).
    pub to: String,
    /// Whether to switch to enforcing mode even if recent requests would be refused.
    #[serde(default)]
    pub anyway: bool,
    /// Whether to refuse a switch from `off` to enforcing mode while a member is down, despite `anyway`.
    #[serde(default)]
    pub unless_down: bool,
}

/// The body of `POST /v1/security/certificate`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRequest {
    /// The user whom the certificate identifies.
    pub user: String,
}

/// The body of `POST /v1/security/revoke-certificate`. It has either `certificate` or `all`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeCertificate {
    /// The user whom the certificates identify.
    pub user: String,
    /// One certificate of any CA, as DER in Base64.
    #[serde(default)]
    pub certificate: Option<String>,
    /// Whether to revoke every certificate that the cluster's CA has issued to the user.
    #[serde(default)]
    pub all: bool,
}

/// The certificate of the cluster's CA (`POST /v1/security/ca`) or of a user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Certificate {
    /// The certificate, in PEM.
    pub certificate: String,
    /// The private key of a user's certificate, in PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Reasons why the certificate may not work, one sentence each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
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
