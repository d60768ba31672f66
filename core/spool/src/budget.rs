//! The memory budget for the bodies of requests and responses.

use crate::{
    Crowd, Spool, SpoolError, SpoolFile,
    shares::{Share, SharedMemory},
};
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Buffer memory and working memory, in equal halves. A reservation that exceeds its half takes all that one client may have.
///
/// A request may wait for working memory while it has buffer memory, but never the reverse, so requests can't deadlock.
pub struct Budget {
    buffers: Arc<Semaphore>,
    working: Arc<SharedMemory>,
    half_bytes: usize,
    spool: Option<Spool>,
    crowd: Crowd,
}

/// A part of a [`Budget`], which is released when its last clone is dropped.
#[derive(Clone)]
pub struct Reservation {
    _held: Arc<Held>,
}

enum Held {
    Buffer { _permit: OwnedSemaphorePermit },
    Working { _share: Share },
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
        let buffers = Arc::new(Semaphore::new(kib(half_bytes) as usize));
        Self { buffers, working: SharedMemory::new(half_bytes), half_bytes, spool, crowd: Crowd::default() }
    }

    /// Returns a budget for all listeners of a node. Their connections' own buffers take as much again at most.
    #[doc(hidden)]
    #[must_use]
    pub fn for_listeners(bytes: usize, spool: Spool) -> Self {
        Self { crowd: Crowd::within(bytes), ..Self::new(bytes, Some(spool)) }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn crowd(&self) -> &Crowd {
        &self.crowd
    }

    /// Returns the bytes that are reserved.
    #[doc(hidden)]
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        let buffers_kib = kib(self.half_bytes) as usize - self.buffers.available_permits();
        buffers_kib * 1_024 + self.working.used_bytes()
    }

    /// Returns a place for `bytes` of a client's data. Waits for other clients only if the spool has no room either.
    pub async fn buffer(&self, client: &str, bytes: usize) -> Buffer {
        match self.try_buffer(client, bytes).await {
            Ok(buffer) => buffer,
            Err(_) => {
                let permit = Arc::clone(&self.buffers).acquire_many_owned(self.permits(bytes)).await;
                Buffer::Memory(Reservation::of_buffer(permit.expect("the semaphore is never closed")))
            }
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
        Arc::clone(&self.buffers).try_acquire_many_owned(self.permits(bytes)).ok().map(Reservation::of_buffer)
    }

    /// Waits for working memory, of which a client gets at most three quarters. The caller must have none, and must release
    /// it before it waits for a client.
    pub async fn working_memory(&self, client: &str, bytes: usize) -> Reservation {
        Reservation::of_working(self.working.take(client, bytes).await)
    }

    /// Reserves working memory if the client's share has room now.
    #[must_use]
    pub fn try_working_memory_for(&self, client: &str, bytes: usize) -> Option<Reservation> {
        self.working.try_take(client, bytes).map(Reservation::of_working)
    }

    /// Reserves working memory if it is free now.
    #[must_use]
    #[deprecated(
        since = "0.1.6",
        note = "all its callers have one share together; use `try_working_memory_for`"
    )]
    pub fn try_working_memory(&self, bytes: usize) -> Option<Reservation> {
        self.try_working_memory_for("", bytes)
    }

    fn permits(&self, bytes: usize) -> u32 {
        kib(bytes.min(self.half_bytes))
    }
}

impl Reservation {
    fn of_buffer(permit: OwnedSemaphorePermit) -> Self {
        Self { _held: Arc::new(Held::Buffer { _permit: permit }) }
    }

    fn of_working(share: Share) -> Self {
        Self { _held: Arc::new(Held::Working { _share: share }) }
    }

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
