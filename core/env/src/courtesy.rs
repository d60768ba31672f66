//! Adaptive yielding: a thread yields the CPU to collect larger batches, and stops while that costs too much.

use super::{Env, give_way};
use std::time::{Duration, Instant};

/// Number of yields between evaluations.
const TURNS: u32 = 16;
/// Time budget of any yield: longer than a system call, but too short to notice.
const TURN_MAX: Duration = Duration::from_micros(100);
/// Additional budget for each work item that arrives during a yield. Next to two CPU-bound processes, an item arrives
/// every 300 µs, and yielding raises the median put latency from 1.1 to 6.7 ms.
const EACH_MAX: Duration = Duration::from_micros(150);
/// How long yielding is suspended after it exceeded its budget.
const PAUSE: Duration = Duration::from_secs(10);

/// The yield policy of a thread that is about to do work with a fixed cost, such as a sync or a batch.
///
/// Yielding lets runnable threads add to the batch without waking this thread for each item, and is nearly free on an
/// idle machine. A CPU-bound process, however, uses its whole time slice of several milliseconds on every yield. The
/// policy then suspends yielding for a while.
#[derive(Debug, Default)]
pub struct Courtesy {
    turns: u32,
    took: Duration,
    brought: u32,
    resumes: Option<Instant>,
}

impl Courtesy {
    /// Yields the CPU, unless yielding is suspended. `waiting` returns the number of queued work items.
    pub fn give_way(&mut self, env: &Env, waiting: impl Fn() -> usize) {
        let began = env.now();
        if self.resumes.is_none_or(|resumes| resumes <= began) {
            let before = waiting();
            give_way();
            let (ended, brought) = (env.now(), waiting().saturating_sub(before));
            self.gave(ended - began, u32::try_from(brought).unwrap_or(u32::MAX), ended);
        }
    }

    fn gave(&mut self, took: Duration, brought: u32, now: Instant) {
        self.turns += 1;
        self.took += took;
        self.brought = self.brought.saturating_add(brought);
        if self.turns == TURNS {
            let is_worth_it = self.took <= TURN_MAX * self.turns + EACH_MAX * self.brought;
            *self = Self { resumes: (!is_worth_it).then(|| now + PAUSE), ..Self::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Instant {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async { Env::production().now() })
    }

    /// Whether `turns` such yields suspend yielding.
    fn pauses(courtesy: &mut Courtesy, turns: u32, took: Duration, brought: u32) -> bool {
        let at = now();
        (0..turns).any(|_| {
            courtesy.gave(took, brought, at);
            courtesy.resumes == Some(at + PAUSE)
        })
    }

    #[test]
    fn who_takes_little_or_brings_enough_is_always_let_by() {
        assert!(!pauses(&mut Courtesy::default(), 10 * TURNS, TURN_MAX, 0));
        assert!(!pauses(&mut Courtesy::default(), 10 * TURNS, TURN_MAX + EACH_MAX * 10, 10));
        let mut courtesy = Courtesy::default();
        assert!(!pauses(&mut courtesy, TURNS - 1, TURN_MAX / 2, 0));
        assert!(!pauses(&mut courtesy, 1, TURN_MAX * 8, 0), "a rare long turn changes nothing");
    }

    #[test]
    fn who_takes_long_and_brings_little_is_let_by_a_few_times_and_then_not_for_a_while() {
        let (slice, mut courtesy) = (Duration::from_micros(1400), Courtesy::default());
        assert!(!pauses(&mut courtesy, TURNS - 1, slice, 1));
        assert!(pauses(&mut courtesy, 1, slice, 1));
        courtesy.resumes = None;
        assert!(!pauses(&mut courtesy, TURNS - 1, slice, 1), "what was before the pause is forgotten");
    }
}
