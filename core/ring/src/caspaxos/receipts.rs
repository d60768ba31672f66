//! The receipts in a register's annex: which calls have changed it.
//!
//! The retry of a call that has a receipt changes nothing. But a busy register drops receipts, so a missing one proves
//! nothing by itself, and a retried increment could count twice. Two things can show that a recent call has none:
//!
//! * The list loses entries only at its front, and has *time marks* among them. If it still has a mark, it has the receipt of
//!   every call that began after the mark's time.
//! * Otherwise the list names its *keeper*: the process that has dropped all its receipts since some time, and remembers them.
//!
//! Both have the shape of receipts. Release 0.1.6 drops them in their turn, and the keeper first, which keeps these rules true.

use super::{annex::DETAIL_MASK, dropped_receipts::DroppedReceipts};
use crate::env::ClockReading;

/// How long a call may go on retrying. The receipts of a deleted value last as long, in its tombstone.
pub(super) const RETRY_WINDOW_S: u64 = 600;
/// Release 0.1.6 keeps this many entries, so a shorter list has lost no recent receipt.
const RECEIPTS_MIN: usize = 16;
/// Each write stores the whole list, so a busy register can't keep all receipts of the window.
const RECEIPTS_MAX: usize = 64;
const MARK_INTERVAL_S: u64 = 60;

/// The `call` of a time mark, whose `token` holds Unix seconds.
const MARK: u64 = 0;
/// The `call` of each of the keeper's two entries.
const KEEPER_PROCESS: u64 = 1;
const KEEPER_SINCE: u64 = 2;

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
        self.is_mark() && is_before_window(self.token, time)
    }
}

fn is_before_window(time_s: u64, time: ClockReading) -> bool {
    time_s + RETRY_WINDOW_S <= time.passed_ms / 1_000
}

/// The keeper's entries, if any, and then receipts and time marks, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Receipts(pub(super) Vec<Receipt>);

impl Receipts {
    pub(super) fn of(&self, call: u64) -> Option<Receipt> {
        self.0.iter().copied().find(|entry| entry.call == call && call > KEEPER_SINCE)
    }

    /// Whether the list may have had a receipt of this call, which it lacks. Only a retry is suspected without evidence.
    pub(super) fn may_have_lost(
        &self,
        call: u64,
        is_retry: bool,
        time: ClockReading,
        dropped: &DroppedReceipts,
    ) -> bool {
        if self.of(call).is_some() || self.has_all_recent(time) {
            return false;
        }

        let known_since_s =
            self.kept_since_s(dropped).map(|since_s| since_s.max(dropped.forgotten_until_s()));
        let knows_all_recent = known_since_s.is_some_and(|since_s| is_before_window(since_s, time));
        dropped.contains(call) || is_retry && !knows_all_recent
    }

    /// Adds a receipt, and moves recent ones that no longer fit to `dropped`.
    pub(super) fn add(&mut self, call: u64, token: u64, time: ClockReading, dropped: &mut DroppedReceipts) {
        let now_s = time.now_ms.div_ceil(1_000);
        // A time lies in the future if a wrong clock has written it.
        let kept_since_s = match self.kept_since_s(dropped) {
            _ if self.has_all_recent(time) => 0,
            Some(since_s) => since_s.min(now_s),
            None => now_s,
        };
        self.0.retain(|entry| !matches!(entry.call, KEEPER_PROCESS | KEEPER_SINCE));

        let was_short = self.0.len() < RECEIPTS_MIN;
        self.0.push(Receipt { call, token: token & DETAIL_MASK });
        if self.0.len() < RECEIPTS_MIN {
            return;
        }
        if was_short {
            // Its length no longer shows that the list is complete.
            self.0.insert(0, Receipt { call: MARK, token: 0 });
        }
        let trimmed = self.trim(time);

        let last_mark = self.0.iter().rfind(|entry| entry.is_mark());
        if last_mark.is_none_or(|mark| mark.token.abs_diff(now_s) >= MARK_INTERVAL_S) {
            self.0.push(Receipt { call: MARK, token: now_s });
        }

        if !self.has_all_recent(time) {
            for call in trimmed {
                dropped.insert(call, now_s);
            }
            let process = Receipt { call: KEEPER_PROCESS, token: dropped.process & DETAIL_MASK };
            self.0.splice(..0, [process, Receipt { call: KEEPER_SINCE, token: kept_since_s }]);
        }
    }

    /// Whether the list has the receipts of all calls that began within the retry window.
    fn has_all_recent(&self, time: ClockReading) -> bool {
        self.0.len() < RECEIPTS_MIN || self.0.iter().any(|entry| entry.is_mark_before_window(time))
    }

    /// Returns since when the process of `dropped` is the keeper, if it is.
    fn kept_since_s(&self, dropped: &DroppedReceipts) -> Option<u64> {
        let [process, since, ..] = self.0[..] else { return None };
        let is_keeper = process.call == KEEPER_PROCESS && process.has_token(dropped.process);
        is_keeper.then_some(since.token)
    }

    /// Drops the receipts that don't fit, and what a later mark shows to be older than the window. Returns their calls.
    fn trim(&mut self, time: ClockReading) -> Vec<u64> {
        let count = |entries: &[Receipt]| entries.iter().filter(|entry| !entry.is_mark()).count();
        let window_start = self.0.iter().rposition(|entry| entry.is_mark_before_window(time)).unwrap_or(0);
        let kept = count(&self.0[window_start..]).clamp(RECEIPTS_MIN, RECEIPTS_MAX);
        let surplus = count(&self.0).saturating_sub(kept);

        let mut trimmed = Vec::new();
        let mut index = 0;
        self.0.retain(|entry| {
            let is_dropped = trimmed.len() < surplus || entry.is_mark() && index < window_start;
            if is_dropped && !entry.is_mark() {
                trimmed.push(entry.call);
            }
            index += 1;
            !is_dropped
        });
        trimmed
    }
}

#[cfg(test)]
mod tests;
