//! The encryption of one file: AES-256-GCM in the STREAM construction.
//!
//! A file is a header and a sequence of segments. The header has a random salt, from which the file's subkey is derived,
//! and a check value that identifies the key. A segment's nonce is its index and a flag for the last segment, which is
//! the only one that is not full. So a reader can begin at any segment, and detects reordering and truncation.
//!
//! The salt and the check value have 32 bytes each. Both the subkey and the check value are derived by HMAC-SHA-256
//! from the key, the salt and a context: the backup's name for a manifest, and otherwise `files`. A segment has 64 KiB
//! and a tag of 16 bytes. Its nonce is its index in 11 big-endian bytes, and a byte that is 1 for the last segment.

use super::BackupKeys;
use crate::runtime;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use rondel_s3::Fingerprint;
use std::io::{self, Read, Write};

const SALT_BYTES: usize = 32;
const HEADER_BYTES: usize = 2 * SALT_BYTES;
const SEGMENT_BYTES: usize = 64 << 10;
const SEALED_BYTES: usize = SEGMENT_BYTES + MAX_TAG_LEN;

/// Returns the size of a file with this much plain text.
pub(super) fn encrypted_size(bytes: u64) -> u64 {
    let segments = bytes / SEGMENT_BYTES as u64 + 1;
    bytes.saturating_add(HEADER_BYTES as u64 + segments * MAX_TAG_LEN as u64)
}

/// Encrypts one file with the newest key. It must be dropped after an error.
pub(super) struct Encryptor {
    cipher: Cipher,
    segment: Vec<u8>,
}

impl Encryptor {
    /// Writes the header. The file can only be decrypted with the same `context`.
    pub(super) fn new(keys: &BackupKeys, context: &str, out: &mut impl Write) -> io::Result<Self> {
        let salt = runtime::random_bytes::<SALT_BYTES>()?;
        let (check, cipher) = Cipher::derive(keys, keys.newest, &salt, context);
        out.write_all([salt, check].as_flattened())?;
        Ok(Self { cipher, segment: Vec::with_capacity(SEALED_BYTES) })
    }

    pub(super) fn write(&mut self, mut bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
        while let Some((next, rest)) = bytes.split_at_checked(SEGMENT_BYTES - self.segment.len()) {
            self.segment.extend_from_slice(next);
            self.write_segment(out)?;
            bytes = rest;
        }

        self.segment.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn finish(mut self, out: &mut impl Write) -> io::Result<()> {
        self.write_segment(out)
    }

    fn write_segment(&mut self, out: &mut impl Write) -> io::Result<()> {
        let nonce = self.cipher.next_nonce(self.segment.len() < SEGMENT_BYTES);
        self.cipher
            .key
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut self.segment)
            .expect("a segment is short");

        let written = out.write_all(&self.segment);
        self.segment.clear();
        written
    }
}

/// Streams the plain text of a file, and returns only authenticated bytes.
pub(super) struct Decryptor<R> {
    file: R,
    cipher: Cipher,
    segment: io::Cursor<Vec<u8>>,
    is_last: bool,
}

impl<R: Read> Decryptor<R> {
    /// Reads the header with which `file` begins.
    pub(super) fn new(keys: &BackupKeys, context: &str, mut file: R) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        file.read_exact(&mut header)?;
        let (salt, stored_check) = header.split_at(SALT_BYTES);

        let mut ciphers =
            keys.keyring.fingerprints().into_iter().map(|key| Cipher::derive(keys, key, salt, context));
        let (_, cipher) = ciphers.find(|(check, _)| check == stored_check).ok_or_else(altered)?;
        Ok(Self { file, cipher, segment: io::Cursor::default(), is_last: false })
    }

    /// Moves a new decryptor to an offset in the plain text. `reopen` opens the file at a position.
    pub(super) fn starting_at(
        mut self,
        offset: u64,
        reopen: impl FnOnce(u64) -> io::Result<R>,
    ) -> io::Result<Self> {
        self.cipher.index = offset / SEGMENT_BYTES as u64;
        if self.cipher.index > 0 {
            self.file = reopen(HEADER_BYTES as u64 + self.cipher.index * SEALED_BYTES as u64)?;
        }

        self.read_segment()?;
        self.segment.set_position(offset % SEGMENT_BYTES as u64);
        Ok(self)
    }

    fn read_segment(&mut self) -> io::Result<()> {
        let mut segment = Vec::with_capacity(SEALED_BYTES);
        let is_last = self.file.by_ref().take(SEALED_BYTES as u64).read_to_end(&mut segment)? < SEALED_BYTES;

        let nonce = self.cipher.next_nonce(is_last);
        let len =
            self.cipher.key.open_in_place(nonce, Aad::empty(), &mut segment).map_err(|_| altered())?.len();
        segment.truncate(len);

        self.segment = io::Cursor::new(segment);
        self.is_last = is_last;
        Ok(())
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if !self.is_last && self.segment.position() == self.segment.get_ref().len() as u64 {
            self.read_segment()?;
        }
        self.segment.read(out)
    }
}

/// A file's subkey, and the index of its next segment.
struct Cipher {
    key: LessSafeKey,
    index: u64,
}

impl Cipher {
    /// Returns the check value of a file's header, and the file's cipher.
    fn derive(keys: &BackupKeys, key: Fingerprint, salt: &[u8], context: &str) -> ([u8; 32], Self) {
        let salt = [salt, context.as_bytes()].concat();
        let derive =
            |purpose| keys.keyring.derive(key, purpose, &salt).expect("the fingerprint is from the keyring");
        let subkey = UnboundKey::new(&AES_256_GCM, &derive("backup file")).expect("the subkey has 256 bits");
        (derive("backup check"), Self { key: LessSafeKey::new(subkey), index: 0 })
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let mut nonce = [0; NONCE_LEN];
        nonce[3..11].copy_from_slice(&self.index.to_be_bytes());
        nonce[11] = is_last.into();
        self.index += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

fn altered() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "an encrypted file is corrupt or was altered")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directory::tests::keys;

    fn encrypt(plain: &[u8]) -> Vec<u8> {
        let mut file = Vec::new();
        let mut encryptor = Encryptor::new(&keys(&[1]), "", &mut file).unwrap();
        plain.chunks(50_000).for_each(|chunk| encryptor.write(chunk, &mut file).unwrap());
        encryptor.finish(&mut file).unwrap();
        file
    }

    fn decrypt(file: &[u8], offset: usize) -> io::Result<Vec<u8>> {
        let reopen = |position| Ok(&file[usize::try_from(position).unwrap()..]);
        let mut plain = Vec::new();
        Decryptor::new(&keys(&[1, 2]), "", file)?
            .starting_at(offset as u64, reopen)?
            .read_to_end(&mut plain)?;
        Ok(plain)
    }

    #[test]
    fn files_are_read_from_any_offset_around_segment_boundaries() {
        let sizes = [0, 1, SEGMENT_BYTES - 1, SEGMENT_BYTES, SEGMENT_BYTES + 1, 2 * SEGMENT_BYTES];
        for size in sizes {
            let plain: Vec<u8> = (0..251).cycle().take(size).collect();
            let file = encrypt(&plain);
            assert_eq!(file.len() as u64, encrypted_size(size as u64));

            for offset in sizes.into_iter().filter(|offset| *offset <= size) {
                assert!(decrypt(&file, offset).unwrap() == plain[offset..], "{offset} of {size}");
            }
        }
    }

    #[test]
    fn truncated_reordered_extended_and_spliced_files_are_refused() {
        let plain = vec![7; 2 * SEGMENT_BYTES];
        let file = encrypt(&plain);
        let (header, body) = file.split_at(HEADER_BYTES);
        let [first, second, last] = body.chunks(SEALED_BYTES).collect::<Vec<_>>()[..] else { panic!() };

        for altered in [
            [header, first, second].concat(),
            [header, first, last].concat(),
            [header, second, first, last].concat(),
            [header, body, last].concat(),
            [header, &encrypt(&plain)[HEADER_BYTES..]].concat(),
            plain,
        ] {
            assert!(decrypt(&altered, 0).is_err());
        }
    }
}
