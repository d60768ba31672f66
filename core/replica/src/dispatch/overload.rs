//! The node's budgets and load shedders.

use super::{Shared, SizeClass};
use crate::{
    env::{BudgetLimits, Priority, RetryBudget},
    overload::{LoadShedder, PeerBacklogs},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Instant,
};

pub struct OverloadState {
    pub write_hedges: RetryBudget,
    pub read_hedges: RetryBudget,
    pub read_repairs: RetryBudget,
    pub hint_discovery: RetryBudget,
    pub(crate) backlogs: Arc<PeerBacklogs>,
    /// Small and large writes use different connections, so either may be overloaded alone.
    small_writes: LoadShedder,
    large_writes: LoadShedder,
    /// Reads of keys that this node owns fetch no item, and would hide the queue of the others.
    local_reads: LoadShedder,
    remote_reads: LoadShedder,
    /// The smoothed size of the items that this node fetches. A read's own size is known only afterwards.
    fetched_bytes: AtomicU32,
}

impl Default for OverloadState {
    fn default() -> Self {
        Self {
            write_hedges: RetryBudget::new(BudgetLimits::WRITE_HEDGES),
            read_hedges: RetryBudget::new(BudgetLimits::READ_HEDGES),
            read_repairs: RetryBudget::new(BudgetLimits::READ_REPAIRS),
            hint_discovery: RetryBudget::new(BudgetLimits::HINT_DISCOVERY),
            backlogs: Arc::default(),
            small_writes: LoadShedder::default(),
            large_writes: LoadShedder::default(),
            local_reads: LoadShedder::default(),
            remote_reads: LoadShedder::default(),
            fetched_bytes: AtomicU32::new(0),
        }
    }
}

impl OverloadState {
    pub(crate) fn writes(&self, class: SizeClass) -> &LoadShedder {
        match class {
            SizeClass::Small => &self.small_writes,
            SizeClass::Large => &self.large_writes,
        }
    }

    /// Returns the shedder of a read, and the bytes that it will probably fetch.
    pub(crate) fn reads(&self, is_owner: bool) -> (&LoadShedder, usize) {
        match is_owner {
            true => (&self.local_reads, 0),
            false => (&self.remote_reads, self.fetched_bytes.load(Relaxed) as usize),
        }
    }

    pub(crate) fn note_fetched(&self, bytes: usize) {
        let mean = self.fetched_bytes.load(Relaxed);
        self.fetched_bytes.store(mean - mean / 16 + u32::try_from(bytes).unwrap_or(u32::MAX) / 16, Relaxed);
    }

    pub fn tick(&self, now: Instant) {
        self.shedders().into_iter().for_each(|shedder| shedder.tick(now));
    }

    /// Returns whether reads or writes have started on this node lately.
    pub fn has_recent_requests(&self) -> bool {
        self.shedders().into_iter().any(LoadShedder::has_recent_requests)
    }

    /// Returns whether this node has lately refused a request as overloaded.
    pub(crate) fn has_refused(&self) -> bool {
        self.shedders().into_iter().any(LoadShedder::has_refused)
    }

    fn shedders(&self) -> [&LoadShedder; 4] {
        [&self.small_writes, &self.large_writes, &self.local_reads, &self.remote_reads]
    }
}

impl Shared {
    /// Pays for extra work from one of this node's budgets. Returns false if the caller must not do it.
    pub(crate) fn affords(&self, budget: &RetryBudget, weight: u32, priority: Priority) -> bool {
        budget.spend(weight, priority, self.env.now(), self.env.lag().slowdown())
    }
}
