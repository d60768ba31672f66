//! The Paxos learner: holds the latest committed state and the entries that led to it.
//!
//! The chain only grows, and each entry follows from the previous state's hash. A state of the same lineage that does
//! not descend from the local one is reported as a fork and never adopted. Recent entries are kept in memory for peers
//! that lag a little; the others get a snapshot.

use super::{
    entry::{Entry, Refusal},
    state::{DecidedState, Root},
};
use rondel_proto::{id::Epoch, wire};
use std::{collections::VecDeque, sync::Arc};

/// The number of recent entries that are kept for lagging peers.
pub const CATCHUP_ENTRIES_MAX: usize = 256;

/// The data that brings a lagging node up to date.
#[wire(crate = rondel_proto, released = 0x36a9_8a0b_24f9_8833)]
#[derive(PartialEq, Eq)]
pub enum Catchup {
    /// The missing entries, in order.
    Entries(Vec<Entry>),
    /// A snapshot of the whole state, instead of entries.
    Snapshot {
        /// The state.
        state: Box<DecidedState>,
        /// The state's hash, as the sender computed it.
        root: Root,
    },
}

/// Why nothing was learnt. The state is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LearnError {
    /// The data belongs to another lineage.
    #[error("it belongs to another lineage")]
    WrongLineage,
    /// Earlier entries are missing.
    #[error("entries are missing after {have}")]
    Behind {
        /// The local epoch.
        have: Epoch,
    },
    /// One lineage has two histories. The node must stop committing entries.
    #[error("the consensus log has forked at epoch {epoch}")]
    Fork {
        /// The epoch at which the histories diverge, or a slightly later one.
        epoch: Epoch,
    },
    /// This release cannot apply the entry.
    #[error("this release cannot apply the consensus log: {0}")]
    Refused(Refusal),
}

/// The tail of the consensus log, as this node knows it.
#[derive(Debug, Clone)]
pub(super) struct Chain {
    state: Arc<DecidedState>,
    root: Root,
    /// Oldest first; the last one led to `state`.
    entries: VecDeque<Entry>,
}

impl Chain {
    pub(super) fn new(state: DecidedState) -> Self {
        Self { root: state.root(), state: Arc::new(state), entries: VecDeque::new() }
    }

    pub(super) fn state(&self) -> &Arc<DecidedState> {
        &self.state
    }

    pub(super) fn root(&self) -> Root {
        self.root
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.state.epoch
    }

    /// Returns the state hash at an epoch, if the entries in memory reach back to it.
    pub(super) fn root_at(&self, epoch: Epoch) -> Option<Root> {
        match self.epoch().0.checked_sub(epoch.0)? {
            0 => Some(self.root),
            1 => Some(self.state.parent),
            _ => self.entries.iter().find(|entry| entry.epoch.0 == epoch.0 + 1).map(|entry| entry.parent),
        }
    }

    /// Returns the entries in memory, oldest first.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    /// Returns what a node at epoch `have` lacks.
    pub(super) fn since(&self, have: Epoch) -> Catchup {
        let lacks = usize::try_from(self.epoch().0.saturating_sub(have.0)).unwrap_or(usize::MAX);
        match self.entries.len().checked_sub(lacks) {
            Some(skipped) => Catchup::Entries(self.entries.iter().skip(skipped).cloned().collect()),
            None => Catchup::Snapshot { state: Box::new(DecidedState::clone(&self.state)), root: self.root },
        }
    }

    /// Learns committed entries or a snapshot, and returns whether the state advanced.
    pub(super) fn learn(&mut self, catchup: Catchup) -> Result<bool, LearnError> {
        match catchup {
            Catchup::Entries(entries) => {
                let mut after = self.clone();
                for entry in entries {
                    after.follow(entry)?;
                }
                let grown = after.epoch() > self.epoch();
                *self = after;
                Ok(grown)
            }
            Catchup::Snapshot { state, root } => self.replace(*state, root),
        }
    }

    fn follow(&mut self, entry: Entry) -> Result<(), LearnError> {
        if entry.lineage != self.state.lineage {
            return Err(LearnError::WrongLineage);
        }
        if entry.epoch <= self.epoch() {
            return self.compare(&entry);
        }
        let state = self.state.apply(&entry).map_err(|refusal| match refusal {
            Refusal::NotNext { have, .. } => LearnError::Behind { have },
            Refusal::OtherParent { epoch } | Refusal::OtherRoot { epoch } => LearnError::Fork { epoch },
            other => LearnError::Refused(other),
        })?;
        self.advance(entry, Arc::new(state));
        Ok(())
    }

    /// Checks an already known entry against the local history. A mismatch is a fork.
    fn compare(&self, entry: &Entry) -> Result<(), LearnError> {
        let known = self.entries.iter().find(|known| known.epoch == entry.epoch);
        let same_root = known.is_none_or(|known| known.root == entry.root);
        let same_change = self.state.change_at(entry.epoch).is_none_or(|change| change == entry.change);
        match same_root && same_change {
            true => Ok(()),
            false => Err(LearnError::Fork { epoch: entry.epoch }),
        }
    }

    /// Appends one entry, with the state that results from it.
    pub(super) fn advance(&mut self, entry: Entry, state: Arc<DecidedState>) {
        self.root = entry.root;
        self.state = state;
        self.entries.push_back(entry);
        if self.entries.len() > CATCHUP_ENTRIES_MAX {
            self.entries.pop_front();
        }
    }

    /// Installs a snapshot. Its recent changes, one per epoch, must agree with the local state.
    fn replace(&mut self, state: DecidedState, root: Root) -> Result<bool, LearnError> {
        if state.lineage != self.state.lineage {
            return Err(LearnError::WrongLineage);
        }
        if state.root() != root {
            return Err(LearnError::Refused(Refusal::OtherRoot { epoch: state.epoch }));
        }
        if let Some(placement) = &state.topology.placement {
            placement.check().map_err(|error| LearnError::Refused(error.into()))?;
        }
        let (older, newer) =
            if state.epoch < self.epoch() { (&state, &*self.state) } else { (&*self.state, &state) };
        let contains = newer.change_at(older.epoch).is_none_or(|change| change == older.change);
        let same = state.epoch != self.epoch() || root == self.root;
        let follows = state.epoch.0 != self.epoch().0 + 1 || state.parent == self.root;
        if !(contains && same && follows) {
            return Err(LearnError::Fork { epoch: older.epoch });
        }
        let grown = state.epoch > self.epoch();
        if grown {
            *self = Self { root, state: Arc::new(state), entries: VecDeque::new() };
        }
        Ok(grown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{ChangeId, Delta, fixtures::genesis};

    fn grown(mut chain: Chain, entries: u64, salt: u128) -> Chain {
        for _ in 0..entries {
            let change = ChangeId(u128::from(chain.epoch().0) + salt);
            let (entry, state) = chain.state.next(change, &[Delta::SetJoinSecret(None)]).unwrap();
            chain.advance(entry, Arc::new(state));
        }
        chain
    }

    fn start() -> Chain {
        Chain::new(genesis(1))
    }

    #[test]
    fn who_lags_a_little_gets_entries_and_who_lags_much_the_state() {
        let ahead = grown(start(), 300, 10);
        for (have, whole) in [(1, true), (44, true), (45, false), (300, false), (301, false), (400, false)] {
            let catchup = ahead.since(Epoch(have));
            assert_eq!(matches!(catchup, Catchup::Snapshot { .. }), whole, "{have}");
            let mut behind = grown(start(), have.min(301) - 1, 10);
            assert_eq!(behind.learn(catchup), Ok(have < 301));
            assert_eq!((behind.epoch(), behind.root()), (ahead.epoch(), ahead.root()));
        }
    }

    #[test]
    fn a_gap_is_not_jumped() {
        let ahead = grown(start(), 5, 10);
        assert_eq!(start().learn(ahead.since(Epoch(3))), Err(LearnError::Behind { have: Epoch(1) }));
    }

    #[test]
    fn another_history_of_the_lineage_is_a_fork_in_every_form() {
        let ours = grown(start(), 4, 10);
        let theirs = grown(start(), 3, 5000);
        let longer = grown(theirs.clone(), 3, 5000);
        let snapshot =
            |chain: &Chain| Catchup::Snapshot { state: Box::new((*chain.state).clone()), root: chain.root };
        let all = [theirs.since(Epoch(1)), longer.since(Epoch(5)), snapshot(&theirs), snapshot(&longer)];
        for (case, catchup) in all.into_iter().enumerate() {
            let mut chain = ours.clone();
            assert!(matches!(chain.learn(catchup), Err(LearnError::Fork { .. })), "case {case}");
            assert_eq!(chain.root(), ours.root());
        }
    }

    #[test]
    fn an_older_state_of_the_same_history_changes_nothing() {
        let ours = grown(start(), 4, 10);
        let mut chain = ours.clone();
        assert_eq!(
            chain.learn(Catchup::Snapshot { state: Box::new(genesis(1)), root: genesis(1).root() }),
            Ok(false)
        );
        assert_eq!(chain.root(), ours.root());
    }

    #[test]
    fn another_lineage_is_never_taken_however_long_it_is() {
        let mut other = genesis(1);
        other.lineage.0 += 1;
        let other = grown(Chain::new(other), 9, 10);
        for catchup in [other.since(Epoch(1)), other.since(Epoch(0))] {
            assert_eq!(start().learn(catchup), Err(LearnError::WrongLineage));
        }
    }

    #[test]
    fn a_state_that_hashes_to_something_else_here_is_refused() {
        let ahead = grown(start(), 2, 10);
        let catchup = Catchup::Snapshot { state: Box::new((*ahead.state).clone()), root: Root([1; 32]) };
        assert!(matches!(start().learn(catchup), Err(LearnError::Refused(_))));
    }
}
