//! The Paxos replica: a pure state machine that combines a node's acceptor, learner and proposer.
//!
//! It takes requests and replies, and returns [`Effect`]s that the driver executes in order. An [`Effect::Persist`]
//! must be durable before later effects run and before the reply is sent. Messages from the node to itself are handled
//! internally.
//!
//! The driver owns all timers. It calls [`Replica::retry`] after a random backoff following [`Report::Outbid`], and
//! whenever an attempt times out. Retrying is always safe.
//!
//! A proposer that gives up drops its change. If it kept trying, an operator who was told that a change had failed
//! would see it take effect once the voters returned.

use super::{
    acceptor::{Acceptor, Ballot, Record},
    learner::{Catchup, LearnError},
    message::{
        AcceptReply, Decided, DecidedReply, PrepareReply, Refused, Reply, Request, StatePull, StatePullReply,
    },
    proposer::{AnyProposal, Attempt, Goal, Promised, Proposal},
    state::{ChangeId, DecidedState},
};
use crate::ring::Occupant;
use rondel_proto::id::{Epoch, NodeId};
use std::{collections::VecDeque, sync::Arc};

/// The most queued proposals and reads. Further ones are refused.
const GOALS_MAX: usize = 64;

/// An action that the driver must execute, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Persist this record before continuing. If that fails, the replica must not be used again.
    Persist(Box<Record>),
    /// Send a request to another node, and pass its reply, if one comes, to [`Replica::on_reply`].
    Send {
        /// The recipient.
        to: NodeId,
        /// The request to send.
        request: Request,
    },
    /// Report an outcome.
    Report(Report),
}

/// An outcome that the replica reports to its driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Report {
    /// There is a new state: [`Replica::state`].
    Learnt(Epoch),
    /// The change is committed, at this epoch or earlier.
    Decided {
        /// The committed change.
        change: ChangeId,
        /// The epoch.
        epoch: Epoch,
    },
    /// The change is invalid in the current state. Nothing has changed.
    Refused {
        /// The change that was refused.
        change: ChangeId,
        /// The reason for the refusal.
        why: super::Refusal,
    },
    /// The state includes everything that was committed when the read began.
    Read {
        /// The id of the read.
        id: ChangeId,
        /// The epoch.
        epoch: Epoch,
    },
    /// Another proposer has a higher ballot. Retry after a random backoff.
    Outbid,
    /// A fatal error: the node must stop taking part in consensus.
    Stopped(LearnError),
}

/// Too many changes are queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{GOALS_MAX} changes of the cluster wait already: try again later")]
pub struct Busy;

/// The ballots in which a replica takes part as a voter. It learns entries in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Voting {
    Always,
    /// Only unanimous ballots: the replica may have forgotten promises, which the other voters remember.
    IfUnanimous,
    /// As `IfUnanimous` if the state uses registers, and otherwise as `Always`. The replica has restarted, and can't
    /// rule out a rollback.
    UnlessRegisters,
    Never,
}

/// A node's replica of the consensus log: acceptor, learner and proposer.
#[doc(alias = "consensus")]
#[doc(alias = "Paxos")]
#[derive(Debug)]
pub struct Replica {
    acceptor: Acceptor,
    voting: Voting,
    /// The change whose ballots need all voters.
    unanimous: Option<ChangeId>,
    start_nonce: u64,
    round: u64,
    /// The queued proposals and reads. The first is in progress.
    goals: VecDeque<Goal>,
    attempt: Option<Attempt>,
    /// The last own change that reached phase 2. Other proposers may complete it without this node.
    asked_for: Option<ChangeId>,
    stopped: Option<LearnError>,
    /// Requests from the node to itself.
    loopback: VecDeque<Request>,
}

impl Replica {
    /// Returns a replica that resumes from a durable record. `start_nonce` must be new at every start.
    #[must_use]
    pub fn new(record: Record, start_nonce: u64) -> Self {
        Self {
            acceptor: Acceptor::new(record),
            voting: Voting::Always,
            unanimous: None,
            start_nonce,
            round: 0,
            goals: VecDeque::new(),
            attempt: None,
            asked_for: None,
            stopped: None,
            loopback: VecDeque::new(),
        }
    }

    /// The last state that the node has learnt.
    #[must_use]
    pub fn state(&self) -> &Arc<DecidedState> {
        self.acceptor.chain().state()
    }

    /// Returns the current state and votes.
    #[doc(hidden)]
    pub fn record(&self) -> Record {
        self.acceptor.record()
    }

    /// The hash of the last state that the node has learnt.
    #[must_use]
    pub fn root(&self) -> super::Root {
        self.acceptor.chain().root()
    }

    /// Returns the state hash at an epoch, if it is still known.
    #[doc(hidden)]
    pub fn root_at(&self, epoch: Epoch) -> Option<super::Root> {
        self.acceptor.chain().root_at(epoch)
    }

    #[doc(hidden)]
    pub fn set_voting(&mut self, voting: Voting) {
        self.voting = voting;
    }

    /// Requires unanimous ballots for `change`, which the caller proposes next.
    #[doc(hidden)]
    pub fn require_unanimity(&mut self, change: ChangeId) {
        self.unanimous = Some(change);
    }

    /// Whether a request of this replica belongs to a ballot that needs all voters.
    #[doc(hidden)]
    pub fn is_unanimous(&self, request: &Request) -> bool {
        let ballot = match request {
            Request::Prepare(prepare) => prepare.ballot,
            Request::Accept(accept) => accept.ballot,
            Request::Decided(_) => return false,
        };
        self.attempt.as_ref().and_then(Attempt::unanimous_ballot) == Some(ballot)
    }

    /// The node and store of this replica.
    #[must_use]
    pub fn me(&self) -> Occupant {
        self.acceptor.me()
    }

    /// Proposes a change. The proposal ends with [`Report::Decided`] or [`Report::Refused`], and is lost only in a
    /// restart. It may then be proposed again under the same id, on any node.
    ///
    /// # Errors
    /// `Busy` if too many changes are queued. Nothing was proposed.
    pub fn propose(&mut self, proposal: Proposal) -> Result<Vec<Effect>, Busy> {
        self.propose_any(proposal.into())
    }

    #[doc(hidden)]
    pub fn propose_any(&mut self, wanted: AnyProposal) -> Result<Vec<Effect>, Busy> {
        self.begin(Goal::Write(wanted))
    }

    /// Returns the message that brings a peer at epoch `have` up to date.
    #[doc(hidden)]
    pub fn news(&self, have: Epoch) -> Decided {
        Decided { lineage: self.state().lineage, catchup: self.acceptor.chain().since(have) }
    }

    /// Returns the entries after epoch `since` up to `until`, as far as they are still in memory.
    #[doc(hidden)]
    pub fn entries_between(&self, since: Epoch, until: Epoch) -> Vec<super::Entry> {
        self.acceptor
            .chain()
            .entries()
            .filter(|entry| since < entry.epoch && entry.epoch <= until)
            .cloned()
            .collect()
    }

    /// Starts a linearizable read of the cluster state, which ends with [`Report::Read`].
    ///
    /// # Errors
    /// `Busy` if too many changes are queued. The read was not started.
    pub fn read(&mut self, id: ChangeId) -> Result<Vec<Effect>, Busy> {
        self.begin(Goal::Read(id))
    }

    /// Retries with a higher ballot, or resends a committed entry to the voters that have not acknowledged it.
    pub fn retry(&mut self) -> Vec<Effect> {
        let mut out = Vec::new();
        match &self.attempt {
            Some(attempt) if attempt.spreads().is_some() => self.tell(&mut out),
            _ => self.start_attempt(&mut out),
        }
        self.answer_own_requests(&mut out);
        out
    }

    /// Abandons a change, and returns whether it is certain never to be committed. That is not certain once a voter was
    /// asked to accept it. A change that is already committed continues to be announced.
    #[doc(hidden)]
    pub fn give_up(&mut self, change: ChangeId) -> (Vec<Effect>, bool) {
        let mut out = Vec::new();
        let decided = self.attempt.as_ref().and_then(Attempt::spreads);
        if decided == Some(change) {
            return (out, false);
        }
        let is_first = self.working_at() == Some(change);
        self.goals.retain(|goal| goal.id() != change);
        if is_first && decided.is_none() {
            self.start_attempt(&mut out);
        }
        self.answer_own_requests(&mut out);
        (out, self.asked_for != Some(change))
    }

    /// Handles a request from another node. The reply may be sent only after the effects have been executed.
    pub fn on_request(&mut self, request: Request) -> (Vec<Effect>, Reply) {
        self.on_request_of_ballot(request, false)
    }

    /// Like [`Replica::on_request`], where the sender has said whether its ballot is unanimous.
    #[doc(hidden)]
    pub fn on_request_of_ballot(&mut self, request: Request, is_unanimous: bool) -> (Vec<Effect>, Reply) {
        let mut out = Vec::new();
        let reply = self.serve(request, is_unanimous, &mut out);
        self.answer_own_requests(&mut out);
        (out, reply)
    }

    /// Handles another node's reply to a request.
    pub fn on_reply(&mut self, from: NodeId, reply: Reply) -> Vec<Effect> {
        let mut out = Vec::new();
        self.take_reply(from, reply, &mut out);
        self.answer_own_requests(&mut out);
        out
    }

    /// Returns the request that fetches newer entries from a peer.
    #[must_use]
    pub fn pull(&self) -> StatePull {
        let state = self.state();
        StatePull { lineage: state.lineage, epoch: state.epoch }
    }

    /// Answers a pull.
    #[must_use]
    pub fn on_pull(&self, pull: &StatePull) -> StatePullReply {
        let lineage = self.state().lineage;
        match pull.lineage == lineage {
            true => StatePullReply::Catchup(self.acceptor.chain().since(pull.epoch)),
            false => StatePullReply::WrongLineage { lineage },
        }
    }

    /// Learns the entries or the snapshot that a pull has returned.
    pub fn learn(&mut self, catchup: Catchup) -> Vec<Effect> {
        let mut out = Vec::new();
        if self.stopped.is_none() {
            let learnt = self.acceptor.learn(catchup);
            self.after_learning(learnt, &mut out);
        }
        self.answer_own_requests(&mut out);
        out
    }

    fn begin(&mut self, goal: Goal) -> Result<Vec<Effect>, Busy> {
        if self.goals.len() >= GOALS_MAX {
            return Err(Busy);
        }
        self.goals.push_back(goal);
        let mut out = Vec::new();
        if self.attempt.is_none() {
            self.start_attempt(&mut out);
        }
        self.answer_own_requests(&mut out);
        Ok(out)
    }

    /// Starts a new attempt at the first goal, on the current state, with a ballot above all known ones.
    fn start_attempt(&mut self, out: &mut Vec<Effect>) {
        self.attempt = None;
        if self.goals.is_empty() || self.stopped.is_some() {
            return;
        }
        let heard = self.acceptor.promised().map_or(0, |ballot| ballot.round);
        self.round = self.round.max(heard) + 1;
        let ballot = Ballot { round: self.round, node: self.me().node, nonce: self.start_nonce };
        let is_unanimous = self.unanimous == self.working_at();
        let attempt = Attempt::new(Arc::clone(self.state()), self.root(), ballot, is_unanimous);
        let prepare = Request::Prepare(attempt.prepare());
        for voter in attempt.voters() {
            self.send(voter, prepare.clone(), out);
        }
        self.attempt = Some(attempt);
    }

    fn finish(&mut self, report: Report, out: &mut Vec<Effect>) {
        self.goals.pop_front();
        out.push(Effect::Report(report));
        self.start_attempt(out);
    }

    fn send(&mut self, to: NodeId, request: Request, out: &mut Vec<Effect>) {
        match to == self.me().node {
            true => self.loopback.push_back(request),
            false => out.push(Effect::Send { to, request }),
        }
    }

    /// Handles the node's requests to itself, until none is left.
    fn answer_own_requests(&mut self, out: &mut Vec<Effect>) {
        while let Some(request) = self.loopback.pop_front() {
            let is_unanimous = self.is_unanimous(&request);
            let reply = self.serve(request, is_unanimous, out);
            self.take_reply(self.me().node, reply, out);
        }
    }

    fn serve(&mut self, request: Request, is_unanimous: bool, out: &mut Vec<Effect>) -> Reply {
        if self.stopped.is_some() {
            return self.refuse_for_good(&request);
        }
        let votes = match self.voting {
            Voting::Always => true,
            Voting::IfUnanimous => is_unanimous,
            Voting::UnlessRegisters => is_unanimous || self.state().registers().is_none(),
            Voting::Never => false,
        };
        let reply = match request {
            Request::Prepare(prepare) if !votes => {
                // Other voters promise this round, so the ballot that confirms this node must exceed it.
                self.round = self.round.max(prepare.ballot.round);
                Reply::Prepare(PrepareReply::Refused(Refused::NotVoter))
            }
            Request::Accept(_) if !votes => Reply::Accept(AcceptReply::Refused(Refused::NotVoter)),
            Request::Prepare(prepare) => Reply::Prepare(self.acceptor.prepare(&prepare)),
            Request::Accept(accept) => Reply::Accept(self.acceptor.accept(accept)),
            Request::Decided(decided) => {
                let (reply, learnt) = self.acceptor.decided(decided);
                self.after_learning(learnt, out);
                Reply::Decided(reply)
            }
        };
        self.persist(out);
        reply
    }

    fn refuse_for_good(&self, request: &Request) -> Reply {
        let refused = self.acceptor.fork();
        match request {
            Request::Prepare(_) => Reply::Prepare(PrepareReply::Refused(refused)),
            Request::Accept(_) => Reply::Accept(AcceptReply::Refused(refused)),
            Request::Decided(_) => Reply::Decided(DecidedReply::Refused(refused)),
        }
    }

    fn persist(&mut self, out: &mut Vec<Effect>) {
        if let Some(record) = self.acceptor.take_changed() {
            out.push(Effect::Persist(Box::new(record)));
        }
    }

    fn take_reply(&mut self, from: NodeId, reply: Reply, out: &mut Vec<Effect>) {
        match reply {
            Reply::Prepare(PrepareReply::Promise { epoch, ballot, accepted }) => {
                let promised = self.attempt.as_mut().and_then(|it| it.promise(from, epoch, ballot, accepted));
                if let Some(promised) = promised {
                    self.choose(promised, out);
                }
            }
            Reply::Accept(AcceptReply::Accepted { epoch, ballot }) => {
                let decided = self.attempt.as_mut().and_then(|it| it.accepted(from, epoch, ballot));
                if let Some((entry, after)) = decided {
                    self.acceptor.advance(entry, after);
                    self.persist(out);
                    out.push(Effect::Report(Report::Learnt(self.state().epoch)));
                    self.tell(out);
                    self.count_persisted(self.me(), self.state().epoch, out);
                }
            }
            Reply::Decided(DecidedReply::Persisted { store, epoch }) => {
                self.count_persisted(Occupant { node: from, store }, epoch, out);
                self.ask_again(from, epoch, out);
            }
            Reply::Prepare(PrepareReply::Refused(refused))
            | Reply::Accept(AcceptReply::Refused(refused))
            | Reply::Decided(DecidedReply::Refused(refused)) => self.refused(from, refused, out),
        }
    }

    /// Begins phase 2: completes an entry that a voter has accepted, or else proposes this node's own.
    fn choose(&mut self, promised: Promised, out: &mut Vec<Effect>) {
        let (Some(goal), Some(attempt)) = (self.goals.front(), &self.attempt) else { return };
        let base = Arc::clone(attempt.base());
        let next = match (promised, goal) {
            (Promised::Finish(accepted), _) => match base.apply(&accepted.entry) {
                Ok(after) => (accepted.entry, after),
                Err(refusal) => return self.stop(LearnError::Refused(refusal), out),
            },
            (Promised::Free, Goal::Read(id)) => {
                return self.finish(Report::Read { id: *id, epoch: base.epoch }, out);
            }
            (Promised::Free, Goal::Write(AnyProposal { change, .. })) if base.has_change(*change) => {
                // Each promise implies that its voter has persisted the base state, which includes this change.
                return self.finish(Report::Decided { change: *change, epoch: base.epoch }, out);
            }
            (Promised::Free, Goal::Write(AnyProposal { change, deltas })) => {
                match base.next_of_any(*change, deltas) {
                    Ok(next) => next,
                    Err(why) => return self.finish(Report::Refused { change: *change, why }, out),
                }
            }
        };
        self.ask_for(next, out);
    }

    fn ask_for(&mut self, (entry, after): (super::Entry, DecidedState), out: &mut Vec<Effect>) {
        let Some(attempt) = &mut self.attempt else { return };
        if self.goals.front().is_some_and(|goal| goal.id() == entry.change) {
            self.asked_for = Some(entry.change);
        }
        attempt.ask_for(entry, after);
        let (voters, accept) = (attempt.voters(), attempt.accept());
        for voter in voters {
            let Some(accept) = accept.clone() else { continue };
            self.send(voter, Request::Accept(accept), out);
        }
    }

    /// Announces the committed entry to the old and new voters.
    fn tell(&mut self, out: &mut Vec<Effect>) {
        let Some(attempt) = &self.attempt else { return };
        let me = self.me().node;
        let before = attempt.base().epoch;
        for node in attempt.to_tell().into_iter().filter(|node| *node != me) {
            self.catch_up(node, before, out);
        }
    }

    fn catch_up(&mut self, node: NodeId, have: Epoch, out: &mut Vec<Effect>) {
        self.send(node, Request::Decided(self.news(have)), out);
    }

    fn count_persisted(&mut self, by: Occupant, epoch: Epoch, out: &mut Vec<Effect>) {
        let change = self.attempt.as_mut().and_then(|attempt| attempt.persisted(by.node, by.store, epoch));
        if let Some(change) = change {
            self.after_spreading(change, out);
        }
    }

    fn after_spreading(&mut self, change: ChangeId, out: &mut Vec<Effect>) {
        let Some(epoch) = self.attempt.as_ref().map(Attempt::epoch) else { return };
        match self.goals.front() {
            Some(Goal::Write(wanted)) if wanted.change == change => {
                self.finish(Report::Decided { change, epoch }, out);
            }
            _ => self.start_attempt(out),
        }
    }

    /// Resends the current request to a lagging voter that has caught up.
    fn ask_again(&mut self, voter: NodeId, epoch: Epoch, out: &mut Vec<Effect>) {
        let Some(attempt) = &self.attempt else { return };
        if epoch != attempt.base().epoch || !attempt.waits_for(voter) {
            return;
        }
        let request = match attempt.accept() {
            Some(accept) => Request::Accept(accept),
            None if attempt.is_promising() => Request::Prepare(attempt.prepare()),
            None => return,
        };
        self.send(voter, request, out);
    }

    fn refused(&mut self, from: NodeId, refused: Refused, out: &mut Vec<Effect>) {
        match refused {
            Refused::Nack { epoch, ballot, promised } => {
                self.round = self.round.max(promised.round);
                if self.attempt.as_mut().is_some_and(|attempt| attempt.outbid(epoch, ballot, promised)) {
                    out.push(Effect::Report(Report::Outbid));
                }
            }
            Refused::Decided(catchup) if self.stopped.is_none() => {
                let learnt = self.acceptor.learn(catchup);
                self.after_learning(learnt, out);
            }
            Refused::Behind { have } if have < self.state().epoch => self.catch_up(from, have, out),
            Refused::Fork { epoch, root } if epoch == self.state().epoch && root != self.root() => {
                self.stop(LearnError::Fork { epoch }, out);
            }
            // This voter gives no vote. The others may form a quorum, or the attempt is retried.
            Refused::Decided(_)
            | Refused::Behind { .. }
            | Refused::Fork { .. }
            | Refused::WrongLineage { .. }
            | Refused::NotVoter
            | Refused::CannotFollow { .. } => {}
        }
    }

    /// If the state has advanced, restarts the attempt on it, or finishes one whose entry is already committed.
    fn after_learning(&mut self, learnt: Result<bool, LearnError>, out: &mut Vec<Effect>) {
        match learnt {
            Ok(true) => {
                self.persist(out);
                let epoch = self.state().epoch;
                out.push(Effect::Report(Report::Learnt(epoch)));
                let Some(attempt) = &self.attempt else { return };
                match attempt.overtaken(epoch) {
                    Some(change) => self.after_spreading(change, out),
                    None => self.start_attempt(out),
                }
            }
            Ok(false) | Err(LearnError::WrongLineage | LearnError::Behind { .. }) => {}
            Err(error @ (LearnError::Fork { .. } | LearnError::Refused(_))) => self.stop(error, out),
        }
    }

    fn stop(&mut self, error: LearnError, out: &mut Vec<Effect>) {
        self.attempt = None;
        self.goals.clear();
        self.stopped = Some(error.clone());
        out.push(Effect::Report(Report::Stopped(error)));
    }

    /// Returns the id of the proposal or read in progress.
    #[must_use]
    pub fn working_at(&self) -> Option<ChangeId> {
        self.goals.front().map(Goal::id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{fixtures::genesis, message::Prepare};

    #[test]
    fn an_abstaining_voter_outbids_the_ballots_that_it_has_refused() {
        let state = genesis(1);
        let mut replica = Replica::new(Record::new(state.voters[0], state.clone()), 1);
        replica.set_voting(Voting::IfUnanimous);

        let ballot = Ballot { round: 40, node: NodeId(9), nonce: 1 };
        let prepare = Prepare {
            lineage: state.lineage,
            epoch: Epoch(state.epoch.0 + 1),
            ballot,
            parent: replica.root(),
        };
        replica.on_request(Request::Prepare(prepare));
        replica.propose(Proposal { change: ChangeId(77), deltas: Vec::new() }).unwrap();

        assert!(replica.attempt.unwrap().prepare().ballot > ballot);
    }
}
