//! Why the responses do not satisfy a read: whether another attempt may succeed, and otherwise its error.

use super::{Reading, ReplicaRequest, ReplicaState, Trust};
use crate::{
    quorum::Unmet,
    reply::{Failure, FailureCode},
    request::{
        RequestError, causes,
        loss::{LOOK_EVERY, LOST_MAX},
    },
    vnode::{Digest, Settled},
};
use bytes::Bytes;
use rondel_proto::id::NodeId;
use std::time::Instant;

impl Reading {
    /// Returns whether the merged item is deleted or expired, and only members that are down know whether it was
    /// rewritten. Like "not found" from such owners, that does not satisfy the read.
    pub(super) fn has_only_a_stale_tombstone(&self) -> bool {
        let trusts = || self.asked.iter().filter(|asked| asked.owned != 0).filter_map(|asked| asked.trust);
        let is_deleted = |(item, _): &(Bytes, Digest)| {
            let settled = &self.shared.master.services[self.spec.service].settled;
            matches!(settled(item, self.shared.env.unix_ms()), Settled::Nothing)
        };
        self.tally.is_settled_for()
            && trusts().any(|trust| trust == Trust::Lacking)
            && !trusts().any(|trust| matches!(trust, Trust::Full | Trust::Uncompared))
            && self.merged.as_ref().is_some_and(is_deleted)
    }

    /// Returns whether an owner that matches `of` has been marked down since it was asked.
    pub(super) fn is_down(&self, of: impl Fn(&ReplicaRequest) -> bool) -> bool {
        let mut asked = self.asked.iter().filter(|asked| asked.owned != 0 && of(asked)).peekable();
        let reach = asked.peek().is_some().then(|| self.shared.reach(self.reach.service()));
        reach.is_some_and(|reach| asked.any(|asked| !reach.up(asked.node)))
    }

    /// Returns whether the connection to an owner or hint holder was lost although that node is up.
    pub(super) fn has_lost_one_that_is_up(&self) -> bool {
        let owners = self.asked.iter().filter(|asked| asked.state == ReplicaState::Lost && asked.owned != 0);
        let mut lost = owners.map(|asked| asked.node).chain(self.consulted.lost()).peekable();
        let reach = lost.peek().is_some().then(|| self.shared.reach(self.reach.service()));
        reach.is_some_and(|reach| lost.any(|node| reach.up(node)))
    }

    /// Returns whether a retry may succeed, after a short wait if needed. A disconnected owner either returns, or is
    /// marked down and replaced by a fallback. A possibly stale owner soon learns what it has missed.
    pub(super) async fn may_yet_know(&self, until: &mut Option<Instant>) -> bool {
        if self.is_down(|asked| asked.state == ReplicaState::Lost || asked.is_due()) {
            return true;
        }
        let is_unsure = self.asked.iter().any(|asked| asked.lack.is_unsure);
        // Fallbacks can't satisfy PR or `node_confirms`.
        if !is_unsure
            && matches!(self.tally.tally().shortfall(), Some(Unmet::Owners { .. } | Unmet::Nodes { .. }))
        {
            return false;
        }
        let env = &self.shared.env;
        let lost = self.asked.iter().any(|asked| asked.state == ReplicaState::Lost && asked.owned != 0)
            || self.has_lost_one_that_is_up();
        let until = *until.get_or_insert_with(|| self.spec.deadline.min(env.now() + LOST_MAX));
        if !(lost || is_unsure) || env.now() >= until {
            return false;
        }
        env.sleep(LOOK_EVERY).await;
        true
    }

    /// Returns the error for a key that no replica has, and that is in a lost range on all of its owners.
    pub(super) fn loss(&self) -> Option<RequestError> {
        let has_lost = |owner| {
            self.asked.iter().any(|it| it.node == owner && it.in_gap && it.state == ReplicaState::Absent)
        };
        if self.merged.is_some() || !self.list.seats().iter().all(|seat| has_lost(seat.member.node)) {
            return None;
        }

        let partition = self.shared.topology()?.partition(self.spec.at.position).index();
        let why = "its owners have lost data in this range: see `rondel doctor`";
        Some(RequestError::Uncovered { partition, failure: Failure::because(FailureCode::NotReady, why) })
    }

    /// Returns the error for an absent key whose only replica may have been on a removed member.
    pub(super) fn loss_of_sole_replica(&self) -> Option<RequestError> {
        let is_sole = self.spec.quorum.n == 1 && self.shared.master.services[self.spec.service].is_durable();
        let topology = is_sole.then(|| self.shared.topology())??;
        let removed = topology.lost_sole_owner(1, self.spec.at.position).filter(|_| self.merged.is_none())?;

        let partition = topology.partition(self.spec.at.position).index();
        Some(RequestError::Uncovered {
            partition,
            failure: Failure::because(FailureCode::NotReady, removed.loss()),
        })
    }

    /// Builds the error for a failed quorum. It names the owners if all of them are down.
    pub(super) fn unmet(&mut self, unmet: Unmet) -> RequestError {
        let mut failures = std::mem::take(&mut self.failures);
        let mut owners: Vec<NodeId> = self.list.seats().iter().map(|seat| seat.member.node).collect();
        owners.sort_unstable();
        owners.dedup();
        failures.extend(self.consulted.failures());
        if !owners.iter().any(|owner| self.reach.up(*owner)) {
            let down =
                |owner| (owner, Failure::because(FailureCode::Unreachable, "which owns the key and is down"));
            failures.extend(owners.into_iter().map(down));
        }
        if let Some(topology) = self.shared.topology() {
            failures = causes::named(&topology, failures);
        }
        RequestError::unmet(unmet, failures)
    }
}
