//! Counts a node's client connections, which keep smaller buffers while they are many.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

/// The open connections that share a [`Budget`](crate::Budget). Cheap to clone. The default is never dense.
#[derive(Clone, Default)]
pub struct Crowd(Option<Arc<Count>>);

struct Count {
    open: AtomicUsize,
    sparse_max: usize,
}

/// Counts a connection until it is dropped.
pub struct CrowdMember(Crowd);

impl Crowd {
    /// The most bytes of a body that need no reservation.
    pub const SPARSE_BYTES: usize = 128 << 10;
    /// The same in a dense crowd.
    pub const DENSE_BYTES: usize = 16 << 10;

    /// Returns a crowd that is dense once the buffers of its connections could exceed `bytes`.
    pub(crate) fn within(bytes: usize) -> Self {
        // A body, the buffer through which it has arrived, and the copies of a put.
        let sparse_max = bytes / (4 * Self::SPARSE_BYTES);
        Self(Some(Arc::new(Count { open: AtomicUsize::new(0), sparse_max })))
    }

    /// Counts a new connection.
    #[must_use]
    pub fn join(&self) -> CrowdMember {
        if let Some(count) = &self.0 {
            count.open.fetch_add(1, Relaxed);
        }
        CrowdMember(self.clone())
    }

    /// Returns the most bytes that a connection may now read at once, or hold of a body without a reservation.
    #[must_use]
    pub fn unreserved_bytes(&self) -> usize {
        let is_dense = self.0.as_ref().is_some_and(|count| count.open.load(Relaxed) > count.sparse_max);
        if is_dense { Self::DENSE_BYTES } else { Self::SPARSE_BYTES }
    }
}

impl Drop for CrowdMember {
    fn drop(&mut self) {
        if let Some(count) = &self.0.0 {
            count.open.fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_small_only_while_the_connections_are_many() {
        let crowd = Crowd::within(1 << 20);
        let mut members = vec![crowd.join(), crowd.join()];
        assert_eq!(crowd.unreserved_bytes(), Crowd::SPARSE_BYTES);

        members.push(crowd.join());
        assert_eq!(crowd.unreserved_bytes(), Crowd::DENSE_BYTES);

        members.pop();
        assert_eq!(crowd.unreserved_bytes(), Crowd::SPARSE_BYTES);
    }
}
