//! The consensus driver: executes the effects of this node's Paxos replica in order, and reports each new cluster state
//! to the node. State is persisted before any message that depends on it is sent.

use super::{
    forks::FORKED,
    shortage::VoterShortage,
    voting::{UnanimousAccept, UnanimousPrepare},
};
use crate::{
    cause::{Cause, NOTHING_CHANGED},
    consensus::{
        AnyDelta, AnyProposal, ChangeId, Decided, DecidedFile, DecidedState, Delta, Effect, LearnError,
        Record, Recovery, Replica, Reply, Report, Request, Root, StatePull, StatePullReply,
    },
    durable::DurableError,
    env::Rng,
    membership::DataDirError,
    node::Node,
    reply::{Failure, FailureCode, Outcome},
};
use parking_lot::Mutex;
use rondel_proto::{
    Wire, boxed,
    id::{Epoch, Lineage, NodeId},
};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{Mutex as AsyncMutex, MutexGuard, oneshot};

/// The timeout after which an attempt is retried.
pub(super) const ATTEMPT_MAX: Duration = Duration::from_secs(1);
/// How long a proposer tries to commit a change before it gives up.
pub(super) const CHANGE_MAX: Duration = Duration::from_secs(20);

pub(crate) struct ConsensusDriver {
    driver: AsyncMutex<Driver>,
    /// The last state that is durable. Its readers must not wait for `driver`, which is locked during each write.
    state: Mutex<Arc<DecidedState>>,
    waiting: Mutex<BTreeMap<ChangeId, oneshot::Sender<Result<(), ChangeError>>>>,
    rng: Mutex<Rng>,
}

struct Driver {
    replica: Replica,
    file: Arc<Mutex<DecidedFile>>,
    /// The epoch of the last record in the file.
    persisted: Epoch,
    /// The node has stopped, and a later run may be writing the file.
    ended: bool,
}

/// Why a change of the cluster state failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ChangeError {
    /// The change is invalid in the current state.
    #[error("{0}")]
    Refused(String),
    /// Too many changes are queued, or no majority of the voters answered. The message says whether the change may
    /// still be committed, which is possible if it reached some voters before they stopped answering.
    #[error("{0}")]
    Undecided(String),
}

impl ConsensusDriver {
    pub(crate) fn new(replica: Replica, file: DecidedFile, rng: Rng) -> Self {
        let (file, persisted) = (Arc::new(Mutex::new(file)), replica.state().epoch);
        Self {
            state: Mutex::new(replica.state().clone()),
            driver: AsyncMutex::new(Driver { replica, file, persisted, ended: false }),
            waiting: Mutex::default(),
            rng: Mutex::new(rng),
        }
    }

    pub(crate) fn state(&self) -> Arc<DecidedState> {
        self.state.lock().clone()
    }

    /// Locks the driver for a step in which the replica may vote.
    async fn step(&self, node: &Node) -> MutexGuard<'_, Driver> {
        let mut driver = self.driver.lock().await;
        let voting = node.voting(driver.replica.state().lineage);
        driver.replica.set_voting(voting);
        driver
    }

    /// The hash of this node's state at an epoch of a lineage, if it is still known.
    pub(crate) async fn root_at(&self, lineage: Lineage, epoch: Epoch) -> Option<Root> {
        let replica = &self.driver.lock().await.replica;
        replica.root_at(epoch).filter(|_| replica.state().lineage == lineage)
    }

    /// Returns the message that brings a peer at epoch `since` up to date.
    pub(crate) async fn news(&self, since: Epoch) -> Decided {
        self.driver.lock().await.replica.news(since)
    }

    /// Writes the consensus state anew if its files are lost, and returns whether they were.
    pub(crate) async fn restore_files(&self, node: &Node) -> Result<bool, DurableError> {
        let env = &node.shared.env;
        let file = self.driver.lock().await.file.clone();
        if !env.block(move || file.lock().is_lost()).await.unwrap_or(false) {
            return Ok(false);
        }

        let driver = self.driver.lock().await;
        let file = driver.file.clone();
        let record = driver.replica.record();
        let restore = move || file.lock().restore(&record).map(|()| true);
        env.block(restore).await.unwrap_or(Ok(false))
    }

    /// Stops taking part in consensus.
    pub(crate) async fn end(&self) {
        self.driver.lock().await.ended = true;
    }

    /// Commits a change. On success it is durable on a majority of the voters.
    pub(crate) async fn change(
        &self,
        node: &Arc<Node>,
        id: ChangeId,
        deltas: Vec<Delta>,
    ) -> Result<(), ChangeError> {
        self.change_any(node, id, deltas.into_iter().map(AnyDelta::Delta).collect()).await
    }

    pub(crate) async fn change_any(
        &self,
        node: &Arc<Node>,
        id: ChangeId,
        deltas: Vec<AnyDelta>,
    ) -> Result<(), ChangeError> {
        // A change that can't succeed yet would block this node's confirmation, which queues behind it.
        node.until_confirmed_for_registers().await?;
        self.decide(node, AnyProposal { change: id, deltas }, CHANGE_MAX).await
    }

    /// Tries for a few seconds to commit a new empty entry, by a majority or by all voters.
    pub(crate) async fn decide_empty_entry(&self, node: &Arc<Node>, is_unanimous: bool) -> bool {
        let change = ChangeId(node.shared.env.random_u128());
        if is_unanimous {
            self.driver.lock().await.replica.require_unanimity(change);
        }
        self.decide(node, AnyProposal { change, deltas: Vec::new() }, ATTEMPT_MAX * 2).await.is_ok()
    }

    #[boxed]
    async fn decide(
        &self,
        node: &Arc<Node>,
        wanted: AnyProposal,
        patience: Duration,
    ) -> Result<(), ChangeError> {
        if node.consensus.safeguards.current().fork_in(self.state().lineage).is_some() {
            return Err(ChangeError::Refused(FORKED.to_owned()));
        }
        node.until_checked().await;
        let (id, (sender, decided)) = (wanted.change, oneshot::channel());
        self.waiting.lock().insert(id, sender);
        let began = {
            let mut driver = self.step(node).await;
            match driver.replica.propose_any(wanted) {
                Ok(effects) => {
                    self.carry_out(node, &mut driver, effects).await.map_err(|error| error.to_string())
                }
                Err(busy) => Err(busy.to_string()),
            }
        };
        let outcome = match began {
            Ok(()) => self.until_decided(node, id, patience, decided).await,
            Err(why) => Err(ChangeError::Undecided(why)),
        };
        self.waiting.lock().remove(&id);
        outcome
    }

    async fn until_decided(
        &self,
        node: &Arc<Node>,
        id: ChangeId,
        patience: Duration,
        mut decided: oneshot::Receiver<Result<(), ChangeError>>,
    ) -> Result<(), ChangeError> {
        let env = &node.shared.env;
        let began = env.now();
        loop {
            let jitter = self.rng.lock().between(ATTEMPT_MAX, ATTEMPT_MAX * 2);
            let timeout = if node.is_majority_gone(&self.state()) { ATTEMPT_MAX } else { jitter };
            match env.timeout(timeout, &mut decided).await {
                Ok(Ok(outcome)) => return outcome,
                Ok(Err(_)) => return Err(given_up(None, false)),
                Err(_) => {}
            }
            let waited = env.now() - began;
            let shortage = node.lasting_voter_shortage(waited).await;

            let mut driver = self.step(node).await;
            // The change may have been committed while this task waited for the lock.
            if let Ok(outcome) = decided.try_recv() {
                return outcome;
            }
            let is_hopeless = waited >= patience || shortage.is_some();
            let (effects, is_certain) = match is_hopeless {
                true => driver.replica.give_up(id),
                false => (driver.replica.retry(), false),
            };
            let carried = self.carry_out(node, &mut driver, effects).await;
            carried.map_err(|error| ChangeError::Undecided(error.to_string()))?;
            if is_hopeless {
                return Err(given_up(shortage, is_certain));
            }
        }
    }

    pub(crate) async fn serve(&self, node: &Arc<Node>, request: Request, is_unanimous: bool) -> Outcome {
        let mut driver = self.step(node).await;
        let (effects, reply) = driver.replica.on_request_of_ballot(request, is_unanimous);
        let carried = self.carry_out(node, &mut driver, effects).await;
        carried.map_err(|error| Failure::because(FailureCode::StoreFailed, error))?;
        Ok(match reply {
            Reply::Prepare(reply) => reply.encode(),
            Reply::Accept(reply) => reply.encode(),
            Reply::Decided(reply) => reply.encode(),
        })
    }

    /// Starts a new lineage from this node's state. Until [`ConsensusDriver::announce`], only this node's votes follow it.
    pub(crate) async fn adopt(&self, node: &Arc<Node>, recovery: &Recovery) -> Result<(), ChangeError> {
        let own = self.state();
        let state = own.recovered(recovery).map_err(|why| ChangeError::Refused(why.to_string()))?;
        self.replace(node, &own, state).await
    }

    /// Replaces the state `own` by one of another lineage. The node follows it from [`ConsensusDriver::announce`] on.
    pub(crate) async fn replace(
        &self,
        node: &Arc<Node>,
        own: &DecidedState,
        state: DecidedState,
    ) -> Result<(), ChangeError> {
        let remembered = node.change_safeguards(|safeguards| {
            let left = own.ancestor.iter().map(|ancestor| ancestor.lineage).chain([own.lineage]);
            safeguards.earlier_lineages.extend(left);
            safeguards.earlier_lineages.sort_unstable();
            safeguards.earlier_lineages.dedup();
        });
        if !remembered.await {
            return Err(ChangeError::Undecided(Cause::DirectoryUnwritable.to_string()));
        }
        let mut driver = self.driver.lock().await;
        if driver.replica.root() != own.root() {
            return Err(ChangeError::Refused("the node's state has changed meanwhile".to_owned()));
        }
        let record = Record::new(driver.replica.me(), state);
        let persist = vec![Effect::Persist(Box::new(record.clone()))];
        let persisted = self.carry_out(node, &mut driver, persist).await;
        persisted.map_err(|error| ChangeError::Undecided(error.to_string()))?;
        driver.replica = Replica::new(record, node.shared.env.random_u64());
        *self.state.lock() = driver.replica.state().clone();
        Ok(())
    }

    /// Applies the replica's current state to the rest of the node.
    pub(crate) async fn announce(&self, node: &Arc<Node>) {
        let driver = self.driver.lock().await;
        node.learnt(driver.replica.state(), driver.replica.root());
    }

    pub(crate) async fn serve_pull(&self, pull: &StatePull) -> Outcome {
        Ok(self.driver.lock().await.replica.on_pull(pull).encode())
    }

    /// Fetches the committed entries that a peer has and this node lacks. Returns whether that has succeeded.
    #[boxed]
    pub(crate) async fn pull(&self, node: &Arc<Node>, from: NodeId) -> bool {
        let pull = self.driver.lock().await.replica.pull();
        let Ok(StatePullReply::Catchup(catchup)) = node.ask(from, &pull).await else { return false };

        // If the caller gave up during the write, the replica would have entries that the node never applies.
        let (sender, has_learnt) = oneshot::channel();
        let node = node.clone();
        node.shared.env.clone().spawn("sequence-learn", async move {
            let mut driver = node.consensus.driver.step(&node).await;
            let effects = driver.replica.learn(catchup);
            match node.consensus.driver.carry_out(&node, &mut driver, effects).await {
                Ok(()) => _ = sender.send(()),
                Err(error) => tracing::error!(%error, "the decided sequence can't be persisted"),
            }
        });
        has_learnt.await.is_ok()
    }

    /// Executes effects in order. The driver stays locked, so records are persisted in the order of the steps.
    async fn carry_out(
        &self,
        node: &Arc<Node>,
        driver: &mut Driver,
        effects: Vec<Effect>,
    ) -> Result<(), DataDirError> {
        let mut effects = if driver.ended { VecDeque::new() } else { VecDeque::from(effects) };
        while let Some(effect) = effects.pop_front() {
            match effect {
                Effect::Persist(record) => {
                    let record: Arc<Record> = Arc::from(record);
                    let since = std::mem::replace(&mut driver.persisted, record.state.epoch);
                    let entries = Arc::new(driver.replica.entries_between(since, record.state.epoch));
                    let written = node.write_durably(|| {
                        let (file, record, entries) = (driver.file.clone(), record.clone(), entries.clone());
                        move || file.lock().write_after(&entries, &record)
                    });
                    match written.await {
                        Ok(Ok(())) => {}
                        Ok(Err(error)) => {
                            node.fail(&format!("{}: {error}", Cause::ConsensusLogUnwritable));
                            return Err(error);
                        }
                        Err(_) => {
                            node.fail(&format!("{}: the write was lost", Cause::ConsensusLogUnwritable));
                            return Ok(());
                        }
                    }
                }
                Effect::Send { to, request } => {
                    self.send(node, to, driver.replica.is_unanimous(&request), request)
                }
                Effect::Report(report) => self.report(node, driver, report),
            }
        }
        Ok(())
    }

    fn send(&self, node: &Arc<Node>, to: NodeId, is_unanimous: bool, request: Request) {
        let node = node.clone();
        node.shared.env.clone().spawn("sequence-ask", async move {
            let mut reply = ask(&node, to, &request, is_unanimous).await;
            if is_unanimous && reply.as_ref().is_err_and(|failure| failure.code == FailureCode::Unsupported) {
                // A voter of an earlier release takes part in every ballot.
                reply = ask(&node, to, &request, false).await;
            }
            let Ok(reply) = reply else { return };
            let mut driver = node.consensus.driver.step(&node).await;
            let effects = driver.replica.on_reply(to, reply);
            // A failure has already taken the node out of service.
            let _ = node.consensus.driver.carry_out(&node, &mut driver, effects).await;
        });
    }

    fn report(&self, node: &Arc<Node>, driver: &Driver, report: Report) {
        match report {
            Report::Learnt(_) => {
                *self.state.lock() = driver.replica.state().clone();
                node.learnt(driver.replica.state(), driver.replica.root());
            }
            Report::Decided { change, epoch } => {
                let before = Epoch(epoch.0.saturating_sub(1));
                node.spread(driver.replica.state(), driver.replica.news(before));
                self.tell(change, Ok(()));
            }
            Report::Refused { change, why } => self.tell(change, Err(ChangeError::Refused(why.to_string()))),
            Report::Read { .. } | Report::Outbid => {}
            Report::Stopped(LearnError::Fork { .. }) => node.on_fork(driver.replica.state().lineage),
            Report::Stopped(error) => node.fail(&error.to_string()),
        }
    }

    fn tell(&self, change: ChangeId, outcome: Result<(), ChangeError>) {
        let waiting = self.waiting.lock().remove(&change);
        if let Some(sender) = waiting {
            let _ = sender.send(outcome);
        }
    }
}

async fn ask(node: &Node, to: NodeId, request: &Request, is_unanimous: bool) -> Result<Reply, Failure> {
    match request {
        Request::Prepare(prepare) if is_unanimous => {
            node.ask(to, &UnanimousPrepare { prepare: prepare.clone() }).await.map(Reply::Prepare)
        }
        Request::Accept(accept) if is_unanimous => {
            node.ask(to, &UnanimousAccept { accept: accept.clone() }).await.map(Reply::Accept)
        }
        Request::Prepare(prepare) => node.ask(to, prepare).await.map(Reply::Prepare),
        Request::Accept(accept) => node.ask(to, accept).await.map(Reply::Accept),
        Request::Decided(decided) => node.ask(to, decided).await.map(Reply::Decided),
    }
}

/// Returns the error for an abandoned change.
pub(super) fn given_up(shortage: Option<VoterShortage>, is_certain: bool) -> ChangeError {
    let why =
        shortage.map_or_else(|| "too few voters have answered".to_owned(), |shortage| shortage.to_string());
    ChangeError::Undecided(match is_certain {
        true => format!("{why}{NOTHING_CHANGED}"),
        false => format!("{why}: the change may still take place when they are back"),
    })
}
