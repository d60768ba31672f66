//! Client-side TLS for Protocol Buffers and HTTP.

use rondel_pki::{PemFile, PkiError};
use rustls::{ClientConfig, pki_types::ServerName, sign::SingleCertAndKey};
use std::{io, sync::Arc};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// A certificate or key is missing, corrupt or unsupported.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct BadCertificate(String);

/// Returns a configuration that trusts the certificate `authorities`, and presents the certificate and key in `own`.
///
/// Both are PEM, in UTF-8 or UTF-16. `authorities` may also hold revocation lists, or a server's self-signed certificate.
///
/// # Errors
/// A block of either is corrupt or unsupported, or a certificate or the key is missing.
pub fn client_config(authorities: &[u8], own: Option<&[u8]>) -> Result<Arc<ClientConfig>, BadCertificate> {
    #[expect(
        deprecated,
        reason = "what has post-quantum algorithms needs more than a C compiler to be built"
    )]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = PemFile::parse(authorities)
        .and_then(|trusted| rondel_pki::server_verifier(&trusted, provider.clone()))
        .map_err(|error| BadCertificate(format!("invalid CA certificate file: {error}")))?;
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| BadCertificate(error.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let Some(own) = own else { return Ok(Arc::new(config.with_no_client_auth())) };
    let load = || -> Result<_, PkiError> {
        let file = PemFile::parse(own)?;
        rondel_pki::certified_key(file.certificates()?, file.private_key()?, &provider)
    };
    let identity =
        load().map_err(|error| BadCertificate(format!("invalid client certificate file: {error}")))?;
    Ok(Arc::new(config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))))
}

/// Performs the TLS handshake with the server at `host:port`.
///
/// # Errors
/// The server's certificate is not trusted or not valid for the host, or the connection breaks.
pub async fn connect(
    config: Arc<ClientConfig>,
    address: &str,
    stream: TcpStream,
) -> io::Result<TlsStream<TcpStream>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    let host = ServerName::try_from(host).map_err(io::Error::other)?;
    let connected = TlsConnector::from(config).connect(host, stream).await;
    connected.map_err(|error| match rondel_pki::handshake_advice(&error) {
        Some(advice) => io::Error::new(error.kind(), format!("{error}: {advice}")),
        None => error,
    })
}
