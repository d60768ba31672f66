//! Counts a large row against its reader's bandwidth limit before it is read.
//!
//! A request is otherwise charged only when it ends, so a burst of small requests could move any number of large values.

use crate::{Guard, gateway::LimitError};
use parking_lot::Mutex;
use rondel_access::Principal;
use rondel_core::request::RowGate;

/// The gate of one operation, whose user has a bandwidth limit.
pub(super) struct BandwidthGate {
    guard: Guard,
    who: Principal,
    /// In bytes per second.
    limit: u64,
    state: Mutex<GateState>,
}

enum GateState {
    Unused,
    /// Holds the bytes that were counted in advance, and that no later charge has used up.
    Passed(u64),
    Refused(LimitError),
}

impl BandwidthGate {
    pub(super) fn new(guard: &Guard, who: &Principal, limit: u64) -> Self {
        Self { guard: guard.clone(), who: who.clone(), limit, state: Mutex::new(GateState::Unused) }
    }

    /// Returns the part of `bytes` that has not been counted in advance.
    pub(super) fn unpaid(&self, bytes: u64) -> u64 {
        let GateState::Passed(prepaid) = &mut *self.state.lock() else { return bytes };
        let covered = bytes.min(*prepaid);
        *prepaid -= covered;
        bytes - covered
    }

    pub(super) fn take_refusal(&self) -> Option<LimitError> {
        let mut state = self.state.lock();
        match std::mem::replace(&mut *state, GateState::Unused) {
            GateState::Refused(refusal) => Some(refusal),
            other => {
                *state = other;
                None
            }
        }
    }
}

impl RowGate for BandwidthGate {
    fn admit(&self, row_bytes: usize) -> bool {
        let mut state = self.state.lock();
        // An operation's own first row must not make it fail halfway.
        if matches!(*state, GateState::Passed(_)) {
            return true;
        }

        let quotas = self.guard.quotas();
        if let Err(exceeded) = quotas.check_bandwidth(&self.who, self.limit) {
            self.guard.metrics().rate_limited.increment(1);
            *state = GateState::Refused(LimitError(exceeded));
            return false;
        }
        quotas.count(self.who.user(), self.limit, row_bytes as u64);
        *state = GateState::Passed(row_bytes as u64);
        true
    }
}
