//! The coordinator of a register: runs the operations that wait for a key in shared Paxos rounds.
//!
//! A reply is sent only once the value that it rests on is known to be chosen. That includes refusals.

use super::{
    MAJORITY_WAIT, RETRY_PAUSE, RegisterError, Target,
    evaluation::{Evaluator, Verdict, precedence},
    phase::{Encoded, Phase},
    quorum_read,
};
use crate::{
    caspaxos::{Action, Attempts, Ballot, Item, Proposal, Resolution, message},
    dispatch::{Operation, QueuedOperation, Shared, request_trace::CallTarget},
    env::Backoff,
    reply::{FailureCode, Outcome},
    request::RequestError,
    store::{
        Peek, RowKey,
        row::{Body, Row},
    },
    topology::Topology,
    vnode::master::RowRequest,
};
use bytes::Buf;
use rondel_proto::{
    Msg,
    frame::flags,
    id::{NodeId, Ver},
};
use std::{sync::Arc, time::Duration};

/// The range of the random pause after a round was preempted. It doubles with each further loss.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));
/// How long a round waits for a newer cluster state that an acceptor has revealed.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// How long a blocked operation waits in its key's queue. Its sender must not take this node for silent meanwhile.
const PARKED_MAX: Duration = Duration::from_millis(100);

/// Queues an operation that another node has forwarded. Its body starts with the replication factor.
pub(crate) fn serve(shared: &Arc<Shared>, topology: &Topology, service: usize, request: RowRequest) {
    let RowRequest { head, key, mut body, deadline, reply } = request;
    let n = body.try_get_u8().unwrap_or(0);
    if n == 0 || n > topology.replicas() {
        return reply.fail(FailureCode::BadRequest);
    }
    let operation =
        Operation { message: head.message, body, frees_room: head.flags & flags::FREES_ROOM != 0 };
    let at = shared.master.row(service, head.position, key);
    submit(shared, service, at, QueuedOperation { operation, n, deadline, parked_until: None, reply });
}

/// Queues an operation for a round on this node.
pub(super) fn submit(shared: &Arc<Shared>, service: usize, at: RowKey, mut queued: QueuedOperation) {
    queued.reply = shared.trace_local(|| CallTarget::write(service, &at), queued.reply);
    if !queued.operation.frees_room
        && let Err(code) = shared.admits_writes(service, false)
    {
        return queued.reply.fail(code);
    }
    match shared.registers.enqueue(at.clone(), queued) {
        Ok(true) => {
            let rounds = run_rounds(shared.clone(), service, at);
            shared.env.spawn("register", shared.lifecycle.coordination.track(rounds));
        }
        Ok(false) => {}
        Err(reply) => reply.fail(FailureCode::Overloaded),
    }
}

/// Runs a key's rounds, one at a time, until no operation waits.
async fn run_rounds(shared: Arc<Shared>, service: usize, at: RowKey) {
    loop {
        // A store that falls behind slows its writers before it refuses them.
        let delay = shared.durable.write_delay();
        if !delay.is_zero() {
            shared.env.sleep(delay).await;
        }

        let mut queued = shared.registers.next_batch(&at);
        if queued.is_empty() {
            return;
        }
        if queued.iter().any(|queued| queued.operation.message == message::RELEASE) {
            let n = queued[0].n;
            queued.splice(
                ..0,
                shared.registers.unpark(&at, |parked| parked.n == n).into_iter().map(|(parked, _)| parked),
            );
            queued.sort_by_cached_key(|queued| precedence(&queued.operation));
        }

        let now = shared.env.now();
        for late in queued.extract_if(.., |queued| queued.deadline <= now) {
            late.reply.send(Err(RegisterError::Unavailable.into_failure()));
        }
        let Some(last) = queued.iter().max_by_key(|queued| queued.deadline) else { continue };
        let target = Target { service, at: at.clone(), n: last.n, deadline: last.deadline };
        let mut batch = Batch {
            shared: &shared,
            target: &target,
            operations: queued.iter().map(|queued| queued.operation.clone()).collect(),
            attempts: Attempts::default(),
        };
        match batch.commit().await.map_err(RegisterError::into_failure) {
            Ok(verdicts) => {
                for (queued, verdict) in queued.into_iter().zip(verdicts) {
                    match verdict {
                        Verdict::Done(outcome) => queued.reply.send(outcome),
                        Verdict::Blocked(outcome) => park(&shared, &at, queued, outcome),
                    }
                }
            }
            Err(failure) => queued.into_iter().for_each(|queued| queued.reply.send(Err(failure.clone()))),
        }
    }
}

/// Keeps a blocked operation for the round that frees its key, and answers with `outcome` if none comes in time.
fn park(shared: &Arc<Shared>, at: &RowKey, mut queued: QueuedOperation, outcome: Outcome) {
    let now = shared.env.now();
    let patience = PARKED_MAX.min(queued.deadline.saturating_duration_since(now) / 2);
    let until = *queued.parked_until.get_or_insert(now + patience);
    shared.registers.park(at, queued, outcome);

    let owner = shared.clone();
    let at = at.clone();
    shared.env.spawn("register-parked", async move {
        owner.env.sleep_until(until).await;
        for (queued, outcome) in owner.registers.unpark(&at, |queued| queued.parked_until <= Some(until)) {
            queued.reply.send(outcome);
        }
    });
}

/// Operations that take effect together, in order.
struct Batch<'a> {
    shared: &'a Arc<Shared>,
    target: &'a Target,
    operations: Vec<Operation>,
    attempts: Attempts<Vec<Verdict>>,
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
    /// A retry would not help.
    Fatal(RegisterError),
}

impl Batch<'_> {
    /// Repeats rounds until one succeeds, and returns the outcome of each operation.
    async fn commit(&mut self) -> Result<Vec<Verdict>, RegisterError> {
        let (shared, env) = (self.shared, &self.shared.env);
        let mut preemptions = 0;
        let mut failing_since = None;
        let error = loop {
            let topology = match shared.topology_for_requests() {
                Ok(topology) => topology,
                Err(why) => break RequestError::NotServing(why).into(),
            };
            let is_progress = match self.round(&topology).await {
                Ok(outcomes) => return Ok(outcomes),
                Err(Obstacle::Fatal(error)) => break error,
                Err(Obstacle::Preempted) => {
                    shared.metrics.registers.preempted.increment(1);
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

    async fn round(&mut self, topology: &Arc<Topology>) -> Result<Vec<Verdict>, Obstacle> {
        let (shared, at) = (self.shared, &self.target.at);
        let Basis { ballot, newest, token_floor, is_proven, is_cached } = match self.cached_basis(topology) {
            Some(basis) => basis,
            None => self.prepare(topology).await?,
        };
        let previous = newest.as_ref().map(|item| item.ballot);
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
        let newest =
            newest.or_else(|| topology.transactions().map(|_| Item::tombstone(Item::PLACEHOLDER_TOKEN)));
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
            if let Some(previous) = previous.filter(|_| is_cached)
                && let Some(Some(found)) = quorum_read::read(shared, topology, self.target).await
                && found.ballot == previous
            {
                shared.registers.keep_ballot(at, previous);
                return Ok(outcomes);
            }
        }

        let id = shared.registers.new_attempt();
        let item = Item { ballot, ..proposal.finish(id) };
        let token = item.token;
        let frees_room = !is_changed
            || item.payload.is_none()
            || self.operations.iter().all(|operation| operation.frees_room);
        let quorums = self.target.quorums(topology);
        let mut phase = Phase::new(shared, topology, self.target);
        shared.metrics.registers.rounds.increment(1);
        phase.send(&quorums.acceptors(), &Encoded::new(self.target.n, Action::Accept(item), frees_room));
        // A moving slot accepts only through both of its sides, or the next owner could lack a chosen value.
        if phase.reach(|has| quorums.can_accept(has)).await {
            shared.registers.keep_ballot(at, ballot);
            return Ok(outcomes);
        }
        if is_changed && !phase.had_no_effect() {
            self.attempts.push(id, token, outcomes);
        }
        Err(self.obstacle(topology, &phase))
    }

    /// Skips phase 1 if this node's own row holds the value that it has committed last.
    fn cached_basis(&self, topology: &Topology) -> Option<Basis> {
        let (shared, Target { service, at, n, .. }) = (self.shared, self.target);
        let service = &shared.master.services[*service];
        let row = match shared.durable.peek(at) {
            Peek::Known(row) => service.row(at, &row?, true),
            Peek::Unknown => service.row(at, &shared.durable.look(at)??, false),
        };
        let Ok(Row { body: Body::Item(item), n_val, .. }) = row else { return None };
        let item = Msg::<Item>::from_bytes(item).ok().filter(|_| n_val == *n)?;
        // Only phase 1 yields the floor for the first token after a placeholder.
        if item.token == Item::PLACEHOLDER_TOKEN {
            return None;
        }
        let ballot = shared.registers.next_step(at, Item::ballot_of(&item))?;
        // A proposal that can't reach a majority would turn a certain failure into an unknown outcome.
        let reach = shared.reach(service.code);
        if ballot.ver != self.ballot_ver(topology)
            || !self.target.quorums(topology).can_accept(|node| reach.up(node))
        {
            return None;
        }
        let newest = Some(item.to_owned().exported(shared.gc.uptime.now_ms()));
        Some(Basis { ballot, newest, token_floor: 0, is_proven: false, is_cached: true })
    }

    /// Runs phase 1 with a new ballot.
    async fn prepare(&self, topology: &Topology) -> Result<Basis, Obstacle> {
        let (shared, quorums) = (self.shared, self.target.quorums(topology));
        let ballot = shared.registers.new_ballot(self.ballot_ver(topology));
        let mut phase = Phase::new(shared, topology, self.target);
        phase.send(&quorums.promisers(), &Encoded::new(self.target.n, Action::Prepare(ballot), false));
        if !phase.reach(|has| quorums.can_promise(has)).await {
            return Err(self.obstacle(topology, &phase));
        }
        let reports = phase.reports;
        let newest = reports.iter().filter_map(|(_, report)| report.ballot()).max();
        let is_proven = quorums.prove(&reports, newest);
        let token_floor = reports.iter().map(|(_, report)| report.token_floor).max().unwrap_or(0);
        let newest = reports.into_iter().filter_map(|(_, report)| report.item).max_by_key(|item| item.ballot);
        Ok(Basis { ballot, newest, token_floor, is_proven, is_cached: false })
    }

    /// Applies the operations in order, each to the result of the one before.
    async fn evaluate(&self, topology: Arc<Topology>, mut proposal: Proposal) -> (Proposal, Vec<Verdict>) {
        let shared = self.shared.clone();
        let service = self.target.service;
        let key = self.target.at.key.clone();
        let operations = self.operations.clone();

        let evaluate = move || {
            let evaluator = Evaluator {
                shared: &shared,
                topology: &topology,
                service: &shared.master.services[service],
                key: &key,
                time: shared.env.read_clock(),
            };
            let verdicts =
                operations.iter().map(|operation| evaluator.evaluate(operation, &mut proposal)).collect();
            (proposal, verdicts)
        };

        // An application's operation that blocks then delays only its own key.
        match self.shared.master.services[service].runs_application() {
            true => self.shared.env.on_callback_thread(evaluate).await,
            false => evaluate(),
        }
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
