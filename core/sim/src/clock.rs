//! The virtual clock. It stands still while any task is runnable, and then jumps to the next event.
//!
//! Future events are kept in one timeline, ordered by time and then by insertion. Times are nanoseconds from one real
//! instant, because an `Instant` cannot be constructed from a number.

use super::{cpu::Cpu, net::Packet};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

/// Nanoseconds since the simulation began.
pub(super) type Nanos = u64;

/// A place in the timeline: the time, and a number that makes it unique.
type Slot = (Nanos, u64);

/// A scheduled event.
pub(super) enum Due {
    Wake(Waker),
    Deliver(Packet),
    /// The next task that waits for this CPU may run.
    Run(Arc<Cpu>),
}

/// The virtual clock and its scheduled events.
pub(super) struct Clock {
    base: Instant,
    now: AtomicU64,
    timeline: Mutex<Timeline>,
}

#[derive(Default)]
struct Timeline {
    due: BTreeMap<Slot, Due>,
    count: u64,
}

impl Clock {
    #[expect(
        clippy::disallowed_methods,
        reason = "the one real instant of a simulation, which all others count from"
    )]
    pub(super) fn new() -> Self {
        Self { base: Instant::now(), now: AtomicU64::new(0), timeline: Mutex::default() }
    }

    pub(super) fn nanos(&self) -> Nanos {
        self.now.load(Ordering::Relaxed)
    }

    pub(super) fn now(&self) -> Instant {
        self.base + Duration::from_nanos(self.nanos())
    }

    /// Converts an instant to virtual time. Instants before the start become 0.
    pub(super) fn nanos_of(&self, at: Instant) -> Nanos {
        nanos(at.saturating_duration_since(self.base))
    }

    /// Schedules an event.
    pub(super) fn schedule(&self, at: Nanos, due: Due) -> Slot {
        let mut timeline = self.timeline.lock();
        timeline.count += 1;
        let slot = (at.max(self.nanos()), timeline.count);
        timeline.due.insert(slot, due);
        slot
    }

    fn unschedule(&self, slot: Slot) -> Option<Due> {
        self.timeline.lock().due.remove(&slot)
    }

    /// When the next thing is due.
    pub(super) fn next(&self) -> Option<Nanos> {
        self.timeline.lock().due.first_key_value().map(|(slot, _)| slot.0)
    }

    /// Advances to `at`, and moves the events that are due into `out`.
    pub(super) fn advance(&self, at: Nanos, out: &mut Vec<Due>) {
        self.now.store(at, Ordering::Relaxed);
        let mut timeline = self.timeline.lock();
        while let Some(entry) = timeline.due.first_entry()
            && entry.key().0 <= at
        {
            out.push(entry.remove());
        }
    }

    /// Removes all events. The caller drops them outside the lock, since dropping a waker can run arbitrary code.
    pub(super) fn clear(&self) -> Vec<Due> {
        std::mem::take(&mut self.timeline.lock().due).into_values().collect()
    }
}

/// Converts a duration to nanoseconds, saturating at 584 years.
pub(super) fn nanos(duration: Duration) -> Nanos {
    Nanos::try_from(duration.as_nanos()).unwrap_or(Nanos::MAX)
}

/// A timer future.
pub(super) struct Sleep {
    clock: Arc<Clock>,
    at: Nanos,
    slot: Option<Slot>,
}

impl Sleep {
    pub(super) fn until(clock: Arc<Clock>, at: Nanos) -> Self {
        Self { clock, at, slot: None }
    }

    /// Changes the deadline.
    pub(super) fn reset(&mut self, at: Instant) {
        self.cancel();
        self.at = self.clock.nanos_of(at);
    }

    fn cancel(&mut self) {
        if let Some(slot) = self.slot.take() {
            drop(self.clock.unschedule(slot));
        }
    }

    /// Registers `waker`. The previous waker is dropped outside the lock.
    fn wait(&mut self, waker: &Waker) {
        if let Some(slot) = self.slot {
            let mut timeline = self.clock.timeline.lock();
            if let Some(Due::Wake(known)) = timeline.due.get_mut(&slot) {
                let replaced = (!known.will_wake(waker)).then(|| std::mem::replace(known, waker.clone()));
                drop(timeline);
                drop(replaced);
                return;
            }
        }
        self.slot = Some(self.clock.schedule(self.at, Due::Wake(waker.clone())));
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.clock.nanos() >= self.at {
            self.cancel();
            return Poll::Ready(());
        }
        self.wait(cx.waker());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl fmt::Debug for Sleep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Sleep").field("at", &self.at).finish_non_exhaustive()
    }
}
