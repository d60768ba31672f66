//! The Paxos acceptor: what a voter has promised and accepted for the next entry of the consensus log.
//!
//! After a promise, no lower ballot is accepted. Promises and accepted entries survive a crash, because the [`Record`]
//! is durable before the reply is sent. Both apply only to the next entry, and are cleared when it is learnt. A voter
//! that forgot an accepted entry could accept another for the same epoch, and two halves of the cluster would follow
//! different states. For the same reason a voter is a node together with its store: a node that returns with a wiped
//! disk has no vote.

use super::{
    entry::Entry,
    learner::{Catchup, Chain, LearnError},
    message::{Accept, AcceptReply, Decided, DecidedReply, Prepare, PrepareReply, Refused},
    state::{DecidedState, Root},
};
use crate::ring::Occupant;
use rondel_proto::{
    id::{Epoch, Lineage, NodeId},
    wire,
};
use std::sync::Arc;

/// A Paxos ballot (proposal number), unique to one attempt.
#[wire(crate = rondel_proto)]
#[derive(Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// Increases with every attempt, past every ballot that the proposer has seen.
    pub round: u64,
    /// The proposer.
    pub node: NodeId,
    /// The proposer's start nonce, which keeps ballots unique if it reuses a round after a restart.
    pub nonce: u64,
}

/// An entry that a voter has accepted.
#[wire(crate = rondel_proto)]
#[derive(PartialEq, Eq)]
pub struct Accepted {
    /// The ballot in which it was accepted.
    pub ballot: Ballot,
    /// The entry.
    pub entry: Entry,
}

/// A node's persistent consensus state. It is durable before any reply that depends on it is sent.
#[wire(crate = rondel_proto, released = 0x1f89_d3ce_d31c_9608)]
#[derive(PartialEq, Eq)]
pub struct Record {
    /// The node and store that the record belongs to.
    pub owner: Occupant,
    /// The last state learnt.
    pub state: DecidedState,
    /// The hash of the last state learnt.
    pub root: Root,
    /// The promise for the next entry: no lower ballot is accepted.
    pub promised: Option<Ballot>,
    /// The last proposal accepted for the next entry.
    pub accepted: Option<Accepted>,
}

impl Record {
    /// Returns the record of a node that has just learnt this state.
    #[must_use]
    pub fn new(owner: Occupant, state: DecidedState) -> Self {
        Self { owner, root: state.root(), state, promised: None, accepted: None }
    }
}

/// The acceptor role of a node. If its record has changed, the record must be durable before a reply is sent.
#[derive(Debug)]
pub(super) struct Acceptor {
    me: Occupant,
    chain: Chain,
    promised: Option<Ballot>,
    accepted: Option<Accepted>,
    changed: bool,
}

impl Acceptor {
    pub(super) fn new(record: Record) -> Self {
        let Record { owner, state, promised, accepted, .. } = record;
        Self { me: owner, chain: Chain::new(state), promised, accepted, changed: false }
    }

    pub(super) fn me(&self) -> Occupant {
        self.me
    }

    pub(super) fn chain(&self) -> &Chain {
        &self.chain
    }

    pub(super) fn promised(&self) -> Option<Ballot> {
        self.promised
    }

    /// Returns the record to persist before the next reply, if it has changed since the last call.
    pub(super) fn take_changed(&mut self) -> Option<Record> {
        std::mem::take(&mut self.changed).then(|| self.record())
    }

    pub(super) fn record(&self) -> Record {
        Record {
            owner: self.me,
            state: DecidedState::clone(self.chain.state()),
            root: self.chain.root(),
            promised: self.promised,
            accepted: self.accepted.clone(),
        }
    }

    pub(super) fn prepare(&mut self, ask: &Prepare) -> PrepareReply {
        if let Err(refused) = self.may_vote(ask.lineage, ask.epoch, ask.parent) {
            return PrepareReply::Refused(refused);
        }
        if let Some(promised) = self.promised.filter(|promised| *promised >= ask.ballot) {
            return PrepareReply::Refused(Refused::Nack { epoch: ask.epoch, ballot: ask.ballot, promised });
        }
        (self.promised, self.changed) = (Some(ask.ballot), true);
        PrepareReply::Promise { epoch: ask.epoch, ballot: ask.ballot, accepted: self.accepted.clone() }
    }

    pub(super) fn accept(&mut self, ask: Accept) -> AcceptReply {
        let Accept { ballot, entry } = ask;
        let epoch = entry.epoch;
        if let Err(refused) = self.may_vote(entry.lineage, epoch, entry.parent) {
            return AcceptReply::Refused(refused);
        }
        if let Some(promised) = self.promised.filter(|promised| *promised > ballot) {
            return AcceptReply::Refused(Refused::Nack { epoch, ballot, promised });
        }
        self.promised = Some(ballot);
        self.accepted = Some(Accepted { ballot, entry });
        self.changed = true;
        AcceptReply::Accepted { epoch, ballot }
    }

    pub(super) fn decided(&mut self, decided: Decided) -> (DecidedReply, Result<bool, LearnError>) {
        let learnt = match decided.lineage == self.chain.state().lineage {
            true => self.learn(decided.catchup),
            false => Err(LearnError::WrongLineage),
        };
        let reply = match &learnt {
            Ok(_) => DecidedReply::Persisted { store: self.me.store, epoch: self.chain.epoch() },
            Err(LearnError::WrongLineage) => {
                DecidedReply::Refused(Refused::WrongLineage { lineage: self.chain.state().lineage })
            }
            Err(LearnError::Behind { have }) => DecidedReply::Refused(Refused::Behind { have: *have }),
            Err(LearnError::Fork { .. }) => DecidedReply::Refused(self.fork()),
            Err(LearnError::Refused(_)) => {
                DecidedReply::Refused(Refused::CannotFollow { have: self.chain.epoch() })
            }
        };
        (reply, learnt)
    }

    /// Learns committed entries, and returns whether any was new. New entries clear the promise and the accepted entry.
    pub(super) fn learn(&mut self, catchup: Catchup) -> Result<bool, LearnError> {
        let grown = self.chain.learn(catchup)?;
        if grown {
            self.forget_instance();
        }
        Ok(grown)
    }

    /// Appends an entry that this node's own proposer has committed, with the resulting state.
    pub(super) fn advance(&mut self, entry: Entry, state: Arc<DecidedState>) {
        self.chain.advance(entry, state);
        self.forget_instance();
    }

    /// Returns a refusal with this node's epoch and state hash, from which the proposer can detect a fork.
    pub(super) fn fork(&self) -> Refused {
        Refused::Fork { epoch: self.chain.epoch(), root: self.chain.root() }
    }

    fn forget_instance(&mut self) {
        (self.promised, self.accepted, self.changed) = (None, None, true);
    }

    /// The preconditions that prepare and accept share.
    fn may_vote(&self, lineage: Lineage, epoch: Epoch, parent: Root) -> Result<(), Refused> {
        let state = self.chain.state();
        if lineage != state.lineage {
            return Err(Refused::WrongLineage { lineage: state.lineage });
        }
        if epoch <= state.epoch {
            return Err(Refused::Decided(self.chain.since(Epoch(epoch.0.saturating_sub(1)))));
        }
        if epoch.0 > state.epoch.0 + 1 {
            return Err(Refused::Behind { have: state.epoch });
        }
        if parent != self.chain.root() {
            return Err(self.fork());
        }
        match state.is_voter(self.me) {
            true => Ok(()),
            false => Err(Refused::NotVoter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{ChangeId, fixtures::genesis};
    use rondel_proto::id::StoreId;

    fn acceptor() -> Acceptor {
        let state = genesis(1);
        Acceptor::new(Record::new(state.voters[0], state))
    }

    fn ballot(round: u64) -> Ballot {
        Ballot { round, node: NodeId(9), nonce: 1 }
    }

    fn prepare(of: &Acceptor, round: u64) -> Prepare {
        Prepare { lineage: Lineage(7), epoch: Epoch(2), ballot: ballot(round), parent: of.chain.root() }
    }

    fn accept(of: &Acceptor, round: u64) -> Accept {
        let (entry, _) = of.chain.state().next(ChangeId(u128::from(round) + 50), &[]).unwrap();
        Accept { ballot: ballot(round), entry }
    }

    #[test]
    fn a_promise_shuts_out_everything_below_it() {
        let mut voter = acceptor();
        assert!(matches!(voter.prepare(&prepare(&voter, 5)), PrepareReply::Promise { accepted: None, .. }));
        for round in [4, 5] {
            let reply = voter.prepare(&prepare(&voter, round));
            assert!(
                matches!(reply, PrepareReply::Refused(Refused::Nack { promised, .. }) if promised == ballot(5))
            );
        }
        let low = accept(&voter, 4);
        assert!(matches!(voter.accept(low), AcceptReply::Refused(Refused::Nack { .. })));
        let own = accept(&voter, 5);
        assert!(matches!(voter.accept(own), AcceptReply::Accepted { .. }));
    }

    #[test]
    fn a_later_promise_tells_what_was_accepted_even_after_a_restart() {
        let mut voter = acceptor();
        let value = accept(&voter, 3);
        voter.accept(value.clone());
        let mut again = Acceptor::new(voter.take_changed().unwrap());
        let reply = again.prepare(&prepare(&again, 4));
        let PrepareReply::Promise { accepted: Some(accepted), .. } = reply else { panic!("{reply:?}") };
        assert_eq!(accepted, Accepted { ballot: ballot(3), entry: value.entry });
        assert_eq!(again.promised(), Some(ballot(4)));
    }

    #[test]
    fn every_vote_changes_the_record_and_no_refusal_does() {
        let mut voter = acceptor();
        voter.prepare(&prepare(&voter, 5));
        assert!(voter.take_changed().is_some());
        voter.prepare(&prepare(&voter, 4));
        let low = accept(&voter, 4);
        voter.accept(low);
        assert!(voter.take_changed().is_none());
    }

    #[test]
    fn a_voter_with_another_store_does_not_vote() {
        let mut record = Record::new(genesis(1).voters[0], genesis(1));
        record.owner.store = StoreId(4);
        let mut wiped = Acceptor::new(record);
        assert_eq!(wiped.prepare(&prepare(&wiped, 1)), PrepareReply::Refused(Refused::NotVoter));
        let value = accept(&wiped, 1);
        assert_eq!(wiped.accept(value), AcceptReply::Refused(Refused::NotVoter));
        assert!(wiped.take_changed().is_none());
    }

    #[test]
    fn another_lineage_epoch_or_parent_gets_no_vote() {
        let mut voter = acceptor();
        let good = prepare(&voter, 1);
        let refused = |voter: &mut Acceptor, ask: &Prepare| match voter.prepare(ask) {
            PrepareReply::Refused(refused) => refused,
            other => panic!("{other:?}"),
        };
        let ask = Prepare { lineage: Lineage(8), ..good.clone() };
        assert_eq!(refused(&mut voter, &ask), Refused::WrongLineage { lineage: Lineage(7) });
        let ask = Prepare { epoch: Epoch(3), ..good.clone() };
        assert_eq!(refused(&mut voter, &ask), Refused::Behind { have: Epoch(1) });
        let ask = Prepare { parent: Root([3; 32]), ..good.clone() };
        assert!(matches!(refused(&mut voter, &ask), Refused::Fork { epoch: Epoch(1), .. }));
        let ask = Prepare { epoch: Epoch(1), ..good };
        assert!(matches!(refused(&mut voter, &ask), Refused::Decided(_)));
    }

    #[test]
    fn learning_an_entry_ends_its_instance() {
        let mut voter = acceptor();
        let value = accept(&voter, 3);
        voter.accept(value.clone());
        let decided = Decided { lineage: Lineage(7), catchup: Catchup::Entries(vec![value.entry]) };
        let (reply, learnt) = voter.decided(decided);
        assert_eq!(learnt, Ok(true));
        assert!(matches!(reply, DecidedReply::Persisted { epoch: Epoch(2), .. }));
        let record = voter.take_changed().unwrap();
        assert_eq!((record.promised, record.accepted, record.state.epoch), (None, None, Epoch(2)));
    }
}
