//! The cursors from which an incremental backup lists changes. See [`ScanPlan::changed_since`](crate::request::ScanPlan::changed_since).

use crate::{
    dispatch::Presence,
    node::{Node, Operator},
    reply::{Failure, FailureCode},
    request::ChangeCursors,
    store::SequenceCursor,
};
use futures_util::future::join_all;
use rondel_proto::{boxed, id::NodeId, message, wire};
use std::time::Duration;

/// Timeout for a member to make its cursor durable.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);

/// Asks a member for a new cursor in its durable store.
#[message(id = 180, reply = Option<TakenCursor>, crate = rondel_proto, released = none)]
pub(crate) struct TakeCursor {}

#[wire(crate = rondel_proto, released = none)]
pub(crate) struct TakenCursor {
    incarnation: u64,
    number: u32,
}

/// Asks for the oldest late write since `since_ms`. Nodes of 0.1.5 send it before an incremental backup.
#[message(id = 45, reply = Belated, crate = rondel_proto, released = none)]
pub(crate) struct AskBelated {
    since_ms: u64,
}

/// The timestamp of the member's oldest late write, if it has any.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Belated {
    written_ms: Option<u64>,
}

impl Belated {
    /// Makes the backup of an earlier release a full one.
    pub(crate) const ANY_TIME: Self = Self { written_ms: Some(0) };
}

impl Operator<'_> {
    /// Takes a cursor in the durable store of each member that answers and whose store has a sequence.
    /// Returns `None` until the cluster is [finalized](Operator::finalize), because a member that went back to an earlier
    /// release would not number its writes.
    #[boxed]
    #[doc(alias = "incremental backup")]
    pub async fn take_cursors(self) -> Option<ChangeCursors> {
        let node = self.0;
        let topology = node.shared.topology().filter(|topology| topology.is_finalized())?;
        let peers = node.shared.peers();

        let taken = topology.members.keys().map(async |&member| {
            let taken = match peers.get(&member) {
                _ if member == node.shared.me => node.take_cursor().await,
                Some(peer) if peer.up => node.ask_within(member, &TakeCursor {}, ANSWERED_WITHIN).await,
                _ => return None,
            };
            let TakenCursor { incarnation, number } = taken.ok()??;
            Some((member, SequenceCursor { incarnation, number }))
        });
        Some(join_all(taken).await.into_iter().flatten().collect())
    }

    /// Returns 0: a write of any age may have arrived since `since_ms`.
    #[deprecated(since = "0.1.6", note = "`ScanPlan::changed_since` finds changes whenever they were made")]
    #[expect(clippy::unused_async, reason = "the signature is released")]
    pub async fn late_writes_since(self, since_ms: u64) -> Option<u64> {
        let _ = since_ms;
        Some(0)
    }

    /// Returns the members that this node has not seen up for all of the last `time`, and the forcibly removed nodes
    /// that may still return.
    ///
    /// A scan in that period may have missed the writes that only such a node has.
    pub async fn down_within(self, time: Duration) -> Vec<NodeId> {
        let shared = &self.0.shared;
        let state = self.0.consensus.driver.state();
        let peers = shared.peers();
        let now = shared.env.now();
        let was_here = |node: NodeId| {
            let peer = peers.get(&node).filter(|peer| matches!(peer.presence(), Presence::Up(_)));
            let since = peer.and_then(|peer| peer.up_since);
            since.is_some_and(|since| now.saturating_duration_since(since) >= time)
        };
        let members = state.topology.members.iter().map(|member| member.node);
        let away = members.filter(|node| *node != shared.me && !was_here(*node));
        away.chain(state.formers().map(|member| member.node)).collect()
    }
}

impl Node {
    pub(crate) async fn take_cursor(&self) -> Result<Option<TakenCursor>, Failure> {
        let cursor = self.shared.env.timeout(ANSWERED_WITHIN, self.shared.durable.take_cursor()).await;
        let cursor = cursor.map_err(|_| Failure::new(FailureCode::Expired))?;
        let cursor = cursor.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
        Ok(cursor.map(|SequenceCursor { incarnation, number }| TakenCursor { incarnation, number }))
    }
}
