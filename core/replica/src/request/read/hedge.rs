//! Hedged reads: asks a further replica when one is late, while the hedge budget lasts.

use super::{Reading, ReplicaRequest};
use crate::{env::Priority, request::loss::LOOK_EVERY};
use std::{
    mem,
    time::{Duration, Instant},
};

/// How often a read probes a replica whose hedge delay is longer. That delay may stem from slowness that has long ended.
pub(super) const PROBE_EVERY: Duration = Duration::from_millis(100);

impl Reading {
    /// Returns when a replica is next due for a hedge or a probe.
    pub(super) fn next_hedge(&self) -> Option<Instant> {
        let slow = self.asked.iter().filter(|asked| asked.is_awaited() && !asked.hedged);
        slow.map(|asked| self.hedge_time(asked).min(asked.probe_at.max(asked.at + PROBE_EVERY))).min()
    }

    fn hedge_time(&self, asked: &ReplicaRequest) -> Instant {
        asked.at + self.shared.read_score(asked.node, self.spec.service).hedge_delay()
    }

    /// Sends a hedged request for each replica that has exceeded its hedge delay, or is silent.
    pub(super) fn hedge_late(&mut self) {
        let now = self.shared.env.now();
        for index in 0..self.asked.len() {
            let asked = &self.asked[index];
            if !asked.is_awaited() || asked.hedged {
                continue;
            }

            let is_overdue = now >= asked.at + PROBE_EVERY;
            let is_silent = is_overdue && self.shared.is_silent(asked.node, now);
            if !is_silent && now < self.hedge_time(asked) {
                if is_overdue {
                    let silent_at = self.shared.probe_unless_fresh(asked.node, self.spec.service);
                    self.asked[index].probe_at = silent_at.max(now + PROBE_EVERY);
                }
                continue;
            }
            if !self.shared.affords(&self.shared.overload.read_hedges, 1, Priority::High) {
                self.asked[index].at = now + LOOK_EVERY;
                continue;
            }

            self.asked[index].hedged = true;
            let rank = Self::rank(&self.shared, &self.reach, self.spec.service);
            let Some(ask) = self.tally.choose_one(rank) else {
                self.shared.overload.read_hedges.refund(1);
                continue;
            };
            let hedge = self.asked.len();
            self.ask(ask);
            self.asked[hedge].is_refundable = true;
        }
    }

    /// Records a response. A hedge that is answered in time shows that only the other replica is slow.
    pub(super) fn note_response(&mut self, index: usize, is_success: bool) {
        let is_refundable = mem::take(&mut self.asked[index].is_refundable);
        if is_refundable && is_success && self.shared.env.now() < self.hedge_time(&self.asked[index]) {
            self.shared.overload.read_hedges.refund(1);
        }
    }
}
