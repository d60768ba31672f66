//! Wakes the entities that are due in this node's timer index. The owners take turns, as for tasks.
//! A live instance does not wait for this.

use super::{
    message::{EntityAction, HostReply},
    millis,
    record::{Address, EntityRecord},
    route::{self, TIMEOUT_DEFAULT},
};
use crate::{
    Cluster,
    env::ClockReading,
    lease::renewal::RETRY_PAUSE,
    register::RegisterError,
    request::IndexQuery,
    task::queue::{DueTask, Queue},
};
use futures_util::{StreamExt as _, stream};
use rondel_proto::boxed;
use std::{sync::Arc, time::Duration};

/// The index field of the records that were scheduled by a doubtful time.
pub(super) const DOUBTFUL: &[u8] = b"\xff\xffrondel/doubtful";
const DOUBT_INTERVAL: Duration = Duration::from_mins(1);

const WAKES_AT_ONCE: usize = 256;
/// A wake that can't commit, as on a full disk, stores no backoff, and each try repeats its outside effects.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

#[boxed]
pub(super) async fn run(node: Cluster, kind: &'static str) {
    node.shared().until_registers_are_used().await;

    let _doubts = node.env().spawn(kind, reschedule_doubtful(node.clone(), kind)).abort_on_drop();
    let service = node.registers_named::<EntityRecord>(kind).service.index;
    let entries = stream::unfold(Queue::new(node.clone(), service), |mut queue| async {
        let entry = node.unless_stopping(queue.next()).await?;
        Some((entry, queue))
    });
    entries.for_each_concurrent(WAKES_AT_ONCE, |entry| wake(&node, service, entry)).await;
}

/// Whether most clocks may have jumped ahead.
pub(super) fn is_doubtful(time: ClockReading) -> bool {
    time.now_ms > time.passed_ms + millis(DOUBT_INTERVAL)
}

/// Once the clocks are corrected, wakes the entities whose sends would otherwise wait for the wrong time to come again.
async fn reschedule_doubtful(node: Cluster, kind: &'static str) {
    let records = node.registers_named::<EntityRecord>(kind);
    let query = IndexQuery { field: DOUBTFUL.into(), ..IndexQuery::default() };
    loop {
        node.env().sleep(DOUBT_INTERVAL).await;
        if is_doubtful(node.env().read_clock()) {
            continue;
        }

        // After any error, the entry is still there in the next pass.
        for entry in records.query_first_owned(&query).await.unwrap_or_default().entries {
            let address = Address::new(kind, &String::from_utf8_lossy(&entry.key));
            _ = route::ask_once(&node, address, EntityAction::Wake, FAILURE_PAUSE).await;
        }
    }
}

async fn wake(node: &Cluster, service: usize, entry: Arc<DueTask>) {
    let shared = node.shared();
    let kind = shared.master.services[service].name;
    let address = Address::new(kind, &String::from_utf8_lossy(&entry.row.key));

    // Waiting for the lease of a dead host would hold up the timers of all other shards.
    let outcome = match route::ask_once(node, address, EntityAction::Wake, TIMEOUT_DEFAULT).await {
        Ok(HostReply::Acted(false)) => entry.repair(shared, service).await,
        outcome => outcome.map(drop),
    };
    if let Err(error) = outcome {
        tracing::debug!(entity = kind, %error, "cannot wake an entity; it stays due");
        node.env().sleep(if error == RegisterError::Unavailable { RETRY_PAUSE } else { FAILURE_PAUSE }).await;
    }
}
