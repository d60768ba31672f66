//! A model of one register, under coordinators that change, pause, forget, and have wrong clocks.

use super::*;

const START_S: u64 = 1_800_000_000;
const FIRST_CALL: u64 = 100;
/// A call that has never reached the register.
const STRANGER: u64 = 99;

fn at(seconds: u64) -> ClockReading {
    let now_ms = (START_S + seconds) * 1_000;
    ClockReading { now_ms, passed_ms: now_ms }
}

/// What happens to the register in one step.
#[derive(Debug, Clone, Copy)]
enum Step {
    Writes(usize),
    /// Another process coordinates a write.
    OtherProcess,
    /// Release 0.1.6 coordinates a write.
    EarlierRelease,
    /// The coordinator reads its clock, pauses for a whole window, and then commits.
    Paused,
    ClockAhead,
    Wait(u64),
}

const STEPS: [Step; 9] = [
    Step::Writes(1),
    Step::Writes(RECEIPTS_MIN - 2),
    Step::Writes(RECEIPTS_MAX),
    Step::OtherProcess,
    Step::EarlierRelease,
    Step::Paused,
    Step::ClockAhead,
    Step::Wait(MARK_INTERVAL_S),
    Step::Wait(RETRY_WINDOW_S - 1),
];

#[derive(Clone)]
struct Register {
    receipts: Receipts,
    /// The memory of the usual coordinator.
    dropped: DroppedReceipts,
    now_s: u64,
    /// When each call began.
    began_s: Vec<u64>,
}

impl Register {
    fn new() -> Self {
        Self {
            receipts: Receipts::default(),
            dropped: DroppedReceipts::new(7),
            now_s: 0,
            began_s: Vec::new(),
        }
    }

    fn begin_call(&mut self) -> u64 {
        let call = FIRST_CALL + self.began_s.len() as u64;
        self.began_s.push(self.now_s);
        call
    }

    fn write(&mut self, time: ClockReading) {
        let call = self.begin_call();
        self.receipts.add(call, call, time, &mut self.dropped);
    }

    fn take(&mut self, step: Step) {
        let now = at(self.now_s);
        match step {
            Step::Writes(count) => (0..count).for_each(|_| self.write(now)),
            Step::OtherProcess => {
                let call = self.begin_call();
                self.receipts.add(call, call, now, &mut DroppedReceipts::new(8));
            }
            Step::EarlierRelease => {
                let call = self.begin_call();
                let entries = &mut self.receipts.0;
                entries.push(Receipt { call, token: call });
                entries.drain(..entries.len().saturating_sub(16));
            }
            Step::Paused => {
                self.write(now);
                self.now_s += RETRY_WINDOW_S;
            }
            Step::ClockAhead => self.write(ClockReading { now_ms: now.now_ms + 86_400_000, ..now }),
            Step::Wait(seconds) => self.now_s += seconds,
        }
    }

    /// Whether a retry of the call would run.
    fn admits(&self, call: u64) -> bool {
        self.receipts.of(call).is_none()
            && !self.receipts.may_have_lost(call, true, at(self.now_s), &self.dropped)
    }

    /// Checks every sequence of up to `depth` further steps.
    fn explore(&self, path: &mut Vec<Step>, depth: usize) {
        let is_recent = |(_, began_s): &(u64, &u64)| self.now_s < **began_s + RETRY_WINDOW_S;
        let mut recent = (FIRST_CALL..).zip(&self.began_s).filter(is_recent);
        assert!(recent.all(|(call, _)| !self.admits(call)), "{path:?}");
        assert!(self.receipts.0.len() <= 2 * RECEIPTS_MAX + 3, "{path:?}");

        for step in STEPS.into_iter().filter(|_| depth > 0) {
            let mut next = self.clone();
            next.take(step);
            path.push(step);
            next.explore(path, depth - 1);
            path.pop();
        }
    }
}

#[test]
fn no_order_of_writes_coordinators_and_clocks_lets_a_recent_call_run_again() {
    let mut register = Register::new();
    register.dropped.generation_calls_max = RECEIPTS_MIN + 4;
    register.explore(&mut Vec::new(), 5);

    register.take(Step::Writes(RECEIPTS_MAX + 1));
    register.explore(&mut vec![Step::Writes(RECEIPTS_MAX + 1)], 4);
}

#[test]
fn any_coordinator_admits_retries_on_a_register_with_five_writes_a_minute() {
    let mut register = Register::new();
    for _ in 0..1_000 {
        register.take(Step::OtherProcess);
        register.take(Step::Wait(12));
        assert!(register.admits(STRANGER));
    }
}

#[test]
fn the_keeper_admits_retries_on_a_busy_register_except_for_a_window_after_another_has_written() {
    let mut register = Register::new();
    let run = |register: &mut Register, seconds: u64, is_admitted: bool| {
        for _ in 0..seconds {
            register.take(Step::Writes(1));
            assert_eq!(register.admits(STRANGER), is_admitted, "after {} s", register.now_s);
            register.take(Step::Wait(1));
        }
    };

    run(&mut register, 4 * RETRY_WINDOW_S, true);
    register.take(Step::OtherProcess);
    run(&mut register, RETRY_WINDOW_S, false);
    run(&mut register, RETRY_WINDOW_S, true);
}

#[test]
fn the_keeper_also_recognizes_a_retry_without_a_number() {
    let mut register = Register::new();
    register.take(Step::Writes(2 * RECEIPTS_MAX));

    let is_suspected = |call| register.receipts.may_have_lost(call, false, at(0), &register.dropped);
    assert!(is_suspected(FIRST_CALL) && !is_suspected(STRANGER));
}

#[test]
fn a_busy_register_needs_no_keeper_after_a_quiet_window_and_its_list_shrinks() {
    for writes in RECEIPTS_MAX + 2..3 * RECEIPTS_MAX {
        let mut register = Register::new();
        register.take(Step::Writes(writes));
        assert!(!register.receipts.has_all_recent(at(register.now_s)));

        for _ in 0..3 {
            register.take(Step::Wait(RETRY_WINDOW_S));
            assert!(register.receipts.has_all_recent(at(register.now_s)));
            register.take(Step::Writes(1));
        }
        assert_eq!(register.receipts.0.len(), RECEIPTS_MIN + 2);
    }
}

#[test]
fn marks_and_the_keeper_have_this_shape_for_ever() {
    let stored = |register: &Register| -> Vec<_> {
        register.receipts.0.iter().map(|entry| (entry.call, entry.token)).collect()
    };
    let mut register = Register::new();

    register.take(Step::Writes(16));
    let receipts = (100..116).map(|call| (call, call));
    assert_eq!(stored(&register), Vec::from_iter([(0, 0)].into_iter().chain(receipts).chain([(0, START_S)])));

    register.take(Step::Writes(48));
    register.take(Step::Writes(1));
    assert_eq!(stored(&register)[..3], [(1, 7), (2, 0), (101, 101)]);
    register.take(Step::OtherProcess);
    assert_eq!(stored(&register)[..3], [(1, 8), (2, START_S), (102, 102)]);
}
