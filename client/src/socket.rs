//! Connection setup and authentication: Riak's `RpbStartTls`, the TLS handshake, then `RpbAuthReq`.

use crate::{
    connection::{READ_BYTES, next_frame_within, understand},
    error::ConnectionError,
    runtime,
    tls::{self, BadCertificate},
};
use bytes::BytesMut;
use rondel_proto::riak::{Code, messages::RpbAuthReq, pbc};
use rustls::ClientConfig;
use std::{fmt, io, pin::Pin, sync::Arc, task, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf},
    net::TcpStream,
};
use tokio_rustls::client::TlsStream;

/// Credentials for a cluster with security enabled.
#[derive(Clone)]
pub struct Login {
    user: String,
    password: String,
    tls: Arc<ClientConfig>,
}

impl fmt::Debug for Login {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Login {
    /// Authenticates with a password. `authorities` holds the trusted CA certificates in PEM: the output of `rondel
    /// security ca`, or an external CA's.
    ///
    /// # Errors
    /// [`BadCertificate`]: there is no certificate in `authorities`.
    pub fn by_password(
        user: impl Into<String>,
        password: impl Into<String>,
        authorities: &[u8],
    ) -> Result<Self, BadCertificate> {
        Self::new(user.into(), password.into(), authorities, None)
    }

    /// Authenticates with a client certificate in the user's name and its key, both in PEM, as printed by `rondel
    /// security certificate`.
    ///
    /// # Errors
    /// [`BadCertificate`].
    pub fn by_certificate(
        user: impl Into<String>,
        certificate: &[u8],
        authorities: &[u8],
    ) -> Result<Self, BadCertificate> {
        Self::new(user.into(), String::new(), authorities, Some(certificate))
    }

    fn new(
        user: String,
        password: String,
        authorities: &[u8],
        own: Option<&[u8]>,
    ) -> Result<Self, BadCertificate> {
        let config = tls::client_config(authorities, own)?;
        Ok(Self { user, password, tls: config })
    }
}

/// A connection, plain or over TLS.
#[derive(Debug)]
pub(crate) enum Socket {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

pub(crate) type ReadHalf = Box<dyn AsyncRead + Send + Unpin>;
pub(crate) type WriteHalf = Box<dyn AsyncWrite + Send + Unpin>;

impl Socket {
    /// Connects, and authenticates if the client has credentials.
    pub(crate) async fn connect(
        address: &str,
        limit: Duration,
        login: Option<&Login>,
    ) -> Result<Self, ConnectionError> {
        let failed = |source| ConnectionError::Connect { address: address.to_owned(), source };
        let connecting = async {
            let stream = TcpStream::connect(address).await.map_err(failed)?;
            stream.set_nodelay(true).map_err(failed)?;
            match login {
                None => Ok(Self::Plain(stream)),
                Some(login) => log_in(address, stream, login).await,
            }
        };
        runtime::timeout(limit, connecting).await?
    }

    pub(crate) fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self {
            Self::Plain(stream) => {
                let (read, write) = stream.into_split();
                (Box::new(read), Box::new(write))
            }
            Self::Tls(stream) => {
                let (read, write) = tokio::io::split(stream);
                (Box::new(read), Box::new(write))
            }
        }
    }

    /// Whether the server has neither closed the connection nor sent data. Over TLS, only the next request detects
    /// that.
    pub(crate) fn is_silent(&self) -> bool {
        match self {
            Self::Plain(stream) => {
                stream.try_read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
            }
            Self::Tls(_) => true,
        }
    }
}

async fn log_in(address: &str, mut stream: TcpStream, login: &Login) -> Result<Socket, ConnectionError> {
    let failed = |source| ConnectionError::Connect { address: address.to_owned(), source };
    let (mut out, mut received) = (BytesMut::new(), BytesMut::new());
    pbc::put_empty(&mut out, Code::RpbStartTls);
    stream.write_all(&out).await.map_err(failed)?;
    understand(next_frame_within(&mut stream, &mut received, READ_BYTES).await?, Code::RpbStartTls)?;
    let mut stream = tls::connect(login.tls.clone(), address, stream).await.map_err(failed)?;
    let (user, password) = (login.user.clone().into(), login.password.clone().into());
    out.clear();
    pbc::put(&mut out, &RpbAuthReq { user, password }).map_err(ConnectionError::TooLong)?;
    stream.write_all(&out).await.map_err(failed)?;
    stream.flush().await.map_err(failed)?;
    understand(next_frame_within(&mut stream, &mut received, READ_BYTES).await?, Code::RpbAuthResp)?;
    Ok(Socket::Tls(Box::new(stream)))
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> task::Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        bytes: &[u8],
    ) -> task::Poll<io::Result<usize>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> task::Poll<io::Result<()>> {
        match &mut *self {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
