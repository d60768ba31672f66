//! The failed batches of one node's deliveries. Pure.
//!
//! A batch is retried with the same keys, so that a receiver can recognize the request. One that keeps failing is bisected,
//! which finds one bad key among 100 in 14 requests. Only keys are kept: each retry reads their current states, or it could
//! undo a newer state that another node has delivered meanwhile. Failures that seem to concern the whole target are
//! bisected too, since one change may be what crashes the receiver.

use super::DeliveryCause;
use bytes::Bytes;
use std::{
    collections::{BTreeSet, VecDeque},
    time::Instant,
};

/// A batch is halved after this many failures of an unknown cause.
const FAILURES_MAX: u32 = 3;

/// What has happened to a batch before its present attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BatchHistory {
    /// The failures that may be the fault of its changes.
    pub(super) failures: u32,
}

/// A batch that waits for its retry.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FailedBatch {
    pub(super) keys: Vec<Bytes>,
    pub(super) history: BatchHistory,
    due: Instant,
}

#[derive(Default)]
pub(super) struct FailedBatches {
    /// Halves come first, so that a bisection ends before the next one begins.
    queue: VecDeque<FailedBatch>,
    keys: BTreeSet<Bytes>,
}

impl FailedBatches {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
    }

    pub(super) fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.queue.iter().map(|batch| batch.due).min()
    }

    /// Records a failure. A batch that stays whole is due at `retry_at`, and halves are due `now`.
    pub(super) fn record(
        &mut self,
        mut keys: Vec<Bytes>,
        mut history: BatchHistory,
        cause: DeliveryCause,
        now: Instant,
        retry_at: Instant,
    ) {
        self.keys.extend(keys.iter().cloned());
        history.failures = match cause {
            DeliveryCause::Unavailable => history.failures,
            DeliveryCause::Rejected => FAILURES_MAX,
            DeliveryCause::TimedOut | DeliveryCause::Unknown => history.failures + 1,
        };
        if history.failures < FAILURES_MAX || keys.len() < 2 {
            self.queue.push_back(FailedBatch { keys, history, due: retry_at });
            return;
        }

        // A half that fails has the bad change, and is halved again at once.
        let history = BatchHistory { failures: FAILURES_MAX - 1 };
        let upper = keys.split_off(keys.len() / 2);
        for keys in [upper, keys] {
            self.queue.push_front(FailedBatch { keys, history, due: now });
        }
    }

    /// Removes the first batch that is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<FailedBatch> {
        let batch = self.queue.remove(self.queue.iter().position(|batch| batch.due <= now)?)?;
        for key in &batch.keys {
            self.keys.remove(key);
        }
        Some(batch)
    }
}
