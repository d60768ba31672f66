//! A request's part of its listener's memory [`Budget`].
//!
//! Small bodies are not counted, so small requests never wait. A request has one reservation at a time.

use super::client_name;
use crate::Guard;
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use rondel_access::Principal;
use rondel_spool::{Budget, Buffer, Reservation, RowCharge, SpoolError, SpoolFile};
use std::{io, sync::Arc, time::Duration};

/// The memory for the body and the response of one request. It is released on drop.
pub struct RequestMemory {
    guard: Guard,
    who: Principal,
    budget: Arc<Budget>,
    /// The longest wait for memory.
    timeout: Duration,
    /// The reservation, and its size in bytes.
    held: Mutex<Option<(Reservation, usize)>>,
    /// The memory of the row from which the response was made.
    row: Mutex<Option<RowCharge>>,
}

/// A request body that is being received.
#[expect(clippy::exhaustive_enums, reason = "data waits in memory or on disk, and callers must handle both")]
pub enum BodyBuffer {
    /// The request has reserved the memory, or the body is small.
    Memory(Vec<u8>),
    /// Other transfers hold the listener's buffer memory.
    File(SpoolFile),
}

impl RequestMemory {
    /// The size up to which a body needs no reservation: a connection's own buffers are as large. It is lower while the
    /// node has many connections.
    pub const SMALL_BYTES: usize = 128 << 10;

    /// Returns a request's memory, of which none is reserved yet.
    #[must_use]
    pub fn new(guard: &Guard, who: &Principal, budget: &Arc<Budget>, timeout: Duration) -> Self {
        Self {
            guard: guard.clone(),
            who: who.clone(),
            budget: Arc::clone(budget),
            timeout,
            held: Mutex::default(),
            row: Mutex::default(),
        }
    }

    pub(crate) fn unreserved_bytes(&self) -> usize {
        self.budget.crowd().unreserved_bytes()
    }

    /// Keeps the charge of the row from which the response was made, until that is parked or the memory is released. The request
    /// must wait for nothing else meanwhile.
    pub(crate) fn hold_row(&self, charge: Option<RowCharge>) {
        *self.row.lock() = charge;
    }

    /// Returns a buffer for a body of up to `bytes`, which the client may send slowly.
    ///
    /// # Errors
    /// [`SpoolError::Full`] if neither memory nor the spool had room in time.
    pub async fn buffer(&self, bytes: usize) -> Result<BodyBuffer, SpoolError> {
        if bytes > self.unreserved_bytes() {
            match self.wait(Box::pin(self.budget.buffer(&client_name(&self.who), bytes))).await? {
                Buffer::Memory(memory) => *self.held.lock() = Some((memory, bytes)),
                Buffer::File(file) => return Ok(BodyBuffer::File(file)),
            }
        }
        Ok(BodyBuffer::Memory(Vec::new()))
    }

    /// Returns a complete body. The request must not wait for its client again, except through [`Self::park`].
    ///
    /// # Errors
    /// [`SpoolError`].
    pub async fn load(&self, buffer: BodyBuffer) -> Result<Vec<u8>, SpoolError> {
        match buffer {
            BodyBuffer::Memory(bytes) => Ok(bytes),
            BodyBuffer::File(file) => {
                self.reserve(file.size()).await?;
                Box::pin(file.into_vec()).await
            }
        }
    }

    /// Makes the reservation cover `bytes` if working memory is free now, and returns whether it does.
    pub fn try_reserve(&self, bytes: usize) -> bool {
        if bytes <= self.unreserved_bytes() || bytes <= self.reserved_bytes() {
            return true;
        }

        self.release();
        let mut held = self.held.lock();
        *held =
            self.budget.try_working_memory_for(&client_name(&self.who), bytes).map(|memory| (memory, bytes));
        held.is_some()
    }

    /// Waits until the reservation covers `bytes`.
    ///
    /// # Errors
    /// [`SpoolError::Full`] after the timeout.
    pub async fn reserve(&self, bytes: usize) -> Result<(), SpoolError> {
        if !self.try_reserve(bytes) {
            let memory =
                self.wait(Box::pin(self.budget.working_memory(&client_name(&self.who), bytes))).await?;
            *self.held.lock() = Some((memory, bytes));
        }
        Ok(())
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.held.lock().as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    /// Releases the reservation.
    pub fn release(&self) {
        *self.held.lock() = None;
        self.hold_row(None);
    }

    /// Moves a large response to where it can wait for a slow client, and releases the reservation. The stream fails if
    /// the client's login is revoked.
    ///
    /// # Errors
    /// [`SpoolError`]. The caller must drop the response, since no budget covers it.
    pub async fn park(
        &self,
        pieces: Vec<Bytes>,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, SpoolError> {
        let parked = self.move_to_buffer(pieces).await;
        self.release();
        let parked = parked.inspect_err(|_| self.guard.metrics().no_memory.increment(1))?;

        let guard = self.guard.clone();
        let who = self.who.clone();
        // A client that is served as a guest has no login to lose.
        let was_known = guard.knows(&who).is_ok();
        let checked = parked.map(move |piece| match guard.knows(&who) {
            Err(denied) if was_known && guard.is_revoked(&who) => Err(io::Error::other(denied)),
            _ => piece,
        });
        Ok(checked.boxed())
    }

    async fn move_to_buffer(
        &self,
        pieces: Vec<Bytes>,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, SpoolError> {
        let bytes = pieces.iter().map(Bytes::len).sum();
        match self.budget.try_buffer(&client_name(&self.who), bytes).await? {
            Buffer::Memory(memory) => {
                let slices = pieces.into_iter().flat_map(move |piece| slices(memory.clone().attach(piece)));
                Ok(stream::iter(slices.map(Ok)).boxed())
            }
            Buffer::File(mut file) => {
                // The response is already in memory, so a wait for a reservation would bound nothing.
                let is_charged = self.row.lock().is_some();
                if bytes > SLICE_BYTES && !is_charged && !self.try_reserve(bytes) {
                    return Err(SpoolError::Full);
                }

                for piece in pieces {
                    file.append(piece).await?;
                }
                Ok(file.into_stream().map_err(io::Error::other).boxed())
            }
        }
    }

    async fn wait<T>(&self, memory: impl Future<Output = T>) -> Result<T, SpoolError> {
        // Waiting for more while holding some could deadlock.
        self.release();

        self.guard.env().timeout(self.timeout, memory).await.map_err(|_| {
            self.guard.metrics().no_memory.increment(1);
            SpoolError::Full
        })
    }
}

impl BodyBuffer {
    /// Allocates the memory for a body whose size is known.
    pub(crate) fn with_capacity(mut self, bytes: usize) -> Self {
        if let Self::Memory(body) = &mut self {
            body.reserve_exact(bytes);
        }
        self
    }

    pub(crate) async fn append(&mut self, bytes: Bytes) -> Result<(), SpoolError> {
        match self {
            Self::Memory(body) => body.extend_from_slice(&bytes),
            Self::File(file) => Box::pin(file.append(bytes)).await?,
        }
        Ok(())
    }
}

fn slices(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(SLICE_BYTES))))
}

/// A response is sent in slices of this size, so that a revocation can end it.
const SLICE_BYTES: usize = 1 << 20;
