//! How many items a query reads at once. What it reads beyond its page costs memory and its user's rate limit, in vain.

use crate::REQUESTS_AT_ONCE;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

const SLOTS: u8 = 251;

/// The size of the largest item in each table's latest reads. Tables with the same hash share one.
pub(crate) struct ItemSizes([AtomicUsize; SLOTS as usize]);

impl Default for ItemSizes {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicUsize::new(0)))
    }
}

impl ItemSizes {
    /// Returns the number of items that probably fill `bytes`.
    pub(crate) fn reads_for(&self, table: u64, bytes: usize) -> usize {
        bytes.div_ceil(self.slot(table).load(Relaxed).max(1)).clamp(1, REQUESTS_AT_ONCE)
    }

    pub(crate) fn observe(&self, table: u64, largest: usize) {
        self.slot(table).store(largest, Relaxed);
    }

    fn slot(&self, table: u64) -> &AtomicUsize {
        &self.0[usize::try_from(table % u64::from(SLOTS)).unwrap_or_default()]
    }
}
