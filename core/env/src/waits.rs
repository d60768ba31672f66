//! A lane's recent long waits, from which slow requests are explained after they have ended.
//!
//! Waits are timed per batch and not per request, and replies carry no timings. So a fast request pays almost nothing.

use crate::Env;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

/// What a batch waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WaitKind {
    /// Its lane, including the time for which the batch runs.
    Queue,
    DiskSync,
    DiskRead,
}

/// The waits of one lane.
pub struct Waits {
    env: Env,
    spans: Mutex<Spans>,
}

#[derive(Default)]
struct Spans {
    /// One for each batch or load in flight. A hung disk shows only here.
    open: VecDeque<(WaitKind, Instant)>,
    ended: VecDeque<(WaitKind, Range<Instant>)>,
}

/// A wait, which ends on drop.
pub struct Wait {
    waits: Arc<Waits>,
    kind: WaitKind,
    began: Instant,
}

impl Waits {
    pub fn new(env: &Env) -> Arc<Self> {
        Arc::new(Self { env: env.clone(), spans: Mutex::default() })
    }

    pub fn begin(self: &Arc<Self>, kind: WaitKind) -> Wait {
        self.since(kind, self.env.now())
    }

    pub fn since(self: &Arc<Self>, kind: WaitKind, began: Instant) -> Wait {
        self.spans.lock().open.push_back((kind, began));
        Wait { waits: self.clone(), kind, began }
    }

    /// Returns the longest part of `period` that one wait of this kind has covered.
    pub fn longest(&self, kind: WaitKind, period: &Range<Instant>) -> Duration {
        let spans = self.spans.lock();
        let open = spans.open.iter().map(|(kind, began)| (*kind, *began..period.end));
        open.chain(spans.ended.iter().cloned())
            .filter(|(other, _)| *other == kind)
            .map(|(_, span)| span.end.min(period.end).saturating_duration_since(span.start.max(period.start)))
            .max()
            .unwrap_or_default()
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        let now = self.waits.env.now();
        let mut spans = self.waits.spans.lock();
        if let Some(index) = spans.open.iter().position(|open| *open == (self.kind, self.began)) {
            spans.open.remove(index);
        }

        if now >= self.began + WAIT_MIN {
            spans.ended.truncate(ENDED_MAX - 1);
            spans.ended.push_front((self.kind, self.began..now));
        }
    }
}

/// Shorter waits are normal, and would displace the long ones.
const WAIT_MIN: Duration = Duration::from_millis(5);
/// A wait must stay known until the request that it has delayed has ended.
const ENDED_MAX: usize = 1_024;
