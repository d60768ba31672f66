//! Tells couriers of the keys that this node has just changed, so that they need not wait for a scan.

use super::destination::Destination;
use crate::{
    Store,
    head::{Context, HeadKey, ReplicationStep},
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::Notify;

/// Further hints are dropped.
const HINTS_MAX: usize = 4_096;

#[derive(Default)]
pub(super) struct PendingHints {
    keys: Mutex<Vec<(Destination, String)>>,
    added: Notify,
}

impl Store {
    /// Queues a hint for each destination that a command with this context may have added something for.
    pub(crate) fn hint_couriers(&self, key: &HeadKey, context: &Context) {
        let replicates =
            !context.replication.is_empty() && !matches!(context.step, ReplicationStep::Receive(_));
        if !replicates && context.subscriptions.is_empty() {
            return;
        }

        let webhooks = context.subscriptions.iter().map(|subscription| Some(subscription.target.clone()));
        let hints = &self.0.outbox.hints;
        let mut keys = hints.keys.lock();
        for webhook in webhooks.chain(replicates.then_some(None)) {
            let hint = (Destination { bucket: key.bucket(), webhook }, key.key().to_owned());
            if keys.len() < HINTS_MAX && keys.last() != Some(&hint) {
                keys.push(hint);
            }
        }
        hints.added.notify_one();
    }

    /// Sends the queued hints. Those that are added meanwhile form the next batch.
    pub(super) async fn send_hints(&self) {
        let hints = &self.0.outbox.hints;
        loop {
            hints.added.notified().await;

            let mut keys = BTreeMap::<Destination, Vec<String>>::new();
            for (destination, key) in std::mem::take(&mut *hints.keys.lock()) {
                keys.entry(destination).or_default().push(key);
            }
            self.hand_out(keys, true).await;
        }
    }
}
