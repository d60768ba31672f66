//! The group commit queue, which decides when batches are written to the log.
//!
//! The log writes as soon as a writer waits for a batch, so a lone writer pays for one fsync and no delay. Under load,
//! each group holds the batches that arrived during the previous fsync, plus any added while the log task yields once.
//! No timer waits for more writers. Lazy batches stay queued until a writer waits, they fill a group, or their deadline
//! passes, so under load they need no fsync of their own.

use crate::log::writer::Batch;
use bytes::Bytes;
use std::time::{Duration, Instant};

/// Bytes of rows per group. Bounds the log's buffer, and the data at risk in one fsync.
const GROUP_BYTES_MAX: usize = 4 << 20;
/// Maximum delay of a lazy batch. Well below the time after which a coordinator considers a silent replica hung.
pub(super) const REST_MAX: Duration = Duration::from_millis(500);

/// Batches waiting to be written, in order.
#[derive(Default)]
pub(super) struct Queue {
    batches: Vec<Batch>,
    /// Whether a writer waits for any queued batch.
    waited: bool,
    /// When the oldest lazy batch arrived, and the bytes of lazy batches queued.
    resting: Option<(Instant, usize)>,
}

impl Queue {
    /// Enqueues a batch that a writer waits for.
    pub(super) fn push(&mut self, batch: Batch) {
        self.batches.push(batch);
        self.waited = true;
    }

    /// Enqueues a lazy batch. Returns whether to wake the log task.
    pub(super) fn push_lazily(&mut self, batch: Batch, now: Instant) -> bool {
        let (since, before) = self.resting.unwrap_or((now, 0));
        let bytes = before + bytes_of(&batch);
        self.resting = Some((since, bytes));
        self.batches.push(batch);
        before == 0 || (before < GROUP_BYTES_MAX && bytes >= GROUP_BYTES_MAX)
    }

    /// Marks all queued batches as awaited. Returns whether there are any.
    pub(super) fn hurry(&mut self) -> bool {
        self.waited |= !self.batches.is_empty();
        self.waited
    }

    /// Returns the deadline for the next write, if it can be delayed.
    pub(super) fn rests_until(&self, rest: Duration) -> Option<Instant> {
        let (since, bytes) = self.resting.filter(|_| !self.waited)?;
        (bytes < GROUP_BYTES_MAX).then_some(since + rest.min(REST_MAX))
    }

    /// Returns the number of queued rows.
    pub(super) fn rows(&self) -> usize {
        self.batches.iter().map(|batch| batch.changes.len()).sum()
    }

    /// Takes the next group: all queued batches, up to the group size limit.
    pub(super) fn take_group(&mut self) -> Vec<Batch> {
        let mut bytes = 0;
        let fits = |batch: &Batch| {
            let before = bytes;
            bytes += bytes_of(batch);
            before < GROUP_BYTES_MAX
        };
        let end = self.batches.iter().map(fits).take_while(|fits| *fits).count();
        if end < self.batches.len() {
            // Assume that a writer waits for the remainder, since that is not tracked per batch.
            self.waited = true;
            return self.batches.drain(..end).collect();
        }
        std::mem::take(self).batches
    }
}

fn bytes_of(batch: &Batch) -> usize {
    batch.changes.iter().map(|(_, value)| value.as_ref().map_or(0, Bytes::len)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const REST: Duration = Duration::from_millis(200);

    fn batch(number: u64, bytes: usize) -> Batch {
        Batch { number, changes: vec![(Bytes::from_static(b"key"), Some(vec![0; bytes].into()))] }
    }

    fn now() -> Instant {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async { rondel_env::Env::production().now() })
    }

    fn numbers(group: &[Batch]) -> Vec<u64> {
        group.iter().map(|batch| batch.number).collect()
    }

    #[test]
    fn what_somebody_waits_for_goes_at_once_and_takes_all_before_it_along() {
        let (mut queue, now) = (Queue::default(), now());
        assert!(queue.push_lazily(batch(1, 10), now), "the log must know until when it may rest");
        assert!(!queue.push_lazily(batch(2, 10), now + REST / 2));
        assert_eq!(queue.rests_until(REST), Some(now + REST), "the first one's time counts");
        queue.push(batch(3, 10));
        assert_eq!(queue.rests_until(REST), None);
        assert_eq!(numbers(&queue.take_group()), [1, 2, 3]);
        assert!(queue.push_lazily(batch(4, 10), now + REST));
        assert_eq!(queue.rests_until(REST), Some(now + REST * 2), "it is counted anew");
    }

    #[test]
    fn whoever_waits_without_a_batch_of_their_own_wakes_those_that_rest() {
        let (mut queue, now) = (Queue::default(), now());
        assert!(!queue.hurry(), "there is nothing to wait for");
        queue.push_lazily(batch(1, 10), now);
        assert!(queue.hurry());
        assert_eq!(queue.rests_until(REST), None);
        queue.take_group();
        queue.push_lazily(batch(2, 10), now);
        assert!(queue.rests_until(REST).is_some(), "who waited before does not wait for this");
    }

    #[test]
    fn rest_is_bounded_in_time_and_bytes() {
        let (mut queue, now) = (Queue::default(), now());
        queue.push_lazily(batch(1, GROUP_BYTES_MAX - 1), now);
        assert_eq!(queue.rests_until(Duration::MAX), Some(now + REST_MAX));
        assert!(queue.push_lazily(batch(2, 1), now), "the log must not rest any more");
        assert_eq!(queue.rests_until(REST), None);
        assert!(!queue.push_lazily(batch(3, 1), now), "it knows");
        assert_eq!(numbers(&queue.take_group()), [1, 2]);
        assert_eq!(queue.rests_until(REST), None, "the rest of them goes at once");
        assert_eq!(numbers(&queue.take_group()), [3]);
        assert!(queue.take_group().is_empty());
    }
}
