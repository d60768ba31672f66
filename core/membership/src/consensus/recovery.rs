//! Disaster recovery: starts a new lineage after a majority of the voters is permanently lost.
//!
//! The lost voters' last commits are unknown, so their log can't be continued. The survivors' state starts a new one. A
//! node of the old lineage adopts it if it has committed nothing that the survivors lack. Shutting it out could lose
//! the last replica of a write, if it was merely frozen during the recovery. A node that has committed more records a
//! fork and goes out of service, or it would acknowledge writes that the cluster never gets.

use super::state::{Ancestor, ChangeId, DecidedState, RECENT_CHANGES_MAX, Root, VOTERS_MAX};
use rondel_proto::{
    id::{Epoch, Lineage, NodeId},
    wire,
};

/// The parameters of a recovery, from which every survivor derives the same first state.
#[wire(crate = rondel_proto, released = none)]
#[derive(PartialEq, Eq)]
#[doc(hidden)]
pub struct Recovery {
    /// The new lineage.
    pub lineage: Lineage,
    /// The change's id.
    pub change: ChangeId,
    /// The epoch of the survivors' last state.
    pub epoch: Epoch,
    /// The hash of the survivors' last state.
    pub root: Root,
    /// The survivors. The first ones become the voters.
    pub survivors: Vec<NodeId>,
}

/// Why a state can't begin a new lineage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoRecovery {
    #[error("the node knows another state of the cluster")]
    OtherState,
    #[error("a survivor is not a member")]
    NoMember,
}

impl DecidedState {
    /// Returns the first state of the new lineage. Lost members remain members until an operator removes them by force,
    /// which rebuilds their slots from the remaining replicas.
    #[doc(hidden)]
    pub fn recovered(&self, recovery: &Recovery) -> Result<Self, NoRecovery> {
        let Recovery { lineage, change, epoch, root, ref survivors } = *recovery;
        if (self.epoch, self.root()) != (epoch, root) {
            return Err(NoRecovery::OtherState);
        }
        let survivor = |node: &NodeId| self.member(*node).ok_or(NoRecovery::NoMember);
        let members = survivors.iter().map(survivor).collect::<Result<Vec<_>, _>>()?;
        // An even number of voters tolerates no more failures than one voter fewer.
        let voters = members.len().min(VOTERS_MAX).saturating_sub(1) / 2 * 2 + 1;
        let mut after = Self {
            lineage,
            epoch: Epoch(epoch.0 + 1),
            parent: root,
            change,
            ancestor: Some(Ancestor { lineage: self.lineage, epoch, survivors: survivors.clone() }),
            voters: members.iter().take(voters).map(|member| member.occupant()).collect(),
            ..self.clone()
        };
        if after.registers().is_some() {
            // The lost voters may have moved slots, so no ballot of the old lineage may continue.
            after.raise_all_versions();
        }
        // The lost voters may have listed any member as a fallback.
        after.drain_all(after.epoch);
        after.recent_changes.push(change);
        let forgotten = after.recent_changes.len().saturating_sub(RECENT_CHANGES_MAX);
        after.recent_changes.drain(..forgotten);
        Ok(after)
    }

    /// Whether another lineage at this epoch supersedes this state: the cluster was recovered without this node.
    #[doc(hidden)]
    pub fn is_left_behind_by(&self, lineage: Lineage, epoch: Epoch) -> bool {
        let ancestor = self.ancestor.as_ref().map(|ancestor| ancestor.lineage);
        lineage != self.lineage && Some(lineage) != ancestor && epoch > self.epoch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{
        Delta,
        fixtures::{genesis, member},
    };

    fn cluster(members: u8) -> DecidedState {
        let deltas: Vec<Delta> = (2..=members).map(|number| Delta::AddMember(member(number))).collect();
        genesis(u16::from(members)).next(ChangeId(9), &deltas).unwrap().1
    }

    fn recovery(of: &DecidedState, survivors: &[u128]) -> Recovery {
        Recovery {
            lineage: Lineage(77),
            change: ChangeId(10),
            epoch: of.epoch,
            root: of.root(),
            survivors: survivors.iter().map(|node| NodeId(*node)).collect(),
        }
    }

    #[test]
    fn survivors_decide_in_a_lineage_of_their_own() {
        let lost = cluster(5);
        let left = lost.recovered(&recovery(&lost, &[4, 2])).unwrap();
        assert_eq!((left.lineage, left.epoch, left.parent), (Lineage(77), Epoch(3), lost.root()));
        assert_eq!(left.voters, [member(4).occupant()], "of two, one decides");
        assert_eq!(left.topology, lost.topology);
        assert_eq!(lost.recovered(&recovery(&lost, &[4, 2, 5])).unwrap().voters.len(), 3);
        assert_eq!(lost.recovered(&recovery(&lost, &[9])), Err(NoRecovery::NoMember));
        assert_eq!(cluster(4).recovered(&recovery(&lost, &[2])), Err(NoRecovery::OtherState));
    }

    #[test]
    fn only_the_old_lineage_is_left_behind() {
        let lost = cluster(3);
        let left = lost.recovered(&recovery(&lost, &[2])).unwrap();
        assert!(lost.is_left_behind_by(left.lineage, left.epoch));
        assert!(!left.is_left_behind_by(lost.lineage, Epoch(100)));
        assert!(!left.is_left_behind_by(left.lineage, Epoch(100)));
    }
}
