//! Notices that an HTTP client has gone while its request is still running.
//!
//! Some clients close their sending half after a request, and wait for the response. The node can't tell them from those
//! that have gone, except by sending. So it gives up once the input has ended and nothing was sent for [`HALF_CLOSE_GRACE`].
//! A write is never cancelled. Core learns what the connection has seen, and decides whether to start it.

use crate::timeouts::HALF_CLOSE_GRACE;
use rondel_core::{
    env::{BoxFuture, Env},
    request::ClientConnection,
};
use rondel_spool::Crowd;
use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Says whether a disconnect cancels the current request of a connection. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Cancellation(Arc<CancellationFlags>);

#[derive(Default)]
struct CancellationFlags {
    is_allowed: AtomicBool,
    is_watched: AtomicBool,
}

impl Cancellation {
    /// Only a request that changes nothing may be cancelled, and only after its login has been counted.
    pub(crate) fn allow(&self, is_allowed: bool) {
        self.0.is_allowed.store(is_allowed, Ordering::Relaxed);
    }

    /// Sets whether the connection looks for a disconnect although that cancels nothing.
    pub(super) fn watch(&self, is_watched: bool) {
        self.0.is_watched.store(is_watched, Ordering::Relaxed);
    }
}

/// A connection that fails when the client of a cancellable request has gone.
pub(super) struct DisconnectStream<S> {
    inner: S,
    env: Env,
    cancellation: Cancellation,
    client: ClientConnection,
    crowd: Crowd,
    /// A byte of the body or of a pipelined request, which the check for the end of input has read.
    peeked: Option<u8>,
    grace: Option<BoxFuture>,
}

impl<S: AsyncRead + Unpin> DisconnectStream<S> {
    pub(super) fn new(
        inner: S,
        env: &Env,
        cancellation: Cancellation,
        client: ClientConnection,
        crowd: Crowd,
    ) -> Self {
        Self { inner, env: env.clone(), cancellation, client, crowd, peeked: None, grace: None }
    }

    fn read_observed(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }

        let polled = Pin::new(&mut self.inner).poll_read(cx, buffer);
        self.client.observe(match &polled {
            Poll::Ready(outcome) => Poll::Ready(outcome.as_ref().map(|()| buffer.filled().len() - before)),
            Poll::Pending => Poll::Pending,
        });
        polled
    }

    fn check_connected(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let may_cancel = self.cancellation.0.is_allowed.load(Ordering::Relaxed);
        let is_watched = self.cancellation.0.is_watched.load(Ordering::Relaxed) && self.client.is_open();
        if self.peeked.is_some() || !(may_cancel || is_watched) {
            return Ok(());
        }

        let mut byte = [0];
        let mut read = ReadBuf::new(&mut byte);
        match self.read_observed(cx, &mut read) {
            Poll::Pending => return Ok(()),
            // TLS reports this for a half close without an alert.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Poll::Ready(Err(error)) if may_cancel => return Err(error),
            Poll::Ready(_) => {}
        }
        if let [byte] = *read.filled() {
            self.peeked = Some(byte);
            cx.waker().wake_by_ref();
            return Ok(());
        }
        if !may_cancel {
            return Ok(());
        }

        let grace = self.grace.get_or_insert_with(|| self.env.sleep(HALF_CLOSE_GRACE));
        match grace.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for DisconnectStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // An upload that waits for the spool holds about three reads, which no budget counts. Hyper would read as much as
        // the longest header, and keep that buffer.
        let bytes_max = self.crowd.unreserved_bytes();
        if buffer.remaining() > bytes_max {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(bytes_max));
            let read = self.poll_read(cx, &mut part);
            let bytes = part.filled().len();
            buffer.advance(bytes);
            return read;
        }

        let peeked = self.peeked.take_if(|_| buffer.remaining() > 0);
        buffer.put_slice(peeked.as_slice());

        // Reads and flushes alternate during a body, so returning the peeked byte alone would read it byte by byte.
        let filled = buffer.filled().len();
        let read = self.read_observed(cx, buffer);

        // A disconnect behind a request must be known before the request starts. After a short read, tokio answers this
        // without a system call.
        if buffer.filled().len() > filled {
            _ = self.read_observed(cx, buffer);
        }
        if peeked.is_some() { Poll::Ready(Ok(())) } else { read }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for DisconnectStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.grace = None;
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.grace = None;
        Pin::new(&mut self.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    /// While a request runs, hyper does not read, but flushes each time that it is polled.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        std::task::ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
        Poll::Ready(self.check_connected(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondel_core::testing::Sim;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    #[test]
    fn peeked_byte_is_read_together_with_those_behind_it() {
        let sim = Sim::new(1);
        let (mut client, server) = tokio::io::duplex(100);
        let env = sim.node_env(0);
        let cancellation = Cancellation::default();
        cancellation.allow(true);
        let mut server =
            DisconnectStream::new(server, &env, cancellation, ClientConnection::new(&env), Crowd::default());

        sim.run_until(async {
            for sent in [&b"a"[..], b"body"] {
                client.write_all(sent).await.unwrap();
                server.flush().await.unwrap();

                let mut received = Vec::new();
                server.read_buf(&mut received).await.unwrap();
                assert_eq!(received, sent);
            }
        });
    }
}
