//! Master keys, and the format of the file that holds them.

use ring::hmac;
use std::{fmt, str::FromStr};

/// The master keys of a key file. It has one key of 64 hexadecimal digits per line, the newest last. `#` begins a comment.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Keyring(Vec<(Fingerprint, [u8; 32])>);

/// Identifies a master key without revealing it: 16 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Fingerprint(pub(super) u64);

/// Why a key file is unusable. It never quotes the file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyringError {
    /// The line with this number is neither a key nor a comment.
    #[error("line {0} is not a key of 64 hexadecimal digits")]
    Malformed(usize),
    /// The file has no key.
    #[error("the file has no key")]
    Empty,
}

impl Keyring {
    /// Parses a key file.
    ///
    /// # Errors
    /// [`KeyringError`].
    pub fn parse(text: &str) -> Result<Self, KeyringError> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
            let digits = line.split('#').next().unwrap_or_default().trim();
            if digits.is_empty() {
                continue;
            }

            let key = hex::FromHex::from_hex(digits).map_err(|_| KeyringError::Malformed(number))?;
            let fingerprint = Fingerprint::of(&key);
            keys.retain(|(earlier, _)| *earlier != fingerprint);
            keys.push((fingerprint, key));
        }
        if keys.is_empty() { Err(KeyringError::Empty) } else { Ok(Self(keys)) }
    }

    /// Returns a key's line in a key file, with its fingerprint as a comment and without a line break.
    #[must_use]
    pub fn line(key: [u8; 32]) -> String {
        format!("{} # {}", hex::encode(key), Fingerprint::of(&key))
    }

    /// Returns the fingerprints of the keys, the newest last.
    #[must_use]
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.0.iter().map(|(fingerprint, _)| *fingerprint).collect()
    }

    /// Adds the keys of `earlier` that are `needed` and missing, as the oldest, and returns their fingerprints.
    pub(super) fn retain_from(&mut self, earlier: &Self, needed: &[Fingerprint]) -> Vec<Fingerprint> {
        let own = self.fingerprints();
        let retained = earlier.0.iter().filter(|(key, _)| needed.contains(key) && !own.contains(key));
        let retained = Self(retained.copied().collect());

        let fingerprints = retained.fingerprints();
        self.0.splice(..0, retained.0);
        fingerprints
    }

    /// Derives a subkey: the HMAC-SHA-256 of `purpose`, a zero and `salt`. `None` means that the master key is missing.
    #[must_use]
    pub fn derive(&self, master: Fingerprint, purpose: &str, salt: &[u8]) -> Option<[u8; 32]> {
        let (_, key) = self.0.iter().find(|(fingerprint, _)| *fingerprint == master)?;
        Some(derive(key, purpose, salt))
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Keyring").field(&self.fingerprints()).finish()
    }
}

impl Fingerprint {
    fn of(key: &[u8; 32]) -> Self {
        Self(u64::from_be_bytes(derive(key, "rondel fingerprint", &[])))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

impl FromStr for Fingerprint {
    type Err = hex::FromHexError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        hex::FromHex::from_hex(text).map(u64::from_be_bytes).map(Self)
    }
}

fn derive<const N: usize>(key: &[u8; 32], purpose: &str, salt: &[u8]) -> [u8; N] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &[purpose.as_bytes(), &[0], salt].concat());
    *tag.as_ref().first_chunk().expect("no caller asks for more than 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_from_another_editor_has_the_same_keys() {
        let plain =
            Keyring::parse(&format!("{}\n{}", Keyring::line([0xab; 32]), Keyring::line([1; 32]))).unwrap();
        let untidy = format!("\u{feff}# keys\r\n {} \r\n\r\n{}\r\n", "AB".repeat(32), "01".repeat(32));

        assert_eq!(Keyring::parse(&untidy).unwrap(), plain);
        assert_eq!(plain.fingerprints()[1].to_string(), "e6c4a2398c5c73fc");
    }

    #[test]
    fn a_truncated_key_or_an_empty_file_is_refused() {
        for digits in 1..64 {
            assert_eq!(Keyring::parse(&format!("\n{}", "a".repeat(digits))), Err(KeyringError::Malformed(2)));
        }
        assert_eq!(Keyring::parse("# no key\n"), Err(KeyringError::Empty));
    }
}
