//! Stream multiplexing: a lane is one long-lived QUIC stream that carries many concurrent requests.
//!
//! Senders append to the lane's queue without waiting. One task per lane drains the queue, encodes it into one buffer,
//! and passes that to QUIC in one write. Batches thus grow with the load, without a timer. The reader likewise fills
//! one buffer and splits frames from it without copying.

use super::peers::Traffic;
use crate::env::{Env, YieldBackoff};
use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{RecvStream, SendStream, WriteError};
use rondel_proto::frame::{Frame, FrameError, take_frame};
use std::{mem, sync::Arc, time::Instant};
use tokio::{io::AsyncReadExt as _, sync::Notify};

/// A batch is written once it reaches this size.
const WRITE_BYTES: usize = 128 << 10;
/// Small batches share a buffer of this size, which is reused once QUIC has released them.
const GATHER_BYTES: usize = 4 << 10;
/// How often the writer yields to let a batch grow.
const YIELDS_MAX: usize = 3;
/// Longer bodies are not copied into a write.
const COPY_BYTES_MAX: usize = 32 << 10;
/// Allocation size of a receive buffer. It bounds the memory that a small retained slice can pin.
const READ_BYTES: usize = 32 << 10;
/// The receive buffer is renewed before a read if it has less free space than this.
const READ_ROOM_BYTES: usize = 4 << 10;

/// The queue of a stream.
pub(super) struct Lane<T> {
    queue: Mutex<Queue<T>>,
    bell: Notify,
}

struct Queue<T> {
    items: Vec<T>,
    open: bool,
    backoff: YieldBackoff,
}

impl<T> Lane<T> {
    pub(super) fn new() -> Self {
        let queue = Queue { items: Vec::new(), open: true, backoff: YieldBackoff::default() };
        Self { queue: Mutex::new(queue), bell: Notify::new() }
    }

    /// Queues an item; dropped if the lane is closed.
    pub(super) fn push(&self, item: T) {
        let mut queue = self.queue.lock();
        if !queue.open {
            return;
        }
        queue.items.push(item);
        let first = queue.items.len() == 1;
        drop(queue);
        if first {
            self.bell.notify_one();
        }
    }

    /// Closes the lane to new items. Queued items are still sent.
    pub(super) fn close(&self) {
        self.queue.lock().open = false;
        self.bell.notify_one();
    }

    /// Closes the lane and drops what is queued.
    pub(super) fn abandon(&self) {
        let mut queue = self.queue.lock();
        queue.open = false;
        let items = mem::take(&mut queue.items);
        drop(queue);
        drop(items);
    }

    /// Moves all that is queued into `batch`, waiting for the first; false once the lane is closed and empty.
    pub(super) async fn drain(&self, batch: &mut Vec<T>) -> bool {
        loop {
            {
                let mut queue = self.queue.lock();
                if !queue.items.is_empty() {
                    mem::swap(&mut queue.items, batch);
                    return true;
                }
                if !queue.open {
                    return false;
                }
            }
            self.bell.notified().await;
            self.gather().await;
        }
    }

    /// Lets other tasks run first, so that their messages join the batch.
    async fn gather(&self) {
        let should_yield = {
            let Queue { items, backoff, .. } = &mut *self.queue.lock();
            !items.is_empty() && backoff.should_yield(items.len())
        };
        if !should_yield {
            return;
        }

        let mut before = 0;
        for _ in 0..YIELDS_MAX {
            tokio::task::yield_now().await;
            let queued = self.queue.lock().items.len();
            if mem::replace(&mut before, queued) == queued {
                break;
            }
        }
        self.queue.lock().backoff.yielded(before);
    }
}

/// An outgoing batch: short pieces are copied into one buffer, and long ones are passed by reference.
///
/// Copying pays off because QUIC keeps a list of unacknowledged chunks, and walks it for every packet.
#[derive(Default)]
pub(super) struct Outgoing {
    gathered: BytesMut,
    chunks: Vec<Bytes>,
    bytes: usize,
}

impl Outgoing {
    /// Returns the buffer for short pieces.
    pub(super) fn gather(&mut self) -> &mut BytesMut {
        &mut self.gathered
    }

    /// Appends an archive.
    pub(super) fn body(&mut self, body: &Bytes) {
        if body.len() <= COPY_BYTES_MAX {
            self.gathered.extend_from_slice(body);
            return;
        }
        self.cut();
        self.bytes += body.len();
        self.chunks.push(body.clone());
    }

    fn len(&self) -> usize {
        self.bytes + self.gathered.len()
    }

    fn cut(&mut self) {
        if !self.gathered.is_empty() {
            self.bytes += self.gathered.len();
            self.chunks.push(self.gathered.split().freeze());
        }
    }

    /// Passes the batch to QUIC, waiting for flow control.
    pub(super) async fn write(
        &mut self,
        stream: &mut SendStream,
        traffic: &Traffic,
    ) -> Result<(), WriteError> {
        self.cut();
        traffic.sent(mem::take(&mut self.bytes));
        stream.write_all_chunks(&mut self.chunks).await?;
        self.chunks.clear();
        Ok(())
    }
}

/// Writes what is queued until the lane is closed and empty. `encode` appends one item, or nothing. Items are
/// dropped when QUIC has taken their bytes.
pub(super) async fn write_lane<T>(
    env: &Env,
    lane: &Lane<T>,
    stream: &mut SendStream,
    traffic: &Traffic,
    mut encode: impl FnMut(&T, Instant, &mut Outgoing),
) -> Result<(), WriteError> {
    let (mut batch, mut item_bytes) = (Vec::new(), 0);
    let mut out = Outgoing::default();
    while lane.drain(&mut batch).await {
        let mut now = env.now();
        // The previous batch predicts the size. A buffer that is a few bytes short would be copied, hence the margin.
        let expected_bytes = (batch.len() * (item_bytes + item_bytes / 8)).min(WRITE_BYTES);
        if !out.gathered.try_reclaim(expected_bytes) {
            out.gathered = BytesMut::with_capacity(expected_bytes.max(GATHER_BYTES));
        }
        let mut is_large = expected_bytes > GATHER_BYTES;

        for item in &batch {
            encode(item, now, &mut out);
            is_large |= out.len() > GATHER_BYTES;
            if out.len() >= WRITE_BYTES {
                out.write(stream, traffic).await?;
                now = env.now();
            }
        }
        item_bytes = out.gathered.len().div_ceil(batch.len());
        out.write(stream, traffic).await?;
        batch.clear();

        // An idle lane must not keep a large buffer.
        if is_large {
            out.gathered = BytesMut::new();
        }
    }
    Ok(())
}

/// Why nothing more can be read from a stream.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadFailure {
    /// The stream or its connection has ended.
    #[error("the stream ended: {0}")]
    Ended(#[from] std::io::Error),
    /// The peer sent an invalid frame.
    #[error("protocol violation by the peer: {0}")]
    Frame(#[from] FrameError),
    /// The stream ended within a frame.
    #[error("the stream ended within a frame")]
    Cut,
}

impl ReadFailure {
    /// Whether the peer has broken the protocol. Otherwise it has only given up on the stream.
    pub(super) fn is_violation(&self) -> bool {
        !matches!(self, Self::Ended(_))
    }
}

/// Splits a stream into frames.
pub(super) struct FrameReader {
    stream: RecvStream,
    buffer: BytesMut,
    received: Instant,
    bytes_max: usize,
    traffic: Arc<Traffic>,
}

impl FrameReader {
    pub(super) fn new(env: &Env, stream: RecvStream, bytes_max: usize, traffic: Arc<Traffic>) -> Self {
        Self { stream, buffer: BytesMut::new(), received: env.now(), bytes_max, traffic }
    }

    /// Returns when the last frame's bytes arrived.
    pub(super) fn received(&self) -> Instant {
        self.received
    }

    /// The next frame; `None` at the end of the stream.
    pub(super) async fn next(&mut self, env: &Env) -> Result<Option<Frame>, ReadFailure> {
        loop {
            if let Some(frame) = take_frame(&mut self.buffer, self.bytes_max)? {
                return Ok(Some(frame));
            }
            if !self.fill(env).await? {
                return if self.buffer.is_empty() { Ok(None) } else { Err(ReadFailure::Cut) };
            }
        }
    }

    /// Returns the announced length of the next frame, before memory is allocated for it.
    pub(super) async fn announced(&mut self, env: &Env) -> Result<usize, ReadFailure> {
        loop {
            if let Some(prefix) = self.buffer.first_chunk::<4>() {
                let len = u32::from_le_bytes(*prefix) as usize;
                return if len <= self.bytes_max {
                    Ok(len)
                } else {
                    Err(FrameError::TooLong { len, max: self.bytes_max }.into())
                };
            }
            if !self.fill(env).await? {
                return Err(ReadFailure::Cut);
            }
        }
    }

    /// Reads the available bytes, waiting for at least one. Returns false at the end of the stream.
    async fn fill(&mut self, env: &Env) -> Result<bool, ReadFailure> {
        // A large frame already has room for its end, and renewing the buffer would copy the frame.
        let room_min = if self.buffer.len() < READ_BYTES { READ_ROOM_BYTES } else { 1 };
        if self.buffer.capacity() - self.buffer.len() < room_min {
            self.buffer.reserve(READ_BYTES);
        }
        let read = self.stream.read_buf(&mut self.buffer).await?;
        self.received = env.now();
        self.traffic.received(read);
        Ok(read > 0)
    }
}
