//! The Paxos proposer: one attempt to commit one entry.
//!
//! An attempt counts promises, then acceptances, then the stores that have persisted the committed entry. It proposes
//! the entry with the highest ballot that its promises report, and its own only if they report none. An attempt has one
//! ballot and one base state; if either changes, a new attempt begins.
//!
//! A change succeeds only once a majority of the *new* state's voters has its entry on disk. Suppose that an entry
//! replaces the only voter A by B. If A committed it alone, reported success and was wiped, no node would know the
//! entry.

use super::{
    acceptor::{Accepted, Ballot},
    entry::{AnyDelta, Delta, Entry},
    message::{Accept, Prepare},
    state::{ChangeId, DecidedState, Root},
};
use rondel_proto::id::{Epoch, NodeId, StoreId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A proposed change of the cluster state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The change's id, which is the same in all retries on any node.
    pub change: ChangeId,
    /// The deltas to apply.
    pub deltas: Vec<Delta>,
}

/// A proposal with deltas of any format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnyProposal {
    pub change: ChangeId,
    pub deltas: Vec<AnyDelta>,
}

impl From<Proposal> for AnyProposal {
    fn from(Proposal { change, deltas }: Proposal) -> Self {
        Self { change, deltas: deltas.into_iter().map(AnyDelta::Delta).collect() }
    }
}

/// The purpose of an attempt.
#[derive(Debug, Clone)]
pub(super) enum Goal {
    Write(AnyProposal),
    /// A linearizable read: learn everything that was committed when it began.
    Read(ChangeId),
}

impl Goal {
    pub(super) fn id(&self) -> ChangeId {
        match self {
            Self::Write(wanted) => wanted.change,
            Self::Read(id) => *id,
        }
    }
}

#[derive(Debug)]
enum Phase {
    Promising(BTreeMap<NodeId, Option<Accepted>>),
    Accepting { entry: Entry, after: Arc<DecidedState>, accepted_by: BTreeSet<NodeId> },
    Spreading { entry: Entry, after: Arc<DecidedState>, persisted_by: BTreeSet<NodeId> },
    Outbid,
}

#[derive(Debug)]
pub(super) struct Attempt {
    base: Arc<DecidedState>,
    parent: Root,
    ballot: Ballot,
    /// Both phases need all voters instead of a majority.
    is_unanimous: bool,
    phase: Phase,
}

/// The outcome of phase 1, once a quorum has promised.
pub(super) enum Promised {
    /// This entry may already be committed, so the proposer must complete it.
    Finish(Accepted),
    /// Nothing is committed after the attempt's base state.
    Free,
}

impl Attempt {
    pub(super) fn new(base: Arc<DecidedState>, parent: Root, ballot: Ballot, is_unanimous: bool) -> Self {
        Self { base, parent, ballot, is_unanimous, phase: Phase::Promising(BTreeMap::new()) }
    }

    /// The attempt's ballot, if it needs all voters.
    pub(super) fn unanimous_ballot(&self) -> Option<Ballot> {
        self.is_unanimous.then_some(self.ballot)
    }

    /// The state that the entry follows.
    pub(super) fn base(&self) -> &Arc<DecidedState> {
        &self.base
    }

    /// The epoch of the entry to commit.
    pub(super) fn epoch(&self) -> Epoch {
        Epoch(self.base.epoch.0 + 1)
    }

    pub(super) fn prepare(&self) -> Prepare {
        Prepare { lineage: self.base.lineage, epoch: self.epoch(), ballot: self.ballot, parent: self.parent }
    }

    /// Returns the accept request, if the attempt is in phase 2.
    pub(super) fn accept(&self) -> Option<Accept> {
        let Phase::Accepting { entry, .. } = &self.phase else { return None };
        Some(Accept { ballot: self.ballot, entry: entry.clone() })
    }

    pub(super) fn voters(&self) -> Vec<NodeId> {
        self.base.voters.iter().map(|voter| voter.node).collect()
    }

    pub(super) fn is_promising(&self) -> bool {
        matches!(self.phase, Phase::Promising(_))
    }

    /// Whether the current phase still waits for this voter's reply.
    pub(super) fn waits_for(&self, node: NodeId) -> bool {
        match &self.phase {
            Phase::Promising(promises) => !promises.contains_key(&node),
            Phase::Accepting { accepted_by, .. } => !accepted_by.contains(&node),
            Phase::Spreading { .. } | Phase::Outbid => false,
        }
    }

    /// Counts a promise. Returns the outcome of phase 1 when a quorum is reached.
    pub(super) fn promise(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        ballot: Ballot,
        accepted: Option<Accepted>,
    ) -> Option<Promised> {
        if !self.concerns(from, epoch, ballot) {
            return None;
        }
        let Phase::Promising(promises) = &mut self.phase else { return None };
        promises.insert(from, accepted);
        if !is_quorum(&self.base, self.is_unanimous, promises.len()) {
            return None;
        }
        let highest = promises.values().flatten().max_by_key(|accepted| accepted.ballot);
        Some(highest.cloned().map_or(Promised::Free, Promised::Finish))
    }

    /// Enters phase 2 with this entry and the state that results from it.
    pub(super) fn ask_for(&mut self, entry: Entry, after: DecidedState) {
        self.phase = Phase::Accepting { entry, after: Arc::new(after), accepted_by: BTreeSet::new() };
    }

    /// Counts an acceptance. Once a quorum has accepted, the entry is committed, and is returned with its state.
    pub(super) fn accepted(
        &mut self,
        from: NodeId,
        epoch: Epoch,
        ballot: Ballot,
    ) -> Option<(Entry, Arc<DecidedState>)> {
        if !self.concerns(from, epoch, ballot) {
            return None;
        }
        let Phase::Accepting { entry, after, accepted_by } = &mut self.phase else { return None };
        accepted_by.insert(from);
        if !is_quorum(&self.base, self.is_unanimous, accepted_by.len()) {
            return None;
        }
        let decided = (entry.clone(), Arc::clone(after));
        let (entry, after) = decided.clone();
        self.phase = Phase::Spreading { entry, after, persisted_by: BTreeSet::new() };
        Some(decided)
    }

    /// Counts a store that has persisted the committed entry. Returns the change once a majority of the new state's
    /// voters has it; only then may the old voters be retired.
    pub(super) fn persisted(&mut self, from: NodeId, store: StoreId, epoch: Epoch) -> Option<ChangeId> {
        let wanted = self.epoch();
        let Phase::Spreading { entry, after, persisted_by } = &mut self.phase else { return None };
        let votes = after.voters.iter().any(|voter| (voter.node, voter.store) == (from, store));
        if votes && epoch >= wanted {
            persisted_by.insert(from);
        }
        after.is_majority(persisted_by.len()).then_some(entry.change)
    }

    /// Returns the change being announced if a later entry is committed, which proves that a majority has it.
    pub(super) fn overtaken(&self, epoch: Epoch) -> Option<ChangeId> {
        self.spreads().filter(|_| epoch > self.epoch())
    }

    /// Returns the change that is committed and still being announced.
    pub(super) fn spreads(&self) -> Option<ChangeId> {
        let Phase::Spreading { entry, .. } = &self.phase else { return None };
        Some(entry.change)
    }

    /// Returns the old and new voters that have not acknowledged the committed entry.
    pub(super) fn to_tell(&self) -> Vec<NodeId> {
        let Phase::Spreading { after, persisted_by, .. } = &self.phase else { return Vec::new() };
        let all: BTreeSet<NodeId> =
            self.base.voters.iter().chain(&after.voters).map(|voter| voter.node).collect();
        all.difference(persisted_by).copied().collect()
    }

    /// Handles a refusal in favour of a higher ballot. Returns whether it ends the attempt.
    pub(super) fn outbid(&mut self, epoch: Epoch, ballot: Ballot, promised: Ballot) -> bool {
        let asks = matches!(self.phase, Phase::Promising(_) | Phase::Accepting { .. });
        let over = asks && epoch == self.epoch() && ballot == self.ballot && promised > ballot;
        if over {
            self.phase = Phase::Outbid;
        }
        over
    }

    fn concerns(&self, from: NodeId, epoch: Epoch, ballot: Ballot) -> bool {
        let votes = self.base.voters.iter().any(|voter| voter.node == from);
        votes && epoch == self.epoch() && ballot == self.ballot
    }
}

fn is_quorum(base: &DecidedState, is_unanimous: bool, votes: usize) -> bool {
    if is_unanimous { votes == base.voters.len() } else { base.is_majority(votes) }
}
