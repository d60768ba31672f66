//! The data of members that were removed by force or displaced: waiting for it, reporting it, and giving it up.
//!
//! A member that is removed by force may only be cut off, and may have acknowledged writes that no other has. So it
//! stays in the cluster state as a *former* member, as does one whose place an empty node has taken. When it learns of
//! that, it refuses clients and hands off its hints and rows. No tombstones are collected meanwhile, since its old rows
//! would resurrect their keys. The cluster stops waiting for it after the grace period of tombstones.

use crate::{
    consensus::{
        AnyDelta, Change, ChangeId, DecidedState, Member, PropertySet, REMOVED_MEMBERS, RemovedMember, Wish,
    },
    node::{ChangeError, Cluster, Node, Operator},
    transport::Fingerprint,
};
use rondel_proto::id::NodeId;
use std::sync::{Arc, atomic::Ordering::Relaxed};

/// A removed node that may have data which the cluster lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingData {
    /// The node, as it was when it was removed.
    pub member: Member,
    /// The number of partitions in which it may have had the only replica of keys. There, a read with an `n_val` of 1 fails
    /// instead of finding nothing, and so does a listing.
    pub sole_partitions: usize,
    /// Whether the node would still hand off its data if it were started. Otherwise its data directory needs a
    /// [salvage](Operator::salvage).
    pub is_awaited: bool,
    /// Whether the node has connected again, too late for a handoff.
    pub has_returned: bool,
}

impl Operator<'_> {
    /// Returns the forcibly removed nodes that may still hand off writes that only they have. Tombstone garbage
    /// collection waits until each of them has done so or is forgotten.
    pub async fn removed(self) -> Vec<Member> {
        self.0.consensus.driver.state().formers().collect()
    }

    /// Returns the removed nodes that had keys without another replica, or that have returned too late. Each is listed until
    /// its data is handed off, salvaged or [forgotten](Operator::forget_removed).
    #[must_use]
    pub fn missing_data(self) -> Vec<MissingData> {
        let Some(topology) = self.0.shared.topology() else { return Vec::new() };
        let describe = |record: &RemovedMember| MissingData {
            member: record.member.clone(),
            sole_partitions: record.sole_partitions.len(),
            is_awaited: topology.formers().contains(&record.member.node),
            has_returned: record.has_returned,
        };
        topology.removed_members().iter().filter(|record| record.is_reported()).map(describe).collect()
    }

    /// Returns the nodes that [`Operator::forget_removed`] accepts.
    pub async fn forgettable(self) -> Vec<Member> {
        let mut members = self.removed().await;
        members.extend(self.missing_data().into_iter().filter(|it| !it.is_awaited).map(|it| it.member));
        members
    }

    /// Gives up the data of a removed node that will never return.
    ///
    /// # Errors
    /// [`ChangeError`]; `Refused` if the cluster is not waiting for this node.
    pub async fn forget_removed(self, node: NodeId) -> Result<(), ChangeError> {
        if !self.forgettable().await.iter().any(|removed| removed.node == node) {
            return Err(ChangeError::Refused("no member is waiting for this node's data".into()));
        }

        let mut deltas = vec![Change::StrikeOff(node).into()];
        deltas.extend(self.0.consensus.driver.state().forgetting(node));
        self.0.propose(ChangeId(self.0.shared.env.random_u128()), deltas).await
    }
}

impl Node {
    /// Returns the deltas that keep the records of removed members in step with a change.
    pub(in crate::node) fn removal_records(
        &self,
        state: &DecidedState,
        id: ChangeId,
        deltas: &[AnyDelta],
    ) -> Vec<AnyDelta> {
        // A former member proposes this once it has handed off its data.
        if let [AnyDelta::Change(Change::StrikeOff(node))] = deltas {
            return state.forgetting(*node).into_iter().collect();
        }

        let removed = lost_members(state, deltas);
        let after = (!removed.is_empty()).then(|| state.next_of_any(id, deltas));
        let Some(Ok((_, after))) = after else { return Vec::new() };

        // If other members have sole replicas, a removed one may have got its first since its last gossip.
        let may_have_sole_replicas = self.known_sole_replicas().into_values().any(|has_any| has_any);
        let members = removed.into_iter().filter(|node| after.member(*node).is_none());
        let members = members.filter_map(|node| state.member(node).cloned());
        let records = members.map(|member| RemovedMember::new(member, &after, may_have_sole_replicas));
        records.flat_map(|record| state.recording(&record)).collect()
    }

    /// Stops waiting for former members after the tombstone grace period, since their data is stale by then.
    pub(in crate::node) async fn strike_off_the_late(self: &Arc<Self>, state: &DecidedState) {
        for former in state.formers() {
            let node = former.node;
            if self.member_history().waited_for(&self.shared, node) < self.shared.gc.grace_period {
                continue;
            }

            // The record stays, so that the members recognize the node if it returns.
            let record = state.removed_members().find(|record| record.member.node == node);
            let mut deltas = vec![Change::StrikeOff(node).into()];
            deltas
                .extend(state.recording(&record.unwrap_or_else(|| RemovedMember::new(former, state, false))));

            if let Err(error) = self.propose(ChangeId(self.shared.env.random_u128()), deltas).await {
                tracing::debug!(%node, %error, "a former member can't be forgotten yet");
            }
        }
    }

    /// Records the return of a removed member, if the refused certificate is that of one.
    pub(in crate::node) fn on_stranger(self: &Arc<Self>, fingerprint: &Fingerprint) {
        let Some(topology) = self.shared.topology() else { return };
        let is_news =
            |record: &&RemovedMember| record.member.fingerprint == *fingerprint && !record.has_returned;
        let Some(record) = topology.removed_members().iter().find(is_news) else { return };
        // The node keeps sending probes, and each one repeats a failed attempt.
        if self.is_recording_return.swap(true, Relaxed) {
            return;
        }

        let node = self.clone();
        let Member { node: id, name, .. } = record.member.clone();
        self.shared.env.spawn("record-return", async move {
            let mark = |held: Option<&PropertySet>| {
                let record = held.and_then(RemovedMember::of);
                Ok::<_, ChangeError>(record.map(|it| it.returned().to_set()))
            };
            let records = Cluster(node.clone()).properties_of(REMOVED_MEMBERS);
            if records.change(&id.to_string(), mark).await.is_ok() {
                tracing::error!(
                    name,
                    "a removed node has returned too late to hand off its data; run `rondel doctor`"
                );
            }
            node.is_recording_return.store(false, Relaxed);
        });
    }

    /// Drops the record of a removed member whose data is in the cluster again.
    pub(in crate::node) async fn drop_removal_record(
        self: &Arc<Self>,
        node: NodeId,
    ) -> Result<(), ChangeError> {
        Cluster(self.clone()).properties_of(REMOVED_MEMBERS).change(&node.to_string(), |_| Ok(None)).await
    }
}

/// Returns the members that `deltas` may remove together with their data.
fn lost_members(state: &DecidedState, deltas: &[AnyDelta]) -> Vec<NodeId> {
    let forced = |wish: &Wish| wish.leaver().filter(|(_, is_forced)| *is_forced).map(|(node, _)| node);

    let mut lost = Vec::new();
    for delta in deltas {
        match delta {
            AnyDelta::Change(Change::TakePlace(place)) => lost.push(place.old),
            AnyDelta::Change(Change::Stage(stage)) => lost.extend(forced(&stage.wish)),
            AnyDelta::Change(Change::Commit(_)) => {
                lost.extend(state.wishes().iter().filter_map(|stage| forced(&stage.wish)));
            }
            _ => {}
        }
    }
    lost
}
