//! Expiry accounting: the latest count of the expired items that this node still stores. `maintenance::expired` counts
//! them on demand.

use crate::{
    env::{Env, wake_in_order},
    store::{ByClass, Total},
};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// How long a request for totals waits for a new count before it uses the previous one.
const RECOUNT_WAIT: Duration = Duration::from_millis(250);

/// Connects requests for totals with the task that counts expired items.
#[derive(Default)]
pub struct ExpiredItems {
    /// Wakes the counting task.
    pub recount_due: Notify,
    /// The counting task is in its pause between two counts, so waiting for it is pointless.
    pub is_paused: AtomicBool,
    /// The result of the last complete count.
    pub latest: watch::Sender<Arc<ExpiredTotals>>,
}

impl ExpiredItems {
    /// Starts a new count and returns it, or returns the previous count if the new one takes long.
    pub(crate) async fn recount(&self, env: &Env) -> Arc<ExpiredTotals> {
        let mut latest = self.latest.subscribe();
        self.recount_due.notify_one();
        if !self.is_paused.load(Ordering::Relaxed) {
            let _ = env.timeout(RECOUNT_WAIT, wake_in_order(latest.changed())).await;
        }
        latest.borrow().clone()
    }
}

/// Expired items and their bytes, by service code and key prefix.
#[derive(Default)]
pub struct ExpiredTotals(BTreeMap<(u32, Bytes), ByClass>);

impl ExpiredTotals {
    /// Counts rows of one class.
    pub fn add(&mut self, service: u32, family: &[u8], (class, weight): (u8, Total)) {
        let total =
            self.0.entry((service, Bytes::copy_from_slice(family))).or_default().entry(class).or_default();
        *total = total.plus(weight);
    }

    /// Subtracts the expired items under `prefix` from the `stored` totals for that prefix.
    pub(crate) fn subtract_from(&self, stored: &mut ByClass, service: u32, prefix: &Bytes) {
        let from = self.0.range((Bound::Included((service, prefix.clone())), Bound::Unbounded));
        let families = from.take_while(|((code, family), _)| *code == service && family.starts_with(prefix));
        for (class, expired) in families.flat_map(|(_, by_class)| by_class) {
            let total = stored.entry(*class).or_default();
            // The total of a single class wraps around below zero, as it does in the store.
            total.items = total.items.wrapping_sub(expired.items);
            total.bytes = total.bytes.wrapping_sub(expired.bytes);
        }
    }
}
