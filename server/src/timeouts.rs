//! How long clients may take. What they send has the more time, the more it is; what they are sent has time as long as
//! they take any of it. So a slow line is only slow, and one that is dead holds nothing for long.

use rondel_core::env::{BoxFuture, Env};
use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A client that sends more slowly is cut off, after a minute or so.
pub(crate) const BYTES_PER_S_MIN: usize = 64 << 10;

/// How long a client may take to send so many bytes, if a few may take `transfer`.
pub(crate) fn to_send(bytes: usize, transfer: Duration) -> Duration {
    transfer + Duration::from_secs((bytes / BYTES_PER_S_MIN) as u64)
}

/// A connection that fails when its client takes nothing of an answer for too long. Only a client that is slow costs a
/// timer.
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
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client takes nothing of its answer")))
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

    /// What is encrypted waits here for a client that takes nothing.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.line).poll_flush(cx);
        self.watched(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.line).poll_shutdown(cx)
    }
}
