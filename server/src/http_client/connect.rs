//! Opens a connection: the name lookup, TCP and TLS, each with its own timeout.
//!
//! hyper-util's connector shares the time for TCP among the addresses of one family, and races IPv4 and IPv6 [RFC 8305].

use super::{HttpConnection, HttpError};
use hyper::Uri;
use hyper_util::client::legacy::connect::{HttpConnector, dns::Name};
use rondel_core::env::Env;
use rustls::pki_types::ServerName;
use std::{
    convert::Infallible,
    error::Error,
    future::{Ready, ready},
    io,
    net::SocketAddr,
    task::{Context, Poll},
    time::Duration,
    vec,
};
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;
use tower_service::Service;

/// The system's resolver waits 5 s for each dead name server, and may do so for several search domains.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for TCP, for all addresses together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Connects to a host. A caller that waits only for `patience` still gets to try all addresses.
pub(super) async fn connect(
    env: &Env,
    host: &ServerName<'static>,
    port: u16,
    tls: Option<&TlsConnector>,
    patience: Duration,
) -> Result<HttpConnection, HttpError> {
    let name = host.to_str();
    let found = env.timeout(LOOKUP_TIMEOUT, lookup_host((&*name, port))).await;
    let found = found.map_err(|_| timed_out("the name lookup timed out"))?;
    let addresses = found.map_err(HttpError::Connect)?.collect();

    let stream = connect_to_any(addresses, CONNECT_TIMEOUT.min(patience)).await;
    let stream = stream.map_err(HttpError::Connect)?;
    let Some(tls) = tls else { return Ok(HttpConnection::over(stream).await?) };

    let stream = env.timeout(HANDSHAKE_TIMEOUT, tls.connect(host.clone(), stream)).await;
    let stream = stream.map_err(|_| timed_out("the TLS handshake timed out"))?.map_err(HttpError::Tls)?;
    Ok(HttpConnection::over(stream).await?)
}

fn timed_out(message: &'static str) -> HttpError {
    HttpError::Connect(io::Error::new(io::ErrorKind::TimedOut, message))
}

async fn connect_to_any(addresses: Vec<SocketAddr>, timeout: Duration) -> io::Result<TcpStream> {
    let mut connector = HttpConnector::new_with_resolver(Resolved(addresses));
    connector.set_connect_timeout(Some(timeout));
    connector.set_nodelay(true);

    // Any name leads to `Resolved`. The addresses keep their ports, since the URL has none.
    match connector.call(Uri::from_static("http://resolved")).await {
        Ok(stream) => Ok(stream.into_inner()),
        Err(error) => Err(system_error(&error)),
    }
}

/// Copies the cause of the connector's error, whose own text is only "tcp connect error".
fn system_error(error: &dyn Error) -> io::Error {
    match error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        Some(cause) => cause.raw_os_error().map_or_else(|| cause.kind().into(), io::Error::from_raw_os_error),
        None => io::Error::other(error.to_string()),
    }
}

/// A resolver that answers with the result of an earlier lookup.
#[derive(Clone)]
struct Resolved(Vec<SocketAddr>);

impl Service<Name> for Resolved {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        ready(Ok(self.0.clone().into_iter()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    /// Returns a socket that has a port, and refuses connections.
    fn bound() -> TcpSocket {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        socket
    }

    #[tokio::test]
    async fn addresses_that_refuse_or_drop_packets_are_passed_over() {
        let refusing = bound();
        // Linux drops the SYNs to a listener whose backlog is full.
        let dropping = bound().listen(0).unwrap();
        let _queued = TcpStream::connect(dropping.local_addr().unwrap()).await.unwrap();
        let alive = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses =
            [refusing.local_addr(), dropping.local_addr(), alive.local_addr()].map(Result::unwrap);

        let stream = connect_to_any(addresses.into(), Duration::from_secs(3)).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), alive.local_addr().unwrap());
    }

    #[tokio::test]
    async fn a_failure_has_the_system_s_error() {
        let refusing = bound();
        let error = connect_to_any(vec![refusing.local_addr().unwrap()], CONNECT_TIMEOUT).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
