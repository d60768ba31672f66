//! The processors of a machine. Computing takes no virtual time until [`Control::limit_cpu`](super::Control::limit_cpu) sets a
//! limit. From then on work keeps the machine busy, and its runnable tasks wait in line.
//!
//! The costs are those of a release build on one core, rounded up.

use super::{clock::Nanos, executor::TaskId};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// One poll of a task.
pub(super) const POLL_NANOS: Nanos = 10_000;
/// One end of a TLS handshake, with its certificates and hellos.
pub(super) const HANDSHAKE_NANOS: Nanos = 1_000_000;
/// Sending or receiving a datagram.
const DATAGRAM_NANOS: Nanos = 10_000;
const BYTE_NANOS: Nanos = 2;

/// Returns the cost of sending or receiving a datagram.
pub(super) fn datagram_nanos(bytes: usize) -> Nanos {
    DATAGRAM_NANOS + BYTE_NANOS * bytes as u64
}

#[derive(Default)]
pub(super) struct Cpu {
    /// In millionths of a core, or 0 for no limit.
    speed: AtomicU64,
    /// The time that the work of the current poll takes.
    owed: AtomicU64,
    busy_until: AtomicU64,
    run_queue: Mutex<VecDeque<TaskId>>,
}

/// When a runnable task gets the CPU.
pub(super) enum CpuTurn {
    Now,
    /// It is the first in line, and the caller must serve the line at this time.
    At(Nanos),
    Later,
}

impl Cpu {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
    pub(super) fn limit(&self, cores: Option<f64>) {
        self.speed.store(cores.map_or(0, |cores| ((cores * 1e6) as u64).max(1)), Relaxed);
    }

    /// Charges the current poll for work that takes one core `cost`.
    pub(super) fn charge(&self, cost: Nanos) {
        if let Some(time) = (cost * 1_000_000).checked_div(self.speed.load(Relaxed)) {
            self.owed.fetch_add(time, Relaxed);
        }
    }

    /// Ends a poll: the machine is busy for as long as its work takes.
    pub(super) fn finish_poll(&self, now: Nanos) {
        self.charge(POLL_NANOS);
        self.busy_until.store(now + self.owed.swap(0, Relaxed), Relaxed);
    }

    /// Puts a task in line, unless the CPU is free.
    pub(super) fn request(&self, task: TaskId, now: Nanos) -> CpuTurn {
        let busy_until = self.busy_until.load(Relaxed);
        let mut queue = self.run_queue.lock();
        if queue.is_empty() && busy_until <= now {
            return CpuTurn::Now;
        }

        queue.push_back(task);
        if queue.len() == 1 { CpuTurn::At(busy_until) } else { CpuTurn::Later }
    }

    /// Takes the first task out of the line.
    pub(super) fn next_task(&self) -> Option<TaskId> {
        self.run_queue.lock().pop_front()
    }

    /// Returns when the line must be served again, if a task is waiting.
    pub(super) fn next_turn(&self) -> Option<Nanos> {
        (!self.run_queue.lock().is_empty()).then(|| self.busy_until.load(Relaxed))
    }
}
