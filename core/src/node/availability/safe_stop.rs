//! Decides whether a member may be stopped now without an outage.

use super::{replicas::ReplicaFault, survey::ConditionSurvey};
use crate::{
    caspaxos::Quorums,
    node::{Operator, REPLICAS_DEFAULT},
    ring::{PartitionSlots, Phase, SlotEntry},
    topology::Topology,
};
use rondel_proto::{boxed, id::NodeId};
use std::collections::BTreeSet;

/// Why a member should not be stopped now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnsafeStopError {
    /// The cluster needs the member until these causes have ended.
    #[error("{}", .0.join(", "))]
    NotYet(Vec<String>),
    /// The other members are healthy, but too few for a majority. Waiting does not help.
    #[error("the cluster has too few nodes or replicas to keep a majority without it")]
    NoRedundancy,
}

impl Operator<'_> {
    /// Asks all members whether every partition, and the voters, would keep a healthy majority without `node`.
    ///
    /// The answer reserves nothing, so stop one node at a time. Keys with an `n_val` below 3 are not considered.
    ///
    /// # Errors
    /// [`UnsafeStopError`] names the members and the causes.
    #[boxed]
    pub async fn may_stop(self, node: NodeId) -> Result<(), UnsafeStopError> {
        let not_yet = |cause: &str| UnsafeStopError::NotYet(vec![cause.to_owned()]);
        let is_current = self.cluster().catch_up().await;
        let topology = self.0.shared.topology().ok_or_else(|| not_yet("the cluster has not formed yet"))?;
        let survey = self.0.survey_conditions(&topology).await;

        // Such a node is part of no quorum, and a restart is often its remedy.
        if survey.conditions.get(&node).is_some_and(|own| own.is_out_of_service) {
            return Ok(());
        }

        let mut check = StopCheck {
            node,
            topology: &topology,
            survey: &survey,
            causes: BTreeSet::new(),
            lacks_redundancy: false,
        };
        topology.placement().partitions.iter().for_each(|partition| check.partition(partition));
        check.voters(&self.0.members.borrow().voters);
        check.hints();

        match check {
            StopCheck { causes, .. } if !causes.is_empty() => {
                Err(UnsafeStopError::NotYet(causes.into_iter().collect()))
            }
            _ if !is_current => Err(not_yet("most voters do not answer")),
            StopCheck { lacks_redundancy: true, .. } => Err(UnsafeStopError::NoRedundancy),
            _ => Ok(()),
        }
    }
}

struct StopCheck<'a> {
    node: NodeId,
    topology: &'a Topology,
    survey: &'a ConditionSurvey,
    causes: BTreeSet<String>,
    lacks_redundancy: bool,
}

impl StopCheck<'_> {
    fn partition(&mut self, partition: &PartitionSlots) {
        let default_n = REPLICAS_DEFAULT.min(self.topology.replicas());
        for n in self.topology.register_n_vals().filter(|n| *n > default_n).chain([default_n]) {
            let slots = &partition.slots[..partition.slots.len().min(n.into())];
            let holders = || slots.iter().flat_map(SlotEntry::write_set).map(|holder| holder.node);
            if !holders().any(|holder| holder == self.node)
                || Quorums::new(partition, n).can_accept(|holder| self.remains(holder))
            {
                continue;
            }

            self.lacks_redundancy = true;
            holders().for_each(|holder| self.blame(holder));
            for slot in slots.iter().filter(|slot| !slot.is_stable()) {
                let receiver = self.topology.name_of(slot.destined().node);
                self.causes.insert(match slot.phase {
                    Phase::Fill => ReplicaFault::Unfilled.describe(&receiver),
                    _ => format!("{receiver} is receiving slots"),
                });
            }
        }
    }

    fn voters(&mut self, voters: &[NodeId]) {
        let survey = self.survey;
        let abstains =
            |voter: NodeId| survey.conditions.get(&voter).is_some_and(|condition| condition.is_unconfirmed);
        let remaining = voters.iter().filter(|voter| self.remains(**voter) && !abstains(**voter)).count();
        if !voters.contains(&self.node) || remaining * 2 > voters.len() {
            return;
        }

        self.lacks_redundancy = true;
        for voter in voters.iter().copied() {
            self.blame(voter);
            if self.remains(voter) && abstains(voter) {
                self.causes.insert(format!("{} does not vote yet", self.topology.name_of(voter)));
            }
        }
    }

    /// A stopping node delivers its hints only to healthy owners. Any others would be out of reach until it returns.
    fn hints(&mut self) {
        let own = self.survey.conditions.get(&self.node);
        own.into_iter().flat_map(|own| &own.keeps_hints_for).for_each(|owner| self.blame(*owner));
    }

    fn remains(&self, member: NodeId) -> bool {
        member != self.node && !self.survey.faults.contains_key(&member)
    }

    fn blame(&mut self, member: NodeId) {
        if let Some(fault) = self.survey.faults.get(&member).filter(|_| member != self.node) {
            self.causes.insert(fault.describe(&self.topology.name_of(member)));
        }
    }
}
