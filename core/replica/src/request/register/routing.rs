//! The routing of an operation to its register's coordinator.
//!
//! The coordinator is the first owner that is up, answers promptly and is not avoiding coordination. Two coordinators for one key
//! cost time, but never correctness. An operation goes to a further one only if it is certain not to have run, or is a read.

use super::{MAJORITY_WAIT, Operation, RETRY_PAUSE, RegisterError, Target, coordinator, lock_queue};
use crate::{
    caspaxos::{CallAttempt, message},
    dispatch::{
        Caller, Outgoing, PeerStatus, QueuedOperation, Shared, SizeClass, forwarding::WANTS_ROW_SIZE,
    },
    reply::{Failure, FailureCode, Outcome, PendingReply, ReplyTo},
    request::{
        RequestError, meter,
        route::{Candidates, Routed, Router, rejection_of},
    },
    routing::{Attempt, Rejection, Repetition, RouteRules},
    topology::Topology,
    vnode::schema::values::NotUpgradedError,
};
use bytes::Bytes;
use futures_util::FutureExt;
use rondel_proto::{
    frame::{Head, flags},
    id::{NodeId, RequestId},
};
use std::{sync::Arc, time::Duration};

/// After this long without a reply, new operations avoid a coordinator that answers probes. It may lack a majority.
const LATE_AFTER: Duration = Duration::from_millis(250);
/// A distant coordinator gets this many round trips instead: one to reach it, and two each for the round before and the operation's own.
const LATE_AFTER_ROUND_TRIPS: u32 = 5;

/// Returns the nodes that may coordinate a register, best first.
pub fn coordinators(shared: &Shared, topology: &Topology, target: &Target) -> Vec<NodeId> {
    let (reach, now) = (shared.reach(shared.master.services[target.service].code), shared.env.now());
    let promisers = target.quorums(topology).promisers();
    let owners = || promisers.iter().map(|(node, _)| *node).filter(|node| reach.up(*node));
    let mut nodes: Vec<NodeId> = owners().collect();
    nodes.sort_by_key(|node| reach.reluctant(*node));
    if !nodes.contains(&shared.me) {
        nodes.push(shared.me);
    }

    // An operation takes up to four round trips. If all other owners are slow, a second coordinator would gain little.
    let late_after = LATE_AFTER * shared.env.lag().slowdown();
    let is_slow = |node| shared.peers.contacts.with(node).is_slower_than(late_after);
    let is_needlessly_slow =
        |node| is_slow(node) && owners().any(|other| other != shared.me && !is_slow(other));

    let is_out_of_reach = |node| {
        shared.registers.is_late(node, now)
            || is_needlessly_slow(node)
            || shared.is_silent(node, now)
            || shared.transport.is_unreachable(node)
    };
    nodes.sort_by_cached_key(|node| *node != shared.me && is_out_of_reach(*node));
    nodes
}

/// Runs an operation on the best coordinator, and returns its encoded reply.
pub(super) async fn route(
    shared: &Arc<Shared>,
    target: &Target,
    operation: &Operation,
) -> Result<Bytes, RegisterError> {
    // A probe may wait behind the bytes of a large operation, so silence proves nothing then.
    let repetition = match SizeClass::of(&operation.body) {
        _ if operation.message == message::GET => Repetition::AfterSilence,
        SizeClass::Small if target.is_of_transaction => Repetition::ByCaller,
        _ => Repetition::Never,
    };
    let rules = RouteRules {
        me: shared.me,
        deadline: target.deadline,
        repetition,
        is_exclusive: false,
        start_wait: MAJORITY_WAIT,
        retry_pause: RETRY_PAUSE,
    };
    let mut routed = RoutedOperation { shared, target, operation, refusal: None };
    Router { shared, service: target.service, bytes: operation.body.len() }.route(rules, &mut routed).await
}

/// An operation on its way to a coordinator.
struct RoutedOperation<'a> {
    shared: &'a Arc<Shared>,
    target: &'a Target,
    operation: &'a Operation,
    /// The refusal of one coordinator that waiting would not overcome.
    refusal: Option<RegisterError>,
}

impl Routed for RoutedOperation<'_> {
    type Reply = Bytes;
    type Error = RegisterError;

    fn candidates(&mut self) -> Result<Candidates, RegisterError> {
        let topology = self.shared.topology_for_requests().map_err(RequestError::not_serving)?;

        // A proposal would wait for the hung disk, and then have an unknown outcome.
        if self.operation.message != message::GET && needs_hung_disk(self.shared, &topology, self.target) {
            return Err(RegisterError::Unavailable);
        }
        Ok(Candidates::from_vec(coordinators(self.shared, &topology, self.target)))
    }

    async fn attempt(&mut self, Attempt { node, .. }: Attempt) -> Result<Bytes, (Rejection, RegisterError)> {
        let Self { shared, target, operation, .. } = *self;
        let caller = target.caller_of(operation);
        check_waits(shared, &caller).map_err(|error| (Rejection::Final, error))?;
        if shared.env.now() >= target.deadline {
            return Err((Rejection::Final, RegisterError::Unavailable));
        }

        let failure = match ask(shared, node, target, operation, caller).await {
            Ok(reply) => return Ok(reply),
            Err(failure) => failure,
        };
        if rejection_of(shared, node, &failure) == Rejection::Stalled {
            return Err((Rejection::Stalled, RegisterError::Unavailable));
        }

        let error = RegisterError::of(failure);
        let rejection = match error {
            RegisterError::Unknown => Rejection::Unknown,
            RegisterError::Unavailable => Rejection::Starting,
            RegisterError::Request(RequestError::NoRoom) | RegisterError::NotUpgraded(_) => {
                self.refusal = Some(error.clone());
                Rejection::Declined
            }
            _ => Rejection::Final,
        };

        // A read that was lost has had no effect.
        let is_lost_read = error == RegisterError::Unknown && operation.message == message::GET;
        Err(if is_lost_read { (Rejection::Starting, RegisterError::Unavailable) } else { (rejection, error) })
    }

    fn check_may_wait(&mut self) -> Result<(), RegisterError> {
        let topology = self.shared.topology_for_requests().map_err(RequestError::not_serving)?;
        check_owners_have_type(self.shared, &topology, self.target)?;

        match self.refusal.take() {
            Some(refusal) => Err(refusal),
            None if has_lost_majority(self.shared, &topology, self.target) => Err(RegisterError::Unavailable),
            None => Ok(()),
        }
    }

    fn failure(&mut self, last: Option<RegisterError>, may_have_run: bool) -> RegisterError {
        match last {
            _ if may_have_run && self.operation.message != message::GET => RegisterError::Unknown,
            None | Some(RegisterError::Unavailable) => {
                self.refusal.take().unwrap_or(RegisterError::Unavailable)
            }
            Some(error) => error,
        }
    }
}

/// Whether a majority of a register's owners is up, but only with one whose disk hangs.
fn needs_hung_disk(shared: &Shared, topology: &Topology, target: &Target) -> bool {
    let reach = shared.reach(shared.master.services[target.service].code);
    let can_store = |node| reach.up(node) && !shared.has_hung_disk(&reach, node);

    let quorums = target.quorums(topology);
    !quorums.can_accept(can_store) && quorums.can_accept(|node| reach.up(node))
}

/// Whether half of a register's owners are [gone](PeerStatus::is_gone).
pub fn has_lost_majority(shared: &Shared, topology: &Topology, target: &Target) -> bool {
    let now = shared.env.now();
    let peers = shared.peers();
    let is_gone = |peer: &PeerStatus| peer.is_gone(MAJORITY_WAIT, now);

    !target.quorums(topology).can_accept(|node| !peers.get(&node).is_some_and(is_gone))
}

/// Fails if the register has no majority because some owners run a program without its type.
pub fn check_owners_have_type(
    shared: &Shared,
    topology: &Topology,
    target: &Target,
) -> Result<(), RegisterError> {
    let service = &shared.master.services[target.service];
    let reach = shared.reach(service.code);
    let quorums = target.quorums(topology);
    if quorums.can_accept(|node| reach.up(node))
        || !quorums.can_accept(|node| reach.up(node) || reach.lacks_service(node))
    {
        return Ok(());
    }

    let lacking: Vec<NodeId> =
        topology.members.keys().copied().filter(|node| reach.lacks_service(*node)).collect();
    let cause = NotUpgradedError::TypeLacking { service: service.name, members: topology.names_of(&lacking) };
    Err(RegisterError::not_upgraded(&cause))
}

async fn ask(
    shared: &Arc<Shared>,
    node: NodeId,
    target: &Target,
    operation: &Operation,
    caller: Caller,
) -> Outcome {
    let Target { service, at, n, deadline, .. } = target;
    // A read is measured by its result, and a release ends a write that was measured. Earlier releases report no size.
    let wants_row_size = meter::is_measured()
        && !matches!(operation.message, message::GET | message::RELEASE)
        && (node == shared.me || shared.topology().is_some_and(|topology| topology.is_finalized()));
    let measure = |mut reply: Bytes| {
        if wants_row_size {
            meter::count_row(meter::take_row_size(&mut reply).unwrap_or(0));
        }
        reply
    };

    if node == shared.me {
        let (reply, answer) = ReplyTo::channel();
        let queued = QueuedOperation {
            wants_row_size,
            operation: operation.clone(),
            caller,
            n: *n,
            deadline: *deadline,
            parked_until: None,
            reply,
        };
        coordinator::submit(shared, *service, at.clone(), queued);
        return answer.until(&shared.env, *deadline).await.map(measure);
    }

    let answer = forward(shared, node, target, operation, wants_row_size);
    let outcome = wait_for(shared, node, target, answer, operation.message == message::GET).await;
    outcome.unwrap_or_else(|| Err(Failure::new(FailureCode::Expired))).map(measure)
}

fn check_waits(shared: &Shared, caller: &Caller) -> Result<(), RegisterError> {
    let waits = caller.sender.check(&shared.env, shared.env.now());
    waits
        .inspect_err(|cause| shared.metrics.retries.count_abandoned(*cause))
        .map_err(RegisterError::abandoned)
}

fn forward(
    shared: &Arc<Shared>,
    node: NodeId,
    target: &Target,
    operation: &Operation,
    wants_row_size: bool,
) -> PendingReply {
    let Target { service, at, n, deadline, .. } = target;
    let (reply, answer) = ReplyTo::channel();
    let flags = flags::COORDINATE | if operation.frees_room { flags::FREES_ROOM } else { 0 };
    let head = Head {
        flags,
        stand_in: shared.forwarding_bits(node, false) | if wants_row_size { WANTS_ROW_SIZE } else { 0 },
        position: at.position,
        request_id: target.caller_of(operation).attempt.map_or(RequestId(0), CallAttempt::to_request_id),
        ..shared.head(*service, operation.message)
    };
    let body = [&[*n][..], &operation.body].concat().into();
    shared.send(node, *service, Outgoing { head, key: at.key.clone(), body, deadline: *deadline }, reply);
    answer
}

/// Waits for a remote coordinator, and diverts other operations while it is late. A read stops waiting then.
async fn wait_for(
    shared: &Arc<Shared>,
    node: NodeId,
    target: &Target,
    mut answer: PendingReply,
    is_read: bool,
) -> Option<Outcome> {
    let env = &shared.env;
    let round_trip = shared.peers.contacts.with(node).round_trip();
    let late_after = LATE_AFTER.max(round_trip * LATE_AFTER_ROUND_TRIPS);

    let mut late_at = env.now() + late_after;
    let mut probe_at = (!is_read).then(|| env.now() + late_after / 2);
    let mut probe = None;

    loop {
        if let Ok(outcome) =
            env.timeout_at(target.deadline.min(probe_at.unwrap_or(late_at)), &mut answer).await
        {
            if outcome.is_ok() {
                shared.registers.set_late(node, None);
            }
            return Some(outcome);
        }
        if probe_at.take().is_some() {
            probe = probe_lock_queue(shared, node, target);
            continue;
        }

        // A write that waits for a lock does not make its coordinator late. A second coordinator would split the queue.
        let is_queued = matches!(probe.take().and_then(FutureExt::now_or_never), Some(Ok(_)));
        late_at = env.now() + late_after;
        match is_queued {
            true => late_at += lock_queue::PATIENCE,
            false => shared.registers.set_late(node, Some(env.now() + MAJORITY_WAIT)),
        }
        if is_read || env.now() >= target.deadline {
            return None;
        }
    }
}

/// Asks a coordinator whether operations wait for the key's locks.
fn probe_lock_queue(shared: &Arc<Shared>, node: NodeId, target: &Target) -> Option<PendingReply> {
    let probe =
        Operation { message: message::GET, body: Bytes::from_static(message::QUEUE_PROBE), frees_room: true };
    lock_queue::is_upgraded(shared).then(|| forward(shared, node, target, &probe, false))
}
