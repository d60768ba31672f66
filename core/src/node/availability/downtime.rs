//! How long this node has seen members down under the current policy, over all its restarts.

use crate::{
    dispatch::Shared,
    store::{RowKey, Write},
    vnode::service::facts_table,
};
use bytes::Bytes;
use rondel_proto::{
    Msg, Wire as _,
    id::{NodeId, Position},
    wire,
};
use std::time::Duration;

/// The persisted start of each outage.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default, PartialEq, Eq)]
pub(super) struct DowntimeRecord {
    policy_nonce: u64,
    /// Each member that is down, and since when by the uptime clock.
    down_since_ms: Vec<(NodeId, u64)>,
}

impl DowntimeRecord {
    /// Loads the record. Without a readable one, all delays start over.
    pub(super) async fn load(shared: &Shared) -> Self {
        let row = shared.durable.read(vec![row_key()]).await.unwrap_or_default().pop().flatten();
        row.and_then(|row| Msg::<Self>::from_bytes(row).ok())
            .map(|record| record.to_owned())
            .unwrap_or_default()
    }

    /// Adds the members that are down, and drops those that have answered.
    pub(super) fn update(&mut self, shared: &Shared, policy_nonce: u64) {
        let peers = shared.peers();
        let outages = peers.iter().filter_map(|(node, peer)| {
            let known = self.since_ms(*node).filter(|_| policy_nonce == self.policy_nonce);
            // After a restart, a member counts as up until its probes have failed.
            let since_ms = match peer.down_since {
                Some(_) => known.unwrap_or_else(|| shared.gc.uptime.now_ms()),
                None => known.filter(|_| peer.heard.is_none())?,
            };
            Some((*node, since_ms))
        });

        let updated = Self { policy_nonce, down_since_ms: outages.collect() };
        if updated != *self && !peers.is_empty() {
            *self = updated;
            // A stopped store reports its failure elsewhere.
            let _ = shared.durable.apply_lazily(vec![Write { at: row_key(), value: Some(self.encode()) }]);
        }
    }

    pub(super) fn downtime(&self, shared: &Shared, node: NodeId) -> Duration {
        Duration::from_millis(
            self.since_ms(node).map_or(0, |since_ms| shared.gc.uptime.now_ms().saturating_sub(since_ms)),
        )
    }

    fn since_ms(&self, node: NodeId) -> Option<u64> {
        self.down_since_ms.iter().find(|(down, _)| *down == node).map(|(_, since_ms)| *since_ms)
    }
}

fn row_key() -> RowKey {
    RowKey { table: facts_table(0), position: Position(0), key: Bytes::from_static(b"members down") }
}
