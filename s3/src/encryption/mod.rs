//! Server-side encryption: each object has a data key, which its head stores wrapped by a master key.
//!
//! Each node has the master keys in memory. The cluster state has only the fingerprints of those in use. Handoff, repair and
//! garbage collection need no key.
//!
//! A reload keeps the keys that objects may need. Otherwise one wrong key file would make all nodes drop the only copy.

mod data_key;
mod keyring;
mod rotation;

pub(crate) use data_key::{DataKey, SEAL_BYTES, WrappedKey, is_sealed};
pub use keyring::{Fingerprint, Keyring, KeyringError};

use crate::{Error, Store, error::MISSING_KEY};
use rondel_core::{consensus::PropertySet, node::ChangeError, proto::boxed};

/// The property set with the fingerprints of the master keys in use, as a JSON array. The last is the current key.
const MASTER_KEYS: &str = "master-keys";
/// The property set with the fingerprints of the master keys whose loss the operator has accepted.
const LOST_KEYS: &str = "lost-master-keys";
/// The property set with the lost keys that the last complete rotation has found in no version or upload.
const UNNEEDED_KEYS: &str = "unneeded-master-keys";

/// The master keys that the cluster uses, and those that one node has.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyStatus {
    /// The key for new objects, or `None` before the first use of encryption.
    pub current: Option<Fingerprint>,
    /// The keys that stored objects may need, the current one last.
    pub in_use: Vec<Fingerprint>,
    /// The keys in this node's keyring, the newest last.
    pub held: Vec<Fingerprint>,
    /// The keys whose loss was accepted, and that stored objects may still need. One that is also held has returned.
    pub lost: Vec<Fingerprint>,
}

impl Store {
    /// Replaces this node's master keys, also those that objects need. [`Store::reload_keyring`] keeps such keys.
    pub fn set_keyring(&self, keyring: Keyring) {
        *self.0.keyring.write() = keyring;
    }

    /// Replaces this node's master keys, but keeps those that stored objects may need. Returns the kept keys that
    /// `keyring` lacks. They last only as long as the process.
    pub fn reload_keyring(&self, mut keyring: Keyring) -> Vec<Fingerprint> {
        // The lock comes first, so that no write can begin to use a key after this has found it unused.
        let mut held = self.0.keyring.write();
        let needed = [self.keys_in(MASTER_KEYS), self.needed_lost_keys()].concat();

        let retained = keyring.retain_from(&held, &needed);
        *held = keyring;
        retained
    }

    /// Returns the state of the master keys, as this node knows it.
    #[must_use]
    pub fn key_status(&self) -> KeyStatus {
        let in_use = self.keys_in(MASTER_KEYS);
        KeyStatus {
            current: in_use.last().copied(),
            in_use,
            held: self.0.keyring.read().fingerprints(),
            lost: self.needed_lost_keys(),
        }
    }

    /// Checks that this node has the current master key. The first call in a cluster makes the node's newest key current.
    #[boxed]
    pub(crate) async fn prepare_encryption(&self) -> Result<(), Error> {
        let status = self.key_status();
        if status.current.is_none() {
            let newest = *status.held.last().ok_or_else(|| {
                let node = self.0.cluster.name();
                Error::Invalid(format!(
                    "{MISSING_KEY}: {node} has none. Set `s3.key_file` on every node to use encryption"
                ))
            })?;
            self.change_keys(MASTER_KEYS, &|keys| Ok(if keys.is_empty() { vec![newest] } else { keys }))
                .await?;
        }

        let current = self.current_master_key()?;
        if status.held.contains(&current) { Ok(()) } else { Err(self.missing_key(current)) }
    }

    /// Returns a key for new data if the request or `is_required` calls for encryption.
    pub(crate) async fn new_data_key(&self, is_required: bool) -> Result<Option<DataKey>, Error> {
        if !is_required && !self.options().encrypts {
            return Ok(None);
        }

        self.prepare_encryption().await?;
        Ok(Some(DataKey::generate(self.env())))
    }

    pub(crate) fn wrap_key(&self, key: Option<DataKey>) -> Result<Option<WrappedKey>, Error> {
        let Some(key) = key else { return Ok(None) };
        let master = self.current_master_key()?;
        key.wrap(&self.0.keyring.read(), master, self.env().random_u128())
            .map(Some)
            .ok_or_else(|| self.missing_key(master))
    }

    pub(crate) fn unwrap_key(&self, wrapped: Option<&WrappedKey>) -> Result<Option<DataKey>, Error> {
        let Some(wrapped) = wrapped else { return Ok(None) };
        let master = wrapped.master();
        let opened = wrapped.open(&self.0.keyring.read());

        match opened {
            Some(key) => key.map(Some),
            None if self.is_lost(master) => {
                Err(Error::MissingData(format!("its master key {master} is lost")))
            }
            None => Err(self.missing_key(master)),
        }
    }

    /// Whether the operator has accepted the loss of a master key, and has not given it back to this node.
    fn is_lost(&self, master: Fingerprint) -> bool {
        self.keys_in(LOST_KEYS).contains(&master) && !self.0.keyring.read().fingerprints().contains(&master)
    }

    fn needed_lost_keys(&self) -> Vec<Fingerprint> {
        let unneeded = self.keys_in(UNNEEDED_KEYS);
        self.keys_in(LOST_KEYS).into_iter().filter(|key| !unneeded.contains(key)).collect()
    }

    fn keys_in(&self, set: &str) -> Vec<Fingerprint> {
        fingerprints(self.0.properties.current().get(set))
    }

    fn current_master_key(&self) -> Result<Fingerprint, Error> {
        self.keys_in(MASTER_KEYS)
            .pop()
            .ok_or_else(|| Error::Unavailable("this node knows no current master key yet".into()))
    }

    #[boxed]
    async fn change_keys(&self, set: &str, change: &KeysChange<'_>) -> Result<(), Error> {
        self.exclude_earlier_releases().await?;

        let change = |held: Option<&PropertySet>| {
            let keys: serde_json::Value =
                change(fingerprints(held))?.iter().map(Fingerprint::to_string).collect();
            Ok(Some(PropertySet::new(1, keys.to_string().into_bytes())))
        };
        self.0.properties.change(set, change).await.map_err(Error::of_change)
    }

    fn missing_key(&self, master: Fingerprint) -> Error {
        let node = self.0.cluster.name();
        Error::Unavailable(format!(
            "{MISSING_KEY}: {node} lacks the key {master}. Add it to the node's `s3.key_file`"
        ))
    }
}

type KeysChange<'a> = dyn Fn(Vec<Fingerprint>) -> Result<Vec<Fingerprint>, ChangeError> + Sync + 'a;

fn fingerprints(set: Option<&PropertySet>) -> Vec<Fingerprint> {
    let texts: Option<Vec<&str>> = set.and_then(|set| serde_json::from_slice(&set.properties).ok());
    texts.into_iter().flatten().filter_map(|text| text.parse().ok()).collect()
}
