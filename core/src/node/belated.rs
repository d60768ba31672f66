//! How far back to go for everything that has come since a time: see [`crate::vnode::belated`].

use super::{Cluster, Node};
use crate::{
    dispatch::Presence,
    reply::{Failure, FailureCode},
    ring::Position,
    store::RangeQuery,
    vnode::{belated, service::belated_table},
};
use futures_util::future::join_all;
use rondel_proto::{id::NodeId, message, wire};
use std::{sync::Arc, time::Duration};

/// How long a member may take to read its marks.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
const ROWS_AT_ONCE: usize = 1_024;
const BYTES_AT_ONCE: usize = 1 << 20;

/// Asks a member what has come to it late.
#[message(id = 45, reply = Belated, crate = rondel_proto, released = none)]
pub(super) struct AskBelated {
    since_ms: u64,
}

/// When the oldest of that was written.
#[wire(crate = rondel_proto, released = none)]
pub(super) struct Belated {
    written_ms: Option<u64>,
}

impl Cluster {
    /// When the oldest of the writes was made that have come to members since a time, more than a minute after they were
    /// made: over a link, or from what had been set aside. Those count as well that an owner lacked and nobody kept hints
    /// for. None if there was none; 0 if a member of an earlier release can't say it. Both times in milliseconds since 1970.
    ///
    /// It may be told as up to twice as old, and is remembered for a week. Members that do not answer are left out: what
    /// they alone have is marked once more when the other owners get it.
    pub async fn belated_since(&self, since_ms: u64) -> Option<u64> {
        self.0.belated_since(&AskBelated { since_ms }).await
    }

    /// The members that have not been here all the time for so long, as far as this node has seen, and those that were
    /// taken out by force and may still come back. What they have written alone, the others get once they are back, with
    /// its old time and without a mark: so who asks for what was written since a time goes back to when everybody was
    /// there.
    pub async fn away_within(&self, time: Duration) -> Vec<NodeId> {
        let (shared, state) = (&self.0.shared, self.0.sequence.state().await);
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
    async fn belated_since(self: &Arc<Self>, ask: &AskBelated) -> Option<u64> {
        let state = self.sequence.state().await;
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

    pub(super) async fn belated(&self, ask: &AskBelated) -> Result<Belated, Failure> {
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
                let told = marks.filter_map(|(at, value)| belated::written_ms(&at.key, value, ask.since_ms));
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
