//! What this node has learnt of other members by gossip or by waiting, kept in its store.
//!
//! A member that stays down can't tell these facts again, and decisions about it need them after a restart of all others.

use crate::{
    consensus::{DecidedState, FORMAT_OF_FINALIZE},
    dispatch::{Shared, StoreCondition},
    membership::gossip::Facts,
    node::Node,
    ring::Arcs,
    store::{RowKey, StoreError, Write},
    vnode::service::facts_table,
};
use bytes::Bytes;
use parking_lot::MutexGuard;
use rondel_proto::{
    Msg, Wire as _,
    id::{NodeId, Position},
    wire,
};
use std::{collections::BTreeMap, time::Duration};

/// The record is empty, and is never written, unless some decision may need it.
#[wire(crate = rondel_proto, released = none)]
#[derive(Default, PartialEq, Eq)]
pub(in crate::node) struct MemberHistory {
    /// When this node first knew of each former member, by the uptime clock.
    former_since_ms: BTreeMap<NodeId, u64>,
    /// Whether each member has items with an `n_val` of 1. Only automatic replacement needs to know that it has none.
    sole_replicas: BTreeMap<NodeId, bool>,
    /// The newest format of the cluster state that each member reads, while a raise may follow.
    formats: BTreeMap<NodeId, u32>,
    /// The hints for this node that members reported before they went down. Without them, such keys would read as absent.
    hints: BTreeMap<NodeId, (Arcs, Arcs)>,
}

impl MemberHistory {
    /// Loads the record, and passes its hints on. Without a readable one, all waits start over.
    pub(in crate::node) async fn load(shared: &Shared) -> Result<Self, StoreError> {
        let row = shared.durable.read(vec![row_key()]).await?.pop().flatten();
        let record = row.and_then(|row| Msg::<Self>::from_bytes(row).ok());
        let history = record.map(|record| record.to_owned()).unwrap_or_default();

        shared.handoff.missed_writes.recall_hints(&history.hints);
        Ok(history)
    }

    /// Returns how long this node has run since it learnt that `node` is a former member.
    pub(in crate::node) fn waited_for(&self, shared: &Shared, node: NodeId) -> Duration {
        let since_ms = self.former_since_ms.get(&node);
        Duration::from_millis(
            since_ms.map_or(0, |since_ms| shared.gc.uptime.now_ms().saturating_sub(*since_ms)),
        )
    }

    pub(in crate::node) fn format_of(&self, node: NodeId) -> Option<u32> {
        self.formats.get(&node).copied()
    }
}

impl Node {
    pub(in crate::node) fn member_history(&self) -> MutexGuard<'_, MemberHistory> {
        self.member_history.lock()
    }

    /// Returns the last that this node has heard of whether each member has items with an `n_val` of 1.
    pub(in crate::node) fn known_sole_replicas(&self) -> BTreeMap<NodeId, bool> {
        let peers = self.shared.peers();
        let stores = peers.iter().map(|(node, peer)| (*node, peer.store));
        let stores = stores.chain([(self.shared.me, self.store_condition())]);

        let mut known = self.member_history().sole_replicas.clone();
        known.extend(stores.filter_map(|(node, store)| Some((node, store.sole_replicas()?))));
        known
    }

    /// Brings the record up to date with `state` and gossip, and stores it if it has changed.
    pub(in crate::node) fn update_member_history(
        &self,
        state: &DecidedState,
        facts: &BTreeMap<NodeId, Facts>,
        replaces_members: bool,
    ) {
        let peers = self.shared.peers();
        let now_ms = self.shared.gc.uptime.now_ms();
        let mut history = self.member_history();

        // A crash sets the uptime clock back.
        let since_ms =
            |node| history.former_since_ms.get(&node).map_or(now_ms, |since_ms| now_ms.min(*since_ms));
        let sole_replicas = |node: NodeId, store: StoreCondition| {
            let known = store.sole_replicas().or_else(|| history.sole_replicas.get(&node).copied());
            Some((node, known.filter(|has_any| *has_any || replaces_members)?))
        };
        let format = |node: &NodeId| {
            let known = facts.get(node).map(|facts| facts.format).or_else(|| history.format_of(*node));
            Some((*node, known.filter(|_| state.format < FORMAT_OF_FINALIZE)?))
        };
        let is_silent = |node| !peers.get(&node).is_some_and(|peer| peer.up && peer.heard.is_some());
        let updated = MemberHistory {
            former_since_ms: state.formers().map(|former| (former.node, since_ms(former.node))).collect(),
            sole_replicas: peers.iter().filter_map(|(node, peer)| sole_replicas(*node, peer.store)).collect(),
            formats: peers.keys().filter_map(format).collect(),
            hints: self.shared.handoff.missed_writes.reported_hints(is_silent),
        };

        // A stopped store reports its failure elsewhere, and a full one is tried again.
        let write = || vec![Write { at: row_key(), value: Some(updated.encode()) }];
        if updated != *history && self.shared.durable.apply(write()).is_ok() {
            *history = updated;
        }
    }
}

fn row_key() -> RowKey {
    RowKey { table: facts_table(0), position: Position(0), key: Bytes::from_static(b"member history") }
}
