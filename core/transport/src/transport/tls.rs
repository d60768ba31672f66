//! Mutual TLS 1.3 with self-signed, pinned certificates.
//!
//! There is no CA key to steal. A certificate is trusted because its fingerprint is in the committed membership
//! (docs/internals/membership.md). The dialling side pins the expected fingerprint in the handshake. The accepting side takes
//! any well-formed certificate and checks its fingerprint afterwards, because a joining node's is not known yet. In both cases
//! the handshake proves that the peer holds the private key. Dates and names in certificates are ignored.

use crate::env::Env;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn_proto::TransportErrorCode;
use rondel_proto::node_certificate::fingerprint;
use rustls::{
    AlertDescription, CertificateError, DigitallySignedStruct, DistinguishedName, Error, NamedGroup,
    SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{CryptoProvider, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime},
    server::{
        ParsedCertificate,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    time_provider::TimeProvider,
};
use std::sync::Arc;

/// The BLAKE3 hash of a certificate in DER, by which the membership pins it.
pub type Fingerprint = [u8; 32];

const ALPN: &[u8] = b"rondel/1";

/// Returns the error code of a handshake in which the peer's certificate is not the pinned one.
pub(super) fn wrong_certificate() -> TransportErrorCode {
    TransportErrorCode::crypto(AlertDescription::AccessDenied.into())
}

/// This node's TLS credentials.
pub(super) struct Tls {
    provider: Arc<CryptoProvider>,
    /// The provider of outbound connections, which offers only X25519 for key exchange.
    ///
    /// A rustls server chooses P-384 whenever the client offers it. That costs several times as much as the rest of a
    /// handshake, and delays the failure detector's probes when many nodes connect at once.
    dialling: Arc<CryptoProvider>,
    clock: Arc<Clock>,
    certificate: CertificateDer<'static>,
    key: PrivateKeyDer<'static>,
}

impl Tls {
    pub(super) fn new(env: Env, certificate_der: &[u8], key_pkcs8_der: &[u8]) -> Self {
        let provider = env.crypto_provider();
        let mut dialling = provider.clone();
        dialling.kx_groups.retain(|group| group.name() == NamedGroup::X25519);
        Self {
            provider: Arc::new(provider),
            dialling: Arc::new(dialling),
            clock: Arc::new(Clock(env)),
            certificate: certificate_der.to_vec().into(),
            key: PrivatePkcs8KeyDer::from(key_pkcs8_der.to_vec()).into(),
        }
    }

    /// Returns the fingerprint of this node's certificate.
    pub(super) fn fingerprint(&self) -> Fingerprint {
        fingerprint(&self.certificate)
    }

    /// Returns the server configuration, which accepts any client that proves possession of its key.
    ///
    /// # Errors
    /// If this node's certificate or key is invalid, or they do not match.
    pub(super) fn server(&self) -> Result<Arc<QuicServerConfig>, Error> {
        let mut config =
            rustls::ServerConfig::builder_with_details(self.provider.clone(), self.clock.clone())
                .with_protocol_versions(&[&rustls::version::TLS13])?
                .with_client_cert_verifier(self.verifier(None))
                .with_single_cert(vec![self.certificate.clone()], self.key.clone_key())?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        // A resumed session would skip the certificates, and a removed peer could come back with one.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        Ok(Arc::new(QuicServerConfig::try_from(config).map_err(|error| Error::General(error.to_string()))?))
    }

    /// Returns a client configuration that accepts only the server certificate with this fingerprint.
    ///
    /// # Errors
    /// As [`Tls::server`].
    pub(super) fn client(&self, expected: Fingerprint) -> Result<Arc<QuicClientConfig>, Error> {
        self.client_for(Some(expected))
    }

    /// As [`Tls::client`]. With `None` it accepts any server that proves possession of its key.
    pub(super) fn client_for(&self, expected: Option<Fingerprint>) -> Result<Arc<QuicClientConfig>, Error> {
        let mut config =
            rustls::ClientConfig::builder_with_details(self.dialling.clone(), self.clock.clone())
                .with_protocol_versions(&[&rustls::version::TLS13])?
                .dangerous()
                .with_custom_certificate_verifier(self.verifier(expected))
                .with_client_auth_cert(vec![self.certificate.clone()], self.key.clone_key())?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Arc::new(QuicClientConfig::try_from(config).map_err(|error| Error::General(error.to_string()))?))
    }

    fn verifier(&self, expected: Option<Fingerprint>) -> Arc<Pin> {
        Arc::new(Pin { expected, provider: self.provider.clone() })
    }
}

/// Checks the certificate against a fingerprint, if one is known, and the signature always.
#[derive(Debug)]
struct Pin {
    expected: Option<Fingerprint>,
    provider: Arc<CryptoProvider>,
}

impl Pin {
    fn certificate(&self, end_entity: &CertificateDer<'_>) -> Result<(), Error> {
        ParsedCertificate::try_from(end_entity)?;
        match self.expected {
            Some(expected) if expected != fingerprint(end_entity) => {
                Err(CertificateError::ApplicationVerificationFailure.into())
            }
            _ => Ok(()),
        }
    }
}

/// The methods that the verifiers of servers and of clients share.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &CertificateDer<'_>,
            _signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("TLS 1.2 is not spoken here".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature(message, certificate, signed, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }
    };
}

impl ServerCertVerifier for Pin {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.certificate(end_entity).map(|()| ServerCertVerified::assertion())
    }

    signature_methods!();
}

impl ClientCertVerifier for Pin {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.certificate(end_entity).map(|()| ClientCertVerified::assertion())
    }

    signature_methods!();
}

/// The environment's wall clock, adapted for rustls.
#[derive(Debug)]
struct Clock(Env);

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0.unix_time()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Certificate;
    use rondel_proto::id::NodeId;

    fn certificate(seed: u8) -> Certificate {
        Certificate::self_signed(&[seed; 32], NodeId(1))
    }

    #[tokio::test]
    async fn a_certificate_serves_both_sides_and_only_with_its_own_key() {
        let env = Env::production();
        let (one, two) = (certificate(1), certificate(2));
        let tls = Tls::new(env.clone(), one.der(), one.key_pkcs8());
        assert_eq!(tls.fingerprint(), one.fingerprint());
        tls.server().unwrap();
        tls.client(two.fingerprint()).unwrap();
        assert!(Tls::new(env.clone(), one.der(), two.key_pkcs8()).server().is_err());
        assert!(Tls::new(env, b"no certificate", two.key_pkcs8()).server().is_err());
    }

    #[tokio::test]
    async fn a_node_offers_only_x25519_and_accepts_what_earlier_releases_offer() {
        let own = certificate(1);
        let tls = Tls::new(Env::production(), own.der(), own.key_pkcs8());
        let groups = |of: &CryptoProvider| of.kx_groups.iter().map(|group| group.name()).collect::<Vec<_>>();
        assert_eq!(groups(&tls.dialling), [NamedGroup::X25519]);
        assert_eq!(groups(&tls.provider), groups(&rondel_env::tls_crypto()));
    }

    #[test]
    fn only_the_pinned_certificate_passes() {
        let (one, two) = (certificate(1), certificate(2));
        let pin = |expected| Pin { expected, provider: Arc::new(rondel_env::tls_crypto()) };
        let pinned = pin(Some(one.fingerprint()));
        pinned.certificate(&one.der().into()).unwrap();
        pinned.certificate(&two.der().into()).unwrap_err();
        pin(None).certificate(&two.der().into()).unwrap();
        pin(None).certificate(&b"garbage".as_slice().into()).unwrap_err();
    }
}
