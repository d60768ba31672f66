//! The HTTP/1.1 client of webhooks, S3 replication, backups and the admin API. It uses no proxy, and follows no redirect.
//!
//! A connection in use has no task of its own. It makes progress while its caller awaits the response or reads the body,
//! so a caller that gives up closes it.
//!
//! The pool is not hyper-util's. That one may open more connections than there are requests, goes on with an upload after
//! an early response, and does not repeat a request that it has begun to write to a stale connection.

mod connect;
mod idle;

use bytes::Bytes;
use futures_util::{
    FutureExt as _, Stream, TryStreamExt as _,
    future::{BoxFuture, Fuse},
};
use http_body_util::{BodyExt as _, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Request, Response,
    body::{Body, Frame, Incoming},
    client::conn::http1,
    header::{self, HeaderValue},
};
use hyper_util::rt::TokioIo;
use idle::IdleConnection;
use parking_lot::Mutex;
use rondel_core::env::{Env, tls_crypto};
use rondel_pki::{PemFile, PkiError};
use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use std::{
    error::Error,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Notify,
};
use tokio_rustls::TlsConnector;

const USER_AGENT: &str = concat!("rondel/", env!("CARGO_PKG_VERSION"));
/// A firewall may have silently dropped a connection that has been idle for longer.
const IDLE_MAX: Duration = Duration::from_secs(30);

type BoxError = Box<dyn Error + Send + Sync>;

/// A pool of connections to one server.
pub struct HttpPool {
    host: ServerName<'static>,
    port: u16,
    /// The unused connections, the latest last. Each request removes one, so the peak of requests bounds their number.
    idle: Mutex<Vec<IdleConnection>>,
}

// The released API is unwind safe, which the locks of `parking_lot` are not.
impl std::panic::RefUnwindSafe for HttpPool {}
impl std::panic::UnwindSafe for HttpPool {}

/// A connection that carries one request at a time.
pub struct HttpConnection {
    sender: http1::SendRequest<UnsyncBoxBody<Bytes, BoxError>>,
    io: Fuse<BoxFuture<'static, ()>>,
}

/// The body of a response, with its connection.
pub struct ResponseBody {
    body: Incoming,
    connection: HttpConnection,
}

/// A request has got no response. The server may have executed it, unless no connection was made.
#[derive(Debug, thiserror::Error)]
#[expect(clippy::exhaustive_enums, reason = "each caller words every cause")]
pub enum HttpError {
    /// The name has no address, no address accepts a connection, or connecting has timed out.
    #[error(transparent)]
    Connect(io::Error),
    /// The TLS handshake has failed.
    #[error(transparent)]
    Tls(io::Error),
    /// The request has made no progress for this long.
    #[error("no progress for {} s", .0.as_secs())]
    Stalled(Duration),
    /// The connection has broken, the request's body has failed, or the server does not speak HTTP.
    #[error(transparent)]
    Exchange(#[from] hyper::Error),
}

/// The certificate authorities are unusable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TrustError {
    /// No file is given, and the system has none.
    #[error("it is not set, and this system has no CA certificates")]
    NoSystemRoots,
    /// The file is malformed.
    #[error(transparent)]
    Pem(#[from] PkiError),
    /// The TLS library refuses its settings.
    #[error(transparent)]
    Tls(#[from] rustls::Error),
}

impl HttpPool {
    /// Returns an empty pool.
    #[must_use]
    pub fn new(host: ServerName<'static>, port: u16) -> Self {
        Self { host, port, idle: Mutex::default() }
    }

    /// Sends a request, possibly twice, each time with a new stream from `body`. A new connection uses `tls`, if given.
    /// The request gets a `User-Agent` unless it has one.
    ///
    /// # Errors
    /// [`HttpError::Stalled`] once the server has neither taken a chunk nor responded for `stall_timeout`, or
    /// [`HttpError::Connect`] if there is no connection by then.
    pub async fn send<S, E>(
        &self,
        env: &Env,
        tls: Option<&TlsConnector>,
        stall_timeout: Duration,
        mut head: Request<()>,
        body: &(dyn Fn() -> S + Sync),
    ) -> Result<Response<ResponseBody>, HttpError>
    where
        S: Stream<Item = Result<Bytes, E>> + Send + 'static,
        E: Into<BoxError> + 'static,
    {
        head.headers_mut().entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));

        let progress = Arc::new(Notify::new());
        let request = || {
            let progress = Arc::clone(&progress);
            let frames = body().inspect_ok(move |_| progress.notify_one()).map_ok(Frame::data);
            head.clone().map(|()| StreamBody::new(frames))
        };

        let is_connecting = AtomicBool::new(false);
        let exchange = async {
            // The server may close an idle connection at any moment, so only a failure on a new one counts.
            if let Some(connection) = self.take_idle(env.now())
                && let Ok(response) = connection.send(request()).await
            {
                return Ok(response);
            }

            is_connecting.store(true, Ordering::Relaxed);
            let connection = connect::connect(env, &self.host, self.port, tls, stall_timeout).await?;
            is_connecting.store(false, Ordering::Relaxed);

            Ok(connection.send(request()).await?)
        };
        let stalled = async { while env.timeout(stall_timeout, progress.notified()).await.is_ok() {} };

        tokio::select! {
            biased;
            response = exchange => response,
            () = stalled => match is_connecting.load(Ordering::Relaxed) {
                true => Err(HttpError::Connect(io::ErrorKind::TimedOut.into())),
                false => Err(HttpError::Stalled(stall_timeout)),
            },
        }
    }

    /// Keeps the connection of a body that has been read to its end, for 30 seconds or until the server closes it.
    pub fn recycle(&self, env: &Env, body: ResponseBody) {
        // After an early response, the connection would go on sending the request's body.
        if !body.connection.sender.is_ready() {
            return;
        }

        let idle = IdleConnection::new(env, body.connection, env.now() + IDLE_MAX);
        self.idle.lock().push(idle);
    }

    fn take_idle(&self, now: Instant) -> Option<HttpConnection> {
        loop {
            let idle = self.idle.lock().pop()?;
            if let Some(connection) = idle.take(now) {
                return Some(connection);
            }
        }
    }
}

impl HttpConnection {
    /// Speaks HTTP on an open stream.
    ///
    /// # Errors
    /// The stream has failed.
    pub async fn over(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> hyper::Result<Self> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // An error of the connection also reaches the request in progress.
        Ok(Self { sender, io: connection.map(drop).boxed().fuse() })
    }

    /// Sends a request, and waits for the head of its response.
    ///
    /// # Errors
    /// As [`HttpError::Exchange`].
    pub async fn send(
        mut self,
        request: Request<impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static>,
    ) -> hyper::Result<Response<ResponseBody>> {
        let request = request.map(|body| body.map_err(Into::into).boxed_unsync());
        let response = {
            let mut exchange = std::pin::pin!(async {
                self.sender.ready().await?;
                self.sender.send_request(request).await
            });
            std::future::poll_fn(|context| {
                _ = self.io.poll_unpin(context);
                exchange.as_mut().poll(context)
            })
            .await?
        };
        Ok(response.map(|body| ResponseBody { body, connection: self }))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        _ = self.connection.io.poll_unpin(context);
        Pin::new(&mut self.body).poll_frame(context)
    }
}

/// Returns a connector that trusts the CA certificates in `pem`, or else those of the system.
///
/// # Errors
/// [`TrustError`].
pub fn tls_connector(pem: Option<&[u8]>) -> Result<TlsConnector, TrustError> {
    let provider = Arc::new(tls_crypto());
    let builder =
        ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;

    let builder = if let Some(pem) = pem {
        let verifier = rondel_pki::server_verifier(&PemFile::parse(pem)?, provider)?;
        builder.dangerous().with_custom_certificate_verifier(verifier)
    } else {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if roots.is_empty() {
            return Err(TrustError::NoSystemRoots);
        }
        builder.with_root_certificates(roots)
    };
    Ok(Arc::new(builder.with_no_client_auth()).into())
}

#[cfg(test)]
mod tests;
