//! The receipts in a register's annex: which calls have changed it (docs/internals/retries.md).
//!
//! A busy register drops receipts, so a missing one proves nothing by itself. But the list loses entries only at its front, and
//! has *time marks* among them. If it still has a mark, it has the receipt of every call that began after the mark's time.
//!
//! A mark has the shape of a receipt. Release 0.1.6 takes it for one and drops it in its turn, which keeps that rule true.

use super::annex::DETAIL_MASK;
use crate::env::ClockReading;

/// How long a call may go on retrying. The receipts of a deleted value last as long, in its tombstone.
const RETRY_WINDOW_S: u64 = 600;
/// Release 0.1.6 keeps this many entries, so a shorter list has lost no recent receipt.
const RECEIPTS_MIN: usize = 16;
/// Each write stores the whole list, so a busy register can't keep all receipts of the window.
const RECEIPTS_MAX: usize = 64;
const MARK_INTERVAL_S: u64 = 60;
/// The `call` of a time mark, whose `token` holds Unix seconds.
const MARK: u64 = 0;

/// The proof that a call has changed a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    pub(super) call: u64,
    /// The low bits of the write's token.
    pub(super) token: u64,
}

impl Receipt {
    /// Whether the call's write has this token.
    #[must_use]
    pub fn has_token(self, token: u64) -> bool {
        self.token == token & DETAIL_MASK
    }

    fn is_mark(self) -> bool {
        self.call == MARK
    }

    fn is_mark_before_window(self, time: ClockReading) -> bool {
        self.is_mark() && self.token + RETRY_WINDOW_S <= time.passed_ms / 1_000
    }
}

/// Receipts and time marks, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Receipts(pub(super) Vec<Receipt>);

impl Receipts {
    pub(super) fn of(&self, call: u64) -> Option<Receipt> {
        self.0.iter().copied().find(|entry| entry.call == call && !entry.is_mark())
    }

    /// Whether the list has the receipts of all calls that began within the retry window.
    pub(super) fn has_all_recent(&self, time: ClockReading) -> bool {
        self.0.len() < RECEIPTS_MIN || self.0.iter().any(|entry| entry.is_mark_before_window(time))
    }

    pub(super) fn add(&mut self, call: u64, token: u64, time: ClockReading) {
        let was_short = self.0.len() < RECEIPTS_MIN;
        self.0.push(Receipt { call, token: token & DETAIL_MASK });
        if self.0.len() < RECEIPTS_MIN {
            return;
        }
        if was_short {
            // Its length no longer shows that the list is complete.
            self.0.insert(0, Receipt { call: MARK, token: 0 });
        }
        self.trim(time);

        // The last mark lies in the future if a wrong clock has written it.
        let now_s = time.now_ms.div_ceil(1_000);
        let last_mark = self.0.iter().rfind(|entry| entry.is_mark());
        if last_mark.is_none_or(|mark| mark.token.abs_diff(now_s) >= MARK_INTERVAL_S) {
            self.0.push(Receipt { call: MARK, token: now_s });
        }
    }

    /// Drops the receipts that don't fit, and what a later mark shows to be older than the window.
    fn trim(&mut self, time: ClockReading) {
        let count = |entries: &[Receipt]| entries.iter().filter(|entry| !entry.is_mark()).count();
        let window_start = self.0.iter().rposition(|entry| entry.is_mark_before_window(time)).unwrap_or(0);
        let kept = count(&self.0[window_start..]).clamp(RECEIPTS_MIN, RECEIPTS_MAX);
        let mut surplus = count(&self.0).saturating_sub(kept);

        let mut index = 0;
        self.0.retain(|entry| {
            let is_dropped = surplus > 0 || entry.is_mark() && index < window_start;
            if is_dropped && !entry.is_mark() {
                surplus -= 1;
            }
            index += 1;
            !is_dropped
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_S: u64 = 1_800_000_000;

    fn at(seconds: u64) -> ClockReading {
        let now_ms = (START_S + seconds) * 1_000;
        ClockReading { now_ms, passed_ms: now_ms }
    }

    /// What happens to a register in one step of the model.
    #[derive(Debug, Clone, Copy)]
    enum Step {
        Writes(usize),
        /// Release 0.1.6 coordinates a write.
        EarlierRelease,
        /// A coordinator reads its clock, pauses for a whole window, and then commits.
        Paused,
        ClockAhead,
        Wait(u64),
    }

    const STEPS: [Step; 8] = [
        Step::Writes(1),
        Step::Writes(RECEIPTS_MIN - 2),
        Step::Writes(RECEIPTS_MAX - 1),
        Step::EarlierRelease,
        Step::Paused,
        Step::ClockAhead,
        Step::Wait(MARK_INTERVAL_S),
        Step::Wait(RETRY_WINDOW_S - 1),
    ];

    #[derive(Clone, Default)]
    struct Register {
        receipts: Receipts,
        now_s: u64,
        /// When each call began. Its id is its position, from 1.
        began_s: Vec<u64>,
    }

    impl Register {
        fn begin_call(&mut self) -> u64 {
            self.began_s.push(self.now_s);
            self.began_s.len() as u64
        }

        fn write(&mut self, time: ClockReading) {
            let call = self.begin_call();
            self.receipts.add(call, call, time);
        }

        fn take(&mut self, step: Step) {
            let now = at(self.now_s);
            match step {
                Step::Writes(count) => (0..count).for_each(|_| self.write(now)),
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

        fn has_all_recent(&self) -> bool {
            self.receipts.has_all_recent(at(self.now_s))
        }

        /// Checks every sequence of up to `depth` further steps.
        fn explore(&self, path: &mut Vec<Step>, depth: usize) {
            let is_recent = |(_, began_s): &(u64, &u64)| self.now_s < **began_s + RETRY_WINDOW_S;
            let mut recent = (1..).zip(&self.began_s).filter(is_recent);
            assert!(
                !self.has_all_recent() || recent.all(|(call, _)| self.receipts.of(call).is_some()),
                "{path:?}"
            );
            assert!(self.receipts.0.len() <= 2 * RECEIPTS_MAX + 1, "{path:?}");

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
    fn no_order_of_writes_releases_and_clocks_hides_the_loss_of_a_recent_receipt() {
        Register::default().explore(&mut Vec::new(), 5);
    }

    #[test]
    fn a_register_with_five_writes_a_minute_always_has_its_recent_receipts() {
        let mut register = Register::default();
        for _ in 0..1_000 {
            register.take(Step::Writes(1));
            register.take(Step::Wait(12));
            assert!(register.has_all_recent());
        }
    }

    #[test]
    fn a_busy_register_recovers_after_a_quiet_window_and_its_list_shrinks() {
        for writes in RECEIPTS_MAX + 2..3 * RECEIPTS_MAX {
            let mut register = Register::default();
            register.take(Step::Writes(writes));
            assert!(!register.has_all_recent());

            for _ in 0..3 {
                register.take(Step::Wait(RETRY_WINDOW_S));
                assert!(register.has_all_recent());
                register.take(Step::Writes(1));
            }
            assert_eq!(register.receipts.0.len(), RECEIPTS_MIN + 2);
        }
    }

    #[test]
    fn a_time_mark_has_this_shape_for_ever() {
        let mut register = Register::default();
        register.take(Step::Writes(16));

        let stored = Vec::from_iter(register.receipts.0.iter().map(|entry| (entry.call, entry.token)));
        let receipts = (1..=16).map(|call| (call, call));
        assert_eq!(stored, Vec::from_iter([(0, 0)].into_iter().chain(receipts).chain([(0, START_S)])));
    }
}
