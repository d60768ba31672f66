//! Causes and remedies for TLS handshakes that fail on a certificate.

use rustls::{AlertDescription, CertificateError, Error};
use std::io;

/// Returns the cause and remedy of a failed handshake, if the failure concerns a certificate.
#[must_use]
pub fn handshake_advice(error: &io::Error) -> Option<&'static str> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    Some(match (error, webpki_error(error)) {
        (_, Some(webpki::Error::CaUsedAsEndEntity)) => {
            "the peer's certificate is self-signed or marked as an authority; trust that very certificate (for a server), \
             or issue it with basicConstraints=CA:FALSE"
        }
        (_, Some(webpki::Error::UnsupportedCertVersion)) => {
            "the peer's certificate is X.509 version 1; issue it again with an extension, which makes it version 3"
        }
        (Error::InvalidCertificate(cause), _) => certificate_advice(cause)?,
        (Error::AlertReceived(AlertDescription::UnknownCA), _) => {
            "the peer does not trust the authority of the certificate that it was shown"
        }
        _ => return None,
    })
}

fn certificate_advice(cause: &CertificateError) -> Option<&'static str> {
    use CertificateError as Cause;
    Some(match cause {
        Cause::UnknownIssuer | Cause::BadSignature => {
            "no trusted authority has issued the peer's certificate, or the peer has left out an intermediate certificate"
        }
        Cause::NotValidForName | Cause::NotValidForNameContext { .. } => {
            "connect by a name or address in the certificate's subjectAltName; its common name does not count"
        }
        Cause::Expired | Cause::ExpiredContext { .. } => "renew the peer's certificate, or correct the clock",
        Cause::NotValidYet | Cause::NotValidYetContext { .. } => "check the clocks of both machines",
        Cause::Revoked => "the peer needs a new certificate",
        Cause::InvalidPurpose | Cause::InvalidPurposeContext { .. } => {
            "issue the peer's certificate with the extendedKeyUsage serverAuth for a node, or clientAuth for a user"
        }
        Cause::UnsupportedSignatureAlgorithmContext { .. }
        | Cause::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "issue the peer's certificate with SHA-256 or SHA-384, by an authority with an RSA, P-256, P-384 or Ed25519 key"
        }
        _ => return None,
    })
}

/// Returns a verification error that rustls has no variant for.
pub(crate) fn webpki_error(error: &Error) -> Option<&webpki::Error> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
    other.0.downcast_ref()
}
