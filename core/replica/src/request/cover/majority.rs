//! Coverage planning for registers: a majority of each partition's slots answers.
//!
//! Stable slots are preferred. A moving slot answers through the side that is read. It counts only after its other side
//! has confirmed the partition version, because that side may have become the sole owner through a forced removal.

use super::{Cover, PASSING_MAX, PATIENCE, Unfit};
use crate::{
    caspaxos::Quorums,
    dispatch::{Reach, Shared},
    reply::{Failure, FailureCode},
    request::replica_lag,
    ring::{Partition, SlotEntry},
    topology::Topology,
};
use futures_util::future::join_all;
use rondel_proto::id::NodeId;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The state of the members, collected for a coverage query of registers.
pub(in crate::request) struct MajorityCovers<'a> {
    reach: Reach,
    /// The unread sides of moving slots that know no newer version of their partitions.
    confirmed: BTreeSet<NodeId>,
    /// The members that leave a probe unanswered.
    silent: Vec<NodeId>,
    /// The members that are not worth waiting for.
    gone: Vec<NodeId>,
    unfit: &'a Unfit,
    topology: &'a Topology,
    n: u8,
}

impl<'a> MajorityCovers<'a> {
    /// Collects the state for registers with replication factor `n`. Sends no request while stable slots suffice.
    pub(in crate::request) async fn look(
        shared: &Arc<Shared>,
        topology: &'a Topology,
        (service, n): (usize, u8),
        partitions: &[Partition],
        unfit: &'a Unfit,
    ) -> Self {
        let reach = shared.reach(shared.master.services[service].code);
        let now = shared.env.now();
        let silent = topology.members.keys().copied().filter(|node| shared.is_silent(*node, now)).collect();
        let peers = shared.peers();
        let gone = peers.keys().copied().filter(|node| peers[node].is_gone(PASSING_MAX, now)).collect();
        let mut covers = Self { reach, confirmed: BTreeSet::new(), silent, gone, unfit, topology, n };

        let mut to_confirm = BTreeMap::<NodeId, Vec<Partition>>::new();
        for &partition in partitions.iter().filter(|partition| !covers.has_stable_majority(**partition)) {
            let unread = topology.slots(partition).slots.iter().filter_map(unread_side);
            for node in unread.filter(|node| covers.reach.up(*node)) {
                to_confirm.entry(node).or_default().push(partition);
            }
        }

        let until = shared.env.now() + PATIENCE;
        let answers = to_confirm.into_iter().map(|(node, partitions)| async move {
            replica_lag::confirms_versions(shared, topology, service, node, &partitions, until)
                .await
                .then_some(node)
        });
        covers.confirmed = join_all(answers).await.into_iter().flatten().collect();
        covers
    }

    /// Returns the owners that answer for a partition: at least a majority.
    ///
    /// # Errors
    /// `NotServing` if the majority is gone, and `NotReady` if it can't answer yet.
    pub(in crate::request) fn of(&self, partition: Partition) -> Result<Cover, Failure> {
        let slots = self.topology.slots(partition);
        let quorums = Quorums::new(slots, self.n);
        let is_fit = |node| self.is_fit(node, partition);
        let is_confirmed = |node| {
            let read =
                slots.slots.iter().filter(|slot| slot.read_node().is_some_and(|owner| owner.node == node));
            read.filter_map(unread_side).all(|other| self.confirmed.contains(&other))
        };

        let mut owners = if self.has_stable_majority(partition) {
            quorums.witnesses()
        } else if quorums.can_promise(|node| is_fit(node) && is_confirmed(node)) {
            quorums.promisers()
        } else {
            let may_return = quorums.can_promise(|node| !self.gone.contains(&node));
            let code = if may_return { FailureCode::NotReady } else { FailureCode::NotServing };
            return Err(Failure::because(code, "no majority of its replicas can answer"));
        };

        let is_prompt = |node| is_fit(node) && !self.silent.contains(&node);
        let are_prompt_enough = quorums.can_witness(is_prompt);
        owners.retain(|(node, _)| if are_prompt_enough { is_prompt(*node) } else { is_fit(*node) });
        Ok(Cover { owners, one_is_enough: false })
    }

    fn has_stable_majority(&self, partition: Partition) -> bool {
        Quorums::new(self.topology.slots(partition), self.n).can_witness(|node| self.is_fit(node, partition))
    }

    fn is_fit(&self, node: NodeId, partition: Partition) -> bool {
        self.reach.up(node) && !self.unfit.contains(&(node, partition.index()))
    }
}

/// Returns the side of a moving slot that receives writes, while the other side serves the reads.
fn unread_side(slot: &SlotEntry) -> Option<NodeId> {
    let reader = slot.read_node()?;
    slot.write_set().find(|side| *side != reader).map(|side| side.node)
}
