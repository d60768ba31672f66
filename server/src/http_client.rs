//! The HTTP/1.1 client of webhooks, S3 replication, backups and the admin API. It uses no proxy, and follows no redirect.
//!
//! A connection has no task of its own. It makes progress while its caller awaits the response or reads the body, so a
//! caller that gives up closes it.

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
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rondel_core::env::{Env, tls_crypto};
use rondel_pki::{PemFile, PkiError};
use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use std::{
    error::Error,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::Notify,
};
use tokio_rustls::TlsConnector;

/// The timeout for a TCP connection and its TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A firewall may have silently dropped a connection that has been idle for longer.
const IDLE_MAX: Duration = Duration::from_secs(30);

type BoxError = Box<dyn Error + Send + Sync>;

/// A pool of connections to one server.
pub struct HttpPool {
    host: ServerName<'static>,
    port: u16,
    /// The unused connections, each with the time until which it may be reused.
    idle: Mutex<Vec<(HttpConnection, Instant)>>,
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
    /// No TCP connection could be made.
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
    ///
    /// # Errors
    /// [`HttpError::Stalled`] once the server has neither taken a chunk nor responded for `stall_timeout`.
    pub async fn send<S, E>(
        &self,
        env: &Env,
        tls: Option<&TlsConnector>,
        stall_timeout: Duration,
        head: Request<()>,
        body: &(dyn Fn() -> S + Sync),
    ) -> Result<Response<ResponseBody>, HttpError>
    where
        S: Stream<Item = Result<Bytes, E>> + Send + 'static,
        E: Into<BoxError> + 'static,
    {
        let progress = Arc::new(Notify::new());
        let request = || {
            let progress = Arc::clone(&progress);
            let frames = body().inspect_ok(move |_| progress.notify_one()).map_ok(Frame::data);
            head.clone().map(|()| StreamBody::new(frames))
        };

        let exchange = async {
            // The server may close an idle connection at any moment, so only a failure on a new one counts.
            if let Some(connection) = self.take_idle(env.now())
                && let Ok(response) = connection.send(request()).await
            {
                return Ok(response);
            }

            let connected = env.timeout(CONNECT_TIMEOUT, self.connect(tls)).await;
            let connection = connected.map_err(|_| HttpError::Connect(io::ErrorKind::TimedOut.into()))??;
            Ok(connection.send(request()).await?)
        };
        let stalled = async { while env.timeout(stall_timeout, progress.notified()).await.is_ok() {} };

        tokio::select! {
            biased;
            response = exchange => response,
            () = stalled => Err(HttpError::Stalled(stall_timeout)),
        }
    }

    /// Keeps the connection of a body that has been read to its end.
    pub fn recycle(&self, env: &Env, body: ResponseBody) {
        self.idle.lock().push((body.connection, env.now() + IDLE_MAX));
    }

    async fn connect(&self, tls: Option<&TlsConnector>) -> Result<HttpConnection, HttpError> {
        let host = self.host.to_str();
        let stream = TcpStream::connect((&*host, self.port)).await.map_err(HttpError::Connect)?;
        stream.set_nodelay(true).map_err(HttpError::Connect)?;

        let Some(tls) = tls else { return Ok(HttpConnection::over(stream).await?) };
        let stream = tls.connect(self.host.clone(), stream).await.map_err(HttpError::Tls)?;
        Ok(HttpConnection::over(stream).await?)
    }

    fn take_idle(&self, now: Instant) -> Option<HttpConnection> {
        let mut idle = self.idle.lock();
        idle.retain(|(connection, until)| now < *until && !connection.sender.is_closed());
        idle.pop().map(|(connection, _)| connection)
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
mod tests {
    use super::*;
    use futures_util::stream;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    const PATIENCE: Duration = Duration::from_secs(120);

    async fn server() -> (TcpListener, HttpPool) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pool = HttpPool::new("127.0.0.1".try_into().unwrap(), listener.local_addr().unwrap().port());
        (listener, pool)
    }

    async fn get(pool: &HttpPool, stall_timeout: Duration) -> Result<Bytes, HttpError> {
        let env = Env::production();
        let no_body = stream::empty::<io::Result<Bytes>>;
        let mut body = pool.send(&env, None, stall_timeout, Request::default(), &no_body).await?.into_body();
        let text = (&mut body).collect().await?.to_bytes();
        pool.recycle(&env, body);
        Ok(text)
    }

    async fn respond(stream: &mut TcpStream, text: char) {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{text}");
        stream.write_all(response.as_bytes()).await.unwrap();
    }

    #[tokio::test]
    async fn a_connection_is_reused_until_the_server_closes_it() {
        let (listener, pool) = server().await;
        let serve = async {
            let (mut first, _) = listener.accept().await.unwrap();
            respond(&mut first, 'a').await;
            respond(&mut first, 'b').await;
            drop(first);
            respond(&mut listener.accept().await.unwrap().0, 'c').await;
        };
        let ask = async {
            for expected in ["a", "b", "c"] {
                assert_eq!(get(&pool, PATIENCE).await.unwrap(), expected);
            }
        };
        tokio::join!(serve, ask);
    }

    #[tokio::test]
    async fn a_silent_server_ends_the_request() {
        let (_listener, pool) = server().await;
        assert!(matches!(get(&pool, Duration::from_millis(50)).await, Err(HttpError::Stalled(_))));
    }
}
