//! The keys of an encrypted backup directory, and the envelopes of its manifests.
//!
//! An encrypted manifest is bound to its backup's name, and names its files by the hashes of their cipher text. So it
//! authenticates the whole backup. A directory with keys accepts no plain manifest, since anyone could have written it.
//!
//! An envelope has `format`, the key's `fingerprint`, the encrypted `manifest` in Base64, and a `checksum`. Files are
//! compressed first, and a manifest's sizes and offsets refer to the bytes before encryption. The storage still sees
//! the times of backups, the sizes of files and the ids of restored clusters.

use super::{
    Directory, DirectoryError, Manifest,
    cipher::{Decryptor, Encryptor},
    manifest::{self, FORMAT_ENCRYPTED},
};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use rondel_s3::{Fingerprint, Keyring};
use serde::{Deserialize, Serialize};
use std::{
    fs::File,
    io::{self, Read as _},
    path::Path,
};

/// Room for thousands of keys. A larger file was named by mistake.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

/// The keys of encrypted backups. The newest encrypts, and all decrypt.
#[derive(Debug, Clone)]
pub struct BackupKeys {
    pub(super) keyring: Keyring,
    pub(super) newest: Fingerprint,
}

impl BackupKeys {
    /// Reads a key file: one key of 64 hexadecimal digits per line, the newest last.
    ///
    /// # Errors
    /// [`DirectoryError::KeyFile`].
    pub fn read(path: &Path) -> Result<Self, DirectoryError> {
        let text = File::open(path).and_then(|file| io::read_to_string(file.take(KEY_FILE_BYTES_MAX)));
        let keys = text.and_then(|text| Self::parse(&text));
        keys.map_err(|source| DirectoryError::KeyFile { path: path.to_owned(), source })
    }

    pub(super) fn parse(text: &str) -> io::Result<Self> {
        if text.len() as u64 >= KEY_FILE_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        let keyring = Keyring::parse(text).map_err(io::Error::other)?;
        let newest = keyring.fingerprints().pop().ok_or_else(|| io::Error::other("the file has no key"))?;
        Ok(Self { keyring, newest })
    }

    fn contains(&self, fingerprint: &str) -> bool {
        fingerprint.parse().is_ok_and(|key| self.keyring.fingerprints().contains(&key))
    }
}

/// The file of an encrypted manifest. Its checksum tells a corrupt fingerprint from that of a missing key.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope {
    format: u32,
    /// Identifies the key of the manifest and of all its files.
    fingerprint: String,
    /// The encrypted manifest, in Base64.
    manifest: String,
}

impl Directory {
    /// Sets the keys. With keys, the directory reads and writes only encrypted backups.
    #[must_use]
    pub fn with_keys(self, keys: Option<BackupKeys>) -> Self {
        Self { keys, ..self }
    }

    /// Checks that the directory has the keys of all its backups. Every operation begins with this check, so that none
    /// takes a backup without its key for a corrupt one.
    ///
    /// # Errors
    /// [`DirectoryError::MissingKey`] for the newest such backup, or [`DirectoryError::NotEncrypted`] if the directory
    /// has keys and only plain backups.
    pub fn check_keys(&self) -> Result<(), DirectoryError> {
        let mut has_readable = false;
        let mut plain = None;
        for name in self.names()?.iter().rev() {
            match self.cached_manifest(name) {
                Ok(_) => has_readable = true,
                Err(error @ DirectoryError::MissingKey { .. }) => return Err(error),
                Err(error @ DirectoryError::NotEncrypted(_)) => plain = Some(error),
                Err(_) => {}
            }
        }
        plain.filter(|_| !has_readable).map_or(Ok(()), Err)
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.keys.is_some()
    }

    /// Whether a backup is encrypted with a key other than the newest.
    pub(crate) fn has_older_key(&self, name: &str) -> Result<bool, DirectoryError> {
        let Some(keys) = &self.keys else { return Ok(false) };
        Ok(self.manifest_json(name)?["fingerprint"] != keys.newest.to_string())
    }

    /// Returns the content of a manifest's file.
    pub(super) fn seal_manifest(&self, name: &str, manifest: &Manifest) -> Result<Vec<u8>, DirectoryError> {
        let plain = manifest::encode(manifest, manifest.format)?;
        let Some(keys) = &self.keys else { return Ok(plain) };

        let mut sealed = Vec::new();
        let mut encryptor = Encryptor::new(keys, name, &mut sealed)?;
        encryptor.write(&plain, &mut sealed)?;
        encryptor.finish(&mut sealed)?;

        let envelope = Envelope {
            format: FORMAT_ENCRYPTED,
            fingerprint: keys.newest.to_string(),
            manifest: BASE64_STANDARD.encode(sealed),
        };
        Ok(manifest::encode(&envelope, envelope.format)?)
    }

    /// Returns the manifest in the JSON of a manifest's file.
    pub(super) fn open_manifest(
        &self,
        name: &str,
        mut json: serde_json::Value,
    ) -> Result<Manifest, DirectoryError> {
        let path = self.manifest_path(name);
        let corrupt = |source| DirectoryError::CorruptManifest { path: path.clone(), source };

        if json["format"] == FORMAT_ENCRYPTED {
            let Envelope { fingerprint, manifest, .. } = serde_json::from_value(json).map_err(corrupt)?;
            let Some(keys) = self.keys.as_ref().filter(|keys| keys.contains(&fingerprint)) else {
                return Err(DirectoryError::MissingKey { path, fingerprint });
            };

            let sealed = BASE64_STANDARD.decode(manifest).map_err(io::Error::other);
            let plain =
                sealed.and_then(|sealed| io::read_to_string(Decryptor::new(keys, name, &sealed[..])?));
            let plain = plain.map_err(|_| DirectoryError::CorruptFile(path.clone()))?;
            json = manifest::decode(&path, plain.as_bytes())?;
        } else if self.is_encrypted() {
            return Err(DirectoryError::NotEncrypted(path));
        }

        serde_json::from_value(json).map_err(corrupt)
    }
}
