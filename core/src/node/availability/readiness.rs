//! Readiness for an orchestrator, which stops the next node as soon as this one is ready.
//!
//! A node is ready once it has its slots, has caught up, votes, and is seen as up by all members. Nodes reach each
//! other whether or not they are ready, so a cold start can't deadlock. While a member is down, a node waits only for
//! its slots: after a power cut, two of three nodes would wait for ever to be confirmed as voters.

use super::replicas::ReplicaFault;
use crate::{
    consensus::MemberStatus,
    node::{Cluster, Members},
};
use rondel_proto::boxed;

/// The fewest voters that keep a majority without one of them.
const VOTERS_MIN: usize = 3;

/// Why a node that serves clients does not count as ready.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnreadyError {
    /// The node has handed off its slots, and is about to leave.
    #[error("it is leaving its cluster")]
    Leaving,
    /// The node's replicas are not healthy yet.
    #[error("{}", .0.describe("it"))]
    Incomplete(ReplicaFault),
    /// Not all members use the node yet, or it does not vote yet.
    #[error("the other members have yet to confirm its return")]
    Unconfirmed,
}

impl Cluster {
    /// Checks whether this node has received its data since its start, so that another node may stop in its turn.
    ///
    /// After one success, only a decommissioning makes it fail. A rebuild or a handoff, which can concern all nodes at
    /// once, thus never takes them all away from their clients.
    ///
    /// # Errors
    /// [`UnreadyError`] with the cause.
    #[boxed]
    pub async fn readiness(&self) -> Result<(), UnreadyError> {
        let Members { members, voters, .. } = self.members().borrow().clone();
        if !members.iter().any(|member| member.node == self.node() && member.status != MemberStatus::Exiting)
        {
            return Err(UnreadyError::Leaving);
        }
        let mut was_ready = self.0.was_ready.lock().await;
        if *was_ready {
            return Ok(());
        }

        let topology = self.0.shared.topology().ok_or(UnreadyError::Unconfirmed)?;
        let name = topology.name_of(self.node());
        let mut impaired = self.operator().replica_health().impaired;
        impaired.retain(|member| member.fault != ReplicaFault::CatchingUp);

        let lacks_data = |fault| matches!(fault, ReplicaFault::Unfilled | ReplicaFault::Rebuilding);
        if let Some(own) = impaired.iter().find(|member| member.name == name && lacks_data(member.fault)) {
            // If every member is impaired, clients need this one all the same.
            let has_substitute =
                members.iter().any(|member| impaired.iter().all(|other| other.name != member.name));
            return if has_substitute { Err(UnreadyError::Incomplete(own.fault)) } else { Ok(()) };
        }
        // The node may never catch up or vote while a member is down, and that member already holds up the rollout.
        if !impaired.iter().any(|member| member.fault == ReplicaFault::Down) {
            // A voter that has lost its disk loses its vote, and gets it back in a later entry.
            let owners = members.iter().filter(|member| member.status == MemberStatus::Valid).count();
            let lacks_voters = voters.len() < VOTERS_MIN && owners >= VOTERS_MIN;

            match self.0.survey_conditions(&topology).await.faults.get(&self.node()) {
                Some(ReplicaFault::Down) => return Err(UnreadyError::Unconfirmed),
                Some(fault) if *fault != ReplicaFault::DiskFull => {
                    return Err(UnreadyError::Incomplete(*fault));
                }
                _ if lacks_voters || self.operator().is_unconfirmed() => {
                    return Err(UnreadyError::Unconfirmed);
                }
                _ => {}
            }
        }

        *was_ready = true;
        Ok(())
    }
}
