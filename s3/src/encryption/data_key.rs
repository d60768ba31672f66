//! Data keys, and the sealed form of data. The format is permanent.
//!
//! Sealed data is its AES-256-GCM ciphertext, the tag and [`MARKER`]. A chunk's nonce is its piece and index, which no two
//! writes share, and its associated data is its row key. Other data is the only message of its key, and has a zero nonce.

use super::{Fingerprint, Keyring};
use crate::{Error, chunk::ChunkKey};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rondel_core::{env::Env, wire};
use std::fmt;

/// Identifies ciphertext whose head, and with it the data key, is lost.
const MARKER: &[u8; 8] = b"\xffsealed1";
/// How much longer sealed data is than its plain text.
pub(crate) const SEAL_BYTES: usize = 16 + MARKER.len();
const WRAPPING: &str = "rondel s3 data key";

/// The key of one upload, or of one inline object.
#[derive(Clone, Copy)]
pub(crate) struct DataKey([u8; 32]);

/// A data key, sealed with a subkey of a master key.
#[wire(released = none)]
#[derive(PartialEq, Eq)]
pub(crate) struct WrappedKey {
    master: u64,
    /// Makes the subkey unique, so that a master key can wrap any number of data keys.
    salt: u128,
    sealed: Vec<u8>,
}

impl DataKey {
    pub(super) fn generate(env: &Env) -> Self {
        let mut key = [0; 32];
        env.entropy(&mut key);
        Self(key)
    }

    /// Encrypts the data of the chunk `at`, or other data, and returns the bytes that must follow it.
    pub(crate) fn seal_in_place(self, at: Option<ChunkKey>, data: &mut [u8]) -> Vec<u8> {
        let (nonce, aad) = parameters(at);
        let tag = self
            .cipher()
            .seal_in_place_separate_tag(nonce, aad, data)
            .expect("a chunk is smaller than 64 GiB");
        [tag.as_ref(), MARKER].concat()
    }

    pub(crate) fn seal(self, at: Option<ChunkKey>, mut data: Vec<u8>) -> Vec<u8> {
        let trailer = self.seal_in_place(at, &mut data);
        data.reserve_exact(trailer.len());
        data.extend(trailer);
        data
    }

    pub(crate) fn open(self, at: Option<ChunkKey>, sealed: &[u8]) -> Result<Vec<u8>, Error> {
        let (nonce, aad) = parameters(at);
        let mut data = sealed.strip_suffix(MARKER).ok_or_else(corrupt)?.to_vec();
        let len = self.cipher().open_in_place(nonce, aad, &mut data).map_err(|_| corrupt())?.len();
        data.truncate(len);
        Ok(data)
    }

    /// Returns `None` if the keyring lacks the master key. `salt` must be random.
    pub(super) fn wrap(self, keyring: &Keyring, master: Fingerprint, salt: u128) -> Option<WrappedKey> {
        let subkey = Self(keyring.derive(master, WRAPPING, &salt.to_be_bytes())?);
        Some(WrappedKey { master: master.0, salt, sealed: subkey.seal(None, self.0.to_vec()) })
    }

    fn cipher(self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &self.0).expect("the key has 256 bits"))
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("DataKey")
    }
}

impl WrappedKey {
    pub(crate) fn master(&self) -> Fingerprint {
        Fingerprint(self.master)
    }

    /// Returns `None` if the keyring lacks the master key.
    pub(super) fn open(&self, keyring: &Keyring) -> Option<Result<DataKey, Error>> {
        let subkey = DataKey(keyring.derive(self.master(), WRAPPING, &self.salt.to_be_bytes())?);
        Some(
            subkey
                .open(None, &self.sealed)
                .and_then(|key| key.try_into().map(DataKey).map_err(|_| corrupt())),
        )
    }
}

pub(crate) fn is_sealed(data: &[u8]) -> bool {
    data.ends_with(MARKER)
}

fn parameters(at: Option<ChunkKey>) -> (Nonce, Aad<Vec<u8>>) {
    // A chunk's row key ends with its piece and index.
    let row = at.map(ChunkKey::encode).unwrap_or_default();
    let nonce = row.last_chunk::<NONCE_LEN>().copied().unwrap_or_default();
    (Nonce::assume_unique_for_key(nonce), Aad::from(row))
}

fn corrupt() -> Error {
    Error::MissingData("its encrypted data is corrupt".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::UploadId;

    #[test]
    fn a_chunk_opens_only_unchanged_and_in_its_own_place() {
        let key = DataKey([7; 32]);
        let at = ChunkKey { bucket: 1, upload: UploadId(2), piece: 3, index: 4 };
        let sealed = key.seal(Some(at), b"secret".to_vec());
        assert_eq!(key.open(Some(at), &sealed).unwrap(), b"secret");

        for neighbour in [ChunkKey { index: 5, ..at }, ChunkKey { piece: 4, ..at }] {
            assert_ne!(key.seal(Some(neighbour), b"secret".to_vec())[..6], sealed[..6]);
        }
        assert!(key.open(Some(ChunkKey { bucket: 2, ..at }), &sealed).is_err());
        for index in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[index] ^= 1;
            assert!(key.open(Some(at), &changed).is_err());
        }
    }
}
