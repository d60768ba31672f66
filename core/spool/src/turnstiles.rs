//! Makes a first-come queue fair.

use rustc_hash::FxBuildHasher;
use std::hash::{BuildHasher as _, Hash};
use tokio::sync::Mutex;

/// Lets one request of each client into a queue at a time, so that the queue serves clients round-robin.
pub struct Turnstiles(Box<[Mutex<()>]>);

impl Default for Turnstiles {
    fn default() -> Self {
        Self((0..=u8::MAX).map(|_| Mutex::new(())).collect())
    }
}

impl Turnstiles {
    /// Awaits `queue` after the client's earlier calls have returned. Clients with the same hash share their turns.
    pub async fn pass<T>(&self, client: impl Hash, queue: impl Future<Output = T>) -> T {
        let [index, ..] = FxBuildHasher.hash_one(client).to_le_bytes();
        let _turn = self.0[usize::from(index)].lock().await;
        queue.await
    }
}
