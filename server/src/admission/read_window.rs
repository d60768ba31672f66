//! Bounds a burst of requests that read many rows. Core charges each large row, but not the response that they add up to.
//!
//! Each client has a window of bytes for each bucket. A read takes as much of it as recent responses suggest, until its
//! own response is parked. As in TCP's slow start, an idle window assumes large values, and opens as small ones arrive.

use super::RequestMemory;
use parking_lot::Mutex;
use rondel_access::Principal;
use rondel_core::{env::Env, node::RequestTrace};
use rondel_spool::Turnstiles;
use rustc_hash::FxBuildHasher;
use std::{
    hash::BuildHasher as _,
    time::{Duration, Instant},
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The windows of a listener. Clients and buckets with the same hash share one.
pub struct ReadWindows {
    env: Env,
    windows: Box<[Window]>,
    /// Keeps many reads of one key from delaying those of the bucket's other keys.
    keys: Turnstiles,
}

struct Window {
    estimate: Mutex<Estimate>,
    /// Held by the first read in the queue, which alone waits for `bytes`. Later reads then use a later estimate.
    queue: tokio::sync::Mutex<()>,
    bytes: Semaphore,
}

struct Estimate {
    bytes: usize,
    used_at: Instant,
}

/// A read's part of its window, which is freed on drop.
pub struct ReadSlot<'a> {
    window: &'a Window,
    _bytes: Option<SemaphorePermit<'a>>,
}

impl ReadWindows {
    /// Returns idle windows.
    #[must_use]
    pub fn new(env: &Env) -> Self {
        let window = |_| Window {
            estimate: Mutex::new(Estimate { bytes: INITIAL_ESTIMATE, used_at: env.now() }),
            queue: tokio::sync::Mutex::new(()),
            bytes: Semaphore::new(WINDOW_BYTES),
        };
        Self { env: env.clone(), windows: (0..WINDOWS).map(window).collect(), keys: Turnstiles::default() }
    }

    /// Waits until a client may read a key.
    pub async fn enter(&self, who: &Principal, bucket: &[u8], key: &[u8]) -> ReadSlot<'_> {
        let client = who.user().ok_or(who.from.map(|from| from.ip()));
        let hash = FxBuildHasher.hash_one((client, bucket));
        let window = &self.windows[usize::try_from(hash % WINDOWS).unwrap_or_default()];

        let bytes = match window.expected_bytes(self.env.now()) {
            0..=RequestMemory::SMALL_BYTES => None,
            _ => {
                RequestTrace::queued(&self.env, Box::pin(self.keys.pass((hash, key), self.reserve(window))))
                    .await
            }
        };
        ReadSlot { window, _bytes: bytes }
    }

    async fn reserve<'a>(&self, window: &'a Window) -> Option<SemaphorePermit<'a>> {
        let _first = window.queue.lock().await;
        let bytes = u32::try_from(window.expected_bytes(self.env.now()).min(WINDOW_BYTES)).ok()?;
        self.env.timeout(WAIT_MAX, window.bytes.acquire_many(bytes)).await.ok()?.ok()
    }
}

impl Window {
    fn expected_bytes(&self, now: Instant) -> usize {
        let mut estimate = self.estimate.lock();
        if now > estimate.used_at + IDLE_AFTER {
            estimate.bytes = estimate.bytes.max(INITIAL_ESTIMATE);
        }

        estimate.used_at = now;
        estimate.bytes
    }
}

impl ReadSlot<'_> {
    /// Records the memory that the read has taken.
    pub fn observe(&self, bytes: usize) {
        let mut estimate = self.window.estimate.lock();
        estimate.bytes = bytes.max(estimate.bytes / 8 * 7);
    }
}

const WINDOWS: u64 = 1_024;
const WINDOW_BYTES: usize = 64 << 20;
/// Admits 16 reads at once.
const INITIAL_ESTIMATE: usize = 4 << 20;
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// After this wait one read starts anyway, since those in the window may be waiting for a failed node.
const WAIT_MAX: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use rondel_core::testing::Sim;
    use std::cell::Cell;

    #[test]
    fn large_reads_run_few_at_once_and_delay_no_other_key() {
        let sim = Sim::new(1);
        let env = sim.node_env(0);
        let windows = ReadWindows::new(&env);
        let started = Cell::new(0);
        let running = Cell::new(0);
        // Returns the read's place in the order of starts, and how many ran at once.
        let read = async |key: &'static str, bytes| {
            let slot = windows.enter(&Principal::default(), b"b", key.as_bytes()).await;
            let seen = (started.replace(started.get() + 1), running.replace(running.get() + 1) + 1);
            env.sleep(Duration::from_millis(10)).await;
            running.update(|count| count - 1);
            slot.observe(bytes);
            seen
        };

        sim.run_until(async {
            let large = join_all((0..500).map(|_| read("large", 16 << 20)).chain([read("other", 0)])).await;
            assert_eq!(large.iter().map(|(_, at_once)| *at_once).max(), Some(16));
            assert!(large[100..500].iter().all(|(_, at_once)| *at_once <= 4));
            assert!(large[500].0 < 20);

            let small = join_all((0..500).map(|_| read("small", 100))).await;
            assert!(small.iter().any(|(_, at_once)| *at_once > 256));
        });
    }
}
