//! The state behind the priorities of ownership handoff: whose turn it is to fetch, and whether slots are streaming out.

use parking_lot::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit};

/// What a node's transfers and its cleanup know of each other.
#[derive(Debug)]
pub(crate) struct Pacing {
    /// Held for one incoming slice and the pause after it. Without it, concurrent transfers fill each other's pauses.
    turn: Semaphore,
    outflow: Mutex<Option<Outflow>>,
}

impl Default for Pacing {
    fn default() -> Self {
        Self { turn: Semaphore::new(1), outflow: Mutex::default() }
    }
}

impl Pacing {
    /// Waits until no other transfer holds the turn. Transfers get it in the order of their calls.
    pub(crate) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turn.acquire().await.ok()
    }

    /// Records that this node has sent `bytes` of a moving slot in one slice.
    pub(crate) fn note_sent(&self, bytes: usize, now: Instant) {
        if bytes >= STREAMED_BYTES_MIN {
            let mut outflow = self.outflow.lock();
            let began = outflow.filter(|it| it.goes_on(now)).map_or(now, |it| it.began);
            *outflow = Some(Outflow { began, last: now });
        }
    }

    /// Whether outgoing slots go before stray replica cleanup.
    pub(crate) fn has_priority(&self, now: Instant) -> bool {
        let outflow = *self.outflow.lock();
        outflow.is_some_and(|it| it.goes_on(now) && now < it.began + CLEANUP_DELAY_MAX)
    }
}

/// A period in which this node has sent slices of moving slots without a long gap.
#[derive(Debug, Clone, Copy)]
struct Outflow {
    began: Instant,
    last: Instant,
}

impl Outflow {
    fn goes_on(&self, now: Instant) -> bool {
        now < self.last + OUTFLOW_GAP_MAX
    }
}

/// Slots with smaller slices are cheap to clean up, so they delay nothing.
const STREAMED_BYTES_MIN: usize = 64 << 10;
/// After this long without a slice, handoff is stalled or busy with other nodes, and cleanup proceeds.
const OUTFLOW_GAP_MAX: Duration = Duration::from_secs(5);
/// A longer handoff runs beside cleanup, because it may have been started to free disk space.
const CLEANUP_DELAY_MAX: Duration = Duration::from_secs(600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handoff_loses_its_priority_when_it_stalls_or_lasts_too_long() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let start = runtime.block_on(async { crate::env::Env::production().now() });
        let (pacing, at) = (Pacing::default(), |seconds| start + Duration::from_secs(seconds));
        pacing.note_sent(STREAMED_BYTES_MIN - 1, start);
        assert!(!pacing.has_priority(start));
        for second in 0..=600 {
            pacing.note_sent(STREAMED_BYTES_MIN, at(second));
            assert_eq!(pacing.has_priority(at(second)), second < 600);
        }
        pacing.note_sent(STREAMED_BYTES_MIN, at(700));
        assert!(pacing.has_priority(at(704)), "another handoff has begun");
        assert!(!pacing.has_priority(at(705)));
    }
}
