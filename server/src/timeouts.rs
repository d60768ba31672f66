//! Client transfer timeouts. A request's timeout grows with its size, and a response times out only if the client stops
//! reading. So slow connections work, and dead ones soon release their resources.

use rondel_core::env::{BoxFuture, Env};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The least upload rate. A slower client is disconnected after about a minute.
pub(crate) const BYTES_PER_S_MIN: usize = 64 << 10;

/// How long a read may stay silent after its client has closed the sending half of the connection. Then it is cancelled.
pub(crate) const HALF_CLOSE_GRACE: Duration = Duration::from_secs(2);

/// Returns the timeout for receiving `bytes`, given the base timeout `transfer`.
pub(crate) fn to_send(bytes: usize, transfer: Duration) -> Duration {
    transfer + Duration::from_secs((bytes / BYTES_PER_S_MIN) as u64)
}

/// A connection that fails if the client stops reading for too long. A timer is set only when a write blocks.
pub(crate) struct TimeoutStream<L> {
    pub(crate) line: L,
    env: Env,
    patience: Duration,
    alarm: Option<BoxFuture>,
}

impl<L> TimeoutStream<L> {
    pub(crate) fn new(line: L, env: &Env, patience: Duration) -> Self {
        Self { line, env: env.clone(), patience, alarm: None }
    }

    fn watched<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.alarm = None;
            return written;
        }
        let alarm = self.alarm.get_or_insert_with(|| self.env.sleep(self.patience));
        ready!(alarm.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading the response")))
    }
}

impl<L: AsyncRead + Unpin> AsyncRead for TimeoutStream<L> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.line).poll_read(cx, buffer)
    }
}

impl<L: AsyncWrite + Unpin> AsyncWrite for TimeoutStream<L> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.line).poll_write(cx, bytes);
        self.watched(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.line).poll_write_vectored(cx, slices);
        self.watched(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.line.is_write_vectored()
    }

    /// With TLS, the flush is what blocks on a client that does not read.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.line).poll_flush(cx);
        self.watched(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.line).poll_shutdown(cx)
    }
}
