//! Real-time replication queues: recent local writes, for linked clusters that poll for them. Delivery is best effort:
//! a write that does not fit or is lost is fetched when the clusters are next compared.

use bytes::Bytes;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// Maximum bytes queued for one link.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// A link's queue is dropped if it has not been polled for this long.
const WANTED_FOR: Duration = Duration::from_secs(30);
/// Older writes are dropped and left to comparison. An old replica must not be sent after garbage collection has
/// established that none exists.
const KEPT_FOR: Duration = Duration::from_secs(20);

/// On a slow network a reply with rows of this size may be lost to its deadline, so no smaller rows travel with them.
const LARGE_ROW_BYTES: usize = 256 << 10;

/// A write: its service, its key and the item.
pub(crate) type LiveRow = (usize, Bytes, Bytes);

/// The queued writes, by link name.
#[derive(Default)]
pub struct Live {
    is_wanted: AtomicBool,
    queues: Mutex<BTreeMap<String, Queue>>,
}

struct Queue {
    /// The small rows and the large ones, which take turns.
    rows: [VecDeque<(Instant, LiveRow)>; 2],
    next_turn: usize,
    bytes: usize,
    asked_at: Instant,
    news: Arc<Notify>,
}

impl Live {
    /// Whether any link is polling for writes.
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }

    /// Appends a write to every queue that has room.
    pub(crate) fn push(&self, now: Instant, (service, key, item): &LiveRow) {
        let mut queues = self.queues.lock();
        queues.retain(|_, queue| now.saturating_duration_since(queue.asked_at) < WANTED_FOR);
        self.is_wanted.store(!queues.is_empty(), Ordering::Relaxed);
        let bytes = key.len() + item.len();
        for queue in queues.values_mut().filter(|queue| queue.bytes + bytes <= WAITING_BYTES_MAX) {
            queue.bytes += bytes;
            queue.rows[usize::from(bytes >= LARGE_ROW_BYTES)]
                .push_back((now, (*service, key.clone(), item.clone())));
            queue.news.notify_one();
        }
    }

    /// Dequeues a link's writes, exceeding `bytes_max` by at most one row. Also returns the signal for further writes.
    pub fn take(&self, link: &str, now: Instant, bytes_max: usize) -> (Vec<LiveRow>, Arc<Notify>) {
        let mut queues = self.queues.lock();
        self.is_wanted.store(true, Ordering::Relaxed);
        let queue = queues.entry(link.to_owned()).or_insert_with(|| Queue {
            rows: Default::default(),
            next_turn: 0,
            bytes: 0,
            asked_at: now,
            news: Arc::default(),
        });
        queue.asked_at = now;

        let mut taken = queue.take_turn(now, bytes_max);
        if taken.is_empty() {
            taken = queue.take_turn(now, bytes_max);
        }
        (taken, queue.news.clone())
    }
}

impl Queue {
    fn take_turn(&mut self, now: Instant, bytes_max: usize) -> Vec<LiveRow> {
        let rows = &mut self.rows[self.next_turn];
        self.next_turn ^= 1;

        let mut taken = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some((since, row)) = rows.pop_front()
        {
            let of_row = row.1.len() + row.2.len();
            self.bytes -= of_row;
            if now.saturating_duration_since(since) <= KEPT_FOR {
                bytes += of_row;
                taken.push(row);
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sim;

    #[test]
    fn writes_wait_for_whoever_asks_and_never_without_bound() {
        let (live, now) = (Live::default(), Sim::new(1).node_env(0).now());
        let row = |bytes: usize| (0, Bytes::from_static(b"key"), Bytes::from(vec![0; bytes]));
        live.push(now, &row(1));
        assert!(live.take("west", now, 100).0.is_empty(), "nobody had asked");
        assert!(live.is_wanted());
        (0..3).for_each(|_| live.push(now, &row(WAITING_BYTES_MAX / 2 - 3)));
        assert_eq!(live.take("west", now, 1).0.len(), 1);
        assert_eq!(live.take("west", now, usize::MAX).0.len(), 1, "the third had no room");
        live.push(now, &row(1));
        let late = now + KEPT_FOR + Duration::from_nanos(1);
        assert!(live.take("west", late, 100).0.is_empty(), "it has waited for too long");
        live.push(late + WANTED_FOR, &row(1));
        assert!(!live.is_wanted(), "nobody has asked for long");
    }
}
