//! The connections to one webhook or S3 listener, with their limit and their trusted certificate authorities.

use super::{PostError, WebhookUrl};
use crate::{
    http_client::{self, HttpError, HttpPool},
    target_files::{ReadText, TargetFile},
};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::{Request, Response};
use rondel_core::env::Env;
use rondel_s3::Download;
use rustls::CertificateError;
use std::{io, path::Path, sync::Arc, time::Duration};
use tokio::sync::Semaphore;
use tokio_rustls::TlsConnector;

/// The most connections of a node to one target, for all feeds together. It exceeds the retries of one feed.
const CONNECTIONS_MAX: usize = 128;
/// The node closes a connection rather than discard a larger response body.
const DRAIN_BYTES_MAX: usize = 64 << 10;
/// The node closes a connection rather than wait longer for the response body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Connections {
    url: WebhookUrl,
    tls: Option<Roots>,
    permits: Semaphore,
    pool: HttpPool,
}

/// The CA certificates for an `https` URL.
enum Roots {
    System(TlsConnector),
    File(TargetFile<TlsConnector>),
}

impl Connections {
    /// Returns an empty pool that trusts the CA certificates in `ca_file`, or else those of the system.
    pub(crate) fn new(url: &WebhookUrl, ca_file: Option<&Path>, read_text: ReadText) -> Result<Self, String> {
        let tls = match (url.is_https, ca_file) {
            (true, Some(path)) => {
                Some(Roots::File(TargetFile::load(path, read_text, |pem| tls_connector(Some(pem)))?))
            }
            (true, None) => Some(Roots::System(tls_connector(None)?)),
            (false, Some(_)) => return Err("the URL does not begin with https://".into()),
            (false, None) => None,
        };
        let pool = HttpPool::new(url.host.clone(), url.port);
        Ok(Self { url: url.clone(), tls, permits: Semaphore::new(CONNECTIONS_MAX), pool })
    }

    /// Reads the file of CA certificates again, for new connections.
    pub(crate) fn reload(&self) -> Result<(), String> {
        if let Some(Roots::File(file)) = &self.tls { file.reload() } else { Ok(()) }
    }

    pub(crate) fn authority(&self) -> &str {
        &self.url.authority
    }

    /// Sends a request, possibly twice, with a stream from `body`. Fails once it has made no progress for `idle_timeout`.
    ///
    /// The response's body is empty if it is too large or too slow.
    pub(crate) async fn send(
        &self,
        env: &Env,
        idle_timeout: Duration,
        head: Request<()>,
        body: &(dyn Fn() -> Download + Sync),
    ) -> Result<Response<Bytes>, PostError> {
        let _permit = self.permits.acquire().await;
        let tls = self.tls.as_ref().map(|roots| match roots {
            Roots::System(connector) => connector.clone(),
            Roots::File(file) => Arc::unwrap_or_clone(file.get()),
        });
        let response = self.pool.send(env, tls.as_ref(), idle_timeout, head, body).await?;

        let (parts, mut body) = response.into_parts();
        let drained = env.timeout(DRAIN_TIMEOUT, Limited::new(&mut body, DRAIN_BYTES_MAX).collect()).await;
        let Ok(Ok(text)) = drained else { return Ok(Response::from_parts(parts, Bytes::new())) };
        self.pool.recycle(env, body);
        Ok(Response::from_parts(parts, text.to_bytes()))
    }
}

impl From<HttpError> for PostError {
    fn from(error: HttpError) -> Self {
        match error {
            HttpError::Connect(error) => Self::Connect(error),
            HttpError::Tls(error) => Self::Tls(tls_cause(&error)),
            HttpError::Stalled(timeout) => Self::Timeout(timeout),
            HttpError::Exchange(error) => error.into(),
        }
    }
}

fn tls_connector(pem: Option<&str>) -> Result<TlsConnector, String> {
    http_client::tls_connector(pem.map(str::as_bytes)).map_err(|error| error.to_string())
}

fn tls_cause(error: &io::Error) -> &'static str {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(error)) => match error {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "its certificate has expired"
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "its certificate is for another host"
            }
            _ => "its certificate is not trusted; check the target's `ca_file`",
        },
        _ => "check that its port serves HTTPS",
    }
}
