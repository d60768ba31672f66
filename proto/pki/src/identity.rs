//! The identity that one end of a TLS connection presents: a certificate chain and its private key.

use crate::{CertificateInfo, PkiError};
use rustls::{
    Error, InconsistentKeys,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer},
    sign::CertifiedKey,
};

/// Pairs a certificate chain, leaf first, with the leaf's private key.
///
/// # Errors
/// A certificate is corrupt, the leaf is older than version 3, or the key is unsupported or belongs to another
/// certificate.
pub fn certified_key(
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, PkiError> {
    let parsed = chain.iter().map(|der| CertificateInfo::parse(der)).collect::<Result<Vec<_>, _>>()?;
    if !parsed.first().ok_or(PkiError::Missing("certificate"))?.is_version_3 {
        return Err(PkiError::OldCertificateVersion);
    }
    let key = provider.key_provider.load_private_key(key).map_err(|_| PkiError::UnsupportedKey)?;
    let certified = CertifiedKey::new(chain.to_vec(), key);
    match certified.keys_match() {
        Ok(()) | Err(Error::InconsistentKeys(InconsistentKeys::Unknown)) => Ok(certified),
        Err(Error::InconsistentKeys(_)) => Err(PkiError::KeyMismatch),
        Err(error) => Err(PkiError::Certificate(error.to_string())),
    }
}
