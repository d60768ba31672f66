//! A client of the admin API: HTTP/1.1 with one connection for each request, in plain text or over TLS.
//!
//! A node that refuses or redirects a request names its local socket. If the node is on this machine, the client
//! repeats the request there, where the user that runs the node needs no password.

mod backup;

use crate::serve::{
    authorization::{PREFER_SOCKET_HEADER, SOCKET_HEADER},
    local_socket,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    header::{self, HeaderValue, InvalidHeaderValue},
};
use rondel_client::{
    RateLimitWaiter,
    tls::{self, BadCertificate},
};
use rondel_server::{
    confirmation::CONFIRM_HEADER,
    http_client::{HttpConnection, ResponseBody},
};
use rustls::ClientConfig;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    convert::Infallible,
    error::Error,
    io,
    net::ToSocketAddrs,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};

/// The timeout of [`AdminClient::get`], unless [`AdminClient::with_timeout`] sets another.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The least timeout of a change of the cluster, which needs consensus.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The least timeout of a batch of restored rows, each of which may wait for replicas.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);
/// The longest pause within a streamed response. A live node sends something every few seconds; one that has lost power
/// does not even close the connection.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The largest response body that is buffered.
const ANSWER_BYTES_MAX: usize = 16 << 20;
/// The response header with a warning for the user.
pub(crate) const WARNING_HEADER: &str = "rondel-warning";

/// Sends requests to admin listeners, each named by `host:port`. It holds no connection, and is cheap to clone.
///
/// The default client uses plain text and no credentials. Every HTTP status is an [`Answer`], not an error.
#[derive(Clone)]
pub struct AdminClient {
    tls: Option<Arc<ClientConfig>>,
    /// The value of the `Authorization` header, which is sent only over TLS.
    authorization: Option<String>,
    timeout: Duration,
    waiter: Option<RateLimitWaiter>,
    on_warning: fn(&str),
    asks_for_confirmation: bool,
    transport: Option<Arc<dyn Transport>>,
}

/// Receives the chunks of a streamed response. An error ends the request with [`AdminError::Sink`].
pub type Sink<'a> = &'a mut (dyn FnMut(Bytes) -> Result<(), Box<dyn Error + Send + Sync>> + Send);

/// Carries requests in place of the network and its timeouts. It is for simulations.
#[doc(hidden)]
pub trait Transport: Send + Sync {
    /// Returns the response. A successful one goes to `sink` instead, if there is one.
    fn exchange<'a>(
        &'a self,
        address: &'a str,
        request: Request<Full<Bytes>>,
        sink: Option<Sink<'a>>,
    ) -> futures_util::future::BoxFuture<'a, Result<Answer, AdminError>>;
}

impl AdminClient {
    #[doc(hidden)]
    #[must_use]
    pub fn with_transport(self, transport: Arc<dyn Transport>) -> Self {
        Self { transport: Some(transport), ..self }
    }
}

impl Default for AdminClient {
    fn default() -> Self {
        Self {
            tls: None,
            authorization: None,
            timeout: TIMEOUT_DEFAULT,
            waiter: None,
            on_warning: |_| {},
            asks_for_confirmation: false,
            transport: None,
        }
    }
}

impl AdminClient {
    /// Returns a client that uses TLS and trusts the certificate `authorities`. With `certificate`, which includes its
    /// private key, the client logs in by that. Both are PEM.
    ///
    /// # Errors
    /// The certificates or the key can't be parsed.
    pub fn with_tls(authorities: &[u8], certificate: Option<&[u8]>) -> Result<Self, BadCertificate> {
        Ok(Self { tls: Some(tls::client_config(authorities, certificate)?), ..Self::default() })
    }

    /// Logs in with a password. A client without TLS never sends it.
    #[must_use]
    pub fn with_password(self, user: &str, password: &str) -> Self {
        let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
        Self { authorization: Some(format!("Basic {encoded}")), ..self }
    }

    /// Sets the timeout of [`get`](Self::get). Requests that are allowed longer get at least this timeout too.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// With a waiter, a request that a rate limit refuses is repeated, unless its body is streamed.
    #[must_use]
    pub fn with_rate_limit_waiter(self, waiter: Option<RateLimitWaiter>) -> Self {
        Self { waiter, ..self }
    }

    /// Sets the function that gets a node's warnings about a request, such as that it has ruled out a downgrade.
    #[must_use]
    pub fn with_warning_handler(self, on_warning: fn(&str)) -> Self {
        Self { on_warning, ..self }
    }

    /// Asks the HTTP listener to confirm a change of a bucket's properties on all members, as the admin routes do.
    #[doc(hidden)]
    #[must_use]
    pub fn with_confirmation(self) -> Self {
        Self { asks_for_confirmation: true, ..self }
    }

    /// Fetches a resource.
    ///
    /// # Errors
    /// The node can't be reached, or does not answer within the timeout.
    pub async fn get(&self, address: &str, path: &str) -> Result<Answer, AdminError> {
        self.send(address, Request::get(path).body(Full::default())?, self.timeout).await
    }

    /// Posts a JSON body, with a timeout of at least a minute.
    ///
    /// # Errors
    /// As [`get`](Self::get). The node may have made the change all the same.
    pub async fn post(&self, address: &str, path: &str, body: &impl Serialize) -> Result<Answer, AdminError> {
        let request =
            Request::post(path).header(header::CONTENT_TYPE, "application/json").body(json(body)?)?;
        self.send(address, request, self.timeout.max(CHANGE_TIMEOUT)).await
    }

    /// Puts a JSON body, with the timeout of [`post`](Self::post).
    ///
    /// # Errors
    /// As [`post`](Self::post).
    pub async fn put(&self, address: &str, path: &str, body: &impl Serialize) -> Result<Answer, AdminError> {
        let request =
            Request::put(path).header(header::CONTENT_TYPE, "application/json").body(json(body)?)?;
        self.send(address, request, self.timeout.max(CHANGE_TIMEOUT)).await
    }

    /// Deletes a resource, with the timeout of [`post`](Self::post).
    ///
    /// # Errors
    /// As [`post`](Self::post).
    pub async fn delete(&self, address: &str, path: &str) -> Result<Answer, AdminError> {
        self.send(address, Request::delete(path).body(Full::default())?, self.timeout.max(CHANGE_TIMEOUT))
            .await
    }

    /// Posts a JSON body with a bearer token in place of the password, and without a timeout.
    ///
    /// # Errors
    /// The server can't be reached, or the connection breaks.
    pub async fn post_with_token(
        &self,
        address: &str,
        path: &str,
        token: &str,
        body: &impl Serialize,
    ) -> Result<Answer, AdminError> {
        let request = Request::post(path)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::AUTHORIZATION, format!("Bearer {token}"))
            .body(json(body)?)?;
        self.exchange(address, request, None).await
    }

    /// Posts rows of a backup, with a timeout of at least ten minutes.
    ///
    /// # Errors
    /// As [`post`](Self::post).
    pub async fn post_bytes(&self, address: &str, path: &str, body: Bytes) -> Result<Answer, AdminError> {
        self.send(address, Request::post(path).body(Full::from(body))?, self.timeout.max(RESTORE_TIMEOUT))
            .await
    }

    /// As [`AdminClient::post_bytes`], for a request that changes nothing.
    ///
    /// # Errors
    /// As [`AdminClient::get`].
    #[doc(hidden)]
    pub async fn get_with_bytes(&self, address: &str, path: &str, body: Bytes) -> Result<Answer, AdminError> {
        self.send(address, Request::get(path).body(Full::from(body))?, self.timeout.max(RESTORE_TIMEOUT))
            .await
    }

    /// Fetches a resource of any length. The body of a successful response goes to `sink`, and is not in the [`Answer`].
    ///
    /// # Errors
    /// The node can't be reached, the response breaks off or pauses for a minute, or `sink` fails.
    pub async fn stream(&self, address: &str, path: &str, sink: Sink<'_>) -> Result<Answer, AdminError> {
        self.receive_until_silent(address, Request::get(path).body(Full::default())?, sink, SILENCE_MAX).await
    }

    async fn receive_until_silent(
        &self,
        address: &str,
        request: Request<Full<Bytes>>,
        sink: Sink<'_>,
        silence_max: Duration,
    ) -> Result<Answer, AdminError> {
        if let Some(transport) = &self.transport {
            return transport.exchange(address, request, Some(sink)).await;
        }

        let chunks = AtomicU64::new(0);
        let mut sink = |chunk| {
            chunks.fetch_add(1, Ordering::Relaxed);
            sink(chunk)
        };
        let mut answer = pin!(async {
            loop {
                let answer = self.exchange(address, request.clone(), Some(&mut sink)).await?;
                // A node that refuses is not silent.
                chunks.fetch_add(1, Ordering::Relaxed);
                if !self.wait_after(&answer).await {
                    return Ok(answer);
                }
            }
        });
        loop {
            let before = chunks.load(Ordering::Relaxed);
            match within(silence_max, &mut answer).await {
                Some(answer) => return answer,
                None if chunks.load(Ordering::Relaxed) > before => {}
                None => return Err(AdminError::Silent { address: address.into(), silence: silence_max }),
            }
        }
    }

    async fn send(
        &self,
        address: &str,
        request: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<Answer, AdminError> {
        if let Some(transport) = &self.transport {
            return transport.exchange(address, request, None).await;
        }

        loop {
            let answer = within(timeout, self.exchange(address, request.clone(), None)).await;
            let answer = answer.ok_or_else(|| AdminError::Timeout { address: address.into(), timeout })??;
            if !self.wait_after(&answer).await {
                return Ok(answer);
            }
        }
    }

    /// Waits if a rate limit has refused a request, and returns whether the request is to be repeated.
    async fn wait_after(&self, answer: &Answer) -> bool {
        let Some(waiter) = &self.waiter else { return false };
        answer.status == StatusCode::TOO_MANY_REQUESTS
            && waiter.wait(&answer.refusal().unwrap_or_default()).await
    }

    async fn exchange(
        &self,
        address: &str,
        mut request: Request<Full<Bytes>>,
        mut sink: Option<Sink<'_>>,
    ) -> Result<Answer, AdminError> {
        request.headers_mut().insert(PREFER_SOCKET_HEADER, HeaderValue::from_static("1"));
        let (mut answer, headers) = self.over_tcp(address, request.clone(), lend(&mut sink)).await?;
        self.report_warning(&headers);

        if let Some(stream) = named_socket(address, &headers).await {
            self.add_headers(address, request.headers_mut())?;
            let (local, headers) = converse(address, stream, request.clone(), lend(&mut sink)).await?;
            self.report_warning(&headers);

            // The socket knows any caller but the owner only as a guest, so the first response says more.
            match local.status {
                StatusCode::MISDIRECTED_REQUEST => {}
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN
                    if answer.status == StatusCode::FORBIDDEN => {}
                _ => answer = local,
            }
        }
        if answer.status != StatusCode::MISDIRECTED_REQUEST {
            return Ok(answer);
        }

        // The socket is out of reach, or this process is not the machine's owner.
        request.headers_mut().remove(PREFER_SOCKET_HEADER);
        let (answer, headers) = self.over_tcp(address, request, sink).await?;
        self.report_warning(&headers);
        Ok(answer)
    }

    fn report_warning(&self, headers: &HeaderMap) {
        for warning in headers.get_all(WARNING_HEADER) {
            (self.on_warning)(&String::from_utf8_lossy(warning.as_bytes()));
        }
    }

    async fn over_tcp(
        &self,
        address: &str,
        mut request: Request<impl RequestBody>,
        sink: Option<Sink<'_>>,
    ) -> Result<(Answer, HeaderMap), AdminError> {
        self.add_headers(address, request.headers_mut())?;
        let stream = TcpStream::connect(address)
            .await
            .map_err(|source| AdminError::Connect { address: address.into(), source })?;
        let Some(config) = &self.tls else { return converse(address, stream, request, sink).await };
        let stream = tls::connect(config.clone(), address, stream)
            .await
            .map_err(|source| AdminError::Tls { address: address.into(), source })?;
        converse(address, stream, request, sink).await
    }

    /// Adds `Host`, the request for confirmation, and the password if this client uses TLS.
    fn add_headers(&self, address: &str, headers: &mut HeaderMap) -> Result<(), AdminError> {
        let host = HeaderValue::from_str(address)
            .map_err(|source| AdminError::Address { address: address.into(), source })?;
        headers.insert(header::HOST, host);
        if self.asks_for_confirmation {
            headers.insert(CONFIRM_HEADER, HeaderValue::from_static("all"));
        }
        if let Some(authorization) = self.authorization.as_ref().filter(|_| self.tls.is_some()) {
            let value = HeaderValue::from_str(authorization).map_err(hyper::http::Error::from)?;
            headers.entry(header::AUTHORIZATION).or_insert(value);
        }
        Ok(())
    }
}

/// The body of a request: buffered or streamed.
trait RequestBody: hyper::body::Body<Data = Bytes, Error = Infallible> + Send + 'static {}

impl<T: hyper::body::Body<Data = Bytes, Error = Infallible> + Send + 'static> RequestBody for T {}

/// Reborrows a sink for one attempt at a request.
fn lend<'a>(sink: &'a mut Option<Sink<'_>>) -> Option<Sink<'a>> {
    Some(&mut **sink.as_mut()?)
}

/// Connects to the local socket that a response names, if the node is on this machine.
async fn named_socket(
    address: &str,
    headers: &HeaderMap,
) -> Option<impl AsyncRead + AsyncWrite + Send + Unpin + use<>> {
    let socket = headers.get(SOCKET_HEADER)?.to_str().ok().filter(|_| is_loopback(address))?;
    local_socket::connect(socket).await.ok()
}

/// A response of an admin listener.
pub struct Answer {
    /// The HTTP status.
    pub status: StatusCode,
    /// The body.
    pub body: Bytes,
}

impl Answer {
    /// Returns the body as text, without surrounding white space.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).trim().to_owned()
    }

    /// Returns the node's error message, if the body is an error.
    pub fn refusal(&self) -> Option<String> {
        self.string_at("/error/message")
    }

    /// Returns the node's advice, if the body is an error.
    pub fn advice(&self) -> Option<String> {
        self.string_at("/error/advice")
    }

    /// Parses the body as JSON. `address` and `path` name the request in the error.
    ///
    /// # Errors
    /// [`AdminError::UnexpectedBody`] if the body is not a `T`.
    pub fn json<T: DeserializeOwned>(&self, address: &str, path: &str) -> Result<T, AdminError> {
        serde_json::from_slice(&self.body).map_err(|source| AdminError::UnexpectedBody {
            address: address.into(),
            path: path.into(),
            status: self.status,
            source,
        })
    }

    fn string_at(&self, pointer: &str) -> Option<String> {
        let body = serde_json::from_slice::<serde_json::Value>(&self.body).ok()?;
        Some(body.pointer(pointer)?.as_str()?.to_owned())
    }
}

/// A request got no usable response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The address has characters that no host name has.
    #[error("invalid address `{address}`")]
    Address {
        /// The listener's address.
        address: String,
        /// The cause.
        source: InvalidHeaderValue,
    },
    /// The path or a header is not valid in HTTP. Nothing was sent.
    #[error(transparent)]
    Request(#[from] hyper::http::Error),
    /// The request body can't be serialized. Nothing was sent.
    #[error(transparent)]
    Encode(serde_json::Error),
    /// No TCP connection could be made.
    #[error("cannot connect to {address}")]
    Connect {
        /// The listener's address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// The TLS handshake failed.
    #[error("TLS handshake with {address} failed")]
    Tls {
        /// The listener's address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// No HTTP response arrived on the connection.
    #[error("{address} does not answer like a node's admin listener")]
    Protocol {
        /// The listener's address.
        address: String,
        /// The cause.
        source: hyper::Error,
    },
    /// The response was not complete in time.
    #[error("{address} did not answer within {} s", timeout.as_secs())]
    Timeout {
        /// The listener's address.
        address: String,
        /// How long the client waited.
        timeout: Duration,
    },
    /// A streamed response paused for too long.
    #[error("{address} has been silent for {} s", silence.as_secs())]
    Silent {
        /// The listener's address.
        address: String,
        /// How long the client waited for the next chunk.
        silence: Duration,
    },
    /// The response body ended early, or exceeded the bound for buffered bodies.
    #[error("the answer of {address} was interrupted")]
    Truncated {
        /// The listener's address.
        address: String,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The response body is not the JSON that the route returns.
    #[error("http://{address}{path} answers {status} with a body that is not from a node")]
    UnexpectedBody {
        /// The listener's address.
        address: String,
        /// The requested path.
        path: String,
        /// The HTTP status.
        status: StatusCode,
        /// The cause.
        source: serde_json::Error,
    },
    /// The caller's [`Sink`] failed.
    #[error(transparent)]
    Sink(Box<dyn Error + Send + Sync>),
}

fn json(body: &impl Serialize) -> Result<Full<Bytes>, AdminError> {
    serde_json::to_vec(body).map(Full::from).map_err(AdminError::Encode)
}

#[expect(clippy::disallowed_methods, reason = "the client is no part of a node, and is never simulated")]
async fn within<F: Future>(timeout: Duration, future: F) -> Option<F::Output> {
    tokio::time::timeout(timeout, future).await.ok()
}

fn is_loopback(address: &str) -> bool {
    address.to_socket_addrs().is_ok_and(|mut all| all.all(|at| at.ip().is_loopback()))
}

async fn converse(
    address: &str,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<impl RequestBody>,
    sink: Option<Sink<'_>>,
) -> Result<(Answer, HeaderMap), AdminError> {
    let not_http = |source| AdminError::Protocol { address: address.into(), source };
    let connection = HttpConnection::over(stream).await.map_err(not_http)?;
    let response = connection.send(request).await.map_err(not_http)?;

    let headers = response.headers().clone();
    Ok((read(address, response, sink).await?, headers))
}

async fn read(
    address: &str,
    response: Response<ResponseBody>,
    sink: Option<Sink<'_>>,
) -> Result<Answer, AdminError> {
    let truncated = |source| AdminError::Truncated { address: address.into(), source };
    let (status, mut body) = (response.status(), response.into_body());
    if let Some(sink) = sink.filter(|_| status.is_success()) {
        while let Some(frame) = body.frame().await {
            if let Ok(data) = frame.map_err(|error| truncated(error.into()))?.into_data() {
                sink(data).map_err(AdminError::Sink)?;
            }
        }
        return Ok(Answer { status, body: Bytes::new() });
    }
    let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(truncated)?;
    Ok(Answer { status, body: body.to_bytes() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt;
    use std::{
        io::{Read as _, Write as _},
        thread,
    };

    /// Simulates a power loss: the connection stays open, and nothing more arrives.
    #[test]
    fn a_node_that_falls_silent_in_the_middle_is_given_up() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = thread::Builder::new().spawn(move || {
            let (mut client, _) = listener.accept().unwrap();
            client.read_exact(&mut [0; 16]).unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nrow\r\n").unwrap();
            // Until the client hangs up.
            let _ = client.read_to_end(&mut Vec::new());
        });
        let silence_max = Duration::from_millis(50);
        let mut take = |_| Ok(());
        let client = AdminClient::default();
        let answer = client.receive_until_silent(&address, Request::default(), &mut take, silence_max);
        let error = rt::single_threaded().unwrap().block_on(answer).err().unwrap();
        assert!(error.to_string().contains("silent"), "{error}");
        node.unwrap().join().unwrap();
    }
}
