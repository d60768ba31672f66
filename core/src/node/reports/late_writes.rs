//! Late writes, queried across the cluster: how far back an incremental backup must read. See
//! [`crate::vnode::time::late_writes`].

use crate::{
    dispatch::Presence,
    node::{Node, Operator},
    reply::{Failure, FailureCode},
    ring::Position,
    store::RangeQuery,
    vnode::{service::belated_table, time::late_writes},
};
use futures_util::future::join_all;
use rondel_proto::{id::NodeId, message, wire};
use std::{sync::Arc, time::Duration};

/// Timeout for a member to read its late-write marks.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
const ROWS_AT_ONCE: usize = 1_024;
const BYTES_AT_ONCE: usize = 1 << 20;

/// Asks a member for the oldest late write that it has received since `since_ms`.
#[message(id = 45, reply = Belated, crate = rondel_proto, released = none)]
pub(crate) struct AskBelated {
    since_ms: u64,
}

/// The timestamp of the member's oldest late write, if it has any.
#[wire(crate = rondel_proto, released = none)]
pub(crate) struct Belated {
    written_ms: Option<u64>,
}

impl Operator<'_> {
    /// Returns the timestamp of the oldest late write that any member has received since `since_ms`.
    ///
    /// A write is late if it arrives more than a minute after it was made, over a replication link or from quarantine.
    /// Writes that an owner missed and that had no hint count too. Returns `None` if there was no late write, and 0 if
    /// a member runs an earlier release that can't report them. Both times are Unix milliseconds.
    ///
    /// The result may overstate the write's age by up to a factor of two, and marks are kept for a week. Members that
    /// do not answer are skipped: a write that only they have is marked again when the other owners receive it.
    #[doc(alias = "late write")]
    pub async fn late_writes_since(self, since_ms: u64) -> Option<u64> {
        self.0.late_writes_since(&AskBelated { since_ms }).await
    }

    /// Returns the members that this node has not seen up for all of the last `time`, and the forcibly removed nodes
    /// that may still return.
    ///
    /// Writes that only such a node has reach the others later, with their original timestamps and without a late-write
    /// mark. A caller that reads changes since some time must therefore go back to when all members were up.
    pub async fn down_within(self, time: Duration) -> Vec<NodeId> {
        let (shared, state) = (&self.0.shared, self.0.consensus.driver.state().await);
        let (peers, now) = (shared.peers(), shared.env.now());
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
    async fn late_writes_since(self: &Arc<Self>, ask: &AskBelated) -> Option<u64> {
        let state = self.consensus.driver.state().await;
        let peers = self.shared.peers();
        let is_up = |node| node == self.shared.me || peers.get(&node).is_some_and(|peer| peer.up);
        let up = state.topology.members.iter().map(|member| member.node).filter(|node| is_up(*node));
        let answers = join_all(up.map(|node| async move {
            match node == self.shared.me {
                true => self.belated(ask).await,
                false => self.ask_within(node, ask, ANSWERED_WITHIN).await,
            }
        }));
        let told = answers.await.into_iter().filter_map(|answer| match answer {
            Ok(belated) => belated.written_ms,
            Err(failure) => (failure.code == FailureCode::Unsupported).then_some(0),
        });
        told.min()
    }

    pub(crate) async fn belated(&self, ask: &AskBelated) -> Result<Belated, Failure> {
        let mut written_ms = None;
        for service in self.shared.master.services.iter().filter(|service| !service.is_former()) {
            let mut after = None;
            loop {
                let query = RangeQuery {
                    table: belated_table(service.code),
                    first: Position(0),
                    last: Position(u64::MAX),
                    after,
                    rows_max: ROWS_AT_ONCE,
                    bytes_max: BYTES_AT_ONCE,
                };
                let slice = self.shared.store(service.storage).range(query).await;
                let slice = slice.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
                let marks = slice.rows.iter();
                let told =
                    marks.filter_map(|(at, value)| late_writes::written_ms(&at.key, value, ask.since_ms));
                written_ms = written_ms.into_iter().chain(told).min();
                after = slice.rows.last().filter(|_| !slice.end).map(|(at, _)| (at.position, at.key.clone()));
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(Belated { written_ms })
    }
}
