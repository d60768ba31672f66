//! Replica moves: brings the replicas of existing keys in line with a changed replication factor.
//!
//! The application records each change in its property sets, and adapts its quorums meanwhile. The members then run an
//! [`attempt`] together, whose steps are those of the [`mover`].
//!
//! Each member records its progress in the cluster state, and begins a step once all have finished the one before:
//!
//! 1. It confirms the attempt. A member that was cut off could otherwise write to the former slots alone, after the copy.
//! 2. It waits until earlier requests have ended, and the hints from an absence have arrived.
//! 3. It raises the N in its rows, tombstones and hints, or else the hash trees of the further slots would omit them.
//! 4. It completes an anti-entropy comparison with every other owner.
//! 5. The leader switches reads to the new N, unless the factor has changed again meanwhile.
//! 6. All members confirm a further attempt, so none still reads the former slots. The leader then ends the move.
//!
//! An attempt is void if the members or the owners change, or if its leader restarts. Release 0.1.6 uses only the new N, so
//! no move runs while a member has that release. Steps 1 to 5 run as a repair after the upgrade.
//!
//! The model in `xtask/models/src/replica_moves.rs` fails without any one of these rules.

mod attempt;
mod mover;

use super::{ChangeError, Cluster, Node, Operator, links::ApplyLinkSettings};
use crate::{
    consensus::{PropertySet, StatePull},
    vnode::{CONTROL, service_code},
    worker_names,
};
use attempt::{AttemptRecords, MemberStage};
use futures_util::future::BoxFuture;
use rondel_proto::{Message as _, id::NodeId};
use std::sync::{Arc, OnceLock, Weak};

/// An application's record of the changes of its replication factors: see [`Cluster::move_replicas`].
pub trait ReplicaMoves: Send + Sync + 'static {
    /// Returns the moves that have not ended, as this node knows them.
    fn pending(&self) -> Vec<ReplicaMove>;

    /// Whether the moves concern the keys of a service.
    fn concerns(&self, service: &str) -> bool;

    /// Returns the number of slots that must hold a key: during a move, the greatest of its replication factors.
    fn slots(&self, service: &str, key: &[u8]) -> Option<u8>;

    /// Commits the end of a move's phase. It must do nothing if the move has changed since `pending` returned it.
    fn complete<'a>(&'a self, of: &'a ReplicaMove) -> BoxFuture<'a, Result<(), ChangeError>>;

    /// Turns a move into a [repair](MovePhase::Repair), because a member's release can't take part.
    fn abandon<'a>(&'a self, of: &'a ReplicaMove) -> BoxFuture<'a, Result<(), ChangeError>>;
}

/// A change of the replication factor of some keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMove {
    /// Names the keys for operators.
    pub subject: String,
    /// The replication factor for which all keys have their replicas.
    pub from: u8,
    /// The new replication factor.
    pub to: u8,
    /// What remains to be done.
    pub phase: MovePhase,
    /// The property set that records the move.
    pub record: PropertySet,
}

/// The phase of a [`ReplicaMove`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MovePhase {
    /// Reads use the former factor, and writes meet their quorum for both. The phase ends when all rows are copied.
    Copy,
    /// Reads use the new factor, and writes still meet both quorums. The phase ends when all members know that.
    Switch,
    /// Requests use only the new factor, as in releases up to 0.1.6. The phase ends when all rows are copied.
    Repair,
}

/// The pending replica moves of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MoveProgress {
    /// The moves that have not ended.
    pub moves: Vec<ReplicaMove>,
    /// What they wait for.
    pub step: MoveStep,
    /// The members that have yet to take this step.
    pub members: Vec<NodeId>,
}

/// What the replica moves wait for. It is displayed as a phrase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MoveStep {
    /// Members run an earlier release.
    Upgrade,
    /// Members are down.
    Return,
    /// Slots are moving to other owners.
    Handoff,
    /// Members have not confirmed that they know the change.
    Confirm,
    /// Members wait for the deadline of earlier requests, or record the new factor in their rows.
    Raise,
    /// Members fetch the rows that they lack.
    Fetch,
}

/// A weak reference to the application's record, which may own the node.
#[derive(Default)]
pub(super) struct ReplicaMovesSlot(OnceLock<Weak<dyn ReplicaMoves>>);

impl std::fmt::Display for MoveStep {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(match self {
            Self::Upgrade => "members to be upgraded",
            Self::Return => "members that are down",
            Self::Handoff => "the end of ownership handoff",
            Self::Confirm => "members to confirm the change",
            Self::Raise => "members to finish earlier requests and mark their rows",
            Self::Fetch => "members to fetch their replicas",
        })
    }
}

impl Cluster {
    /// Moves replicas after each change of a replication factor, for as long as the node runs. Every member must call it at
    /// its start. Later calls do nothing.
    #[doc(alias = "n_val")]
    pub fn move_replicas(&self, moves: Arc<dyn ReplicaMoves>) {
        if self.0.replica_moves.0.set(Arc::downgrade(&moves)).is_ok() {
            self.0.start_worker(worker_names::REPLICA_MOVES, move |node| mover::run(node, moves.clone()));
        }
    }

    /// Whether a new move can be carried out: this node [moves replicas](Self::move_replicas), and knows of no member whose
    /// release can't.
    #[must_use]
    pub fn can_move_replicas(&self) -> bool {
        self.0.replica_moves.0.get().is_some() && self.0.members_without_moves().is_empty()
    }
}

impl Operator<'_> {
    /// Returns the pending replica moves, if there are any. It contacts no other node.
    #[must_use]
    pub fn replica_moves(self) -> Option<MoveProgress> {
        let moves = Some(self.0.pending_replica_moves()).filter(|moves| !moves.is_empty())?;
        let (step, members) = self.0.replica_move_step()?;
        Some(MoveProgress { moves, step, members })
    }
}

impl Node {
    pub(super) fn pending_replica_moves(&self) -> Vec<ReplicaMove> {
        self.replica_moves.0.get().and_then(Weak::upgrade).map(|moves| moves.pending()).unwrap_or_default()
    }

    /// Returns the members whose last handshake showed a release up to 0.1.6.
    fn members_without_moves(&self) -> Vec<NodeId> {
        // Moves have no message of their own, and came with the same release as this one.
        let control = service_code(CONTROL);
        let mut earlier =
            self.shared.transport.peers_with_only((control, StatePull::ID), (control, ApplyLinkSettings::ID));
        let topology = self.shared.topology();
        earlier.retain(|node| topology.as_ref().is_some_and(|topology| topology.members.contains_key(node)));
        earlier
    }

    fn replica_move_step(self: &Arc<Self>) -> Option<(MoveStep, Vec<NodeId>)> {
        let topology = self.shared.topology()?;
        let earlier = self.members_without_moves();
        if !earlier.is_empty() {
            return Some((MoveStep::Upgrade, earlier));
        }
        let down =
            Vec::from_iter(self.shared.peers().iter().filter(|(_, peer)| !peer.up).map(|(node, _)| *node));
        if !down.is_empty() {
            return Some((MoveStep::Return, down));
        }
        let Some(records) = AttemptRecords::read(self, &topology) else {
            return Some((MoveStep::Handoff, Vec::new()));
        };

        let lowest = records.lowest_stage();
        let step = match lowest {
            MemberStage::Unaware | MemberStage::Fetched => MoveStep::Confirm,
            MemberStage::Knows => MoveStep::Raise,
            MemberStage::Raised => MoveStep::Fetch,
        };
        Some((step, records.members_at(lowest)))
    }
}
