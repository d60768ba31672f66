//! The Paxos rounds of one batch of operations on a register.
//!
//! A reply is sent only once the value that it rests on is known to be chosen. That includes refusals. If only A had x
//! and a read returned it, a read after A's death would return the value before x.
//!
//! A coordinator skips phase 1 for a key that it has written last, by proposing the next *step* of the same ballot. It
//! returns to phase 1 after a refusal, a new partition version or a restart, and when a peer has suspected it: others
//! may then have written so often that the outcome of a refused step would be unknown. A coordinator that keeps losing
//! rounds, and has proposed no change, returns its operations to their senders, so that a nearer rival can't starve
//! them.

use super::{
    MAJORITY_WAIT, RETRY_PAUSE, RegisterError, Target,
    accept::DeltaBase,
    evaluation::{Evaluator, RoundOperation, Verdict},
    large_prepares::LARGE_BYTES,
    lock_queue::{GrantedTurn, LockState},
    phase::{Encoded, Phase},
    quorum_read,
};
use crate::{
    caspaxos::{Action, Attempts, Ballot, CallAttempt, Item, Proposal, Resolution, message},
    dispatch::Shared,
    env::Backoff,
    request::{RequestError, allowance::wait_for_charge},
    store::row::{Body, Row},
    topology::Topology,
    vnode::{fetch, row_memory::RowLimit},
};
use bytes::Bytes;
use rondel_proto::{
    Msg, boxed,
    id::{NodeId, Ver},
};
use rondel_spool::{RowBudget, RowCharge, RowRole};
use std::{sync::Arc, time::Duration};

/// The range of the random pause after a round was preempted. It doubles with each further loss.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));
/// How long a round waits for a newer cluster state that an acceptor has revealed.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// A coordinator that has lost this many rounds, over at least this time, has a rival that is nearer to the majority.
const OUTRUN_AFTER: (u32, Duration) = (2, Duration::from_millis(250));

/// Operations that take effect together, in order.
pub(super) struct Batch<'a> {
    shared: &'a Arc<Shared>,
    target: &'a Target,
    operations: Vec<RoundOperation>,
    attempts: Attempts<EvaluatedBatch>,
    cache: BallotCache<'a>,
    turn: Option<GrantedTurn>,
    /// The memory for a large row, or for large operations.
    charge: Option<RowCharge>,
}

/// The result of a batch.
#[derive(Clone)]
pub(super) struct EvaluatedBatch {
    pub(super) verdicts: Vec<Verdict>,
    pub(super) locks: LockState,
    /// The size of the value before or after the batch, whichever is larger.
    pub(super) row_bytes: usize,
}

/// Where a batch finds the previous write, whose ballot saves it phase 1. A ballot is in at most one cache, so that no
/// two proposals get its next step.
pub(super) enum BallotCache<'a> {
    /// In the node's cache and its own replica.
    Node,
    /// Nowhere. The batch leaves its own ballot in the node's cache.
    Bypassed,
    /// In the memory of a sender that runs the rounds itself.
    Sender(&'a mut Option<Item>),
}

/// The result of phase 1: the value that a proposal must build on, and the ballot to propose it under.
struct Basis {
    ballot: Ballot,
    newest: Option<Item>,
    token_floor: u64,
    /// The newest value is known to be chosen and current.
    is_proven: bool,
    /// The promises are those of the previous write, so another coordinator may have written since.
    is_cached: bool,
}

/// Why a round failed.
enum Obstacle {
    /// An acceptor has promised a higher ballot.
    Preempted,
    /// A node knows a newer partition version.
    Stale(NodeId, Ver),
    NoMajority,
    /// The row, or the operations, have this many bytes, which the batch's charge does not cover.
    LacksMemory(usize),
    /// A retry would not help.
    Fatal(RegisterError),
}

impl<'a> Batch<'a> {
    pub(super) fn new(
        shared: &'a Arc<Shared>,
        target: &'a Target,
        operations: Vec<RoundOperation>,
        cache: BallotCache<'a>,
        turn: Option<GrantedTurn>,
    ) -> Self {
        Self { shared, target, operations, attempts: Attempts::default(), cache, turn, charge: None }
    }

    /// Repeats rounds until one succeeds, and returns the outcome of each operation.
    #[boxed]
    pub(super) async fn commit(&mut self) -> Result<EvaluatedBatch, RegisterError> {
        let shared = self.shared;
        let env = &shared.env;
        let mut began = env.now();
        let mut preemptions = 0;
        let mut failing_since = None;
        let error = loop {
            let topology = match shared.topology_for_requests() {
                Ok(topology) => topology,
                Err(why) => break RequestError::not_serving(why).into(),
            };
            let is_progress = match self.round(&topology).await {
                Ok(outcomes) => return Ok(outcomes),
                Err(Obstacle::Fatal(error)) => break error,
                Err(Obstacle::Preempted) => {
                    shared.metrics.registers.preempted.increment(1);
                    // It would lose every round while the key is busy. Its senders can still turn to the rival.
                    let is_outrun = preemptions + 1 >= OUTRUN_AFTER.0
                        && env.now() >= began + OUTRUN_AFTER.1 * env.lag().slowdown();
                    if is_outrun && self.attempts.is_empty() {
                        break RegisterError::Unavailable;
                    }

                    // The first refusal usually only means that this node's rounds were behind.
                    if preemptions > 0 {
                        let limit = BACKOFF.pause_after(preemptions);
                        let micros = u64::try_from(limit.as_micros()).unwrap_or(u64::MAX);
                        env.sleep(Duration::from_micros(1_000 + shared.random_below(micros))).await;
                    }
                    preemptions += 1;
                    true
                }
                Err(Obstacle::Stale(node, ver)) => {
                    let partition = topology.partition(self.target.at.position);
                    let until = self.target.deadline.min(env.now() + CATCH_UP_MAX);
                    shared.newer(partition, ver, node, until).await.is_some()
                }
                Err(Obstacle::NoMajority) => false,
                Err(Obstacle::LacksMemory(bytes)) => {
                    // Waiting for more while holding some could deadlock.
                    let bytes = bytes.max(self.row_bytes_max());
                    self.charge = None;
                    // Beside the three copies of any coordinator, phase 1 brings the old value from each owner.
                    let bytes = 2 * bytes;
                    match Box::pin(wait_for_charge(shared, RowRole::Coordinator, bytes, self.target.deadline))
                        .await
                    {
                        Ok(charge) => self.charge = Some(charge),
                        Err(error) => break error.into(),
                    }
                    began = env.now();
                    true
                }
            };
            if is_progress {
                failing_since = None;
            } else if self.attempts.is_empty()
                || env.now() >= *failing_since.get_or_insert(env.now()) + MAJORITY_WAIT
            {
                // Before any attempt, the sender can still try another coordinator.
                break RegisterError::Unavailable;
            } else {
                env.sleep(RETRY_PAUSE).await;
            }
            if env.now() >= self.target.deadline {
                break RegisterError::Unavailable;
            }
        };
        Err(if self.attempts.is_empty() { error } else { RegisterError::Unknown })
    }

    async fn round(&mut self, topology: &Arc<Topology>) -> Result<EvaluatedBatch, Obstacle> {
        let shared = self.shared;
        let at = &self.target.at;
        let operation_bytes = self.operations.iter().map(|it| it.operation.body.len()).sum();
        if operation_bytes > self.row_bytes_max() {
            return Err(Obstacle::LacksMemory(operation_bytes));
        }

        let Basis { ballot, newest, token_floor, is_proven, is_cached } = match self.cached_basis(topology)? {
            Some(basis) => basis,
            None => self.prepare(topology).await?,
        };
        let previous = newest.as_ref().map(|item| item.ballot);
        let base = newest.as_ref().and_then(|item| DeltaBase::of(topology, item));
        // An earlier attempt may have been chosen although its replies were lost. A blind retry would apply it twice.
        let applied = match self.attempts.resolve(newest.as_ref()) {
            Resolution::Applied(outcomes) => Some(outcomes.clone()),
            Resolution::NotApplied => None,
            Resolution::Unknown => return Err(Obstacle::Fatal(RegisterError::Unknown)),
        };
        // An attempt that is not in the history is void only once a higher ballot is chosen.
        let must_void = applied.is_none() && !self.attempts.is_empty();
        let ver = topology.ver(topology.partition(at.position));
        let token_base = topology.registers().unwrap_or_default().token_base(ver);
        // A lock or a fence on a key without a row must not look like a delete.
        let may_fence = topology.is_finalized()
            && self.operations.iter().any(|it| it.caller.attempt.is_some_and(CallAttempt::is_retry));
        let needs_placeholder = may_fence || topology.transactions().is_some();
        let newest = newest.or_else(|| needs_placeholder.then(|| Item::tombstone(Item::PLACEHOLDER_TOKEN)));
        let proposal = Proposal::new(newest, token_floor.max(token_base));
        let (proposal, outcomes) = match applied {
            Some(outcomes) => (proposal, outcomes),
            None => self.evaluate(topology.clone(), proposal).await,
        };
        let is_changed = proposal.is_changed();
        if !is_changed && !must_void && !proposal.must_resend() {
            // The newest value of a majority may not be chosen, and a later read could then return an older one.
            if is_proven {
                return Ok(outcomes);
            }
            // Operations that only wait need no proof. If the key is free by now, the lock queue finds that out.
            let only_waits = topology.has_upgraded_transactions()
                && outcomes.verdicts.iter().all(|verdict| matches!(verdict, Verdict::Blocked(_)));
            if let Some(previous) = previous.filter(|_| is_cached)
                && (only_waits || self.is_current(topology, previous).await)
            {
                shared.registers.ballots.keep_ballot(at, previous);
                return Ok(outcomes);
            }
        }

        let id = shared.registers.ballots.new_attempt();
        let item = Item { ballot, ..proposal.finish(id) };
        let token = item.token;
        let frees_room =
            !is_changed || item.payload.is_none() || self.operations.iter().all(|it| it.operation.frees_room);
        let quorums = self.target.quorums(topology);
        let copy = matches!(self.cache, BallotCache::Sender(_)).then(|| item.clone());
        let sent_at = shared.env.now();
        let mut phase = Phase::new(shared, topology, self.target);
        shared.metrics.registers.rounds.increment(1);
        phase.propose(&quorums.acceptors(), item, base.as_ref(), frees_room);
        // A moving slot accepts only through both of its sides, or the next owner could lack a chosen value.
        if phase.reach(|has| quorums.can_accept(has)).await {
            shared.registers.locks.observe_write(shared.env.now() - sent_at);
            match &mut self.cache {
                BallotCache::Sender(previous) => **previous = copy,
                BallotCache::Node | BallotCache::Bypassed => shared.registers.ballots.keep_ballot(at, ballot),
            }
            return Ok(outcomes);
        }
        if is_changed && !phase.had_no_effect() {
            self.attempts.push(id, token, outcomes);
        }
        Err(self.obstacle(topology, &phase))
    }

    async fn is_current(&self, topology: &Topology, ballot: Ballot) -> bool {
        let mut phase = Phase::new(self.shared, topology, self.target);
        let found = quorum_read::read(topology, &mut phase, None).await;
        found.flatten().is_some_and(|found| found.ballot == ballot)
    }

    /// Skips phase 1 if the cache has the previous write.
    fn cached_basis(&mut self, topology: &Topology) -> Result<Option<Basis>, Obstacle> {
        let cached = match &mut self.cache {
            BallotCache::Node => {
                let row = fetch::look_up(&*self.shared.durable, &self.target.at, self.row_bytes_max());
                let row = row.transpose().map_err(Obstacle::LacksMemory)?;
                row.and_then(|(row, is_trusted)| self.own_write(&row?, is_trusted))
            }
            BallotCache::Bypassed => None,
            BallotCache::Sender(previous) => {
                let item = previous.take().filter(|item| item.token != Item::PLACEHOLDER_TOKEN);
                item.and_then(|item| {
                    Some((Ballot { step: item.ballot.step.checked_add(1)?, ..item.ballot }, item))
                })
            }
        };
        let Some((ballot, item)) = cached else { return Ok(None) };

        // A proposal that can't reach a majority would turn a certain failure into an unknown outcome.
        let is_usable =
            ballot.ver == self.ballot_ver(topology) && self.target.has_majority(self.shared, topology);
        Ok(is_usable.then_some(Basis {
            ballot,
            newest: Some(item),
            token_floor: 0,
            is_proven: false,
            is_cached: true,
        }))
    }

    /// Returns the size of the largest row for which the batch has memory.
    fn row_bytes_max(&self) -> usize {
        self.charge.as_ref().map_or(RowBudget::SMALL_BYTES, RowCharge::row_bytes_max)
    }

    /// Returns the next ballot and this node's own row, if the row holds the value that this node has committed last.
    fn own_write(&self, row: &Bytes, is_trusted: bool) -> Option<(Ballot, Item)> {
        let shared = self.shared;
        let Target { service, at, n, .. } = self.target;
        let service = &shared.master.services[*service];
        let row = service.row(at, row, is_trusted);
        let Ok(Row { body: Body::Item(item), n_val, .. }) = row else { return None };
        let item = Msg::<Item>::from_bytes(item).ok().filter(|_| n_val == *n)?;
        // Only phase 1 yields the floor for the first token after a placeholder. An intent has its token already.
        let only_releases = self.operations.iter().all(|it| it.operation.message == message::RELEASE);
        if item.token == Item::PLACEHOLDER_TOKEN && !only_releases {
            return None;
        }
        let ballot = shared.registers.ballots.next_step(at, Item::ballot_of(&item))?;
        Some((ballot, item.to_owned().exported(shared.gc.uptime.now_ms())))
    }

    /// Runs phase 1 with a new ballot.
    async fn prepare(&self, topology: &Topology) -> Result<Basis, Obstacle> {
        let shared = self.shared;
        let quorums = self.target.quorums(topology);
        let ballot = shared.registers.ballots.new_ballot(self.ballot_ver(topology));
        let mut phase = Phase::new(shared, topology, self.target);
        phase.row_limit = self.charge.as_ref().map_or(RowLimit::SMALL, RowLimit::of);
        phase.send(&quorums.promisers(), &Encoded::new(self.target.n, Action::Prepare(ballot), false));
        if !phase.reach(|has| quorums.can_promise(has)).await {
            return Err(phase
                .needed_bytes
                .map_or_else(|| self.obstacle(topology, &phase), Obstacle::LacksMemory));
        }
        let reports = phase.reports;
        let newest = reports.iter().filter_map(|(_, report)| report.ballot()).max();
        let is_proven = quorums.prove(&reports, newest);
        let token_floor = reports.iter().map(|(_, report)| report.token_floor).max().unwrap_or(0);
        let newest = reports.into_iter().filter_map(|(_, report)| report.item).max_by_key(|item| item.ballot);
        Ok(Basis { ballot, newest, token_floor, is_proven, is_cached: false })
    }

    /// Applies the operations in order, each to the result of the one before.
    async fn evaluate(&self, topology: Arc<Topology>, mut proposal: Proposal) -> (Proposal, EvaluatedBatch) {
        let shared = self.shared.clone();
        let service = self.target.service;
        let key = self.target.at.key.clone();
        let operations = self.operations.clone();
        let turn = self.turn;

        let size_of = |proposal: &Proposal| proposal.payload().map_or(0, |payload| payload.bytes.len());
        let bytes_before = size_of(&proposal);

        let evaluate = move || {
            let mut evaluator = Evaluator {
                shared: &shared,
                topology: &topology,
                service: &shared.master.services[service],
                key: &key,
                time: shared.env.read_clock(),
                now: shared.env.now(),
                turn,
                awaited_sharer: None,
            };
            let verdicts =
                operations.iter().map(|operation| evaluator.evaluate(operation, &mut proposal)).collect();
            proposal.drop_expired_fences(evaluator.time.passed_ms);
            let locks = LockState { holders: proposal.holders().collect(), turn: evaluator.turn };
            let row_bytes = bytes_before.max(size_of(&proposal));
            (proposal, EvaluatedBatch { verdicts, locks, row_bytes })
        };

        // An application's operation that blocks, or one that decodes a large value, must not stall the node's other requests.
        let _permit = match self.shared.master.services[service].runs_application() {
            true => None,
            false if bytes_before <= LARGE_BYTES => return evaluate(),
            false => self.shared.registers.large_prepares.evaluations.acquire().await.ok(),
        };
        self.shared.env.on_callback_thread(evaluate).await
    }

    fn obstacle(&self, topology: &Topology, phase: &Phase<'_>) -> Obstacle {
        let partition = topology.partition(self.target.at.position);
        let is_intact = self.target.quorums(topology).can_promise(|node| !phase.lost.contains(&node));
        match (phase.ahead, &phase.refusal) {
            (Some((node, ver)), _) => Obstacle::Stale(node, ver),
            _ if !is_intact => Obstacle::Fatal(RegisterError::LostMajority { partition: partition.index() }),
            _ if phase.is_preempted => Obstacle::Preempted,
            (_, Some(refusal)) if self.attempts.is_empty() => {
                Obstacle::Fatal(RegisterError::of(refusal.clone()))
            }
            _ => Obstacle::NoMajority,
        }
    }

    /// Ballots begin with the partition version, because a new owner does not know the promises of the old one.
    fn ballot_ver(&self, topology: &Topology) -> u32 {
        topology.ver(topology.partition(self.target.at.position)).0
    }
}
