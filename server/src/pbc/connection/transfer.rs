//! Receives the frames of a connection and sends its responses, within its timeouts and the listener's memory budget.

use super::{Connection, End, Refusal};
use crate::{
    admission::{BodyBuffer, RequestMemory},
    connection_limit::observed,
    operations::Error,
    timeouts::{self, HALF_CLOSE_GRACE, TimeoutStream},
};
use bytes::{Buf as _, Bytes, BytesMut};
use futures_util::StreamExt as _;
use rondel_core::request::{RequestOrigin, take_row_memory};
use rondel_proto::riak::{RiakError, pbc};
use std::{future::pending, io, mem};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The size of one read, and of an idle connection's buffer.
const BUFFER_BYTES: usize = 16 << 10;
/// A connection keeps no larger buffer between requests.
const KEPT_BYTES_MAX: usize = 64 << 10;
/// The length field and the code of a frame.
const HEADER_BYTES: usize = 5;
/// Multiplies the write timeout for streams, because a client may process each part before it reads the next.
const STREAM_PATIENCE: u32 = 5;

/// The code of a frame, and its payload or the reason why that was discarded.
type ReceivedFrame = (u8, Result<Bytes, RiakError>);

impl<S> Connection<'_, S> {
    /// Receives the next frame. `stopping` ends only a connection that is waiting for a new request.
    pub(super) async fn next_frame(
        &mut self,
        stopping: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<ReceivedFrame, End> {
        loop {
            if let Some(frame) = pbc::take_frame(&mut self.received, self.shared.limits.frame_bytes_max)? {
                if frame.payload.len() > self.kept_bytes_max() {
                    self.received = BytesMut::from(&self.received[..]);
                }
                return Ok((frame.code, Ok(frame.payload)));
            }

            let claimed = pbc::claimed_bytes(&self.received).unwrap_or(0);
            if claimed > self.unreserved_bytes() && self.received.len() >= HEADER_BYTES {
                return Box::pin(self.receive_large(claimed - 1)).await;
            }
            self.read((!self.received.is_empty()).then_some(claimed), stopping).await?;
        }
    }

    /// Receives a payload of `bytes`. After a refusal it discards the rest, so that the connection can continue.
    async fn receive_large(&mut self, bytes: usize) -> Result<ReceivedFrame, End> {
        self.received.advance(HEADER_BYTES - 1);
        let code = self.received.get_u8();
        let memory = self.new_memory();
        let mut buffer = match self.shared.guard.screen(&self.who) {
            Ok(()) => memory.buffer(bytes).await.map_err(|_| RiakError::Overload),
            Err(denied) => Err(Error::from(denied).into()),
        }
        .map(|buffer: BodyBuffer| buffer.with_capacity(bytes));

        let mut left = bytes;
        while left > 0 {
            if self.received.is_empty() {
                self.received.reserve(self.unreserved_bytes());
                self.read(Some(bytes), &mut pending()).await?;
            }
            let piece = self.received.split_to(left.min(self.received.len())).freeze();
            left -= piece.len();
            if let Ok(kept) = &mut buffer
                && kept.append(piece).await.is_err()
            {
                buffer = Err(RiakError::Overload);
            }
        }
        self.received = BytesMut::from(&self.received[..]);

        let payload = match buffer {
            Ok(buffer) => memory.load(buffer).await.map(Bytes::from).map_err(|_| RiakError::Overload),
            Err(refusal) => Err(refusal),
        };
        self.memory = Some(memory);
        Ok((code, payload))
    }

    /// Reads more of a frame of `frame_bytes`, or with `None` the start of a new request.
    async fn read(
        &mut self,
        frame_bytes: Option<usize>,
        stopping: &mut (impl Future<Output = ()> + Unpin),
    ) -> Result<(), End> {
        self.received.reserve(BUFFER_BYTES);
        let shared = self.shared;
        let limits = &shared.limits;
        let mut is_idle = false;
        loop {
            tokio::select! {
                biased;
                read = observed(&self.client, self.line.read_buf(&mut self.received), |bytes| *bytes) => {
                    if read? == 0 {
                        return Err(End::Closed);
                    }
                    self.heard = shared.env.now();
                    if frame_bytes.is_none() {
                        self.active = self.heard;
                    }
                    return Ok(());
                }
                () = &mut *stopping, if frame_bytes.is_none() => return Err(End::Stopping),
                () = shared.idlers.are_to_go(), if is_idle => return Err(End::Idle),
                () = &mut self.alarm, if !is_idle => {}
            }

            let now = shared.env.now();
            let since_active = now.saturating_duration_since(self.active);
            let has_stalled = now.saturating_duration_since(self.heard) >= limits.transfer;
            match frame_bytes {
                None => is_idle = since_active >= limits.idle,
                Some(bytes) if has_stalled || since_active >= timeouts::to_send(bytes, limits.transfer) => {
                    return Err(End::Slow);
                }
                Some(_) => {}
            }
            self.alarm = shared.env.sleep_until(now + limits.transfer.min(limits.idle));
        }
    }

    /// Runs work that changes nothing, and drops it if the client goes away.
    pub(super) async fn while_connected<T>(&mut self, work: impl Future<Output = T>) -> Result<T, End> {
        let disconnect = async {
            self.read_ahead().await;
            self.shared.env.sleep(HALF_CLOSE_GRACE).await;
        };

        tokio::select! {
            biased;
            outcome = work => Ok(outcome),
            () = disconnect => Err(End::Closed),
        }
    }

    /// Runs the read of one row, whose memory then stays charged until the response is parked.
    pub(super) async fn read_row<T>(&mut self, read: impl Future<Output = T>) -> T {
        let (response, charge) = take_row_memory(read).await;
        self.row_charge = charge;
        response
    }

    /// Runs a write to its end. Core does not start it if the connection shows that the client has given up.
    pub(super) async fn run_write<T>(
        &mut self,
        origin: RequestOrigin,
        write: impl Future<Output = T> + Unpin,
    ) -> T {
        let watch = async {
            self.read_ahead().await;
            pending().await
        };

        // A disconnect behind the request must be known before the write starts.
        tokio::select! {
            biased;
            never = watch => never,
            outcome = origin.scope(write) => outcome,
        }
    }

    /// Reads pipelined requests, and completes at the end of input. Requests beyond one buffer stay in the socket.
    async fn read_ahead(&mut self) {
        while self.received.len() < BUFFER_BYTES {
            let read = observed(&self.client, self.line.read_buf(&mut self.received), |bytes| *bytes).await;
            if !matches!(read, Ok(1..)) {
                return;
            }
        }
        pending().await
    }

    /// Sends all pending responses, and frees the request's memory. Responses that find no room are dropped.
    pub(super) async fn send(&mut self) -> Result<(), Refusal> {
        self.read_slot.iter().for_each(|slot| slot.observe(self.out.len()));
        if self.out.len() > self.unreserved_bytes() {
            return Box::pin(self.send_large()).await;
        }

        self.memory = None;
        self.read_slot = None;
        self.row_charge = None;
        Ok(self.flush().await?)
    }

    async fn send_large(&mut self) -> Result<(), Refusal> {
        let memory = self.memory.take().unwrap_or_else(|| self.new_memory());
        memory.hold_row(self.row_charge.take());
        let responses = mem::take(&mut self.out).freeze();
        let parked = memory.park(vec![responses]).await;
        self.read_slot = None;

        let mut pieces = parked.map_err(|_| RiakError::Overload)?;
        while let Some(piece) = pieces.next().await {
            self.write(&piece?).await?;
        }
        Ok(())
    }

    /// Writes pending responses that are known to be small.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        let mut out = mem::take(&mut self.out);
        self.write(&out).await?;

        if out.capacity() <= self.kept_bytes_max() {
            out.clear();
            self.out = out;
        }
        Ok(())
    }

    /// Sets a timer only if the write blocks.
    async fn write(&mut self, bytes: &[u8]) -> Result<(), End> {
        let written = match self.line.try_write(bytes) {
            Ok(written) if written == bytes.len() => return Ok(()),
            Ok(written) => written,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => return Err(error.into()),
        };

        let times = if self.is_streaming { STREAM_PATIENCE } else { 1 };
        let mut line =
            TimeoutStream::new(&mut self.line, &self.shared.env, self.shared.limits.transfer * times);
        let rest = async {
            line.write_all(&bytes[written..]).await?;
            line.flush().await
        };
        rest.await.map_err(|error: io::Error| match error.kind() {
            io::ErrorKind::TimedOut => End::Slow,
            _ => error.into(),
        })
    }

    fn unreserved_bytes(&self) -> usize {
        self.shared.budget.crowd().unreserved_bytes()
    }

    fn kept_bytes_max(&self) -> usize {
        KEPT_BYTES_MAX.min(self.unreserved_bytes())
    }

    fn new_memory(&self) -> RequestMemory {
        RequestMemory::new(&self.shared.guard, &self.who, &self.shared.budget, self.shared.limits.transfer)
    }
}
