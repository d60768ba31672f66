//! Totals of what the nodes' processes ask of their runtime. The test's own tasks do not count.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// What all nodes have done since the simulation began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Activity {
    /// Polls of tasks.
    pub polls: u64,
    /// Spawned tasks, threads and blocking jobs.
    pub spawns: u64,
    /// Sleeps and timeouts that were created through `Env`.
    pub timers: u64,
    /// Reads of any clock through `Env`.
    pub clock_reads: u64,
    /// TLS handshakes that were begun. Each end counts one.
    pub handshakes: u64,
}

#[derive(Default)]
pub(super) struct ActivityCounters {
    pub(super) polls: Counter,
    pub(super) spawns: Counter,
    pub(super) timers: Counter,
    pub(super) clock_reads: Counter,
    pub(super) handshakes: Arc<Counter>,
}

impl ActivityCounters {
    pub(super) fn read(&self) -> Activity {
        Activity {
            polls: self.polls.read(),
            spawns: self.spawns.read(),
            timers: self.timers.read(),
            clock_reads: self.clock_reads.read(),
            handshakes: self.handshakes.read(),
        }
    }
}

#[derive(Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn read(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
