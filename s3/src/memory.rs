//! The memory budget of uploads and downloads.
//!
//! Half of it is for buffers that wait for a client, and half for chunks on their way between nodes. A request may wait for
//! a transfer while it has a buffer, but never the reverse, and transfers end without their clients. So slow clients can't
//! stall transfers, and requests can't deadlock.

use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A buffer counts twice, for the connection's own buffers.
const BUFFER_FACTOR: usize = 2;
/// The memory of a chunk write, in chunks: the message, the item, the replicas' message, the row and the log's record.
/// Some have twice the capacity that they need.
const WRITE_FACTOR: usize = 10;
/// The memory of a chunk read, in chunks: the row and its reply.
const READ_FACTOR: usize = 2;

/// A share of the budget, which is released on drop.
pub(crate) type Reservation = OwnedSemaphorePermit;

pub(crate) struct Budget {
    buffers: Arc<Semaphore>,
    transfers: Arc<Semaphore>,
    /// The size of each half. A larger reservation takes the whole half.
    half_bytes: usize,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        let half = || Arc::new(Semaphore::new(kib(bytes / 2) as usize));
        Self { buffers: half(), transfers: half(), half_bytes: bytes / 2 }
    }

    /// Reserves a buffer. The caller must not have another one that only it can release.
    pub(crate) async fn buffer(&self, bytes: usize) -> Reservation {
        self.reserve(&self.buffers, bytes * BUFFER_FACTOR).await
    }

    /// Reserves a buffer if the memory is free now.
    pub(crate) fn try_buffer(&self, bytes: usize) -> Option<Reservation> {
        self.buffers.clone().try_acquire_many_owned(self.permits(bytes * BUFFER_FACTOR)).ok()
    }

    pub(crate) async fn write(&self, bytes: usize) -> Reservation {
        self.reserve(&self.transfers, bytes * WRITE_FACTOR).await
    }

    pub(crate) async fn read(&self, bytes: usize) -> Reservation {
        self.reserve(&self.transfers, bytes * READ_FACTOR).await
    }

    async fn reserve(&self, half: &Arc<Semaphore>, bytes: usize) -> Reservation {
        half.clone().acquire_many_owned(self.permits(bytes)).await.expect("the semaphore is never closed")
    }

    fn permits(&self, bytes: usize) -> u32 {
        kib(bytes.min(self.half_bytes))
    }
}

/// Converts bytes to permits. The upper bound is within a semaphore's on every platform.
fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1_024)).unwrap_or(u32::MAX).clamp(1, u32::MAX >> 4)
}
