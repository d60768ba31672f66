//! Sends signed S3 requests over HTTP, with retries.
//!
//! A request's URL carries its signature and the session token, so no error may contain one: every foreign text passes
//! through [`Transport::redact`].

use super::{
    RetryReporter, S3Config,
    framing::{self, Content},
};
use crate::runtime;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::BodyExt as _;
use hyper::{HeaderMap, Request, Uri, header};
use md5::{Digest as _, Md5};
use rondel_client::{Backoff, RateLimitWaiter};
use rondel_env::Env;
use rondel_server::{
    http_client::{self, HttpError, HttpPool, ResponseBody, TrustError},
    s3_error,
};
use rustls::pki_types::ServerName;
use rusty_s3::{Method, S3Action};
use std::{
    convert::Infallible,
    error::Error as _,
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio_rustls::TlsConnector;

/// The attempts for one request. With the pauses between them, they outlast an outage of a minute.
const ATTEMPTS_MAX: u32 = 12;
/// The attempts while the server has never answered, which more likely means a wrong endpoint.
const FIRST_ATTEMPTS_MAX: u32 = 3;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// The longest wait of one request for a rate limit. Other servers do not say whether theirs is 0.
const THROTTLED_MAX: Duration = Duration::from_secs(900);
/// The longest wait for a single read or write.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The time limit of one attempt, and the lifetime of its signature.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(900);
/// The largest response body. Files are read in smaller ranges, and the manifest of 20 TB has less than this.
const BODY_BYTES_MAX: usize = 64 << 20;
/// The server must take this much of a request's body within [`SILENCE_MAX`].
const CHUNK_BYTES: usize = 64 << 10;
const MESSAGE_CHARS_MAX: usize = 300;

/// A pool of connections to one server.
pub(super) struct Transport {
    server: Arc<Server>,
    secrets: Vec<String>,
    waiter: Option<RateLimitWaiter>,
    on_retry: Option<RetryReporter>,
}

struct Server {
    pool: HttpPool,
    tls: Option<TlsConnector>,
    has_answered: AtomicBool,
}

/// Why an attempt has no complete response.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Http(HttpError),
    #[error("the connection has ended before the response was complete")]
    CutOff,
    #[error(
        "the response may be cut off: it has no Content-Length, and its connection has broken, or has ended without TLS's \
         close_notify"
    )]
    Unconfirmed,
    #[error("the request is invalid: {0}")]
    Request(#[from] hyper::http::Error),
    #[error("the response exceeds {} MiB", BODY_BYTES_MAX >> 20)]
    TooLarge,
    #[error("it has taken over {} s", ATTEMPT_TIMEOUT.as_secs())]
    TooSlow,
    #[error(transparent)]
    Runtime(#[from] io::Error),
}

impl From<HttpError> for AttemptError {
    fn from(error: HttpError) -> Self {
        let HttpError::Exchange(exchange) = &error else { return Self::Http(error) };
        let cause = exchange.source().and_then(|cause| cause.downcast_ref::<io::Error>());
        // The text of rustls for this is mostly a link to its manual.
        let is_cut_off = cause.is_some_and(|cause| cause.kind() == io::ErrorKind::UnexpectedEof);
        if is_cut_off { Self::CutOff } else { Self::Http(error) }
    }
}

/// A complete response.
pub(crate) struct Reply {
    pub(super) status: u16,
    headers: HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(super) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Returns the text of an element of an error document.
    pub(super) fn error_field(&self, name: &str) -> Option<String> {
        s3_error::error_field(&self.body, name)
    }

    fn is_throttled(&self) -> bool {
        self.status == 429
            || self.status == 503 && self.error_field("Code").is_some_and(|code| code.starts_with("SlowDown"))
    }

    fn is_transient(&self, method: Method) -> bool {
        matches!(self.status, 408 | 429 | 500 | 502..=504)
            // The completion of an upload can fail after its status has been sent.
            || self.is_success() && method == Method::Post && self.error_field("Code").is_some()
            || !self.is_success()
                && matches!(self.error_field("Code").as_deref(), Some("RequestTimeout" | "ConditionalRequestConflict" | "BadDigest"))
    }
}

impl Transport {
    /// `endpoint` is any URL on the server.
    pub(super) fn new(config: &S3Config, endpoint: &str) -> io::Result<Self> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "the endpoint has no valid host");
        let endpoint: Uri = endpoint.parse().map_err(|_| invalid())?;
        let host = endpoint.host().ok_or_else(invalid)?.trim_matches(['[', ']']);
        let host = ServerName::try_from(host.to_owned()).map_err(|_| invalid())?;

        let is_tls = endpoint.scheme_str() == Some("https");
        let tls = is_tls.then(|| tls_connector(config.ca_bundle.as_deref())).transpose()?;
        let pool = HttpPool::new(host, endpoint.port_u16().unwrap_or(if is_tls { 443 } else { 80 }));
        let server = Arc::new(Server { pool, tls, has_answered: AtomicBool::new(false) });

        let secrets = [config.secret_access_key.clone()].into_iter().chain(config.session_token.clone());
        let secrets = secrets.filter(|secret| !secret.is_empty()).collect();
        Ok(Self {
            server,
            secrets,
            waiter: config.rate_limit_waiter.clone(),
            on_retry: config.on_retry.clone(),
        })
    }

    /// Sends a request until the response is not a transient failure. The request must be idempotent.
    pub(super) fn send<'a, A: S3Action<'a>>(
        &self,
        action: &A,
        header: Option<(&str, &str)>,
        body: &[u8],
    ) -> io::Result<Reply> {
        let mut attempts = 0;
        let mut throttled = Duration::ZERO;
        loop {
            let error = match self.attempt(A::METHOD, action.sign(ATTEMPT_TIMEOUT).as_str(), header, body) {
                Ok(reply) if reply.is_throttled() && self.waiter.is_some() => {
                    let error = self.failure(&reply);
                    let pause = self.waiter.as_ref().and_then(|waiter| waiter.backoff(&error.to_string()));
                    let pause = pause.filter(|_| throttled < THROTTLED_MAX).ok_or(error)?;
                    runtime::block_for(pause);
                    throttled += pause;
                    continue;
                }
                Ok(reply) if reply.is_transient(A::METHOD) => self.failure(&reply),
                Ok(reply) => return Ok(reply),
                Err(error) => {
                    // rustls reports an untrusted certificate as invalid data.
                    let is_final = matches!(
                        &error,
                        AttemptError::Http(HttpError::Tls(io)) if io.kind() == io::ErrorKind::InvalidData
                    );
                    let cause = error
                        .source()
                        .map_or_else(|| error.to_string(), |source| format!("{error}: {source}"));
                    let error = io::Error::other(format!(
                        "the request to the S3 server failed: {}",
                        self.redact(&cause)
                    ));
                    if is_final {
                        return Err(error);
                    }
                    error
                }
            };
            attempts += 1;
            let limit = if self.server.has_answered.load(Ordering::Relaxed) {
                ATTEMPTS_MAX
            } else {
                FIRST_ATTEMPTS_MAX
            };
            if attempts >= limit {
                return Err(error);
            }

            if let Some(report) = &self.on_retry {
                report(&format!("{error}; trying again (attempt {} of {limit})", attempts + 1));
            }
            runtime::block_for(BACKOFF.pause_after(attempts));
        }
    }

    /// Turns a response that is no success into an error.
    pub(super) fn require_success(&self, reply: Reply) -> io::Result<Reply> {
        if reply.is_success() { Ok(reply) } else { Err(self.failure(&reply)) }
    }

    fn attempt(
        &self,
        method: Method,
        url: &str,
        header: Option<(&str, &str)>,
        body: &[u8],
    ) -> Result<Reply, AttemptError> {
        let url: Uri = url.parse().map_err(hyper::http::Error::from)?;
        let mut request = Request::builder()
            .method(method.to_str())
            .uri(url.path_and_query().map_or("/", |path| path.as_str()))
            .header(header::HOST, url.authority().map_or("", |authority| authority.as_str()))
            .header(header::ACCEPT, "*/*");
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        if !matches!(method, Method::Get | Method::Head) {
            // S3 refuses a chunked body.
            request = request.header(header::CONTENT_LENGTH, body.len());
        }
        if method == Method::Put {
            // A signed URL does not cover the body.
            request = request.header("content-md5", BASE64_STANDARD.encode(Md5::digest(body)));
        }

        let head = request.body(())?;
        let body = Bytes::copy_from_slice(body);
        let server = Arc::clone(&self.server);
        runtime::run_in_background(move |env| async move {
            let exchanged = env.timeout(ATTEMPT_TIMEOUT, server.exchange(&env, head, body)).await;
            exchanged.map_err(|_| AttemptError::TooSlow)?
        })?
    }

    fn failure(&self, reply: &Reply) -> io::Error {
        let fields = ["Code", "Message"].into_iter().filter_map(|name| reply.error_field(name));
        let cause: String = fields.map(|text| format!(": {}", self.redact(&text))).collect();
        let kind = if reply.status == 404 { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
        io::Error::new(kind, format!("the S3 server answers {}{cause}", reply.status))
    }

    /// Makes a text of the server or the HTTP client fit for a terminal or a log.
    fn redact(&self, text: &str) -> String {
        // Every parameter of a signed URL begins with this, whether or not the URL is percent-encoded.
        let has_url = text.to_ascii_lowercase().contains("x-amz-") && text.contains(['=', '%']);
        if has_url || self.secrets.iter().any(|secret| text.contains(secret.as_str())) {
            return "(a message that quotes the request)".to_owned();
        }
        text.chars().filter(|letter| !letter.is_control()).take(MESSAGE_CHARS_MAX).collect()
    }
}

impl Server {
    async fn exchange(&self, env: &Env, head: Request<()>, body: Bytes) -> Result<Reply, AttemptError> {
        let chunks = || {
            let chunks: Vec<_> = body.chunks(CHUNK_BYTES).map(|chunk| body.slice_ref(chunk)).collect();
            stream::iter(chunks.into_iter().map(Ok::<_, Infallible>))
        };
        let content = Content::of(&head);
        let response = self.pool.send(env, self.tls.as_ref(), SILENCE_MAX, head, &chunks).await?;
        self.has_answered.store(true, Ordering::Relaxed);

        let (parts, mut incoming) = response.into_parts();
        let mut reply = Reply { status: parts.status.as_u16(), headers: parts.headers, body: Vec::new() };
        let read = read_body(env, &mut incoming, &mut reply.body).await;
        if !framing::is_close_delimited(&reply) {
            read?;
            self.pool.recycle(env, incoming);
            return Ok(reply);
        }

        let has_closed_cleanly = match read {
            Ok(()) => true,
            Err(AttemptError::CutOff | AttemptError::Http(HttpError::Exchange(_))) => false,
            Err(error) => return Err(error),
        };
        if framing::is_complete(&reply, content, has_closed_cleanly) {
            return Ok(reply);
        }
        Err(if has_closed_cleanly { AttemptError::CutOff } else { AttemptError::Unconfirmed })
    }
}

/// Appends a response's body to `body`, which keeps what has arrived before an error.
async fn read_body(env: &Env, incoming: &mut ResponseBody, body: &mut Vec<u8>) -> Result<(), AttemptError> {
    loop {
        let frame = env.timeout(SILENCE_MAX, incoming.frame()).await;
        let Some(frame) = frame.map_err(|_| HttpError::Stalled(SILENCE_MAX))? else { return Ok(()) };
        body.extend_from_slice(&frame.map_err(HttpError::from)?.into_data().unwrap_or_default());
        if body.len() > BODY_BYTES_MAX {
            return Err(AttemptError::TooLarge);
        }
    }
}

fn tls_connector(bundle: Option<&Path>) -> io::Result<TlsConnector> {
    let Some(bundle) = bundle else {
        return http_client::tls_connector(None).map_err(|error| match error {
            TrustError::NoSystemRoots => {
                io::Error::other("this system has no certificate authorities: name a CA bundle")
            }
            error => io::Error::other(error),
        });
    };

    let unusable =
        |cause: String| io::Error::other(format!("the CA bundle {} is unusable: {cause}", bundle.display()));
    let pem = fs::read(bundle).map_err(|error| unusable(error.to_string()))?;
    http_client::tls_connector(Some(&pem)).or_else(|error| {
        let usable = usable_certificates(&String::from_utf8_lossy(&pem));
        http_client::tls_connector(Some(usable.as_bytes())).map_err(|_| unusable(error.to_string()))
    })
}

/// Returns the blocks of a bundle that can be trusted. A system's bundle may have others, which do no harm.
fn usable_certificates(pem: &str) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";

    let blocks = pem
        .split(BEGIN)
        .skip(1)
        .filter_map(|rest| Some(format!("{BEGIN}{}{END}\n", rest.split_once(END)?.0)));
    blocks.filter(|block| http_client::tls_connector(Some(block.as_bytes())).is_ok()).collect()
}

#[cfg(test)]
mod tests;
