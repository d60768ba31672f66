//! The memory budget of one listener or service.

use crate::{Spool, SpoolError, SpoolFile, Turnstiles};
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Buffer memory and working memory, in equal halves. A reservation that exceeds its half takes all of it.
///
/// A request may wait for working memory while it has buffer memory, but never the reverse, so requests can't deadlock.
pub struct Budget {
    buffers: Arc<Semaphore>,
    working: Arc<Semaphore>,
    turnstiles: Turnstiles,
    half_bytes: usize,
    spool: Option<Spool>,
}

/// A part of a [`Budget`], which is released when its last clone is dropped.
#[derive(Clone)]
pub struct Reservation {
    _permit: Arc<OwnedSemaphorePermit>,
}

/// The place where data waits for its client.
#[expect(clippy::exhaustive_enums, reason = "data waits in memory or on disk, and callers must handle both")]
pub enum Buffer {
    /// Buffer memory, in which the caller keeps the data.
    Memory(Reservation),
    /// An empty file.
    File(SpoolFile),
}

impl Budget {
    /// Returns a budget of this size. Without a spool, requests wait for buffer memory.
    #[must_use]
    pub fn new(bytes: usize, spool: Option<Spool>) -> Self {
        let half_bytes = bytes / 2;
        let half = || Arc::new(Semaphore::new(kib(half_bytes) as usize));
        Self { buffers: half(), working: half(), turnstiles: Turnstiles::default(), half_bytes, spool }
    }

    /// Returns a place for `bytes` of a client's data. Waits for other clients only if the spool has no room either.
    pub async fn buffer(&self, client: &str, bytes: usize) -> Buffer {
        match self.try_buffer(client, bytes).await {
            Ok(buffer) => buffer,
            Err(_) => Buffer::Memory(self.acquire(&self.buffers, bytes).await),
        }
    }

    /// As [`Budget::buffer`], but never waits for other clients.
    ///
    /// # Errors
    /// [`SpoolError`].
    pub async fn try_buffer(&self, client: &str, bytes: usize) -> Result<Buffer, SpoolError> {
        match (self.try_buffer_memory(bytes), &self.spool) {
            (Some(memory), _) => Ok(Buffer::Memory(memory)),
            (None, Some(spool)) => spool.create(client, bytes).await.map(Buffer::File),
            (None, None) => Err(SpoolError::Full),
        }
    }

    /// Reserves buffer memory if it is free now.
    #[must_use]
    pub fn try_buffer_memory(&self, bytes: usize) -> Option<Reservation> {
        self.try_acquire(&self.buffers, bytes)
    }

    /// Waits for working memory, which clients get in turn. The caller must have none, and must release it before it
    /// waits for a client.
    pub async fn working_memory(&self, client: &str, bytes: usize) -> Reservation {
        self.turnstiles.pass(client, self.acquire(&self.working, bytes)).await
    }

    /// Reserves working memory if it is free now.
    #[must_use]
    pub fn try_working_memory(&self, bytes: usize) -> Option<Reservation> {
        self.try_acquire(&self.working, bytes)
    }

    async fn acquire(&self, half: &Arc<Semaphore>, bytes: usize) -> Reservation {
        let permit = Arc::clone(half).acquire_many_owned(kib(bytes.min(self.half_bytes))).await;
        Reservation { _permit: Arc::new(permit.expect("the semaphore is never closed")) }
    }

    fn try_acquire(&self, half: &Arc<Semaphore>, bytes: usize) -> Option<Reservation> {
        let permit = Arc::clone(half).try_acquire_many_owned(kib(bytes.min(self.half_bytes))).ok()?;
        Some(Reservation { _permit: Arc::new(permit) })
    }
}

impl Reservation {
    /// Keeps the reservation until the last slice of `bytes` is dropped.
    #[must_use]
    pub fn attach(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBytes { bytes, _reservation: self })
    }
}

struct ReservedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Converts bytes to permits. The upper bound is within a semaphore's on every platform.
fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1_024)).unwrap_or(u32::MAX).clamp(1, u32::MAX >> 4)
}
