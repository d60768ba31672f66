//! TCP listeners and streams for client connections, real or simulated.

use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

/// Length of the accept queue.
const BACKLOG: i32 = 1024;
/// Interval between TCP keepalive probes.
const ASK_EVERY: Duration = Duration::from_secs(30);

/// A TCP port that no other socket can take, and that refuses connections.
#[derive(Debug)]
pub struct ReservedPort(Reservation);

#[derive(Debug)]
enum Reservation {
    Bound(Socket),
    Listening(Listener),
}

impl ReservedPort {
    pub(crate) fn bind(addr: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;

        // After a restart, connections of the previous process may still hold the port. But Linux lets sockets with
        // `SO_REUSEADDR` share a port as long as none listens, so the option is set only while it is needed.
        if socket.bind(&addr.into()).is_err() {
            socket.set_reuse_address(true)?;
            socket.bind(&addr.into())?;
            socket.set_reuse_address(false)?;
        }
        Ok(Self(Reservation::Bound(socket)))
    }

    pub(crate) fn listening(listener: Listener) -> Self {
        Self(Reservation::Listening(listener))
    }

    /// Returns the bound address.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Reservation::Bound(socket) => {
                socket.local_addr()?.as_socket().ok_or_else(|| io::ErrorKind::InvalidData.into())
            }
            Reservation::Listening(listener) => listener.local_addr(),
        }
    }

    /// Begins to accept connections. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn listen(self) -> io::Result<Listener> {
        match self.0 {
            Reservation::Bound(socket) => {
                // Connections inherit the option. Without it, they would keep the next process from the port.
                socket.set_reuse_address(true)?;
                socket.listen(BACKLOG)?;
                TcpListener::from_std(socket.into()).map(Listener::Tcp)
            }
            Reservation::Listening(listener) => Ok(listener),
        }
    }
}

/// Accepts client connections.
#[derive(Debug)]
pub enum Listener {
    /// An operating system socket.
    Tcp(TcpListener),
    /// A simulated listener: its address and its queue of incoming connections.
    Simulated(SocketAddr, mpsc::UnboundedReceiver<(DuplexStream, SocketAddr)>),
}

impl Listener {
    /// Binds a local address. Must be called within a tokio runtime.
    pub(crate) fn bind(addr: SocketAddr) -> io::Result<Self> {
        ReservedPort::bind(addr)?.listen()
    }

    /// Returns the next connection and its peer address.
    ///
    /// # Errors
    /// Any I/O error. Later calls may still succeed.
    pub async fn accept(&mut self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                listener.accept().await.map(|(stream, from)| (Stream(Kind::Tcp(stream)), from))
            }
            Self::Simulated(_, coming) => match coming.recv().await {
                Some((stream, from)) => Ok((Stream(Kind::Simulated(stream, from)), from)),
                None => std::future::pending().await,
            },
        }
    }

    /// Returns the bound address.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Simulated(addr, _) => Ok(*addr),
        }
    }
}

/// A client connection.
#[derive(Debug)]
pub struct Stream(Kind);

#[derive(Debug)]
enum Kind {
    Tcp(TcpStream),
    Simulated(DuplexStream, SocketAddr),
}

impl Stream {
    /// Returns the client's address.
    ///
    /// # Errors
    /// If the client has disconnected.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Kind::Tcp(stream) => stream.peer_addr(),
            Kind::Simulated(_, from) => Ok(*from),
        }
    }

    /// Sets `TCP_NODELAY`, so that each response is sent at once.
    ///
    /// # Errors
    /// If the client has disconnected.
    pub fn set_nodelay(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Tcp(stream) => stream.set_nodelay(true),
            Kind::Simulated(..) => Ok(()),
        }
    }

    /// Enables TCP keepalive probes after an idle time of `after`. Reads fail if the client stops answering them.
    ///
    /// # Errors
    /// If the client has disconnected.
    pub fn keep_alive(&self, after: Duration) -> io::Result<()> {
        match &self.0 {
            Kind::Tcp(stream) => {
                let asked = TcpKeepalive::new().with_time(after).with_interval(ASK_EVERY);
                SockRef::from(stream).set_tcp_keepalive(&asked)
            }
            Kind::Simulated(..) => Ok(()),
        }
    }

    /// Writes without blocking, and returns the number of bytes written.
    ///
    /// # Errors
    /// `WouldBlock` if the send buffer is full, or any other I/O error.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Kind::Tcp(stream) => stream.try_write(bytes),
            Kind::Simulated(..) => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Kind::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            Kind::Simulated(stream, _) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Kind::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Kind::Simulated(stream, _) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.0 {
            Kind::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, pieces),
            Kind::Simulated(stream, _) => Pin::new(stream).poll_write_vectored(cx, pieces),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            Kind::Tcp(stream) => stream.is_write_vectored(),
            Kind::Simulated(stream, _) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Kind::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Kind::Simulated(stream, _) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Kind::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Kind::Simulated(stream, _) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
