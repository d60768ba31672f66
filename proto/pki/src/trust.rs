//! What one end of a TLS connection trusts: certificate authorities, revocation lists and pinned certificates.

use crate::{CertificateInfo, PemFile, PkiError};
use rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use std::{cmp::Reverse, sync::Arc};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Version};

/// Returns a store with all of these authorities.
///
/// # Errors
/// A certificate is corrupt.
pub fn root_store(authorities: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, PkiError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone()).map_err(|error| PkiError::Certificate(error.to_string()))?;
    }
    Ok(Arc::new(roots))
}

/// Returns the revocation lists of these files, newest first.
///
/// rustls consults only the first list of an issuer, so a new list that was appended to an old one would have no effect.
///
/// # Errors
/// A list is corrupt, or is version 1.
pub fn revocation_lists<'a>(
    files: impl IntoIterator<Item = &'a PemFile>,
) -> Result<Vec<CertificateRevocationListDer<'static>>, PkiError> {
    let mut lists = Vec::new();
    for der in files.into_iter().flat_map(PemFile::revocation_lists) {
        let (_, list) = CertificateRevocationList::from_der(der)
            .map_err(|error| PkiError::RevocationList(error.to_string()))?;
        if list.version() != Some(X509Version::V2) {
            return Err(PkiError::OldRevocationListVersion);
        }
        lists.push((Reverse((list.last_update().timestamp(), list.crl_number().cloned())), der.clone()));
    }
    lists.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(lists.into_iter().map(|(_, der)| der).collect())
}

/// Returns a verifier that accepts the servers certified by the authorities in `trusted`, unless a list there revokes them.
///
/// It also accepts a self-signed server certificate that is itself in `trusted`, as OpenSSL does. rustls alone refuses
/// the output of `openssl req -x509`, which is marked as an authority.
///
/// # Errors
/// The file has no certificate, or a corrupt certificate or list.
pub fn server_verifier(
    trusted: &PemFile,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, PkiError> {
    let pinned = trusted.certificates()?.to_vec();
    let chains = WebPkiServerVerifier::builder_with_provider(root_store(&pinned)?, provider)
        .with_crls(revocation_lists([trusted])?)
        .allow_unknown_revocation_status()
        .build()
        .map_err(|error| PkiError::RevocationList(error.to_string()))?;
    Ok(Arc::new(PinningVerifier { chains, pinned }))
}

#[derive(Debug)]
struct PinningVerifier {
    chains: Arc<WebPkiServerVerifier>,
    pinned: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for PinningVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.chains.verify_server_cert(leaf, intermediates, name, ocsp, now) {
            Err(error) if is_authority_as_leaf(&error) && self.pinned.iter().any(|pin| pin == leaf) => {
                let info = CertificateInfo::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
                if !info.is_valid_at(now.as_secs()) {
                    return Err(CertificateError::Expired.into());
                }
                verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            outcome => outcome,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chains.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

fn is_authority_as_leaf(error: &Error) -> bool {
    matches!(crate::handshake::webpki_error(error), Some(webpki::Error::CaUsedAsEndEntity))
}
