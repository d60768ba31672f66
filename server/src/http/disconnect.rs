//! Notices that an HTTP client has gone while its request is still running.
//!
//! Some clients close their sending half after a request, and wait for the response. The node can't tell them from those
//! that have gone, except by sending. So it gives up once the input has ended and nothing was sent for [`HALF_CLOSE_GRACE`].

use crate::timeouts::HALF_CLOSE_GRACE;
use rondel_core::env::{BoxFuture, Env};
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
pub(crate) struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Only a request that changes nothing may be cancelled, and only after its login has been counted.
    pub(crate) fn allow(&self, is_allowed: bool) {
        self.0.store(is_allowed, Ordering::Relaxed);
    }
}

/// A connection that fails when the client of a cancellable request has gone.
pub(super) struct DisconnectStream<S> {
    inner: S,
    env: Env,
    cancellation: Cancellation,
    /// A byte of the body or of a pipelined request, which the check for the end of input has read.
    peeked: Option<u8>,
    grace: Option<BoxFuture>,
}

impl<S: AsyncRead + Unpin> DisconnectStream<S> {
    pub(super) fn new(inner: S, env: &Env, cancellation: Cancellation) -> Self {
        Self { inner, env: env.clone(), cancellation, peeked: None, grace: None }
    }

    fn check_connected(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.peeked.is_some() || !self.cancellation.0.load(Ordering::Relaxed) {
            return Ok(());
        }

        let mut byte = [0];
        let mut read = ReadBuf::new(&mut byte);
        match Pin::new(&mut self.inner).poll_read(cx, &mut read) {
            Poll::Pending => return Ok(()),
            // TLS reports this for a half close without an alert.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {}
            Poll::Ready(outcome) => outcome?,
        }
        if let [byte] = *read.filled() {
            self.peeked = Some(byte);
            cx.waker().wake_by_ref();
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
        let peeked = self.peeked.take_if(|_| buffer.remaining() > 0);
        buffer.put_slice(peeked.as_slice());

        // Reads and flushes alternate during a body, so returning the peeked byte alone would read it byte by byte.
        match Pin::new(&mut self.inner).poll_read(cx, buffer) {
            Poll::Pending | Poll::Ready(Err(_)) if peeked.is_some() => Poll::Ready(Ok(())),
            read => read,
        }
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
        let cancellation = Cancellation::default();
        cancellation.allow(true);
        let mut server = DisconnectStream::new(server, &sim.node_env(0), cancellation);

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
