//! Access keys, with which S3 and DynamoDB clients sign their requests.
//!
//! Each key is a property set that names its user by id, so a later user of the same name does not inherit it. A node
//! needs the secret itself to check a signature, so secrets are stored in clear text.

use crate::{
    Access, AccessError, Login, On, Permission, Principal,
    who::{KeyHolder, Kind},
};
use rondel_core::{
    consensus::PropertySet,
    node::{ChangeError, PropertySets},
};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr};

/// Permissions on an S3 bucket are granted on the bucket of its name in this bucket type.
pub const S3_TYPE: &[u8] = b"s3";

/// Permissions on a DynamoDB table are granted on the bucket of its name in this bucket type.
pub const DYNAMODB_TYPE: &[u8] = b"dynamodb";

/// The permissions that allow something in S3 buckets.
pub const S3_PERMISSIONS: &[Permission] = &[
    Permission::Get,
    Permission::Put,
    Permission::Delete,
    Permission::ListKeys,
    Permission::GetBucket,
    Permission::SetBucket,
];

const SET_PREFIX: &str = "key/";
/// The characters of generated keys. There are 32, so each takes five random bits without bias.
const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/// The credentials of an S3 client.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessKey {
    /// The access key id, which requests name.
    pub id: String,
    /// The name of the user that the key acts for.
    pub user: String,
    /// The time of creation, in seconds since 1970.
    pub created_s: u64,
    /// The secret access key.
    pub secret: String,
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("AccessKey").field("id", &self.id).field("user", &self.user).finish_non_exhaustive()
    }
}

/// Why a change of access keys has failed.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// The given id or secret breaks this rule.
    #[error("{0}")]
    Invalid(&'static str),
    /// Another key has this id.
    #[error("the access key `{0}` already exists")]
    Taken(String),
    /// The user or key does not exist, or the cluster did not commit the change.
    #[error(transparent)]
    Access(#[from] AccessError),
}

impl From<ChangeError> for KeyError {
    fn from(error: ChangeError) -> Self {
        Self::Access(error.into())
    }
}

/// An access key, as stored in the cluster state.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeyRecord {
    user: String,
    user_id: u64,
    created_s: u64,
    secret: String,
}

impl fmt::Debug for KeyRecord {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("KeyRecord").field("user", &self.user).finish_non_exhaustive()
    }
}

impl KeyRecord {
    fn decode(set: &PropertySet) -> Option<Self> {
        serde_json::from_slice(&set.properties).ok()
    }

    fn with_id(self, id: String) -> AccessKey {
        AccessKey { id, user: self.user, created_s: self.created_s, secret: self.secret }
    }
}

/// Decodes all keys by id, including those of removed users.
pub(crate) fn read(sets: &PropertySets) -> FxHashMap<String, KeyRecord> {
    let named = sets.iter().filter_map(|(name, set)| Some((name.strip_prefix(SET_PREFIX)?, set)));
    named.filter_map(|(id, set)| Some((id.to_owned(), KeyRecord::decode(set)?))).collect()
}

impl Access {
    /// Creates an access key for a user: a random one, or one with the `given` id and secret. Adding a key that the user
    /// already has changes nothing.
    ///
    /// # Errors
    /// [`KeyError`].
    pub async fn add_key(&self, user: &str, given: Option<(String, String)>) -> Result<AccessKey, KeyError> {
        let user_id = self.user_id(user).ok_or_else(|| AccessError::Unknown("user", user.to_owned()))?;
        let (id, secret) = given.unwrap_or_else(|| (self.random_text::<20>(), self.random_text::<40>()));
        check(&id, &secret)?;
        let created_s = self.0.cluster.env().unix_time().as_secs();
        let record = KeyRecord { user: user.to_owned(), user_id, created_s, secret };
        let set = PropertySet::new(1, serde_json::to_vec(&record).expect("text and numbers become JSON"));
        let to = |held: Option<&PropertySet>| match held.and_then(KeyRecord::decode) {
            Some(key) if key.user_id == user_id && key.secret == record.secret => Ok(held.cloned()),
            Some(key) if self.has_user(&key) => Err(KeyError::Taken(id.clone())),
            _ => Ok(Some(set.clone())),
        };
        self.0.properties.change(&set_name(&id), to).await?;
        let stored = self.directory().keys.get(&id).filter(|key| key.user_id == user_id).cloned();
        Ok(stored.unwrap_or(record).with_id(id))
    }

    /// Deletes an access key. URLs that were presigned with it stop working.
    ///
    /// # Errors
    /// [`KeyError::Access`].
    pub async fn delete_key(&self, id: &str) -> Result<(), KeyError> {
        let to = |held: Option<&PropertySet>| match held {
            Some(_) => Ok(None),
            None => Err(KeyError::from(AccessError::Unknown("access key", id.to_owned()))),
        };
        self.0.properties.change(&set_name(id), to).await
    }

    /// Returns all access keys, sorted by user and id.
    #[must_use]
    pub fn keys(&self) -> Vec<AccessKey> {
        let directory = self.directory();
        let valid = directory.keys.iter().filter(|(_, key)| self.has_user(key));
        let mut keys: Vec<AccessKey> = valid.map(|(id, key)| key.clone().with_id(id.clone())).collect();
        keys.sort_by(|one, other| (&one.user, &one.id).cmp(&(&other.user, &other.id)));
        keys
    }

    /// Returns the id of a user, which a later user of the same name does not share.
    #[must_use]
    pub fn user_id(&self, name: &str) -> Option<u64> {
        self.directory().person(name).map(|person| person.id)
    }

    /// Returns the secret of an access key, or `None` if the key or its user does not exist.
    #[must_use]
    pub fn key_secret(&self, id: &str) -> Option<String> {
        self.directory().keys.get(id).filter(|key| self.has_user(key)).map(|key| key.secret.clone())
    }

    /// Returns the login and user id for a request whose signature by the key `id` the caller has verified. Returns
    /// `None` if the key is gone, or if the cluster has sources and none of the user's contains the address.
    ///
    /// A signature reveals no secret, so the login needs no TLS. It counts only for [`Access::is_granted_to_key`].
    #[must_use]
    pub fn log_in_with_key(&self, id: &str, from: IpAddr) -> Option<(Login, u64)> {
        let directory = self.directory();
        let key = directory.keys.get(id)?;
        let person = directory.person(&key.user).filter(|person| person.id == key.user_id)?;
        let holder = KeyHolder { name: person.name.clone(), id: person.id };
        person.has_source_for(from).then_some((Login(Kind::Key(holder)), person.id))
    }

    /// Whether a client has logged in with an access key, or is a node that works [for a user](Principal::on_behalf_of), and
    /// that user has a grant. The security mode does not matter.
    ///
    /// [`Permission::SetBucket`] on a type does not extend to its buckets here. It lets a user create buckets, and must
    /// not let that user write the policies of everyone else's.
    #[must_use]
    pub fn is_granted_to_key(&self, who: &Principal, permission: Permission, on: On<'_>) -> bool {
        let Some(Login(Kind::Key(KeyHolder { name, id }) | Kind::Delegate { name, id })) = &who.login else {
            return false;
        };
        let directory = self.directory();
        let person = directory.person(name).filter(|person| person.id == *id);
        person.is_some_and(|person| match (permission, on) {
            (Permission::SetBucket, On::Bucket(it)) => person.grants.allow_apart_from_type(permission, it),
            _ => person.may(permission, on),
        })
    }

    /// Deletes the keys of a removed user.
    pub(crate) async fn forget_keys(&self, user: &str) {
        let directory = self.directory();
        let is_orphan = |key: &KeyRecord| key.user == user && !self.has_user(key);
        let mut ids: Vec<&String> =
            directory.keys.iter().filter(|(_, key)| is_orphan(key)).map(|(id, _)| id).collect();
        ids.sort();
        for id in ids {
            let to = |held: Option<&PropertySet>| {
                let is_kept = |set: &&PropertySet| !KeyRecord::decode(set).is_some_and(|key| is_orphan(&key));
                Ok::<_, AccessError>(held.filter(is_kept).cloned())
            };
            // A key that stays is not accepted, and only takes space.
            if let Err(error) = self.0.properties.change(&set_name(id), to).await {
                tracing::warn!(user, %error, "cannot remove an access key of a removed user");
            }
        }
    }

    pub(crate) fn is_orphaned_key(&self, set: &PropertySet) -> bool {
        KeyRecord::decode(set).is_some_and(|key| !self.has_user(&key))
    }

    fn has_user(&self, key: &KeyRecord) -> bool {
        self.user_id(&key.user) == Some(key.user_id)
    }

    fn random_text<const CHARS: usize>(&self) -> String {
        let mut bytes = [0; CHARS];
        self.0.cluster.env().entropy(&mut bytes);
        bytes.iter().map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()])).collect()
    }
}

fn check(id: &str, secret: &str) -> Result<(), KeyError> {
    let is_id_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(3..=128).contains(&id.len()) || !id.bytes().all(is_id_byte) {
        return Err(KeyError::Invalid("an access key id has 3 to 128 letters, digits, `-`, `_` or `.`"));
    }
    if !(8..=128).contains(&secret.len()) || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(KeyError::Invalid("a secret has 8 to 128 printable ASCII characters, without spaces"));
    }
    Ok(())
}

fn set_name(id: &str) -> String {
    format!("{SET_PREFIX}{id}")
}
