//! Coordinator selection for updates: this node if it owns a slot of the key, else an owner that is up, else a
//! fallback. With first-owner coordination, it is the first owner that is up.
//!
//! If a coordinator refuses before it runs the update, the next one gets the same request id. A lost coordinator is
//! replaced only for idempotent messages. Otherwise it is asked for the outcome as soon as it is reachable
//! (docs/internals/retries.md). The same process knows the outcome; a restarted one replies that it does not.
//!
//! An update goes to no further node once its sender may have given up on it.

use super::{
    first_owner,
    loss::{BUSY_MAX, LOOK_EVERY},
    meter,
    options::RequestError,
    write::{self, WriteSpec, Written},
};
use crate::{
    arrival::{self, Arrival},
    dispatch::{
        Outgoing, RECONNECT_PAUSE, Shared, SizeClass,
        forwarding::{self, STALL_RESENDS_MAX},
    },
    env::Priority,
    origin::Sender,
    overload::{prompt_answer_time, weight_of},
    quorum::{Achieved, Quorum, Tally},
    reply::{Failure, FailureCode, ReplyTo},
    ring::{Serving, Use},
    topology::Topology,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rondel_proto::{
    boxed,
    frame::{Head, flags},
    id::NodeId,
};
use smallvec::SmallVec;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long a remote coordinator may be silent before another is asked as well, if the hedge budget allows that.
const COORDINATOR_PATIENCE: Duration = Duration::from_secs(1);
/// The size of the quorum header before the message in a forwarded request.
const QUORUM_BYTES: usize = 6;
/// The size of the header before the reply in a coordinator's response.
const ACHIEVED_BYTES: usize = 4;
/// Set in the first byte of that header if the size of the row follows it.
const HAS_ROW_SIZE: u8 = 0x80;
/// The size of a smaller row is not worth its bytes.
const REPORTED_ROW_BYTES_MIN: usize = 4 << 10;

/// Runs an update on the best coordinator.
#[boxed]
#[doc(hidden)]
pub async fn update(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: WriteSpec,
    message: u16,
    body: Bytes,
    retry_elsewhere: bool,
) -> Result<Written, RequestError> {
    if !retry_elsewhere {
        // Once the update has run, no error can promise that it had no effect. So reject an impossible quorum first.
        refuse_if_unsatisfiable(shared, topology, &spec)?;
    }
    let mut nodes = coordinators(shared, topology, &spec);
    if spec.yields_to_backlogs() && !spec.by_first_owner && nodes.len() > 2 {
        // A forwarded write would wait behind this node's overdue copies, and lengthen their queue.
        nodes.retain(|node| !shared.overload.backlogs.has_backlog(*node, SizeClass::of(&body)));
        if nodes.is_empty() {
            shared.metrics.overload.shed_requests.increment(1);
            return Err(RequestError::Overloaded);
        }
    }
    let mut outcome = ask_each(shared, topology, spec, (message, body), &nodes, retry_elsewhere).await;

    // A remote coordinator reports only counts, and a replica's refusal names neither the node nor its disk.
    if let Err(RequestError::Unmet { failures, .. }) = &mut outcome {
        let disks = shared.disk_failures(topology);
        failures.retain(|(node, _)| disks.iter().all(|(sick, _)| sick != node));
        failures.extend(disks);
    }
    outcome
}

/// Tries `nodes` as coordinators in order, until one runs the update.
async fn ask_each(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    mut spec: WriteSpec,
    (message, body): (u16, Bytes),
    nodes: &[NodeId],
    retry_elsewhere: bool,
) -> Result<Written, RequestError> {
    let mut last = RequestError::NotServing("no node that could coordinate the write is up".into());
    let mut unknown = false;
    let mut index = 0;
    let weight = weight_of(body.len());
    let mut passed_on_at: Option<Instant> = None;
    let mut busy_until = None;
    while let Some(&node) = nodes.get(index) {
        let outcome = if node == shared.me {
            run_here(shared, topology, spec.clone(), message, body.clone()).await
        } else {
            // A slow coordinator is better than none, and than this node if it would only refuse.
            let is_last_resort =
                nodes[index + 1..].iter().all(|next| *next == shared.me && shared.refuses_durable_writes());
            Box::pin(ask(shared, topology, node, &spec, message, &body, retry_elsewhere && !is_last_resort))
                .await
        };
        if let Ok(Written { later_write: Some(held), .. }) = outcome
            && let Some((arrival, received)) = spec.arrival.zip(spec.received)
            && !arrival.is_final
        {
            spec.arrival = Some(arrival.settled(held, arrival::is_overtaken(&shared.env, received, held)));
            continue;
        }

        let error = match outcome {
            // This coordinator wrote nothing, but a lost one may have.
            Ok(written) if unknown && written.achieved == Achieved::default() => RequestError::Unknown,
            Ok(written) => {
                // A prompt answer shows that only the earlier coordinator was slow.
                if passed_on_at.is_some_and(|at| shared.env.now() < at + prompt_answer_time(body.len())) {
                    shared.overload.write_hedges.refund(weight);
                }
                return Ok(written);
            }
            Err(error) => error,
        };
        let now = shared.env.now();
        // While the first owner is up, the next one would run the update without seeing its latest writes.
        let is_busy = error == RequestError::Overloaded;
        if spec.by_first_owner
            && is_busy
            && now + LOOK_EVERY < spec.deadline.min(*busy_until.get_or_insert(now + BUSY_MAX))
            && shared.affords(&shared.overload.write_hedges, weight, Priority::High)
        {
            shared.env.sleep(LOOK_EVERY).await;
            if spec.sender.check(&shared.env, shared.env.now()).is_ok() {
                continue;
            }
        }

        // A request for the outcome of an update runs nothing, so it is safe to pass on.
        let go_on = next_may_help(&error, retry_elsewhere || spec.retry)
            && !(spec.by_first_owner && is_busy)
            && now < spec.deadline;
        unknown |= error == RequestError::Unknown;
        last = error;
        if !go_on || index + 1 == nodes.len() && is_busy {
            break;
        }
        if is_busy && !shared.affords(&shared.overload.write_hedges, weight, Priority::High) {
            break;
        }
        if let Err(abandoned) = spec.sender.check(&shared.env, now) {
            shared.metrics.retries.count_abandoned(abandoned);
            last = RequestError::NotServing(abandoned.to_string());
            break;
        }

        index += 1;
        passed_on_at = Some(now);
        if last == RequestError::Unknown && index < nodes.len() {
            shared.metrics.retries.repeated_forwards.increment(1);
            spec.arrival = spec.arrival.map(Arrival::after_silence);
        }
    }
    // A later refusal does not undo what a lost coordinator may have done. A write that missed its quorum still reaches
    // the other replicas later, so a retry would apply it twice.
    let may_be_done = unknown && last.nothing_was_done();
    let will_be_done = !retry_elsewhere && matches!(last, RequestError::Unmet { .. });
    Err(if may_be_done || will_be_done { RequestError::Unknown } else { last })
}

/// Coordinates an update on this node, which was chosen for it.
async fn run_here(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    spec: WriteSpec,
    message: u16,
    body: Bytes,
) -> Result<Written, RequestError> {
    if spec.by_first_owner {
        // The catch-up read also writes, so check admission first.
        let admitted = shared.admits_writes(spec.service, spec.frees_room);
        admitted.map_err(|code| RequestError::of(Failure::new(code)))?;
        Box::pin(first_owner::catch_up(shared, topology, &spec)).await;
    }
    write::coordinate(shared, topology, spec, message, body).await
}

fn refuse_if_unsatisfiable(
    shared: &Shared,
    topology: &Topology,
    spec: &WriteSpec,
) -> Result<(), RequestError> {
    let reach = shared.reach(shared.master.services[spec.service].code);
    let list = write::list_of(topology, spec, &reach);
    let tally = Tally::new(spec.quorum, &list);
    tally.map_err(|unmet| RequestError::unmet(unmet, Vec::new()))?;

    let needs_disks = shared.master.services[spec.service].is_durable() && !spec.frees_room && !spec.retry;
    let need = spec.quorum.need.min(shared.nodes_to_reach(spec.service, spec.quorum, &reach));
    if needs_disks { refuse_if_disks_are_sick(shared, topology, need.into()) } else { Ok(()) }
}

/// Refuses an update that a coordinator would run, but that too few nodes can store.
fn refuse_if_disks_are_sick(shared: &Shared, topology: &Topology, need: usize) -> Result<(), RequestError> {
    let writable_peers = shared.writable_peers(need);
    if writable_peers == need {
        return Ok(());
    }

    let writable = writable_peers + usize::from(shared.lifecycle.store.borrow().accepts_writes());
    let failures = shared.disk_failures(topology);
    if writable == 0 || writable >= need || failures.is_empty() {
        return Ok(());
    }

    let causes: Vec<_> =
        failures.iter().map(|(_, failure)| String::from_utf8_lossy(&failure.detail)).collect();
    Err(RequestError::NotServing(format!("too few nodes can store the write: {}", causes.join(", "))))
}

/// The nodes that may coordinate an update, best first.
pub fn coordinators(shared: &Shared, topology: &Topology, spec: &WriteSpec) -> SmallVec<[NodeId; 4]> {
    let reach = shared.reach(shared.master.services[spec.service].code);
    let preferences = topology.preference_list(topology.partition(spec.at.position));
    let list = preferences.active(usize::from(spec.quorum.n), Use::Write, |node| reach.up(node));
    let mut entries = SmallVec::<[Serving; 4]>::from_slice(list.entries());
    entries.sort_by_key(|entry| {
        let node = entry.node;
        let unwilling = reach.reluctant(node) || reach.lacking(node);
        // A node that is still receiving its slots may not have the current row.
        let arrives = entry.owned != 0 && arrives(topology, spec, node);
        let is_worse = (unwilling, node != shared.me, reach.demoted(node));
        // The first owner follows slot order, on which all nodes agree.
        (entry.owned == 0, arrives, (!spec.by_first_owner).then_some(is_worse))
    });
    entries.iter().map(|entry| entry.node).collect()
}

fn arrives(topology: &Topology, spec: &WriteSpec, node: NodeId) -> bool {
    let slots = topology.slots(topology.partition(spec.at.position));
    let of = slots.slots.iter().flat_map(|slot| slot.write_set()).find(|of| of.node == node);
    of.is_some_and(|of| slots.is_arriving(of))
}

/// Returns whether another coordinator may be tried: nothing was done, or the message is idempotent.
fn next_may_help(error: &RequestError, retry_elsewhere: bool) -> bool {
    match error {
        RequestError::NotServing(_) | RequestError::Overloaded | RequestError::NoRoom => true,
        RequestError::Unknown => retry_elsewhere,
        _ => false,
    }
}

async fn ask(
    shared: &Arc<Shared>,
    topology: &Arc<Topology>,
    node: NodeId,
    spec: &WriteSpec,
    message: u16,
    body: &Bytes,
    retry_elsewhere: bool,
) -> Result<Written, RequestError> {
    let Quorum { n, need, durable, owners, nodes, strict } = spec.quorum;
    let arrival = spec.arrival.filter(|_| topology.is_finalized());
    let mut framed = BytesMut::with_capacity(QUORUM_BYTES + Arrival::BYTES + body.len());
    framed.put_slice(&[n, need, durable, owners, nodes, u8::from(strict)]);
    if let Some(arrival) = arrival {
        framed.put_u64_le(arrival.to_bits());
    }
    framed.put_slice(body);
    let flag = |is_set: bool, flag| if is_set { flag } else { 0 };
    let head = Head {
        flags: flags::COORDINATE
            | flag(spec.by_first_owner, flags::FIRST)
            | flag(spec.bulk, flags::BULK)
            | flag(spec.frees_room, flags::FREES_ROOM)
            | flag(spec.retry, flags::RETRY),
        ver: topology.ver(topology.partition(spec.at.position)),
        position: spec.at.position,
        request_id: spec.request_id,
        ..shared.head(spec.service, message)
    };
    let mut outgoing =
        Outgoing { head, key: spec.at.key.clone(), body: framed.freeze(), deadline: spec.deadline };
    let mut now = shared.env.now();
    let mut until = match retry_elsewhere {
        true => spec.deadline.min(now + patience_with(shared, node, body)),
        false => spec.deadline,
    };

    let mut resends = 0;
    loop {
        let is_retry = outgoing.head.flags & flags::RETRY != 0;
        if !is_retry {
            let waits = spec.sender.check(&shared.env, now);
            waits.map_err(|abandoned| RequestError::NotServing(abandoned.to_string()))?;
        }

        outgoing.head.stand_in = shared.forwarding_bits(node, arrival.is_some());
        let (reply, mut answer) = ReplyTo::channel();
        shared.send(node, spec.service, outgoing.clone(), reply);
        let may_pass_on =
            || shared.affords(&shared.overload.write_hedges, weight_of(body.len()), Priority::High);
        let failure = loop {
            match shared.env.timeout_at(until, &mut answer).await {
                Ok(Ok(body)) => return parse_written(body),
                Ok(Err(failure)) => break failure,
                Err(_) if until >= spec.deadline || may_pass_on() => return Err(RequestError::Unknown),
                Err(_) => until = spec.deadline.min(until + COORDINATOR_PATIENCE),
            }
        };
        if let Some(held) = forwarding::later_write_of(&failure) {
            return Ok(Written::nothing(Bytes::new(), Some(held)));
        }

        now = shared.env.now();
        if shared.learn_stall(node, &failure) && resends < STALL_RESENDS_MAX && now < until {
            resends += 1;
            continue;
        }

        let lost = failure.code == FailureCode::Disconnected
            || (is_retry && failure.code == FailureCode::Unreachable);
        let may_return = shared.reach(head.service).up(node) && now + RECONNECT_PAUSE < until;
        if retry_elsewhere || !lost || !may_return {
            let error = RequestError::of_update(failure);
            // A refused request for the outcome says nothing about the first attempt.
            return Err(if is_retry && error.nothing_was_done() { RequestError::Unknown } else { error });
        }
        shared.env.sleep(RECONNECT_PAUSE).await;
        outgoing.head.flags |= flags::RETRY;
    }
}

/// Returns how long a coordinator may be silent. A large update needs further time for its bytes.
fn patience_with(shared: &Shared, node: NodeId, body: &[u8]) -> Duration {
    match SizeClass::of(body) {
        SizeClass::Small => COORDINATOR_PATIENCE,
        SizeClass::Large => {
            COORDINATOR_PATIENCE + shared.score_of(node, SizeClass::Large).large_hedge_delay(body.len())
        }
    }
}

fn parse_written(mut body: Bytes) -> Result<Written, RequestError> {
    let &[slots, nodes, owners, durable, ..] = body.as_ref() else {
        return Err(RequestError::BadAnswer("a coordinator's answer is too short".into()));
    };
    body.advance(ACHIEVED_BYTES);
    let row_bytes = if slots & HAS_ROW_SIZE == 0 { None } else { meter::take_row_size(&mut body) };

    let achieved = Achieved { slots: slots & !HAS_ROW_SIZE, nodes, owners };
    Ok(Written { reply: body, achieved, durable, later_write: None, row_bytes: row_bytes.unwrap_or(0) })
}

/// Whether a node is asked to run an update as the first owner of its key.
pub fn is_by_first_owner(head: &Head) -> bool {
    head.flags & flags::COORDINATE != 0 && head.flags & flags::FIRST != 0
}

/// Coordinates an update that another node has forwarded.
pub async fn serve(
    shared: Arc<Shared>,
    topology: Arc<Topology>,
    service: usize,
    request: crate::vnode::master::RowRequest,
) {
    let crate::vnode::master::RowRequest { head, key, mut body, deadline, reply } = request;
    let &[n, need, durable, owners, nodes, strict, ..] = body.as_ref() else {
        reply.fail(FailureCode::BadRequest);
        return;
    };
    if n == 0 || n > topology.replicas() {
        reply.fail(FailureCode::BadRequest);
        return;
    }
    body.advance(QUORUM_BYTES);
    let Ok(arrival) = forwarding::has_arrival(&head).then(|| body.try_get_u64_le()).transpose() else {
        return reply.fail(FailureCode::BadRequest);
    };

    // A request for an outcome starts no write.
    let retry = head.flags & flags::RETRY != 0;
    let sender = if retry { Sender::Local } else { shared.sender_of(&head) };
    let spec = WriteSpec {
        service,
        at: shared.master.row(service, head.position, key),
        quorum: Quorum { n, need, durable, owners, nodes, strict: strict != 0 },
        deadline,
        request_id: head.request_id,
        retry,
        frees_room: head.flags & flags::FREES_ROOM != 0,
        by_first_owner: is_by_first_owner(&head),
        bulk: head.flags & flags::BULK != 0,
        sender: sender.clone(),
        arrival: arrival.map(Arrival::from_bits),
        received: None,
    };
    let mut nodes = coordinators(&shared, &topology, &spec);
    let outcome = match spec.by_first_owner && nodes.first() != Some(&shared.me) {
        // Ownership has changed, or the sender can't reach the first owner. Forward only to earlier owners, since later
        // ones would forward back here. A request for an outcome takes the same route to the owner that ran it.
        true => {
            let until_me = nodes.iter().position(|node| *node == shared.me).map_or(nodes.len(), |me| me + 1);
            nodes.truncate(until_me);
            ask_each(&shared, &topology, spec, (head.message, body), &nodes, false).await
        }
        false => run_here(&shared, &topology, spec, head.message, body).await,
    };

    reply.send(match outcome {
        Ok(Written { later_write: Some(held), .. }) => Err(forwarding::later_write(held)),
        Ok(written) => Ok(encode_written(&written, forwarding::reads_row_size(&head))),
        Err(error) => match sender.check(&shared.env, shared.env.now()) {
            Err(abandoned) if error.nothing_was_done() => Err(forwarding::abandoned(abandoned)),
            _ => Err(error.into_failure()),
        },
    });
}

fn encode_written(written: &Written, may_add_size: bool) -> Bytes {
    let Achieved { slots, nodes, owners } = written.achieved;
    if may_add_size && written.row_bytes >= REPORTED_ROW_BYTES_MIN {
        let header = [slots | HAS_ROW_SIZE, nodes, owners, written.durable];
        return [&header[..], &meter::with_row_size(&written.reply, written.row_bytes)].concat().into();
    }

    let mut out = BytesMut::with_capacity(ACHIEVED_BYTES + written.reply.len());
    out.put_slice(&[slots, nodes, owners, written.durable]);
    out.put_slice(&written.reply);
    out.freeze()
}
