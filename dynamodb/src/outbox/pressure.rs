//! Backpressure: a table's writers wait while its couriers are behind, and no other table's do.

use super::courier::Destination;
use crate::{TableError, TableStore};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// What a write waits for each item in its courier's queue.
const DELAY_PER_ITEM: Duration = Duration::from_millis(20);
const DELAY_MAX: Duration = Duration::from_secs(5);
/// From this backlog on, writes are refused, since delays don't slow down a client with any number of connections.
const THROTTLED_FROM_ITEMS: u32 = 768;
/// How long a courier's report holds. The delayed writes then bring the next one.
const REPORT_AGE_MAX: Duration = Duration::from_secs(6);

/// The latest backlog of each courier that is behind, with the time of its report.
#[derive(Default)]
pub(super) struct Backlogs(Mutex<BTreeMap<Destination, (Instant, u32)>>);

impl Backlogs {
    pub(super) fn report(&self, destination: Destination, items: u32, now: Instant) {
        let mut backlogs = self.0.lock();
        backlogs.retain(|known, (at, _)| *known != destination && now < *at + REPORT_AGE_MAX);
        if items > 0 {
            backlogs.insert(destination, (now, items));
        }
    }
}

impl TableStore {
    /// Returns how long a write of the item with this key must wait.
    pub(crate) fn write_delay(&self, key: &[u8]) -> Result<Duration, TableError> {
        let reported = self.0.outbox.backlogs.0.lock().get(&Destination::of(key)).copied();
        let Some((_, items)) = reported.filter(|(at, _)| self.env().now() < *at + REPORT_AGE_MAX) else {
            return Ok(Duration::ZERO);
        };

        self.0.metrics.slowed_writes.increment(1);
        if items >= THROTTLED_FROM_ITEMS {
            self.hint(key);
            return Err(TableError::Throttled(
                "the table changes faster than its stream and global indexes can follow",
            ));
        }
        Ok((DELAY_PER_ITEM * items).min(DELAY_MAX))
    }

    pub(crate) async fn pause(&self, delay: Duration) {
        if !delay.is_zero() {
            self.env().sleep(delay).await;
        }
    }
}
